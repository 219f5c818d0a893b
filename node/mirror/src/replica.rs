//! Applies one stream of the primary to this node's copy, and answers its requests.

use std::io;
use std::sync::{Arc, Weak};

use gossip_core::id::NodeId;
use mirror_core::Millis;
use tokio::sync::Mutex;

use crate::frames::{Frame, Greeting, Kind, Protocol, Welcome, invalid, send_value};
use crate::host::{Channel, Input, Output, Socket};
use crate::link::{ALIVE_EVERY, DIGESTS_MAX, IDLE_MAX, POLL_EVERY};
use crate::source::stream::Reply;
use crate::storage::blocks::{
    BLOCK_BYTES, Checksum, REGION_BLOCKS, REGION_BYTES, blocks_of, position_of, runs, to_bytes,
    to_words,
};
use crate::storage::copy::{LocalCopy, beyond_end};
use crate::volume::access::Writer;
use crate::{Term, Volume, fenced};

pub(crate) struct Request {
    pub(crate) primary: (NodeId, Term),
    pub(crate) size: u64,
    pub(crate) needed: Option<u64>,
    pub(crate) greeting: Greeting,
    pub(crate) protocol: Protocol,
}

/// A sparse copy's limit is looked at this often, and sent once it has moved by a 16th of the free
/// space or by this much.
const LIMIT_EVERY: Millis = 100;
const LIMIT_STEP_MIN: u64 = 4 << 20;

type Replies = Mutex<Box<dyn Output>>;

pub(crate) async fn serve(
    volume: io::Result<Arc<Volume>>,
    request: Request,
    channel: Channel,
) -> io::Result<()> {
    let Channel { socket, mut input, mut output } = channel;
    let primary = request.primary.0;
    let (writer, welcome) = match admit(volume, request, Arc::clone(&socket)).await {
        Ok(admitted) => admitted,
        Err(error) => return send_value(&mut *output, &Err::<Welcome, _>(error.to_string())).await,
    };
    let (volume, findings) = (Arc::clone(&writer.volume), writer.volume.summary().findings());
    send_value(&mut *output, &Ok::<_, String>(welcome)).await?;
    socket.set_read_timeout(IDLE_MAX)?;
    let replies = Arc::new(Mutex::new(output));
    volume.host().spawn(Box::pin(watch(Arc::clone(&volume), Arc::downgrade(&replies), findings)));
    let mut session = Session { primary, writer, is_complete: false };
    let result = session.run(&mut *input, &replies).await;
    socket.close();
    // In the middle of a merge the image is no valid file system.
    volume.check(session.writer.lock().await?.finish_merge().await).and(result)
}

async fn admit(
    volume: io::Result<Arc<Volume>>,
    request: Request,
    socket: Arc<dyn Socket>,
) -> io::Result<(Writer, Welcome)> {
    let (volume, Request { primary, size, needed, greeting, protocol }) = (volume?, request);
    protocol.check(false)?;
    greeting.map_or(Ok(()), |message| volume.receive(primary.0, message))?;
    let _admission = volume
        .admission
        .try_lock()
        .ok()
        .ok_or_else(|| io::Error::other("it is waiting for its disk"))?;
    let writer = volume.admit(primary, (size, needed), socket).await?;
    if let Some(needed) = needed {
        writer.set_needed(needed).await?;
    }
    writer.grow(size).await?;
    let (greeting, incarnation) = volume.greeting(primary.0).await?;
    let mut copy = writer.lock().await?;
    volume.check(copy.begin_resync(true).await)?;
    let welcome = Welcome {
        incarnation,
        image: 0,
        mount_mark: Vec::new(),
        greeting,
        protocol: Protocol::CURRENT,
        count: copy.summary().position.count,
    };
    drop(copy);
    Ok((writer, welcome))
}

/// Keeps the stream open, and tells the primary of new damage and of the disk's space.
async fn watch(volume: Arc<Volume>, replies: Weak<Replies>, mut reported: [u64; 4]) {
    let (mut sent, mut told) = (volume.host().now(), None::<u64>);
    while let Some(replies) = replies.upgrade() {
        let (now, findings) = (volume.host().now(), volume.summary().findings());
        if findings != reported || now >= sent + ALIVE_EVERY {
            let alive = Frame::new(Kind::Alive, (findings != reported).into());
            let _ends_the_session = alive.send(&mut **replies.lock().await).await;
            (sent, reported) = (now, findings);
        }
        let needed = volume.needed();
        if let Some((limit, needed)) = volume.own_limit().zip(needed) {
            let step = LIMIT_STEP_MIN.max(limit.saturating_sub(needed) / 16);
            if told.is_none_or(|told| told.abs_diff(limit) >= step) {
                let frame = Frame::new(Kind::Space, *told.insert(limit));
                let _ends_the_session = frame.send(&mut **replies.lock().await).await;
            }
        }
        drop(replies);
        volume.host().sleep(needed.map_or(POLL_EVERY, |_| LIMIT_EVERY)).await;
    }
}

struct Session {
    primary: NodeId,
    writer: Writer,
    is_complete: bool,
}

