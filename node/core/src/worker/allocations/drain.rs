//! What becomes of the work of a node that is drained.
//!
//! ```text
//! copies of services ──▶ stop in their turn, once another node has room; at the deadline all do
//! a sole replica ─────▶ is replaced first, if it may run twice, and yields once that one is ready
//! tasks of batches ────▶ end by themselves, or at the deadline and run anew elsewhere
//! what keeps files here stays, unless those may be left behind; so does a service that runs once
//! ```
//!
//! Turns follow from the state, as those of an update do, so nodes that are drained together share
//! them. Must never, before the deadline, stop a copy that is ready while as many are not as its
//! updates allow.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use gossip_core::fact::{Claim, ClaimState, Emptied};
use gossip_core::id::NodeId;
use gossip_core::moment::Moment;
use gossip_core::resources::Resources;
use gossip_core::slot::SlotId;
use gossip_core::spec::{GroupSpec, JobKind, JobSpec};

use super::{Allocations, AllocationsContext};
use crate::cluster::Cluster;
use crate::effect::Now;
use crate::outbox::Outbox;
use crate::policy::volumes::host_paths;
use crate::policy::{budgets, feasibility, network, once, placer, replacement, volumes};
use crate::view::View;
use crate::worker::allocation::{Allocation, Cause};

/// How this node is being emptied, by the clock of this start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Emptying {
    pub(super) since: Moment,
    /// When what is left is stopped.
    until: Moment,
    leaves_files: bool,
}

impl Emptying {
    pub(super) fn new(now: Now, said: Emptied) -> Self {
        let left = Duration::from_millis(said.until.0.saturating_sub(now.wall.0).min(LATEST_MS));
        Self { since: now.moment, until: now.moment + left, leaves_files: said.leaves_files }
    }
}

/// The longest that anything may go on: a year.
const LATEST_MS: u64 = 366 * 24 * 3600 * 1000;

impl Allocations {
    /// Stops what is to go by now.
    pub(crate) fn empty(&mut self, cx: &mut AllocationsContext<'_>, now: Now, out: &mut Outbox) {
        let Some(emptying) = self.unfinished(cx.cluster) else { return };
        let (mut turns, mut promised) = (BTreeMap::new(), self.under_way(cx.view(self)));
        // Others may need what is on each node.
        let goes_last =
            |(spec, group): (&JobSpec, &GroupSpec)| spec.global || group.joins().is_some();
        let is_last = self
            .leaving(cx.cluster, emptying)
            .all(|it| service_of(cx.cluster, &it.id.slot).is_some_and(goes_last));
        let mut has_turn = |it: &Allocation| {
            let slot = &it.id.slot;
            let Some((spec, group)) = service_of(cx.cluster, slot) else { return false };
            if spec.global {
                return is_last;
            }
            if is_replaced_first(cx.cluster, &cx.cluster.me(), &it.claim)
                || !budgets::allows(cx.cluster, slot)
            {
                return false;
            }
            let turns = turns.entry((slot.job, slot.group.clone()));
            let turns = turns.or_insert_with(|| turns_to_leave(cx.view(self), slot, spec, group));
            let next = turns.contains(&slot.index).then(|| next_in(cx.cluster, slot));
            let Some(group) = next.flatten() else { return false };
            let goes = has_taker(cx.view(self), slot, group, &promised);
            if goes {
                promised = promised.saturating_add(&group.ask());
            }
            goes
        };
        let going = self
            .leaving(cx.cluster, emptying)
            .filter(|it| emptying.until <= now.moment || has_turn(it));
        for id in going.map(|it| it.id.clone()).collect::<Vec<_>>() {
            self.stop_in_turn(cx, now, &id, Cause::Leaving, out);
        }
    }

    /// When all that is left is stopped.
    pub(super) fn emptied_by(&self, cluster: &Cluster) -> Option<Moment> {
        self.unfinished(cluster).map(|it| it.until)
    }

    fn unfinished(&self, cluster: &Cluster) -> Option<Emptying> {
        self.emptying.filter(|it| self.leaving(cluster, *it).next().is_some())
    }

    /// Whether a copy is past the deadline by which this node is to be empty.
    pub(super) fn is_to_go(&self, cluster: &Cluster, now: Moment, it: &Allocation) -> bool {
        let emptying = self.emptying.filter(|emptying| self.may_go(cluster, *emptying, it));
        emptying.is_some_and(|emptying| emptying.until <= now)
    }

