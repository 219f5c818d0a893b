//! A copy's image, and the overlay in which a resync is staged. Reads see the two as one.
//!
//! A resync arrives out of order, so the image would be no valid file system in the middle of it. The
//! overlay is merged only once it is complete. It survives a restart, so a resync resumes. A new copy
//! has nothing to protect, and a full disk has no space: those are marked as incomplete instead.

use std::io;
use std::ops::Range;

use gossip_core::resources::show_bytes;
use mirror_core::Position;

use super::blocks::{BLOCK, Block, Checksum, Digest, REGION_BLOCKS, REGION_BYTES, blocks_of};
use super::checkpoint::Checkpoints;
use super::disk::{Directory, File};
use super::image::{Files, Image, Kind, Zeros};
use super::{IMAGE, SPARSE, migration, superblock};

const INCOMPLETE: &str = "incomplete";
/// The overlay is complete, and its merge has begun.
const MERGING: &str = "staging-complete";
/// The log, the checksums and the blocks.
const BASE: [&str; 3] = ["intent", super::CHECKSUMS, IMAGE];
const OVERLAY: [&str; 3] = ["staging-intent", "staging-checksums", "staging-blocks"];
/// An overlay leaves as much free space as it has taken, up to this.
const HEADROOM_BYTES: u64 = 1 << 30;
/// A small one may use the agent's reserve, down to this.
const FREE_BYTES_MIN: u64 = 12 << 20;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    InPlace,
    Staging,
    /// Like `Staging`, but a full disk fails the change.
    Transaction,
    /// With the number of regions that are merged. Writes to those go to both layers.
    Merging(u64),
}

pub(super) struct Layers {
    directory: Directory,
    seed: u64,
    pub(super) base: Image,
    overlay: Option<Image>,
    mode: Mode,
    staged_blocks: u64,
    pub(super) is_incomplete: bool,
}

async fn open_files(directory: &Directory, names: [&str; 3], blocks: File) -> io::Result<Files> {
    let (intent, checksums) =
        (directory.reopen(names[0]).await?, directory.reopen(names[1]).await?);
    Ok(Files { blocks, checksums, intent })
}

/// A file of zeros.
pub(crate) async fn create_image(
    directory: &Directory,
    size: u64,
    is_sparse: bool,
) -> io::Result<File> {
    match is_sparse {
        true => directory.mark(SPARSE).await?,
        false => directory.check_space(size).await?,
    }
    let blocks = directory.open(IMAGE).await?;
    if !is_sparse {
        return blocks.allocate(size).await.map(|()| blocks);
    }
    blocks.run(|file| file.set_length(size)).await?;
    blocks.sync().await.map(|()| blocks)
}

/// Starts over with unknown checksums.
async fn adopt(directory: &Directory, blocks: &File, kind: Kind, seed: u64) -> io::Result<Image> {
    directory.remove(&BASE[..2]).await?;
    let on_disk = async {
        let files = open_files(directory, BASE, blocks.clone()).await?;
        directory.sync().await?;
        Image::create(files, kind, seed).await
    };
    match on_disk.await {
        Err(error) if error.kind() == io::ErrorKind::StorageFull => {
            tracing::warn!("the disk is full, so a copy's checksums are kept in memory");
            directory.remove(&BASE[..2]).await?;
            let (checksums, intent) = (directory.open_in_memory()?, directory.open_in_memory()?);
            Image::create(Files { blocks: blocks.clone(), checksums, intent }, kind, seed).await
        }
        result => result,
    }
}

/// Whether another program has mounted or repaired the image, which changes its superblock.
async fn is_modified(image: &Image) -> bool {
    image.size > 0
        && image
            .read(0..1, Zeros::Assume)
            .await
            .iter()
            .any(|block| !block.is_intact() && superblock::is_valid(block.content()))
}

