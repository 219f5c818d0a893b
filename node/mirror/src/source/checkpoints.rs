//! Cuts a checkpoint on all copies at the same write, and returns the volume to one.

use std::io;
use std::sync::atomic::Ordering;

use gossip_core::codec;
use mirror_core::Millis;

use super::Source;
use crate::frames::{Frame, Kind, invalid};
use crate::storage::rollback;
use crate::{NewCheckpoint, Rollback};

/// A slower replica may still get the checkpoint.
const REPLY_WITHIN: Millis = 10_000;
/// How long a rollback waits for a replica to connect again.
const RECONNECT_WITHIN: Millis = 5_000;
const POLL_EVERY: Millis = 20;

impl Source {
    /// It fails only if this copy does not get it. A replica gets none during a resync.
    pub(crate) async fn cut(&self, new: NewCheckpoint) -> io::Result<()> {
        let (mut stream, volume, mut replies) = (self.stream().await, self.volume(), Vec::new());
        volume.check_lease()?;
        let bytes = &codec::to_cbor(&new).map_err(invalid)?;
        for connection in stream.0.values_mut().filter(|own| own.protocol.has_checkpoints()) {
            replies
                .extend(connection.ask(Frame { kind: Kind::Checkpoint, number: 0, bytes }).await);
        }
        self.writer.add_checkpoint(new).await?;
        drop(stream);
        for reply in replies {
            let _shown_in_its_status = reply.within(volume.host(), REPLY_WITHIN).await;
        }
        Ok(())
    }

    /// Once it has succeeded, every copy that can take over has the checkpoint's content.
    pub(crate) async fn roll_back(&self, Rollback { to, keeps }: Rollback) -> io::Result<()> {
        let (mut stream, volume) = (self.stream().await, self.volume());
        let mut copy = self.writer.lock().await?;
        let checkpoint = volume.checkpoints.get(to)?;
        let is_kept = || match keeps.is_none_or(|id| volume.checkpoints.get(id).is_ok()) {
            true => Ok(()),
            false => Err(io::Error::other("this copy cannot keep the present data")),
        };
        let regions = is_kept().and(rollback::plan(&copy, &checkpoint).await)?;
        self.begin_transaction(&mut stream, &mut copy).await?;
        let staged =
            rollback::stage(&mut copy, &checkpoint, regions).await.and_then(|()| is_kept());
        volume.check(copy.end_transaction(staged.is_ok()).await).and(staged)?;
        drop((copy, stream));
        // A flush would drop them, and the volume could then not fail over until their resync has ended.
        self.await_replicas().await?;
        self.is_written.store(true, Ordering::SeqCst);
        let flush = self.begin_flush().await?;
        volume.await_release(self, flush.number).await.map(|()| self.acknowledge(flush))
    }

    async fn await_replicas(&self) -> io::Result<()> {
        let (volume, host) = (self.volume(), self.volume().host());
        let mut deadline = host.now() + RECONNECT_WITHIN;
        while host.now() < deadline {
            host.sleep(POLL_EVERY).await;
            self.writer.check()?;
            match volume.replicas_behind()? {
                behind if behind.is_empty() => break,
                behind if behind.iter().any(|link| link.is_attached()) => {
                    deadline = host.now() + RECONNECT_WITHIN;
                }
                _ => {}
            }
        }
        Ok(())
    }
}
