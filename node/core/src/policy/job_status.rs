//! Predicates on the kind and the progress of a job.

use gossip_core::fact::ClaimState;
use gossip_core::id::JobId;
use gossip_core::intent::JobIntent;
use gossip_core::slot::{Generation, GroupName, SlotId};
use gossip_core::spec::{JobKind, JobSpec, OnLoss};

use crate::cluster::Cluster;
use crate::view::View;

/// Whether nothing of a job is wanted any more: all slots of a batch have ended, or it was
/// stopped.
pub(crate) fn is_over(cluster: &Cluster, job: &JobId) -> bool {
    let Some((_, spec)) = cluster.state().spec_of(job) else { return false };
    // A service may be scaled to nothing for a while.
    let runs_again = (spec.schedule.is_some() || spec.kind == JobKind::Service)
        && cluster.state().job(job).is_some_and(JobIntent::is_live);
    !runs_again && !cluster.state().wants_any(job)
}

/// Whether the open slots of a job are placed all or none: it is a gang, of which nothing runs
/// and nothing has come to its end.
pub(crate) fn gathers(cluster: &Cluster, job: &JobId, spec: &JobSpec) -> bool {
    let has_begun = |slot: SlotId| {
        let mut claims = cluster.state().claims(&slot);
        claims.any(|(node, it)| it.state == ClaimState::Running && !cluster.is_claim_lost(node, it))
            || cluster.state().outcomes(&slot).any(|(_, it)| it.end.is_final())
    };
    spec.gang && !spec.slots(job).any(has_begun)
}

/// Whether copies of a job need leave to run.
pub(crate) fn is_leased(cluster: &Cluster, job: &JobId) -> bool {
    cluster.state().spec_of(job).is_some_and(|(_, spec)| spec.on_loss == OnLoss::NeverTwice)
}

/// Whether each loss of a task of that generation is counted.
pub(crate) fn counts_losses(cluster: &Cluster, generation: &Generation) -> bool {
    cluster.state().spec(&generation.spec).is_some_and(|spec| spec.reruns.is_some())
}

/// Whether it is a service whose copies end before their successors begin.
pub(crate) fn stops_first(cluster: &Cluster, job: &JobId) -> bool {
    cluster
        .state()
        .spec_of(job)
        .is_some_and(|(_, it)| it.kind == JobKind::Service && !it.update.starts_first)
}

/// Whether copies of a group are wanted that nobody has, as far as is known here.
pub(crate) fn lacks_copies(view: View<'_>, job: &JobId, group: &GroupName) -> bool {
    let done = view.scheduler.drives().get(job).map_or(0, |drive| drive.done);
    let is_open = |slot| {
        !view.allocations.is_claimed(view.cluster, &slot, None, |node| !view.cluster.is_lost(node))
    };
    // The log may not have brought it yet.
    view.cluster.state().spec_of(job).is_none()
        || view.cluster.state().wanted_after(job, done).filter(|it| it.group == *group).any(is_open)
}

pub(crate) fn is_stopped_for_good(cluster: &Cluster, job: &JobId) -> bool {
    cluster.state().job(job).is_some_and(|intent| !intent.is_live())
}

/// Whether it is of a service; not while its spec is unknown here.
pub(crate) fn is_service(cluster: &Cluster, generation: &Generation) -> bool {
    cluster.state().spec(&generation.spec).is_some_and(|spec| spec.kind == JobKind::Service)
}
