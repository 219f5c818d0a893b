//! Which node fetches a service's images in advance.

use std::collections::BTreeSet;

use gossip_core::container::ImageSpec;
use gossip_core::fact::ClaimState;
use gossip_core::rendezvous;

use super::feasibility;
use crate::view::View;

/// The images that this node lacks of the services for which it is the standby: the first
/// eligible node in the job's order, if all its replicas run on one other node.
pub(crate) fn missing_images(view: View<'_>) -> Vec<ImageSpec> {
    let (cluster, mut images) = (view.cluster, Vec::new());
    let held = &view.bidding.bidder().stock.held;
    for (job, spec) in cluster.state().services().filter(|(_, spec)| !spec.global) {
        for group in &spec.groups {
            let all = group.tasks.iter().flat_map(|task| task.images());
            let mut missing =
                all.filter(|it| it.local_id().is_some_and(|id| !held.contains(&id))).peekable();
            let claims = cluster.state().claims_in(*job, &group.name);
            let running = claims
                .filter(|(node, it)| it.state == ClaimState::Running && !cluster.is_lost(node));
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
    // A replica of a volume may have to run its jobs at any moment.
    for mirror in cluster.card().volumes.values().filter_map(|copy| cluster.state().mirror(copy.id))
    {
        let needed =
            super::volumes::mirrors::users(cluster, mirror).flat_map(|(_, spec, _)| spec.images());
        images.extend(
            needed.filter(|image| image.local_id().is_some_and(|id| !held.contains(&id))).cloned(),
        );
    }
    images
}
