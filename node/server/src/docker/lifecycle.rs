//! Starts, stops and removes containers, and waits for them.

use std::time::Duration;

use axum::http::StatusCode;
use axum::response::IntoResponse as _;
use gossip_core::id::JobId;
use gossip_core::spec::{JobKind, JobSpec};
use serde_json::json;
use starling_agent::containers::Container;
use starling_agent::event_loop::handle::wall_now;

use starling_api::Ack;
use starling_api::frameworks::docker::Record;
use starling_api::frameworks::inventory::TaskState;
use starling_api::query::{Named, RemoveQuery, SignalQuery, StopQuery};
use starling_api::types::{Launched, Submission};
use tokio::time::{Instant, timeout};

use super::networks::attachments;
use super::{Call, Refusal, Reply, create, json_lines, no_content, ok};
use crate::streams::{produced, send_line};

/// How long a start waits for a node to take the container.
const PLACED_WITHIN: Duration = Duration::from_secs(10);
/// How long a removal waits for attached clients to read the last output.
const READ_WITHIN: Duration = Duration::from_secs(3600);
const KILLED_WITHIN: Duration = Duration::from_secs(30);
const SIGKILL: i32 = 9;

/// Its job, if stopping or removing that affects only this container.
fn whole_job(it: &Container) -> Result<Option<JobId>, Refusal> {
    if !it.is_whole_job() {
        return Err(Refusal::conflict(format!(
            "{} is one of several replicas; use `docker service` or `starling scale`",
            it.name
        )));
    }
    Ok(it.last.as_ref().map(|it| it.job))
}

/// Looks at a container until `is_reached`; none once it is gone.
pub(super) async fn watch(
    call: &Call,
    it: &Container,
    is_reached: impl FnMut(&Container) -> bool,
) -> Result<Option<Container>, Refusal> {
    Ok(call.service.watch_container(&call.principal, it, is_reached).await?)
}

pub(super) async fn start(call: &Call, it: &Container) -> Reply {
    if it.is_active() {
        return Ok(StatusCode::NOT_MODIFIED.into_response());
    }
    let console = call.engine.consoles.of(&it.id);
    let submitted = {
        let _alone = console.files.lock().await;
        let is_attached = console.started.receiver_count() > 0;
        submit_start(call, it, is_attached).await
    };
    console.started.send_replace(submitted.as_ref().ok().copied());
    let launched = match submitted {
        Ok(job) => launched(call, job).await,
        Err(refusal) => Err(refusal),
    };
    if it.config()["HostConfig"]["AutoRemove"] == true {
        let (call, id, it) = (call.clone(), it.id.clone(), it.clone());
        call.service.tracker().clone().spawn(
            call.service.shutdown().clone().run_until_cancelled_owned(async move {
                let ended = watch(&call, &it, |it| !it.is_active()).await.ok()??;
                let _late = timeout(READ_WITHIN, console.started.closed()).await;
                let is_same = |it: &Container| {
                    it.job.as_ref().map(|it| it.view.id) == ended.job.as_ref().map(|it| it.view.id)
                };
                let now = call
                    .container(&id)
                    .await
                    .ok()
                    .filter(|it| is_same(it) && !*console.is_restarting.borrow())?;
                remove(&call, &now).await.ok()
            }),
        );
    }
    launched.and_then(|()| no_content())
}

/// Stops the container's held job, if it has one.
pub(super) async fn release(call: &Call, it: &Container) -> Result<(), Refusal> {
    if let Some(last) = it.last.as_ref().filter(|it| it.is_held) {
        call.service
            .stop_job(&call.principal, StopQuery { wait: true }, last.job.to_string(), Ack::Local)
            .await?;
    }
    Ok(())
}

async fn submit_start(call: &Call, it: &Container, is_attached: bool) -> Result<JobId, Refusal> {
    let all = call.containers().await?;
    // A held job may have been added since the caller looked.
    let it = all
        .iter()
        .find(|now| now.id == it.id && now.last.as_ref().is_some_and(|it| it.is_held))
        .unwrap_or(it);
    let Some(record) = &it.record else {
        let job = whole_job(it)?.map(|it| it.to_string()).unwrap_or_default();
        return Ok(call.service.start_job(&call.principal, job, Ack::Local).await?.1.job);
    };
    let mut spec = next_spec(call, it, record, &all).await?;
    spec.tasks_mut().for_each(|it| it.attached = is_attached);
    submit(call, it, spec).await
}

