//! Encodes the events for schedulers and executors, and frames them as RecordIO.

use std::fmt::Write as _;
use std::net::{IpAddr, SocketAddr};

use gossip_core::id::{JobId, NodeId};
use serde_json::{Value, json};

use super::{VERSION, resources};
use crate::frameworks::json::without_nulls;
use crate::frameworks::{
    AgentInfo, ExecutorEvent, Offer, Reason, SchedulerEvent, Status, Subscribed, TaskState,
    offer_id,
};

/// One record: its length, a newline and the JSON. Some clients count characters, so it is ASCII.
pub fn record(event: &Value) -> String {
    let mut text = event.to_string();
    if !text.is_ascii() {
        let mut escaped = String::with_capacity(text.len());
        for unit in text.encode_utf16() {
            match u8::try_from(unit).ok().filter(u8::is_ascii) {
                Some(ascii) => escaped.push(ascii.into()),
                None => _ = write!(escaped, "\\u{unit:04x}"),
            }
        }
        text = escaped;
    }
    format!("{}\n{text}", text.len())
}

fn id(value: impl ToString) -> Value {
    json!({ "value": value.to_string() })
}

fn event(kind: &str, body: Value) -> Value {
    json!({ "type": kind, kind.to_lowercase(): body })
}

pub fn heartbeat() -> Value {
    json!({ "type": "HEARTBEAT" })
}

/// Every peer presents itself as the master.
pub fn master_info(node: &NodeId, address: SocketAddr) -> Value {
    let (ip, port) = (address.ip().to_string(), address.port());
    let packed = match address.ip() {
        IpAddr::V4(ip) => u32::from_le_bytes(ip.octets()),
        IpAddr::V6(_) => 0,
    };
    json!({
        "id": node.to_string(), "ip": packed, "port": port, "pid": format!("master@{address}"),
        "hostname": ip, "version": VERSION, "address": { "hostname": ip, "ip": ip, "port": port },
    })
}

pub fn subscribed(framework: &str, heartbeat_seconds: f64, master: Value) -> Value {
    let body = json!({
        "framework_id": id(framework),
        "heartbeat_interval_seconds": heartbeat_seconds,
        "master_info": master,
    });
    event("SUBSCRIBED", body)
}

pub fn for_scheduler(it: SchedulerEvent, framework: &Subscribed) -> Value {
    match it {
        SchedulerEvent::Offer(agent, it) => {
            event("OFFERS", json!({ "offers": [offer(&agent, &it, framework)] }))
        }
        SchedulerEvent::Rescind(node, it) => {
            event("RESCIND", json!({ "offer_id": id(offer_id(&node, it)) }))
        }
        SchedulerEvent::Update(agent, it) => {
            let status = status(agent.as_deref(), &it, framework.info.has("PARTITION_AWARE"));
            event("UPDATE", json!({ "status": status }))
        }
        SchedulerEvent::Message { node, executor, data } => event(
            "MESSAGE",
            json!({ "agent_id": id(node), "executor_id": id(executor), "data": data }),
        ),
        SchedulerEvent::ExecutorEnded { node, executor, wait_status } => event(
            "FAILURE",
            json!({ "agent_id": id(node), "executor_id": id(executor), "status": wait_status }),
        ),
        SchedulerEvent::NodeLost(node) => event("FAILURE", json!({ "agent_id": id(node) })),
        // Clients compare these texts.
        SchedulerEvent::FailedOver => event("ERROR", json!({ "message": "Framework failed over" })),
        SchedulerEvent::Removed => {
            event("ERROR", json!({ "message": "Framework has been removed" }))
        }
    }
}

impl AgentInfo {
    /// Its labels, and its name unless a label has that key.
    pub fn attributes(&self) -> std::collections::BTreeMap<&str, &str> {
        let labels = self.labels.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        [("name", self.name.as_str())].into_iter().chain(labels).collect()
    }

