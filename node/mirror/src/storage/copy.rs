//! This node's copy of a volume: reads and writes by range, and the bookkeeping of damage.
//!
//! After an error of a method that takes `&mut self`, the copy must be opened again.

use std::borrow::Cow;
use std::io;
use std::ops::Range;
use std::sync::{Arc, Weak};

use mirror_core::Position;

use super::blocks::{
    BLOCK, BLOCK_BYTES, Block, Checksum, Digest, REGION_BLOCKS, REGION_BYTES, ZEROS, covering,
    partly_covered, split,
};
use super::conflicts;
use super::disk::{Directory, File};
use super::image::Zeros;
use super::layers::Layers;
use super::snapshot::{Snapshot, damaged_block};

/// What can be known of a copy without waiting for its disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Summary {
    pub(crate) size: u64,
    pub(crate) position: Position,
    pub(crate) is_incomplete: bool,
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
    fn new(directory: Directory, seed: u64, layers: Layers) -> Self {
        Self { directory, seed, layers, snapshot: Weak::new(), counts: Counts::default() }
    }

    pub(crate) async fn open(
        directory: &Directory,
        image: File,
        seed: u64,
        has_checksums: bool,
    ) -> io::Result<Self> {
        let layers = Layers::open(directory.clone(), image, seed, has_checksums).await?;
        Ok(Self::new(directory.clone(), seed, layers))
    }

    /// An incomplete copy of zeros.
    pub(crate) async fn create(directory: &Directory, size: u64, seed: u64) -> io::Result<Self> {
        match Layers::create(directory.clone(), size, seed).await {
            Ok(layers) => Ok(Self::new(directory.clone(), seed, layers)),
            Err(error) => Layers::delete(directory).await.and(Err(error)),
        }
    }

    pub(crate) async fn delete(directory: &Directory) -> io::Result<()> {
        Layers::delete(directory).await
    }

    pub(crate) fn summary(&self) -> Summary {
        let Layers { base, is_incomplete, .. } = &self.layers;
        let (size, position, damaged) = (base.size, base.position, base.table.damaged.count());
        Summary { size, position, is_incomplete: *is_incomplete, damaged, counts: self.counts }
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
            if Digest::of(&page) == Digest::ZERO {
                continue;
            }
            self.before_write(part.clone()).await;
            for number in part {
                if page[(number % REGION_BLOCKS) as usize] != Checksum::ZERO {
                    self.layers.put(number, Checksum::ZERO, &[]).await?;
                    freed.push(number);
                }
            }
        }
        Ok(freed)
    }

    async fn before_write(&mut self, numbers: Range<u64>) {
        self.counts.writes += 1;
        if let Some(snapshot) = self.snapshot.upgrade().filter(|own| own.needs(numbers.clone())) {
            snapshot.preserve(&self.read(numbers).await).await;
        }
    }

    /// Sets a block without preserving it for a snapshot, as a repair must.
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
    pub(crate) async fn attach_snapshot(&mut self, snapshot: &Arc<Snapshot>) {
        if let Some(old) = std::mem::replace(&mut self.snapshot, Arc::downgrade(snapshot)).upgrade()
        {
            old.fail("a newer snapshot has replaced it").await;
        }
    }

    /// Must precede [`Self::grow`].
    pub(crate) async fn reserve(&self, size: u64) -> io::Result<()> {
        self.directory.check_space(size.saturating_sub(self.size())).await?;
        self.layers.base.reserve(size).await
    }

    pub(crate) async fn grow(&mut self, size: u64) -> io::Result<()> {
        self.layers.grow(size).await
    }

    pub(crate) async fn flush(&mut self, position: Position) -> io::Result<()> {
        self.layers.flush(position).await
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