/// The job that a start submits. It keeps what selects the writable layer.
pub(super) async fn next_spec(
    call: &Call,
    it: &Container,
    record: &Record,
    all: &[Container],
) -> Result<JobSpec, Refusal> {
    let (mut spec, _) = create::job(record, &it.namespace, all)?;
    let before = it.last.as_ref().map(|it| &it.writer);
    spec.update.anew = before.map_or(0, |it| it.spec.update.anew);
    // The container keeps its image when the name is given to another.
    for image in spec.tasks_mut().filter_map(|it| it.run.image_mut()) {
        if let Some(pinned) = before.and_then(|it| it.container()?.image()) {
            image.clone_from(pinned);
        } else if !record.image_id.is_empty() {
            let present = call
                .service
                .inspect_image(&call.principal, Named { name: image.name.clone() })
                .await;
            if !present.is_ok_and(|it| it.image.id.to_string() == record.image_id) {
                image.name.clone_from(&record.image_id);
            }
        }
    }
    Ok(spec)
}

/// Submits the container's next job.
pub(super) async fn submit(call: &Call, it: &Container, spec: JobSpec) -> Result<JobId, Refusal> {
    release(call, it).await?;
    let (service, principal) = (&call.service, &call.principal);
    let accepted = match whole_job(it)? {
        Some(job) => service.start_job_as(principal, job, spec, Ack::Local).await?,
        None => {
            service
                .submit_spec(
                    principal,
                    Ack::Local,
                    Submission { nowhere_else: true, ..Submission::new(spec, Some(it.id.clone())) },
                )
                .await?
        }
    };
    Ok(accepted.1.job)
}

/// Waits until the program runs. A job that cannot start is stopped.
pub(super) async fn launched(call: &Call, job: JobId) -> Result<(), Refusal> {
    let deadline = Instant::now() + PLACED_WITHIN;
    let refusal = loop {
        match call.service.wait_for_launch(&call.principal, job.to_string()).await? {
            Launched::Started => return Ok(()),
            Launched::Starting { .. } => {}
            Launched::Pending if Instant::now() < deadline => {}
            Launched::Pending => {
                let why = call.service.explain_job(&call.principal, job.to_string()).await?;
                let reasons: Vec<_> =
                    why.opinions.iter().map(|it| format!("{}: {}", it.name, it.reason)).collect();
                break Refusal(
                    StatusCode::SERVICE_UNAVAILABLE,
                    format!("no node can run the container: {}", reasons.join("; ")),
                );
            }
            // The client chooses its exit code by these words.
            Launched::Failed { exit_code: 127, reason, .. } => {
                break Refusal::bad(format!("executable file not found: {reason}"));
            }
            Launched::Failed { exit_code: 126, reason, .. } => {
                break Refusal::bad(format!("permission denied: {reason}"));
            }
            Launched::Failed { reason, .. } => {
                break Refusal(StatusCode::INTERNAL_SERVER_ERROR, reason);
            }
        }
    };
    call.service
        .stop_job(&call.principal, StopQuery { wait: true }, job.to_string(), Ack::Local)
        .await?;
    Err(refusal)
}

fn signal_of(call: &Call, default: i32) -> Result<i32, Refusal> {
    call.value("signal").map_or(Ok(default), |it| {
        starling_api::job::signal(it).ok_or_else(|| Refusal::bad(format!("invalid signal: {it}")))
    })
}

/// Sends a signal, and returns whether the process ended in time.
async fn signal_and_wait(
    call: &Call,
    it: &Container,
    signal: i32,
    limit: Duration,
) -> Result<bool, Refusal> {
    let Ok(task) = it.running_task() else { return Ok(true) };
    match call
        .service
        .control_task(
            &call.principal,
            (task, "signal".to_owned()),
            SignalQuery { signal: Some(signal), main: true },
        )
        .await
        .map_err(Refusal::from)
    {
        Err(Refusal(StatusCode::CONFLICT, _)) => return Ok(true),
        sent => _ = sent?,
    }
    let start = |it: &Container| {
        it.task.as_ref().filter(|it| it.is_running()).map(|it| (it.view.tender, it.view.restarts))
    };
    Ok(timeout(limit, watch(call, it, |now| start(now) != start(it))).await.is_ok())
}