impl Layers {
    /// Without `has_checksums`, the last daemon did not maintain them.
    pub(super) async fn open(
        directory: Directory,
        blocks: File,
        seed: u64,
        has_checksums: bool,
    ) -> io::Result<Self> {
        let kind = if directory.exists(SPARSE).await? { Kind::Sparse } else { Kind::Reserved };
        let mut base = None;
        if !has_checksums {
            directory.remove(&[&[MERGING][..], &OVERLAY].concat()).await?;
            migration::migrate(&directory, &blocks).await?;
        } else if directory.exists(BASE[0]).await? {
            base = Image::open(open_files(&directory, BASE, blocks.clone()).await?, kind, seed)
                .await?;
        }
        let base = match base {
            Some(base) if !is_modified(&base).await => base,
            _ => adopt(&directory, &blocks, kind, seed).await?,
        };
        let is_incomplete = directory.exists(INCOMPLETE).await?;
        let mode = if directory.exists(MERGING).await? { Mode::Merging(0) } else { Mode::InPlace };
        let mut layers =
            Self { directory, seed, base, overlay: None, mode, staged_blocks: 0, is_incomplete };
        if mode != Mode::InPlace || layers.directory.exists(OVERLAY[2]).await? {
            layers.overlay = layers.open_overlay().await;
            if layers.overlay.is_none() {
                layers.abandon_overlay().await?;
            }
        }
        layers.finish_merge().await.map(|()| layers)
    }

    async fn open_overlay(&self) -> Option<Image> {
        let blocks = self.directory.reopen(OVERLAY[2]).await.ok()?;
        let files = open_files(&self.directory, OVERLAY, blocks).await.ok()?;
        let overlay = Image::open(files, Kind::Overlay, self.seed).await.ok()??;
        (overlay.size >= self.base.size && !overlay.table.has_lost_page()).then_some(overlay)
    }

    /// An incomplete image of zeros.
    pub(super) async fn create(
        directory: Directory,
        size: u64,
        is_sparse: bool,
        seed: u64,
    ) -> io::Result<Self> {
        Self::delete(&directory).await?;
        directory.mark(INCOMPLETE).await?;
        let blocks = create_image(&directory, size, is_sparse).await?;
        Self::open(directory, blocks, seed, true).await
    }

    pub(super) async fn delete(directory: &Directory) -> io::Result<()> {
        let names = [&[MERGING][..], &OVERLAY, &BASE, &[SPARSE], &migration::FILES];
        directory.remove(&names.concat()).await
    }

    /// A crash in the middle leaves it reserved, and it is then repeated.
    pub(super) async fn make_sparse(&mut self) -> io::Result<()> {
        self.base.punch_free_blocks().await?;
        self.directory.mark(SPARSE).await?;
        self.base.kind = Kind::Sparse;
        Ok(())
    }

    /// Must precede the first write.
    pub(super) fn guard(&mut self, checkpoints: Checkpoints) {
        self.overlay.iter_mut().for_each(|overlay| overlay.guarded = checkpoints.clone());
        self.base.guarded = checkpoints;
    }

    pub(super) fn has_overlay(&self) -> bool {
        self.overlay.is_some()
    }

    /// The first block from this one on that takes space in a sparse image, or is about to.
    pub(super) async fn next_stored(&self, number: u64) -> u64 {
        match self.base.kind {
            Kind::Sparse if self.mode == Mode::InPlace => self.base.next_stored(number).await,
            _ => u64::MAX,
        }
    }

    /// The overlay, if it has changes in the region.
    async fn overlay_of(&self, region: u64) -> Option<&Image> {
        let overlay = self.overlay.as_ref()?;
        (overlay.table.digest(region).await != Digest::UNKNOWN).then_some(overlay)
    }

    pub(super) async fn checksums(&self, region: u64) -> Vec<Checksum> {
        let mut page = self.base.table.page(region).await;
        if let Some(overlay) = self.overlay_of(region).await {
            for (own, staged) in page.iter_mut().zip(overlay.table.page(region).await) {
                *own = if staged == Checksum::UNKNOWN { *own } else { staged };
            }
        }
        page
    }

