//! Frames to and from one member.
//!
//!     loop ─▶ bounded queue ─▶ one task ─▶ the peer's only stream from here
//!     the peer's streams ─▶ one task each ─▶ loop, or the scribe
//!
//! The loop never waits for a peer: what does not fit the queue is dropped.
//! Market messages may be lost, and records are pulled again. A reader that
//! meets nonsense says so and ends its stream, and one that has too much to
//! read takes its time. Signatures are checked here, in the readers, so that
//! neither the loop nor the scribe waits for it.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::StreamExt as _;
use gossip_core::id::{ClusterId, NodeId};
use gossip_core::log::LogId;
use gossip_core::wire::{Frame, HEADER_BYTES, Header};
use libp2p::PeerId;
use libp2p_stream::Control;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;

use crate::replication::signature_cache::Verified;
use crate::store::writer::Order;
use crate::transport::backlog::Incoming;
use crate::transport::peer_ids;
use crate::transport::rate_limit::{Budget, Rate};
use crate::transport::stream::PeerStream;
use crate::transport::swarm::PEER_PROTOCOL;

/// The most frames and bytes that wait for one peer.
const QUEUE_FRAMES_MAX: usize = 1024;
const QUEUE_BYTES_MAX: usize = 8 * 1024 * 1024;

/// The most frame streams that one peer may have open to this node.
const STREAMS_PER_PEER_MAX: usize = 8;

/// How much one peer may say; records have their own bounds. Far more than placing work needs,
/// and far less than what the loop and the agent can take.
const FRAMES: Rate = Rate::new(10_000, Duration::from_secs(2));

/// A long frame counts once for each of these that it begins.
const FRAME_BYTES: usize = 4096;

/// Between attempts to open the stream.
const REOPEN: Duration = Duration::from_millis(100);

/// The way to one peer.
#[derive(Debug)]
pub(crate) struct Link {
    queue: mpsc::Sender<Bytes>,
    waiting: Arc<AtomicUsize>,
    has_sent: AtomicBool,
}

/// The other end of a link's queue.
#[derive(Debug)]
pub(crate) struct Outbound {
    queue: mpsc::Receiver<Bytes>,
    waiting: Arc<AtomicUsize>,
}

impl Link {
    pub(crate) fn new() -> (Self, Outbound) {
        let (sender, receiver) = mpsc::channel(QUEUE_FRAMES_MAX);
        let waiting = Arc::new(AtomicUsize::new(0));
        (
            Self { queue: sender, waiting: Arc::clone(&waiting), has_sent: AtomicBool::new(false) },
            Outbound { queue: receiver, waiting },
        )
    }

    /// Whether a frame was queued since this was asked last.
    pub(crate) fn take_has_sent(&self) -> bool {
        self.has_sent.swap(false, Ordering::Relaxed)
    }

    /// Queues a frame, or drops it where the peer is too slow.
    pub(crate) fn send(&self, frame: Bytes) {
        self.has_sent.store(true, Ordering::Relaxed);
        let bytes = frame.len();
        if self.waiting.load(Ordering::Relaxed) + bytes > QUEUE_BYTES_MAX {
            return;
        }
        self.waiting.fetch_add(bytes, Ordering::Relaxed);
        if self.queue.try_send(frame).is_err() {
            self.waiting.fetch_sub(bytes, Ordering::Relaxed);
        }
    }
}

/// Drains a link into one stream after another, until the link is dropped and the peer has read
/// what was in it, or does not take it.
pub(crate) async fn drain(mut control: Control, peer: PeerId, mut outbound: Outbound) {
    let mut unsent = None;
    loop {
        match control.open_stream(peer, PEER_PROTOCOL).await {
            Ok(stream) => {
                let ended = write(PeerStream::new(stream), &mut outbound, &mut unsent).await;
                if let Err(error) = ended {
                    tracing::debug!(%peer, %error, "the stream to a peer ended");
                }
            }
            Err(error) => tracing::debug!(%peer, %error, "cannot open the stream to a peer"),
        }
        if outbound.queue.is_closed() {
            return;
        }
        tokio::time::sleep(REOPEN).await;
    }
}

/// Writes frames until the stream breaks; `unsent` is the one that may not have gone out.
async fn write(
    stream: PeerStream,
    outbound: &mut Outbound,
    unsent: &mut Option<Bytes>,
) -> io::Result<()> {
    let (mut reading, mut writing) = tokio::io::split(stream);
    let mut nothing = [0; 1];
    loop {
        let frame = match unsent.take() {
            Some(frame) => frame,
            None => tokio::select! {
                frame = outbound.queue.recv() => match frame {
                    Some(frame) => {
                        outbound.waiting.fetch_sub(frame.len(), Ordering::Relaxed);
                        frame
                    }
                    None => {
                        writing.shutdown().await?;
                        // It hangs up when it has read everything. A connection that is closed
                        // before that takes along what was only sent.
                        return reading.read(&mut nothing).await.map(drop);
                    }
                },
                // The peer says nothing here; its end of the stream is all there is to hear.
                ended = reading.read(&mut nothing) => {
                    return ended.and(Err(io::ErrorKind::ConnectionReset.into()));
                }
            },
        };
        let written = match writing.write_all(&frame).await {
            Ok(()) if outbound.queue.is_empty() => writing.flush().await,
            other => other,
        };
        if let Err(error) = written {
            *unsent = Some(frame);
            return Err(error);
        }
    }
}

