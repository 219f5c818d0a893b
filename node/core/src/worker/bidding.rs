//! Owns the capacity ledger and answers calls for bids.

mod array_pull;
pub(crate) mod backoff;
mod calls;
mod reservations;

use std::collections::BTreeMap;
use std::env::consts::{ARCH, OS};

use gossip_core::advert::{Details, Images};
use gossip_core::constraint::Place;
use gossip_core::id::{ContentHash, NodeId};
use gossip_core::labels::Labels;
use gossip_core::moment::Moment;
use gossip_core::resources::{DEFAULT_ASK, Resources};
use gossip_core::slot::{Epoch, Generation};
use gossip_core::spec::JobSpec;

use self::array_pull::Draws;
use self::backoff::GivenBack;
use self::reservations::Ways;
use super::allocation::Allocation;
use super::allocations::Allocations;
use super::bidder::{Bidder, Trust};
use super::footprint::{Footprint, Tenant};
use super::ledger::{AllocationId, Hold, Ledger};
use super::memory::{Demand, Memory, MemoryUse};
use super::stock::Stock;
use crate::cluster::Cluster;
use crate::core::Identity;
use crate::effect::Now;
use crate::leases::Leases;
use crate::scheduler::Scheduler;
use crate::view::View;

/// What a call was about, kept for its award.
#[derive(Clone, Debug)]
pub(super) struct Called {
    pub(super) generation: Generation,
    pub(super) spec: JobSpec,
    /// The spec as bytes, where the log has not brought it yet.
    pub(super) blob: Vec<u8>,
}

/// This node's capacity, and the holds, claims and reservations on it.
#[derive(Debug)]
pub(crate) struct Bidding {
    bidder: Bidder,
    called: BTreeMap<Epoch, Called>,
    draws: Draws,
    ways: Ways,
    given_back: GivenBack,
    memory: Memory,
}

/// The other owners, as a step of [`Bidding`] reads them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BiddingContext<'a> {
    pub(crate) cluster: &'a Cluster,
    pub(crate) scheduler: &'a Scheduler,
    pub(crate) allocations: &'a Allocations,
    pub(crate) leases: &'a Leases,
}

impl<'a> BiddingContext<'a> {
    fn view(self, bidding: &'a Bidding) -> View<'a> {
        let Self { cluster, scheduler, allocations, leases } = self;
        View { cluster, scheduler, bidding, allocations, leases }
    }
}

impl Bidding {
    pub(crate) fn new(identity: Identity) -> Self {
        let trust = if identity.card.trusts_jobs { Trust::Given } else { Trust::Withheld };
        let ledger = Ledger::new(identity.card.capacity, identity.gpus);
        let place =
            Place { id: identity.node, name: identity.card.name.clone(), labels: Labels::new() };
        Self {
            bidder: Bidder::new(ledger, trust, identity.lacks, place),
            called: BTreeMap::new(),
            draws: Draws::default(),
            ways: Ways::default(),
            given_back: GivenBack::default(),
            memory: Memory::default(),
        }
    }

    pub(crate) fn bidder(&self) -> &Bidder {
        &self.bidder
    }

    pub(crate) fn forget_removed_jobs(&mut self, cluster: &Cluster) {
        self.bidder.forget(|job| cluster.state().job(job).is_some_and(|intent| intent.removed));
    }

    pub(super) fn ledger_mut(&mut self) -> &mut Ledger {
        &mut self.bidder.ledger
    }

    pub(crate) fn memory(&self) -> &Memory {
        &self.memory
    }

    pub(crate) fn set_memory_use(&mut self, used: MemoryUse) {
        self.memory.set(used);
    }

    /// See [`Details::memory_headroom`].
    pub(crate) fn memory_headroom(&self) -> Option<u64> {
        let ledger = &self.bidder.ledger;
        Some(self.memory.headroom(ledger, Demand::Reserved))
            .filter(|left| *left < ledger.free().memory_bytes)
    }

    /// The capacity that is kept for replacements and for jobs of higher priority, or that tasks use
    /// beyond their reservations.
    pub(super) fn kept(&self, now: Moment) -> Resources {
        let excess = self.memory.excess(&self.bidder.ledger) >> 20 << 20;
        self.ways.total(now).saturating_add(&Resources::new(0, excess))
    }

