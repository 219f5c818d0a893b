//! This node's copy of a volume: reads and writes by range, and the bookkeeping of damage.
//!
//! After an error of a method that takes `&mut self`, the copy must be opened again.

use std::borrow::Cow;
use std::io;
use std::ops::Range;
use std::sync::{Arc, Weak};

use mirror_core::Position;

use super::blocks::{
    BLOCK, BLOCK_BYTES, Block, Checksum, Digest, REGION_BLOCKS, REGION_BYTES, ZEROS, blocks_of,
    covering, partly_covered, split,
};
use super::checkpoint::{Checkpoints, damaged_block};
use super::conflicts;
use super::disk::{Directory, File};
use super::image::{Kind, Zeros};
use super::layers::Layers;
use super::snapshot::Snapshot;
use crate::NewCheckpoint;

/// What can be known of a copy without waiting for its disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Summary {
    pub(crate) size: u64,
    pub(crate) position: Position,
    pub(crate) is_incomplete: bool,
    pub(crate) is_sparse: bool,
    pub(crate) damaged: u64,
    pub(crate) counts: Counts,
}

/// Since the copy was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    pub(crate) writes: u64,
    /// Damaged blocks and pages of checksums.
    pub(crate) found: u64,
    pub(crate) repaired: u64,
}

impl Summary {
    /// When this changes, comparing the copies again may repair one.
    pub(crate) fn findings(&self) -> [u64; 4] {
        [self.size, self.damaged, self.counts.found, self.counts.repaired]
    }
}

pub(crate) struct LocalCopy {
    directory: Directory,
    seed: u64,
    layers: Layers,
    snapshot: Weak<Snapshot>,
    counts: Counts,
}

impl LocalCopy {
    fn new(directory: Directory, seed: u64, mut layers: Layers, checkpoints: &Checkpoints) -> Self {
        layers.guard(checkpoints.clone());
        Self { directory, seed, layers, snapshot: Weak::new(), counts: Counts::default() }
    }

    pub(crate) async fn open(
        (directory, checkpoints): (&Directory, &Checkpoints),
        image: File,
        seed: u64,
        has_checksums: bool,
    ) -> io::Result<Self> {
        let layers = Layers::open(directory.clone(), image, seed, has_checksums).await?;
        checkpoints.load(directory, seed).await?;
        Ok(Self::new(directory.clone(), seed, layers, checkpoints))
    }

    /// An incomplete copy of zeros.
    pub(crate) async fn create(
        (directory, checkpoints): (&Directory, &Checkpoints),
        size: u64,
        is_sparse: bool,
        seed: u64,
    ) -> io::Result<Self> {
        checkpoints.delete(directory).await?;
        match Layers::create(directory.clone(), size, is_sparse, seed).await {
            Ok(layers) => Ok(Self::new(directory.clone(), seed, layers, checkpoints)),
            Err(error) => Layers::delete(directory).await.and(Err(error)),
        }
    }

    pub(crate) async fn delete(directory: &Directory, checkpoints: &Checkpoints) -> io::Result<()> {
        checkpoints.delete(directory).await?;
        Layers::delete(directory).await
    }

    pub(super) fn layers(&self) -> &Layers {
        &self.layers
    }

    pub(crate) fn summary(&self) -> Summary {
        let Layers { base, is_incomplete, .. } = &self.layers;
        let (size, position, damaged) = (base.size, base.position, base.table.damaged.count());
        let (is_incomplete, is_sparse) = (*is_incomplete, base.kind == Kind::Sparse);
        Summary { size, position, is_incomplete, is_sparse, damaged, counts: self.counts }
    }

    pub(crate) fn size(&self) -> u64 {
        self.layers.base.size
    }

    /// For reading ahead without the copy's lock.
    pub(crate) fn file(&self) -> File {
        self.layers.base.file.clone()
    }

    /// Cuts a range of blocks off at the end of the copy, and splits it into regions.
    fn parts(&self, numbers: Range<u64>) -> Vec<Range<u64>> {
        split(numbers.start..numbers.end.min(self.size() / BLOCK), REGION_BLOCKS)
    }

    pub(crate) async fn digests(&self, regions: Range<u64>) -> Vec<Digest> {
        let mut digests = Vec::new();
        for region in regions.start..regions.end.min(self.size() / REGION_BYTES) {
            digests.push(self.layers.digest(region).await);
        }
        digests
    }

    pub(crate) async fn checksums(&self, region: u64) -> Vec<Checksum> {
        self.layers.checksums(region).await
    }

    pub(crate) async fn checksum(&self, number: u64) -> Checksum {
        self.checksums(number / REGION_BLOCKS).await[(number % REGION_BLOCKS) as usize]
    }

    pub(crate) async fn read(&self, numbers: Range<u64>) -> Vec<Block> {
        let mut blocks = Vec::new();
        for part in self.parts(numbers) {
            blocks.extend(self.layers.read(part).await);
        }
        blocks
    }