/// What a reader tells the loop.
#[derive(Debug)]
pub(crate) enum Heard {
    /// Any frame that is not for the loop: a sign of life.
    Alive,
    /// These logs up to there are on their way through the scribe.
    Records(Vec<(LogId, u64)>),
    Frame(Frame),
    /// Something was signed by nobody, or is no frame.
    Bad(String),
}

/// Where readers bring what they read.
#[derive(Clone, Debug)]
pub(crate) struct Intake {
    pub(crate) cluster: ClusterId,
    pub(crate) heard: mpsc::Sender<(NodeId, Heard)>,
    pub(crate) orders: mpsc::Sender<Order>,
    /// How many frames of records are on their way through the scribe.
    pub(crate) permits: Arc<Semaphore>,
    pub(crate) verified: Arc<Verified>,
}

/// Accepts frame streams; does nothing but hand them to readers of its own.
pub(crate) async fn accept(mut incoming: Incoming, intake: Intake) {
    let mut voices = BTreeMap::<PeerId, Arc<Voice>>::new();
    let mut readers = JoinSet::new();
    loop {
        tokio::select! {
            next = incoming.next() => {
                let Some((peer, stream)) = next else { return };
                let Some(node) = peer_ids::node_of(&peer) else { continue };
                // Who has no stream open is forgotten, once it has paid for what it said.
                let now = Instant::now();
                voices.retain(|_, voice| Arc::strong_count(voice) > 1 || voice.owes(now));
                let voice = voices.entry(peer).or_default();
                if Arc::strong_count(voice) > STREAMS_PER_PEER_MAX {
                    let bad = Heard::Bad("too many streams at once".to_owned());
                    let _loop_is_busy = intake.heard.try_send((node, bad));
                    continue;
                }
                let (intake, voice) = (intake.clone(), Arc::clone(voice));
                readers.spawn(async move {
                    let read = read(node, PeerStream::new(stream), &voice, &intake);
                    if let Err(error) = read.await {
                        tracing::debug!(node = %node.short(), %error, "the stream of a peer ended");
                        if error.get_ref().is_some_and(|it| it.is::<Nonsense>()) {
                            let bad = Heard::Bad(error.to_string());
                            let _ended = intake.heard.send((node, bad)).await;
                        }
                    }
                });
            }
            Some(_ended) = readers.join_next() => {}
        }
    }
}

/// What one peer said lately, on all of its streams.
#[derive(Debug, Default)]
struct Voice(Mutex<Budget>);

impl Voice {
    fn owes(&self, now: Instant) -> bool {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).owes(now)
    }

    /// Waits until what was just read may be looked at.
    async fn spend(&self, from: NodeId, bytes: usize) {
        let now = Instant::now();
        let wait = {
            let mut budget = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            let count = u32::try_from(1 + bytes / FRAME_BYTES).unwrap_or(u32::MAX);
            let wait = budget.take(count, &FRAMES, now);
            if !wait.is_zero() && budget.is_worth_a_line(now) {
                tracing::warn!(node = %from.short(), "says too much; it is heard more slowly");
            }
            wait
        };
        if !wait.is_zero() {
            tokio::time::sleep(wait).await;
        }
    }
}

/// What no member says that is as it should be.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Nonsense(String);

async fn read(
    from: NodeId,
    mut stream: PeerStream,
    voice: &Voice,
    intake: &Intake,
) -> io::Result<()> {
    let ended = |_ended| io::Error::other("gossip has ended");
    let bad = |error: String| io::Error::new(io::ErrorKind::InvalidData, Nonsense(error));
    loop {
        let mut header = [0; HEADER_BYTES];
        stream.read_exact(&mut header).await?;
        let header = Header::read(header).map_err(|error| bad(error.to_string()))?;
        let mut payload = vec![0; header.length];
        stream.read_exact(&mut payload).await.map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => bad("a frame that breaks off".to_owned()),
            _ => error,
        })?;
        let frame = Frame::decode(header, &payload).map_err(|error| bad(error.to_string()))?;
        let heard = match frame {
            Some(Frame::Batches(batches)) => {
                for batch in &batches {
                    let verified = intake.verified.verify(batch, &intake.cluster);
                    verified.map_err(|error| bad(error.to_string()))?;
                }
                let permit = Arc::clone(&intake.permits).acquire_owned().await;
                let permit = permit.map_err(|_ended| io::Error::other("gossip has ended"))?;
                let ends = batches.iter().map(|batch| (batch.log, batch.end())).collect();
                let order = Order::Take { from, batches, permit };
                intake
                    .orders
                    .send(order)
                    .await
                    .map_err(|_ended| io::Error::other("gossip has ended"))?;
                Heard::Records(ends)
            }
            other => {
                voice.spend(from, header.length).await;
                other.map_or(Heard::Alive, Heard::Frame)
            }
        };
        intake.heard.send((from, heard)).await.map_err(ended)?;
    }
}
