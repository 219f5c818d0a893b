//! Rules for replicas that share the network of another job, or have an address on a LAN.

use gossip_core::id::{JobId, NodeId};
use gossip_core::market::{Call, Decline};
use gossip_core::slot::{Generation, GroupName, SlotId};
use gossip_core::spec::{GroupSpec, JobSpec, OnLoss, reference};

use super::{dependencies, once};
use crate::cluster::Cluster;
use crate::view::View;

/// The job of that name, and the group whose copies have a network that can be shared.
pub(crate) fn joined_to<'a>(
    cluster: &'a Cluster,
    spec: &JobSpec,
    name: &str,
) -> Option<(JobId, &'a GroupSpec)> {
    let job = dependencies::last_named(cluster, &spec.namespace, name)?;
    let group = cluster.state().spec_of(&job)?.1.groups.first()?;
    group.tasks.first()?.run.has_network().then_some((job, group))
}

/// What keeps copies of a job from sharing the network of another's here.
fn lack(cluster: &Cluster, spec: &JobSpec, name: &str) -> Decline {
    let is_there = dependencies::last_named(cluster, &spec.namespace, name).is_some();
    let lacks = if is_there && joined_to(cluster, spec, name).is_none() {
        "has no network of its own"
    } else {
        "does not run here"
    };
    let name = reference(&spec.namespace, name);
    Decline::NotBidding { reason: format!("needs the network of {name}, which {lacks}") }
}

/// Whether a copy would have nobody here whose network it is to share.
pub(crate) fn is_apart(view: View<'_>, spec: &JobSpec, group: &GroupName, index: u32) -> bool {
    let joins = spec.group(group).and_then(GroupSpec::joins);
    joins.is_some_and(|name| view.allocations.partner(view.cluster, spec, name, index).is_none())
}

/// Why no copy of a group can run here, if it is for want of the other ones.
pub(crate) fn apart(view: View<'_>, spec: &JobSpec, group: &GroupSpec) -> Option<Decline> {
    let name = group.joins()?;
    let is_none = group
        .indices()
        .all(|index| view.allocations.partner(view.cluster, spec, name, index).is_none());
    is_none.then(|| lack(view.cluster, spec, name))
}

/// Leaves those slots of a call that can share the network they ask for here; says why that is
/// none.
pub(crate) fn keep_joined(view: View<'_>, call: &mut Call, spec: &JobSpec) -> Option<Decline> {
    let name = spec.group(&call.group)?.joins()?;
    call.indices
        .retain(|index| view.allocations.partner(view.cluster, spec, name, *index).is_some());
    call.indices.is_empty().then(|| lack(view.cluster, spec, name))
}

/// The node that has the copy whose network a slot is to share: nobody else can run it. `None`
/// where it joins nobody, `Some(None)` where that copy is nowhere.
pub(crate) fn partner_home(
    cluster: &Cluster,
    slot: &SlotId,
    generation: &Generation,
) -> Option<Option<NodeId>> {
    let spec = cluster.state().spec(&generation.spec).filter(|spec| !spec.global)?;
    let name = spec.group(&slot.group)?.joins()?;
    let claimed = || {
        let (job, group) = joined_to(cluster, spec, name)?;
        let other = SlotId { job, group: group.name.clone(), index: slot.index };
        let claims = cluster
            .state()
            .claims(&other)
            .filter(|(node, claim)| !cluster.is_claim_lost(node, claim));
        claims.max_by_key(|(node, claim)| claim.rank(**node)).map(|(node, _)| *node)
    };
    Some(claimed())
}

/// Why a slot waits, if it is for another job's copy.
pub(crate) fn alone(cluster: &Cluster, slot: &SlotId, generation: &Generation) -> Option<String> {
    let is_nowhere = partner_home(cluster, slot, generation)?.is_none();
    let spec = cluster.state().spec(&generation.spec)?;
    let name = reference(&spec.namespace, spec.group(&slot.group)?.joins()?);
    let why = format!("needs the network of {name}.{}, which is not running", slot.index);
    is_nowhere.then_some(why)
}

/// The node where a copy that shares the network of a slot's has its files.
pub(crate) fn home_of_joined(cluster: &Cluster, slot: &SlotId, spec: &JobSpec) -> Option<NodeId> {
    cluster.state().joining(spec).find_map(|(job, other)| {
        let group = other.groups.iter().find(|group| group.keeps_files())?;
        let slot = SlotId { job: *job, group: group.name.clone(), index: slot.index };
        let mut claims = cluster
            .state()
            .claims(&slot)
            .filter(|(node, claim)| !cluster.is_claim_lost(node, claim));
        claims.next().map(|(node, _)| *node)
    })
}

/// Whether a replica of this node may answer at its LAN addresses. It may not once another node could
/// start its replacement.
pub(crate) fn may_use_lan(cluster: &Cluster, spec: &JobSpec, group: &GroupSpec) -> bool {
    let mirrors =
        group.volumes().filter_map(|(name, _)| cluster.state().mirror_named(&spec.namespace, name));
    let has_lease = |mirror: &gossip_core::mirror::Mirror| {
        let copy = cluster.card().volumes.get(&gossip_core::mirror::directory(mirror.id));
        let report = copy.and_then(|copy| copy.mirror.as_ref());
        report.is_some_and(|own| own.primary == Some(cluster.me()) && !own.is_held)
    };
    mirrors.map(has_lease).min().unwrap_or_else(|| {
        let lost = cluster.others().filter(|node| cluster.is_lost(node)).count();
        group.pinned_node().is_some()
            || spec.on_loss != OnLoss::Replace
            || once::is_awaited(cluster, spec)
            || 2 * lost <= cluster.others().count() + 1
    })
}
