//! Takers: who could run a copy of a group, as far as can be seen from here.
//!
//! Asked before a copy that works is given up: for one on another node, or for its successor in an
//! update. Only a bid is sure, and the old copy has to go before there is one.

use std::cell::LazyCell;
use std::time::Duration;

use gossip_core::fact::Claim;
use gossip_core::id::{JobId, NodeId};
use gossip_core::resources::Resources;
use gossip_core::slot::{ClaimRank, Generation, SlotId};
use gossip_core::spec::{GroupSpec, Heal, JobKind, JobSpec, TaskSpec};

use super::Core;
use crate::bidder;
use crate::footprint::{Footprint, Ground};
use crate::roll::does_the_same;
use crate::stock::{Stock, pressure_price};

/// How often it is looked whether there is somebody by now.
pub(super) const LOOK_EVERY: Duration = Duration::from_secs(5);

impl Core {
    /// Whether a node would take a copy of a group beside what it has.
    pub(super) fn would_take(&self, node: &NodeId, slot: &SlotId, group: &GroupSpec) -> bool {
        let is_bidding = *node == self.me || self.adverts.get(node).is_some_and(|it| it.bidding);
        is_bidding
            && self.free(node).fits(&group.ask())
            && self.could_run(node, group)
            && self.bears(node, slot, group)
    }

    /// All who live, with the least that each would take for a job's first copy. The order is this
    /// node's own, and stays: so it asks the same again, and others ask others.
    pub(super) fn least_prices(&self, group: &GroupSpec) -> Vec<(NodeId, u64)> {
        let least = |node: &NodeId| {
            let (capacity, ask) = (self.state.node(node)?.capacity, group.ask());
            let details = self.adverts.get(node).map(|it| it.details.as_deref());
            let (fetching, pressure) = match details {
                _ if !self.could_run(node, group) => return None,
                _ if *node == self.me => {
                    (self.bidder.stock.price(group), self.bidder.stock.pressure)
                }
                Some(details) => {
                    details.map_or((0, None), |it| (Stock::price_by(it, group), it.pressure))
                }
                None => return Some(0),
            };
            let used = capacity.saturating_sub(&self.free(node)).saturating_add(&ask);
            let takes = capacity.fits(&used) && !self.declines(node);
            takes.then(|| {
                bidder::price(group, (&used, &capacity), 0) + fetching + pressure_price(pressure)
            })
        };
        let alive = self.alive();
        let from_me = alive.range(self.me..).chain(alive.range(..self.me));
        from_me.map(|node| (*node, least(node).unwrap_or(u64::MAX))).collect()
    }

    /// Whether ports, pools and the copies of other slots on a node leave it a place there.
    pub(super) fn bears(&self, node: &NodeId, slot: &SlotId, group: &GroupSpec) -> bool {
        let copies = self.state.claims_in(slot.job, &slot.group);
        let others = copies.filter(|(at, it)| *at == node && it.slot != *slot);
        let spec = self.state.spec_of(&slot.job);
        spec.is_some_and(|(_, spec)| {
            spec.most_per_node(group).is_none_or(|most| others.count() < most)
                && self.bound_on(node, (spec, group), Some(slot)) != Some(0)
        })
    }

    /// How many more copies they leave a place for, once a slot's is gone; `None` for any number.
    pub(super) fn bound_on(
        &self,
        node: &NodeId,
        (spec, group): (&JobSpec, &GroupSpec),
        without: Option<&SlotId>,
    ) -> Option<u64> {
        let (it, card) = (Footprint::of(spec, group), self.state.node(node)?);
        if it.is_plain() && !self.state.is_avoided(spec.known_as()) {
            return None;
        }
        let others =
            self.state.all_claims().filter(|(at, it)| *at == node && Some(&it.slot) != without);
        let others = others.filter_map(|(_, claim)| {
            let spec = self.state.spec(&claim.generation.spec)?;
            Some(Footprint::of(spec, spec.group(&claim.slot.group)?).with(&claim.items))
        });
        let others: Vec<_> = others.collect();
        let pools = card.offered();
        let ground = Ground { pools: &pools, claimed: others.iter().collect(), held: Vec::new() };
        ground.bound(&it).map(|(most, _)| most)
    }

    /// Whether it could run one if nothing else ran there.
    pub(super) fn could_run(&self, node: &NodeId, group: &GroupSpec) -> bool {
        let Some(card) = self.state.node(node).filter(|card| card.capacity.fits(&group.ask()))
        else {
            return false;
        };
        let pools = LazyCell::new(|| card.offered());
        let has = |(name, amount)| pools.get(&name).is_some_and(|it| it.size() >= amount);
        if !group.tasks.iter().flat_map(TaskSpec::takes).all(has) {
            return false;
        }
        if *node == self.me {
            return self.declines_all().is_none() && self.bidder.unfit(group).is_none();
        }
        let details = self.adverts.get(node).and_then(|it| it.details.as_deref());
        !card.cordoned
            && details.is_none_or(|it| Stock::platform_matches(it, group))
            && group.may_be_on(node, card)
            && (card.trusts_jobs || group.needs_trust().is_none())
    }

