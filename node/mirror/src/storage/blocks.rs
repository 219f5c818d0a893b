//! Blocks, their checksums, and sets of their numbers.

use std::collections::BTreeMap;
use std::ops::Range;

use mirror_core::Position;
use twox_hash::XxHash3_64;

pub(crate) const BLOCK_BYTES: usize = 4096;
pub(crate) const BLOCK: u64 = BLOCK_BYTES as u64;
/// The checksums of a region fill one block.
pub(crate) const REGION_BLOCKS: u64 = 512;
pub(crate) const REGION_BYTES: u64 = REGION_BLOCKS * BLOCK;
pub(crate) static ZEROS: [u8; BLOCK_BYTES] = [0; BLOCK_BYTES];

const DAMAGED: u64 = 1 << 63;
const SUSPECT: u64 = 1 << 62;
const INTERRUPTED: u64 = 1 << 61;
/// Set in every hash, to tell it from the constants.
const HASHED: u64 = 1 << 60;

pub(crate) fn hash(seed: u64, bytes: &[u8]) -> u64 {
    XxHash3_64::oneshot_with_seed(seed, bytes)
}

/// What a block should contain, and flags.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Checksum(pub(crate) u64);

impl Checksum {
    /// A block of zeros, which includes all free space.
    pub(crate) const ZERO: Self = Self(0);
    pub(crate) const UNKNOWN: Self = Self(1);
    /// A suspect block that had to be used as it was.
    pub(crate) const UNEXPLAINED: Self = Self(2);

    /// The seed is the volume's id, so all copies agree.
    pub(crate) fn of(seed: u64, content: &[u8]) -> Self {
        if content == ZEROS { Self::ZERO } else { Self(hash(seed, content) | HASHED).plain() }
    }

    pub(crate) fn plain(self) -> Self {
        Self(self.0 & !(DAMAGED | SUSPECT | INTERRUPTED))
    }

    /// The block is unreadable, or differs although nothing has written it.
    pub(crate) fn damaged(self) -> Self {
        Self(self.plain().0 | DAMAGED)
    }

    /// The block differs after a crash. An unacknowledged write may be the cause.
    pub(crate) fn suspect(self) -> Self {
        Self(self.plain().0 | SUSPECT)
    }

    /// A suspect block with its content from before the last flush. That flush was interrupted, unless
    /// the disk has lost the write.
    pub(crate) fn interrupted(self) -> Self {
        Self(self.suspect().0 | INTERRUPTED)
    }

    pub(crate) fn is_interrupted(self) -> bool {
        self.0 & INTERRUPTED != 0
    }

    pub(crate) fn is_damaged(self) -> bool {
        self.0 & DAMAGED != 0
    }

    pub(crate) fn is_suspect(self) -> bool {
        self.0 & SUSPECT != 0
    }

    pub(crate) fn is_flagged(self) -> bool {
        self != self.plain()
    }

    pub(crate) fn is_known(self) -> bool {
        ![Self::UNKNOWN, Self::UNEXPLAINED].contains(&self.plain())
    }

    /// Whether it stands for the block's content without a look at the disk.
    pub(crate) fn is_settled(self) -> bool {
        self.is_known() && !self.is_flagged()
    }
}

/// The hash of a region's checksums. It also protects them on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Digest(pub(crate) u64);

impl Digest {
    pub(crate) const ZERO: Self = Self(0);
    pub(crate) const UNKNOWN: Self = Self(1);

    pub(crate) fn of(page: &[Checksum]) -> Self {
        let is_all = |value| page.iter().all(|checksum| *checksum == value);
        if is_all(Checksum::ZERO) || is_all(Checksum::UNKNOWN) {
            return Self(page[0].0);
        }
        let is_settled = page.iter().all(|checksum| checksum.is_settled());
        let hash = hash(0, &to_bytes(page.iter().map(|checksum| checksum.0)));
        Self((hash & !1) | 2 | u64::from(!is_settled))
    }

    /// Whether all of the region's checksums are.
    pub(crate) fn is_settled(self) -> bool {
        self.0 & 1 == 0
    }
}

