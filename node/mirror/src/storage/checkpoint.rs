//! The blocks of a copy at one instant. Each is saved to a sparse file before its first change.
//!
//! ```text
//! header with the digest of each used region │ a page of checksums per region │ blocks
//! ```
//!
//! A region's page is saved before any of its blocks changes. A block whose checksum still matches the
//! page is read from the copy, so the file needs no index, and whatever it lacks is noticed.
//!
//! Invariant: a checkpoint never fails a write to its copy. It fails itself instead, and for good.

use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};

use gossip_core::codec;
use serde::{Deserialize, Serialize};

use super::blocks::{
    BLOCK, BitSet, Block, Checksum, Digest, REGION_BLOCKS, REGION_BYTES, ZEROS, blocks_of, hash,
    runs, split, to_bytes, to_words,
};
use super::disk::{Directory, File};
use super::layers::Layers;
use crate::frames::invalid;
use crate::{CheckpointLabel, CheckpointStatus, NewCheckpoint, locked};

const FILES: [&str; 6] = [
    "checkpoint-0",
    "checkpoint-1",
    "checkpoint-2",
    "checkpoint-3",
    "checkpoint-4",
    "checkpoint-5",
];
const FORMAT: u32 = 1;
/// Enough for the digests of 4 TiB.
const HEADER_BYTES: u64 = 64 << 20;
/// A page, and a block with its hash.
const PAGE_BYTES: u64 = 2 * BLOCK;
/// After this many adjacent blocks, a writer is taken for a log, and blocks are saved ahead of it.
const SEQUENTIAL_BLOCKS: u64 = 8;
const AHEAD_BLOCKS: u64 = 256;
/// Removing a smaller checkpoint would not help a full disk.
const RECLAIMED_BYTES_MIN: u64 = 1 << 20;
/// A disk with less free space than this is full.
const FREE_BYTES_MIN: u64 = 16 << 20;

#[derive(Serialize, Deserialize)]
struct Header {
    format: u32,
    label: CheckpointLabel,
    size: u64,
    /// By rising region, without the free ones.
    digests: Vec<(u64, u64)>,
}

impl Header {
    fn parse(bytes: &[u8]) -> io::Result<Self> {
        let this: Self = codec::from_cbor(bytes).map_err(invalid)?;
        let is_valid = this.format == FORMAT && this.digests.is_sorted_by(|a, b| a.0 < b.0);
        is_valid.then_some(this).ok_or_else(|| invalid("it has another format"))
    }
}

/// Decodes a header and encodes it again, for fuzzing.
pub fn reencode_checkpoint(bytes: &[u8]) -> io::Result<Vec<u8>> {
    codec::to_cbor(&Header::parse(bytes)?).map_err(invalid)
}

pub(crate) struct Checkpoint {
    directory: Directory,
    seed: u64,
    header: Header,
    file: File,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The blocks that may change now. It is lost in a restart, after which some are saved again.
    preserved: BitSet,
    is_unsynced: bool,
    /// On the disk, when that was last measured.
    bytes: u64,
    failure: Option<String>,
}

pub(crate) fn damaged_block(number: u64) -> io::Error {
    let cause = format!("block {number} is damaged, and no other copy has repaired it");
    io::Error::new(io::ErrorKind::InvalidData, cause)
}

async fn plain_page(layers: &Layers, region: u64) -> Vec<Checksum> {
    layers.checksums(region).await.into_iter().map(Checksum::plain).collect()
}

impl Checkpoint {
    /// It is kept only in memory and in this empty file.
    pub(super) async fn new(
        (directory, file): (Directory, File),
        (layers, seed): (&Layers, u64),
        label: CheckpointLabel,
    ) -> io::Result<Self> {
        let (size, mut digests) = (layers.base.size, Vec::new());
        for region in 0..size / REGION_BYTES {
            let digest = match layers.digest(region).await {
                Digest::ZERO => continue,
                digest if digest.is_settled() => digest,
                _ => Digest::of(&plain_page(layers, region).await),
            };
            digests.push((region, digest.0));
        }
        let header = Header { format: FORMAT, label, size, digests };
        let this = Self { directory, seed, header, file, state: Mutex::default() };
        this.file.run(|file| file.set_length(this.offset(size / BLOCK))).await?;
        Ok(this)
    }

    async fn save_header(&self) -> io::Result<()> {
        let bytes = codec::to_cbor(&self.header).map_err(invalid)?;
        let head = to_bytes([bytes.len() as u64, hash(self.seed, &bytes)]);
        self.write(0, &[head, bytes].concat()).await?;
        self.file.sync().await?;
        self.directory.sync().await
    }

