//! Jobs that start after others are well, or have ended well.
//!
//! It counts for the start alone: a copy that is replaced later waits for nobody, or one job
//! that falls over would keep all others down. The last job of a name is meant.

use std::time::Duration;

use gossip_core::id::JobId;
use gossip_core::slot::SlotId;
use gossip_core::spec::{JobKind, JobSpec, reference};

use crate::cluster::Cluster;
use crate::jobs::cron;
use crate::view::{JobState, View};

/// How often a job looks whether those before it are well.
pub(crate) const LOOK_EVERY: Duration = Duration::from_millis(500);

/// Why a job that never ran has to wait for another.
pub(crate) fn waits_for_other(view: View<'_>, job: &JobId) -> Option<String> {
    let (_, spec) = view.cluster.state().spec_of(job)?;
    if spec.after.is_empty() || has_begun(view.cluster, job, spec) {
        return None;
    }
    spec.after.iter().find_map(|name| lacks(view, &spec.namespace, name))
}

pub(crate) fn has_begun(cluster: &Cluster, job: &JobId, spec: &JobSpec) -> bool {
    spec.slots(job).any(|slot| cluster.state().ranks(&slot).next().is_some())
}

/// The last job of a name, of those that were not stopped if there is one.
pub(super) fn last_named(cluster: &Cluster, namespace: &str, name: &str) -> Option<JobId> {
    let named = cluster.state().jobs_named(name).filter_map(|job| {
        let is_there = cluster.state().spec_of(job)?.1.namespace == namespace;
        let intent = cluster.state().job(job).filter(|intent| is_there && !intent.removed)?;
        Some((intent.is_live(), intent.submitted, *job))
    });
    named.max().map(|(_, _, job)| job)
}

/// What the last job of a name lacks for others to start after it.
fn lacks(view: View<'_>, namespace: &str, name: &str) -> Option<String> {
    let Some(job) = last_named(view.cluster, namespace, name) else {
        let name = reference(namespace, name);
        return Some(format!("depends on {name}, which does not exist"));
    };
    let job = cron::last_run(view.cluster, &job).unwrap_or(job);
    let other = view.job_view(&job)?;
    let is_well = |slot: &SlotId| {
        let mut claims = view
            .cluster
            .state()
            .claims(slot)
            .filter(|(node, claim)| !view.cluster.is_claim_lost(node, claim));
        claims.any(|(_, claim)| claim.is_ready())
    };
    let lacks = match (other.kind, other.state) {
        (_, JobState::Stopped) => "was stopped",
        (Some(JobKind::Service), _) if other.wanted == 0 => "has no replicas",
        (Some(JobKind::Service), _) if view.cluster.state().wanted(&job).iter().all(is_well) => {
            return None;
        }
        (Some(JobKind::Service), _) => "is not healthy yet",
        (_, JobState::Succeeded) => return None,
        (_, JobState::Failed) => "failed",
        _ => "has not finished yet",
    };
    Some(format!("depends on {name}, which {lacks}"))
}
