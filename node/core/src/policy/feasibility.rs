//! Who could run a copy of a group, as far as can be seen from here.
//!
//! Asked before a copy that works is given up: for one on another node, or for its successor in an
//! update. Only a bid is sure, and the old copy has to go before there is one.

use std::time::Duration;

use gossip_core::fact::{Claim, TaskEnd};
use gossip_core::id::{JobId, NodeId};
use gossip_core::resources::Resources;
use gossip_core::slot::{ClaimRank, Generation, SlotId};
use gossip_core::spec::{GroupSpec, Heal, JobKind, JobSpec};

use super::rollout::does_the_same;
use super::{eligibility, placer, priority, sizing, volumes};
use crate::cluster::Cluster;
use crate::view::View;
use crate::worker::bidder;
use crate::worker::footprint::{Footprint, Ground};
use crate::worker::stock::{Stock, pressure_price};

/// How often it is looked whether there is somebody by now.
pub(crate) const LOOK_EVERY: Duration = Duration::from_secs(5);

/// Whether a cordoned node leaves a copy to others when its successor's turn comes: not with
/// files that nobody else has, nor where nobody would take it.
pub(crate) fn is_left(view: View<'_>, by: &NodeId, slot: &SlotId, generation: &Generation) -> bool {
    let newest =
        view.cluster.state().spec_of(&slot.job).and_then(|(_, spec)| spec.group(&slot.group));
    // What shares a network runs where that is, and nowhere else.
    let may_go = |group: &&GroupSpec| {
        group.joins().is_none() && !volumes::keeps(view.cluster, slot, generation)
    };
    let Some(group) = newest.filter(may_go) else { return false };
    view.cluster.alive().iter().any(|node| node != by && would_take(view, node, slot, group))
}

/// Who gave a slot back, the last one last.
pub(crate) fn givers(cluster: &Cluster, slot: &SlotId, generation: &Generation) -> Vec<NodeId> {
    let ends = cluster.state().outcomes(slot).filter(|(rank, _)| rank.generation == *generation);
    let given = ends.filter(|(_, it)| matches!(it.end, TaskEnd::GivenBack { .. }));
    given.map(|(rank, _)| rank.node).collect()
}

/// Of those with room for a slot that is rescheduled, the one that had it longest ago, or never.
pub(crate) fn untried(view: View<'_>, slot: &SlotId, generation: &Generation) -> Option<NodeId> {
    view.cluster.state().spec_of(&slot.job)?.1.reschedules?;
    let by = Some(givers(view.cluster, slot, generation)).filter(|by| !by.is_empty())?;
    let group = view.cluster.state().spec(&generation.spec)?.group(&slot.group)?;
    let takers = least_prices(view, group)
        .into_iter()
        .filter(|(node, _)| would_take(view, node, slot, group));
    let best = takers.min_by_key(|(node, price)| (by.iter().rposition(|it| it == node), *price));
    best.map(|(node, _)| node)
}

/// Whether a node would take a copy of a group beside what it has.
pub(crate) fn would_take(view: View<'_>, node: &NodeId, slot: &SlotId, group: &GroupSpec) -> bool {
    let is_bidding =
        *node == view.cluster.me() || view.cluster.adverts().get(node).is_some_and(|it| it.bidding);
    is_bidding
        && free(view, node).fits(&group.ask())
        && sizing::headroom(view, node).unwrap_or(free(view, node).memory_bytes)
            >= sizing::size(view, slot, group)
        && could_run(view, node, group)
        && bears(view.cluster, node, slot, group)
        && volumes::required_home(view.cluster, slot).is_none_or(|home| home == *node)
        && !volumes::sibling_writers(view.cluster, slot).contains(node)
        && view
            .cluster
            .state()
            .spec_of(&slot.job)
            .is_none_or(|(_, spec)| super::affinity::obstacle(view, node, spec, slot).is_none())
}

