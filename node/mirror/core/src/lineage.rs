//! How far each copy has got, and which writes the primary descends from.
//!
//! The record trusts an in-sync copy's disk. These numbers reveal a disk that has lost acknowledged
//! writes, because it was reverted or ignored a flush.

use serde::{Deserialize, Serialize};

/// A copy that has missed more tenures than this is not checked.
const RUNS_MAX: usize = 16;

/// Stored by each copy with every flush. The default stands for an unknown position.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Position {
    /// Names the numbering. A primary that does not know its position starts a new one.
    pub origin: u64,
    /// The number of flushes that had writes.
    pub count: u64,
    /// The last flush that is known to have succeeded: its count, and its run.
    pub acknowledged: (u64, u64),
}

/// The first count and the random name of each run. A run is the flushes of one tenure.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Lineage {
    origin: u64,
    runs: Vec<(u64, u64)>,
}

impl Lineage {
    /// Begins a run after this position. Returns the position in this lineage's numbering.
    pub(crate) fn extend(&mut self, mut from: Position, run: u64) -> Position {
        if from.origin == 0 || from.origin != self.origin {
            *self = Self { origin: run | 1, runs: Vec::new() };
            (from.origin, from.acknowledged) = (self.origin, (0, 0));
        }
        self.runs.retain(|(first, _)| *first <= from.count);
        self.runs.push((from.count + 1, run));
        self.runs.drain(..self.runs.len().saturating_sub(RUNS_MAX));
        from
    }

    pub fn run_of(&self, count: u64) -> Option<u64> {
        self.runs.iter().rfind(|(first, _)| *first <= count).map(|(_, run)| *run)
    }

    /// Whether a copy at this position has an acknowledged write that the primary never had.
    pub(crate) fn excludes(&self, position: Position) -> bool {
        let (count, run) = position.acknowledged;
        position.origin == self.origin && self.run_of(count).is_some_and(|own| own != run)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_acknowledged_flush_beyond_the_next_run_is_excluded() {
        let mut lineage = Lineage::default();
        let start = lineage.extend(Position::default(), 10);
        let at = |count, acknowledged| Position { count, acknowledged, ..start };
        lineage.extend(at(5, (4, 10)), 20);
        assert!(!lineage.excludes(at(6, (5, 10))) && !lineage.excludes(at(9, (8, 20))));
        assert!(lineage.excludes(at(7, (6, 10))) && lineage.excludes(at(9, (8, 30))));
        lineage.extend(Position::default(), 40);
        assert!(!lineage.excludes(at(7, (6, 10))));
    }
}
