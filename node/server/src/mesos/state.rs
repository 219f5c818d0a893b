//! `/state` of the master and of the agent, and `/weights`.

use std::collections::BTreeMap;

use axum::body::Bytes;
use axum::extract::State;
use axum::routing::get;
use axum::{Extension, Json, Router};
use gossip_core::resource_set::{Quantity, ResourceSet};
use gossip_core::spec::FrameworkTaskKind;
use serde_json::{Value, json};
use starling_agent::service::{Principal, Service};
use starling_api::Ack;
use starling_api::frameworks::mesos::resources::{MIB, in_units};
use starling_api::frameworks::mesos::{VERSION, events};
use starling_api::frameworks::{
    AgentInfo, FrameworkState, FrameworkTaskView, FrameworkView, Weight,
};

use super::Refusal;
use super::files::sandbox_path;
use crate::listen::tcp::Ends;

/// Per framework, as in Mesos.
const COMPLETED_TASKS_MAX: usize = 1000;

pub(super) fn routes() -> Router<Service> {
    let mut router = Router::new();
    for prefix in ["", "/master"] {
        for name in ["state", "state.json"] {
            router = router.route(&format!("{prefix}/{name}"), get(master));
        }
        router = router.route(&format!("{prefix}/weights"), get(weights).put(set_weights));
    }
    router.route("/slave(1)/state", get(agent)).route("/slave(1)/state.json", get(agent))
}

fn resources(it: &Quantity) -> Value {
    let ports: Vec<_> =
        it.ports.ranges().iter().map(|(first, last)| format!("{first}-{last}")).collect();
    json!({
        "cpus": in_units(it.resources.cpu_milli, 1000),
        "mem": in_units(it.resources.memory_bytes, MIB),
        "disk": in_units(it.disk_bytes, MIB),
        "gpus": it.resources.gpus,
        "ports": format!("[{}]", ports.join(", ")),
    })
}

fn used<'a>(tasks: impl Iterator<Item = &'a FrameworkTaskView>) -> Value {
    let live = tasks.filter(|it| !it.status.state.is_terminal());
    resources(&live.fold(ResourceSet::default(), |sum, it| sum.with(&it.task.resources)).total())
}

/// The running tasks and the newest ended ones.
fn split(all: &[&FrameworkTaskView]) -> (Vec<Value>, Vec<Value>) {
    let task = |it: &&FrameworkTaskView| {
        let state = events::state_name(it.status.state);
        json!({
            "id": it.task.id,
            "name": it.task.name,
            "framework_id": it.task.framework,
            "slave_id": it.node.to_string(),
            "executor_id": it.task.executor,
            "role": it.task.role,
            "state": state,
            "resources": resources(&it.task.resources.total()),
            "statuses": [events::status(None, &it.status, true)],
        })
    };
    let tasks = all.iter().copied().filter(|it| it.task.kind != FrameworkTaskKind::Executor);
    let (ended, live): (Vec<_>, Vec<_>) = tasks.partition(|it| it.status.state.is_terminal());
    let newest = &ended[ended.len().saturating_sub(COMPLETED_TASKS_MAX)..];
    (live.iter().map(task).collect(), newest.iter().map(task).collect())
}

fn describe_agent(it: &AgentInfo, tasks: &[FrameworkTaskView]) -> Value {
    json!({
        "id": it.id.to_string(),
        "hostname": it.ip,
        "port": it.port,
        "version": VERSION,
        "active": !it.is_lost,
        "pid": format!("slave(1)@{}", std::net::SocketAddr::new(it.ip, it.port)),
        "resources": resources(&it.capacity),
        "attributes": it.attributes(),
        "used_resources": used(tasks.iter().filter(|task| task.node == it.id)),
    })
}