async fn halt(call: &Call, it: &Container) -> Result<(), Refusal> {
    let (Some(job), Some(task)) = (whole_job(it)?, it.job.as_ref().and_then(|it| it.main_task()))
    else {
        return Ok(());
    };
    let limit =
        call.number::<i32>("t")?.map(|it| Duration::from_secs(it.try_into().unwrap_or(24 * 3600)));
    let is_batch =
        it.job.as_ref().is_some_and(|it| it.spec.kind == JobKind::Batch) && task.restart.is_none();
    // A job's own stop has its own timeout and signal, and does not record the exit code.
    if is_batch || limit.is_some() || call.value("signal").is_some() {
        let signal = signal_of(call, task.stop_signal_number().unwrap_or(15))?;
        if !signal_and_wait(
            call,
            it,
            signal,
            limit.unwrap_or(Duration::from_millis(task.stop_grace_ms)),
        )
        .await?
        {
            signal_and_wait(call, it, SIGKILL, KILLED_WITHIN).await?;
        }
    }
    end_job(call, it, job).await?;
    call.engine.events.container("stop", it);
    Ok(())
}

/// Stops the job unless it has ended by itself.
async fn end_job(call: &Call, it: &Container, job: JobId) -> Result<(), Refusal> {
    if call.container(&it.id).await.is_ok_and(|it| it.is_active()) {
        call.service
            .stop_job(&call.principal, StopQuery { wait: true }, job.to_string(), Ack::Local)
            .await?;
    }
    Ok(())
}

pub(super) async fn stop(call: &Call, it: &Container) -> Reply {
    if !it.is_active() {
        return Ok(StatusCode::NOT_MODIFIED.into_response());
    }
    halt(call, it).await.and_then(|()| no_content())
}

pub(super) async fn restart(call: &Call, it: &Container) -> Reply {
    let console = call.engine.consoles.of(&it.id);
    console.is_restarting.send_replace(true);
    let restarted = async {
        if it.is_active() {
            halt(call, it).await?;
        }
        start(call, &call.container(&it.id).await?).await
    };
    let restarted = restarted.await;
    console.is_restarting.send_replace(false);
    restarted.inspect(|_| call.engine.events.container("restart", it)).and_then(|_| no_content())
}

pub(super) async fn kill(call: &Call, it: &Container) -> Reply {
    let (signal, _) = (signal_of(call, SIGKILL)?, it.running_task()?);
    call.engine.events.container("kill", it);
    signal_and_wait(
        call,
        it,
        signal,
        if signal == SIGKILL { KILLED_WITHIN } else { Duration::ZERO },
    )
    .await?;
    // Docker does not apply a restart policy to a container that was killed.
    if let Some(job) = it.job.as_ref().filter(|_| signal == SIGKILL && it.record.is_some()) {
        end_job(call, it, job.view.id).await?;
    }
    no_content()
}

pub(super) async fn pause(call: &Call, it: &Container, verb: &str) -> Reply {
    let (task, pauses) = (it.running_task()?, verb == "pause");
    if pauses == (it.state() == "paused") {
        return Err(Refusal::conflict(format!(
            "container {} is {} paused",
            it.id,
            if pauses { "already" } else { "not" }
        )));
    }
    call.service
        .control_task(
            &call.principal,
            (task, if pauses { "pause" } else { "resume" }.to_owned()),
            SignalQuery::default(),
        )
        .await?;
    let _late = timeout(KILLED_WITHIN, watch(call, it, |now| now.state() != it.state())).await;
    call.engine.events.container(verb, it);
    no_content()
}