    async fn open(directory: &Directory, name: &str, seed: u64) -> io::Result<Self> {
        let file = directory.reopen(name).await?;
        let head = to_words(&file.read(0..16).await?);
        let bytes = file.read(16..head[0].saturating_add(16).min(HEADER_BYTES)).await?;
        if hash(seed, &bytes) != head[1] {
            return Err(invalid("its header is damaged"));
        }
        let header = Header::parse(&bytes)?;
        Ok(Self { directory: directory.clone(), seed, header, file, state: Mutex::default() })
    }

    pub(crate) fn size(&self) -> u64 {
        self.header.size
    }

    fn offset(&self, number: u64) -> u64 {
        HEADER_BYTES + self.size() / REGION_BYTES * PAGE_BYTES + number * BLOCK
    }

    pub(super) fn digest(&self, region: u64) -> Digest {
        let all = &self.header.digests;
        all.binary_search_by_key(&region, |own| own.0).map_or(Digest::ZERO, |at| Digest(all[at].1))
    }

    fn state(&self) -> io::Result<MutexGuard<'_, State>> {
        let state = locked(&self.state);
        state.failure.clone().map_or(Ok(state), |why| Err(io::Error::other(why)))
    }

    pub(crate) fn check(&self) -> io::Result<()> {
        self.state().map(drop)
    }

    /// Frees its space. The first reason is kept.
    pub(crate) async fn fail(&self, why: &str) {
        locked(&self.state).failure.get_or_insert_with(|| why.to_owned());
        let _removed_at_the_next_start = self.file.run(|file| file.set_length(0)).await;
        let _removed_at_the_next_start = self.file.sync().await;
    }

    async fn or_fail(&self, result: io::Result<()>) {
        if let Some(error) = result.err().filter(|_| self.check().is_ok()) {
            tracing::warn!(name = self.header.label.name, %error, "a checkpoint is lost");
            self.fail(&error.to_string()).await;
        }
    }

    /// It takes nothing from the spare file, which belongs to the applications.
    async fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        if self.directory.free_bytes().await? < bytes.len() as u64 {
            let cause = "the disk has no space for the blocks that have changed";
            return Err(io::Error::new(io::ErrorKind::StorageFull, cause));
        }
        self.state()?.is_unsynced = true;
        self.file.run(|file| file.write(offset, bytes)).await
    }

    /// `None` if the region has not changed, unless the file is damaged.
    async fn saved_page(&self, region: u64) -> io::Result<Option<Vec<Checksum>>> {
        if self.digest(region) == Digest::ZERO {
            return Ok(Some(vec![Checksum::ZERO; REGION_BLOCKS as usize]));
        }
        let start = HEADER_BYTES + region * PAGE_BYTES;
        let bytes = self.file.read(start..start + BLOCK + 8).await;
        let bytes = self.check().and(bytes)?;
        let (page, sum) = bytes.split_at(BLOCK as usize);
        let is_saved = to_words(sum) == [hash(self.seed ^ region, page)];
        Ok(is_saved.then(|| to_words(page).into_iter().map(Checksum).collect()))
    }

    /// The checksums of a region that should not have changed.
    async fn present_page(&self, layers: &Layers, region: u64) -> io::Result<Vec<Checksum>> {
        let mut page = plain_page(layers, region).await;
        if page.iter().any(|checksum| !checksum.is_known()) {
            for (own, block) in page.iter_mut().zip(layers.read(blocks_of(region)).await) {
                *own = block.found.filter(|_| !own.is_known()).unwrap_or(*own);
            }
        }
        let digest = self.digest(region);
        if digest.is_settled() && digest != Digest::of(&page) {
            return Err(invalid(format!("region {region} was changed without being saved")));
        }
        Ok(page)
    }

    pub(super) async fn page(&self, layers: &Layers, region: u64) -> io::Result<Vec<Checksum>> {
        match self.saved_page(region).await? {
            Some(page) => Ok(page),
            None => self.present_page(layers, region).await,
        }
    }

    /// Must precede every write to the copy, under its lock.
    pub(super) async fn preserve(&self, layers: &Layers, numbers: Range<u64>) {
        for part in split(numbers, REGION_BLOCKS) {
            self.or_fail(self.preserve_part(layers, part).await).await;
        }
    }

    async fn preserve_part(&self, layers: &Layers, mut part: Range<u64>) -> io::Result<()> {
        let region = part.start / REGION_BLOCKS;
        let mut due = {
            let preserved = &self.state()?.preserved;
            let is_due = |number: &u64| !preserved.contains(*number);
            let Some(first) = part.clone().find(is_due) else { return Ok(()) };
            if !(first.saturating_sub(SEQUENTIAL_BLOCKS)..first).any(|number| is_due(&number)) {
                part.end = part.end.next_multiple_of(AHEAD_BLOCKS);
            }
            Vec::from_iter(part.filter(is_due))
        };
        if self.digest(region) == Digest::ZERO {
            return Ok(());
        }
        let page = match self.saved_page(region).await? {
            Some(page) => page,
            None => {
                let page = self.present_page(layers, region).await?;
                let mut bytes = to_bytes(page.iter().map(|checksum| checksum.0));
                bytes.extend(hash(self.seed ^ region, &bytes).to_le_bytes());
                self.write(HEADER_BYTES + region * PAGE_BYTES, &bytes).await?;
                page
            }
        };
        let wanted = |number: u64| page[(number % REGION_BLOCKS) as usize];
        let mut done = Vec::from_iter(due.extract_if(.., |own| wanted(*own) == Checksum::ZERO));
        for run in runs(due, REGION_BLOCKS) {
            let blocks = layers.read(run).await;
            let is_original = |block: &Block| block.found == Some(wanted(block.number));
            let alike = blocks.chunk_by(|one, next| is_original(one) == is_original(next));
            for alike in Vec::from_iter(alike.filter(|alike| is_original(&alike[0]))) {
                let bytes = Vec::from_iter(alike.iter().map(Block::content)).concat();
                self.write(self.offset(alike[0].number), &bytes).await?;
            }
            // A damaged block may be repaired before it changes.
            done.extend(blocks.iter().filter(|block| block.is_intact()).map(|block| block.number));
        }
        let preserved = &mut self.state()?.preserved;
        done.into_iter().for_each(|number| preserved.set(number, true));
        Ok(())
    }

    /// Reads blocks of one region that have changed, and that should have these checksums.
    pub(super) async fn read_saved(&self, first: u64, wanted: &[Checksum]) -> io::Result<Vec<u8>> {
        let range = self.offset(first)..self.offset(first + wanted.len() as u64);
        let bytes = self.file.read(range).await;
        let bytes = self.check().and(bytes)?;
        let mut all = (first..).zip(bytes.chunks(BLOCK as usize).zip(wanted));
        match all.find(|(_, (content, wanted))| Checksum::of(self.seed, content) != **wanted) {
            Some((number, _)) => Err(damaged_block(number)),
            None => Ok(bytes),
        }
    }

    /// Returns the checkpoint's content of blocks that were just read from the copy. A block that
    /// a writer has changed meanwhile was saved first.
    pub(crate) async fn content(&self, blocks: &[Block]) -> io::Result<Vec<Vec<u8>>> {
        let (mut all, region) = (Vec::new(), |block: &Block| block.number / REGION_BLOCKS);
        for part in Vec::from_iter(blocks.chunk_by(|one, next| region(one) == region(next))) {
            let page = self.saved_page(region(&part[0])).await?;
            for block @ &Block { number, .. } in part {
                all.push(match page.as_ref().map(|page| page[(number % REGION_BLOCKS) as usize]) {
                    Some(Checksum::ZERO) => ZEROS.to_vec(),
                    Some(wanted) if block.found != Some(wanted) => {
                        self.read_saved(number, &[wanted]).await?
                    }
                    None if !block.is_intact() => return Err(damaged_block(number)),
                    _ => block.content().to_vec(),
                });
            }
        }
        self.check().map(|()| all)
    }

    async fn measure(&self) -> u64 {
        let bytes = self.file.metadata().await.map_or(0, |found| found.allocated);
        locked(&self.state).bytes = bytes;
        bytes
    }
}

