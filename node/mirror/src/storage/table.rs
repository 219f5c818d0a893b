//! The checksums of an image, as of its last checkpoint, and the changes since then.
//!
//! The file has a digest for each region, and from 16 MiB on a page of checksums for each. A page
//! that does not match its digest is lost, and its checksums are unknown.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::blocks::{
    BLOCK, BitSet, Checksum, Digest, REGION_BLOCKS, blocks_of, bytes_of, split, to_bytes, to_words,
};
use super::disk::File;

/// Leaves space for the digests of 4 TiB.
const FIRST_PAGE: u64 = 4096;
const DIGESTS_PER_BLOCK: u64 = 512;
/// Digests are stored with this mask. A zeroed sector would otherwise turn data into free space.
const MASK: u64 = 0x5354_4152_4c49_4e47;

pub(super) struct Table {
    file: File,
    digests: Digests,
    changes: BTreeMap<u64, Checksum>,
    /// The blocks that are damaged or suspect, and those that are damaged.
    pub(super) flagged: BitSet,
    pub(super) damaged: BitSet,
    has_lost_page: AtomicBool,
}

/// One for each region. Equal rows share their memory, so the free space of a large image costs little.
#[derive(Default)]
struct Digests {
    rows: Vec<Arc<[Digest; DIGESTS_PER_BLOCK as usize]>>,
    count: u64,
}

impl Digests {
    fn get(&self, region: u64) -> Digest {
        self.rows[(region / DIGESTS_PER_BLOCK) as usize][(region % DIGESTS_PER_BLOCK) as usize]
    }

    fn set(&mut self, region: u64, digest: Digest) {
        let row = Arc::make_mut(&mut self.rows[(region / DIGESTS_PER_BLOCK) as usize]);
        row[(region % DIGESTS_PER_BLOCK) as usize] = digest;
    }

    fn push(&mut self, digest: Digest) {
        if self.count.is_multiple_of(DIGESTS_PER_BLOCK) {
            self.rows.push(Arc::new([digest; _]));
        } else if self.get(self.count) != digest {
            self.set(self.count, digest);
        }
        self.count += 1;
        if self.count.is_multiple_of(DIGESTS_PER_BLOCK)
            && let [.., previous, last] = &mut self.rows[..]
            && previous == last
        {
            *last = Arc::clone(previous);
        }
    }
}

fn page_bytes(region: u64) -> Range<u64> {
    bytes_of(&(FIRST_PAGE + region..FIRST_PAGE + region + 1))
}

fn uniform(checksum: Checksum) -> Vec<Checksum> {
    vec![checksum; REGION_BLOCKS as usize]
}

impl Table {
    pub(super) fn empty(file: File) -> Self {
        let (digests, changes, flagged, damaged, has_lost_page) = Default::default();
        Self { file, digests, changes, flagged, damaged, has_lost_page }
    }

    /// `changes` are those in the log.
    pub(super) async fn load(file: File, regions: u64, changes: BTreeMap<u64, Checksum>) -> Self {
        let mut table = Self { changes, ..Self::empty(file) };
        for part in split(0..regions, DIGESTS_PER_BLOCK) {
            let bytes = table.file.read(8 * part.start..8 * part.end).await.unwrap_or_default();
            let mut words = to_words(&bytes);
            words.resize((part.end - part.start) as usize, 0);
            words.into_iter().for_each(|word| table.digests.push(Digest(word ^ MASK)));
        }
        for region in 0..regions {
            let digest = table.digests.get(region);
            if table.is_changed(region) || !(digest.is_settled() || digest == Digest::UNKNOWN) {
                table.validate(region).await;
            }
        }
        table
    }

    /// Makes a full disk fail no checkpoint.
    pub(super) async fn reserve(&self, regions: u64) -> io::Result<()> {
        self.file.run(|file| file.reserve(page_bytes(0).start..page_bytes(regions).start)).await
    }

    /// Adds regions. Each is all zeros or all unknown.
    pub(super) async fn extend(&mut self, digests: Vec<Digest>) -> io::Result<()> {
        let first = self.digests.count;
        digests.into_iter().for_each(|digest| self.digests.push(digest));
        let parts = split(first..self.digests.count, DIGESTS_PER_BLOCK);
        self.write_digests(parts.iter().map(|part| part.start).collect(), &BTreeMap::new()).await
    }

    pub(super) async fn rewrite_digests(&self) -> io::Result<()> {
        let firsts = (0..self.digests.count).step_by(DIGESTS_PER_BLOCK as usize);
        self.write_digests(firsts.collect(), &BTreeMap::new()).await
    }

