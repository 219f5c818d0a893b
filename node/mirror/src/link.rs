//! The primary's connection to one replica: it resyncs the copy, and reports its confirmations.
//!
//! A region's hashes travel in the stream of writes, so both sides compare the same moment.

use std::io;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, SyncSender};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use gossip_core::id::NodeId;
use mirror_core::{Progress, Regions};

use crate::channel::{Channel, Input, Socket};
use crate::frames::{Frame, Hello, Kind, Welcome, invalid, read_value};
use crate::image::{BLOCK_BYTES, REGION_BYTES};
use crate::source::Source;
use crate::volume::Volume;
use crate::{LinkStatus, locked};

pub(crate) const ALIVE_EVERY: Duration = Duration::from_millis(500);
const RECONNECT_AFTER: Duration = Duration::from_millis(250);
/// A replica that reconnects compares what was written since its last checkpoint.
const CHECKPOINT_EVERY: Duration = Duration::from_secs(30);
/// How many regions are compared in one round trip.
const BATCH: usize = 32;
/// A replica that takes longer for a step of a resync has a stalled disk.
const REPLY_WITHIN: Duration = Duration::from_secs(120);

/// What the volume sees of a link.
#[derive(Default)]
pub(crate) struct Handle {
    pub(crate) status: Mutex<LinkStatus>,
    /// Set while the machine knows of the connection.
    pub(crate) socket: Mutex<Option<Socket>>,
}

pub(crate) struct Link {
    pub(crate) volume: Arc<Volume>,
    pub(crate) source: Arc<Source>,
    pub(crate) node: NodeId,
    pub(crate) handle: Arc<Handle>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Resync,
    Verify,
}

impl Link {
    /// Runs for as long as the replica is a holder in this term.
    pub(crate) fn run(self) {
        while self.volume.keeps_link(&self.source, self.node) {
            if let Err(error) = self.session() {
                let (mut status, error) = (locked(&self.handle.status), error.to_string());
                if status.error.is_none() {
                    tracing::info!(
                        volume = self.volume.name(),
                        node = self.node.short(),
                        error,
                        "a replica is disconnected"
                    );
                }
                (status.percent, status.error) = (None, Some(error));
            }
            std::thread::sleep(RECONNECT_AFTER);
        }
    }

    fn session(&self) -> io::Result<()> {
        let hello = Hello::Blocks {
            volume: self.volume.id,
            term: self.source.term,
            size: self.source.image().size(),
            greeting: self.volume.greeting(self.node)?,
        };
        let Channel { socket, mut input, output } = self.volume.peers.connect(self.node, &hello)?;
        let mut welcome =
            read_value::<Result<Welcome, String>>(&mut input)?.map_err(io::Error::other)?;
        self.volume.take_greeting(self.node, welcome.greeting.take())?;
        let regions = self.volume.check(self.source.attach(self.node, &welcome, output))?;
        self.report(Progress::Connected(self.node, welcome.incarnation))?;
        *locked(&self.handle.socket) = Some(socket.clone());
        let (sender, replies) = mpsc::sync_channel(BATCH);
        let result = std::thread::scope(|scope| {
            let reader = scope.spawn(|| {
                let result = self.read(input, sender);
                socket.close();
                self.report(Progress::Disconnected(self.node)).and(result)
            });
            let result = self.serve(&regions, &replies);
            socket.close();
            reader.join().unwrap_or(Ok(())).and(result)
        });
        *locked(&self.handle.socket) = None;
        self.source.stream().outputs.remove(&self.node);
        result
    }

    fn report(&self, progress: Progress<NodeId>) -> io::Result<()> {
        self.volume.report(&self.source, progress).map(drop)
    }

    fn read(&self, mut input: Input, replies: SyncSender<u64>) -> io::Result<()> {
        loop {
            match Frame::read(&mut input, &mut Vec::new())? {
                Frame { kind: Kind::Alive, .. } => {}
                Frame { kind: Kind::Flush, number, .. } => {
                    self.report(Progress::Confirmed(self.node, number))?;
                }
                Frame { number, .. } => replies.try_send(number).map_err(invalid)?,
            }
        }
    }

    fn send(&self, kind: Kind) -> io::Result<()> {
        self.source.stream().send(self.node, Frame::new(kind, 0))
    }