    fn attribute_list(&self) -> Vec<Value> {
        let attribute = |(name, value)| json!({ "name": name, "type": "TEXT", "text": id(value) });
        self.attributes().into_iter().map(attribute).collect()
    }
}

fn offer(agent: &AgentInfo, it: &Offer, framework: &Subscribed) -> Value {
    let address = json!({ "hostname": agent.ip, "ip": agent.ip, "port": agent.port });
    json!({
        "id": id(offer_id(&agent.id, it.id)),
        "framework_id": id(&framework.id),
        "agent_id": id(agent.id),
        "hostname": agent.ip,
        "url": { "scheme": "http", "address": address, "path": "/slave(1)", "query": [] },
        "resources":
            resources::encode(&it.resources, &it.role, framework.info.has("RESERVATION_REFINEMENT")),
        "attributes": agent.attribute_list(),
        "executor_ids": it.executors.iter().map(id).collect::<Vec<_>>(),
        "allocation_info": { "role": it.role },
    })
}

pub fn state_name(state: TaskState) -> String {
    format!("TASK_{}", json!(state).as_str().unwrap_or_default())
}

pub fn status(agent: Option<&AgentInfo>, it: &Status, is_partition_aware: bool) -> Value {
    use TaskState::{Dropped, Gone, Lost, Unknown, Unreachable};
    let is_hidden =
        !is_partition_aware && matches!(it.state, Dropped | Gone | Unreachable | Unknown);
    let by_agent = it.state == Gone
        || matches!(it.reason, Some(Reason::ExecutorTerminated | Reason::ContainerLaunchFailed));
    let source = match it.uuid {
        None => "SOURCE_MASTER",
        Some(_) if by_agent => "SOURCE_AGENT",
        Some(_) => "SOURCE_EXECUTOR",
    };
    let reason = it.reason.map(|it| format!("REASON_{}", json!(it).as_str().unwrap_or_default()));
    let networks = agent.map(|it| json!([{ "ip_addresses": [{ "ip_address": it.ip }] }]));
    let own = without_nulls(&json!({
        "task_id": id(&it.task),
        "agent_id": agent.map(|it| id(it.id)),
        "executor_id": it.executor.as_ref().map(id),
        "state": state_name(if is_hidden { Lost } else { it.state }),
        "source": source,
        "reason": reason,
        "message": it.message,
        "healthy": it.healthy,
        "timestamp": it.at.0 as f64 / 1000.0,
        "uuid": it.uuid.map(|it| data_encoding::BASE64.encode(&it)),
        "container_status":
            it.container.map(|it| json!({ "container_id": id(it), "network_infos": networks })),
    }));
    let sent = it.payload.as_deref().and_then(|it| serde_json::from_str(it).ok());
    let mut all: serde_json::Map<_, _> = sent.unwrap_or_default();
    all.extend(own.as_object().cloned().unwrap_or_default());
    all.into()
}

pub fn for_executor(it: ExecutorEvent, agent: &AgentInfo, container: JobId) -> Value {
    let parse = |text: &str| {
        Value::from(serde_json::from_str::<serde_json::Map<_, _>>(text).unwrap_or_default())
    };
    match it {
        ExecutorEvent::Subscribed(payload) => {
            let mut body = parse(&payload);
            body["container_id"] = id(container);
            body["agent_info"] = json!({
                "id": id(agent.id),
                "hostname": agent.ip,
                "port": agent.port,
                "attributes": agent.attribute_list(),
            });
            event("SUBSCRIBED", body)
        }
        ExecutorEvent::Launch(payload) => parse(&payload),
        ExecutorEvent::Kill(task) => event("KILL", json!({ "task_id": id(task) })),
        ExecutorEvent::Acknowledged { task, uuid } => event(
            "ACKNOWLEDGED",
            json!({ "task_id": id(task), "uuid": data_encoding::BASE64.encode(&uuid) }),
        ),
        ExecutorEvent::Message(data) => event("MESSAGE", json!({ "data": data })),
        ExecutorEvent::Shutdown => json!({ "type": "SHUTDOWN" }),
    }
}