/// All who live, with the least that each would take for a job's first copy. The order is this
/// node's own, and stays: so it asks the same again, and others ask others.
pub(crate) fn least_prices(view: View<'_>, group: &GroupSpec) -> Vec<(NodeId, u64)> {
    let least = |node: &NodeId| {
        let (capacity, ask) = (view.cluster.state().node(node)?.capacity, group.ask());
        let details = view.cluster.adverts().get(node).map(|it| it.details.as_deref());
        let (fetching, pressure) = match details {
            _ if !could_run(view, node, group) => return None,
            _ if *node == view.cluster.me() => {
                (view.bidding.bidder().stock.price(group), view.bidding.bidder().stock.pressure)
            }
            Some(details) => {
                details.map_or((0, None), |it| (Stock::price_by(it, group), it.pressure))
            }
            None => return Some(0),
        };
        let used = capacity.saturating_sub(&free(view, node)).saturating_add(&ask);
        let takes = capacity.fits(&used) && !view.cluster.declines(node);
        takes.then(|| {
            bidder::price(group, (&used, &capacity), 0)
                + fetching
                + pressure_price(pressure)
                + view.cluster.fitness_price(node)
                + bidder::preference_price(group, node)
        })
    };
    let alive = view.cluster.alive();
    let from_me = alive.range(view.cluster.me()..).chain(alive.range(..view.cluster.me()));
    from_me.map(|node| (*node, least(node).unwrap_or(u64::MAX))).collect()
}

/// Whether ports, pools and the copies of other slots on a node leave it a place there.
pub(super) fn bears(cluster: &Cluster, node: &NodeId, slot: &SlotId, group: &GroupSpec) -> bool {
    let copies = cluster.state().claims_in(slot.job, &slot.group);
    let others = copies.filter(|(at, it)| *at == node && it.slot != *slot);
    let spec = cluster.state().spec_of(&slot.job);
    spec.is_some_and(|(_, spec)| {
        spec.most_per_node(group).is_none_or(|most| others.count() < most)
            && bound_on(cluster, node, (spec, group), Some(slot)) != Some(0)
    })
}

/// How many more copies they leave a place for, once a slot's is gone; `None` for any number.
pub(crate) fn bound_on(
    cluster: &Cluster,
    node: &NodeId,
    (spec, group): (&JobSpec, &GroupSpec),
    without: Option<&SlotId>,
) -> Option<u64> {
    let (it, card) = (Footprint::of(spec, group), cluster.state().node(node)?);
    if it.is_plain() && !cluster.state().is_avoided(spec.known_as()) {
        return None;
    }
    let others = footprints_on(cluster, node, without);
    let pools = card.offered();
    let ground = Ground { pools: &pools, claimed: others.iter().collect(), held: Vec::new() };
    ground.bound(&it).map(|(most, _)| most)
}

pub(crate) fn footprints_on(
    cluster: &Cluster,
    node: &NodeId,
    without: Option<&SlotId>,
) -> Vec<Footprint> {
    let others =
        cluster.state().all_claims().filter(|(at, it)| *at == node && Some(&it.slot) != without);
    let others = others.filter_map(|(_, claim)| {
        let spec = cluster.state().spec(&claim.generation.spec)?;
        Some(Footprint::of(spec, spec.group(&claim.slot.group)?).with(&claim.items))
    });
    others.collect()
}

/// Whether it could run one if nothing else ran there.
pub(crate) fn could_run(view: View<'_>, node: &NodeId, group: &GroupSpec) -> bool {
    let accepts_work = match *node == view.cluster.me() {
        true => view.cluster.declines_all().is_none(),
        false => view.cluster.state().node(node).is_some_and(|card| !card.cordoned),
    };
    accepts_work && eligibility::is_eligible(view, node, group)
}

/// Whether some node could run a slot at a generation if nothing else ran there.
fn is_runnable(view: View<'_>, slot: &SlotId, generation: &Generation) -> bool {
    let spec = view.cluster.state().spec(&generation.spec);
    let Some(group) = spec.and_then(|spec| spec.group(&slot.group)) else { return false };
    // Each node has its own, and knows itself whether it is to have one.
    spec.is_some_and(|spec| spec.global)
        || view.cluster.alive().iter().any(|node| could_run(view, node, group))
}

