//! Mesos frameworks and Marathon apps: the service's types, and their JSON forms.

pub mod definitions;
pub mod docker;
pub mod document;
pub mod health_check;
pub mod inventory;
pub mod json;
pub mod kubernetes;
pub mod marathon;
pub mod mesos;
pub mod rebase;
pub mod workload;
pub mod zookeeper;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use gossip_core::id::{JobId, NodeId};
use gossip_core::moment::WallTime;
use gossip_core::resource_set::{Quantity, ResourceSet};
use gossip_core::resources::Resources;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
pub use starling_core::worker::frameworks::protocol::{
    Call, ExecutorCall, ExecutorEvent, Offer, Operation, Reason, Status, Task, TaskState,
};

pub use gossip_core::spec::{CONTAINER_SANDBOX, job_name};

/// The labels of a job in which a front end keeps its definition, as JSON.
pub(crate) const DEFINITION_LABELS: [&str; 4] = [
    docker::SPEC_LABEL,
    kubernetes::applied::SPEC_LABEL,
    marathon::DEFINITION_LABEL,
    mesos::DETAILS_LABEL,
];

/// What a scheduler says about itself when it subscribes.
#[derive(Clone, Debug, Default)]
pub struct FrameworkInfo {
    pub id: Option<String>,
    pub name: String,
    pub roles: Vec<String>,
    pub suppressed: Vec<String>,
    pub failover_timeout_ms: u64,
    pub capabilities: Vec<String>,
    /// As it was sent. Executors get it back.
    pub original: Value,
}

impl FrameworkInfo {
    pub fn has(&self, capability: &str) -> bool {
        self.capabilities.iter().any(|it| it == capability)
    }
}

/// A framework with a subscription at this peer.
#[derive(Clone, Debug)]
pub struct Subscribed {
    pub id: String,
    pub namespace: String,
    pub info: FrameworkInfo,
}

#[derive(Clone, Debug)]
pub enum SchedulerCall {
    /// A call for the node that it names, and the updates of the tasks that were invalid.
    Node {
        node: Option<NodeId>,
        call: Call,
        rejected: Vec<Status>,
    },
    /// Each offer is declined by itself.
    Decline {
        offers: Vec<(NodeId, u64)>,
        refuse_ms: u64,
        /// The updates of the tasks that were launched on these offers, which are invalid together.
        dropped: Vec<(Option<NodeId>, Status)>,
    },
    /// No tasks means all of them.
    Reconcile(Vec<(String, Option<NodeId>)>),
    Teardown,
    /// A call that needs no action.
    Nothing,
}

#[derive(Clone, Debug)]
pub enum SchedulerEvent {
    Offer(Arc<AgentInfo>, Offer),
    Rescind(NodeId, u64),
    Update(Option<Arc<AgentInfo>>, Status),
    Message {
        node: NodeId,
        executor: String,
        data: String,
    },
    ExecutorEnded {
        node: NodeId,
        executor: String,
        wait_status: i32,
    },
    NodeLost(NodeId),
    /// The last event: another subscription replaced this one.
    FailedOver,
    /// The last event: the framework cannot subscribe again.
    Removed,
}

