//! Intent: what users want of a job, as a typed view of its document.
//!
//! The document is the only thing that two people can change at once, so its
//! merge rules live here: stop and removal are final, and the greatest generation
//! wins; how many copies there are then is said in `conflict`.
//! This type never hides a conflict: it keeps every value that was set.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::compact::{CompactMap, CompactSet};
use crate::id::NodeId;
use crate::job::slot::Generation;
use crate::moment::WallTime;

/// All that one job's documents say.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobIntent {
    /// The first generation that was asked for, and at least the last
    /// [`crate::job::slot::CHAPTER_GENERATIONS`].
    pub generations: CompactSet<Generation>,
    /// Which node took each; of several that took the same, the least, for all to name the same.
    #[serde(default)]
    pub authors: CompactMap<Generation, NodeId>,
    /// Generations, each with an earlier one that its author had seen. One that is not named first
    /// here has seen all with lesser counters: so it is with a job's first, and with those of
    /// earlier versions of Starling.
    #[serde(default, skip_serializing_if = "<[_]>::is_empty")]
    pub seen: CompactSet<(Generation, Generation)>,
    /// Somebody stopped it; final.
    pub stopped: bool,
    /// Somebody removed it from all lists; implies stopped.
    pub removed: bool,
    /// When it was submitted, by the taker's clock.
    pub submitted: WallTime,
}

impl Edit {
    /// Which of the job's documents it changes.
    pub fn chapter(&self) -> u64 {
        match self {
            Edit::Submit { generation, .. } => generation.chapter(),
            Edit::Stop | Edit::Remove => 0,
        }
    }
}

/// One change that a user asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Edit {
    /// The job is wanted, at this generation.
    Submit {
        /// Which spec.
        generation: Generation,
        /// The [latest](JobIntent::latest) ones before it, as its author knew them.
        over: Vec<Generation>,
        /// When.
        at: WallTime,
    },
    /// Stop it for good.
    Stop,
    /// Stop it and forget it.
    Remove,
}

impl JobIntent {
    /// Of a job of which no more is known than that it was removed.
    pub const REMOVED: Self = Self {
        generations: CompactSet::new(),
        authors: CompactMap::new(),
        seen: CompactSet::new(),
        stopped: true,
        removed: true,
        submitted: WallTime(0),
    };

    /// The generation that is wanted.
    pub fn generation(&self) -> Option<Generation> {
        self.generations.last().copied()
    }

    /// The generations that no later one has seen, the greatest first: more than one if the job
    /// was changed apart, however often on either side.
    pub fn latest(&self) -> impl Iterator<Item = &Generation> {
        let holds = |(later, earlier): &(Generation, Generation)| {
            // Chapters come in any order: until the one before is here, it stands for all of that.
            earlier.counter < later.counter
                && [later, earlier].iter().all(|it| self.generations.contains(*it))
        };
        let (told, seen): (BTreeSet<_>, BTreeSet<_>) =
            self.seen.iter().copied().filter(holds).unzip();
        let all = self.generations.iter().rev();
        let least = all.clone().find(|it| !told.contains(*it)).map_or(0, |it| it.counter);
        let oldest = self.oldest_chapter();
        all.take_while(move |it| it.counter >= least && it.chapter() >= oldest)
            .filter(move |it| !seen.contains(*it))
    }

    /// The least chapter beside the first that counts: in later ones stands what replaced all
    /// that was asked for before.
    pub fn oldest_chapter(&self) -> u64 {
        self.generation().map_or(0, |last| last.chapter().saturating_sub(1))
    }

    /// Adds what another of the job's documents says.
    pub fn join(&mut self, other: &Self) {
        self.generations.extend(other.generations.iter().copied());
        other.authors.iter().for_each(|(generation, node)| self.took(*generation, *node));
        self.seen.extend(other.seen.iter().copied());
        self.stopped |= other.stopped;
        self.removed |= other.removed;
        let times = [self.submitted, other.submitted].into_iter().filter(|it| it.0 > 0);
        self.submitted = times.min().unwrap_or_default();
        self.forget();
    }

    /// Drops generations that are none of those kept.
    pub fn forget(&mut self) {
        let (first, oldest) = (self.generations.first().copied(), self.oldest_chapter());
        let is_kept = |it: &Generation| Some(*it) == first || it.chapter() >= oldest;
        self.generations.retain(is_kept);
        self.authors.retain(|it, _| is_kept(it));
        self.seen.retain(|(later, _)| later.chapter() >= oldest);
    }

    /// `node` took a generation.
    pub fn took(&mut self, generation: Generation, node: NodeId) {
        self.authors.insert(
            generation,
            self.authors.get(&generation).map_or(node, |taker| node.min(*taker)),
        );
    }

    /// Whether the documents of both say the same: who took what is not in them.
    pub fn says(&self, other: &Self) -> bool {
        let bare = |it: &Self| Self { authors: CompactMap::new(), ..it.clone() };
        bare(self) == bare(other)
    }

    /// Whether any copy is wanted at all.
    pub fn is_live(&self) -> bool {
        !self.stopped && !self.removed
    }

    /// What the documents say after `edit`, for cores that hold no document.
    pub fn apply(&mut self, edit: &Edit) {
        match edit {
            Edit::Submit { generation, over, at } => {
                self.generations.insert(*generation);
                self.seen.extend(over.iter().map(|earlier| (*generation, *earlier)));
                self.forget();
                if self.submitted == WallTime::default() {
                    self.submitted = *at;
                }
            }
            Edit::Stop => self.stopped = true,
            Edit::Remove => {
                self.stopped = true;
                self.removed = true;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::ContentHash;

    /// `2a`: a counter, and the side that asked for it.
    fn generation(name: &str) -> Generation {
        let (counter, side) = name.split_at(name.len() - 1);
        Generation {
            counter: counter.parse().expect("a number"),
            spec: ContentHash::of(side.as_bytes()),
        }
    }

    #[test]
    fn what_no_later_change_has_seen_is_among_the_latest() {
        // Each edit is a generation and those that it has seen.
        let table = [
            ("1a, 2a 1a, 3a 2a", "3a"),
            ("1a, 2a 1a, 2b 1a", "2a 2b"),
            ("1a, 2a 1a, 3a 2a, 2b 1a", "3a 2b"),
            ("1a, 2a 1a, 3a 2a, 4a 3a, 2b 1a, 3b 2b", "4a 3b"),
            ("1a, 2a 1a, 3a 2a, 2b 1a, 4b 3a 2b", "4b"),
            // An earlier version does not say what it has seen.
            ("1a, 2a 1a, 2b 1a, 3a", "3a"),
            // Nobody has seen what came later.
            ("1a, 2a 1a, 1b 2a", "2a 1b"),
            // What lies between is still on its way.
            ("1a, 2a 1a, 64b 63a", "64b"),
            // The first one is kept for good, though what replaced it is not.
            ("1a, 2a 1a, 200a 199a", "200a"),
        ];
        for (edits, latest) in table {
            let edit = |text: &str| {
                let mut all = text.split(' ').map(generation);
                let generation = all.next().expect("one");
                Edit::Submit { generation, over: all.collect(), at: WallTime(1) }
            };
            let (mut one, mut other) = (JobIntent::default(), JobIntent::default());
            edits.split(", ").for_each(|text| one.apply(&edit(text)));
            edits.rsplit(", ").for_each(|text| other.apply(&edit(text)));
            assert_eq!(one, other, "{edits}");
            let wanted: BTreeSet<_> = latest.split(' ').map(generation).collect();
            assert!(one.latest().eq(wanted.iter().rev()), "{edits}");
        }
    }
}
