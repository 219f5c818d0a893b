//! Waits until the newest version of a service has reached a condition, or cannot.

use std::collections::BTreeSet;
use std::time::Duration;

use gossip_core::health::HealthState;
use gossip_core::id::JobId;
use gossip_core::spec::{JobKind, OnLoss};
use starling_api::deploy::runs_alike;
use starling_api::file::project::Condition;
use starling_api::frameworks::inventory::{Instance, Workload};
use starling_api::text::few;
use starling_api::types::{Complaint, Launched};
use starling_core::Core;
use starling_core::view::{JobState, TaskState};
use tokio::time::{Instant, timeout};

use crate::access::Principal;
use crate::agent::Agent;
use crate::error::ServiceError;
use crate::jobs::JobManager;
use crate::store::Interest;
use crate::store::pulse::Pace;

/// An obstacle must last this long. Bids, adverts and a predecessor's ports take a moment.
const SETTLES_WITHIN: Duration = Duration::from_secs(2);
/// How long a replica may wait for a node although one would take it.
const PLACED_WITHIN: Duration = Duration::from_secs(60);
const LOOK_EVERY: Duration = Duration::from_millis(500);

enum Progress {
    Reached,
    UnderWay,
    /// A replica has no node.
    Unplaced(String),
    /// It does not go on by itself.
    Stuck(String),
    Failed(String),
}

fn progress(job: &Workload, condition: Condition) -> Progress {
    let (view, wants_health) = (&job.view, condition == Condition::Healthy);
    match (view.state, condition) {
        (JobState::Stopped, _) => return Progress::Failed("it was stopped".to_owned()),
        (JobState::Succeeded | JobState::Scheduled, _) | (JobState::Failed, Condition::Started) => {
            return Progress::Reached;
        }
        (JobState::Failed, _) => {
            return Progress::Failed(format!(
                "it exited with code {}",
                view.exit_code.unwrap_or(1)
            ));
        }
        (_, Condition::Completed) if job.spec.kind == JobKind::Service => {
            return Progress::Failed("it is always restarted, so it never completes".to_owned());
        }
        _ => {}
    }
    let live = || job.tasks.iter().filter(|task| !task.view.ended);
    let health = |task: &Instance| task.view.health.as_ref().map(|health| health.state);
    if let Some(task) = live().find(|task| {
        wants_health && !task.view.older && health(task) == Some(HealthState::Unhealthy)
    }) {
        return Progress::Failed(format!("{} is unhealthy: {}", task.view.task, task.view.detail));
    }
    // The result of the `post_start` hooks is the task's readiness.
    let has_hooks = job.main_task().is_some_and(|task| !task.post_start().is_empty());
    let hooks_are = |task: &Instance, state: HealthState| {
        has_hooks && task.readiness.as_ref().is_some_and(|result| result.state == state)
    };
    if let Some(task) =
        live().find(|task| !task.view.older && hooks_are(task, HealthState::Unhealthy))
    {
        let why = task.readiness.as_ref().map_or("", |result| result.output.as_str());
        return Progress::Failed(format!("{}: {why}", task.view.task));
    }
    let has_check = job.main_task().is_some_and(|task| task.health.is_some());
    let is_crashing = |task: &Instance| task.view.is_crashing(crate::host::clock::wall_now());
    for task in live().filter(|task| !task.view.older) {
        match task.view.state {
            TaskState::Paused => {
                return Progress::Failed("it is paused; run `starling compose unpause`".to_owned());
            }
            TaskState::Restarting
                if wants_health
                    && (is_crashing(task)
                        || (task.view.restarts > 1 && (has_check || health(task).is_some()))) =>
            {
                return Progress::Failed(format!(
                    "{} keeps exiting: {}",
                    task.view.task, task.view.detail
                ));
            }
            _ => {}
        }
    }
    let is_held = view.updating.as_ref().is_some_and(|update| update.held);
    let is_there = |task: &&Instance| {
        (!task.view.older || is_held)
            && match task.view.state {
                TaskState::Running if hooks_are(task, HealthState::Starting) => false,
                TaskState::Running => {
                    // Without a check, a crashing task would look ready between two failures.
                    let is_healthy = |state| state == HealthState::Healthy;
                    !wants_health || health(task).map_or(!is_crashing(task), is_healthy)
                }
                TaskState::Restarting | TaskState::Paused => !wants_health,
                _ => false,
            }
    };
    let wanted: BTreeSet<_> = job.spec.slots(&view.id).collect();
    let placed: BTreeSet<_> = live()
        .filter(|task| task.view.state != TaskState::Lost)
        .map(|task| &task.view.slot)
        .collect();
    let is_replaced = |task: &Instance| {
        task.view.state == TaskState::Lost
            && (job.spec.global
                || placed.contains(&task.view.slot)
                || !wanted.contains(&task.view.slot))
    };
    let is_surplus = |task: &Instance| !job.spec.global && !wanted.contains(&task.view.slot);
    let late: Vec<_> =
        live().filter(|task| (!is_there(task) || is_surplus(task)) && !is_replaced(task)).collect();
    if late.is_empty()
        && condition != Condition::Completed
        && (!wants_health || is_held || view.updating.is_none())
    {
        return Progress::Reached;
    }
    if let Some(update) = view.updating.as_ref().filter(|update| update.stuck) {
        return Progress::Stuck(format!("its update waits for {}", update.waits_for));
    }
    match late
        .iter()
        .map(|task| &task.view)
        .find(|task| matches!(task.state, TaskState::Pending | TaskState::Lost))
    {
        Some(task) if task.state == TaskState::Lost && job.spec.on_loss == OnLoss::Wait => {
            Progress::Stuck(format!("its node {} is unreachable", task.node_name))
        }
        Some(task) => Progress::Unplaced(task.detail.clone()),
        None => view
            .updating
            .as_ref()
            .filter(|update| update.unplaced)
            .map_or(Progress::UnderWay, |update| Progress::Unplaced(update.waits_for.clone())),
    }
}

