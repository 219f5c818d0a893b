//! Stopping, starting and removing jobs, and waiting until that has taken effect.

use std::collections::BTreeSet;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use gossip_core::fact::{ClaimState, TaskEnd};
use gossip_core::id::JobId;
use gossip_core::spec::GroupSpec;
use serde::Deserialize;
use starling_core::Core;
use starling_core::effect::{Ack, Ask};
use starling_core::view::Ended;
use tokio::time::{Instant, timeout_at};

use super::answer::{Path, Query, Refused};
use super::find;
use super::jobs::{AckQuery, accepted, take, view};
use super::pulse::Pulse;
use super::types::{Accepted, Complaint, Durable, Launched};
use crate::agent::Doors;

/// How long tasks may take to end beyond their stop timeout.
const STOP_MARGIN: Duration = Duration::from_secs(30);

/// How long `launch` waits for a node to take a task: one round of bids.
const PLACED_WITHIN: Duration = Duration::from_millis(800);

/// How long it waits for that node to start the program.
const STARTED_WITHIN: Duration = Duration::from_secs(5);

/// The longest that a removal waits for the job's tasks: it is done to its end, whether
/// anybody waits or not.
const GONE_WITHIN_MAX: Duration = Duration::from_secs(120);

#[derive(Debug, Deserialize)]
pub(super) struct StopQuery {
    /// Answer only after the tasks have ended.
    #[serde(default)]
    wait: bool,
}

/// `POST /v1/jobs/{job}/stop`.
pub(super) async fn stop(
    State(doors): State<Doors>,
    Query(StopQuery { wait }): Query<StopQuery>,
    Path(text): Path<String>,
    Query(AckQuery { ack }): Query<AckQuery>,
) -> Result<(StatusCode, Json<Accepted>), Refused> {
    let job = find::job(&doors, &text).await?;
    let (status, Json(mut accepted)) = change(&doors, job, Ask::Stop(job), ack).await?;
    if wait {
        wait_until_stopped(&doors, job).await?;
        let tasks = doors.agent.look(move |core, _| core.task_views(&job, Ended::Hidden)).await?;
        let nodes: BTreeSet<_> =
            tasks.iter().filter(|it| it.node.is_some()).map(|it| &it.node_name).collect();
        accepted.notices.extend(
            nodes.iter().map(|node| {
                format!("node {node} is unreachable; its tasks stop when it reconnects")
            }),
        );
    }
    Ok((status, Json(accepted)))
}

async fn wait_until_stopped(doors: &Doors, job: JobId) -> Result<(), Refused> {
    let grace = move |core: &Core, _| {
        core.state().spec_of(&job)?.1.groups.iter().map(GroupSpec::grace_ms).max()
    };
    let grace = Duration::from_millis(doors.agent.look(grace).await?.unwrap_or(0));
    let Some(node) = left(doors, job, grace + STOP_MARGIN).await?.pop_first() else {
        return Ok(());
    };
    let complaint = Complaint::new("timeout", "the job is still stopping")
        .because(format!("node {node} has not reported the end of its tasks"))
        .hint(format!("check its agent with `starling node inspect {node}`"));
    Err(Refused::new(StatusCode::REQUEST_TIMEOUT, complaint))
}

/// `POST /v1/jobs/{job}/start`: continues a job that is over with a new one of the same origin.
pub(super) async fn start(
    State(doors): State<Doors>,
    Path(text): Path<String>,
    Query(AckQuery { ack }): Query<AckQuery>,
) -> Result<(StatusCode, Json<Accepted>), Refused> {
    let named = find::job(&doors, &text).await?;
    let latest = move |core: &Core, _| {
        let state = core.state();
        let job =
            state.lineage(&named).pop().filter(|it| state.job(it).is_some_and(|it| !it.removed))?;
        Some((job, state.origin(&job), state.spec_of(&job)?.1.as_asked(), core.is_over(&job)))
    };
    let (job, origin, mut spec, is_over) =
        doors.agent.look(latest).await?.ok_or_else(|| Refused::no_such_job(&text))?;
    let name = spec.reference();
    if !is_over {
        let notices = vec![format!("{name} is already started")];
        let (durable, on) = (Durable::Local, vec![doors.facts.name.clone()]);
        return Ok((StatusCode::OK, Json(Accepted { job, name, durable, on, notices })));
    }
    wait_until_stopped(&doors, job).await?;
    take(&mut spec, None);
    spec.tasks_mut().for_each(|task| task.attached = false);
    (spec.resumes, spec.update.canaries) = (Some(origin), None);
    let notices = super::images::apply_config(&doors, &mut spec).await?;
    let job = gossip_core::state::State::successor(&job);
    let reply = doors
        .agent
        .ask(Ask::SubmitOnce { job, spec: Box::new(spec), nowhere_else: false }, ack)
        .await?;
    Ok((StatusCode::ACCEPTED, Json(Accepted { notices, ..accepted(&doors, reply, name).await? })))
}