/// The durable checkpoints of a copy, by the index of their files.
#[derive(Clone, Default)]
pub(crate) struct Checkpoints(Arc<Mutex<[Option<Arc<Checkpoint>>; FILES.len()]>>);

impl Checkpoints {
    pub(super) async fn load(&self, directory: &Directory, seed: u64) -> io::Result<()> {
        for (index, name) in FILES.into_iter().enumerate() {
            if directory.exists(name).await? {
                match Checkpoint::open(directory, name, seed).await {
                    Ok(found) => locked(&self.0)[index] = Some(found.into()),
                    Err(_) => directory.remove(&[name]).await?,
                }
            }
        }
        Ok(())
    }

    pub(super) async fn delete(&self, directory: &Directory) -> io::Result<()> {
        *locked(&self.0) = Default::default();
        directory.remove(&FILES).await
    }

    pub(super) fn all(&self) -> Vec<Arc<Checkpoint>> {
        locked(&self.0).iter().flatten().filter(|own| own.check().is_ok()).cloned().collect()
    }

    pub(crate) fn get(&self, id: u64) -> io::Result<Arc<Checkpoint>> {
        let found = self.all().into_iter().find(|own| own.header.label.id == id);
        found.ok_or_else(|| {
            io::Error::new(io::ErrorKind::NotFound, "this copy lacks the checkpoint")
        })
    }

