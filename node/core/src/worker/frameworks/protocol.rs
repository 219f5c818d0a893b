//! What this node exchanges with frameworks' schedulers and executors.

use crate::worker::ledger::AllocationId;
use gossip_core::fact::TaskEnd;
use gossip_core::id::{JobId, NodeId};
use gossip_core::moment::WallTime;
use gossip_core::object::Blob;
use gossip_core::resource_set::ResourceSet;
use gossip_core::spec::JobSpec;
use serde::{Deserialize, Serialize};

pub use super::updates::Stream;

/// The lowest memory limit of an executor, as in Mesos.
pub const EXECUTOR_MEMORY_MIN: u64 = 32 << 20;

const KEPT_PAYLOAD_BYTES: usize = 2048;

/// Identifies one connection from a framework's gateway to this node.
pub type Link = u64;

#[derive(Clone, Debug)]
pub enum FrameworkInput {
    /// The stored streams, and the jobs whose updates were all acknowledged. It comes first.
    Restore(Vec<Stream>, Vec<JobId>),
    /// A framework wants offers and updates. This replaces its link, unless that has a later session.
    Attach(Link, Subscriber),
    Detach(Link),
    Call(Link, Call),
    /// Several [`Call::Acknowledge`] in one step.
    Acknowledged(Link, Vec<[u8; 16]>),
    Executor(JobId, ExecutorCall),
    /// All removed frameworks that the cluster remembers. Their tasks stop.
    Removed(Vec<String>),
    /// An admin frees these reserved resources. Tasks keep running, and volumes keep their data.
    Unreserve(ResourceSet),
}

/// Effects are performed in order, so an update is stored before it is sent.
#[derive(Clone, Debug)]
pub enum FrameworkEffect {
    Store(Box<Stream>),
    ToScheduler(Link, Event),
    CloseLink(Link),
    ToExecutor(JobId, ExecutorEvent),
    CloseExecutor(JobId),
    /// Gives a running executor the limits of this spec.
    Resize(AllocationId, Box<gossip_core::spec::TaskSpec>),
    /// These persistent volumes were destroyed.
    Destroyed(ResourceSet),
}

/// One subscription. The greatest is the framework's current one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SessionId {
    /// Above the last one known, and at least the time in milliseconds.
    pub number: u64,
    pub gateway: NodeId,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subscriber {
    pub framework: String,
    /// Older gateways send none.
    pub session: Option<SessionId>,
    pub namespace: String,
    pub roles: Vec<String>,
    pub suppressed: Vec<String>,
    pub uses_gpus: bool,
}