    /// Fills the buffer with these blocks, unless one of them needs a closer look with [`Self::read`].
    pub(crate) async fn read_intact(&self, numbers: Range<u64>, mut buffer: &mut [u8]) -> bool {
        for part in self.parts(numbers) {
            let length = (part.end - part.start) as usize * BLOCK_BYTES;
            let Some(target) = buffer.split_off_mut(..length) else { return false };
            if self.layers.has_overlay() || !self.layers.base.read_intact(part, target).await {
                return false;
            }
        }
        buffer.is_empty()
    }

    /// The first part of a range that is in one region, and that a discard may change.
    pub(crate) async fn next_used(&self, numbers: Range<u64>) -> Option<Range<u64>> {
        let end = numbers.end.min(self.size() / BLOCK);
        let stored = self.layers.next_stored(numbers.start).await / REGION_BLOCKS;
        let region =
            (numbers.start / REGION_BLOCKS..end.div_ceil(REGION_BLOCKS)).find(|region| {
                *region == stored
                    || self.layers.has_overlay()
                    || !self.layers.base.table.is_free(*region)
            })?;
        let all = blocks_of(region);
        Some(all.start.max(numbers.start)..all.end.min(end)).filter(|part| !part.is_empty())
    }

    pub(crate) async fn block(&self, number: u64) -> io::Result<Block> {
        self.read(number..number.saturating_add(1)).await.pop().ok_or_else(beyond_end)
    }

    /// The first damaged or suspect block from this one on.
    pub(crate) fn next_flagged(&self, start: u64) -> Option<u64> {
        self.layers.base.table.flagged.first_from(start)
    }

