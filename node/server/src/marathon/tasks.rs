//! Lists and kills the tasks of apps.

use std::time::Duration;

use serde_json::{Value, json};
use starling_api::frameworks::json::Field;
use starling_api::frameworks::marathon::Replica;
use starling_api::query::SignalQuery;

use super::view::{AppView, Snapshot};
use super::{Call, Refusal, Reply, apps, ok};

const SIGKILL: i32 = 9;
const SIGTERM: i32 = 15;

type Victim<'a> = (&'a AppView, &'a Replica);

pub(super) fn list(call: &Call, all: &Snapshot) -> Reply {
    let states: Vec<_> =
        call.values("status").map(|it| format!("TASK_{}", it.to_uppercase())).collect();
    let is_wanted =
        |task: &Value| states.is_empty() || states.iter().any(|it| task["state"] == **it);
    ok(json!({
        "tasks": all.apps.values()
            .flat_map(|it| all.tasks_of(it))
            .filter(is_wanted)
            .collect::<Vec<_>>(),
    }))
}

pub(super) async fn kill_all(call: &Call, all: &Snapshot, app: &AppView) -> Reply {
    let is_on_host =
        |it: &&Replica| call.values("host").all(|host| all.task(app, it)["host"] == host);
    kill(call, all, app.launched().filter(is_on_host).map(|it| (app, it)).collect(), false).await
}

pub(super) async fn kill_one(call: &Call, all: &Snapshot, app: &AppView, id: &str) -> Reply {
    let task = app
        .launched()
        .find(|it| app.task_id(it) == id)
        .ok_or_else(|| Refusal::missing("Task", id))?;
    kill(call, all, vec![(app, task)], true).await
}

pub(super) async fn kill_listed(call: &Call, all: &Snapshot) -> Reply {
    let ids = Field::root(&call.json()?).texts("ids")?;
    let tasks = all.apps.values().flat_map(|app| app.launched().map(move |it| (app, it)));
    kill(call, all, tasks.filter(|(app, it)| ids.contains(&app.task_id(it))).collect(), false).await
}

/// Scaling down removes the highest replicas. A victim below those is killed and starts again.
async fn kill(call: &Call, all: &Snapshot, mut victims: Vec<Victim<'_>>, is_single: bool) -> Reply {
    if call.flag("wipe") == Some(true) {
        return Err(Refusal::new(
            axum::http::StatusCode::BAD_REQUEST,
            "wipe is not supported; use `starling volume rm`",
        ));
    }
    let shown: Vec<_> = victims.iter().map(|(app, it)| all.task(app, it)).collect();
    let mut reply =
        if is_single { json!({ "task": shown.first() }) } else { json!({ "tasks": shown }) };
    if call.flag("scale") == Some(true) {
        let left = |app: &AppView| {
            app.instances()
                .saturating_sub(victims.iter().filter(|it| it.0.id == app.id).count() as u32)
        };
        let counts: Vec<_> = all
            .apps
            .values()
            .map(|app| (app, left(app)))
            .filter(|(app, left)| *left < app.instances())
            .collect();
        victims.retain(|(app, it)| {
            counts.iter().any(|(of, left)| of.id == app.id && it.slot.index <= *left)
        });
        reply = apps::scale(call, all, counts).await?;
    }
    for (app, task) in victims {
        signal(call, task, SIGTERM).await?;
        let grace_ms =
            app.spec.groups.iter().flat_map(|it| &it.tasks).map(|it| it.stop_grace_ms).max();
        let (later, id, app) = (call.clone(), app.task_id(task), app.id.clone());
        call.service.tracker().spawn(call.service.shutdown().clone().run_until_cancelled_owned(
            async move {
                tokio::time::sleep(Duration::from_millis(grace_ms.unwrap_or(0))).await;
                let now = later.snapshot().await.ok()?;
                let app = now.apps.get(&app)?;
                let survivor = app.launched().find(|it| app.task_id(it) == id)?;
                signal(&later, survivor, SIGKILL).await.ok()
            },
        ));
    }
    ok(reply)
}

async fn signal(call: &Call, task: &Replica, signal: i32) -> Result<(), Refusal> {
    let target = (format!("{}.{}", task.job, task.slot.index), "signal".to_owned());
    call.service
        .control_task(&call.principal, target, SignalQuery { signal: Some(signal), main: false })
        .await?;
    Ok(())
}
