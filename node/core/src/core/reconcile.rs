//! What changed of a job is looked at once for all that changed, and soon.

use gossip_core::fact::{Entry, Record};

use super::Core;
use crate::effect::{Dice, Now};
use crate::jobs::{cron, gc};

impl Core {
    /// Looks at all that runs here again: updates may wait for what changed.
    pub(super) fn mark_own(&mut self, now: Now) {
        let jobs: Vec<_> = self.worker.allocations.job_ids();
        self.mark(now, jobs);
    }

    pub(super) fn look(&mut self, now: Now, dice: &mut dyn Dice) {
        let due: Vec<_> = self.outbox.due_jobs(now);
        let mut has_voted = false;
        for job in due {
            self.outbox.begin_reconcile(now, job);
            if self.jobs.merges.write(&self.cluster, now, job, &mut self.outbox) {
                continue;
            }
            has_voted |=
                self.with_leases(|it, cluster, out| it.look_at_panel(cluster, now, &job, out));
            self.with_allocations(|it, cx, out| it.look_at_holdings(cx, now, dice, &job, out));
            self.with_allocations(|it, cx, out| it.look_at_balance(cx, now, &job, out));
            self.with_allocations(|it, cx, out| it.gather(cx, now, &job, out));
            self.with_scheduler(|it, cx, out| it.look_at_needs(cx, now, dice, &job, out));
            gc::look_at_remains(&self.cluster, &job, &mut self.outbox);
            self.with_jobs(|_, view, out| cron::look_at_times(view, now, &job, out));
        }
        if has_voted {
            self.outbox.append(vec![Entry::Fact(Record::Card(self.cluster.card().clone()))]);
        }
        self.with_scheduler(|it, cx, out| it.call_next(cx, now, dice, out));
    }

    /// Room was freed somewhere: whoever drives open slots tries soon.
    pub(super) fn poke(&mut self, now: Now) {
        if self.cluster.card().cordoned {
            // A copy here may wait until another node can take it.
            self.mark_own(now);
        }
        self.scheduler.retry_queued(now.moment);
    }
}