    pub(crate) fn statuses(&self) -> Vec<CheckpointStatus> {
        let status = |own: Arc<Checkpoint>| CheckpointStatus {
            label: own.header.label.clone(),
            bytes: locked(&own.state).bytes,
        };
        self.all().into_iter().map(status).collect()
    }

    /// The copy must be on its disk. If all files are taken, it replaces the first to expire.
    pub(super) async fn add(
        &self,
        directory: &Directory,
        copy: (&Layers, u64),
        NewCheckpoint { label, keeps }: NewCheckpoint,
    ) -> io::Result<()> {
        for old in self.all() {
            let CheckpointLabel { id, is_automatic, .. } = old.header.label;
            if is_automatic && keeps.as_ref().is_some_and(|keeps| !keeps.contains(&id)) {
                old.fail("a newer checkpoint has replaced it").await;
            }
        }
        if directory.free_bytes().await? < FREE_BYTES_MIN {
            return Err(io::Error::new(io::ErrorKind::StorageFull, "the disk is full"));
        }
        let index = {
            let all = &mut *locked(&self.0);
            let expiry = |index: &usize| {
                let live = all[*index].as_ref().filter(|own| own.check().is_ok());
                live.map(|own| own.header.label.expires_s)
            };
            let index = (0..FILES.len()).min_by_key(expiry).unwrap_or(0);
            all[index] = None;
            index
        };
        directory.remove(&[FILES[index]]).await?;
        let file = directory.open(FILES[index]).await?;
        let new = Arc::new(Checkpoint::new((directory.clone(), file), copy, label).await?);
        new.or_fail(new.save_header().await).await;
        locked(&self.0)[index] = Some(Arc::clone(&new));
        new.check()
    }

    /// Must precede every write to the copy's files, so that a power cut loses no saved block.
    pub(super) async fn sync(&self) {
        for own in self.all() {
            if std::mem::take(&mut locked(&own.state).is_unsynced) {
                own.or_fail(own.file.sync().await).await;
            }
        }
    }

    /// The space that they would give back to a full disk.
    pub(crate) async fn reclaimable_bytes(&self) -> u64 {
        let mut sum = 0;
        for own in self.all() {
            sum += Some(own.measure().await).filter(|own| *own >= RECLAIMED_BYTES_MIN).unwrap_or(0);
        }
        sum
    }

    /// Removes those that have expired, and from a full disk the oldest ones.
    pub(crate) async fn prune(&self, unix_seconds: u64) -> io::Result<()> {
        let mut all = self.all();
        all.sort_by_key(|own| own.header.label.created_s);
        for own in all {
            if unix_seconds >= own.header.label.expires_s {
                own.fail("it has expired").await;
            } else if own.measure().await >= RECLAIMED_BYTES_MIN
                && own.directory.free_bytes().await? < FREE_BYTES_MIN
            {
                own.or_fail(Err(io::ErrorKind::StorageFull.into())).await;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    #[test]
    fn headers_survive_encoding_and_truncated_ones_are_refused() -> io::Result<()> {
        let mut rng = rand::rngs::StdRng::seed_from_u64(1);
        for regions in 0..200 {
            let label = CheckpointLabel { id: rng.random(), ..CheckpointLabel::default() };
            let digests = (0..regions).map(|region| (3 * region, rng.random())).collect();
            let header = Header { format: FORMAT, label, size: rng.random(), digests };
            let bytes = codec::to_cbor(&header).map_err(invalid)?;
            assert_eq!(reencode_checkpoint(&bytes)?, bytes);
            assert!(Header::parse(&bytes[..rng.random_range(0..bytes.len())]).is_err());
        }
        Ok(())
    }
}
