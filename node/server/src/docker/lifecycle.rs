//! The routes that start, stop and remove containers, and wait for them.

use std::time::Duration;

use axum::http::StatusCode;
use axum::response::IntoResponse as _;
use gossip_core::spec::PROJECT_LABEL;
use serde_json::json;
use starling_agent::containers::{Container, RemoveOptions, StopOptions};
use starling_api::frameworks::inventory::TaskState;

use super::{Call, Refusal, Reply, json_lines, no_content, ok, text};
use crate::streams::{produced, send_line};

/// How long the end of a wait is held back for the clients that are attached.
const OUTPUT_WITHIN: Duration = Duration::from_secs(10);
/// The same if the container will restart: its clients then stay attached, so this always elapses.
const OUTPUT_BEFORE_RESTART: Duration = Duration::from_secs(1);

fn modified(is_modified: bool) -> Reply {
    if is_modified { no_content() } else { Ok(StatusCode::NOT_MODIFIED.into_response()) }
}

fn signal_of(call: &Call) -> Result<Option<i32>, Refusal> {
    let parse = |name| {
        starling_api::job::signal(name)
            .ok_or_else(|| Refusal::bad(format!("invalid signal: {name}")))
    };
    call.value("signal").map(parse).transpose()
}

fn stop_options(call: &Call) -> Result<StopOptions, Refusal> {
    let timeout = call
        .number::<i32>("t")?
        .map(|seconds| Duration::from_secs(seconds.try_into().unwrap_or(24 * 3600)));
    Ok(StopOptions { signal: signal_of(call)?, timeout })
}

pub(super) async fn start(call: &Call, it: &Container) -> Reply {
    modified(call.service.start_container(&call.principal, it).await?)
}

pub(super) async fn stop(call: &Call, it: &Container) -> Reply {
    let was_active = call.service.stop_container(&call.principal, it, stop_options(call)?).await?;
    if was_active {
        call.engine.events.container("stop", it);
    }
    modified(was_active)
}

pub(super) async fn restart(call: &Call, it: &Container) -> Reply {
    let stopped = || call.engine.events.container("stop", it);
    call.service.restart_container(&call.principal, it, stop_options(call)?, stopped).await?;
    call.engine.events.container("restart", it);
    no_content()
}

pub(super) async fn kill(call: &Call, it: &Container) -> Reply {
    let signal = signal_of(call)?;
    // Docker Compose kills every replica, and the service must not restart them.
    let is_replica = it.is_project_replica() && call.is_from("compose/");
    // No signal reaches an unreachable node, but a stop does once it returns.
    let is_lost = it.record.is_some() && it.state() == "dead";
    if (is_replica || is_lost) && signal.is_none_or(|signal| signal == 9) {
        call.service
            .stop_container(&call.principal, it, StopOptions { signal: Some(9), timeout: None })
            .await?;
        return no_content();
    }
    it.running_task()?;
    call.engine.events.container("kill", it);
    call.service.kill_container(&call.principal, it, signal).await?;
    no_content()
}

pub(super) async fn pause(call: &Call, it: &Container, verb: &str) -> Reply {
    call.service.pause_container(&call.principal, it, verb == "pause").await?;
    call.engine.events.container(verb, it);
    no_content()
}

/// The headers are sent at once: a client starts its container only after it has them.
pub(super) fn wait(call: &Call, it: Container) -> Reply {
    let condition = call.value("condition").unwrap_or("not-running").to_owned();
    if !["not-running", "next-exit", "removed"].contains(&condition.as_str()) {
        return Err(Refusal::bad(format!("invalid condition: {condition}")));
    }
    let (call, console) = (call.clone(), call.service.console_of(&it));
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
        // It fails only when the agent stops. The container may still run, and `docker wait` would
        // take any answer for its exit code.
        let reached = call.service.watch_container(&call.principal, &it, is_reached).await.ok()?;
        let result = match reached {
            Some(_) => json!({ "StatusCode": last_code }),
            None => json!({ "StatusCode": console.exit_code().unwrap_or(last_code) }),
        };
        // Clients take the answer to mean that they have all output.
        let restarts = reached.is_some_and(|now| now.is_active());
        let limit = if restarts { OUTPUT_BEFORE_RESTART } else { OUTPUT_WITHIN };
        let _late = tokio::time::timeout(limit, console.started.closed()).await;
        send_line(&to, &result).await
    }))
}

fn is_created_here(call: &Call, container: &Container) -> bool {
    container.record.as_ref().is_some_and(|record| record.node == call.service.node().to_string())
}

pub(super) async fn delete(call: &Call, it: &Container) -> Reply {
    let options = RemoveOptions { force: call.flag("force"), volumes: call.flag("v") };
    if options.volumes && !is_created_here(call, it) {
        call.check_deletion(text(&it.labels()[PROJECT_LABEL])).await?;
    }
    call.service.remove_container(&call.principal, it, options).await?;
    no_content()
}

/// Removes only containers that were created through this node's API.
pub(super) async fn prune(call: &Call) -> Reply {
    let (filters, mut removed) = (call.filters(&["label", "label!", "until"])?, Vec::new());
    let until_ms = filters.until_ms()?;
    for it in call.containers().await?.iter().filter(|it| {
        is_created_here(call, it)
            && !it.is_active()
            && filters.has_labels(&it.labels())
            && it.created().0 < until_ms
    }) {
        match delete(call, it).await {
            // It was removed or started meanwhile.
            Err(Refusal(StatusCode::NOT_FOUND | StatusCode::CONFLICT, _)) => {}
            done => removed.push(done.map(|_| it.id.clone())?),
        }
    }
    ok(json!({ "ContainersDeleted": removed, "SpaceReclaimed": 0 }))
}