/// `GET /v1/jobs/{job}/launch`.
pub(super) async fn launch(
    State(doors): State<Doors>,
    Path(text): Path<String>,
) -> Result<Json<Launched>, Refused> {
    let job = find::job(&doors, &text).await?;
    let (began, mut pulse) = (Instant::now(), Pulse::new(&doors));
    loop {
        pulse.turn().await;
        let state = doors.agent.look(move |core, _| launched(core, &job)).await?;
        let limit = match state {
            Launched::Pending => PLACED_WITHIN,
            Launched::Starting { .. } => STARTED_WITHIN,
            Launched::Started | Launched::Failed { .. } => return Ok(Json(state)),
        };
        if !matches!(timeout_at(began + limit, pulse.changed()).await, Ok(Ok(()))) {
            return Ok(Json(state));
        }
    }
}

/// The result of the first slot that has one.
fn launched(core: &Core, job: &JobId) -> Launched {
    let state = core.state();
    let Some((_, spec)) = state.spec_of(job) else { return Launched::Started };
    let ended = |node, end: &TaskEnd| match end {
        TaskEnd::NotStarted { code, reason } => Launched::Failed {
            node: core.node_name(node),
            exit_code: *code,
            reason: reason.clone(),
            will_retry: !core.is_over(job),
        },
        _ => Launched::Started,
    };
    let mut result = if state.wants_any(job) { Launched::Pending } else { Launched::Started };
    for slot in spec.slots(job) {
        for (node, claim) in state.claims(&slot) {
            match &claim.state {
                ClaimState::Starting => result = Launched::Starting { node: core.node_name(node) },
                ClaimState::Waiting { last } => return ended(node, last),
                ClaimState::Running | ClaimState::Stopping => return Launched::Started,
            }
        }
        if let Some((rank, outcome)) = state.outcomes(&slot).find(|(_, it)| it.end.is_final()) {
            return ended(&rank.node, &outcome.end);
        }
    }
    result
}

#[derive(Debug, Deserialize)]
pub(super) struct RemoveQuery {
    /// How long to wait until no member has a task of it any more.
    #[serde(default)]
    wait_s: u64,
}

/// `DELETE /v1/jobs/{job}`.
pub(super) async fn remove(
    State(doors): State<Doors>,
    Path(text): Path<String>,
    Query(RemoveQuery { wait_s }): Query<RemoveQuery>,
    Query(AckQuery { ack }): Query<AckQuery>,
) -> Result<(StatusCode, Json<Accepted>), Refused> {
    let job = find::job(&doors, &text).await?;
    let continued = move |core: &Core, _| {
        let earlier = core.state().lineage(&job).into_iter().take_while(|it| *it != job);
        earlier.filter(|it| core.state().job(it).is_some_and(|it| !it.removed)).collect::<Vec<_>>()
    };
    for earlier in doors.agent.look(continued).await? {
        let _accepted = change(&doors, earlier, Ask::Remove(earlier), Ack::Local).await?;
    }
    let (status, Json(mut accepted)) = change(&doors, job, Ask::Remove(job), ack).await?;
    if wait_s > 0 {
        let limit = Duration::from_secs(wait_s).min(GONE_WITHIN_MAX);
        let left = left(&doors, job, limit).await?;
        if !left.is_empty() {
            let nodes: Vec<_> = left.into_iter().collect();
            let notice = format!("tasks of {} still end on {}", accepted.name, nodes.join(", "));
            accepted.notices.push(notice);
        }
    }
    Ok((status, Json(accepted)))
}

/// Waits until no member has a task of a job any more; the names of those that still have one
/// when the time is over. One that is lost is not waited for.
async fn left(doors: &Doors, job: JobId, limit: Duration) -> Result<BTreeSet<String>, Refused> {
    let deadline = Instant::now() + limit;
    let mut pulse = Pulse::new(doors);
    loop {
        pulse.turn().await;
        let having = move |core: &Core, _| {
            let views = core.task_views(&job, Ended::Hidden).into_iter();
            let held = views.filter(|task| task.node.is_some_and(|node| !core.is_lost(&node)));
            held.map(|task| task.node_name).collect::<BTreeSet<_>>()
        };
        let left = doors.agent.look(having).await?;
        if left.is_empty() {
            return Ok(left);
        }
        let changed = timeout_at(deadline, pulse.changed()).await;
        if !matches!(changed, Ok(Ok(()))) {
            return Ok(left);
        }
    }
}

async fn change(
    doors: &Doors,
    job: JobId,
    ask: Ask,
    ack: Ack,
) -> Result<(StatusCode, Json<Accepted>), Refused> {
    let name = view(doors, job).await?.reference();
    let reply = doors.agent.ask(ask, ack).await?;
    accepted(doors, reply, name).await.map(|accepted| (StatusCode::ACCEPTED, Json(accepted)))
}