    pub(super) async fn digest(&self, region: u64) -> Digest {
        match self.overlay_of(region).await {
            Some(_) => Digest::of(&self.checksums(region).await),
            None => self.base.table.digest(region).await,
        }
    }

    /// The blocks must be in one region.
    pub(super) async fn read(&self, numbers: Range<u64>) -> Vec<Block> {
        let mut blocks = self.base.read(numbers.clone(), Zeros::Assume).await;
        if let Some(overlay) = self.overlay_of(numbers.start / REGION_BLOCKS).await {
            for (own, staged) in blocks.iter_mut().zip(overlay.read(numbers, Zeros::Assume).await) {
                if staged.recorded != Checksum::UNKNOWN {
                    *own = staged;
                }
            }
        }
        blocks
    }

    /// Changes a block's checksum, in the layer that has the block.
    pub(super) async fn set_checksum(&mut self, number: u64, checksum: Checksum) -> io::Result<()> {
        if let Some(overlay) = &mut self.overlay {
            let page = overlay.table.page(number / REGION_BLOCKS).await;
            if page[(number % REGION_BLOCKS) as usize] != Checksum::UNKNOWN {
                return overlay.put(number, checksum, None).await;
            }
        }
        self.base.put(number, checksum, None).await
    }

    /// Empty bytes discard the block.
    pub(super) async fn put(
        &mut self,
        number: u64,
        checksum: Checksum,
        bytes: &[u8],
    ) -> io::Result<()> {
        if self.mode != Mode::InPlace {
            if self.staged_blocks.is_multiple_of(REGION_BLOCKS) {
                Box::pin(self.make_space()).await?;
            }
            self.staged_blocks += 1;
        }
        if let Some(overlay) = &mut self.overlay {
            overlay.put(number, checksum, Some(bytes)).await?;
            if !matches!(self.mode, Mode::Merging(done) if number / REGION_BLOCKS < done) {
                return Ok(());
            }
        }
        self.base.put(number, checksum, Some(bytes)).await
    }

    /// Creates the overlay at the first write, and goes on in place if the disk is too full for it.
    async fn make_space(&mut self) -> io::Result<()> {
        let taken = (self.staged_blocks * BLOCK).min(self.base.size).min(HEADROOM_BYTES);
        if self.directory.all_free_bytes().await? <= taken + FREE_BYTES_MIN {
            if self.mode == Mode::Transaction {
                return Err(io::ErrorKind::StorageFull.into());
            } else if self.mode == Mode::Staging {
                self.mark_incomplete().await?;
                self.mode = Mode::Merging(0);
            }
            self.finish_merge().await?;
        } else if self.overlay.is_none() {
            let (blocks, size) = (self.directory.open(OVERLAY[2]).await?, self.base.size);
            blocks.run(|file| file.set_length(size)).await?;
            blocks.sync().await?;
            let files = open_files(&self.directory, OVERLAY, blocks).await?;
            self.directory.sync().await?;
            self.overlay = Some(Image::create(files, Kind::Overlay, self.seed).await?);
            self.guard(self.base.guarded.clone());
        }
        Ok(())
    }

    async fn mark_incomplete(&mut self) -> io::Result<()> {
        self.is_incomplete = true;
        self.directory.mark(INCOMPLETE).await
    }

    async fn abandon_overlay(&mut self) -> io::Result<()> {
        if matches!(self.mode, Mode::Merging(_)) {
            self.mark_incomplete().await?;
        }
        self.remove_overlay().await
    }

    async fn remove_overlay(&mut self) -> io::Result<()> {
        (self.overlay, self.mode) = (None, Mode::InPlace);
        self.directory.remove(&[MERGING]).await?;
        self.directory.remove(&OVERLAY).await
    }

    /// Stages the writes until [`Self::commit`]. With `resumes`, those of an interrupted resync stay.
    pub(super) async fn begin_resync(&mut self, resumes: bool) -> io::Result<()> {
        self.finish_merge().await?;
        if self.overlay.is_some() && (self.is_incomplete || !resumes) {
            self.remove_overlay().await?;
        }
        self.mode = if self.is_incomplete { Mode::InPlace } else { Mode::Staging };
        self.staged_blocks = 0;
        Ok(())
    }

