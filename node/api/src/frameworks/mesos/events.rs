//! Builds the events for schedulers and executors.

use std::net::{IpAddr, SocketAddr};

use gossip_core::id::{JobId, NodeId};
use serde_json::json;

use super::proto::scheduler::{self, Address, Event, EventType};
use super::proto::{self, Encoding, Id, Message, Source, TaskStatus, executor};
use super::{VERSION, resources};
use crate::frameworks::{
    AgentInfo, ExecutorEvent, Offer, Reason, SchedulerEvent, Status, Subscribed, TaskState,
    offer_id,
};

impl From<EventType> for Event {
    fn from(kind: EventType) -> Self {
        Self { r#type: Some(kind.into()), ..Self::default() }
    }
}

impl From<executor::EventType> for executor::Event {
    fn from(kind: executor::EventType) -> Self {
        Self { r#type: Some(kind.into()), ..Self::default() }
    }
}

fn address(ip: IpAddr, port: u16) -> Address {
    Address { hostname: Some(ip.to_string()), ip: Some(ip.to_string()), port: port.into() }
}

/// Every peer presents itself as the master.
pub fn master_info(node: &NodeId, at: SocketAddr) -> scheduler::MasterInfo {
    scheduler::MasterInfo {
        id: node.to_string(),
        ip: if let IpAddr::V4(ip) = at.ip() { u32::from_le_bytes(ip.octets()) } else { 0 },
        port: at.port().into(),
        pid: Some(format!("master@{at}")),
        hostname: Some(at.ip().to_string()),
        version: Some(VERSION.to_owned()),
        address: Some(address(at.ip(), at.port())),
    }
}

pub fn subscribed(framework: &str, heartbeat_seconds: f64, master: scheduler::MasterInfo) -> Event {
    let body = scheduler::Subscribed {
        framework_id: Id::of(framework),
        heartbeat_interval_seconds: Some(heartbeat_seconds),
        master_info: Some(master),
    };
    Event { subscribed: Some(body), ..EventType::Subscribed.into() }
}

pub fn for_scheduler(event: SchedulerEvent, framework: &Subscribed) -> Event {
    let failure = |node, executor_id, status| Event {
        failure: Some(scheduler::Failure { agent_id: Some(Id::of(node)), executor_id, status }),
        ..EventType::Failure.into()
    };
    let error = |message: &str| Event {
        error: Some(scheduler::Error { message: message.to_owned() }),
        ..EventType::Error.into()
    };
    match event {
        SchedulerEvent::Offer(agent, own) => Event {
            offers: Some(scheduler::Offers { offers: vec![offer(&agent, &own, framework)] }),
            ..EventType::Offers.into()
        },
        SchedulerEvent::Rescind(node, number) => Event {
            rescind: Some(scheduler::Rescind { offer_id: Id::of(offer_id(&node, number)) }),
            ..EventType::Rescind.into()
        },
        SchedulerEvent::Update(agent, own) => {
            let status = status(agent.as_deref(), &own, framework.info.has("PARTITION_AWARE"));
            Event { update: Some(scheduler::Update { status }), ..EventType::Update.into() }
        }
        SchedulerEvent::Message { node, executor, data } => {
            let body = scheduler::Message {
                agent_id: Id::of(node),
                executor_id: Id::of(executor),
                data: bytes(&data),
            };
            Event { message: Some(body), ..EventType::Message.into() }
        }
        SchedulerEvent::ExecutorEnded { node, executor, wait_status } => {
            failure(node, Some(Id::of(executor)), Some(wait_status))
        }
        SchedulerEvent::NodeLost(node) => failure(node, None, None),
        // Clients compare these texts.
        SchedulerEvent::FailedOver => error("Framework failed over"),
        SchedulerEvent::Removed => error("Framework has been removed"),
    }
}

/// Nodes pass a message's data on as base64.
fn bytes(data: &str) -> Vec<u8> {
    data_encoding::BASE64.decode(data.as_bytes()).unwrap_or_default()
}

/// Nodes store payloads as JSON, whichever encoding they arrived in.
fn stored<M: Message>(payload: &str) -> M {
    Encoding::Json.decode(payload.as_bytes()).unwrap_or_default()
}

impl AgentInfo {
    /// Its labels, and its name unless a label has that key.
    pub fn attributes(&self) -> std::collections::BTreeMap<&str, &str> {
        let labels = self.labels.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        [("name", self.name.as_str())].into_iter().chain(labels).collect()
    }

