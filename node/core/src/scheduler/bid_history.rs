//! Recording: who bid what goes into the log of whoever called, a moment later and many at once.
//!
//! Must never put a commit into the way of a job that is being placed, nor use a full disk's reserve.

use std::collections::BTreeMap;
use std::time::Duration;

use gossip_core::fact::{Entry, ROUNDS, Record};
use gossip_core::id::{JobId, NodeId};
use gossip_core::moment::{Moment, WallTime};
use gossip_core::room::Room;
use gossip_core::round::Round;

use super::Core;
use crate::effect::{Effect, Now};

/// They gather for so long, and until the next tick.
const GATHER_FOR: Duration = Duration::from_millis(500);

/// The most that wait: many times what a node places meanwhile.
const UNWRITTEN_MAX: usize = 4096;

/// The last of each job, as far as the log may not have it yet.
#[derive(Debug, Default)]
pub(super) struct Rounds {
    unwritten: BTreeMap<JobId, Round>,
    /// Those of the last append.
    written: BTreeMap<JobId, Round>,
    due: Option<Moment>,
}

impl Core {
    /// Who placed something of a job last, and who bid what then.
    pub fn round(&self, job: &JobId) -> Option<(&Round, NodeId)> {
        let own = self.rounds.unwritten.get(job).or_else(|| self.rounds.written.get(job));
        own.map(|it| (it, self.me)).max(self.state.round(job))
    }

    pub(super) fn keep_round(&mut self, now: Now, round: Round) {
        let after = self.round(&round.job).map_or(0, |(last, _)| last.at.0.saturating_add(1));
        if self.rounds.unwritten.len() < UNWRITTEN_MAX {
            let at = now.wall.max(WallTime(after));
            self.rounds.unwritten.insert(round.job, Round { at, ..round });
            self.rounds.due.get_or_insert(now.moment + GATHER_FOR);
        }
    }

    pub(super) fn tick_rounds(&mut self, now: Now, out: &mut Vec<Effect>) {
        if self.rounds.due.is_some_and(|due| due <= now.moment) {
            self.write_rounds(out);
        }
    }

    pub(super) fn write_rounds(&mut self, out: &mut Vec<Effect>) {
        if self.room != Room::Enough || self.rounds.due.take().is_none() {
            return;
        }
        let mut all = std::mem::take(&mut self.rounds.unwritten);
        all.retain(|job, _| self.state.job(job).is_some_and(|it| !it.removed));
        // Who cannot read all of a checkpoint does not learn from it which jobs are gone.
        if !all.is_empty() && self.state.nodes().all(|(_, card)| card.level >= ROUNDS) {
            self.append(all.values().cloned().map(Record::Round).map(Entry::Fact).collect(), out);
        }
        self.rounds.written = all;
    }
}
