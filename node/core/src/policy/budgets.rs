//! Whether a drain may stop a pod without exceeding a disruption budget.
//!
//! Turns follow from the replicated state, so nodes that are drained together share a budget.

use std::collections::{BTreeMap, BTreeSet};

use gossip_core::fact::Claim;
use gossip_core::id::NodeId;
use gossip_core::labels::Labels;
use gossip_core::object::{Body, Kind};
use gossip_core::pod::budget::Budget;
use gossip_core::slot::SlotId;
use gossip_core::spec::UID_LABEL;

use crate::cluster::Cluster;
use crate::worker::allocations::drain::is_to_leave;

const POD_NAME_LABEL: &str = "statefulset.kubernetes.io/pod-name";

/// The labels and names of the pods that a StatefulSet should have. It is stored among the budgets.
type ExpectedPods = (Labels, Vec<String>);

pub(crate) fn allows(cluster: &Cluster, slot: &SlotId) -> bool {
    let state = cluster.state();
    let Some((_, spec)) =
        state.spec_of(&slot.job).filter(|(_, spec)| spec.labels.contains_key(UID_LABEL))
    else {
        return true;
    };
    stored(cluster, &spec.namespace)
        .filter_map(|body| body.value::<Budget>())
        .filter(|budget| budget.selector.matches(&spec.labels))
        .all(|budget| has_turn(cluster, &spec.namespace, &budget, slot))
}

fn stored<'a>(cluster: &'a Cluster, namespace: &'a str) -> impl Iterator<Item = &'a Body> {
    let objects = cluster.state().objects_of(Kind::Kubernetes);
    objects.filter_map(|object| Some(&**object.current()?.1)).filter(move |body| {
        body.object.namespace == namespace && body.object.name.starts_with(Budget::PREFIX)
    })
}

fn has_turn(cluster: &Cluster, namespace: &str, budget: &Budget, slot: &SlotId) -> bool {
    // Each healthy slot, with whether a drain will stop it.
    let (mut expected, mut healthy) = (0_u32, BTreeMap::new());
    let state = cluster.state();
    let jobs: Vec<_> = state
        .services()
        .filter(|(_, spec)| {
            spec.namespace == namespace
                && spec.labels.contains_key(UID_LABEL)
                && budget.selector.matches(&spec.labels)
        })
        .collect();
    // A StatefulSet's pod has no job while it is being replaced.
    let present: BTreeSet<&String> =
        jobs.iter().filter_map(|(_, spec)| spec.labels.get(POD_NAME_LABEL)).collect();
    for (labels, names) in
        stored(cluster, namespace).filter_map(|body| body.value::<ExpectedPods>())
    {
        if budget.selector.matches(&labels) {
            expected += names.iter().filter(|name| !present.contains(name)).count() as u32;
        }
    }
    for other in jobs.iter().flat_map(|(job, spec)| spec.slots(job)) {
        expected += 1;
        let ready = cluster.state().claims(&other).filter(|(node, claim)| {
            claim.is_ready() && !cluster.is_claim_lost(node, claim) && state.wants_any(&other.job)
        });
        let leaves = ready
            .map(|(node, claim)| {
                is_to_leave(cluster, node, claim) || leaves_with_volumes(cluster, node, claim)
            })
            .min();
        healthy.extend(leaves.map(|leaves| (other, leaves)));
    }
    let allowed = healthy.len().saturating_sub(budget.desired(expected) as usize);
    !healthy.contains_key(slot)
        || healthy.range(..slot).filter(|(_, leaves)| **leaves).count() < allowed
}

/// Whether a drain moves all of its volumes to another node.
fn leaves_with_volumes(cluster: &Cluster, node: &NodeId, claim: &Claim) -> bool {
    let Some((card, spec)) =
        cluster.state().node(node).zip(cluster.state().spec(&claim.generation.spec))
    else {
        return false;
    };
    let is_replicated = |name| {
        card.volumes.values().any(|copy| {
            copy.mirror.is_some()
                && copy.answers_to(name)
                && copy.namespaces.contains(&spec.namespace)
        })
    };
    card.emptied.is_some_and(|drain| {
        drain.moves_volumes
            || spec
                .groups
                .iter()
                .flat_map(|group| group.volumes())
                .all(|(name, _)| is_replicated(name))
    })
}
