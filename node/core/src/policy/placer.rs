//! Which node may place a job with `on-loss wait`.

use gossip_core::id::{JobId, NodeId};
use gossip_core::rendezvous;
use gossip_core::spec::OnLoss;

use crate::cluster::Cluster;

/// Whether copies of a job are waited for, and not replaced, when their node is lost. Where its
/// first version says so it holds for all.
pub(crate) fn waits_for_lost(cluster: &Cluster, job: &JobId) -> bool {
    let Some(intent) = cluster.state().job(job) else { return false };
    let ends = [intent.generations.first(), intent.generations.last()];
    let mut specs = ends.into_iter().flatten().filter_map(|it| cluster.state().spec(&it.spec));
    specs.any(|spec| spec.on_loss == OnLoss::Wait)
}

/// Who alone places such a job: its first taker, or whoever comes after it once it was removed.
pub(crate) fn placer(cluster: &Cluster, job: &JobId) -> Option<NodeId> {
    cluster.state().job(job)?;
    let taker = first_taker(cluster, job);
    let members = cluster.members();
    let heir = || members.iter().find(|it| rendezvous::rank(job.as_bytes(), it, &members) == 0);
    taker.filter(|taker| members.contains(taker)).or_else(heir).copied()
}

fn first_taker<'a>(cluster: &'a Cluster, job: &JobId) -> Option<&'a NodeId> {
    let intent = cluster.state().job(job)?;
    intent.authors.get(intent.generations.first()?)
}

/// The node that placed a job and was removed since. It may have given any slot to itself while
/// it was cut off, and nobody will ever hear of that.
pub(crate) fn removed_placer(cluster: &Cluster, job: &JobId) -> Option<NodeId> {
    first_taker(cluster, job).copied().filter(|it| cluster.state().is_out(it))
}

/// Whether this node has to leave the placing of a job to another.
pub(crate) fn leaves_placing(cluster: &Cluster, job: &JobId) -> bool {
    waits_for_lost(cluster, job) && placer(cluster, job) != Some(cluster.me())
}

/// Why nothing of a job can be placed, where that is one node's to do and it is lost.
pub(crate) fn lacks_placer(cluster: &Cluster, job: &JobId) -> Option<String> {
    let placer = waits_for_lost(cluster, job).then(|| placer(cluster, job))??;
    cluster.is_lost(&placer).then(|| {
        format!("only {} can schedule this job, and it is unreachable", cluster.node_name(&placer))
    })
}

/// Why a replica that an update stops now might not be placed again. After a restart the placer
/// needs an answer from every member, and other nodes cannot tell whether it still does.
pub(crate) fn update_blocker(cluster: &Cluster, job: &JobId) -> Option<String> {
    lacks_placer(cluster, job).or_else(|| {
        let alive = waits_for_lost(cluster, job).then(|| cluster.alive())?;
        let name = cluster.node_name(&cluster.others().find(|node| !alive.contains(node))?);
        Some(format!("with `--on-loss wait`, updates wait until node {name} is back or removed"))
    })
}
