//! Which tasks a job of higher priority may preempt.

use gossip_core::fact::Claim;
use gossip_core::id::JobId;
use gossip_core::namespace::Preemption;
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

fn may_preempt_in(cluster: &Cluster, by: &JobSpec, namespace: &str) -> bool {
    !by.confined
        || match cluster.state().policy(&by.namespace).preemption {
            Preemption::Never => false,
            Preemption::Namespace => by.namespace == namespace,
            Preemption::Cluster => true,
        }
}

/// The priority of a task, if this group of the job `by` may preempt it.
pub(crate) fn gives_way(
    cluster: &Cluster,
    claim: &Claim,
    by: &JobSpec,
    comes: &GroupSpec,
) -> Option<u8> {
    let (job, to) = (&claim.slot.job, by.priority);
    let (_, spec) = cluster.state().spec_of(job).filter(|(_, it)| it.priority < to)?;
    if !may_preempt_in(cluster, by, &spec.namespace)
        || comes.near.iter().any(|name| name == spec.known_as())
    {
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