impl Subscriber {
    /// False if either session is unknown.
    pub fn precedes(&self, other: Option<SessionId>) -> bool {
        self.session.zip(other).is_some_and(|(own, other)| own < other)
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Call {
    /// Without operations, it declines. What is left is not offered again for `refuse_ms`.
    Accept {
        offers: Vec<u64>,
        operations: Vec<Operation>,
        refuse_ms: u64,
    },
    /// Keeps offers valid while the images of their tasks are pulled.
    Extend {
        offers: Vec<u64>,
    },
    /// No roles means all roles.
    Revive {
        roles: Vec<String>,
    },
    Suppress {
        roles: Vec<String>,
    },
    Kill {
        task: String,
        grace_ms: Option<u64>,
    },
    Acknowledge {
        uuid: [u8; 16],
    },
    Shutdown {
        executor: String,
    },
    Message {
        executor: String,
        data: String,
    },
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Operation {
    /// All of these tasks or none. The executor starts unless it already runs.
    Launch { executor: Option<Box<Task>>, tasks: Vec<Task>, is_group: bool },
    /// Reserves, unreserves, or creates or destroys a volume.
    Convert { from: ResourceSet, to: ResourceSet },
}

/// A job of one task that has `TaskSpec::framework`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Task {
    pub job: JobId,
    pub spec: JobSpec,
    /// What a custom executor is sent about it.
    pub payload: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Event {
    /// The first event on a link: the framework's tasks that run here or have pending updates.
    Attached(Vec<Status>),
    Offer(Offer),
    Rescind(u64),
    Update(Status),
    Message {
        executor: String,
        data: String,
    },
    ExecutorEnded {
        executor: String,
        wait_status: i32,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offer {
    pub id: u64,
    pub role: String,
    pub resources: ResourceSet,
    /// The framework's custom executors on this node.
    pub executors: Vec<String>,
}

#[derive(Clone, Debug)]
pub enum ExecutorCall {
    /// With the tasks that the executor has received but not yet had an update acknowledged for.
    Subscribe(Vec<String>),
    Disconnect,
    Update(Box<Status>),
    Message(String),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ExecutorEvent {
    /// With the executor's payload.
    Subscribed(String),
    /// With the payload of a task or of a group.
    Launch(String),
    Kill(String),
    Acknowledged {
        task: String,
        uuid: [u8; 16],
    },
    Message(String),
    Shutdown,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum TaskState {
    Staging,
    Starting,
    Running,
    Killing,
    Unreachable,
    Unknown,
    Finished,
    Failed,
    Killed,
    Error,
    Lost,
    Dropped,
    Gone,
}

impl TaskState {
    pub fn is_terminal(self) -> bool {
        use TaskState::{Killing, Running, Staging, Starting, Unknown, Unreachable};
        !matches!(self, Staging | Starting | Running | Killing | Unreachable | Unknown)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum Reason {
    InvalidOffers,
    TaskInvalid,
    TaskGroupInvalid,
    Reconciliation,
    AgentRemoved,
    AgentDisconnected,
    AgentReregistered,
    ContainerLimitationMemory,
    ContainerLaunchFailed,
    MaxCompletionTimeReached,
    ExecutorTerminated,
    TaskHealthCheckStatusUpdated,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    pub task: String,
    pub state: TaskState,
    pub at: WallTime,
    pub executor: Option<String>,
    /// The job whose sandbox the task uses.
    pub container: Option<JobId>,
    /// Present if the update must be acknowledged.
    pub uuid: Option<[u8; 16]>,
    pub reason: Option<Reason>,
    pub message: Option<String>,
    pub healthy: Option<bool>,
    /// Of a container with a network of its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<std::net::Ipv4Addr>,
    /// The whole status, if a custom executor sent it.
    pub payload: Option<String>,
}

impl Status {
    pub fn new(task: String, state: TaskState, at: WallTime) -> Self {
        Self {
            task,
            state,
            at,
            executor: None,
            container: None,
            uuid: None,
            reason: None,
            message: None,
            healthy: None,
            address: None,
            payload: None,
        }
    }

    #[must_use]
    pub fn because(self, reason: Reason, message: impl Into<String>) -> Self {
        Self { reason: Some(reason), message: Some(message.into()), ..self }
    }

    /// Its form in an outcome, which has no room for a large payload.
    pub(super) fn for_outcome(&self) -> Option<Blob> {
        let payload = self.payload.clone().filter(|text| text.len() <= KEPT_PAYLOAD_BYTES);
        gossip_core::codec::to_cbor(&Self { payload, uuid: None, ..self.clone() }).ok().map(Blob)
    }

    /// The terminal status of a task that ended this way.
    #[must_use]
    pub fn ended(self, end: &TaskEnd) -> Self {
        let (state, reason) = match end {
            TaskEnd::Exited { code: 0 } => (TaskState::Finished, None),
            TaskEnd::Signalled { .. } if end.is_out_of_memory() => {
                (TaskState::Failed, Some(Reason::ContainerLimitationMemory))
            }
            TaskEnd::Exited { .. } | TaskEnd::Signalled { .. } => (TaskState::Failed, None),
            TaskEnd::OutOfMemory => (TaskState::Failed, Some(Reason::ContainerLimitationMemory)),
            TaskEnd::Expired | TaskEnd::TimedOut => {
                (TaskState::Failed, Some(Reason::MaxCompletionTimeReached))
            }
            TaskEnd::NotStarted { .. } | TaskEnd::GivenBack { .. } => {
                (TaskState::Failed, Some(Reason::ContainerLaunchFailed))
            }
            TaskEnd::Stopped => (TaskState::Killed, None),
            TaskEnd::Superseded | TaskEnd::Lost { .. } => {
                (TaskState::Gone, Some(Reason::ExecutorTerminated))
            }
        };
        let message = match end {
            TaskEnd::Exited { code } => format!("Command exited with status {code}"),
            TaskEnd::OutOfMemory => "Memory limit exceeded; give it more mem".to_owned(),
            other => other.to_string(),
        };
        Self { state, reason, message: Some(message), ..self }
    }
}