/// The headers are sent at once: a client starts its container only after it has them.
pub(super) fn wait(call: &Call, it: Container) -> Reply {
    let condition = call.value("condition").unwrap_or("not-running").to_owned();
    if !["not-running", "next-exit", "removed"].contains(&condition.as_str()) {
        return Err(Refusal::bad(format!("invalid condition: {condition}")));
    }
    let (call, console) = (call.clone(), call.engine.consoles.of(&it.id));
    json_lines(produced(&call.service.clone(), async move |to| {
        let job_of = |it: &Container| it.job.as_ref().map(|it| it.view.id);
        let backoff = |it: &Container| {
            it.task
                .as_ref()
                .filter(|it| it.view.state == TaskState::Restarting)
                .map(|it| it.view.restarts)
        };
        let mut last_code = it.exit_code();
        let is_reached = |now: &Container| {
            last_code = now.exit_code();
            let has_ended = !now.is_active()
                && (condition == "not-running" || it.is_active() || job_of(now) != job_of(&it));
            // An exit counts even if a restart policy starts the program again.
            let will_restart = backoff(now).is_some() && backoff(now) != backoff(&it);
            condition != "removed" && (has_ended || will_restart)
        };
        let result = match watch(&call, &it, is_reached).await {
            Ok(Some(_)) => json!({ "StatusCode": last_code }),
            Ok(None) => json!({ "StatusCode": console.exit.borrow().unwrap_or(last_code) }),
            Err(Refusal(_, message)) => {
                json!({ "StatusCode": 125, "Error": { "Message": message } })
            }
        };
        send_line(&to, &result).await
    }))
}

async fn remove(call: &Call, it: &Container) -> Result<(), Refusal> {
    let console = call.engine.consoles.of(&it.id);
    console.exit.send_replace(Some(if it.is_active() { 128 + SIGKILL } else { it.exit_code() }));
    // The document goes last, so that a removal that is cut short can be repeated.
    if let Some(job) = whole_job(it)? {
        match call
            .service
            .remove_job(&call.principal, job.to_string(), RemoveQuery { wait_s: 30 }, Ack::Local)
            .await
            .map_err(Refusal::from)
        {
            Err(Refusal(StatusCode::NOT_FOUND, _)) => {}
            removed => _ = removed?,
        }
    }
    {
        let _alone = call.engine.names.lock().await;
        attachments::forget(call, it).await?;
        crate::docker::create::store(it, call, None).await?;
    }
    console.started.send_replace(None);

    Ok(())
}

pub(super) async fn delete(call: &Call, it: &Container) -> Reply {
    let console = call.engine.consoles.of(&it.id);
    let _alone = console.files.lock().await;
    let it = &call.container(&it.id).await?;
    whole_job(it)?;
    if it.is_active() && !call.flag("force") {
        return Err(Refusal::conflict(format!(
            "cannot remove container \"/{}\": container is running: stop the container before \
             removing or force remove",
            it.name
        )));
    }
    signal_and_wait(call, it, SIGKILL, KILLED_WITHIN).await?;
    // Removing a job deletes its anonymous volumes. Without -v it stays, stopped, and keeps them.
    let has_data = it.last.as_ref().is_some_and(|it| it.writer.spec.has_anonymous_volumes())
        && it.record.is_some()
        && it.config()["HostConfig"]["AutoRemove"] != true;
    if let Some(last) = it.last.as_ref().filter(|_| has_data && !call.flag("v")) {
        release(call, it).await?;
        end_job(call, it, last.job).await?;
        return remove(call, &Container { job: None, last: None, ..it.clone() })
            .await
            .and_then(|()| no_content());
    }
    remove(call, it).await.and_then(|()| no_content())
}

/// Removes only containers that were created through this API.
pub(super) async fn prune(call: &Call) -> Reply {
    let (filters, mut removed) = (call.filters(&["label", "label!"])?, Vec::new());
    for it in call
        .containers()
        .await?
        .iter()
        .filter(|it| it.record.is_some() && !it.is_active() && filters.has_labels(&it.labels()))
    {
        match delete(call, it).await {
            // It was removed or started meanwhile.
            Err(Refusal(StatusCode::NOT_FOUND | StatusCode::CONFLICT, _)) => {}
            done => removed.push(done.map(|_| it.id.clone())?),
        }
    }
    ok(json!({ "ContainersDeleted": removed, "SpaceReclaimed": 0 }))
}

/// Removes the `--rm` containers that ended over an hour ago while their agent was down.
pub(super) fn sweep(call: &Call, mut all: Vec<Container>) {
    let is_old = |it: &Container| {
        it.task.as_ref().is_some_and(|it| {
            u128::from(wall_now().0.saturating_sub(it.view.since.0)) > READ_WITHIN.as_millis()
        })
    };
    all.retain(|it| {
        it.config()["HostConfig"]["AutoRemove"] == true && !it.is_active() && is_old(it)
    });
    let call = call.clone();
    call.service.tracker().clone().spawn(async move {
        for it in all {
            let _next_time = remove(&call, &it).await;
        }
    });
}
