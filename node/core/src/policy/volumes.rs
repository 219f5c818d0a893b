//! A copy that keeps files on its node is started there again.
//!
//! What the last copy of a slot left in its volumes only the node that ran it has. Where that
//! one bids, the slot is its own, whatever others would take for it. A replica that was stopped
//! for an update or by the user waits for that node, even if it has no capacity.
//!
//! Any other job that names a volume is drawn to where that is by the prices: a backup, the next run
//! of a schedule, a service that was stopped and is run anew.

use gossip_core::fact::TaskEnd;
use gossip_core::id::NodeId;
use gossip_core::slot::{Generation, SlotId};
use gossip_core::spec::{GroupSpec, JobKind};

use super::{feasibility, network};
use crate::cluster::Cluster;
use crate::worker::allocation::Allocation;

pub(crate) fn keeps(cluster: &Cluster, slot: &SlotId, generation: &Generation) -> bool {
    let group = cluster.state().spec(&generation.spec).and_then(|spec| spec.group(&slot.group));
    group.is_some_and(GroupSpec::keeps_files)
}

pub(crate) fn written_by<'a>(
    cluster: &'a Cluster,
    it: &Allocation,
) -> impl Iterator<Item = &'a str> + use<'a> {
    let group =
        cluster.state().spec(&it.generation.spec).and_then(|spec| spec.group(&it.id.slot.group));
    let all = group.into_iter().flat_map(GroupSpec::volumes);
    all.filter_map(|(name, is_written)| is_written.then_some(name))
}

/// The node that stopped a service's copy for an update, has its files, and is not lost: it is
/// waited for while it is slow to answer or takes no work.
pub(crate) fn awaited_home(cluster: &Cluster, slot: &SlotId) -> Option<NodeId> {
    let (_, spec) = cluster.state().spec_of(&slot.job)?;
    if let Some(home) = resumed_home(cluster, slot) {
        let has_data = spec.group(&slot.group)?.keeps_files() && !cluster.state().is_out(&home);
        let is_abandoned = cluster.state().node(&home)?.emptied.is_some_and(|it| it.leaves_files);
        return (has_data && !is_abandoned).then_some(home);
    }
    let has_own =
        |it: &&GroupSpec| spec.kind == JobKind::Service && !spec.global && it.keeps_files();
    let group = spec.group(&slot.group).filter(has_own)?;
    let (last, outcome) = cluster.state().outcomes(slot).last()?;
    let card = cluster.state().node(&last.node).filter(|_| !cluster.is_lost(&last.node))?;
    let is_awaited = outcome.end == TaskEnd::Stopped
        && cluster.state().ranks(slot).max() == Some(*last)
        && cluster.state().is_wanted_since(slot, last.generation)
        && keeps(cluster, slot, &last.generation)
        && card.emptied.is_none_or(|it| !it.leaves_files)
        && group.may_be_on(&last.node, card)
        && feasibility::bears(cluster, &last.node, slot, group);
    is_awaited.then_some(last.node)
}

/// The node that has what the last copy of a slot kept; `None` where nothing is kept.
pub(crate) fn home(cluster: &Cluster, slot: &SlotId, generation: &Generation) -> Option<NodeId> {
    let spec = cluster.state().spec(&generation.spec)?;
    if !spec.group(&slot.group)?.keeps_files() {
        return network::home_of_joined(cluster, slot, spec)
            .or_else(|| resumed_home(cluster, slot));
    }
    cluster.state().last_run(slot).map(|(node, _)| node)
}

/// The node with the writable layer of a slot that has not run since `start`.
fn resumed_home(cluster: &Cluster, slot: &SlotId) -> Option<NodeId> {
    let (_, spec) = cluster.state().spec_of(&slot.job)?;
    if spec.resumes.is_none() || spec.global || cluster.state().claims(slot).next().is_some() {
        return None;
    }
    let (node, outcome) = cluster.state().last_run(slot)?;
    (outcome.slot.job != slot.job).then_some(node)
}
