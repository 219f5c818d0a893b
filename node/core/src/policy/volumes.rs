//! Keeps a replica on the node that has its data.
//!
//! A replica with a writable volume runs on its home node or waits: see [`required_home`]. Only an
//! explicit `--on-loss replace`, `node drain --leave-files` or `node rm` releases it.
//!
//! Other replicas that keep files, such as those with bind mounts, prefer their last node. They
//! wait for it only after an update or the user stopped them.
//!
//! Any other job that names a volume is drawn to where that is by the prices: a backup, the next run
//! of a schedule, a service that was stopped and is run anew.

use std::collections::BTreeSet;

use gossip_core::fact::TaskEnd;
use gossip_core::id::{JobId, NodeId};
use gossip_core::market::Decline;
use gossip_core::slot::{ClaimRank, Generation, SlotId};
use gossip_core::spec::{GroupSpec, JobKind, JobSpec};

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

/// The only node that may run the slot, whether or not that node is reachable or has capacity.
pub(crate) fn required_home(cluster: &Cluster, slot: &SlotId) -> Option<NodeId> {
    let (_, spec) = cluster.state().spec_of(&slot.job).filter(|(_, it)| !it.global)?;
    volume_home(cluster, slot, spec).or_else(|| {
        // A replica that shares this one's network could not follow it to another node.
        cluster.state().joining(spec).find_map(|(job, other)| {
            let group =
                other.groups.iter().find(|it| it.writes_volumes() && slot.index <= it.count)?;
            let slot = SlotId { job: *job, group: group.name.clone(), index: slot.index };
            cluster.state().wants_any(job).then(|| volume_home(cluster, &slot, other))?
        })
    })
}

fn volume_home(cluster: &Cluster, slot: &SlotId, spec: &JobSpec) -> Option<NodeId> {
    let group = spec.group(&slot.group).filter(|it| spec.waits_for_volumes(it))?;
    let last = last_placement(cluster, slot)?;
    let previous = cluster.state().spec(&last.generation.spec).and_then(|it| it.group(&slot.group));
    // A spec stored by a format 20 agent does not record its image's volumes.
    let has_data = previous.is_none_or(GroupSpec::writes_volumes)
        || group.tasks.iter().any(|it| it.has_image_volumes);
    (has_data && !is_abandoned(cluster, &last.node)).then_some(last.node)
}

/// The latest claim under which the slot may have run, in its job or in one that it continues.
fn last_placement(cluster: &Cluster, slot: &SlotId) -> Option<ClaimRank> {
    let state = cluster.state();
    state.lineage(&slot.job).into_iter().rev().find_map(|job| {
        let slot = SlotId { job, ..slot.clone() };
        let is_claimed = state.claims(&slot).next().is_some();
        let counts = |rank: &ClaimRank| {
            let has_run = state.outcomes(&slot).all(|(of, it)| of != rank || it.end.has_run());
            has_run && !(is_claimed && state.is_out(&rank.node))
        };
        state.ranks(&slot).filter(counts).max()
    })
}

/// Whether the user gave up the data on the node.
fn is_abandoned(cluster: &Cluster, node: &NodeId) -> bool {
    let drain = cluster.state().node(node).and_then(|card| card.emptied);
    cluster.state().is_out(node) || drain.is_some_and(|it| it.leaves_files)
}

/// Whether the successor of a running replica would wait for its node, once that replica stops.
pub(crate) fn successor_stays(
    cluster: &Cluster,
    holder: &NodeId,
    slot: &SlotId,
    (old, next): (&GroupSpec, &GroupSpec),
) -> bool {
    old.keeps_files()
        && next.keeps_files()
        && !is_abandoned(cluster, holder)
        && cluster.state().node(holder).is_some_and(|card| next.may_be_on(holder, card))
        && feasibility::bears(cluster, holder, slot, next)
}

/// Whether the slot is a service replica that would move to the node and write a named volume
/// there. All replicas of a group use the same name, so the node must not run another one.
pub(crate) fn needs_unused_volume(cluster: &Cluster, slot: &SlotId, node: &NodeId) -> bool {
    writes_named_volume(cluster, slot)
        && last_placement(cluster, slot).is_some_and(|it| it.node != *node)
}

fn writes_named_volume(cluster: &Cluster, slot: &SlotId) -> bool {
    let spec = cluster.state().spec_of(&slot.job);
    let service = spec.filter(|(_, it)| it.kind == JobKind::Service && !it.global);
    let group = service.and_then(|(_, it)| it.group(&slot.group));
    group.is_some_and(|it| it.volumes().any(|(_, is_written)| is_written))
}

/// The nodes that the slot cannot move to because another replica writes its volume there.
pub(crate) fn sibling_writers(cluster: &Cluster, slot: &SlotId) -> BTreeSet<NodeId> {
    let last = writes_named_volume(cluster, slot).then(|| last_placement(cluster, slot));
    let Some(last) = last.flatten() else { return BTreeSet::new() };
    let claims = cluster.state().claims_in(slot.job, &slot.group);
    claims
        .filter(|(node, it)| it.slot != *slot && **node != last.node)
        .map(|(node, _)| *node)
        .collect()
}

/// Why this node can run none of these replicas of `spec`, if their volumes are the cause.
pub(crate) fn refusal(
    cluster: &Cluster,
    job: JobId,
    (spec, group): (&JobSpec, &GroupSpec),
    indices: impl Iterator<Item = u32>,
) -> Option<Decline> {
    let mut reason = None;
    for index in indices {
        let slot = SlotId { job, group: group.name.clone(), index };
        reason = Some(match volume_home(cluster, &slot, spec) {
            Some(home) if home != cluster.me() => {
                format!("the data of replica {index} is on {}", cluster.node_name(&home))
            }
            None if sibling_writers(cluster, &slot).contains(&cluster.me()) => {
                "another replica writes the volume on this node".to_owned()
            }
            _ => return None,
        });
    }
    reason.map(|reason| Decline::Unfit { reason })
}

/// Explains a wait for the home node, with the command that ends it.
pub(crate) fn wait_reason(cluster: &Cluster, home: &NodeId) -> String {
    let name = cluster.node_name(home);
    let (state, command) = if cluster.is_lost(home) {
        (" and is unreachable", "rm --force")
    } else if cluster.declines(home) {
        (" and is not accepting work", "drain --leave-files")
    } else {
        ("", "drain --leave-files")
    };
    format!(
        "waiting for node {name}, which has its data{state}; to start elsewhere without the data, \
         run `starling node {command} {name}`"
    )
}

/// The [`required_home`], if there is one.
///
/// Otherwise the node that stopped a replica for an update, has its files, and is not lost: it is
/// waited for while it is slow to answer or takes no work.
pub(crate) fn awaited_home(cluster: &Cluster, slot: &SlotId) -> Option<NodeId> {
    if let Some(home) = required_home(cluster, slot) {
        return Some(home);
    }
    let (_, spec) = cluster.state().spec_of(&slot.job)?;
    if let Some(home) = resumed_home(cluster, slot) {
        let has_data = spec.group(&slot.group)?.keeps_files();
        return (has_data && !is_abandoned(cluster, &home)).then_some(home);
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
