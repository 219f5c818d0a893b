//! Which tasks a job of higher priority may preempt.

use gossip_core::fact::Claim;
use gossip_core::id::JobId;
use gossip_core::spec::{GroupSpec, JobSpec, OnLoss};

use super::placer;
use crate::cluster::Cluster;

/// Whether all that share the network of a job's copies make way for what matters so much.
fn all_give_way(cluster: &Cluster, spec: &JobSpec, to: u8) -> bool {
    let mut others = cluster.state().joining(spec);
    others.all(|(_, other)| {
        let keeps_files = other.groups.iter().any(GroupSpec::keeps_files);
        other.priority < to && other.on_loss == OnLoss::Replace && !keeps_files
    })
}

/// How much a copy matters, where it makes way for a group that matters so much.
pub(crate) fn gives_way(cluster: &Cluster, claim: &Claim, to: u8, comes: &GroupSpec) -> Option<u8> {
    let job = &claim.slot.job;
    let (_, spec) = cluster.state().spec_of(job).filter(|(_, it)| it.priority < to)?;
    if comes.near.iter().any(|name| name == spec.known_as()) {
        return None;
    }
    let group = cluster.state().spec(&claim.generation.spec)?.group(&claim.slot.group)?;
    let goes_anywhere = spec.on_loss == OnLoss::Replace
        && !placer::waits_for_lost(cluster, job)
        && !group.keeps_files()
        && group.volumes().next().is_none();
    (goes_anywhere && all_give_way(cluster, spec, to)).then_some(spec.priority)
}

/// How much a job matters, of which somebody calls: perhaps for a copy of an older version.
pub(crate) fn priority(cluster: &Cluster, job: &JobId, called: &JobSpec) -> u8 {
    cluster.state().spec_of(job).map_or(called.priority, |(_, spec)| spec.priority)
}
