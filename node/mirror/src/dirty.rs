//! The regions in which a replica may differ from the primary. One bit stands for 256 KiB.

use mirror_core::Millis;

use crate::image::REGION_BYTES;

/// Regions stay marked this long after their confirmation. The protocol detects a disk that was
/// restored to an earlier time than that.
const KEPT_FOR: Millis = 30_000;

#[derive(Clone, Debug, Default)]
pub(crate) struct Regions(Vec<u64>);

impl Regions {
    pub(crate) fn all(size: u64) -> Self {
        Self(vec![u64::MAX; (size / REGION_BYTES).div_ceil(64) as usize])
    }

    pub(crate) fn mark(&mut self, offset: u64, length: usize) {
        for region in offset / REGION_BYTES..(offset + length as u64).div_ceil(REGION_BYTES) {
            let word = (region / 64) as usize;
            self.0.resize(self.0.len().max(word + 1), 0);
            self.0[word] |= 1 << (region % 64);
        }
    }

    pub(crate) fn count(&self) -> u64 {
        self.0.iter().map(|word| u64::from(word.count_ones())).sum()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = u64> {
        (0_u64..)
            .zip(&self.0)
            .flat_map(|(index, word)| bits(*word).map(move |bit| index * 64 + bit))
    }
}

pub(crate) fn bits(word: u64) -> impl Iterator<Item = u64> {
    (0..u64::from(u64::BITS - word.leading_zeros())).filter(move |bit| (word >> bit) & 1 == 1)
}

/// What one replica has not confirmed, in two generations.
#[derive(Debug)]
pub(crate) struct Unconfirmed {
    older: Regions,
    pub(crate) newer: Regions,
    /// Any flush after this one covers `older`.
    flush: u64,
    expires: Millis,
}

impl Unconfirmed {
    pub(crate) fn new(initial: Regions) -> Self {
        Self { older: initial, newer: Regions::default(), flush: 0, expires: 0 }
    }

    pub(crate) fn regions(&self) -> Regions {
        let word = |regions: &Regions, index: usize| regions.0.get(index).copied().unwrap_or(0);
        let words = 0..self.older.0.len().max(self.newer.0.len());
        Regions(words.map(|index| word(&self.older, index) | word(&self.newer, index)).collect())
    }

    /// `issued` is the last flush that has begun.
    pub(crate) fn note_confirmed(&mut self, now: Millis, confirmed: u64, issued: u64) {
        if confirmed > self.flush && now >= self.expires {
            (self.older, self.flush, self.expires) =
                (std::mem::take(&mut self.newer), issued, now + KEPT_FOR);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_stays_marked_until_a_later_flush_is_confirmed() {
        let mut dirty = Unconfirmed::new(Regions::all(16 << 20));
        dirty.newer.mark(100 * REGION_BYTES - 1, 2);
        assert_eq!(dirty.regions().count(), 66);
        for (now, confirmed) in [(0, 1), (KEPT_FOR, 5), (KEPT_FOR - 1, 6)] {
            dirty.note_confirmed(now, confirmed, 5);
            assert_eq!(Vec::from_iter(dirty.regions().iter()), [99, 100]);
        }
        dirty.note_confirmed(KEPT_FOR, 6, 6);
        assert_eq!(dirty.regions().count(), 0);
    }
}
