//! Work that was declared once runs once.
//!
//! Its task is awaited on a node that may still run it. What each side of a partition would create
//! under one name, a scheduled run or a volume, is created only by the deciding side.

use std::collections::BTreeSet;

use gossip_core::fact::Claim;
use gossip_core::id::{JobId, NodeId};
use gossip_core::mirror;
use gossip_core::moment::Moment;
use gossip_core::slot::SlotId;
use gossip_core::spec::{JobKind, JobSpec, OnLoss};

use super::volumes::copies::Volume;
use crate::cluster::Cluster;

/// Whether it is a Compose service that no node would start again. A drain therefore leaves it running.
pub fn is_irreplaceable(spec: &JobSpec) -> bool {
    spec.runs_once() && spec.project_service().is_some()
}

/// The members, and the one that decides between two halves of them.
#[derive(Clone, Debug)]
pub struct Sides {
    pub members: BTreeSet<NodeId>,
    favoured: Option<NodeId>,
}

impl Sides {
    /// The lowest id is favoured, unless a tie-breaker chooses.
    pub(crate) fn of(cluster: &Cluster) -> Self {
        let members = cluster.members();
        let favoured = match has_won(cluster) {
            Some(has_won) => has_won.then(|| cluster.me()),
            None => members.first().copied(),
        };
        Self { members, favoured }
    }

    /// True for at most one side of a partition.
    pub fn is_deciding(&self, is_on_side: impl Fn(&NodeId) -> bool) -> bool {
        let side = self.members.iter().filter(|node| is_on_side(node)).count();
        2 * side > self.members.len()
            || (2 * side == self.members.len() && self.favoured.as_ref().is_some_and(is_on_side))
    }
}

/// For two members with a tie-breaker: whether this one has the only vote of the oldest replicated volume.
pub(crate) fn has_won(cluster: &Cluster) -> Option<bool> {
    let state = cluster.state();
    state.version_of(&mirror::tiebreaker_object()).filter(|_| cluster.members().len() == 2)?;
    let oldest = state.mirrors().min_by_key(|own| (own.created, own.id))?;
    let copy = cluster.card().volumes.get(&mirror::directory(oldest.id));
    let report = copy.and_then(|copy| copy.mirror.as_deref());
    Some(report.is_some_and(|own| own.voters.iter().eq([&cluster.me()])))
}

/// The nodes whose answers decide a contested call.
#[derive(Clone, Debug)]
pub struct Deciders {
    sides: Sides,
    /// The members that may have created the run or volume without this node knowing of it yet.
    ahead: BTreeSet<NodeId>,
}

impl Deciders {
    pub(crate) fn new(cluster: &Cluster, now: Moment) -> Self {
        let ahead = cluster.others().filter(|node| cluster.contact().is_behind(node, now));
        Self { sides: Sides::of(cluster), ahead: ahead.collect() }
    }

    pub(crate) fn agree(&self, has_answered: impl Fn(&NodeId) -> bool) -> bool {
        self.sides.is_deciding(|node| has_answered(node) && !self.ahead.contains(node))
    }
}

pub(crate) fn is_deciding_side(cluster: &Cluster) -> bool {
    let alive = cluster.alive();
    Sides::of(cluster).is_deciding(|node| alive.contains(node))
}

/// Why this node is not on the deciding side, and what to do about it.
pub(crate) fn lacks_side(cluster: &Cluster) -> Option<String> {
    let alive = cluster.alive();
    let gone = cluster.others().filter(|node| !alive.contains(node));
    let names: Vec<_> = gone.map(|node| cluster.node_name(&node)).collect();
    (!is_deciding_side(cluster)).then(|| {
        format!(
            "too few nodes are reachable; start {}, or run `starling node rm --force` on those that \
             are gone for good",
            names.join(", ")
        )
    })
}

fn has_replicated_volume(cluster: &Cluster, spec: &JobSpec) -> bool {
    let mut volumes = spec.groups.iter().flat_map(|group| group.volumes());
    volumes.any(|(name, _)| cluster.state().mirror_named(&spec.namespace, name).is_some())
}

/// Whether the job's task is not replaced while it may still run. A service follows a replicated volume.
pub(crate) fn is_awaited(cluster: &Cluster, spec: &JobSpec) -> bool {
    spec.is_declared_once()
        && (spec.kind == JobKind::Batch || !has_replicated_volume(cluster, spec))
}

/// The unreachable or hung node that may still run this work: in this job, in an earlier one of its
/// name, or in another client's job for its Compose service.
pub(crate) fn awaited_node(cluster: &Cluster, job: &JobId) -> Option<NodeId> {
    let state = cluster.state();
    let (_, spec) = state.spec_of(job).filter(|(_, spec)| !spec.asks_for_replacement())?;
    let may_run = |claim: &Claim| {
        let Some(other) = state.spec(&claim.generation.spec) else { return false };
        let is_same = (&other.namespace, &other.name) == (&spec.namespace, &spec.name);
        let waits = || other.on_loss == OnLoss::Wait && !has_replicated_volume(cluster, other);
        (is_same || other.duplicates_service(spec))
            && (is_awaited(cluster, spec) || is_awaited(cluster, other) || waits())
            // A task that was replaced once is not awaited later.
            && state.epoch_counter(&claim.slot) == claim.epoch.counter
    };
    let is_away = |node: &NodeId| cluster.is_lost(node) || cluster.has_failed_disk(node);
    cluster.others().filter(is_away).find(|node| state.held_by(node).any(may_run))
}

/// Why the job waits for such a node, and how to end the wait.
pub(crate) fn wait_reason(cluster: &Cluster, job: &JobId) -> Option<String> {
    let node = cluster.node_name(&awaited_node(cluster, job)?);
    Some(format!(
        "{node} is unreachable and may still run it; waiting for it to return, or for `starling node rm {node}`"
    ))
}

/// Whether only the deciding side starts the schedule's runs. The other policies have one placer or a lease.
pub(crate) fn needs_side(schedule: &JobSpec) -> bool {
    schedule.on_loss == OnLoss::Replace && !schedule.abandons_volumes
}

/// Whether the other side of a partition would create the same run or volume for this slot.
pub(crate) fn is_contested(cluster: &Cluster, spec: &JobSpec, slot: &SlotId) -> bool {
    let is_scheduled = spec.run_of.is_some_and(|of| {
        JobId::of_run(&of.job, of.due) == slot.job
            && cluster.state().spec_of(&of.job).is_some_and(|(_, schedule)| needs_side(schedule))
    });
    is_scheduled || new_volume(cluster, spec, slot).is_some()
}

/// A named volume that the slot's task would create.
pub(crate) fn new_volume<'a>(
    cluster: &Cluster,
    spec: &'a JobSpec,
    slot: &SlotId,
) -> Option<&'a str> {
    let group = spec.group(&slot.group).filter(|_| !spec.global && !spec.abandons_volumes)?;
    let name = group.volumes().map(|(name, _)| name).find(|name| {
        let volume = Volume::find(cluster, &spec.namespace, name);
        !volume.is_cache() && volume.mirror.is_none() && volume.live().next().is_none()
    })?;
    // An older agent states no copies.
    let (generation, _) = cluster.state().spec_of(&slot.job)?;
    super::volumes::creation::starts_empty(cluster, slot, &generation).then_some(name)
}