/// A node, as frameworks see it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AgentInfo {
    pub id: NodeId,
    pub name: String,
    pub ip: IpAddr,
    /// Of its Mesos listener.
    pub port: u16,
    pub labels: BTreeMap<String, String>,
    pub capacity: Quantity,
    pub is_lost: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum FrameworkState {
    Connected,
    Disconnected,
    Completed,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct FrameworkView {
    pub id: String,
    pub name: String,
    pub namespace: String,
    pub roles: Vec<String>,
    pub owner: String,
    pub state: FrameworkState,
    /// The peer of its last subscription.
    pub node: String,
    pub tasks: u32,
    #[schemars(with = "Map<String, Value>")]
    pub used: Resources,
    /// Its dominant share of the cluster, from 0 to 1.
    pub share: f64,
    pub offers: Vec<OfferView>,
    #[serde(skip)]
    pub profile: FrameworkProfile,
    #[serde(skip)]
    pub failover_timeout_ms: u64,
    /// The time of its last subscription.
    #[serde(skip)]
    pub subscribed: WallTime,
}

/// The stored details of a framework that only the Mesos endpoints report.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FrameworkProfile {
    /// The time of its first subscription.
    pub registered: Option<WallTime>,
    pub principal: Option<String>,
    pub webui_url: Option<String>,
    pub checkpoint: bool,
    pub capabilities: Vec<String>,
    pub labels: Vec<(String, Option<String>)>,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct OfferView {
    pub id: String,
    pub node: String,
    pub role: String,
    #[schemars(with = "Map<String, Value>")]
    pub resources: Resources,
    /// All its resources, including disk, ports and reservations.
    #[serde(skip)]
    pub resource_set: ResourceSet,
}

/// A task or an executor of a framework, from the replicated state.
#[derive(Clone, Debug)]
pub struct FrameworkTaskView {
    pub job: JobId,
    pub node: NodeId,
    pub task: gossip_core::spec::FrameworkTask,
    pub status: Status,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotScope {
    Cluster,
    /// This node and its tasks, without offers. No other node is contacted.
    Node,
}

/// The nodes, frameworks and tasks that one caller may see.
#[derive(Clone, Debug)]
pub struct Snapshot {
    pub agents: BTreeMap<NodeId, AgentView>,
    pub frameworks: Vec<FrameworkView>,
    /// Tasks and custom executors, oldest status first.
    pub tasks: Vec<FrameworkTaskView>,
    /// The `labels`, `discovery` and `container` of each task.
    pub details: BTreeMap<JobId, Map<String, Value>>,
}

#[derive(Clone, Debug)]
pub struct AgentView {
    pub info: AgentInfo,
    /// The reservations that the caller may see.
    pub reserved: ResourceSet,
    pub unreserved: ResourceSet,
    pub is_cordoned: bool,
    pub drain_deadline: Option<WallTime>,
}

/// This agent's process and its host.
#[derive(Clone, Debug)]
pub struct HostView {
    pub started: WallTime,
    pub data_directory: String,
    pub cpus: Option<usize>,
    /// The load averages over 1, 5 and 15 minutes.
    pub load: [Option<f64>; 3],
    pub memory_bytes: Option<u64>,
    pub free_memory_bytes: Option<u64>,
}

/// A running command task or custom executor on this node.
#[derive(Clone, Debug)]
pub struct ContainerUsage {
    pub owner: FrameworkTaskView,
    /// Includes the tasks inside a custom executor.
    pub allocated: Quantity,
    pub usage: runtime::Usage,
    pub measured: WallTime,
}

/// A role's share of the cluster, relative to the default of 1.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Weight {
    pub role: String,
    pub weight: f64,
}

/// A read in a task's sandbox.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SandboxRequest {
    /// Relative to the sandbox.
    pub path: String,
    /// Offset and length. Without it, the path is listed.
    pub range: Option<(u64, usize)>,
    /// Asks for `Bytes`. Older agents ignore it and reply with `Data`.
    #[serde(default)]
    pub is_binary: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum SandboxReply {
    Data { text: String, file_bytes: u64 },
    Bytes { base64: String, file_bytes: u64 },
    Listing(Vec<SandboxEntry>),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SandboxEntry {
    pub name: String,
    pub bytes: u64,
    pub mode: u32,
    pub modified: WallTime,
}

/// The id that a framework knows an offer by.
pub fn offer_id(node: &NodeId, offer: u64) -> String {
    format!("{node}-O{offer}")
}

/// What one role has reserved on one node.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ReservationView {
    pub id: String,
    pub node: String,
    pub namespace: String,
    pub role: String,
    #[schemars(with = "Value")]
    pub resources: Resources,
    pub disk_bytes: u64,
    /// Ranges, separated by commas.
    pub ports: String,
    /// Its named resources, as `NAME=AMOUNT`.
    #[serde(default)]
    pub named: Vec<String>,
    /// Its persistent volumes.
    pub volumes: Vec<String>,
}

#[derive(Clone, Copy, Debug, Deserialize, JsonSchema)]
pub struct RemoveReservationQuery {
    /// Also frees the disk space of persistent volumes. Their data stays.
    #[serde(default)]
    pub force: bool,
}
