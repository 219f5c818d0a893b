//! The tasks of this node that write to what is backed up: their commands, and their pause.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::{Duration, Instant};

use futures::future::join_all;
use gossip_core::health::{Check, Probe};
use gossip_core::spec::JobSpec;
use runtime::TaskId;
use starling_api::text::chain;
use starling_core::Core;
use starling_core::health::Answer;
use starling_core::ledger::AllocationId;

use super::{TOO_SLOW, TOO_SLOW_HINT};
use crate::agent::Agent;
use crate::backups::inventory::overlap;
use crate::backups::manifest::Source;
use crate::backups::operation::Progress;
use crate::backups::{blocking, failed};
use crate::error::{Gone, ServiceError};
use crate::host::grants::resolve;
use crate::host::launch::naming;
use crate::tasks::health;

const COMMAND_WITHIN_MS: u64 = 3_600_000;
/// A task may start or end at the wrong moment.
const TRIES: u32 = 3;
const RETRY_AFTER: Duration = Duration::from_secs(1);

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Task {
    id: TaskId,
    job: String,
    command: Option<String>,
}

/// Each allocation that writes any of the sources, with their indices.
async fn writers(
    agent: &Agent,
    sources: &[Source],
) -> Result<BTreeMap<AllocationId, (JobSpec, BTreeSet<usize>)>, Gone> {
    let look = |core: &Core, _| {
        let all = core
            .allocations()
            .iter()
            .filter_map(|(id, own)| Some((id, core.state().spec(&own.claim.generation.spec)?)));
        let all = all.filter(|(_, spec)| spec.groups.iter().any(|group| group.keeps_files()));
        Vec::from_iter(all.map(|(id, spec)| (id.clone(), spec.clone(), core.mounted_copies(id))))
    };
    let written = |(id, spec, copies): (_, JobSpec, Option<BTreeMap<String, u64>>)| {
        let only_reads = |name: &str| {
            spec.groups
                .iter()
                .flat_map(|group| group.volumes())
                .filter(|(own, _)| *own == name)
                .map(|(_, writes)| writes)
                .max()
                == Some(false)
        };
        let writes = |index: &usize| match &sources[*index] {
            Source::Volume { copy, .. } => copies
                .as_ref()
                .is_none_or(|all| all.iter().any(|(name, id)| *id == copy.id && !only_reads(name))),
            Source::Path { path, .. } => spec.binds().any(|(bound, writes)| {
                writes && overlap(resolve(bound.as_ref()), resolve(path.as_ref()))
            }),
            Source::Image { .. } => false,
        };
        let indices = BTreeSet::from_iter((0..sources.len()).filter(writes));
        (!indices.is_empty()).then_some((id, (spec, indices)))
    };
    Ok(agent.store.look(look).await?.into_iter().filter_map(written).collect())
}

/// Divides the sources so that no task writes to two groups.
pub(super) async fn groups(
    agent: &Agent,
    sources: &[Source],
) -> Result<Vec<BTreeSet<usize>>, Gone> {
    let mut groups = Vec::from_iter((0..sources.len()).map(|index| BTreeSet::from([index])));
    for (_, written) in writers(agent, sources).await?.into_values() {
        let merged =
            groups.extract_if(.., |group| !group.is_disjoint(&written)).flatten().collect();
        groups.insert(0, merged);
    }
    Ok(groups)
}

pub(super) async fn tasks(agent: &Agent, sources: &[Source]) -> Result<Vec<Task>, Gone> {
    let writers = writers(agent, sources).await?;
    let task = |(id, allocation, sidecar): (_, AllocationId, Option<String>)| {
        let spec = &writers[&allocation].0;
        let own = spec.group(&allocation.slot.group).and_then(|group| {
            group.tasks.iter().find(|task| sidecar.as_ref().is_none_or(|name| *name == task.name))
        });
        Task {
            id,
            job: spec.reference(),
            command: own.filter(|_| !spec.is_held()).and_then(|task| task.backup_command.clone()),
        }
    };
    let mut all = Vec::from_iter(
        naming::running_parts(&agent.runtime, &Vec::from_iter(writers.keys().cloned()))
            .into_iter()
            .map(task),
    );
    all.sort_by(|a, b| a.id.cmp(&b.id));
    Ok(all)
}

pub(super) fn skipped_command(tasks: &[Task]) -> Option<String> {
    let Task { job, .. } = tasks.iter().find(|task| task.command.is_some())?;
    Some(format!(
        "the backup command of {job} was not run, because writes are waiting for a replica"
    ))
}

/// Returns the first failure.
pub(super) async fn run_commands(
    agent: &Agent,
    tasks: &[Task],
    progress: &Progress,
) -> Option<String> {
    let mut failure = None;
    for Task { id, job, command } in tasks {
        let Some(command) = command else { continue };
        progress.say(format!("running the backup command of {job}"));
        let probe = Probe::Program(["/bin/sh", "-c", command].map(str::to_owned).into());
        let check = Check {
            probe,
            interval_ms: 0,
            timeout_ms: COMMAND_WITHIN_MS,
            start_period_ms: 0,
            start_interval_ms: 0,
            retries: 0,
        };
        if let Answer::Badly { output } = health::ask(&agent.runtime, id, &check).await {
            failure.get_or_insert(format!("the backup command of {job} failed: {output}"));
        }
    }
    failure
}

/// Runs `work` while no task can write to the sources. Returns how long they were paused.
pub(super) async fn while_paused(
    agent: &Agent,
    sources: &[Source],
    limit: Duration,
    work: impl Fn(Option<Instant>) -> io::Result<()> + Clone + Send + 'static,
) -> Result<Duration, ServiceError> {
    let mut obstacle = "its tasks keep starting or ending".to_owned();
    for _ in 0..TRIES {
        let (paused, began, work) = (tasks(agent, sources).await?, Instant::now(), work.clone());
        let deadline = paused.first().map(|_| began + limit);
        let begun =
            join_all(paused.iter().map(|task| agent.runtime.begin_snapshot(&task.id, limit))).await;
        let result = match paused
            .iter()
            .zip(begun)
            .find_map(|(task, result)| Some((&task.job, result.err()?)))
        {
            Some((job, error)) => {
                obstacle = format!(
                    "cannot pause {job}: {}; if an older version started it, restart it",
                    chain(&error)
                );
                None
            }
            None => Some(blocking(move || work(deadline)).await),
        };
        let is_alone = tasks(agent, sources).await? == paused;
        let ended = join_all(paused.iter().map(|task| agent.runtime.end_snapshot(&task.id))).await;
        if deadline.is_some_and(|deadline| deadline <= Instant::now()) {
            return Err(failed(format!("{TOO_SLOW} {limit:?}; {TOO_SLOW_HINT}")));
        }
        if result.transpose()?.is_some() && is_alone && ended.iter().all(Result::is_ok) {
            return Ok(deadline.map_or(Duration::ZERO, |_| began.elapsed()));
        }
        tokio::time::sleep(RETRY_AFTER).await;
    }
    Err(failed(obstacle))
}