    /// Whether the drain of this node will stop the replica.
    pub(super) fn is_draining(&self, cluster: &Cluster, it: &Allocation) -> bool {
        self.emptying.is_some_and(|emptying| self.may_go(cluster, emptying, it))
    }

    fn leaving(&self, cluster: &Cluster, emptying: Emptying) -> impl Iterator<Item = &Allocation> {
        self.by_id
            .values()
            .filter(move |it| it.stop.is_none() && self.may_go(cluster, emptying, it))
    }

    fn may_go(&self, cluster: &Cluster, emptying: Emptying, it: &Allocation) -> bool {
        emptying.leaves_files
            || !(self.keeps_files(cluster, it) || is_irreplaceable(cluster, &it.claim))
    }

    /// What copies ask for that leave this node, or have left it and run nowhere yet: adverts may show
    /// their room as free still. What fits nowhere is on no way.
    fn under_way(&self, view: View<'_>) -> Resources {
        let has_left = |slot: &SlotId| {
            let was_here = || {
                view.cluster
                    .state()
                    .outcomes(slot)
                    .last()
                    .is_some_and(|(it, _)| it.node == view.cluster.me())
            };
            let claims = || view.cluster.state().claims(slot);
            match self.of_slot(slot).next() {
                Some(it) => it.stop.is_some(),
                None if claims().any(|(node, _)| *node == view.cluster.me()) => true,
                None => claims().all(|(_, it)| it.state == ClaimState::Starting) && was_here(),
            }
        };
        let moving = view.cluster.state().services().filter(|(_, spec)| !spec.global);
        let slots = moving.flat_map(|(job, spec)| spec.slots(job)).filter(has_left);
        let asks = slots.filter_map(|slot| {
            let group = next_in(view.cluster, &slot)?;
            let is_claimed = view.cluster.state().claims(&slot).next().is_some();
            (is_claimed || has_taker(view, &slot, group, &Resources::default()))
                .then(|| group.ask())
        });
        asks.fold(Resources::default(), |sum, ask| sum.saturating_add(&ask))
    }

    /// Starts or cancels the drain according to this node's card.
    pub(crate) fn apply_card(&mut self, cluster: &Cluster, now: Now) {
        let since = self.emptying.map_or(now.moment, |emptying| emptying.since);
        self.emptying =
            cluster.card().emptied.map(|said| Emptying { since, ..Emptying::new(now, said) });
    }
}

/// Why a service's copy is still on a node that is drained, for people.
pub(crate) fn lingers(view: View<'_>, node: &NodeId, claim: &Claim) -> Option<&'static str> {
    let group =
        is_to_leave(view.cluster, node, claim).then(|| next_in(view.cluster, &claim.slot))??;
    Some(
        match group.joins().is_some() || has_taker(view, &claim.slot, group, &Resources::default())
        {
            true if !budgets::allows(view.cluster, &claim.slot) => {
                "node is draining: stays until its disruption budget allows it to move or the deadline passes"
            }
            true => "node is draining: moves in its turn or at the deadline",
            false if host_paths::home(view.cluster, &claim.slot) == Some(*node) => {
                "node is draining: mounts a path of this node, and stops at the deadline"
            }
            false => {
                "node is draining: stays until another node has capacity or the deadline passes"
            }
        },
    )
}

/// The same of any node's copy, by that node's card.
pub(crate) fn is_to_leave(cluster: &Cluster, node: &NodeId, claim: &Claim) -> bool {
    let emptied = cluster.state().node(node).and_then(|card| card.emptied);
    let is_held = |(spec, _)| network::home_of_joined(cluster, &claim.slot, spec) == Some(*node);
    let has_files = || {
        volumes::keeps(cluster, &claim.slot, &claim.generation)
            || service_of(cluster, &claim.slot).is_some_and(is_held)
    };
    emptied.is_some_and(|it| it.leaves_files || !(has_files() || is_irreplaceable(cluster, claim)))
}

fn is_irreplaceable(cluster: &Cluster, claim: &Claim) -> bool {
    cluster.state().spec(&claim.generation.spec).is_some_and(once::is_irreplaceable)
}

/// Whether a replica on a draining node serves until its replacement is ready.
pub(crate) fn is_replaced_first(cluster: &Cluster, node: &NodeId, claim: &Claim) -> bool {
    is_to_leave(cluster, node, claim)
        && service_of(cluster, &claim.slot).is_some_and(|(spec, group)| {
            group.count == 1
                && spec.may_run_twice()
                && !spec.is_declared_once()
                && replacement::may_overlap(cluster, spec, claim)
        })
}

/// The replicas of a slot on reachable nodes.
fn replicas<'a>(
    cluster: &'a Cluster,
    slot: &SlotId,
) -> impl Iterator<Item = (&'a NodeId, &'a Claim)> {
    cluster.state().claims(slot).filter(|(node, claim)| !cluster.is_claim_lost(node, claim))
}

