//! Which node fetches a service's images in advance.

use std::collections::BTreeSet;

use gossip_core::container::ImageSpec;
use gossip_core::fact::ClaimState;
use gossip_core::id::NodeId;
use gossip_core::mirror::Mirror;
use gossip_core::rendezvous;
use gossip_core::spec::JobSpec;

use super::feasibility;
use super::volumes::mirrors;
use crate::view::View;
use crate::worker::stock::Stock;

/// The images that this node lacks of the services for which it is the standby: the first
/// eligible node in the job's order, if all its replicas run on one other node.
pub(crate) fn missing_images(view: View<'_>) -> Vec<ImageSpec> {
    let (cluster, mut images) = (view.cluster, Vec::new());
    for (job, spec) in cluster.state().services().filter(|(_, spec)| !spec.global) {
        for group in spec.groups.iter().filter(|group| group.project_volume().is_none()) {
            let all = group.tasks.iter().flat_map(|task| task.images());
            let mut missing = all.filter(|image| lacks(view, cluster.me(), image)).peekable();
            let claims = cluster.state().claims_in(*job, &group.name);
            let running = claims.filter(|(node, it)| {
                it.state == ClaimState::Running && !cluster.is_claim_lost(node, it)
            });
            let hosts: BTreeSet<_> = running.map(|(node, _)| *node).collect();
            if hosts.len() != 1 || missing.peek().is_none() {
                continue;
            }
            let mut eligible = cluster.alive();
            eligible
                .retain(|node| !hosts.contains(node) && feasibility::could_run(view, node, group));
            if eligible.contains(&cluster.me())
                && rendezvous::rank(job.as_bytes(), &cluster.me(), &eligible) == 0
            {
                images.extend(missing.cloned());
            }
        }
    }
    images
}

/// The images that this node lacks for the volumes that it has a copy of.
pub(crate) fn missing_volume_images(view: View<'_>) -> Vec<ImageSpec> {
    let cluster = view.cluster;
    let own = cluster.card().volumes.values().filter_map(|copy| cluster.state().mirror(copy.id));
    own.flat_map(|mirror| missing_for_volume(view, cluster.me(), mirror)).cloned().collect()
}

/// The images and shipped files that a node lacks to run the jobs of a replicated volume, those
/// of active jobs first. An image may be repeated.
pub(crate) fn missing_for_volume<'a>(
    view: View<'a>,
    node: NodeId,
    mirror: &Mirror,
) -> impl Iterator<Item = &'a ImageSpec> {
    let state = view.cluster.state();
    // During an update, a lost task returns with the version that it had.
    let active = mirrors::users(view.cluster, mirror).flat_map(move |(job, spec, group)| {
        let claims = state.claims_in(job, &group.name);
        claims.filter_map(|(_, claim)| state.spec(&claim.generation.spec)).chain([spec])
    });
    // A stopped or finished job may be started again, unless its image is gone already.
    let listed = mirrors::all_users(view.cluster, mirror).map(|(_, spec, _)| spec);
    let is_missing = move |image: &&ImageSpec| lacks(view, node, image);
    let has_source = move |image: &&ImageSpec| {
        view.cluster.alive().into_iter().any(|other| !lacks(view, other, image))
    };
    let optional = listed.flat_map(JobSpec::images).filter(is_missing).filter(has_source);
    active.flat_map(JobSpec::images).filter(is_missing).chain(optional)
}

/// Whether a node lacks a pinned image, or has sent no advert yet.
pub(crate) fn lacks(view: View<'_>, node: NodeId, image: &ImageSpec) -> bool {
    let Some(id) = image.local_id() else { return false };
    if node == view.cluster.me() {
        return !view.bidding.bidder().stock.held.contains(&id);
    }
    let details = view.cluster.adverts().get(&node).and_then(|advert| advert.details.as_deref());
    details.is_none_or(|details| !Stock::may_have(details, image))
}