    fn attribute_list(&self) -> Vec<proto::Attribute> {
        let attribute = |(name, value): (&str, &str)| proto::Attribute {
            name: name.to_owned(),
            r#type: proto::ValueType::Text.into(),
            text: Some(proto::Text { value: value.to_owned() }),
        };
        self.attributes().into_iter().map(attribute).collect()
    }
}

fn offer(agent: &AgentInfo, own: &Offer, framework: &Subscribed) -> scheduler::Offer {
    scheduler::Offer {
        id: Id::of(offer_id(&agent.id, own.id)),
        framework_id: Id::of(&framework.id),
        agent_id: Id::of(agent.id),
        hostname: agent.ip.to_string(),
        url: Some(scheduler::Url {
            scheme: "http".to_owned(),
            address: address(agent.ip, agent.port),
            path: Some("/slave(1)".to_owned()),
            query: Vec::new(),
        }),
        resources: resources::encode(
            &own.resources,
            &own.role,
            framework.info.has("RESERVATION_REFINEMENT"),
        ),
        attributes: agent.attribute_list(),
        executor_ids: own.executors.iter().map(Id::of).collect(),
        allocation_info: Some(proto::AllocationInfo { role: Some(own.role.clone()) }),
    }
}

pub fn state_name(state: TaskState) -> String {
    format!("TASK_{}", json!(state).as_str().unwrap_or_default())
}

/// Who first reports a status. The master repeats it in a reconciliation.
pub fn reporter(own: &Status) -> Source {
    use Reason::{ContainerLaunchFailed, ContainerLimitationMemory, ExecutorTerminated};
    match (own.state, own.reason) {
        (TaskState::Unreachable, _) if own.uuid.is_none() => Source::Master,
        (TaskState::Gone, _)
        | (_, Some(ExecutorTerminated | ContainerLaunchFailed | ContainerLimitationMemory)) => {
            Source::Agent
        }
        _ => Source::Executor,
    }
}

pub fn status(agent: Option<&AgentInfo>, own: &Status, is_partition_aware: bool) -> TaskStatus {
    use TaskState::{Dropped, Gone, Lost, Unknown, Unreachable};
    let is_hidden =
        !is_partition_aware && matches!(own.state, Dropped | Gone | Unreachable | Unknown);
    let state = proto::TaskState::named(&state_name(if is_hidden { Lost } else { own.state }));
    let source = own.uuid.map_or(Source::Master, |_| reporter(own));
    let reason = own
        .reason
        .and_then(|reason| proto::Reason::named(&format!("REASON_{}", json!(reason).as_str()?)));
    let network = own.address.map(IpAddr::V4).or(agent.map(|agent| agent.ip)).map(|ip| {
        let protocol = if ip.is_ipv4() { proto::Protocol::Ipv4 } else { proto::Protocol::Ipv6 };
        let address =
            proto::IpAddress { protocol: Some(protocol.into()), ip_address: Some(ip.to_string()) };
        proto::NetworkInfo { ip_addresses: vec![address], ..Default::default() }
    });
    let sent: TaskStatus = own.payload.as_deref().map(stored).unwrap_or_default();
    TaskStatus {
        task_id: Id::of(&own.task),
        agent_id: agent.map(|agent| Id::of(agent.id)),
        executor_id: own.executor.as_ref().map(Id::of),
        state: state.unwrap_or(proto::TaskState::Unknown).into(),
        source: Some(source.into()),
        reason: reason.map(i32::from).or(sent.reason),
        message: own.message.clone().or(sent.message),
        healthy: own.healthy.or(sent.healthy),
        timestamp: Some(own.at.0 as f64 / 1000.0),
        uuid: own.uuid.map(Vec::from),
        container_status: own.container.map(|job| proto::ContainerStatus {
            container_id: Some(Id::of(job)),
            network_infos: Vec::from_iter(network),
            executor_pid: None,
        }),
        unreachable_time: (own.state == Unreachable).then(|| proto::Nanoseconds {
            nanoseconds: Some(own.at.0.cast_signed().saturating_mul(1_000_000)),
        }),
        ..sent
    }
}

pub fn for_executor(event: ExecutorEvent, agent: &AgentInfo, container: JobId) -> executor::Event {
    use executor::{Event, EventType};
    match event {
        ExecutorEvent::Subscribed(payload) => {
            let agent_info = executor::AgentInfo {
                id: Some(Id::of(agent.id)),
                hostname: agent.ip.to_string(),
                port: Some(agent.port.into()),
                attributes: agent.attribute_list(),
                resources: resources::encode(
                    &gossip_core::resource_set::ResourceSet::unreserved(agent.capacity.clone()),
                    "*",
                    false,
                ),
            };
            let body = executor::Subscribed {
                container_id: Some(Id::of(container)),
                agent_info: Some(agent_info),
                ..stored(&payload)
            };
            Event { subscribed: Some(body), ..EventType::Subscribed.into() }
        }
        ExecutorEvent::Launch(payload) => stored(&payload),
        ExecutorEvent::Kill(task) => {
            Event { kill: Some(executor::Kill { task_id: Id::of(task) }), ..EventType::Kill.into() }
        }
        ExecutorEvent::Acknowledged { task, uuid } => Event {
            acknowledged: Some(executor::Acknowledged { task_id: Id::of(task), uuid: uuid.into() }),
            ..EventType::Acknowledged.into()
        },
        ExecutorEvent::Message(data) => Event {
            message: Some(executor::SchedulerMessage { data: bytes(&data) }),
            ..EventType::Message.into()
        },
        ExecutorEvent::Shutdown => EventType::Shutdown.into(),
    }
}