    /// Extends a write to whole blocks, and returns it with its new offset. It fails if that would give
    /// a new checksum to the rest of a damaged block.
    pub(crate) async fn extend<'a>(
        &self,
        offset: u64,
        bytes: &'a [u8],
    ) -> io::Result<(u64, Cow<'a, [u8]>)> {
        let (numbers, mut whole) = (covering(offset, bytes.len()), Cow::Borrowed(bytes));
        if numbers.end > self.size() / BLOCK {
            return Err(beyond_end());
        }
        let partial = partly_covered(offset, bytes.len());
        if !partial.is_empty() {
            let old = self.read(numbers.clone()).await;
            let is_wrong = |block: &&Block| partial.contains(&block.number) && !block.is_intact();
            if let Some(block) = old.iter().find(is_wrong) {
                return Err(damaged_block(block.number));
            }
            whole = Vec::from_iter(old.iter().map(Block::content)).concat().into();
            whole.to_mut()[(offset % BLOCK) as usize..][..bytes.len()].copy_from_slice(bytes);
        }
        Ok((numbers.start * BLOCK, whole))
    }

    pub(crate) async fn write(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let (offset, whole) = self.extend(offset, bytes).await?;
        let numbers = covering(offset, whole.len());
        self.before_write(numbers.clone()).await;
        for (number, content) in numbers.zip(whole.chunks(BLOCK_BYTES)) {
            self.put(number, content).await?;
        }
        Ok(())
    }

    /// Returns the blocks that were not free yet.
    pub(crate) async fn discard(&mut self, numbers: Range<u64>) -> io::Result<Vec<u64>> {
        let mut freed = Vec::new();
        for part in self.parts(numbers) {
            let page = self.checksums(part.start / REGION_BLOCKS).await;
            // Zeros that were written take space too.
            let stored = self.layers.next_stored(part.start).await;
            if stored >= part.end && Digest::of(&page) == Digest::ZERO {
                continue;
            }
            self.before_write(part.clone()).await;
            for number in part {
                if number >= stored || page[(number % REGION_BLOCKS) as usize] != Checksum::ZERO {
                    self.layers.put(number, Checksum::ZERO, &[]).await?;
                    freed.push(number);
                }
            }
        }
        Ok(freed)
    }

    /// Frees blocks of one region, whatever their checksums say.
    pub(super) async fn clear(&mut self, numbers: Range<u64>) -> io::Result<()> {
        self.before_write(numbers.clone()).await;
        for number in numbers {
            self.layers.put(number, Checksum::ZERO, &[]).await?;
        }
        Ok(())
    }

    async fn before_write(&mut self, numbers: Range<u64>) {
        self.counts.writes += 1;
        for checkpoint in self.layers.base.guarded.all() {
            checkpoint.preserve(&self.layers, numbers.clone()).await;
        }
        if let Some(snapshot) = self.snapshot.upgrade() {
            snapshot.note_write();
            snapshot.checkpoint.preserve(&self.layers, numbers).await;
        }
    }

    /// Sets a block without preserving it for a checkpoint, as a repair must.
    pub(crate) async fn put(&mut self, number: u64, content: &[u8]) -> io::Result<()> {
        let checksum = Checksum::of(self.seed, content);
        if self.layers.base.table.damaged.contains(number) {
            let old = self.checksum(number).await;
            self.counts.repaired += u64::from(old == checksum.damaged() || !old.is_known());
        }
        self.layers.put(number, checksum, content).await
    }

    /// Stores what is left of a block that is damaged on the primary.
    pub(crate) async fn put_damaged(
        &mut self,
        number: u64,
        expected: Checksum,
        content: &[u8],
    ) -> io::Result<()> {
        self.before_write(number..number + 1).await;
        self.layers.put(number, expected.damaged(), content).await
    }

    pub(crate) async fn set_checksum(&mut self, number: u64, checksum: Checksum) -> io::Result<()> {
        self.layers.set_checksum(number, checksum).await
    }

    /// Compares blocks of one region of the image with their checksums, and updates their flags.
    pub(crate) async fn check(&mut self, numbers: Range<u64>) -> io::Result<()> {
        let image = &mut self.layers.base;
        for block in image.read(numbers, Zeros::Read).await {
            let Block { number, recorded, .. } = block;
            match (block.is_intact(), recorded.is_flagged()) {
                (true, true) => image.put(number, recorded.plain(), None).await?,
                (false, false) if recorded == Checksum::ZERO => {
                    image.put(number, recorded, Some(&ZEROS)).await?;
                    self.counts.found += 1;
                    self.counts.repaired += 1;
                }
                (false, false) => {
                    image.put(number, recorded.damaged(), None).await?;
                    self.counts.found += 1;
                }
                _ => {}
            }
        }
        Ok(())
    }

    pub(crate) async fn refresh(&mut self) -> io::Result<()> {
        self.layers.base.refresh().await
    }

    pub(crate) async fn check_page(&mut self, region: u64) {
        self.counts.found += u64::from(!self.layers.base.table.validate(region).await);
    }

    /// The block most likely to differ if another program has put an older image in place.
    pub(crate) fn last_written(&self) -> Option<u64> {
        Some(self.layers.base.last_written).filter(|number| *number < self.size() / BLOCK)
    }

    pub(crate) async fn keep_conflicts(&self, blocks: &[Block]) -> io::Result<()> {
        if blocks.is_empty() || self.layers.is_incomplete {
            return Ok(());
        }
        conflicts::keep(&self.directory, blocks).await
    }

    /// Ends any earlier snapshot.
    pub(crate) async fn take_snapshot(&mut self) -> io::Result<Arc<Snapshot>> {
        let new = Arc::new(Snapshot::new(&self.directory, (&self.layers, self.seed)).await?);
        if let Some(old) = std::mem::replace(&mut self.snapshot, Arc::downgrade(&new)).upgrade() {
            old.checkpoint.fail("a newer snapshot has replaced it").await;
        }
        Ok(new)
    }

    /// Call it after [`Self::checkpoint`]. A failure leaves the copy usable.
    pub(crate) async fn add_checkpoint(&self, new: NewCheckpoint) -> io::Result<()> {
        self.layers.base.guarded.add(&self.directory, (&self.layers, self.seed), new).await
    }

    pub(crate) async fn make_sparse(&mut self) -> io::Result<()> {
        self.layers.make_sparse().await
    }

    /// Must precede [`Self::take_changes`].
    pub(crate) async fn check_space_for(&self, snapshot: &Snapshot) -> io::Result<()> {
        self.layers.check_staging_space(snapshot.changed_bytes()?).await
    }

    /// Gives the copy the blocks that were written to a snapshot. Call it in a transaction.
    pub(crate) async fn take_changes(&mut self, snapshot: &Snapshot) -> io::Result<()> {
        self.snapshot = Weak::new();
        let mut next = 0;
        while let Some((number, content)) = snapshot.next_changed(next).await? {
            self.write(number * BLOCK, &content).await?;
            next = number + 1;
        }
        Ok(())
    }

    /// A crash leaves all or none of the writes until [`Self::end_transaction`].
    pub(crate) async fn begin_transaction(&mut self) -> io::Result<()> {
        self.layers.begin_transaction().await
    }

    /// Applies the staged writes, or drops them. It is also safe after one of them has failed.
    pub(crate) async fn end_transaction(&mut self, applies: bool) -> io::Result<()> {
        if !applies {
            self.begin_resync(false).await?;
        }
        while !self.commit().await? {}
        Ok(())
    }

    /// Must precede [`Self::grow`].
    pub(crate) async fn reserve(&self, size: u64) -> io::Result<()> {
        if self.summary().is_sparse {
            return Ok(());
        }
        self.directory.check_space(size.saturating_sub(self.size())).await?;
        self.layers.base.reserve(size).await
    }

    pub(crate) async fn grow(&mut self, size: u64) -> io::Result<()> {
        self.layers.grow(size).await
    }

    /// The caller must sync the returned file before anything else changes the copy.
    pub(crate) async fn begin_flush(&mut self, position: Position) -> io::Result<Option<File>> {
        self.layers.begin_flush(position).await
    }

    pub(crate) async fn checkpoint(&mut self) -> io::Result<()> {
        self.layers.checkpoint().await
    }

    pub(crate) async fn begin_resync(&mut self, resumes: bool) -> io::Result<()> {
        self.layers.begin_resync(resumes).await
    }

    pub(crate) async fn commit(&mut self) -> io::Result<bool> {
        self.layers.commit().await
    }

    pub(crate) async fn finish_merge(&mut self) -> io::Result<()> {
        self.layers.finish_merge().await
    }
}

pub(crate) fn beyond_end() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, "a request is beyond the end of the volume")
}
