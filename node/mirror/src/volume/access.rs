//! The lock on a volume's copy. The copy has one writer at a time: the primary's source, or one stream.
//!
//! Locks are taken in this order: a source's stream, the copy, the volume's state.

use std::io;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use mirror_core::{Millis, Position};
use tokio::sync::{RwLockMappedWriteGuard, RwLockReadGuard, RwLockWriteGuard};

use super::Volume;
use crate::storage::copy::LocalCopy;
use crate::{NewCheckpoint, fenced};

pub(crate) struct CopyGuard<'a> {
    volume: &'a Volume,
    copy: RwLockMappedWriteGuard<'a, LocalCopy>,
}

impl Deref for CopyGuard<'_> {
    type Target = LocalCopy;

    fn deref(&self) -> &LocalCopy {
        &self.copy
    }
}

impl DerefMut for CopyGuard<'_> {
    fn deref_mut(&mut self) -> &mut LocalCopy {
        &mut self.copy
    }
}

impl Drop for CopyGuard<'_> {
    fn drop(&mut self) {
        let _closed = self.volume.note_summary(Some(self.copy.summary()));
    }
}

impl Volume {
    pub(crate) async fn read_copy(&self) -> io::Result<RwLockReadGuard<'_, LocalCopy>> {
        let copy = RwLockReadGuard::try_map(self.copy.read().await, Option::as_ref).ok();
        copy.filter(|_| self.closed.get().is_none()).ok_or_else(fenced)
    }

    /// For work that leaves the content as it is. Pass its errors to [`Self::check`] under the lock.
    pub(crate) async fn lock_copy(&self) -> io::Result<CopyGuard<'_>> {
        let copy = RwLockWriteGuard::try_map(self.copy.write().await, Option::as_mut).ok();
        let copy = copy.filter(|_| self.closed.get().is_none()).ok_or_else(fenced)?;
        Ok(CopyGuard { volume: self, copy })
    }
}

/// The right to change a copy's content.
pub(crate) struct Writer {
    pub(crate) volume: Arc<Volume>,
    pub(super) number: u64,
}

impl Writer {
    pub(crate) fn check(&self) -> io::Result<()> {
        (self.volume.state()?.writer == self.number).then_some(()).ok_or_else(fenced)
    }

    pub(crate) async fn lock(&self) -> io::Result<CopyGuard<'_>> {
        let copy = self.volume.lock_copy().await?;
        self.check().map(|()| copy)
    }

    /// Reads go on during the sync. Returns how long the disk took.
    pub(crate) async fn flush(&self, position: Position) -> io::Result<Millis> {
        let (volume, mut slot) = (&self.volume, self.volume.copy.write().await);
        let (copy, began) =
            (self.check().and(slot.as_mut().ok_or_else(fenced))?, volume.host().now());
        let unsynced = volume.check(copy.begin_flush(position).await)?;
        let (summary, _no_writer) = (copy.summary(), slot.downgrade());
        if let Some(file) = unsynced {
            volume.check(file.sync().await)?;
        }
        volume.note_summary(Some(summary)).map(|()| volume.host().now() - began)
    }

    /// A lack of space does not close the volume.
    pub(crate) async fn add_checkpoint(&self, new: NewCheckpoint) -> io::Result<()> {
        let mut copy = self.lock().await?;
        self.volume.check(copy.checkpoint().await)?;
        copy.add_checkpoint(new).await
    }

    /// Makes the copy sparse, if it is not yet.
    pub(crate) async fn set_needed(&self, needed: u64) -> io::Result<()> {
        if !self.volume.summary().is_sparse {
            self.volume.check(self.lock().await?.make_sparse().await)?;
        }
        self.volume
            .state()
            .map(|mut state| state.space.set_needed(self.volume.host().now(), needed))
    }

    /// A lack of space does not close the volume.
    pub(crate) async fn grow(&self, size: u64) -> io::Result<()> {
        let mut copy = self.lock().await?;
        if copy.size() >= size {
            return Ok(());
        }
        copy.reserve(size).await?;
        self.volume.check(copy.grow(size).await)
    }
}