    /// Whether some node could run a slot at a generation if nothing else ran there.
    fn is_runnable(&self, slot: &SlotId, generation: &Generation) -> bool {
        let spec = self.state.spec(&generation.spec);
        let Some(group) = spec.and_then(|spec| spec.group(&slot.group)) else { return false };
        // Each node has its own, and knows itself whether it is to have one.
        spec.is_some_and(|spec| spec.global)
            || self.alive().iter().any(|node| self.could_run(node, group))
    }

    /// Whether somebody has room for the successor of a service's copy, once that is gone. What
    /// matters more than others may have theirs.
    pub(crate) fn has_successor(
        &self,
        holder: &NodeId,
        slot: &SlotId,
        (old, new): (&Generation, &Generation),
    ) -> bool {
        if self.lacks_placer(&slot.job).is_some() {
            return false;
        }
        let group = |it: &Generation| self.state.spec(&it.spec)?.group(&slot.group);
        let (Some(old), Some(next)) = (group(old), group(new)) else { return true };
        let left = self.free(holder).saturating_add(&old.ask());
        let is_there = left.fits(&next.ask())
            && self.could_run(holder, next)
            && self.bears(holder, slot, next);
        let priority = self.state.spec(&new.spec).map_or(0, |spec| spec.priority);
        let is_lesser = |it: &Claim| self.gives_way(it, priority, next).is_some();
        let makes_way = |node: &NodeId| {
            self.could_run(node, next)
                && !self.declines(node)
                && self.state.all_claims().any(|(at, it)| at == node && is_lesser(it))
                && self.bears(node, slot, next)
                && self.unclaimed(node, |it| it.slot == *slot || is_lesser(it)).fits(&next.ask())
        };
        is_there
            || self.alive().iter().any(|node| node != holder && self.would_take(node, slot, next))
            || self.alive().iter().any(makes_way)
    }

    /// The newest generation in place of one that does the same and is placed by other rules. Not
    /// where the original is to stay: it would yield to a later generation.
    pub(super) fn as_placed_now(&self, slot: &SlotId, at: Generation) -> Generation {
        let newest = || {
            let (newest, now) = self.state.spec_of(&slot.job).filter(|(it, _)| *it != at)?;
            let old = self.state.spec(&at.spec).filter(|it| it.heal != Some(Heal::Original))?;
            let is_other = !old.group(&slot.group)?.is_placed_like(now.group(&slot.group)?);
            (is_other && does_the_same(&self.state, &slot.group, &at, &newest)).then_some(newest)
        };
        newest().unwrap_or(at)
    }

    /// What an open slot of a service is to run: the last version before this one that some node
    /// could run, where none could run this and none ever did.
    pub(super) fn best_runnable(&self, job: &JobId, slot: &SlotId, at: Generation) -> Generation {
        let is_service = self.state.spec(&at.spec).is_some_and(|it| it.kind == JobKind::Service);
        let is_it = |ran: ClaimRank| does_the_same(&self.state, &slot.group, &ran.generation, &at);
        if !is_service || self.is_runnable(slot, &at) || self.state.ranks(slot).any(is_it) {
            return at;
        }
        let known =
            self.state.job(job).into_iter().flat_map(|intent| intent.generations.range(..at));
        let has_slot = |it: &&Generation| {
            let group = self.state.spec(&it.spec).and_then(|spec| spec.group(&slot.group));
            group.is_some_and(|group| slot.index <= group.count)
        };
        known.rev().filter(has_slot).find(|it| self.is_runnable(slot, it)).copied().unwrap_or(at)
    }

    /// What a node's claims leave of it, but for those that go: its advert may be older than the last of them.
    pub(super) fn unclaimed(&self, node: &NodeId, goes: impl Fn(&Claim) -> bool) -> Resources {
        let claims = self.state.all_claims().filter(|(at, it)| *at == node && !goes(it));
        let groups = claims
            .filter_map(|(_, it)| self.state.spec(&it.generation.spec)?.group(&it.slot.group));
        let capacity = self.state.node(node).map(|card| card.capacity).unwrap_or_default();
        groups.fold(capacity, |left, group| left.saturating_sub(&group.ask()))
    }

    /// What is free on a node, as it last said.
    pub(super) fn free(&self, node: &NodeId) -> Resources {
        if *node == self.me {
            return self.bidder.ledger.free();
        }
        self.adverts.get(node).map(|advert| advert.free).unwrap_or_default()
    }
}
