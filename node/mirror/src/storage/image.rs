//! A file of blocks whose checksums survive a crash.
//!
//! ```text
//! put ─▶ cache ─flush or full─▶ intent log, then file ─checkpoint─▶ table
//! ```
//!
//! After an error the image must be opened again.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;

use mirror_core::Position;

use super::blocks::{
    BLOCK, BLOCK_BYTES, Block, Checksum, Digest, REGION_BLOCKS, REGION_BYTES, ZEROS, blocks_of,
    bytes_of, runs,
};
use super::buffer::Buffer;
use super::cache::Cache;
use super::checkpoint::Checkpoints;
use super::disk::File;
use super::intent::{BATCH_MAX, IntentLog, Record, Replay, ZONE_BLOCKS};
use super::table::Table;

/// 32 MiB. It bounds the time of the next flush, and what a recovery reads beside the active zones.
const UNSYNCED_BLOCKS_MAX: usize = 8192;
/// Smaller writes go through the page cache, which sends many to the disk at once.
const DIRECT_BYTES_MIN: usize = 128 << 10;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// Its free blocks keep their space on the disk.
    Reserved,
    Sparse,
    /// A sparse file with changes to another image. An unknown checksum means no change.
    Overlay,
}

/// What a read does with free space.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Zeros {
    Assume,
    Read,
}

pub(super) struct Files {
    pub(super) blocks: File,
    pub(super) checksums: File,
    pub(super) intent: File,
}

pub(super) struct Image {
    pub(super) file: File,
    pub(super) table: Table,
    pub(super) size: u64,
    pub(super) position: Position,
    pub(super) last_written: u64,
    pub(super) kind: Kind,
    /// They are synced before the file changes.
    pub(super) guarded: Checkpoints,
    seed: u64,
    log: IntentLog,
    cache: Cache,
    unsynced: usize,
}

impl Image {
    fn new(file: File, (table, log): (Table, IntentLog), size: u64, kind: Kind, seed: u64) -> Self {
        let (position, last_written, guarded, cache, unsynced) = Default::default();
        Self {
            file,
            table,
            size,
            position,
            last_written,
            kind,
            guarded,
            seed,
            log,
            cache,
            unsynced,
        }
    }

    /// Takes the blocks as they are. The other two files must be empty.
    pub(super) async fn create(files: Files, kind: Kind, seed: u64) -> io::Result<Self> {
        let (found, mut table) = (files.blocks.metadata().await?, Table::empty(files.checksums));
        let regions = found.length / REGION_BYTES;
        let mut digests = vec![Digest::UNKNOWN; regions as usize];
        if kind == Kind::Reserved {
            table.reserve(regions).await?;
        }
        if kind != Kind::Overlay {
            let mut region = 0;
            while region < regions {
                let data = files.blocks.run(|file| file.next_data(region * REGION_BYTES)).await;
                let next = regions.min(data / REGION_BYTES);
                digests[region as usize..next as usize].fill(Digest::ZERO);
                region = next + 1;
            }
        }
        table.extend(digests).await?;
        let log = IntentLog::create(files.intent, found.fingerprint, found.length).await?;
        Ok(Self::new(files.blocks, (table, log), regions * REGION_BYTES, kind, seed))
    }

    /// `None` if its log is missing or damaged.
    pub(super) async fn open(files: Files, kind: Kind, seed: u64) -> io::Result<Option<Self>> {
        let found = files.blocks.metadata().await?;
        let Some((log, replay)) = IntentLog::open(files.intent, found.fingerprint).await else {
            return Ok(None);
        };
        let (regions, mut changes) = (found.length / REGION_BYTES, BTreeMap::new());
        for record in replay.durable.iter().chain(&replay.in_flight) {
            changes.extend(record.entries.iter().copied());
        }
        if changes.range(regions * REGION_BLOCKS..).next().is_some() {
            return Ok(None);
        }
        let table = Table::load(files.checksums, regions, changes).await;
        let mut image = Self::new(files.blocks, (table, log), regions * REGION_BYTES, kind, seed);
        image.recover(replay).await.map(|()| Some(image))
    }