    fn checkpoint(&self, replies: &Receiver<u64>) -> io::Result<()> {
        let (mut stream, checkpoint) = (self.source.stream(), rand::random());
        stream.dirty.begin_checkpoint(self.node, checkpoint);
        stream.send(self.node, Frame::new(Kind::Commit, checkpoint))?;
        drop(stream);
        let stored = replies.recv_timeout(REPLY_WITHIN).map_err(invalid)?;
        self.source.stream().dirty.confirm_checkpoint(self.node, stored);
        Ok(())
    }

    fn serve(&self, regions: &Regions, replies: &Receiver<u64>) -> io::Result<()> {
        let bytes = self.compare(regions, replies, Purpose::Resync)?;
        self.checkpoint(replies)?;
        self.report(Progress::Compared(self.node))?;
        self.volume.begin_flush(&self.source)?;
        tracing::info!(
            volume = self.volume.name(),
            node = self.node.short(),
            regions = regions.count(),
            bytes,
            "resynced a replica"
        );
        self.set_percent(None);
        let mut checkpointed = Instant::now();
        while replies.recv_timeout(ALIVE_EVERY) == Err(RecvTimeoutError::Timeout) {
            self.send(Kind::Alive)?;
            if locked(&self.handle.status).is_verifying {
                let all = Regions::all(self.source.image().region_count());
                self.compare(&all, replies, Purpose::Verify)?;
                locked(&self.handle.status).is_verifying = false;
            }
            if checkpointed.elapsed() >= CHECKPOINT_EVERY
                && self.source.stream().dirty.needs_checkpoint(self.node)
            {
                self.checkpoint(replies)?;
                checkpointed = Instant::now();
            }
        }
        Ok(())
    }

    fn set_percent(&self, percent: Option<u8>) {
        let mut status = locked(&self.handle.status);
        (status.percent, status.error) = (percent, None);
    }

    /// Returns how many bytes differed. A replica that differs during a verification disconnects.
    fn compare(
        &self,
        regions: &Regions,
        replies: &Receiver<u64>,
        purpose: Purpose,
    ) -> io::Result<u64> {
        let (image, total) = (self.source.image(), regions.count());
        let (mut rest, mut bytes) = (regions.iter(), 0);
        for done in (0..total).step_by(BATCH) {
            let (batch, began) = (Vec::from_iter(rest.by_ref().take(BATCH)), Instant::now());
            self.set_percent(
                (done * 100 / total).try_into().ok().filter(|_| purpose == Purpose::Resync),
            );
            for region in &batch {
                if purpose == Purpose::Verify {
                    image.evict(*region);
                }
                // This fills the cache, so that writes do not wait for the disk below.
                self.volume.check(image.region(*region))?;
                let mut stream = self.source.stream();
                let hashes = self.volume.check(image.hashes(*region))?;
                Frame { kind: Kind::Compare, number: *region, bytes: &hashes }
                    .write(stream.output(self.node)?)?;
            }
            self.send(Kind::Alive)?;
            for region in batch {
                let blocks = replies.recv_timeout(REPLY_WITHIN).map_err(invalid)?;
                bytes += u64::from(blocks.count_ones()) * BLOCK_BYTES as u64;
                self.send_blocks(region, blocks)?;
            }
            if purpose == Purpose::Verify {
                // Tasks keep half of the disk's time.
                std::thread::sleep(began.elapsed().min(ALIVE_EVERY));
            }
        }
        Ok(bytes)
    }

    fn send_blocks(&self, region: u64, mut blocks: u64) -> io::Result<()> {
        while blocks != 0 {
            let first = u64::from(blocks.trailing_zeros());
            let count = (blocks >> first).trailing_ones();
            blocks &= !((u64::MAX >> (u64::BITS - count)) << first);
            let (offset, mut bytes) = (
                region * REGION_BYTES + first * BLOCK_BYTES as u64,
                vec![0; count as usize * BLOCK_BYTES],
            );
            let mut stream = self.source.stream();
            self.volume.check(self.source.image().read(offset, &mut bytes))?;
            Frame { kind: Kind::Write, number: offset, bytes: &bytes }
                .write(stream.output(self.node)?)?;
        }
        Ok(())
    }
}
