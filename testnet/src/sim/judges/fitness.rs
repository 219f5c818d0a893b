//! Invariant 18: work goes to fit nodes, and leaves one with a hung disk without its help.

use gossip_core::slot::SlotId;
use gossip_core::spec::{GroupSpec, JobKind, OnLoss};

use super::{Bench, Judge};
use crate::sim::WARM_UP;
use crate::sim::act::LoneFault;
use crate::sim::mixed::LIMITED;
use crate::sim::tasks::TaskName;

/// A task that was awarded before the fault has started by then.
const STARTED_BY_MS: u64 = WARM_UP + 4000;

impl Bench {
    pub(crate) fn runs_anywhere(&self, slot: &SlotId) -> bool {
        let is_free = |group: &GroupSpec| {
            group.constraints.is_empty() && !group.keeps_files() && group.volumes().next().is_none()
        };
        self.sight
            .spec(&slot.job)
            .is_some_and(|spec| spec.on_loss == OnLoss::Replace && spec.groups.iter().all(is_free))
    }

    pub(super) fn check_placement(&mut self, at: u64, host: usize, (id, start): &TaskName) {
        let is_unfit = self.harm.fault == Some(LoneFault::Unfit(host)) && self.harm.hosts > 1;
        // Fit nodes decline until they learn that a task's end has freed its quota.
        let has_quota =
            self.sight.spec(&id.slot.job).is_some_and(|spec| spec.namespace == LIMITED.0);
        if is_unfit
            && !has_quota
            && *start == 0
            && at > STARTED_BY_MS
            && self.runs_anywhere(&id.slot)
        {
            self.complain(
                Judge::Fitness,
                at,
                format!("{:?} starts on the unfit h{}", id.slot, host + 1),
            );
        }
    }

    /// Called just before a hung disk recovers.
    pub(crate) fn check_work_has_left(&mut self, at: u64, host: usize) {
        if self.harm.fault != Some(LoneFault::HungDisk(host)) || self.harm.hosts == 1 {
            return;
        }
        for wanted in
            self.sight.slots().into_iter().filter(|wanted| wanted.kind == JobKind::Service)
        {
            let slot = &wanted.slot;
            // Its replacement may be between two starts.
            if self.runs_anywhere(slot)
                && self.sight.hosts(slot) == [host].into()
                && !self.sight.ended_lately(at, slot, 10_000)
            {
                self.complain(
                    Judge::Fitness,
                    at,
                    format!("{slot:?} runs only on the hung h{}", host + 1),
                );
            }
        }
    }
}