    /// Makes the checksums match the blocks that a crash may have left in another state.
    async fn recover(&mut self, replay: Replay) -> io::Result<()> {
        let versions = self.possible_versions(&replay).await;
        let mut numbers = BTreeSet::from_iter(versions.keys().copied());
        for zone in &self.log.active {
            numbers.extend(zone * ZONE_BLOCKS..(zone + 1) * ZONE_BLOCKS);
        }
        let position = |records: &[Record]| records.last().map(|record| record.position.count);
        let may_be_acknowledged = self.kind != Kind::Overlay
            && !replay.has_gaps
            && position(&replay.in_flight) != position(&replay.durable);
        let (mut fixes, mut is_flushed) = (Vec::new(), !replay.has_gaps);
        for run in runs(numbers, REGION_BLOCKS) {
            for block in self.read(run, Zeros::Read).await {
                if block.is_intact() || !block.recorded.is_settled() {
                    continue;
                }
                let explains = |version: &&Checksum| {
                    block.found == Some(version.plain())
                        || **version == block.recorded.damaged()
                        || (self.kind == Kind::Overlay && **version == Checksum::UNKNOWN)
                };
                let earlier =
                    versions.get(&block.number).and_then(|all| all.iter().rfind(explains));
                is_flushed &= earlier.is_none_or(|version| version.plain() == block.recorded);
                let checksum = match earlier {
                    Some(old) if may_be_acknowledged && old.is_settled() => {
                        block.recorded.interrupted()
                    }
                    Some(old) => *old,
                    None => block.recorded.suspect(),
                };
                fixes.push((block.number, checksum));
            }
        }
        let last = replay.in_flight.last().filter(|_| is_flushed).or(replay.durable.last());
        if let Some(record) = last.filter(|_| !self.table.has_lost_page()) {
            (self.position, self.last_written) = (record.position, record.last_written);
        }
        for (number, checksum) in fixes {
            match checksum.is_suspect() && checksum.plain() == Checksum::ZERO {
                true => self.put(number, Checksum::ZERO, Some(&ZEROS)).await?,
                false => self.put(number, checksum, None).await?,
            }
        }
        self.checkpoint().await
    }

    /// For each block that was in flight, its last durable checksum and all later ones.
    async fn possible_versions(&self, replay: &Replay) -> BTreeMap<u64, Vec<Checksum>> {
        let mut versions = BTreeMap::<u64, Vec<Checksum>>::new();
        for (number, checksum) in replay.in_flight.iter().flat_map(|record| &record.entries) {
            versions.entry(*number).or_insert_with(|| vec![Checksum::UNKNOWN]).push(*checksum);
        }
        for run in runs(Vec::from_iter(versions.keys().copied()), REGION_BLOCKS) {
            let Some(page) = self.table.stored_page(run.start / REGION_BLOCKS).await else {
                continue;
            };
            for (number, all) in versions.range_mut(run) {
                all[0] = page[(number % REGION_BLOCKS) as usize];
            }
        }
        for (number, checksum) in replay.durable.iter().flat_map(|record| &record.entries) {
            versions.entry(*number).and_modify(|all| all[0] = *checksum);
        }
        versions
    }

    /// The blocks must be in one region.
    pub(super) async fn read(&self, numbers: Range<u64>, zeros: Zeros) -> Vec<Block> {
        let page = self.table.page(numbers.start / REGION_BLOCKS).await;
        let (mut blocks, mut stored) = (Vec::new(), Vec::new());
        for number in numbers.clone() {
            let recorded = page[(number % REGION_BLOCKS) as usize];
            let mut block = Block { number, recorded, found: None, bytes: Vec::new() };
            match self.cache.get(number) {
                Some(bytes) => self.fill(&mut block, bytes),
                None if recorded == Checksum::ZERO && zeros == Zeros::Assume => {
                    self.fill(&mut block, &[]);
                }
                None if recorded == Checksum::UNKNOWN && self.kind == Kind::Overlay => {}
                None => stored.push(number),
            }
            blocks.push(block);
        }
        let mut pending = runs(stored, REGION_BLOCKS);
        pending.reverse();
        while let Some(run) = pending.pop() {
            match self.file.read(bytes_of(&run)).await {
                Ok(bytes) => {
                    let targets = &mut blocks[(run.start - numbers.start) as usize..];
                    for (block, content) in targets.iter_mut().zip(bytes.chunks(BLOCK_BYTES)) {
                        self.fill(block, content);
                    }
                }
                // One bad sector fails the whole request.
                Err(_) if run.end - run.start > 1 => {
                    pending.extend(run.rev().map(|number| number..number + 1));
                }
                Err(_) => {}
            }
        }
        blocks
    }

