//! The regions in which each replica may differ from the primary, during one term.
//!
//! A resync skips a region only on evidence from the replica's own disk: a checkpoint or a seal. Both
//! are random numbers from the primary, stored after the writes that they cover. A disk that was
//! reverted to a snapshot therefore shows an older number, and is compared whole.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::{Incarnation, Node};

/// A set of region numbers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Regions(Vec<u64>);

impl Regions {
    /// The count is rounded up to a multiple of 64.
    pub fn all(count: u64) -> Self {
        Self(vec![u64::MAX; count.div_ceil(64) as usize])
    }

    fn mark(&mut self, regions: Range<u64>) {
        for region in regions {
            let word = (region / 64) as usize;
            self.0.resize(self.0.len().max(word + 1), 0);
            self.0[word] |= 1 << (region % 64);
        }
    }

    fn union(&self, other: &Self) -> Self {
        let word = |regions: &Self, index: usize| regions.0.get(index).copied().unwrap_or(0);
        let words = 0..self.0.len().max(other.0.len());
        Self(words.map(|index| word(self, index) | word(other, index)).collect())
    }

    pub fn count(&self) -> u64 {
        self.0.iter().map(|word| u64::from(word.count_ones())).sum()
    }

    pub fn iter(&self) -> impl Iterator<Item = u64> {
        (0_u64..).zip(&self.0).flat_map(|(index, word)| {
            let bits = 0..u64::from(u64::BITS - word.leading_zeros());
            bits.filter(move |bit| (word >> bit) & 1 == 1).map(move |bit| index * 64 + bit)
        })
    }
}

/// What a replica reports of its copy when it connects.
#[derive(Clone, Copy, Debug)]
pub struct Baseline {
    /// Its incarnation and the fingerprint of its image.
    pub identity: (Incarnation, u64),
    /// It has every write before this checkpoint, and may have later ones.
    pub checkpoint: Option<u64>,
    /// It equals every other copy that has this seal.
    pub seal: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct DirtyRegions<N: Node> {
    /// The primary's seal at the start of the term, and what was written since.
    seal: Option<u64>,
    written: Regions,
    replicas: BTreeMap<N, Unconfirmed>,
}

/// In the order of time: `confirmed`, `older`, `pending`, `newer`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Unconfirmed {
    identity: (Incarnation, u64),
    confirmed: Option<u64>,
    older: Regions,
    pending: Option<u64>,
    newer: Regions,
}

impl<N: Node> DirtyRegions<N> {
    pub fn new(seal: Option<u64>) -> Self {
        Self { seal, written: Regions::default(), replicas: BTreeMap::new() }
    }

    pub fn mark(&mut self, regions: Range<u64>) {
        self.replicas.values_mut().for_each(|replica| replica.newer.mark(regions.clone()));
        self.written.mark(regions);
    }

    /// Returns which of the volume's `count` regions a new connection must compare.
    pub fn attach(&mut self, node: N, baseline: Baseline, count: u64) -> Regions {
        let Baseline { identity, checkpoint, seal } = baseline;
        let known = self.replicas.get(&node).filter(|known| {
            known.identity == identity
                && checkpoint.is_some()
                && [known.confirmed, known.pending].contains(&checkpoint)
        });
        let (confirmed, regions) = match known {
            Some(known) => (checkpoint, known.older.union(&known.newer)),
            None if seal.is_some() && seal == self.seal => (None, self.written.clone()),
            None => (None, Regions::all(count)),
        };
        let older = regions.clone();
        self.replicas
            .insert(node, Unconfirmed { identity, confirmed, older, ..Default::default() });
        regions
    }

    /// Whether anything was written since the replica's last checkpoint began.
    pub fn needs_checkpoint(&self, node: N) -> bool {
        self.replicas.get(&node).is_some_and(|replica| !replica.newer.0.is_empty())
    }

    /// The replica has been sent its resync and every write so far, and is now sent this checkpoint.
    pub fn begin_checkpoint(&mut self, node: N, checkpoint: u64) {
        if let Some(replica) = self.replicas.get_mut(&node) {
            replica.older = replica.older.union(&std::mem::take(&mut replica.newer));
            replica.pending = Some(checkpoint);
        }
    }

    pub fn confirm_checkpoint(&mut self, node: N, checkpoint: u64) {
        let replica = self.replicas.get_mut(&node);
        if let Some(replica) = replica.filter(|replica| replica.pending == Some(checkpoint)) {
            (replica.confirmed, replica.older) = (replica.pending.take(), Regions::default());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const COUNT: u64 = 128;
    const NEW: Baseline = Baseline { identity: (1, 1), checkpoint: None, seal: None };

    fn at(checkpoint: u64) -> Baseline {
        Baseline { checkpoint: Some(checkpoint), ..NEW }
    }

    fn compared(dirty: &DirtyRegions<()>, baseline: Baseline) -> Vec<u64> {
        dirty.clone().attach((), baseline, COUNT).iter().collect()
    }

    /// Region 3 was written before the confirmed checkpoint 10, and 99 and 100 after it.
    fn tracked() -> DirtyRegions<()> {
        let mut dirty = DirtyRegions::new(Some(7));
        dirty.attach((), NEW, COUNT);
        dirty.mark(3..4);
        dirty.begin_checkpoint((), 10);
        dirty.mark(99..101);
        dirty.confirm_checkpoint((), 10);
        dirty
    }

    #[test]
    fn a_write_stays_marked_until_a_later_checkpoint_is_confirmed() {
        let mut dirty = tracked();
        assert!(dirty.needs_checkpoint(()));
        dirty.begin_checkpoint((), 11);
        dirty.confirm_checkpoint((), 10);
        assert_eq!([compared(&dirty, at(10)), compared(&dirty, at(11))], [[99, 100]; 2]);
        dirty.confirm_checkpoint((), 11);
        assert!(compared(&dirty, at(11)).is_empty());
        assert!(!dirty.needs_checkpoint(()));
    }

    #[test]
    fn a_copy_without_a_current_checkpoint_or_seal_is_compared_whole() {
        let (replaced, resealed) =
            (Baseline { identity: (1, 2), ..at(10) }, Baseline { seal: Some(6), ..NEW });
        for baseline in [NEW, at(9), replaced, resealed] {
            assert_eq!(compared(&tracked(), baseline), Vec::from_iter(0..COUNT), "{baseline:?}");
        }
    }

    #[test]
    fn a_seal_does_not_make_an_old_checkpoint_current() {
        let (mut dirty, sealed) = (tracked(), Baseline { seal: Some(7), ..at(9) });
        assert_eq!(Vec::from_iter(dirty.attach((), sealed, COUNT).iter()), [3, 99, 100]);
        assert_eq!(compared(&dirty, at(9)), Vec::from_iter(0..COUNT));
    }
}
