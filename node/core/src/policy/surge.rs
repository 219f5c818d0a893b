//! Surge replicas, which let a `start-first` update proceed when no other node can run the successor.
//!
//! A node has at most one claim for a slot. So it runs the new version in a slot beyond the service's
//! count, which serves while the real slot is replaced:
//!
//! ```text
//! web.1 (old) ─▶ + web.2 (new) ─▶ web.2 ─▶ + web.1 (new) ─▶ web.1
//! ```
//!
//! Slot `last + N` stands in for slot `N`, where `last` is the highest slot of its own generation.

use gossip_core::fact::Claim;
use gossip_core::id::NodeId;
use gossip_core::slot::SlotId;
use gossip_core::spec::COUNT_MAX;
use gossip_core::state::State;

use super::rollout::{Roll, does_the_same};
use super::{feasibility, replacement};
use crate::cluster::Cluster;
use crate::view::View;

/// The slot for which a claim stands in, if it is a surge replica.
pub(crate) fn stands_in_for(state: &State, claim: &Claim) -> Option<SlotId> {
    let spec = state.spec(&claim.generation.spec).filter(|spec| spec.update.starts_first)?;
    let index = claim.slot.index.checked_sub(spec.group(&claim.slot.group)?.last_index())?;
    let target = SlotId { index, ..claim.slot.clone() };
    let is_wanted = |slot| state.is_wanted(slot, &claim.generation);
    (is_wanted(&target) && !is_wanted(&claim.slot)).then_some(target)
}

/// Where a surge replica for this slot runs.
pub(crate) fn slot_for(state: &State, slot: &SlotId) -> Option<SlotId> {
    let (_, spec) = state.spec_of(&slot.job).filter(|(_, spec)| spec.update.starts_first)?;
    let index = slot.index + spec.group(&slot.group)?.last_index();
    (index <= COUNT_MAX).then(|| SlotId { index, ..slot.clone() })
}

/// The surge replica of a slot, on a reachable node.
pub(crate) fn of<'a>(
    state: &'a State,
    slot: &SlotId,
    is_lost: impl Fn(&NodeId) -> bool,
) -> Option<(&'a NodeId, &'a Claim)> {
    let surge = slot_for(state, slot)?;
    let mut claims = state.claims(&surge);
    claims
        .find(|(node, claim)| !is_lost(node) && stands_in_for(state, claim).as_ref() == Some(slot))
}

/// Whether the newest version serves in place of this slot, so that its old replica may stop.
pub(crate) fn covers(cluster: &Cluster, slot: &SlotId, roll: &Roll) -> bool {
    of(cluster.state(), slot, |node| cluster.is_lost(node)).is_some_and(|(_, claim)| {
        claim.is_ready()
            && does_the_same(cluster.state(), &slot.group, &claim.generation, &roll.newest())
    })
}

/// Whether this claim is a surge replica that serves alone, or prepares to.
pub(crate) fn is_needed(cluster: &Cluster, claim: &Claim, roll: &Roll) -> bool {
    let state = cluster.state();
    let Some(target) = stands_in_for(state, claim) else { return false };
    let ready = state
        .claims(&target)
        .filter(|(node, real)| !cluster.is_claim_lost(node, real) && real.is_ready());
    match ready.map(|(_, real)| real.generation).max() {
        None => claim.is_ready(),
        Some(serving) => {
            let is_new =
                |generation| does_the_same(state, &target.group, generation, &roll.newest());
            serving < roll.generation(&target) && !is_new(&serving) && is_new(&claim.generation)
        }
    }
}

/// Whether this node should start a surge replica for one of its claims.
pub(crate) fn is_due(view: View<'_>, claim: &Claim, roll: &Roll) -> bool {
    let (cluster, slot, me) = (view.cluster, &claim.slot, view.cluster.me());
    let group = |spec| cluster.state().spec(spec)?.group(&slot.group);
    let newest = roll.newest();
    let (Some(old), Some(new)) = (group(&claim.generation.spec), group(&newest.spec)) else {
        return false;
    };
    let is_elsewhere = |node: &NodeId| {
        *node != me
            && feasibility::could_run(view, node, new)
            && feasibility::bears(cluster, node, slot, new)
    };
    let free = feasibility::free(view, &me);
    claim.generation < roll.generation(slot)
        && replacement::serves_on(cluster, claim)
        && !roll.goes_first(slot)
        && feasibility::could_run(view, &me, new)
        && free.saturating_add(&old.ask()).fits(&new.ask().times(2))
        && !cluster.alive().iter().any(is_elsewhere)
}
