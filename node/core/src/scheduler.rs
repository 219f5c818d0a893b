//! Finds unclaimed slots, calls for bids and awards the slots.

mod array_offers;
pub(crate) mod auction;
mod bid_history;
pub mod driver;
pub(crate) mod election;
pub mod fast_path;
mod lost_tasks;
mod new_volumes;
mod pinned;
mod placement;
mod preempt;
pub mod queue;
pub mod spread;
pub mod tender;

use std::collections::{BTreeMap, BTreeSet};

use gossip_core::id::{JobId, NodeId};
use gossip_core::moment::Moment;
use gossip_core::slot::Generation;

use self::bid_history::Rounds;
use self::driver::Drive;
use self::pinned::Seats;
use self::queue::Lines;
use crate::cluster::Cluster;
use crate::effect::Now;
use crate::leases::Leases;
use crate::outbox::Outbox;
use crate::view::View;
use crate::worker::allocations::Allocations;
use crate::worker::bidding::Bidding;

/// Placement state of the jobs that this node schedules or may take over.
#[derive(Debug, Default)]
pub(crate) struct Scheduler {
    drives: BTreeMap<JobId, Drive>,
    lines: Lines,
    rounds: Rounds,
    seats: Seats,
    /// Peers that have been unreachable for long enough to take over their scheduling.
    silent: BTreeSet<NodeId>,
}

/// The other owners, as a step of [`Scheduler`] reads them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SchedulerContext<'a> {
    pub(crate) cluster: &'a Cluster,
    pub(crate) bidding: &'a Bidding,
    pub(crate) allocations: &'a Allocations,
    pub(crate) leases: &'a Leases,
}

impl<'a> SchedulerContext<'a> {
    fn view(self, scheduler: &'a Scheduler) -> View<'a> {
        let Self { cluster, bidding, allocations, leases } = self;
        View { cluster, scheduler, bidding, allocations, leases }
    }
}

impl Scheduler {
    pub(crate) fn drives(&self) -> &BTreeMap<JobId, Drive> {
        &self.drives
    }

    /// Advances open tenders and takes over from unreachable schedulers.
    pub(crate) fn tick(&mut self, cx: SchedulerContext<'_>, now: Now, out: &mut Outbox) {
        self.tick_tenders(cx, now, out);
        self.tick_silent(cx.cluster, now, out);
    }

    /// Retries queued jobs because capacity may have changed.
    pub(crate) fn retry_queued(&mut self, now: Moment) {
        self.lines.poke(now);
    }

    pub(crate) fn end_fast_path(&mut self, now: Now, job: JobId) {
        self.drives.entry(job).and_modify(|drive| drive.end_hurry(now.moment));
    }

    /// Records that no other node can have placed this new job.
    pub(crate) fn pin(&mut self, job: JobId) {
        self.seats.take(job);
    }

    pub(crate) fn start_fast_path(&mut self, job: JobId, until: Moment) {
        self.drives.entry(job).or_default().hurries_until = Some(until);
    }

    /// Takes charge of a generation that this node wrote.
    pub(crate) fn schedule(&mut self, job: JobId, generation: Generation) {
        self.drives.entry(job).or_default().take(generation);
    }

    pub(crate) fn deadline(&self) -> Option<Moment> {
        let drives = self.lines.asking().iter().filter_map(|job| self.drives.get(job));
        drives
            .filter_map(|drive| drive.tender.as_ref()?.deadline())
            .chain(self.lines.deadline())
            .min()
    }
}