/// A block as it was read.
#[derive(Clone, Debug)]
pub(crate) struct Block {
    pub(crate) number: u64,
    pub(crate) recorded: Checksum,
    /// `None` if it is unreadable.
    pub(crate) found: Option<Checksum>,
    /// Empty if it is unreadable or all zeros.
    pub(crate) bytes: Vec<u8>,
}

impl Block {
    pub(crate) fn content(&self) -> &[u8] {
        if self.bytes.is_empty() { &ZEROS } else { &self.bytes }
    }

    /// Whether nothing is left of it. A block that was unreadable on another copy arrives as zeros.
    fn is_lost(&self) -> bool {
        self.found.is_none() || (self.recorded.is_damaged() && self.bytes.is_empty())
    }

    pub(crate) fn is_intact(&self) -> bool {
        self.found == Some(self.recorded.plain()) || !(self.recorded.is_known() || self.is_lost())
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct BitSet {
    words: BTreeMap<u64, u64>,
    count: u64,
}

impl BitSet {
    pub(crate) fn contains(&self, number: u64) -> bool {
        self.words.get(&(number / 64)).is_some_and(|word| (word >> (number % 64)) & 1 == 1)
    }

    pub(crate) fn set(&mut self, number: u64, is_member: bool) {
        if self.contains(number) != is_member {
            *self.words.entry(number / 64).or_default() ^= 1 << (number % 64);
            self.count = if is_member { self.count + 1 } else { self.count - 1 };
        }
    }

    pub(crate) fn count(&self) -> u64 {
        self.count
    }

    pub(crate) fn first_from(&self, start: u64) -> Option<u64> {
        self.words.range(start / 64..).find_map(|(index, word)| {
            let rest = word & (u64::MAX << start.saturating_sub(index * 64));
            (rest != 0).then(|| index * 64 + u64::from(rest.trailing_zeros()))
        })
    }
}

pub(crate) fn blocks_of(region: u64) -> Range<u64> {
    region * REGION_BLOCKS..(region + 1) * REGION_BLOCKS
}

pub(crate) fn bytes_of(blocks: &Range<u64>) -> Range<u64> {
    blocks.start * BLOCK..blocks.end * BLOCK
}

pub(crate) fn covering(offset: u64, length: usize) -> Range<u64> {
    offset / BLOCK..offset.saturating_add(length as u64).div_ceil(BLOCK)
}

/// The blocks at the ends of a write that keep some of their old content.
pub(crate) fn partly_covered(offset: u64, length: usize) -> Vec<u64> {
    let ends = [offset, offset.saturating_add(length as u64)];
    let mut numbers =
        Vec::from_iter(ends.into_iter().filter(|end| end % BLOCK != 0).map(|end| end / BLOCK));
    numbers.dedup();
    numbers
}

/// Splits a range at the multiples of `step`.
pub(crate) fn split(range: Range<u64>, step: u64) -> Vec<Range<u64>> {
    let parts = range.start / step..range.end.div_ceil(step);
    let part = |index| range.start.max(index * step)..range.end.min((index + 1) * step);
    parts.map(part).filter(|part| !part.is_empty()).collect()
}

/// Joins rising numbers into ranges that cross no multiple of `step`.
pub(crate) fn runs(numbers: impl IntoIterator<Item = u64>, step: u64) -> Vec<Range<u64>> {
    let mut runs = Vec::<Range<u64>>::new();
    for number in numbers {
        match runs.last_mut() {
            Some(run) if run.end == number && number % step != 0 => run.end += 1,
            _ => runs.push(number..number + 1),
        }
    }
    runs
}

pub(crate) fn to_bytes(words: impl IntoIterator<Item = u64>) -> Vec<u8> {
    Vec::from_iter(words.into_iter().map(u64::to_le_bytes)).into_flattened()
}

pub(crate) fn to_words(bytes: &[u8]) -> Vec<u64> {
    bytes.as_chunks().0.iter().copied().map(u64::from_le_bytes).collect()
}

pub(crate) fn position_words(position: Position) -> [u64; 4] {
    [position.origin, position.count, position.acknowledged.0, position.acknowledged.1]
}

/// Daemons of 0.2.0 send no words.
pub(crate) fn position_of(words: &[u64]) -> Position {
    let &[origin, count, acknowledged, run] = words else { return Position::default() };
    Position { origin, count, acknowledged: (acknowledged, run) }
}
