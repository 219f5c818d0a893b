//! The write-intent log: the blocks that were written since the last checkpoint, with their checksums.
//!
//! A write's entry is on disk before its data, so recovery reads only the blocks of the last entries.
//! That takes an extra sync. Commits avoid it in the *active* zones, which the log also records, and
//! which recovery reads whole. Those work like md's bitmap, but are limited like DRBD's activity log.
//!
//! Each sector of the file is always a valid record, so an invalid one means damage, not a crash.

use std::collections::BTreeSet;
use std::io;

use mirror_core::Position;

use super::blocks::{
    BLOCK, BLOCK_BYTES, Checksum, hash, position_of, position_words, to_bytes, to_words,
};
use super::disk::File;

const FORMAT: u64 = 1;
const SECTOR_BYTES: usize = 512;
const ENTRIES_MAX: usize = 27;
/// The most entries that are appended at once.
pub(super) const BATCH_MAX: usize = 1024;
const BATCH_SECTORS: usize = BATCH_MAX.div_ceil(ENTRIES_MAX);
const LOG_BYTES: std::ops::RangeInclusive<u64> = 64 << 10..=1 << 20;
pub(super) const ZONE_BLOCKS: u64 = 64;
/// 64 MiB in all. A commit that needs more new zones than the second number activates none.
const ZONES_MAX: usize = 256;
const NEW_ZONES_MAX: usize = 16;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Record {
    /// Counts the checkpoints. Only the records with the first sector's are current.
    generation: u64,
    /// The data of the sectors before this one was on disk when this record was written.
    synced: u64,
    /// Whether the zones of its entries become active.
    activates: bool,
    pub(super) last_written: u64,
    pub(super) position: Position,
    pub(super) entries: Vec<(u64, Checksum)>,
}

impl Record {
    pub(super) fn new(
        last_written: u64,
        position: Position,
        entries: Vec<(u64, Checksum)>,
    ) -> Self {
        Self { last_written, position, entries, ..Self::default() }
    }

    /// Little-endian words: a hash, nine of header, and pairs of a block and its checksum.
    fn encode(&self, seed: u64) -> Vec<u8> {
        let count = self.entries.len() as u64;
        let header =
            [self.generation, self.synced, self.activates.into(), self.last_written, count];
        let entries = self.entries.iter().flat_map(|(block, checksum)| [*block, checksum.0]);
        let mut body =
            to_bytes(header.into_iter().chain(position_words(self.position)).chain(entries));
        body.resize(SECTOR_BYTES - 8, 0);
        [to_bytes([hash(seed, &body)]), body].concat()
    }

    fn decode(seed: u64, sector: &[u8]) -> Option<Self> {
        let (expected, body) = sector.split_first_chunk()?;
        (hash(seed, body).to_le_bytes() == *expected).then(|| Self::parse(body))?
    }

    fn parse(body: &[u8]) -> Option<Self> {
        let words = to_words(body.get(..SECTOR_BYTES - 8)?);
        let (&[generation, synced, activates, last_written, count], rest) =
            words.split_first_chunk()?;
        let (position, pairs) = rest.split_at_checked(4)?;
        let count = usize::try_from(count).ok().filter(|count| *count <= ENTRIES_MAX)?;
        let pairs = pairs.as_chunks().0.get(..count)?;
        let entries = pairs.iter().map(|[block, checksum]| (*block, Checksum(*checksum))).collect();
        let (activates, position) = (activates != 0, position_of(position));
        Some(Self { generation, synced, activates, last_written, position, entries })
    }
}

/// Decodes a record without its hash and encodes it again, for fuzzing.
pub fn reencode_intent(body: &[u8]) -> io::Result<Vec<u8>> {
    Ok(Record::parse(body).ok_or(io::ErrorKind::InvalidData)?.encode(0).split_off(8))
}

/// What a log held when it was opened.
pub(super) struct Replay {
    /// The records whose data is on disk. The first is the checkpoint's.
    pub(super) durable: Vec<Record>,
    pub(super) in_flight: Vec<Record>,
    /// Whether some records in flight did not reach the disk.
    pub(super) has_gaps: bool,
}

pub(super) struct IntentLog {
    file: File,
    seed: u64,
    /// The whole file, so that a write needs no read.
    bytes: Vec<u8>,
    generation: u64,
    next: usize,
    synced: usize,
    pub(super) active: BTreeSet<u64>,
}

/// A log is valid only for one image file, and only at its full length.
fn seed(fingerprint: u64, length: u64) -> u64 {
    hash(FORMAT, &to_bytes([fingerprint, length]))
}

impl IntentLog {
    pub(super) async fn create(file: File, fingerprint: u64, image_bytes: u64) -> io::Result<Self> {
        let length = (image_bytes / 64).clamp(*LOG_BYTES.start(), *LOG_BYTES.end());
        let seed = seed(fingerprint, length);
        let mut bytes = Record::default().encode(seed).repeat(length as usize / SECTOR_BYTES);
        bytes[..SECTOR_BYTES]
            .copy_from_slice(&Record { generation: 1, ..Record::default() }.encode(seed));
        file.write(0, &bytes).await?;
        file.sync().await?;
        Ok(Self { file, seed, bytes, generation: 1, next: 1, synced: 1, active: BTreeSet::new() })
    }

