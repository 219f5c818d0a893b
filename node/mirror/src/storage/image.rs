//! A file of blocks whose checksums survive a crash.
//!
//! ```text
//! put ─▶ cache ─flush or full─▶ intent log, then file ─checkpoint─▶ table
//! ```
//!
//! Like a disk's, the cache is lost in a crash. After an error the image must be opened again.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;

use mirror_core::Position;

use super::blocks::{
    BLOCK, BLOCK_BYTES, Block, Checksum, Digest, REGION_BLOCKS, REGION_BYTES, ZEROS, bytes_of, runs,
};
use super::disk::File;
use super::intent::{BATCH_MAX, IntentLog, Record, Replay, ZONE_BLOCKS};
use super::table::Table;

/// 32 MiB. It bounds the time of the next flush, and what a recovery reads beside the active zones.
const UNSYNCED_BLOCKS_MAX: usize = 8192;
const WRITE_BLOCKS_MAX: u64 = 128;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Whole,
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

struct Cached {
    checksum: Checksum,
    /// Empty for a discard. `None` if only the checksum changes.
    bytes: Option<Vec<u8>>,
}

pub(super) struct Image {
    pub(super) file: File,
    pub(super) table: Table,
    pub(super) size: u64,
    pub(super) position: Position,
    pub(super) last_written: u64,
    kind: Kind,
    seed: u64,
    log: IntentLog,
    cache: BTreeMap<u64, Cached>,
    unsynced: usize,
}

impl Image {
    fn new(file: File, (table, log): (Table, IntentLog), size: u64, kind: Kind, seed: u64) -> Self {
        let (position, last_written, cache, unsynced) = Default::default();
        Self { file, table, size, position, last_written, kind, seed, log, cache, unsynced }
    }

    /// Takes the blocks as they are. The other two files must be empty.
    pub(super) async fn create(files: Files, kind: Kind, seed: u64) -> io::Result<Self> {
        let (found, mut table) = (files.blocks.metadata().await?, Table::empty(files.checksums));
        let regions = found.length / REGION_BYTES;
        let mut digests = vec![Digest::UNKNOWN; regions as usize];
        if kind == Kind::Whole {
            table.reserve(regions).await?;
            let mut region = 0;
            while region < regions {
                let data = files.blocks.run(|file| file.next_data(region * REGION_BYTES)).await;
                let next = regions.min(data / REGION_BYTES);
                digests[region as usize..next as usize].fill(Digest::ZERO);
                region = next + 1;
            }
        }
        table.extend(0, digests).await?;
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
        let may_be_acknowledged = self.kind == Kind::Whole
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
            match self.cache.get(&number).and_then(|cached| cached.bytes.as_ref()) {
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
        let cached = self.cache.entry(number).or_insert(Cached { checksum, bytes: None });
        cached.checksum = checksum;
        if let Some(bytes) = bytes {
            (cached.bytes, self.last_written) = (Some(bytes.to_vec()), number);
        }
        if self.cache.len() < BATCH_MAX {
            return Ok(());
        }
        self.write_back(None).await?;
        if self.log.needs_checkpoint() { self.checkpoint().await } else { Ok(()) }
    }

    pub(super) async fn flush(&mut self, position: Position) -> io::Result<()> {
        if !self.cache.is_empty() || self.unsynced > 0 || position != self.position {
            self.write_back(Some(position)).await?;
            self.position = position;
        }
        if self.log.needs_checkpoint() { self.checkpoint().await } else { Ok(()) }
    }

    async fn write_back(&mut self, flush: Option<Position>) -> io::Result<()> {
        let cache = std::mem::take(&mut self.cache);
        let entries = cache.iter().map(|(number, cached)| (*number, cached.checksum)).collect();
        // Only repeated crashes during a recovery fill the log, and a checkpoint follows.
        if !self.log.is_full() {
            self.log.append(Record::new(self.last_written, self.position, entries), flush).await?;
        }
        let having = |length: usize| {
            let has = |cached: &Cached| cached.bytes.as_ref().map(Vec::len) == Some(length);
            Vec::from_iter(
                cache.iter().filter(|(_, cached)| has(cached)).map(|(number, _)| *number),
            )
        };
        for run in runs(having(0), u64::MAX) {
            self.file.run(|file| file.zero(bytes_of(&run))).await?;
        }
        for run in runs(having(BLOCK_BYTES), WRITE_BLOCKS_MAX) {
            let offset = run.start * BLOCK;
            let bytes =
                Vec::from_iter(cache.range(run).filter_map(|(_, cached)| cached.bytes.as_deref()))
                    .concat();
            self.file.write(offset, &bytes).await?;
        }
        self.unsynced += cache.len();
        if flush.is_some() || self.unsynced >= UNSYNCED_BLOCKS_MAX {
            self.sync().await
        } else {
            Ok(())
        }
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
        let digest = if self.kind == Kind::Whole { Digest::ZERO } else { Digest::UNKNOWN };
        let added = vec![digest; (size.saturating_sub(self.size) / REGION_BYTES) as usize];
        self.table.extend(self.size / REGION_BYTES, added).await?;
        self.file.run(|file| file.set_length(size)).await?;
        self.size = size;
        self.file.sync().await
    }
}
