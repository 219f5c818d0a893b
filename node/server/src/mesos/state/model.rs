//! The JSON objects that the master's and the agent's endpoints share.

use std::net::SocketAddr;

use gossip_core::moment::WallTime;
use gossip_core::resource_set::ResourceSet;
use serde_json::{Value, json};
use starling_api::frameworks::json::without_nulls;
use starling_api::frameworks::mesos::{VERSION, events, resources};
use starling_api::frameworks::{AgentView, FrameworkTaskView, FrameworkView, Snapshot, TaskState};

use super::allocation::{Allocation, is_active, reservations_by_role};

/// Per framework, as in Mesos.
pub(super) const COMPLETED_TASKS_MAX: usize = 1000;

/// Joins the fields of several objects. A later field replaces an earlier one.
pub(super) fn merge(objects: impl IntoIterator<Item = Value>) -> Value {
    let mut all = serde_json::Map::new();
    for object in objects {
        if let Value::Object(fields) = object {
            all.extend(fields);
        }
    }
    all.into()
}

/// Whether an id passes an optional query parameter.
pub(super) fn selects(parameter: &Option<String>, id: &str) -> bool {
    parameter.as_deref().is_none_or(|wanted| wanted == id)
}

pub(super) fn seconds(time: WallTime) -> f64 {
    time.0 as f64 / 1000.0
}

pub(super) fn summary(set: &ResourceSet) -> Value {
    resources::summary(&set.total())
}

/// `Resource` messages. The endpoints report a reservation in both the old and the refined format.
pub(super) fn resource_list(set: &ResourceSet, allocated_to: Option<&str>) -> Vec<Value> {
    let encode = |is_refined| resources::encode(set, allocated_to.unwrap_or("*"), is_refined);
    let mut list = Vec::new();
    for (refined, old) in encode(true).into_iter().zip(encode(false)) {
        let mut resource = merge([old.to_json(), refined.to_json()]);
        if let (None, Some(fields)) = (allocated_to, resource.as_object_mut()) {
            fields.remove("allocation_info");
        }
        list.push(resource);
    }
    list
}

pub(super) fn reservation_summaries(set: &ResourceSet) -> Value {
    reservations_by_role(set).into_iter().map(|(role, set)| (role, summary(&set))).collect()
}

fn task(snapshot: &Snapshot, view: &FrameworkTaskView) -> Value {
    let agent = snapshot.agents.get(&view.node).map(|agent| &agent.info);
    let fields = json!({
        "id": view.task.id,
        "name": view.task.name,
        "framework_id": view.task.framework,
        "slave_id": view.node.to_string(),
        "executor_id": view.task.executor,
        "role": view.task.role,
        "state": events::state_name(view.status.state),
        "resources": summary(&view.task.resources),
        "statuses": [merge([
            events::status(agent, &view.status, true).to_json(),
            json!({ "source": events::reporter(&view.status).name() }),
        ])],
    });
    merge([details(snapshot, view), fields])
}

pub(super) fn details(snapshot: &Snapshot, view: &FrameworkTaskView) -> Value {
    Value::Object(snapshot.details.get(&view.job).cloned().unwrap_or_default())
}

pub(super) fn task_list(snapshot: &Snapshot, tasks: &[&FrameworkTaskView]) -> Value {
    tasks.iter().map(|view| task(snapshot, view)).collect()
}

/// The fields `tasks` and `completed_tasks`.
pub(super) fn task_fields(snapshot: &Snapshot, allocation: &Allocation<'_>) -> Value {
    let ended = allocation.tasks(TaskState::is_terminal);
    let newest = &ended[ended.len().saturating_sub(COMPLETED_TASKS_MAX)..];
    json!({
        "tasks": task_list(snapshot, &allocation.tasks(is_active)),
        "completed_tasks": task_list(snapshot, newest),
    })
}

pub(super) fn framework(view: &FrameworkView) -> Value {
    let is_multi_role = view.profile.capabilities.iter().any(|name| name == "MULTI_ROLE");
    without_nulls(&json!({
        "id": view.id,
        "name": view.name,
        "user": view.owner,
        "hostname": view.node,
        "roles": view.roles,
        "role": view.roles.first().filter(|_| !is_multi_role && view.roles.len() == 1),
        "principal": view.profile.principal,
        "checkpoint": view.profile.checkpoint,
        "failover_timeout": view.failover_timeout_ms as f64 / 1000.0,
    }))
}

pub(super) fn agent(view: &AgentView, allocation: &Allocation<'_>) -> Value {
    let info = &view.info;
    json!({
        "id": info.id.to_string(),
        "hostname": info.ip,
        "port": info.port,
        "pid": format!("slave(1)@{}", SocketAddr::new(info.ip, info.port)),
        "version": VERSION,
        "capabilities": ["MULTI_ROLE", "HIERARCHICAL_ROLE"],
        "active": !info.is_lost,
        "attributes": info.attributes(),
        "resources": resources::summary(&info.capacity),
        "used_resources": summary(&allocation.used()),
        "reserved_resources": reservation_summaries(&view.reserved),
        "unreserved_resources": summary(&view.unreserved),
    })
}

/// The fields that list a node's capacity as `Resource` messages.
pub(super) fn full_resources(view: &AgentView) -> Value {
    let reserved: Value = reservations_by_role(&view.reserved)
        .into_iter()
        .map(|(role, set)| (role, resource_list(&set, None)))
        .collect();
    json!({
        "reserved_resources_full": reserved,
        "unreserved_resources_full": resource_list(&view.unreserved, None),
    })
}
