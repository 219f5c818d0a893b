//! Selects the jobs that a decision depends on, so that its cost does not grow with finished jobs.
//!
//! Invariant: a job outside the scope has no need that [`is_shared`], so it matters only to a
//! request that names it, its storage or its container.

use std::collections::BTreeSet;

use gossip_core::id::JobId;
use gossip_core::state::State;

use super::Need;
use super::needs;
use crate::store::Reader;

/// The jobs that every decision depends on.
pub(super) fn common(reader: Reader<'_>) -> BTreeSet<JobId> {
    let state = reader.core.state();
    let indexed = state.relevant_jobs().map(|(job, _)| job).chain(state.connected_jobs());
    let claimed = state.all_claims().map(|(_, claim)| claim.slot.job);
    let mut jobs: BTreeSet<_> = indexed.copied().chain(claimed).collect();
    debug_assert!(is_complete(state, &jobs), "the index lacks a job that shares something");
    // Each side of a conflict, and each version that still runs, may join another job.
    let versions = jobs.iter().filter_map(|job| state.job(job)).flat_map(|intent| intent.latest());
    let versions = versions.chain(state.all_claims().map(|(_, claim)| &claim.generation));
    let groups = versions.filter_map(|it| state.spec(&it.spec)).flat_map(|spec| &spec.groups);
    let joined = groups.flat_map(|group| &group.tasks).filter_map(|task| task.run.joins());
    let joined: Vec<_> = joined.flat_map(|name| state.jobs_named(name)).copied().collect();
    jobs.extend(joined);
    jobs
}

/// The jobs outside [`common`] that have these needs, or that these needs refer to.
pub(super) fn named(reader: Reader<'_>, needs: &[Need]) -> BTreeSet<JobId> {
    let (state, mut jobs) = (reader.core.state(), BTreeSet::new());
    for need in needs {
        match need {
            Need::Name(_, name) | Need::Joins(_, name) => jobs.extend(state.jobs_named(name)),
            Need::Storage(origin) | Need::Selects(origin) => jobs.extend(state.lineage(origin)),
            Need::Object(name) => {
                let owner = reader.documents.of_object(&name.id());
                jobs.extend(owner.into_iter().flat_map(|owner| state.jobs_owned_by(owner.id())));
            }
            _ => {}
        }
    }
    jobs.retain(|job| state.spec_of(job).is_some_and(|(_, spec)| reader.can_run_again(job, spec)));
    jobs
}

/// Whether another job's admission can depend on it without [`named`] finding its job.
fn is_shared(need: &Need) -> bool {
    match need {
        Need::Port(_)
        | Need::Ingress(_)
        | Need::OfferedPort(_)
        | Need::Route { .. }
        | Need::Network(_)
        | Need::Object(_)
        | Need::Volume(_)
        | Need::Storage(_)
        | Need::Joins(..)
        | Need::Selects(_)
        | Need::Service(_) => true,
        // Only the protection of tags reads images, and it reads all jobs.
        Need::Image(_)
        | Need::Name(..)
        | Need::Admin(_)
        | Need::Share { .. }
        | Need::DeployerSocket
        | Need::Account(_)
        | Need::Process { .. }
        | Need::HostNetwork
        | Need::UnlimitedMemory
        | Need::UnpinnedFiles
        | Need::NodePorts(_) => false,
    }
}

fn is_complete(state: &State, jobs: &BTreeSet<JobId>) -> bool {
    let others = state.jobs().filter(|(job, intent)| !intent.removed && !jobs.contains(job));
    let mut specs = others.filter_map(|(job, _)| state.spec_of(job));
    specs.all(|(_, spec)| !needs::of_job(spec).iter().any(is_shared))
}