async fn master(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Extension(ends): Extension<Ends>,
) -> Result<Json<Value>, Refusal> {
    let (agents, tasks) =
        (service.list_agents(&principal).await?, service.list_framework_tasks(&principal).await?);
    let frameworks = service.list_frameworks(&principal).await?.items;
    let framework = |it: &FrameworkView| {
        let own: Vec<_> = tasks.iter().filter(|task| task.task.framework == it.id).collect();
        let executors = own.iter().filter(|it| {
            it.task.kind == FrameworkTaskKind::Executor && !it.status.state.is_terminal()
        });
        let executors = executors
            .map(|it| json!({ "executor_id": it.task.id, "slave_id": it.node.to_string() }));
        let ((live, ended), is_active) = (split(&own), it.state == FrameworkState::Connected);
        json!({
            "id": it.id, "name": it.name, "user": it.owner, "hostname": it.node, "roles": it.roles,
            "active": is_active, "connected": is_active, "resources": used(own.iter().copied()),
            "used_resources": used(own.iter().copied()), "tasks": live, "completed_tasks": ended,
            "executors": executors.collect::<Vec<_>>(),
        })
    };
    let (completed, live): (Vec<_>, Vec<_>) =
        frameworks.into_iter().partition(|it| it.state == FrameworkState::Completed);
    let pid = format!("master@{}", ends.local);
    Ok(Json(json!({
        "version": VERSION,
        "id": service.node().to_string(),
        "pid": pid,
        "leader": pid,
        "cluster": "starling",
        "hostname": ends.local.ip(),
        "leader_info": events::master_info(&service.node(), ends.local),
        "slaves": agents.iter().map(|it| describe_agent(it, &tasks)).collect::<Vec<_>>(),
        "frameworks": live.iter().map(framework).collect::<Vec<_>>(),
        "completed_frameworks": completed.iter().map(framework).collect::<Vec<_>>(),
    })))
}

async fn agent(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
) -> Result<Json<Value>, Refusal> {
    let (agents, mut tasks) =
        (service.list_agents(&principal).await?, service.list_framework_tasks(&principal).await?);
    tasks.retain(|it| it.node == service.node());
    let mut containers = BTreeMap::<_, Vec<_>>::new();
    tasks.iter().for_each(|it| containers.entry(it.status.container).or_default().push(it));
    let (mut live, mut completed) = (Vec::new(), Vec::new());
    for it in service.list_frameworks(&principal).await?.items {
        let (mut running, mut ended) = (Vec::new(), Vec::new());
        for own in containers.values().filter(|own| own[0].task.framework == it.id) {
            let (first, (tasks, completed_tasks)) = (own[0], split(own));
            let list = if own.iter().all(|it| it.status.state.is_terminal()) {
                &mut ended
            } else {
                &mut running
            };
            list.push(json!({
                "id": first.task.executor,
                "name": first.task.name,
                "directory": sandbox_path(first),
                "container": first.status.container.map(|it| it.to_string()),
                "resources": used(own.iter().copied()),
                "tasks": tasks,
                "completed_tasks": completed_tasks,
                "queued_tasks": [],
            }));
        }
        if running.len() + ended.len() > 0 {
            let list =
                if it.state == FrameworkState::Completed { &mut completed } else { &mut live };
            list.push(json!({
                "id": it.id,
                "name": it.name,
                "executors": running,
                "completed_executors": ended,
            }));
        }
    }
    let mut state = agents
        .iter()
        .find(|it| it.id == service.node())
        .map_or(json!({}), |it| describe_agent(it, &tasks));
    (state["frameworks"], state["completed_frameworks"]) = (live.into(), completed.into());
    Ok(Json(state))
}

async fn weights(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
) -> Result<Json<Vec<Weight>>, Refusal> {
    Ok(Json(service.list_weights(&principal).await?.items))
}

async fn set_weights(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    body: Bytes,
) -> Result<(), Refusal> {
    let all: Vec<Weight> =
        serde_json::from_slice(&body).map_err(|error| Refusal::bad_request(&error.to_string()))?;
    for weight in all {
        service.set_weight(&principal, weight, Ack::Replicated).await?;
    }
    Ok(())
}
