//! `GET /v2/events`: the differences between successive views of the apps, as server-sent events.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use futures::{StreamExt as _, stream};
use gossip_core::id::JobId;
use serde_json::{Value, json};
use starling_agent::host::clock::wall_now;
use starling_agent::store::{Changes, Watch};
use starling_api::frameworks::marathon::timestamp;

use super::Call;
use super::view::{self, AppView, Snapshot};
use crate::listen::tcp::Ends;

/// Changes within this time are merged.
const LOOK_EVERY: Duration = Duration::from_millis(100);

pub(super) fn stream(call: Call, (first, watch): (Snapshot, Watch), ends: Ends) -> Response {
    let wanted: Vec<_> = call.values("event_type").map(str::to_owned).collect();
    let stop = call.service.shutdown().clone();
    let start = (call, first, BTreeMap::<JobId, String>::new(), watch);
    let later = stream::unfold(start, async |(call, mut known, mut deleted, mut watch)| {
        tokio::time::sleep(LOOK_EVERY).await;
        let events = update(&call, &mut known, &mut deleted, watch.next().await.ok()?).await?;
        Some((stream::iter(events), (call, known, deleted, watch)))
    });
    let attached = ("event_stream_attached", json!({ "remoteAddress": ends.peer.ip() }));
    let all = stream::iter([attached]).chain(later.flatten());
    let all = all.filter(move |(kind, _)| {
        std::future::ready(wanted.is_empty() || wanted.iter().any(|it| it == kind))
    });
    let all = all.map(|(kind, mut body)| {
        (body["eventType"], body["timestamp"]) = (kind.into(), timestamp(wall_now()).into());
        Ok::<_, Infallible>(Event::default().event(kind).data(body.to_string()))
    });
    Sse::new(all.take_until(stop.cancelled_owned()))
        .keep_alive(KeepAlive::default())
        .into_response()
}

/// Reads the apps that changed into `known`, and returns their events. `deleted` has the apps whose
/// last task has not ended yet.
async fn update(
    call: &Call,
    known: &mut Snapshot,
    deleted: &mut BTreeMap<JobId, String>,
    changes: Changes,
) -> Option<Vec<(&'static str, Value)>> {
    let is_changed = |app: &AppView| changes.has_lagged || changes.jobs.contains(&app.app.job);
    let before = Snapshot {
        apps: known.apps.extract_if(.., |_, app| is_changed(app)).collect(),
        agents: known.agents.clone(),
    };
    if changes.has_lagged || !changes.nodes.is_empty() {
        known.agents = call.service.list_agents(&call.principal).await.ok()?;
    }
    let now = Snapshot {
        apps: call.apps((!changes.has_lagged).then_some(changes.jobs)).await.ok()?,
        agents: known.agents.clone(),
    };
    let mut events = between(&before, &now);
    for (id, old) in before.apps {
        if !now.apps.contains_key(&id) {
            deleted.insert(old.app.job, id);
        }
    }
    if !deleted.is_empty() {
        let open = call.deletions().await.ok()?;
        for (job, id) in deleted.extract_if(.., |job, _| open.iter().all(|other| other.job != *job))
        {
            events.push(("app_terminated_event", json!({ "appId": id })));
            events.push(("deployment_success", json!({ "id": view::deletion_id(job) })));
        }
    }
    known.apps.extend(now.apps);
    Some(events)
}

fn between(before: &Snapshot, now: &Snapshot) -> Vec<(&'static str, Value)> {
    let tasks = |all: &Snapshot| {
        let tasks = all.apps.values().flat_map(|it| all.tasks_of(it));
        tasks.map(|it| (it["id"].to_string(), it)).collect::<BTreeMap<_, _>>()
    };
    let update = |it: &Value, state: &Value| {
        let body = json!({
            "taskId": it["id"],
            "taskStatus": state,
            "appId": it["appId"],
            "host": it["host"],
            "ports": it["ports"],
            "ipAddresses": it["ipAddresses"],
            "slaveId": it["slaveId"],
            "version": it["version"],
            "message": "",
        });
        ("status_update_event", body)
    };
    let (mut old, mut events) = (tasks(before), Vec::new());
    for (id, it) in tasks(now) {
        let old = old.remove(&id).unwrap_or_default();
        events.extend((old["state"] != it["state"]).then(|| update(&it, &it["state"])));
        let alive = &it["healthCheckResults"][0]["alive"];
        if alive.is_boolean() && *alive != old["healthCheckResults"][0]["alive"] {
            let body = json!({
                "appId": it["appId"],
                "taskId": it["id"],
                "version": it["version"],
                "alive": alive,
            });
            events.push(("health_status_changed_event", body));
        }
    }
    for it in old.values() {
        // A replica that ended by itself is waiting to start again, or has.
        let app = it["appId"].as_str().and_then(|id| now.apps.get(id));
        let slot = it["id"].as_str().and_then(|id| id.rsplit_once('-')).map(|it| it.0);
        let restarts = app.is_some_and(|app| {
            let mut same = app
                .app
                .tasks
                .iter()
                .filter(|task| app.task_id(task).rsplit_once('-').map(|id| id.0) == slot);
            // A task that a user killed leaves no failure.
            same.any(|task| {
                task.last_end
                    .as_ref()
                    .is_some_and(|end| Some(timestamp(end.at).as_str()) >= it["stagedAt"].as_str())
            })
        });
        events.push(update(it, &if restarts { "TASK_FAILED" } else { "TASK_KILLED" }.into()));
    }
    let ended = |kind, it: &AppView| (kind, json!({ "id": it.deployment_id() }));
    for (id, app) in &now.apps {
        let same = before.apps.get(id).filter(|it| it.deployment_id() == app.deployment_id());
        if same.is_none() {
            let definition = view::definition(&app.spec, &app.current_version());
            events.push((
                "api_post_event",
                json!({
                    "uri": format!("/v2/apps{id}"),
                    "clientIp": "",
                    "appDefinition": definition,
                }),
            ));
        }
        events.extend(
            (!app.is_deploying && same.is_none_or(|it| it.is_deploying))
                .then(|| ended("deployment_success", app)),
        );
    }
    for (id, old) in &before.apps {
        let is_replaced =
            now.apps.get(id).is_none_or(|it| it.deployment_id() != old.deployment_id());
        events.extend((old.is_deploying && is_replaced).then(|| ended("deployment_failed", old)));
    }
    events
}
