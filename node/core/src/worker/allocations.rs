//! Owns the allocations on this node, from claim to outcome.
//!
//! *Invariant:* no mutable reference to an allocation leaves this module.

mod addresses;
mod direct;
pub(crate) mod drain;
mod duplicates;
mod eviction;
mod gang;
mod health_checks;
mod lease_renewal;
mod lifecycle;
pub(crate) mod pods;
mod rebalance;
mod recovery;
pub(crate) mod reschedule;
mod rolling_update;
mod seniority;
pub(crate) mod shared_network;
pub(crate) mod sidecars;
pub(crate) mod stop;
mod surge;

use std::collections::BTreeMap;

use gossip_core::id::{JobId, NodeId};
use gossip_core::moment::Moment;
use gossip_core::slot::{Epoch, Generation, SlotId};

use self::drain::Emptying;
use self::duplicates::Doubles;
use self::rebalance::Moves;
use super::allocation::Allocation;
use super::bidding::Bidding;
use super::ledger::AllocationId;
use crate::cluster::Cluster;
use crate::core::SETTLE_FOR;
use crate::effect::{Now, Ticket};
use crate::leases::Leases;
use crate::outbox::Outbox;
use crate::policy::volumes;
use crate::scheduler::Scheduler;
use crate::view::View;

/// What runs on this node.
#[derive(Debug)]
pub(crate) struct Allocations {
    by_id: BTreeMap<AllocationId, Allocation>,
    drivers_waiting: BTreeMap<Epoch, NodeId>,
    /// Preempted allocations. Each stops once its `Stopping` claim is durable.
    preempted: BTreeMap<Ticket, AllocationId>,
    doubles: Doubles,
    moves: Moves,
    emptying: Option<Emptying>,
    settle_until: Moment,
    /// The number of the overlay address that was assigned last.
    last_address: u16,
}

/// The other owners, as a step of [`Allocations`] uses them.
#[derive(Debug)]
pub(crate) struct AllocationsContext<'a> {
    pub(crate) cluster: &'a Cluster,
    pub(crate) scheduler: &'a Scheduler,
    /// Mutable because the rest of a step must see the capacity that it claimed or freed.
    pub(crate) bidding: &'a mut Bidding,
    pub(crate) leases: &'a Leases,
}

impl AllocationsContext<'_> {
    pub(super) fn view<'a>(&'a self, allocations: &'a Allocations) -> View<'a> {
        View {
            cluster: self.cluster,
            scheduler: self.scheduler,
            bidding: &*self.bidding,
            allocations,
            leases: self.leases,
        }
    }
}

impl Allocations {
    pub(crate) fn new(cluster: &Cluster, now: Now) -> Self {
        let is_alone = cluster.others().next().is_none();
        Self {
            by_id: BTreeMap::new(),
            drivers_waiting: BTreeMap::new(),
            preempted: BTreeMap::new(),
            doubles: Doubles::new(now),
            moves: Moves::default(),
            emptying: None,
            last_address: 0,
            settle_until: if is_alone { now.moment } else { now.moment + SETTLE_FOR },
        }
    }

    pub(crate) fn all(&self) -> &BTreeMap<AllocationId, Allocation> {
        &self.by_id
    }

    /// Whether a copy leaves files here for the next one.
    pub(crate) fn keeps_files(&self, cluster: &Cluster, it: &Allocation) -> bool {
        volumes::keeps(cluster, &it.claim.slot, &it.generation)
            || self.takes_files_along(cluster, it)
    }

    pub(crate) fn of_slot(&self, slot: &SlotId) -> impl Iterator<Item = &Allocation> + use<'_> {
        let first = AllocationId::first(slot);
        let slot = slot.clone();
        self.by_id.range(first..).map(|(_, it)| it).take_while(move |it| it.id.slot == slot)
    }

    /// Whether a node that counts has a slot, at this generation if one is said.
    pub(crate) fn is_claimed(
        &self,
        cluster: &Cluster,
        slot: &SlotId,
        only: Option<&Generation>,
        node_counts: impl Fn(&NodeId) -> bool,
    ) -> bool {
        let counts = |generation: &Generation| only.is_none_or(|only| only == generation);
        let mut claims = cluster.state().claims(slot).filter(|(node, claim)| {
            node_counts(node) && !crate::policy::volumes::mirrors::is_fenced(cluster, node, claim)
        });
        claims.any(|(_, claim)| counts(&claim.generation))
            || self.of_slot(slot).any(|it| counts(&it.generation) && it.stop.is_none())
    }

    pub(crate) fn running(&self) -> u32 {
        u32::try_from(self.by_id.values().filter(|it| it.has_task()).count()).unwrap_or(u32::MAX)
    }

    /// Restarts the tasks and sidecars that are due, and ends monitoring periods.
    pub(crate) fn tick(&mut self, cx: &mut AllocationsContext<'_>, now: Now, out: &mut Outbox) {
        self.tick_holdings(cx, now, out);
        self.tick_sidecars(cx.cluster, now, out);
        self.tick_pods(cx, now, out);
        self.tick_trials(now, out);
    }

    /// The job of each allocation.
    pub(crate) fn job_ids(&self) -> Vec<JobId> {
        self.by_id.keys().map(|id| id.slot.job).collect()
    }

    pub(crate) fn deadline(&self, cluster: &Cluster) -> Option<Moment> {
        self.by_id.values().filter_map(Allocation::deadline).chain(self.emptied_by(cluster)).min()
    }
}
