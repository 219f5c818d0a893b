//! The primary's copy during one term. It gives all replicas the writes in the order of its own.

mod checkpoints;
pub(crate) mod repair;
pub(crate) mod stream;

use std::io;
use std::ops::Range;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use mirror_core::{Millis, Position, Progress};

use self::stream::Stream;
use crate::frames::{Frame, Kind};
use crate::storage::blocks::{position_words, runs, to_bytes};
use crate::storage::copy::LocalCopy;
use crate::storage::snapshot::Snapshot;
use crate::volume::access::Writer;
use crate::{Term, Volume, locked};

pub(crate) struct Source {
    pub(crate) term: Term,
    pub(crate) writer: Writer,
    pub(crate) began: Millis,
    /// The count before its first flush, and its name in the lineage.
    run: (u64, u64),
    position: Mutex<Position>,
    /// Since the last flush.
    is_written: AtomicBool,
    stream: tokio::sync::Mutex<Stream>,
}

/// A flush that has begun.
#[derive(Clone, Copy)]
pub(crate) struct Flush {
    pub(crate) number: u64,
    count: u64,
}

impl Source {
    pub(crate) fn new(term: Term, writer: Writer, start: Position, run: u64) -> Self {
        let (began, (is_written, stream)) = (writer.volume.host().now(), Default::default());
        Self {
            term,
            writer,
            began,
            run: (start.count, run),
            position: start.into(),
            is_written,
            stream,
        }
    }

    /// Drops an interrupted resync. An in-sync copy is valid without it, since flushes waited for it.
    pub(crate) async fn prepare(&self) -> io::Result<()> {
        let mut copy = self.writer.lock().await?;
        self.volume().check(copy.end_transaction(false).await)
    }

    pub(crate) fn volume(&self) -> &Volume {
        &self.writer.volume
    }

    pub(crate) fn is_written(&self) -> bool {
        self.is_written.load(Ordering::SeqCst)
    }

    pub(crate) fn position(&self) -> Position {
        *locked(&self.position)
    }

    /// Nothing is written while this is held.
    pub(crate) async fn stream(&self) -> tokio::sync::MutexGuard<'_, Stream> {
        self.stream.lock().await
    }

    /// The export is checked under the lock, so a write of a revoked one cannot follow one of the next.
    async fn begin_write(&self, export: u64) -> io::Result<tokio::sync::MutexGuard<'_, Stream>> {
        let stream = self.stream().await;
        self.volume().check_export(export)?;
        self.is_written.store(true, Ordering::SeqCst);
        Ok(stream)
    }

    pub(crate) async fn write(&self, export: u64, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut stream = self.begin_write(export).await?;
        let mut copy = self.writer.lock().await?;
        // A refused write has changed nothing, so the volume stays open.
        let (number, bytes) = copy.extend(offset, bytes).await?;
        self.volume().check(copy.write(number, &bytes).await)?;
        drop(copy);
        stream.broadcast(Frame { kind: Kind::Write, number, bytes: &bytes }).await;
        Ok(())
    }

    pub(crate) async fn discard(&self, export: u64, blocks: Range<u64>) -> io::Result<()> {
        let mut stream = self.begin_write(export).await?;
        let freed = self.volume().check(self.writer.lock().await?.discard(blocks).await)?;
        for run in runs(freed, u64::MAX) {
            for connection in stream.0.values_mut() {
                let _reported_by_its_link = connection.discard(run.clone()).await;
            }
        }
        Ok(())
    }

    /// Syncs this disk while the replicas sync theirs.
    pub(crate) async fn begin_flush(&self) -> io::Result<Flush> {
        let mut stream = self.stream().await;
        let number = self.volume().report(self, Progress::Flush)?;
        locked(&self.position).count += u64::from(self.is_written.swap(false, Ordering::SeqCst));
        let position = self.position();
        let bytes = &to_bytes(position_words(position));
        stream.broadcast(Frame { kind: Kind::Flush, number, bytes }).await;
        let time = self.writer.flush(position).await?;
        self.volume().note_flush_time(self.volume().peers.me, time);
        self.volume().report(self, Progress::Synced(number))?;
        Ok(Flush { number, count: position.count })
    }

    pub(crate) fn acknowledge(&self, flush: Flush) {
        let acknowledged = &mut locked(&self.position).acknowledged;
        if flush.count > self.run.0.max(acknowledged.0) {
            *acknowledged = (flush.count, self.run.1);
        }
    }

    /// Begins a change that all copies get whole or not at all. Nothing else is written until it ends.
    ///
    /// The replicas are disconnected first. Their resync is then a transaction too.
    async fn begin_transaction(&self, stream: &mut Stream, copy: &mut LocalCopy) -> io::Result<()> {
        self.volume().disconnect_idle()?;
        stream.0.clear();
        self.volume().check(copy.begin_transaction().await)
    }

    /// Makes the blocks that were written to a snapshot those of the volume.
    pub(crate) async fn commit(&self, snapshot: &Snapshot) -> io::Result<()> {
        let (mut stream, mut copy) = (self.stream().await, self.writer.lock().await?);
        copy.check_space_for(snapshot).await?;
        self.begin_transaction(&mut stream, &mut copy).await?;
        self.is_written.store(true, Ordering::SeqCst);
        let staged = copy.take_changes(snapshot).await;
        self.volume().check(copy.end_transaction(staged.is_ok()).await).and(staged)
    }

    /// Makes all copies sparse, and tells them how much space the data takes.
    pub(crate) async fn set_needed(&self, needed: u64) -> io::Result<()> {
        let mut stream = self.stream().await;
        self.writer.set_needed(needed).await?;
        stream.broadcast(Frame::new(Kind::Space, needed)).await;
        Ok(())
    }

    pub(crate) async fn grow(&self, size: u64) -> io::Result<()> {
        let mut stream = self.stream().await;
        self.writer.grow(size).await?;
        stream.broadcast(Frame::new(Kind::Grow, size)).await;
        Ok(())
    }
}