    /// Reads blocks of one region without the page cache. Returns whether all match their checksums.
    pub(super) async fn read_intact(&self, numbers: Range<u64>, buffer: &mut [u8]) -> bool {
        let page = self.table.page(numbers.start / REGION_BLOCKS).await;
        let recorded = |number: u64| page[(number % REGION_BLOCKS) as usize];
        let is_stored =
            |number: &u64| recorded(*number) != Checksum::ZERO && self.cache.get(*number).is_none();
        for run in runs(numbers.clone().filter(is_stored), REGION_BLOCKS) {
            let at = bytes_of(&(run.start - numbers.start..run.end - numbers.start));
            let target = &mut buffer[at.start as usize..at.end as usize];
            if self.file.run(|file| file.read_direct(run.start * BLOCK, target)).await.is_err() {
                return false;
            }
        }
        numbers.zip(buffer.chunks_mut(BLOCK_BYTES)).all(|(number, content)| {
            match self.cache.get(number) {
                Some(cached @ [_, ..]) => content.copy_from_slice(cached),
                None if recorded(number) != Checksum::ZERO => {}
                _ => content.fill(0),
            }
            Checksum::of(self.seed, content) == recorded(number)
        })
    }

    fn fill(&self, block: &mut Block, bytes: &[u8]) {
        let found = if bytes.is_empty() { Checksum::ZERO } else { Checksum::of(self.seed, bytes) };
        block.found = Some(found);
        if found != Checksum::ZERO {
            block.bytes = bytes.to_vec();
        }
    }

    /// Empty bytes discard the block. Without any, only its checksum changes.
    pub(super) async fn put(
        &mut self,
        number: u64,
        checksum: Checksum,
        bytes: Option<&[u8]>,
    ) -> io::Result<()> {
        self.table.set(number, checksum);
        self.cache.put(number, checksum, bytes);
        if bytes.is_some() {
            self.last_written = number;
        }
        if self.cache.len() < BATCH_MAX {
            return Ok(());
        }
        self.write_back(None).await?;
        if self.unsynced >= UNSYNCED_BLOCKS_MAX {
            self.sync().await?;
        }
        if self.log.needs_checkpoint() { self.checkpoint().await } else { Ok(()) }
    }

    pub(super) async fn flush(&mut self, position: Position) -> io::Result<()> {
        let Some(file) = self.begin_flush(position).await? else { return Ok(()) };
        file.sync().await
    }

    /// The caller must sync the returned file before anything else changes the image. Reads can go on.
    pub(super) async fn begin_flush(&mut self, position: Position) -> io::Result<Option<File>> {
        if self.cache.is_empty() && self.unsynced == 0 && position == self.position {
            return Ok(None);
        }
        self.write_back(Some(position)).await?;
        // The disk gets the data and the log together.
        self.file.run(|file| file.start_write_back()).await;
        self.log.write_back().await?;
        self.position = position;
        if self.log.needs_checkpoint() {
            self.sync().await?;
            return self.checkpoint().await.map(|()| None);
        }
        self.log.note_sync();
        self.unsynced = 0;
        Ok(Some(self.file.clone()))
    }

    async fn write_back(&mut self, flush: Option<Position>) -> io::Result<()> {
        self.guarded.sync().await;
        let (cache, mut activated) = (std::mem::take(&mut self.cache), BTreeSet::new());
        // Only repeated crashes during a recovery fill the log, and a checkpoint follows.
        if !self.log.is_full() {
            let batch = Record::new(self.last_written, self.position, cache.checksums());
            activated = self.log.append(batch, flush).await?;
        }
        for run in cache.discards() {
            self.clear(run).await?;
        }
        for (run, bytes) in cache.writes() {
            let offset = run.start * BLOCK;
            match bytes.len() >= DIRECT_BYTES_MIN {
                true => self.file.change(|file| file.write_direct(offset, bytes)).await?,
                false => self.file.write(offset, bytes).await?,
            }
            let zone = (run.end - 1) / ZONE_BLOCKS;
            if activated.contains(&zone) && run.start <= zone * ZONE_BLOCKS {
                self.prepare_appends(run.end).await;
            }
        }
        self.unsynced += cache.len();
        Ok(())
    }

