//! A volume's checkpoints and its snapshot, and the changes that need it to be unmounted.

use std::io;
use std::sync::Arc;

use super::Volume;
use crate::link::Handle;
use crate::source::Source;
use crate::storage::snapshot::Snapshot;
use crate::{NewCheckpoint, Rollback, fenced};

impl Volume {
    /// Only a serving primary is known to have every acknowledged write.
    pub(crate) fn check_lease(&self) -> io::Result<()> {
        match self.state()?.may_serve(self.host().now()) {
            true => Ok(()),
            false => Err(io::Error::new(fenced().kind(), "this node is not its active primary")),
        }
    }

    pub async fn add_checkpoint(&self, new: NewCheckpoint) -> io::Result<()> {
        self.source().ok_or_else(fenced)?.cut(new).await
    }

    /// Removes it from this copy, if that has it.
    pub async fn remove_checkpoint(&self, id: u64) {
        if let Ok(checkpoint) = self.checkpoints.get(id) {
            checkpoint.fail("it was removed").await;
        }
    }

    /// The inner error is final, and has changed nothing. After the outer one, the rollback must be repeated.
    pub async fn roll_back(&self, rollback: Rollback) -> io::Result<io::Result<()>> {
        let source = self.source().ok_or_else(fenced)?;
        match source.roll_back(rollback).await {
            Err(error) if error.kind() == fenced().kind() => Err(error),
            result => source.writer.check().map(|()| result),
        }
    }

    /// The snapshot outlives the term.
    pub(crate) async fn begin_snapshot(&self) -> io::Result<Arc<Snapshot>> {
        let mut copy = self.lock_copy().await?;
        self.check_lease()?;
        let snapshot = copy.take_snapshot().await?;
        self.state()?.snapshot = Arc::downgrade(&snapshot);
        Ok(snapshot)
    }

    pub(crate) fn snapshot(&self) -> io::Result<Arc<Snapshot>> {
        self.state()?.snapshot.upgrade().ok_or_else(|| io::Error::other("its snapshot was lost"))
    }

    /// Gives the volume what was written to its snapshot. A crash leaves all of that or none.
    pub async fn commit_snapshot(&self) -> io::Result<()> {
        let (source, snapshot) = (self.source().ok_or_else(fenced)?, self.snapshot()?);
        snapshot.check().await?;
        source.commit(&snapshot).await
    }

    /// Ends the connections to the replicas. Fails unless this primary serves, and has no export.
    pub(crate) fn disconnect_idle(&self) -> io::Result<()> {
        self.check_lease()?;
        let state = self.state()?;
        if state.export.is_some() {
            return Err(io::Error::new(fenced().kind(), "it is in use"));
        }
        state.links.values().for_each(|link| link.disconnect());
        Ok(())
    }

    /// The links of the replicas that are in sync, but not current.
    pub(crate) fn replicas_behind(&self) -> io::Result<Vec<Arc<Handle>>> {
        let state = self.state()?;
        let (tenure, record) =
            state.machine().tenure().zip(state.machine().record()).ok_or_else(fenced)?;
        let behind = state.links.iter().filter(|(node, link)| {
            record.in_sync.contains_key(node) && !(link.is_attached() && tenure.is_current(**node))
        });
        Ok(behind.map(|(_, link)| Arc::clone(link)).collect())
    }

    /// Waits for a flush to succeed.
    pub(crate) async fn await_release(&self, source: &Source, flush: u64) -> io::Result<()> {
        let number = source.writer.number;
        self.wait_for(|state| (state.writer != number || state.released >= flush).then_some(()))
            .await?;
        source.writer.check()
    }
}