/// Whether somebody has room for the successor of a service's copy, once that is gone. What
/// matters more than others may have theirs.
pub(crate) fn has_successor(
    view: View<'_>,
    holder: &NodeId,
    slot: &SlotId,
    (old, new): (&Generation, &Generation),
) -> bool {
    if placer::update_blocker(view.cluster, &slot.job).is_some() {
        return false;
    }
    let group = |it: &Generation| view.cluster.state().spec(&it.spec)?.group(&slot.group);
    let (Some(old), Some(next)) = (group(old), group(new)) else { return true };
    let left = free(view, holder).saturating_add(&old.ask());
    let is_there = left.fits(&next.ask())
        && could_run(view, holder, next)
        && bears(view.cluster, holder, slot, next);
    // A replica that waits for its node takes no other node and preempts nothing.
    if let Some(home) = volumes::required_home(view.cluster, slot) {
        let can_follow = || {
            !(old.writes_host_paths() && next.writes_host_paths())
                && view.cluster.state().spec(&new.spec).is_some_and(|spec| !spec.global)
                && !view.cluster.is_lost(&home)
                && would_take(view, &home, slot, next)
        };
        return volumes::unavailable(view.cluster, slot).is_none()
            && if home == *holder { is_there } else { can_follow() };
    }
    let is_global = view.cluster.state().spec(&new.spec).is_some_and(|spec| spec.global);
    if !is_global && volumes::successor_stays(view.cluster, holder, slot, (old, next)) {
        return is_there;
    }
    let spec = view.cluster.state().spec(&new.spec);
    let is_lesser = |it: &Claim| {
        spec.is_some_and(|spec| priority::gives_way(view.cluster, it, spec, next).is_some())
    };
    let makes_way = |node: &NodeId| {
        could_run(view, node, next)
            && !view.cluster.declines(node)
            && view.cluster.state().all_claims().any(|(at, it)| at == node && is_lesser(it))
            && bears(view.cluster, node, slot, next)
            && unclaimed(view.cluster, node, |it| it.slot == *slot || is_lesser(it))
                .fits(&next.ask())
    };
    is_there
        || view
            .cluster
            .alive()
            .iter()
            .any(|node| node != holder && would_take(view, node, slot, next))
        || view.cluster.alive().iter().any(makes_way)
}

/// The newest generation in place of one that does the same and is placed by other rules. Not
/// where the original is to stay: it would yield to a later generation.
pub(crate) fn as_placed_now(cluster: &Cluster, slot: &SlotId, at: Generation) -> Generation {
    let newest = || {
        let (newest, now) = cluster.state().spec_of(&slot.job).filter(|(it, _)| *it != at)?;
        let old = cluster.state().spec(&at.spec)?;
        let (before, after) = (old.group(&slot.group)?, now.group(&slot.group)?);
        let may_return =
            cluster.state().claims(slot).any(|(node, claim)| cluster.is_claim_lost(node, claim));
        // A changed limit per node may be what lets a stateless replica run at all.
        let keeps_original = old.heal == Some(Heal::Original)
            && (before.keeps_files() || (may_return && before.max_per_node == after.max_per_node));
        let is_other = !keeps_original && !before.is_placed_like(after);
        (is_other && does_the_same(cluster.state(), &slot.group, &at, &newest)).then_some(newest)
    };
    newest().unwrap_or(at)
}

/// What an open slot of a service is to run: the last version before this one that some node
/// could run, where none could run this and none ever did.
pub(crate) fn best_runnable(
    view: View<'_>,
    job: &JobId,
    slot: &SlotId,
    at: Generation,
) -> Generation {
    let known =
        view.cluster.state().job(job).into_iter().flat_map(|intent| intent.generations.range(..at));
    // This runs for every open slot, and asking the nodes is the costly part.
    if known.clone().next().is_none() {
        return at;
    }
    let is_service =
        view.cluster.state().spec(&at.spec).is_some_and(|it| it.kind == JobKind::Service);
    let is_it =
        |ran: ClaimRank| does_the_same(view.cluster.state(), &slot.group, &ran.generation, &at);
    if !is_service || is_runnable(view, slot, &at) || view.cluster.state().ranks(slot).any(is_it) {
        return at;
    }
    let has_slot = |it: &&Generation| {
        let group = view.cluster.state().spec(&it.spec).and_then(|spec| spec.group(&slot.group));
        group.is_some_and(|group| group.has_index(slot.index))
    };
    known.rev().filter(has_slot).find(|it| is_runnable(view, slot, it)).copied().unwrap_or(at)
}

/// What a node's claims leave of it, but for those that go: its advert may be older than the last of them.
pub(crate) fn unclaimed(
    cluster: &Cluster,
    node: &NodeId,
    goes: impl Fn(&Claim) -> bool,
) -> Resources {
    let claims = cluster.state().all_claims().filter(|(at, it)| *at == node && !goes(it));
    let groups = claims
        .filter_map(|(_, it)| cluster.state().spec(&it.generation.spec)?.group(&it.slot.group));
    let capacity = cluster.state().node(node).map(|card| card.capacity).unwrap_or_default();
    groups.fold(capacity, |left, group| left.saturating_sub(&group.ask()))
}

/// What is free on a node, as it last said.
pub(crate) fn free(view: View<'_>, node: &NodeId) -> Resources {
    if *node == view.cluster.me() {
        return view.bidding.bidder().ledger.free();
    }
    view.cluster.adverts().get(node).map(|advert| advert.free).unwrap_or_default()
}