/// Whether a slot has only replicas that wait for their replacement.
pub(crate) fn awaits_replacement(view: View<'_>, slot: &SlotId) -> bool {
    let me = view.cluster.me();
    let own = view.allocations.of_slot(slot).map(|it| (&me, &it.claim));
    replicas(view.cluster, slot)
        .chain(own)
        .all(|(node, claim)| is_replaced_first(view.cluster, node, claim))
}

pub(crate) fn can_be_replaced(view: View<'_>, slot: &SlotId) -> bool {
    next_in(view.cluster, slot)
        .is_some_and(|group| has_taker(view, slot, group, &Resources::default()))
}

/// Whether a replica of this slot that starts now replaces one that still serves.
pub(super) fn is_replacing(cluster: &Cluster, slot: &SlotId) -> bool {
    replicas(cluster, slot).any(|(node, claim)| is_replaced_first(cluster, node, claim))
}

fn service_of<'a>(cluster: &'a Cluster, slot: &SlotId) -> Option<(&'a JobSpec, &'a GroupSpec)> {
    let (_, spec) =
        cluster.state().spec_of(&slot.job).filter(|(_, it)| it.kind == JobKind::Service)?;
    Some((spec, spec.group(&slot.group)?))
}

/// What a service's slot is placed as once its copy has left: the newest version, for one that is
/// down has the next turn, unless the update is held.
fn next_in<'a>(cluster: &'a Cluster, slot: &SlotId) -> Option<&'a GroupSpec> {
    let (spec, newest) = service_of(cluster, slot)?;
    let held = spec.update.canaries.and_then(|_| {
        let generation = feasibility::as_placed_now(
            cluster,
            slot,
            replacement::roll(cluster, &slot.job)?.generation(slot),
        );
        cluster.state().spec(&generation.spec)?.group(&slot.group)
    });
    held.or(Some(newest))
}

/// What shares a network has none: it goes when the other one has gone.
fn has_taker(view: View<'_>, slot: &SlotId, group: &GroupSpec, beside: &Resources) -> bool {
    let all = beside.saturating_add(&group.ask());
    let takes = |node: &NodeId| {
        feasibility::free(view, node).fits(&all)
            && feasibility::would_take(view, node, slot, group)
            && feasibility::unclaimed(view.cluster, node, |_| false).fits(&all)
    };
    group.joins().is_none()
        && placer::lacks_placer(view.cluster, &slot.job).is_none()
        && view.cluster.alive().iter().any(takes)
}

/// The indices of that slot's group whose copies may stop now: those that are down anyway or about
/// to be for an update, and then the lowest.
fn turns_to_leave(view: View<'_>, of: &SlotId, spec: &JobSpec, group: &GroupSpec) -> BTreeSet<u32> {
    let claims = view.cluster.state().claims_in(of.job, &of.group);
    let (mut down, mut leaving) = (BTreeSet::from_iter(group.indices()), BTreeSet::new());
    let roll = replacement::roll(view.cluster, &of.job);
    let serves = |(node, claim): &(&NodeId, &Claim)| {
        claim.is_ready()
            && !view.cluster.is_lost(node)
            && !roll
                .as_ref()
                .is_some_and(|roll| replacement::is_to_make_way(view, node, claim, roll))
    };
    for (node, claim) in claims.filter(serves) {
        down.remove(&claim.slot.index);
        leaving.extend(is_to_leave(view.cluster, node, claim).then_some(claim.slot.index));
    }
    let (_, most) = spec.update.surge_and_unavailable();
    let turns = (most.max(1) as usize).saturating_sub(down.len());
    down.extend(leaving.into_iter().take(turns));
    down
}