pub(super) fn failure(job: &str, why: String) -> ServiceError {
    let hint = format!("see `starling logs {job}` and `starling why {job}`");
    ServiceError::conflict(
        Complaint::new("service_failed", format!("{job} did not come up")).because(why).hint(hint),
    )
}

pub(super) async fn wait(
    agent: &Agent,
    jobs: &JobManager,
    principal: &Principal,
    id: JobId,
    condition: Condition,
) -> Result<Workload, ServiceError> {
    let (mut watch, mut pace) = (agent.store.watch(Interest::Job(id)), Pace::new());
    let (mut moved, mut unblocked, mut first) = (Instant::now(), Instant::now(), None);
    loop {
        pace.turn().await;
        let job = agent
            .store
            .read(move |reader| reader.get(&id))
            .await?
            .ok_or_else(|| ServiceError::no_such_job(&id.short()))?;
        let failed = |why| Err(failure(&job.spec.reference(), why));
        let (generation, spec) = first.get_or_insert_with(|| (job.generation, job.spec.clone()));
        if *generation != job.generation && job.spec.update.went_back.is_some() {
            return failed("its update failed and was rolled back".to_owned());
        }
        if *generation != job.generation && !runs_alike(spec, &job.spec) {
            return failed("another change has replaced this one".to_owned());
        }
        let has_exited = job
            .tasks
            .iter()
            .any(|task| !task.view.older && task.view.state == TaskState::Restarting);
        if (job.view.state == JobState::Failed || has_exited)
            && let Launched::Failed { reason, .. } =
                jobs.wait_for_launch(principal, id.to_string()).await?
        {
            return failed(reason);
        }
        let gathers = move |core: &Core, _| core.gathers_volumes(core.state().spec_of(&id)?.1);
        let progress = progress(&job, condition);
        let gathers = match progress {
            Progress::Unplaced(_) | Progress::Stuck(_) => agent.store.look(gathers).await?,
            _ => None,
        };
        let progress = match (progress, gathers) {
            (_, Some(true)) => Progress::UnderWay,
            (Progress::Stuck(why), Some(false)) => Progress::Unplaced(why),
            (progress, _) => progress,
        };
        let obstacle = match progress {
            Progress::Reached => return Ok(job),
            Progress::Failed(why) => return failed(why),
            Progress::UnderWay => {
                moved = Instant::now();
                None
            }
            Progress::Stuck(why) => Some(why),
            Progress::Unplaced(why) if moved.elapsed() > PLACED_WITHIN => {
                Some(format!("no node took it; {why}"))
            }
            Progress::Unplaced(_) if moved.elapsed() < LOOK_EVERY || gathers.is_some() => None,
            Progress::Unplaced(why)
                if agent.store.look(move |core, _| core.awaits_node(&id)).await? =>
            {
                Some(why)
            }
            Progress::Unplaced(_) => refusals(jobs, principal, &job).await?,
        };
        match obstacle {
            Some(why) if unblocked.elapsed() > SETTLES_WITHIN => return failed(why),
            Some(_) => {}
            None => unblocked = Instant::now(),
        }
        timeout(LOOK_EVERY, watch.next()).await.ok().transpose()?;
    }
}

/// The reasons of all nodes, if none would take a replica.
async fn refusals(
    jobs: &JobManager,
    principal: &Principal,
    job: &Workload,
) -> Result<Option<String>, ServiceError> {
    let why = jobs.explain_job(principal, job.view.id.to_string()).await?;
    let eligible = why.opinions.iter().filter(|node| {
        job.spec.groups.iter().any(|group| group.pinned_node().is_none_or(|only| only == node.node))
    });
    let reasons = eligible.map(|node| (node.name.clone(), node.reason.clone())).chain(why.unknown);
    let reasons: Vec<_> = reasons.map(|(node, reason)| format!("{node}: {reason}")).collect();
    Ok(why.opinions.iter().all(|node| !node.would_bid).then(|| few(reasons).join("; ")))
}
