//! How the allocations of one slot ended, as far as that can still matter.
//!
//! A copy that cannot stay anywhere ends once a minute, for years. Only the
//! latest ends are kept, and of those that decide something the latest each:
//! a success, an end that was the task's own, and the last copy that ran, which
//! has left its files where it was.
//!
//! What is kept depends on the ends alone, never on their order: nodes that
//! were told the same keep the same, and may forget at different times.

use crate::job::slot::ClaimRank;
use crate::replica::fact::{Outcome, TaskEnd};

/// How many of the latest ends are kept: people look at them to see why a task does not stay up,
/// and a machine without room is asked again only after so many others gave the task back.
const LATEST: usize = 32;

/// The ends that are kept, from the lowest rank of a claim that ended to the highest. Most slots
/// end once, and there are very many.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Endings(Vec<(ClaimRank, Outcome)>);

impl Endings {
    /// Takes one more, and lets go of what it makes pointless. A node that was restored from an
    /// older disk may end a claim a second time; the first counts.
    pub fn insert(&mut self, rank: ClaimRank, outcome: Outcome) {
        match self.0.binary_search_by_key(&rank, |(rank, _)| *rank) {
            Ok(at) if self.0[at].1.at <= outcome.at => return,
            Ok(at) => self.0[at].1 = outcome,
            Err(at) => {
                self.0.reserve_exact(1);
                self.0.insert(at, (rank, outcome));
            }
        }
        if self.0.len() <= LATEST {
            return;
        }
        let matter: [fn(&TaskEnd) -> bool; 3] =
            [TaskEnd::is_success, TaskEnd::is_final, TaskEnd::has_run];
        let last = |it: fn(&TaskEnd) -> bool| self.0.iter().rev().find(|(_, o)| it(&o.end));
        let kept = matter.map(|it| last(it).map(|(rank, _)| *rank));
        let latest = self.0.iter().rev().nth(LATEST - 1).map(|(rank, _)| *rank);
        self.0.retain(|(rank, _)| Some(*rank) >= latest || kept.contains(&Some(*rank)));
    }

    /// From the lowest rank to the highest.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&ClaimRank, &Outcome)> {
        self.0.iter().map(|(rank, outcome)| (rank, outcome))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{ContentHash, JobId, NodeId};
    use crate::job::slot::{Epoch, Generation, SlotId};
    use crate::moment::WallTime;

    fn ended(counter: u64, end: TaskEnd) -> (ClaimRank, Outcome) {
        let slot =
            SlotId { job: JobId::new([1; 16]), group: "main".parse().expect("ok"), index: 1 };
        let generation = Generation { counter: 1, spec: ContentHash::of(b"spec") };
        let epoch = Epoch { counter, tender: 1 };
        let outcome = Outcome {
            containers: Vec::new(),
            final_update: None,
            slot,
            generation,
            epoch,
            end,
            at: WallTime(counter),
            restarts: 0,
        };
        (outcome.rank(NodeId::new([1; 32])), outcome)
    }

    fn all() -> Vec<(ClaimRank, Outcome)> {
        let end = |counter| match counter {
            3 => TaskEnd::Exited { code: 0 },
            5 => TaskEnd::Exited { code: 1 },
            7 => TaskEnd::Stopped,
            _ => TaskEnd::unstarted(String::new()),
        };
        (1..200).map(|counter| ended(counter, end(counter))).collect()
    }

    #[test]
    fn the_latest_are_kept_and_those_that_decide_something() {
        let mut endings = Endings::default();
        all().into_iter().for_each(|(rank, outcome)| endings.insert(rank, outcome));
        let kept: Vec<_> = endings.iter().map(|(rank, _)| rank.epoch.counter).collect();
        assert_eq!(kept, [vec![3, 5, 7], (168..200).collect()].concat());
    }

    #[test]
    fn what_is_kept_does_not_depend_on_the_order_nor_on_when_it_was_let_go() {
        let mut there = Endings::default();
        all().into_iter().for_each(|(rank, outcome)| there.insert(rank, outcome));
        // Every third first, the rest backwards, and all that is left of it once more.
        let (mut back, mut all) = (Endings::default(), all());
        for at in (0..all.len()).rev().step_by(3) {
            let (rank, outcome) = all.remove(at);
            back.insert(rank, outcome);
        }
        let left = back.clone();
        all.into_iter().rev().for_each(|(rank, outcome)| back.insert(rank, outcome));
        left.iter().for_each(|(rank, outcome)| back.insert(*rank, outcome.clone()));
        assert_eq!(back, there);
    }
}
