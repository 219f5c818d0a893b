//! Lends each owner what it needs for one step, then applies the changes that it requested.

use std::collections::BTreeSet;

use gossip_core::id::{JobId, NodeId};

use super::Core;
use crate::cluster::Cluster;
use crate::effect::{Dice, Now};
use crate::jobs::Jobs;
use crate::leases::Leases;
use crate::outbox::{Change, Outbox};
use crate::scheduler::{Scheduler, SchedulerContext};
use crate::view::View;
use crate::worker::allocations::{Allocations, AllocationsContext};
use crate::worker::bidding::{Bidding, BiddingContext};

use crate::worker::Worker;
use crate::worker::frameworks::{Frameworks, Step};

impl Core {
    pub(super) fn view(&self) -> View<'_> {
        View {
            cluster: &self.cluster,
            scheduler: &self.scheduler,
            bidding: &self.worker.bidding,
            allocations: &self.worker.allocations,
            leases: &self.leases,
        }
    }

    pub(super) fn with_jobs<T>(
        &mut self,
        step: impl FnOnce(&mut Jobs, View<'_>, &mut Outbox) -> T,
    ) -> T {
        let view = View {
            cluster: &self.cluster,
            scheduler: &self.scheduler,
            bidding: &self.worker.bidding,
            allocations: &self.worker.allocations,
            leases: &self.leases,
        };
        let result = step(&mut self.jobs, view, &mut self.outbox);
        self.apply_changes();
        result
    }

    pub(super) fn with_scheduler<T>(
        &mut self,
        step: impl FnOnce(&mut Scheduler, SchedulerContext<'_>, &mut Outbox) -> T,
    ) -> T {
        let cx = SchedulerContext {
            cluster: &self.cluster,
            bidding: &self.worker.bidding,
            allocations: &self.worker.allocations,
            leases: &self.leases,
        };
        let result = step(&mut self.scheduler, cx, &mut self.outbox);
        self.apply_changes();
        result
    }

    pub(super) fn with_bidding<T>(
        &mut self,
        step: impl FnOnce(&mut Bidding, BiddingContext<'_>, &mut Outbox) -> T,
    ) -> T {
        let (bidding, cx) = self.worker.lend_bidding(&self.cluster, &self.scheduler, &self.leases);
        let result = step(bidding, cx, &mut self.outbox);
        self.apply_changes();
        result
    }

    pub(super) fn with_allocations<T>(
        &mut self,
        step: impl FnOnce(&mut Allocations, &mut AllocationsContext<'_>, &mut Outbox) -> T,
    ) -> T {
        let (allocations, mut cx) =
            self.worker.lend_allocations(&self.cluster, &self.scheduler, &self.leases);
        let result = step(allocations, &mut cx, &mut self.outbox);
        self.apply_changes();
        result
    }

    pub(super) fn with_frameworks(
        &mut self,
        (now, dice): (Now, &mut dyn Dice),
        step: impl FnOnce(&mut Frameworks, &mut Step<'_, '_>),
    ) {
        let Worker { bidding, allocations, frameworks } = &mut self.worker;
        let (cluster, scheduler, leases) = (&self.cluster, &self.scheduler, &self.leases);
        let cx = &mut AllocationsContext { cluster, scheduler, bidding, leases };
        step(frameworks, &mut Step { allocations, cx, now, dice, out: &mut self.outbox });
        self.apply_changes();
    }

    pub(super) fn with_leases<T>(
        &mut self,
        step: impl FnOnce(&mut Leases, &Cluster, &mut Outbox) -> T,
    ) -> T {
        let result = step(&mut self.leases, &self.cluster, &mut self.outbox);
        self.apply_changes();
        result
    }

    /// Queues the jobs for reconciliation.
    pub(super) fn mark(&mut self, now: Now, jobs: impl IntoIterator<Item = JobId>) {
        self.outbox.mark(&self.cluster, &self.scheduler, now, jobs);
    }

    /// Queues the jobs of a node's claims for reconciliation.
    pub(super) fn mark_jobs_on(&mut self, now: Now, node: &NodeId) {
        let claims = self.cluster.state().holdings(node).into_iter();
        self.mark(now, claims.map(|claim| claim.slot.job).collect::<BTreeSet<_>>());
    }

    fn apply_changes(&mut self) {
        for change in self.outbox.take_changes() {
            match change {
                Change::RetryQueued(now) => self.scheduler.retry_queued(now),
                Change::Pin(job) => self.scheduler.pin(job),
                Change::EndFrameworkTask(job, end) => self.worker.frameworks.task_ended(job, end),
                Change::SetReservations(all) => {
                    self.cluster.set_reservations(all, &mut self.outbox)
                }
                Change::StartFastPath(job, until) => self.scheduler.start_fast_path(job, until),
                Change::EndFastPath(now, job) => self.scheduler.end_fast_path(now, job),
                Change::Schedule(job, generation) => self.scheduler.schedule(job, generation),
                Change::SetPanel(job, panel) => {
                    self.worker.allocations.set_panel(&self.cluster, job, &panel)
                }
                Change::SetVote(job, vote) => self.cluster.set_vote(job, vote),
                Change::UseVolumes(now, spec, slot, event) => {
                    self.note_volume_use(now, (&spec, &slot), event)
                }
            }
        }
    }
}