    /// `None` if it is missing or damaged.
    pub(super) async fn open(file: File, fingerprint: u64) -> Option<(Self, Replay)> {
        let length =
            Some(file.metadata().await.ok()?.length).filter(|length| LOG_BYTES.contains(length))?;
        let (seed, bytes) = (seed(fingerprint, length), file.read(0..length).await.ok()?);
        let (mut current, generation) =
            (Vec::new(), Record::decode(seed, &bytes[..SECTOR_BYTES])?.generation);
        for (index, sector) in bytes.chunks(SECTOR_BYTES).enumerate() {
            let record =
                Record::decode(seed, sector).filter(|record| record.generation <= generation)?;
            current.extend((record.generation == generation).then_some((index, record)));
        }
        let (last, newest) = current.last()?;
        let (next, synced) = (last + 1, newest.synced.max(1) as usize);
        // A missing record before the last sync means that the disk has lost a write.
        current.get(synced - 1).filter(|(index, _)| *index == synced - 1)?;
        let has_gaps = current.len() < next;
        let mut durable = Vec::from_iter(current.into_iter().map(|(_, record)| record));
        let activating = durable.iter().filter(|record| record.activates);
        let active = activating.flat_map(|record| zones(&record.entries)).collect();
        let replay = Replay { in_flight: durable.split_off(synced), durable, has_gaps };
        Some((Self { file, seed, bytes, generation, next, synced, active }, replay))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.next == 1
    }

    fn free_sectors(&self) -> usize {
        self.bytes.len() / SECTOR_BYTES - self.next
    }

    /// One more batch must fit, and one of a recovery after it.
    pub(super) fn needs_checkpoint(&self) -> bool {
        self.free_sectors() < 2 * BATCH_SECTORS || self.active.len() + NEW_ZONES_MAX > ZONES_MAX
    }

    pub(super) fn is_full(&self) -> bool {
        self.free_sectors() < BATCH_SECTORS
    }

    /// The data may be written once this returns. With `flush`, the position that follows the
    /// entries, [`Self::write_back`] and a sync of the image must follow. Returns the new active zones.
    pub(super) async fn append(
        &mut self,
        batch: Record,
        flush: Option<Position>,
    ) -> io::Result<BTreeSet<u64>> {
        let mut new = &zones(&batch.entries) - &self.active;
        let activates = flush.is_some() && new.len() <= NEW_ZONES_MAX;
        let (first, count) = (self.next, batch.entries.len().div_ceil(ENTRIES_MAX).max(1));
        for index in 0..count {
            let entries = batch.entries.chunks(ENTRIES_MAX).nth(index).unwrap_or_default().to_vec();
            let position = flush.filter(|_| index + 1 == count).unwrap_or(batch.position);
            self.push(Record { activates, position, entries, ..batch });
        }
        self.write_from(first).await?;
        if flush.is_none() || !new.is_empty() {
            self.file.sync().await?;
        }
        new.retain(|_| activates);
        self.active.extend(&new);
        Ok(new)
    }

    /// The next sync of the image then covers the log too.
    pub(super) async fn write_back(&self) -> io::Result<()> {
        self.file.run(|file| file.write_back()).await
    }

    /// The image has been synced.
    pub(super) fn note_sync(&mut self) {
        self.synced = self.next;
    }

    /// Drops all entries, once the table has them.
    pub(super) async fn restart(&mut self, first: Record) -> io::Result<()> {
        (self.generation, self.next, self.synced) = (self.generation + 1, 0, 1);
        self.active.clear();
        self.push(first);
        self.write_from(0).await?;
        self.file.sync().await
    }

    /// Damage would otherwise stay hidden until the next start, and then cost all checksums.
    pub(super) async fn rewrite(&self) -> io::Result<()> {
        self.file.write(0, &self.bytes).await?;
        self.file.sync().await
    }

    fn push(&mut self, record: Record) {
        let record = Record { generation: self.generation, synced: self.synced as u64, ..record };
        self.bytes[self.next * SECTOR_BYTES..][..SECTOR_BYTES]
            .copy_from_slice(&record.encode(self.seed));
        self.next += 1;
    }

    async fn write_from(&self, sector: usize) -> io::Result<()> {
        let start = (sector * SECTOR_BYTES) as u64 / BLOCK * BLOCK;
        let pages =
            &self.bytes[start as usize..(self.next * SECTOR_BYTES).next_multiple_of(BLOCK_BYTES)];
        self.file.write(start, pages).await
    }
}

fn zones(entries: &[(u64, Checksum)]) -> BTreeSet<u64> {
    entries.iter().map(|(block, _)| block / ZONE_BLOCKS).collect()
}

#[cfg(test)]
mod tests {
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    #[test]
    fn records_survive_encoding_and_any_change_is_refused() {
        let mut rng = rand::rngs::StdRng::seed_from_u64(1);
        for count in (0..=ENTRIES_MAX).cycle().take(500) {
            let entries = (0..count).map(|_| (rng.random(), Checksum(rng.random()))).collect();
            let position = position_of(&rng.random::<[u64; 4]>());
            let (generation, synced, activates, last_written) = rng.random();
            let record = Record { generation, synced, activates, last_written, position, entries };
            let mut sector = record.encode(7);
            assert_eq!((sector.len(), Record::decode(7, &sector)), (SECTOR_BYTES, Some(record)));
            assert_eq!(Record::decode(8, &sector), None);
            assert_eq!(Record::decode(7, &sector[..rng.random_range(0..SECTOR_BYTES)]), None);
            sector[rng.random_range(0..SECTOR_BYTES)] ^= 1 << rng.random_range(0..8);
            assert_eq!(Record::decode(7, &sector), None);
        }
    }
}
