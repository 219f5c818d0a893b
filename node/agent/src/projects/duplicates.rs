//! Stops all but one job of a service that was brought up on several nodes at once, or in a partition.
//!
//! Until then, a node that runs one of them refuses the others, so they never share a volume.

use std::collections::BTreeSet;
use std::time::Duration;

use gossip_core::id::JobId;
use gossip_core::spec::{CONTAINER_LABEL, JobSpec};
use starling_api::file::compose::is_released;
use starling_api::file::project::{NUMBER_LABEL, container_number};
use starling_core::effect::{Ack, JobEdit};

use crate::agent::Agent;
use crate::error::Gone;
use crate::store::{Changes, Commit, Interest, Reader};

/// The least time between two searches.
const INTERVAL: Duration = Duration::from_secs(1);

/// Runs until the agent stops.
pub(crate) async fn run(agent: Agent) -> Result<(), Gone> {
    let mut watch = agent.store.watch(Interest::Everything);
    let everything = || Changes { has_lagged: true, ..Changes::default() };
    let mut changes = everything();
    loop {
        let commit = agent.store.read(move |reader| repair(reader, &changes)).await?;
        let is_done = commit.is_empty()
            || agent.commit(&agent.own_principal(), commit, Ack::Local).await.is_ok();
        tokio::time::sleep(INTERVAL).await;
        changes = if is_done { watch.next().await? } else { everything() };
    }
}

/// A container that merely has the labels of its image is no replica. What a released agent
/// deployed stays as it is until the next `up`.
fn service_of<'a>(reader: Reader<'a>, job: &JobId) -> Option<&'a JobSpec> {
    let state = reader.core.state();
    let (_, spec) = state.job(job).filter(|intent| intent.is_live()).and(state.spec_of(job))?;
    let is_replica = spec.labels.contains_key(NUMBER_LABEL) || !is_container(spec);
    (spec.project_service().is_some()
        && is_replica
        && !is_released(spec)
        && !reader.core.is_over(job))
    .then_some(spec)
}

fn is_container(spec: &JobSpec) -> bool {
    spec.labels.contains_key(CONTAINER_LABEL)
}

/// Docker Compose may add containers beyond the replicas of `starling compose`.
fn shares_a_replica(loser: &JobSpec, winner: &JobSpec) -> bool {
    let is_covered = is_container(loser) == is_container(winner)
        || winner.groups.iter().any(|group| container_number(&loser.labels) <= group.count);
    is_covered && loser.duplicates_service(winner)
}

/// As in `ps`, a job of `starling compose` wins over a container, and a newer one over an older.
fn repair(reader: Reader<'_>, changes: &Changes) -> Commit {
    let (state, mut commit) = (reader.core.state(), Commit::default());
    let is_due = changes.has_lagged
        || !changes.nodes.is_empty()
        || changes.jobs.iter().any(|job| service_of(reader, job).is_some());
    if !is_due {
        return commit;
    }
    let ranked = state.relevant_jobs().filter_map(|(job, intent)| {
        let spec = service_of(reader, job)?;
        Some((
            (&spec.namespace, spec.project_service()),
            !is_container(spec),
            intent.submitted,
            *job,
        ))
    });
    let (mut service, mut kept) = (None, Vec::<&JobSpec>::new());
    for (own, .., job) in ranked.collect::<BTreeSet<_>>().into_iter().rev() {
        let Some(spec) = service_of(reader, &job) else { continue };
        if service.replace(own) != Some(own) {
            kept.clear();
        }
        if !kept.iter().any(|other| shares_a_replica(spec, other)) {
            kept.push(spec);
        } else if reader.leads(&spec.name) {
            commit.edit(JobEdit::Stop(job));
            commit.operations.push(("stop_job", spec.reference()));
        }
    }
    commit
}