    /// It may use the agent's reserve, so that a volume that has filled its disk can be checked.
    pub(super) async fn check_staging_space(&self, bytes: u64) -> io::Result<()> {
        let (digests, log) = (8 * (self.base.size / REGION_BYTES), 1 << 20);
        let needed = 3 * bytes + digests + log + FREE_BYTES_MIN;
        if self.directory.all_free_bytes().await? > needed {
            return Ok(());
        }
        let cause = format!("the change needs {} of free disk space", show_bytes(needed));
        Err(io::Error::new(io::ErrorKind::StorageFull, cause))
    }

    /// A crash leaves all or none of the writes until [`Self::commit`].
    pub(super) async fn begin_transaction(&mut self) -> io::Result<()> {
        self.begin_resync(false).await?;
        self.mode = Mode::Transaction;
        Ok(())
    }

    /// Ends a resync. Call it until it returns true: writes can go on between the calls.
    pub(super) async fn commit(&mut self) -> io::Result<bool> {
        if matches!(self.mode, Mode::Staging | Mode::Transaction) {
            if let Some(overlay) = &mut self.overlay {
                overlay.flush(Position::default()).await?;
                // The overlay leaves out the blocks that were equal in the image's cache.
                self.base.flush(self.base.position).await?;
                self.directory.mark(MERGING).await?;
            }
            self.mode = Mode::Merging(0);
        }
        self.merge_region().await?;
        if self.mode == Mode::InPlace && self.is_incomplete {
            self.base.flush(self.base.position).await?;
            self.directory.remove(&[INCOMPLETE]).await?;
            self.is_incomplete = false;
        }
        Ok(self.mode == Mode::InPlace)
    }

    pub(super) async fn finish_merge(&mut self) -> io::Result<()> {
        while matches!(self.mode, Mode::Merging(_)) {
            self.merge_region().await?;
        }
        Ok(())
    }

    async fn merge_region(&mut self) -> io::Result<()> {
        let (Mode::Merging(done), Some(overlay)) = (self.mode, &self.overlay) else {
            self.mode = Mode::InPlace;
            return Ok(());
        };
        for region in done..self.base.size / REGION_BYTES {
            if overlay.table.digest(region).await == Digest::UNKNOWN {
                continue;
            }
            for block in overlay.read(blocks_of(region), Zeros::Assume).await {
                let checksum = match block.recorded {
                    Checksum::UNKNOWN => continue,
                    recorded if block.is_intact() || recorded.is_flagged() => recorded,
                    recorded => recorded.damaged(),
                };
                self.base.put(block.number, checksum, Some(&block.bytes)).await?;
            }
            self.mode = Mode::Merging(region + 1);
            return Ok(());
        }
        if overlay.table.has_lost_page() {
            self.abandon_overlay().await?;
            return Err(io::Error::other("a staged resync is damaged"));
        }
        self.base.flush(self.base.position).await?;
        self.remove_overlay().await
    }

    /// See [`Image::begin_flush`]. It does nothing while the copy is in no consistent state anyway.
    pub(super) async fn begin_flush(&mut self, position: Position) -> io::Result<Option<File>> {
        match (self.mode, &mut self.overlay) {
            (Mode::InPlace, _) if !self.is_incomplete => self.base.begin_flush(position).await,
            (Mode::Merging(_), Some(overlay)) => overlay.begin_flush(position).await,
            _ => Ok(None),
        }
    }

    pub(super) async fn checkpoint(&mut self) -> io::Result<()> {
        if let Some(overlay) = &mut self.overlay {
            overlay.checkpoint().await?;
        }
        self.base.checkpoint().await
    }

    pub(super) async fn grow(&mut self, size: u64) -> io::Result<()> {
        if let Some(overlay) = &mut self.overlay {
            overlay.grow(size).await?;
        }
        self.base.grow(size).await
    }
}
