//! Invariant 6: nobody's silence stops work, except a lost lease. A wanted copy is told to stop only
//! where another one runs.

use gossip_core::spec::{JobSpec, OnLoss};

use super::super::tasks::TaskName;
use super::super::{HEAL_AT, HEAL_MS_MAX};
use super::{Bench, Judge};

/// Another copy counts as running this long after it was seen: a probe is
/// answered within its half second, and its answer is acted on at once.
pub(super) const SEEN_MS: u64 = 1500;

impl Bench {
    /// A host's agent ordered its copy of a slot to stop.
    pub(crate) fn stop_ordered(&mut self, at: u64, host: usize, name: &TaskName) {
        self.exits.stop_ordered(host, name);
        self.check_stop(at, host, name);
        self.judge_original(at, host, name);
        let slot = &name.0.slot;
        let running = self.sight.ordered(host, name);
        // It stops where it is not heard: that is what its job asks for.
        let needs_leave = |spec: &JobSpec| spec.on_loss == OnLoss::NeverTwice;
        let needs_leave = self.sight.spec(&slot.job).is_some_and(needs_leave);
        if needs_leave {
            self.restarts.has_no_leave(host, name);
        }
        if self.emptied.contains(&host) {
            // Another one may have given way to it, and hears of this too late.
            return self.sight.was_seen(at, slot);
        }
        // It goes with another one.
        let joins = self.sight.joins(slot);
        if needs_leave || joins || self.sight.matters_less(&slot.job) {
            return;
        }
        // In peace all are ready, and so none of these makes way for an update.
        let serves_on = at > HEAL_AT + HEAL_MS_MAX
            && self
                .sight
                .spec(&slot.job)
                .is_some_and(|it| it.update.surge_and_unavailable().1 == 0)
            && self.sight.slots().iter().any(|it| it.slot == *slot);
        if running
            && (serves_on || self.sight.is_wanted(slot))
            && !self.sight.ran_lately(at, slot, SEEN_MS)
        {
            let what = format!("h{} stops the only copy of {slot:?}", host + 1);
            self.complain(Judge::Gaps, at, what);
        }
    }
}
