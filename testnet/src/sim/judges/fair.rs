//! Invariant 2: while all are connected and none fails, what fits is placed soon, and once.

use gossip_core::resources::Resources;
use gossip_core::slot::SlotId;
use starling_core::ledger::AllocationId;

use super::super::WARM_UP;
use super::{Bench, Judge};

impl Bench {
    /// A slot has a second task. A batch that was changed is other work, and need not wait.
    pub(super) fn judge_fair(&mut self, at: u64, slot: &SlotId) {
        let is_twice = match self.sight.is_service(&slot.job) {
            true => self.sight.is_doubled(slot),
            false => self.sight.has_twins(slot),
        };
        if (self.is_calm || at < WARM_UP) && is_twice {
            self.complain(Judge::WarmUp, at, format!("{slot:?} has {}", self.sight.places(slot)));
        }
    }

    /// Nor is one of a batch placed again after it has come to its end.
    pub(super) fn judge_again(&mut self, at: u64, id: &AllocationId) {
        if (self.is_calm || at < WARM_UP) && self.sight.is_done(id) {
            self.complain(Judge::WarmUp, at, format!("{id:?} starts, and its slot is done"));
        }
    }

    /// What came before the faults has had four seconds. Where all of it fits at once, all is placed.
    pub(crate) fn compare_first_placements(&mut self, at: u64, room: &[Resources]) {
        let wanted = self.sight.slots();
        let all = wanted.iter().fold(Resources::default(), |sum, it| sum.saturating_add(&it.ask));
        let is_late = |slot| !self.sight.was_claimed(slot) && !self.sight.joins(slot);
        if let Some(it) = wanted.iter().find(|it| is_late(&it.slot))
            && room.iter().any(|room| room.fits(&all))
        {
            self.complain(Judge::WarmUp, at, format!("nobody has claimed {:?}", it.slot));
        }
    }
}