    /// The rest of a zone from this block on, if that is all free.
    async fn free_tail(&self, start: u64) -> Option<Range<u64>> {
        let tail =
            Some(start..start.next_multiple_of(ZONE_BLOCKS)).filter(|own| !own.is_empty())?;
        let page = self.table.page(start / REGION_BLOCKS).await;
        let is_free = |number: u64| page[(number % REGION_BLOCKS) as usize] == Checksum::ZERO;
        tail.clone().all(is_free).then_some(tail)
    }

    /// A commit has entered an empty zone at its start, as a log does. Zeros allocate the rest now.
    /// Otherwise each later commit would also wait for the journal of the host's file system.
    async fn prepare_appends(&self, start: u64) {
        let Some(tail) = self.free_tail(start).await else { return };
        let (bytes, mut buffer) = (bytes_of(&tail), Buffer::new());
        let zeros = &mut buffer[..(bytes.end - bytes.start) as usize];
        zeros.fill(0);
        let _only_faster = self.file.run(|file| file.write_direct(bytes.start, zeros)).await;
    }

    async fn clear(&self, run: Range<u64>) -> io::Result<()> {
        if self.kind == Kind::Reserved {
            return self.file.change(|file| file.zero(bytes_of(&run))).await;
        }
        let end = self.free_tail(run.end).await.map_or(run.end, |tail| tail.end);
        self.file.change(|file| file.punch(bytes_of(&(run.start..end)))).await
    }

    /// The first block from this one on that has content in the cache or the file, be it zeros.
    pub(super) async fn next_stored(&self, number: u64) -> u64 {
        let data = self.file.run(|file| file.next_data(number.saturating_mul(BLOCK))).await;
        self.cache.next_written(number).unwrap_or(u64::MAX).min(data / BLOCK)
    }

    /// Returns the space of all free blocks to the disk.
    pub(super) async fn punch_free_blocks(&mut self) -> io::Result<()> {
        self.checkpoint().await?;
        for region in 0..self.size / REGION_BYTES {
            let page = blocks_of(region).zip(self.table.page(region).await);
            let free = page.filter(|(_, own)| *own == Checksum::ZERO).map(|(number, _)| number);
            for run in runs(free, u64::MAX) {
                self.file.change(|file| file.punch(bytes_of(&run))).await?;
            }
        }
        Ok(())
    }

    async fn sync(&mut self) -> io::Result<()> {
        self.file.sync().await?;
        self.log.note_sync();
        self.unsynced = 0;
        Ok(())
    }

    /// Afterwards a crash leaves nothing to recover.
    pub(super) async fn checkpoint(&mut self) -> io::Result<()> {
        if !self.cache.is_empty() {
            self.write_back(None).await?;
        } else if self.log.is_empty() {
            return Ok(());
        }
        if self.unsynced > 0 {
            self.sync().await?;
        }
        self.table.checkpoint().await?;
        self.log.restart(Record::new(self.last_written, self.position, Vec::new())).await
    }

    /// Writes again what is read only when the image is opened.
    pub(super) async fn refresh(&self) -> io::Result<()> {
        self.table.rewrite_digests().await?;
        self.log.rewrite().await
    }

    /// A failure leaves the image usable.
    pub(super) async fn reserve(&self, size: u64) -> io::Result<()> {
        self.table.reserve(size / REGION_BYTES).await?;
        self.file.run(|file| file.reserve(0..size)).await
    }

    pub(super) async fn grow(&mut self, size: u64) -> io::Result<()> {
        let digest = if self.kind == Kind::Overlay { Digest::UNKNOWN } else { Digest::ZERO };
        let added = vec![digest; (size.saturating_sub(self.size) / REGION_BYTES) as usize];
        self.table.extend(added).await?;
        self.file.run(|file| file.set_length(size)).await?;
        self.size = size;
        self.file.sync().await
    }
}