impl Session {
    async fn run(&mut self, input: &mut dyn Input, replies: &Replies) -> io::Result<()> {
        let (volume, mut buffer) = (&self.writer.volume, Vec::new());
        loop {
            let frame @ Frame { kind, .. } = Frame::receive(input, &mut buffer).await?;
            volume.peers.is_member(&self.primary).then_some(()).ok_or_else(fenced)?;
            let reply = match kind {
                Kind::Grow => self.writer.grow(frame.number).await.map(|()| None)?,
                Kind::Space => self.writer.set_needed(frame.number).await.map(|()| None)?,
                Kind::Flush => {
                    let time = self.writer.flush(position_of(&to_words(frame.bytes))).await?;
                    self.is_complete.then(|| (frame.number, to_bytes([time])))
                }
                Kind::Checkpoint => {
                    let new = gossip_core::codec::from_cbor(frame.bytes).map_err(invalid)?;
                    if self.is_complete
                        && let Err(error) = self.writer.add_checkpoint(new).await
                    {
                        tracing::warn!(volume = volume.name(), %error, "cannot make a checkpoint");
                    }
                    Some((0, Vec::new()))
                }
                _ => volume.check(self.apply(&mut *self.writer.lock().await?, frame).await)?,
            };
            if let Some((number, bytes)) = reply {
                self.is_complete |= (kind, number) == (Kind::Commit, 0);
                Frame { kind, number, bytes: &bytes }.send(&mut **replies.lock().await).await?;
            }
        }
    }

    async fn apply(&self, copy: &mut LocalCopy, frame: Frame<'_>) -> io::Result<Option<Reply>> {
        let (Frame { kind, number, bytes }, volume) = (frame, &self.writer.volume);
        let bare = |number| Some((number, Vec::new()));
        Ok(match kind {
            Kind::Write => copy.write(number, bytes).await.map(|()| None)?,
            Kind::Discard => {
                let end = to_words(bytes).pop().ok_or_else(|| invalid("a discard has no end"))?;
                copy.discard(number..end).await.map(|_| None)?
            }
            Kind::Damaged => take_damaged(copy, number, bytes).await.map(|()| None)?,
            Kind::Commit => bare((!copy.commit().await?).into()),
            Kind::Digests => Some((0, compare_digests(copy, number, &to_words(bytes)).await?)),
            Kind::Checksums => Some(compare_checksums(copy, number, &to_words(bytes)).await?),
            Kind::Fetch => {
                let block = copy.block(number).await?;
                copy.check(number..number + 1).await?;
                Some((0, if block.is_intact() { block.content().to_vec() } else { Vec::new() }))
            }
            Kind::Scrub => {
                (number == 1).then(|| volume.scrub()).transpose()?;
                bare(volume.is_scrubbing().into())
            }
            Kind::Alive | Kind::Grow | Kind::Space | Kind::Flush | Kind::Checkpoint => None,
            Kind::Compare | Kind::Seal => return Err(invalid("unknown frame")),
        })
    }
}

async fn compare_digests(copy: &LocalCopy, first: u64, other: &[u64]) -> io::Result<Vec<u8>> {
    let other = if other.is_empty() { &[0; DIGESTS_MAX as usize] } else { other };
    let regions = first..first.saturating_add(other.len() as u64);
    let own = Some(copy.digests(regions.clone()).await).filter(|own| own.len() == other.len());
    let pairs = regions.zip(own.ok_or_else(beyond_end)?.into_iter().zip(other));
    let differing = pairs.filter(|(_, (own, other))| own.0 != **other || !own.is_settled());
    Ok(to_bytes(differing.map(|(region, _)| region)))
}

/// Returns the number of conflicts, and the blocks that this copy needs.
async fn compare_checksums(copy: &mut LocalCopy, region: u64, other: &[u64]) -> io::Result<Reply> {
    if region >= copy.size() / REGION_BYTES || other.len() as u64 != REGION_BLOCKS {
        return Err(beyond_end());
    }
    let wanted = |number: u64| Checksum(other[(number % REGION_BLOCKS) as usize]);
    let (mut needed, mut unclear, mut conflicts) = (Vec::new(), Vec::new(), Vec::new());
    for (number, own) in blocks_of(region).zip(copy.checksums(region).await) {
        match wanted(number) {
            wanted if own.is_settled() && own == wanted.plain() => {}
            wanted if own.is_damaged() && own == wanted => {}
            wanted if own.is_settled() && !wanted.is_suspect() => needed.push(number),
            _ => unclear.push(number),
        }
    }
    for run in runs(unclear, REGION_BLOCKS) {
        for block in copy.read(run).await {
            let wanted = wanted(block.number);
            if block.found == Some(wanted.plain()) {
                copy.set_checksum(block.number, wanted.plain()).await?;
                continue;
            }
            needed.push(block.number);
            if wanted.is_suspect() && !block.bytes.is_empty() && !block.recorded.is_damaged() {
                conflicts.push(block);
            }
        }
    }
    needed.sort_unstable();
    copy.keep_conflicts(&conflicts).await?;
    Ok((conflicts.len() as u64, to_bytes(needed)))
}

/// A damaged block never replaces a good one, or another damaged version of itself.
async fn take_damaged(copy: &mut LocalCopy, number: u64, bytes: &[u8]) -> io::Result<()> {
    let parts = bytes.split_first_chunk().filter(|(_, content)| content.len() == BLOCK_BYTES);
    let (expected, content) = parts.ok_or_else(|| invalid("a damaged block has the wrong size"))?;
    let (expected, own) =
        (Checksum(u64::from_le_bytes(*expected)).plain(), copy.block(number).await?);
    if own.found == Some(expected) {
        return copy.set_checksum(number, expected).await;
    } else if expected.is_known() && own.recorded.plain() == expected {
        return copy.set_checksum(number, expected.damaged()).await;
    } else if !expected.is_known() && !own.bytes.is_empty() {
        copy.keep_conflicts(&[own]).await?;
    }
    copy.put_damaged(number, expected, content).await
}
