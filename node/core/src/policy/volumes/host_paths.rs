//! The host path rule: a task that mounts a path of its node runs on that node, or waits.
//!
//! A group with a source node is pinned, like one with a constraint. A group has none if its replicas
//! already had data on several nodes, or if an older agent stored it. Each replica then stays where it
//! last ran, until the user gives up that node's files. A replica that has mounted a project's
//! files in place stays even then, because their shipped copies lack later edits.

use std::collections::BTreeSet;

use gossip_core::id::{JobId, NodeId};
use gossip_core::slot::SlotId;
use gossip_core::spec::{GroupSpec, JobSpec};

use super::{is_abandoned, last_placement, required_home};
use crate::cluster::Cluster;
use crate::jobs::cron;

/// The node of the slot's last task, or for a schedule and its runs that of the latest run.
fn last_node(cluster: &Cluster, slot: &SlotId) -> Option<NodeId> {
    last_placement(cluster, slot).map(|rank| rank.node).or_else(|| previous_run(cluster, slot))
}

fn previous_run(cluster: &Cluster, slot: &SlotId) -> Option<NodeId> {
    let (_, spec) = cluster.state().spec_of(&slot.job)?;
    let schedule = spec.run_of.map(|run| run.job).or(spec.schedule.as_ref().map(|_| slot.job))?;
    let runs = cron::runs_of(cluster, &schedule).filter(|(_, run)| *run != slot.job);
    let placed = runs.filter_map(|(due, job)| {
        Some((due, last_placement(cluster, &SlotId { job, ..slot.clone() })?.node))
    });
    placed.max().map(|(_, node)| node)
}

/// The nodes that have the data of a group's replicas.
pub(crate) fn used_nodes(cluster: &Cluster, job: JobId, group: &GroupSpec) -> BTreeSet<NodeId> {
    let slots = group.indices().map(|index| SlotId { job, group: group.name.clone(), index });
    slots.filter_map(|slot| last_node(cluster, &slot)).collect()
}

/// Where a slot without a source node begins: with the previous run, with the first replica, or on
/// the node that accepted the job.
pub(crate) fn first_node(cluster: &Cluster, slot: &SlotId) -> Option<NodeId> {
    let state = cluster.state();
    let (_, spec) = state.spec_of(&slot.job)?;
    let sibling = || {
        let index =
            spec.group(&slot.group)?.indices().next().filter(|first| *first != slot.index)?;
        Some(last_placement(cluster, &SlotId { index, ..slot.clone() })?.node)
    };
    let submitter = || {
        let intent = state.job(&state.origin(&spec.run_of.map_or(slot.job, |run| run.job)))?;
        intent.authors.get(intent.generations.iter().next()?).copied()
    };
    previous_run(cluster, slot).or_else(sibling).or_else(submitter)
}

/// The node that a slot stays on although its group is not pinned.
pub(crate) fn unpinned_home(cluster: &Cluster, spec: &JobSpec, slot: &SlotId) -> Option<NodeId> {
    if let Some((node, _)) = spec.live_paths().next()
        && !spec.global
        && last_node(cluster, slot) == Some(node)
    {
        return Some(node);
    }
    spec.group(&slot.group)
        .filter(|group| group.source_node.is_none() && spec.is_tied_by_paths(group))?;
    let last = last_placement(cluster, slot).map(|rank| rank.node);
    last.or_else(|| first_node(cluster, slot)).filter(|node| !is_abandoned(cluster, node))
}

/// The only node that may run a slot which has host paths.
pub(crate) fn home(cluster: &Cluster, slot: &SlotId) -> Option<NodeId> {
    let (_, spec) = cluster.state().spec_of(&slot.job)?;
    let group = spec.group(&slot.group)?;
    group.path_pin().or_else(|| unpinned_home(cluster, spec, slot))
}

/// Says whose paths a group uses, for a node that is not `home`.
pub(crate) fn elsewhere(group: &GroupSpec, home: &str) -> String {
    format!("it mounts {} of {home}", group.host_paths().next().unwrap_or("files"))
}

/// Why this node must not claim the slot. A pin is a matter of eligibility instead.
pub(crate) fn obstacle(cluster: &Cluster, spec: &JobSpec, slot: &SlotId) -> Option<String> {
    let home = unpinned_home(cluster, spec, slot).filter(|home| *home != cluster.me())?;
    Some(elsewhere(spec.group(&slot.group)?, &cluster.node_name(&home)))
}

/// Why the node with the slot's host paths cannot run it, with the commands that end the wait.
pub(crate) fn wait_reason(cluster: &Cluster, slot: &SlotId) -> Option<String> {
    let (home, (_, spec)) = (home(cluster, slot)?, cluster.state().spec_of(&slot.job)?);
    let (name, group) = (cluster.node_name(&home), spec.group(&slot.group)?);
    let path = group.host_paths().next().or_else(|| Some(spec.live_paths().next()?.1));
    let path = path.or_else(|| group.node_paths().next())?;
    let next = match spec.live_paths().next() {
        Some(_) => {
            "to run elsewhere, copy the project there and run `starling compose up --move-home`"
        }
        None => "to run elsewhere, copy the path there and select that node with a constraint",
    };
    let state = if cluster.state().is_out(&home) {
        format!("was removed; `starling node replace {name}` restores a backup")
    } else if cluster.is_lost(&home) {
        format!("is unreachable; if it is gone, `starling node replace {name}` restores a backup")
    } else if cluster.declines(&home) {
        "is not accepting work".to_owned()
    } else {
        let other = required_home(cluster, slot).filter(|other| *other != home)?;
        let other = cluster.node_name(&other);
        format!("lacks its volumes on {other}; run `starling volume move VOLUME {name}`")
    };
    Some(format!("waiting for node {name}, which has {path} and {state}; {next}"))
}
