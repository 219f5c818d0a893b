//! When an update may replace a replica, and which of two claims wins.

use gossip_core::fact::Claim;
use gossip_core::id::{JobId, NodeId};
use gossip_core::slot::{ClaimRank, Generation, SlotId};
use gossip_core::spec::{Heal, JobKind, JobSpec};

use super::rollout::{Roll, does_the_same};
use super::{feasibility, placer, surge};
use crate::cluster::Cluster;
use crate::view::View;

/// How far an update of that job is; `None` while its spec is not known here.
pub(crate) fn roll(cluster: &Cluster, job: &JobId) -> Option<Roll> {
    let may_be_superseded =
        |node: &NodeId| cluster.has_failed_disk(node) || cluster.state().mirrors().next().is_some();
    Roll::of(cluster.state(), job, |node| {
        let mut claims = cluster.state().held_by(node).filter(|claim| claim.slot.job == *job);
        cluster.is_lost(node)
            || (may_be_superseded(node) && claims.any(|claim| cluster.is_superseded(node, claim)))
    })
}

/// Whether any node's copy has its turn, and may be stopped for it at any moment.
pub(crate) fn is_to_make_way(view: View<'_>, holder: &NodeId, claim: &Claim, roll: &Roll) -> bool {
    claim.generation < roll.generation(&claim.slot)
        && stops_for_successor(view.cluster, claim, roll)
        && feasibility::has_successor(
            view,
            holder,
            &claim.slot,
            (&claim.generation, &roll.newest()),
        )
}

/// Whether a replica whose turn it is stops before its successor starts.
pub(crate) fn stops_for_successor(cluster: &Cluster, claim: &Claim, roll: &Roll) -> bool {
    roll.goes_first(&claim.slot)
        || !serves_on(cluster, claim)
        || surge::covers(cluster, &claim.slot, roll)
}

/// Whether a copy goes on until its successor is ready. One that is not ready has nothing to
/// lose, and others in its network could not follow.
pub(crate) fn serves_on(cluster: &Cluster, claim: &Claim) -> bool {
    let spec = cluster.state().spec_of(&claim.slot.job);
    spec.is_some_and(|(_, spec)| spec.update.starts_first && may_overlap(cluster, spec, claim))
}

/// Whether it may run beside its replacement. `newest` is its job's spec.
pub(crate) fn may_overlap(cluster: &Cluster, newest: &JobSpec, claim: &Claim) -> bool {
    cluster.state().joining(newest).next().is_none()
        && cluster.state().spec(&claim.generation.spec).is_some_and(JobSpec::may_run_twice)
        && !placer::waits_for_lost(cluster, &claim.slot.job)
        && claim.is_ready()
}

/// Whether all copies of a slot do so, for a successor of that generation.
pub(crate) fn awaits_successor(view: View<'_>, slot: &SlotId, next: &Generation) -> bool {
    let living = view
        .cluster
        .state()
        .claims(slot)
        .filter(|(node, claim)| !view.cluster.is_claim_lost(node, claim));
    living.map(|(_, claim)| claim).chain(view.allocations.of_slot(slot).map(|it| &it.claim)).all(
        |claim| {
            let runs = &claim.generation;
            runs < next
                && !does_the_same(view.cluster.state(), &slot.group, runs, next)
                && serves_on(view.cluster, claim)
        },
    )
}

/// A copy runs: how long it is watched, if it came with an update or replaces one that still serves.
pub(crate) fn trial_of(
    cluster: &Cluster,
    generation: &Generation,
    is_replacing: bool,
) -> Option<std::time::Duration> {
    let spec = cluster.state().spec(&generation.spec)?;
    let is_watched = spec.kind == JobKind::Service && (generation.counter > 1 || is_replacing);
    let ms = Some(spec.update.monitor_ms).filter(|ms| is_watched && *ms > 0)?;
    Some(std::time::Duration::from_millis(ms))
}

/// Whether the job keeps its original tasks after a partition.
pub(crate) fn keeps_original(spec: &JobSpec) -> bool {
    spec.heal == Some(Heal::Original)
}

/// Whether of two claims for a slot the one stays. Of one generation that is for its spec to say,
/// and who does not know that yet says no.
pub(crate) fn outranks(cluster: &Cluster, one: &ClaimRank, other: &ClaimRank) -> bool {
    if one.generation != other.generation {
        return one > other;
    }
    cluster.state().spec(&one.generation.spec).is_some_and(|spec| {
        match spec.heal.unwrap_or_default() {
            Heal::Replacement => one > other,
            Heal::Original => one < other,
        }
    })
}
