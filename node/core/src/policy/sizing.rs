//! Whether tasks fit into the memory that a node really has left. A replacement counts with what its
//! original used.

use std::collections::BTreeMap;

use gossip_core::id::{JobId, NodeId};
use gossip_core::market::{Call, Decline};
use gossip_core::resources::show_bytes;
use gossip_core::slot::{ClaimRank, SlotId};
use gossip_core::spec::{GroupSpec, JobSpec};

use crate::cluster::Cluster;
use crate::view::View;
use crate::worker::memory::{self, Demand};

/// Smaller differences in size decide nothing.
const STEP_BYTES: u64 = 32 << 20;

/// How many of some slots this node can take.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Fit {
    count: usize,
    /// Set for replacements that are larger than their reservation.
    size: Option<u64>,
}

/// The memory that the next task of a slot will need.
pub(crate) fn size(view: View<'_>, slot: &SlotId, group: &GroupSpec) -> u64 {
    let own = view.bidding.memory().used_by(&view.bidding.bidder().ledger, slot);
    own.max(memory::used_elsewhere(view.cluster, slot)).unwrap_or(0).max(group.ask().memory_bytes)
}

/// What a node has left, as far as this node knows. `None` if only reservations limit that.
pub(crate) fn headroom(view: View<'_>, node: &NodeId) -> Option<u64> {
    match *node == view.cluster.me() {
        true => view.bidding.memory_headroom(),
        false => view.cluster.advert_of(node)?.details.as_ref()?.memory_headroom,
    }
}

/// Leaves the smallest of these slots. A bid is sized by the largest slot of its call, and one replica
/// that had leaked must not keep the others waiting.
pub(crate) fn keep_smallest(
    cluster: &Cluster,
    job: JobId,
    group: &GroupSpec,
    indices: &mut Vec<u32>,
) {
    let claims = cluster.state().claims_in(job, &group.name);
    let sizes: BTreeMap<_, _> = claims
        .filter_map(|(_, claim)| {
            Some((claim.slot.index, memory::used_elsewhere(cluster, &claim.slot)?))
        })
        .collect();
    let reserved = group.ask().memory_bytes;
    let size = |index: &u32| sizes.get(index).copied().unwrap_or(reserved);
    let smallest = indices.iter().map(size).min().unwrap_or(0);
    indices.retain(|index| size(index) - smallest <= smallest / 4 + STEP_BYTES);
}

/// What this node adds to its bids for its conditions, and for the memory used beyond reservations.
pub(crate) fn surcharge(view: View<'_>, group: Option<&GroupSpec>) -> u64 {
    let ledger = &view.bidding.bidder().ledger;
    let excess = view.bidding.memory().excess(ledger) / STEP_BYTES * STEP_BYTES;
    let load = (excess * 1000)
        .checked_div(ledger.capacity().memory_bytes)
        .filter(|_| group.is_some_and(|group| !group.packs));
    load.unwrap_or(0) + view.cluster.fitness_price(&view.cluster.me())
}

/// Leaves in a call as many open slots as fit. Returns their measured size.
pub(crate) fn narrow(
    view: View<'_>,
    call: &mut Call,
    spec: &JobSpec,
    held: &[(u32, ClaimRank)],
) -> Result<Option<u64>, Decline> {
    let Some(group) = spec.group(&call.group) else { return Ok(None) };
    let is_held = |index: u32| held.iter().any(|(own, _)| *own == index);
    let Fit { count, size } =
        fit(view, call.job, group, |index| call.indices.contains(&index) && !is_held(index))?;
    if count < call.indices.len() {
        call.indices.retain(|index| !is_held(*index));
        call.indices.truncate(count);
    }
    Ok(size)
}

/// The ledger declines by itself what exceeds the unreserved memory.
pub(crate) fn fit(
    view: View<'_>,
    job: JobId,
    group: &GroupSpec,
    is_open: impl Fn(u32) -> bool,
) -> Result<Fit, Decline> {
    let (state, ledger) = (view.cluster.state(), &view.bidding.bidder().ledger);
    let reserved = group.ask().memory_bytes;
    let originals =
        state.claims_in(job, &group.name).filter(|(_, claim)| is_open(claim.slot.index));
    let size =
        originals.filter_map(|(_, claim)| memory::used_elsewhere(view.cluster, &claim.slot)).max();
    let size = size.filter(|size| *size > reserved);
    let demand = if size.is_some() { Demand::Measured } else { Demand::Reserved };
    let (needed, left) = (size.unwrap_or(reserved), view.bidding.memory().headroom(ledger, demand));
    let count = left.checked_div(needed).unwrap_or(u64::MAX);
    if count >= ledger.room(&group.ask(), &group.gpus(), u32::MAX).into() {
        return Ok(Fit { count: usize::MAX, size });
    }
    // A replica that an update has stopped gets its reservation back, whatever its neighbours use.
    let ran_here = |index: &u32| {
        let slot = SlotId { job, group: group.name.clone(), index: *index };
        is_open(*index)
            && state.outcomes(&slot).last().is_some_and(|(last, _)| last.node == view.cluster.me())
    };
    let is_update =
        size.is_none() && state.spec_of(&job).is_some_and(|(newest, _)| newest.counter > 1);
    let successors = if is_update { group.indices().filter(ran_here).count() } else { 0 };
    match usize::try_from(count).unwrap_or(usize::MAX).max(successors) {
        0 => {
            let what =
                if size.is_some() { "the task that it replaces used" } else { "it reserves" };
            let [needed, left] = [needed, left >> 20 << 20].map(show_bytes);
            Err(Decline::Full {
                lacks: format!("{what} {needed} of memory, and only {left} is not in use"),
            })
        }
        count => Ok(Fit { count, size }),
    }
}