    /// What this node's advert says beside [`crate::effect::Effect::Publish`].
    pub(crate) fn details(&self, cluster: &Cluster) -> Details {
        let stock = &self.bidder.stock;
        Details {
            platform: Some([OS, ARCH].join("/")),
            pools: self.bidder.ledger.ground().free(),
            disk: stock.disk,
            images: Images::of(&stock.held),
            bandwidth: stock.link,
            round_trip_us: None,
            pressure: stock.pressure,
            problems: None,
            conditions: cluster.stated_conditions(&cluster.me()).cloned(),
            memory_headroom: self.memory_headroom(),
            memory_used: self.memory.advertised(&self.bidder.ledger),
        }
    }

    pub(crate) fn set_stock(&mut self, stock: Stock) {
        self.bidder.stock = stock;
    }

    /// Expires holds.
    pub(crate) fn tick(&mut self, now: Now) {
        self.bidder.ledger.lapse(now.moment);
        self.memory.expire(now.moment, &self.bidder.ledger);
    }

    /// Releases the hold that `from` has under this epoch.
    pub(crate) fn release_hold(&mut self, from: &NodeId, epoch: &Epoch) {
        self.bidder.release(from, epoch);
    }

    pub(crate) fn release_holds(&mut self) {
        self.bidder.ledger.release_all();
    }

    /// Takes what was stored about a call for its award.
    pub(super) fn take_call(&mut self, epoch: &Epoch) -> Option<Called> {
        self.called.remove(epoch)
    }

    /// Turns one held slot into a claim and returns its GPUs.
    pub(super) fn claim(&mut self, id: &AllocationId) -> Option<Vec<String>> {
        self.bidder.ledger.claim(id)
    }

    pub(super) fn free_claim(&mut self, id: &AllocationId) {
        self.bidder.ledger.free_claim(id);
    }

    pub(super) fn add_volumes(&mut self, names: Vec<String>) {
        self.bidder.stock.volumes.extend(names);
    }

    pub(super) fn add_image(&mut self, image: Option<ContentHash>) {
        self.bidder.stock.held.extend(image);
    }

    /// Reassigns the GPUs of an allocation that has to start again.
    pub(super) fn renew_gpus(&mut self, it: &Allocation) -> Option<Vec<String>> {
        let which = it.task.as_ref().map(|task| task.gpus.clone()).unwrap_or_default();
        self.bidder.ledger.renew_gpus(&it.id, &which)
    }

    /// Enters what a claim from before this start has, as far as its spec is known.
    pub(super) fn adopt(&mut self, it: &Allocation, spec: Option<&JobSpec>) {
        let group = spec.and_then(|spec| spec.group(&it.id.slot.group));
        let footprint = spec.zip(group).map(|(spec, group)| Footprint::of(spec, group));
        let tenant = Tenant::new(footprint.unwrap_or_default().into(), it.claim.items.clone());
        let ask = group.map_or(DEFAULT_ASK, |group| group.ask());
        self.bidder.ledger.adopt(it.id.clone(), ask, it.claim.gpus.clone(), tenant);
    }

    /// Takes over the labels and named resources of this node's card.
    pub(crate) fn apply_card(&mut self, cluster: &Cluster) {
        self.bidder.place.labels.clone_from(&cluster.card().labels);
        self.bidder.ledger.set_pools(&cluster.card().offered());
    }

    /// The holds of open bids for jobs in the namespace.
    pub(crate) fn holds_in(&self, namespace: &str) -> impl Iterator<Item = &Hold> {
        let called = self.called.iter().filter(move |(_, it)| it.spec.namespace == namespace);
        called.filter_map(|(epoch, _)| self.bidder.ledger.held(epoch))
    }

    pub(crate) fn deadline(&self) -> Option<Moment> {
        self.bidder.ledger.deadline()
    }
}

#[cfg(test)]
impl Bidding {
    pub(crate) fn bidder_mut(&mut self) -> &mut Bidder {
        &mut self.bidder
    }
}
