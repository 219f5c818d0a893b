//! Invariant 4: a slot whose job says so never has two tasks, of whatever generations.

use gossip_core::slot::SlotId;
use gossip_core::spec::OnLoss;

use super::{Bench, Judge};

impl Bench {
    /// A slot has a second task.
    pub(super) fn judge_single(&mut self, at: u64, slot: &SlotId) {
        if self.sight.spec(&slot.job).is_some_and(|spec| spec.on_loss != OnLoss::Replace) {
            self.complain(Judge::Single, at, format!("{slot:?} has {}", self.sight.places(slot)));
        }
    }
}
