//! Makes a replica equal to the primary: by the digests of regions, then the checksums of blocks.
//!
//! It reads only the blocks that differ or have no checksum, and relies on nothing but the two disks.
//! It therefore resumes after any interruption, and finds what a reverted disk lacks.

use std::io;
use std::ops::Range;

use super::Link;
use crate::frames::{Frame, Kind};
use crate::locked;
use crate::source::repair;
use crate::source::stream::{Connection, REPLY_WITHIN};
use crate::storage::blocks::{
    BLOCK, BitSet, Block, Checksum, Digest, REGION_BLOCKS, REGION_BYTES, blocks_of, bytes_of, runs,
    split, to_bytes, to_words,
};
use crate::volume::scrub::Pacer;

/// The digests in one request, and the requests in one round trip.
pub(crate) const DIGESTS_MAX: u64 = 512;
const REQUESTS_MAX: usize = 32;
/// Writes wait while this many blocks are sent.
const RUN_BLOCKS: u64 = 64;

pub(super) struct Resync<'a> {
    pub(super) link: &'a Link,
    /// The replica has been resynced on this connection, and is compared again.
    pub(super) is_complete: bool,
}

impl Resync<'_> {
    fn note_progress(&self, done: u64, total: u64) {
        let percent = (done * 100 / total).try_into().ok();
        self.link.handle.set_percent(percent.filter(|_| !self.is_complete));
    }

    /// Returns how many blocks differed.
    pub(super) async fn run(&self) -> io::Result<u64> {
        let regions = self.differing_regions().await?;
        let (mut pacer, mut next, mut sent) = (Pacer::new(self.link.volume()), 0, 0);
        for done in 0..regions.count() {
            let region = regions.first_from(next).unwrap_or(next);
            self.note_progress(done, regions.count());
            sent += self.sync_region(region).await?;
            next = region + 1;
            pacer.pause().await;
        }
        Ok(sent)
    }

    async fn differing_regions(&self) -> io::Result<BitSet> {
        let (Link { source, node, .. }, volume) = (self.link, self.link.volume());
        let (all, mut differing) = (0..volume.summary().size / REGION_BYTES, BitSet::default());
        for batch in split(all.clone(), DIGESTS_MAX).chunks(REQUESTS_MAX) {
            let mut replies = Vec::new();
            for part in batch {
                let mut stream = source.stream().await;
                let mut digests = volume.read_copy().await?.digests(part.clone()).await;
                if volume.summary().is_sparse && digests == [Digest::ZERO; DIGESTS_MAX as usize] {
                    digests.clear();
                }
                let bytes = &to_bytes(digests.iter().map(|digest| digest.0));
                let request = Frame { kind: Kind::Digests, number: part.start, bytes };
                replies.push(stream.to(*node)?.ask(request).await?);
            }
            for reply in replies {
                for region in to_words(&reply.within(volume.host(), REPLY_WITHIN).await?.1) {
                    differing.set(region, all.contains(&region));
                }
            }
        }
        Ok(differing)
    }

    /// Fills the page cache, so that writes do not wait for the disk.
    async fn read_ahead(&self, numbers: &Range<u64>) -> io::Result<()> {
        let file = self.link.volume().read_copy().await?.file();
        let _found_by_the_next_read = file.read(bytes_of(numbers)).await;
        Ok(())
    }

    /// An unknown checksum is taken from the block, and stored only once a replica has compared it. If
    /// nothing would explain a difference, it is sent as suspect, and the replica keeps its own block.
    async fn sync_region(&self, region: u64) -> io::Result<u64> {
        let (Link { source, node, .. }, volume) = (self.link, self.link.volume());
        let has_unknown = |page: &[Checksum]| page.iter().any(|checksum| !checksum.is_known());
        if has_unknown(&volume.read_copy().await?.checksums(region).await) {
            self.read_ahead(&blocks_of(region)).await?;
        }
        let (mut stream, copy) = (source.stream().await, volume.read_copy().await?);
        let (connection, mut page, mut learned) =
            (stream.to(*node)?, copy.checksums(region).await, Vec::new());
        if has_unknown(&page) {
            for (sent, block) in page.iter_mut().zip(copy.read(blocks_of(region)).await) {
                if let Some(found) = block.found.filter(|_| !sent.is_known() && !sent.is_flagged())
                {
                    let is_disputed = connection.is_trusted || *sent == Checksum::UNEXPLAINED;
                    *sent = if is_disputed { found.suspect() } else { found };
                    learned.push((block.number, found));
                }
            }
        }
        drop(copy);
        let bytes = &to_bytes(page.iter().map(|checksum| checksum.0));
        let reply = connection.ask(Frame { kind: Kind::Checksums, number: region, bytes }).await?;
        drop(stream);
        let (conflicts, needed) = reply.within(volume.host(), REPLY_WITHIN).await?;
        locked(&self.link.handle.0).status.conflicts += conflicts;
        if !learned.is_empty() {
            let mut copy = source.writer.lock().await?;
            let current = copy.checksums(region).await;
            for (number, found) in learned {
                if !current[(number % REGION_BLOCKS) as usize].is_known() {
                    volume.check(copy.set_checksum(number, found).await)?;
                }
            }
        }
        let mut needed = to_words(&needed);
        needed.retain(|number| blocks_of(region).contains(number));
        let is_free = |number: u64| page[(number % REGION_BLOCKS) as usize] == Checksum::ZERO;
        for run in runs(needed.iter().copied(), RUN_BLOCKS) {
            if !run.clone().all(is_free) {
                self.read_ahead(&run).await?;
            }
            self.send_run(run).await?;
        }
        Ok(needed.len() as u64)
    }

    async fn send_run(&self, run: Range<u64>) -> io::Result<()> {
        let (Link { source, node, .. }, volume) = (self.link, self.link.volume());
        let mut stream = source.stream().await;
        let mut blocks = volume.read_copy().await?.read(run.clone()).await;
        if !blocks.iter().all(|block| block.is_intact() || block.recorded.is_damaged()) {
            drop(stream);
            repair::read(source, run.clone()).await?;
            stream = source.stream().await;
            blocks = volume.read_copy().await?.read(run).await;
        }
        let is_alike = |one: &Block, next: &Block| {
            one.is_intact() && next.is_intact() && one.bytes.len() == next.bytes.len()
        };
        for alike in Vec::from_iter(blocks.chunk_by(is_alike)) {
            send_blocks(stream.to(*node)?, alike).await?;
        }
        Ok(())
    }
}

/// Takes one wrong block, or adjacent ones that are all zeros or all data.
async fn send_blocks(connection: &mut Connection, blocks: &[Block]) -> io::Result<()> {
    let (first, number) = (&blocks[0], blocks[0].number);
    if !first.is_intact() {
        let bytes = &[&to_bytes([first.recorded.0]), first.content()].concat();
        connection.send(Frame { kind: Kind::Damaged, number, bytes }).await
    } else if first.bytes.is_empty() {
        connection.discard(number..number + blocks.len() as u64).await
    } else {
        let bytes = &Vec::from_iter(blocks.iter().map(Block::content)).concat();
        connection.send(Frame { kind: Kind::Write, number: number * BLOCK, bytes }).await
    }
}