    /// Writes whole blocks, because a partial write of an unreadable one would fail.
    async fn write_digests(
        &self,
        mut regions: Vec<u64>,
        newer: &BTreeMap<u64, Digest>,
    ) -> io::Result<()> {
        regions.dedup_by_key(|region| *region / DIGESTS_PER_BLOCK);
        for region in regions {
            let block = region / DIGESTS_PER_BLOCK;
            let word = |region: u64| {
                let stored = (region < self.digests.count).then(|| self.digests.get(region));
                let digest = newer.get(&region).copied().or(stored);
                digest.map_or(0, |digest| digest.0 ^ MASK)
            };
            let all = block * DIGESTS_PER_BLOCK..(block + 1) * DIGESTS_PER_BLOCK;
            self.file.write(block * BLOCK, &to_bytes(all.map(word))).await?;
        }
        self.file.sync().await
    }

    pub(super) fn has_lost_page(&self) -> bool {
        self.has_lost_page.load(Ordering::Relaxed)
    }

    fn is_changed(&self, region: u64) -> bool {
        self.changes.range(blocks_of(region)).next().is_some()
    }

    /// Whether the region is known to be free without a look at the disk.
    pub(super) fn is_free(&self, region: u64) -> bool {
        self.digests.get(region) == Digest::ZERO && !self.is_changed(region)
    }

    fn with_changes(&self, region: u64, mut page: Vec<Checksum>) -> Vec<Checksum> {
        for (block, checksum) in self.changes.range(blocks_of(region)) {
            page[(block % REGION_BLOCKS) as usize] = *checksum;
        }
        page
    }

    /// A page without the changes, unless it is lost.
    pub(super) async fn stored_page(&self, region: u64) -> Option<Vec<Checksum>> {
        let digest = self.digests.get(region);
        if [Digest::ZERO, Digest::UNKNOWN].contains(&digest) {
            return Some(uniform(Checksum(digest.0)));
        }
        let bytes = self.file.read(page_bytes(region)).await.ok();
        let read = bytes.map(|bytes| Vec::from_iter(to_words(&bytes).into_iter().map(Checksum)));
        if read.as_ref().is_some_and(|page| Digest::of(page) == digest) {
            return read;
        }
        // An interrupted checkpoint has written the digest, but not all of the page.
        let mut bases = read.into_iter().chain([Checksum::ZERO, Checksum::UNKNOWN].map(uniform));
        let page =
            bases.find(|page| Digest::of(&self.with_changes(region, page.clone())) == digest);
        self.has_lost_page.fetch_or(page.is_none(), Ordering::Relaxed);
        page
    }

    pub(super) async fn page(&self, region: u64) -> Vec<Checksum> {
        let stored = self.stored_page(region).await;
        self.with_changes(region, stored.unwrap_or_else(|| uniform(Checksum::UNKNOWN)))
    }

    pub(super) async fn digest(&self, region: u64) -> Digest {
        match self.is_changed(region) {
            true => Digest::of(&self.page(region).await),
            false => self.digests.get(region),
        }
    }

    /// Reads a page from the disk. Returns false if it turns out to be lost.
    pub(super) async fn validate(&mut self, region: u64) -> bool {
        self.file.run(|file| file.evict(page_bytes(region))).await;
        let stored = self.stored_page(region).await;
        match &stored {
            None => self.digests.set(region, Digest::UNKNOWN),
            // The page must stay valid when more changes follow an interrupted checkpoint.
            Some(page) => self.digests.set(region, Digest::of(page)),
        }
        for (block, checksum) in blocks_of(region).zip(self.page(region).await) {
            self.note_flags(block, checksum);
        }
        stored.is_some()
    }

    fn note_flags(&mut self, block: u64, checksum: Checksum) {
        self.flagged.set(block, checksum.is_flagged());
        self.damaged.set(block, checksum.is_damaged());
    }

    pub(super) fn set(&mut self, block: u64, checksum: Checksum) {
        self.note_flags(block, checksum);
        self.changes.insert(block, checksum);
    }

    /// Stores the changes. They must be in the log until this returns.
    pub(super) async fn checkpoint(&mut self) -> io::Result<()> {
        let regions = BTreeSet::from_iter(self.changes.keys().map(|block| block / REGION_BLOCKS));
        let mut newer = BTreeMap::new();
        for region in &regions {
            newer.insert(*region, self.digest(*region).await);
        }
        self.write_digests(regions.into_iter().collect(), &newer).await?;
        for (region, digest) in newer {
            let page = to_bytes(self.page(region).await.into_iter().map(|checksum| checksum.0));
            self.file.write(page_bytes(region).start, &page).await?;
            self.digests.set(region, digest);
        }
        self.changes.clear();
        self.file.sync().await
    }
}
