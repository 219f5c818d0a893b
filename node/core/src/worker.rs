//! Runs work on this node: `bidding` owns its capacity, `allocations` its tasks, and
//! `frameworks` its offers.

pub mod allocation;
pub(crate) mod allocations;
pub mod bidder;
pub(crate) mod bidding;
pub mod decline;
pub mod footprint;
pub mod frameworks;
pub mod gpus;
pub mod health;
pub mod ledger;
pub mod memory;
pub mod pod;
pub mod sidecar;
pub mod stock;

use self::allocations::{Allocations, AllocationsContext};
use self::bidding::{Bidding, BiddingContext};
use crate::cluster::Cluster;
use crate::core::Identity;
use crate::effect::Now;
use crate::leases::Leases;
use crate::scheduler::Scheduler;

/// Each part is lent together with what it may use of the others.
#[derive(Debug)]
pub(crate) struct Worker {
    pub(crate) bidding: Bidding,
    pub(crate) allocations: Allocations,
    pub(crate) frameworks: frameworks::Frameworks,
}

impl Worker {
    pub(crate) fn new(identity: Identity, cluster: &Cluster, now: Now) -> Self {
        let reserved = cluster.state().node(&cluster.me()).map(|card| card.reservations.clone());
        Self {
            bidding: Bidding::new(identity),
            allocations: Allocations::new(cluster, now),
            frameworks: frameworks::Frameworks::new(reserved.unwrap_or_default()),
        }
    }

    pub(crate) fn lend_bidding<'a>(
        &'a mut self,
        cluster: &'a Cluster,
        scheduler: &'a Scheduler,
        leases: &'a Leases,
    ) -> (&'a mut Bidding, BiddingContext<'a>) {
        let allocations = &self.allocations;
        (&mut self.bidding, BiddingContext { cluster, scheduler, allocations, leases })
    }

    pub(crate) fn lend_allocations<'a>(
        &'a mut self,
        cluster: &'a Cluster,
        scheduler: &'a Scheduler,
        leases: &'a Leases,
    ) -> (&'a mut Allocations, AllocationsContext<'a>) {
        let bidding = &mut self.bidding;
        (&mut self.allocations, AllocationsContext { cluster, scheduler, bidding, leases })
    }
}
