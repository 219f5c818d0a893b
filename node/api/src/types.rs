//! The API's requests and answers, shared by server and client.
//!
//! Stable under `/v1`: fields are added, never renamed or given another
//! meaning. Lists are `Listing`s from the core's views; what fails answers
//! with one `Failure`, whatever the route.

pub mod impact;
pub mod maintenance;
pub mod monitoring;
pub mod settings;
pub mod upgrade;

use std::collections::BTreeMap;

use gossip_core::grant::Role;
use gossip_core::id::{ClusterId, ContentHash, JobId, NodeId};
use gossip_core::moment::WallTime;
use gossip_core::resources::Resources;
use gossip_core::round::Round;
use gossip_core::slot::Generation;
use gossip_core::spec::JobSpec;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use starling_core::fetch::Fetching;
use starling_core::problems::Problem;
use starling_core::verdicts::Judged;
use starling_core::view::{Freshness, JobView, Opinion, TaskView};

use crate::member_types::RemovedBy;

/// `POST /v1/jobs`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Submission {
    /// What to run.
    #[schemars(with = "Map<String, Value>")]
    pub spec: JobSpec,
    /// Made once by whoever submits: a retry with the same key is the same job.
    pub key: String,
    /// No other node is ever given this key. Then not all have to be asked whether they run the job.
    #[serde(default)]
    pub nowhere_else: bool,
}

impl Submission {
    /// Without a key it is what nobody asked for before, and is asked of one node.
    pub fn new(spec: JobSpec, key: Option<String>) -> Self {
        let nowhere_else = key.is_none();
        let key = key.unwrap_or_else(|| format!("{:032x}", rand::random::<u128>()));
        Self { spec, key, nowhere_else }
    }
}

/// `POST /v1/jobs/{job}/update`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Change {
    /// What a service is from now on, whole.
    #[schemars(with = "Map<String, Value>")]
    pub spec: JobSpec,
    /// What it was when whoever changes it looked, as `GET /v1/jobs/{job}` says it.
    #[schemars(with = "Value")]
    pub over: Generation,
}

/// The answer to everything that changes intent.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Accepted {
    /// Which job.
    #[schemars(with = "String")]
    pub job: JobId,
    /// Its name.
    pub name: String,
    /// How safe it is.
    pub durable: Durable,
    /// The names of the members that have it on disk, as far as known.
    pub on: Vec<String>,
    /// What whoever submitted it should know, each in a sentence.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notices: Vec<String>,
}

/// How safe an accepted change is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Durable {
    /// On this disk: there is no other member, or no more was asked for.
    Local,
    /// On this disk and as many others as were asked for.
    Replicated,
    /// On this disk; too few other members confirmed in time.
    NotReplicated,
}

/// Rises when a request changes its meaning. From 1 on, a removal needs a parameter to delete
/// anonymous volumes, and a prune to include named volumes or other nodes.
pub const API_REVISION: u32 = 1;

/// `GET /v1/status`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Status {
    /// The node that answers.
    #[schemars(with = "String")]
    pub node: NodeId,
    /// Its name.
    pub name: String,
    /// Its cluster.
    #[schemars(with = "String")]
    pub cluster: ClusterId,
    /// Its program's version.
    pub version: String,
    /// Rises when a request changes its meaning.
    #[serde(default)]
    pub api_revision: u32,
    /// Its process.
    pub pid: u32,
    /// When it started.
    #[schemars(with = "u64")]
    pub started: WallTime,
    /// Where it listens for members.
    pub addresses: Vec<String>,
    /// Where operators reach it, as `host:port`.
    #[serde(default)]
    pub operator_addresses: Vec<String>,
    /// Its TCP listeners, by protocol.
    #[serde(default, skip_serializing_if = "std::collections::BTreeMap::is_empty")]
    pub listeners: std::collections::BTreeMap<String, std::net::SocketAddr>,
    /// What it offers.
    #[schemars(with = "Map<String, Value>")]
    pub capacity: Resources,
    /// What is free of that.
    #[schemars(with = "Map<String, Value>")]
    pub free: Resources,
    /// How fresh its view is.
    #[schemars(with = "Map<String, Value>")]
    pub view: Freshness,
    /// All members' capacity, the silent ones left out.
    #[schemars(with = "Map<String, Value>")]
    pub cluster_capacity: Resources,
    /// What is free of that.
    #[schemars(with = "Map<String, Value>")]
    pub cluster_free: Resources,
    /// Jobs that are wanted, and how many of them are not fully placed.
    pub jobs_live: u32,
    /// Jobs with slots that nobody took.
    pub jobs_pending: u32,
    /// Tasks that run, anywhere.
    pub tasks_running: u32,
    /// What this host cannot do, each in a sentence.
    pub warnings: Vec<String>,
    /// What is wrong in the cluster, as `GET /v1/problems` lists it. Released agents omit it.
    #[serde(default)]
    #[schemars(with = "Option<Vec<Map<String, Value>>>")]
    pub problems: Option<Vec<Problem>>,
    /// What ended its membership.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub removed: Option<RemovedBy>,
    /// Whom the watch ring doubts, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(with = "BTreeMap<String, Value>")]
    pub doubted: BTreeMap<String, Judged>,
    /// How it is connected.
    #[serde(default)]
    pub paths: Paths,
}

/// The members to which a node has a connection: among many, its neighbours.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Paths {
    /// So many it reaches itself.
    pub direct: usize,
    /// So many through another member.
    pub relayed: usize,
    /// The median of the ways there and back, in microseconds; none until one was timed.
    pub round_trip_us: Option<u64>,
    /// The longest of them.
    pub slowest_us: Option<u64>,
}

/// What a node holds of the cluster's state: the same on all that have exchanged everything.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Replica {
    /// Of what it all comes to.
    #[schemars(with = "Option<String>")]
    pub hash: Option<ContentHash>,
    /// How many records there are of each log, `NODE/START/NONCE`.
    pub heads: BTreeMap<String, u64>,
}

/// `GET /v1/jobs/{job}`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct JobDetail {
    /// How it is now.
    #[serde(flatten)]
    #[schemars(with = "Map<String, Value>")]
    pub view: JobView,
    /// All that its submitter said, where that is known to whoever answers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<Map<String, Value>>")]
    pub spec: Option<JobSpec>,
    /// Which version of it that is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<Value>")]
    pub generation: Option<Generation>,
    /// What it was before what its tasks do was changed last, with as many copies as now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<Map<String, Value>>")]
    pub before: Option<JobSpec>,
}

/// One entry of `GET /v1/jobs/{job}/history`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct JobVersion {
    /// What `rollback?to=` takes.
    pub version: u64,
    pub current: bool,
    /// The node that accepted the change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// The image, or the command of a process.
    pub runs: String,
    pub replicas: u32,
    /// The fields that differ from the previous entry.
    pub changes: Vec<String>,
}

/// `GET /v1/jobs/{job}/why`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Why {
    /// The job.
    #[schemars(with = "Map<String, Value>")]
    pub job: JobView,
    /// What one copy asks.
    #[schemars(with = "Map<String, Value>")]
    pub asks: Resources,
    /// Its tasks.
    #[schemars(with = "Vec<Map<String, Value>>")]
    pub tasks: Vec<TaskView>,
    /// What each member that answered says to one more copy, fresh.
    #[schemars(with = "Vec<Value>")]
    pub opinions: Vec<Opinion>,
    /// Members that did not answer: name, and why nothing is known.
    pub unknown: Vec<(String, String)>,
    /// Whose leave its copies need, where they must never run twice.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub witnesses: Vec<String>,
    /// The last call that placed something of it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub placed: Option<Placed>,
    /// Why no reachable node may start the runs of a schedule.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schedule_obstacle: Option<String>,
}

/// Who bid what.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Placed {
    /// Who called.
    #[schemars(with = "String")]
    pub by: NodeId,
    /// What came of it.
    #[schemars(with = "Value")]
    pub round: Round,
    /// Of all nodes in it, be they here still or not.
    #[schemars(with = "BTreeMap<String, String>")]
    pub names: BTreeMap<NodeId, String>,
}

/// `POST /v1/invitations`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct InvitationRequest {
    /// Member or operator.
    #[schemars(with = "String")]
    pub role: Role,
    /// How many may join with it.
    pub uses: u32,
    /// For how long, in seconds.
    pub ttl_s: u64,
}

/// Its answer.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct InvitationReply {
    /// What `join` or `login` takes.
    pub token: String,
    /// When it ends, by the answering node's clock.
    #[schemars(with = "u64")]
    pub expires: WallTime,
    /// What to call it, to take it back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>")]
    pub id: Option<NodeId>,
}

/// Where a copy of the journal is.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Copied {
    pub path: std::path::PathBuf,
}

/// `POST /v1/down`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct DownRequest {
    /// Stop this node's tasks too, and wait for their end.
    #[serde(default)]
    pub stop_tasks: bool,
}

/// One line of `GET /v1/jobs/{job}/logs` and `/follow` (newline-delimited JSON).
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "kebab-case")]
pub enum LogItem {
    /// Output, byte for byte.
    Output {
        /// `JOB.INDEX`.
        task: String,
        /// The name of the node where it runs.
        node: String,
        /// Nanoseconds since 1970, by that node's clock.
        at_ns: u64,
        /// 1 for stdout, 2 for stderr.
        stream: u8,
        /// The bytes, base64.
        data: String,
    },
    /// A node took a task (`/follow` only).
    Placed {
        /// `JOB.INDEX`.
        task: String,
        /// Which node.
        node: String,
    },
    /// A node starts a task, and may have to fetch its image first (`/follow?starting=true`
    /// only: whoever asks knows this line).
    Starting {
        /// `JOB.INDEX`.
        task: String,
        /// Which node.
        node: String,
        /// How far the image is, where there is one on its way.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        fetching: Option<Fetching>,
    },
    /// A task ended.
    Ended {
        /// `JOB.INDEX`.
        task: String,
        /// Where it ran.
        node: String,
        /// 128 and the signal for signals.
        exit_code: i32,
        /// In a sentence.
        detail: String,
    },
    /// Something that a reader should know: output lost, a node not reached.
    Notice {
        /// In a sentence.
        message: String,
        /// Whether output is missing for good.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        lost: bool,
    },
    /// The job is over; always the last line of `/follow`.
    Done {
        /// 0, or the first failed task's exit code.
        exit_code: i32,
        /// Succeeded, failed or stopped.
        state: String,
    },
}

impl LogItem {
    /// How the notice of dropped output ends. Format 20 agents mark it in no other way.
    const DROPPED: &str = "output was dropped here";

    pub fn notice(message: String) -> Self {
        Self::Notice { message, lost: false }
    }

    /// Reports a gap in a task's output.
    pub fn dropped(task: &str, bytes: Option<u64>) -> Self {
        let amount = bytes.map_or("some".to_owned(), |bytes| format!("{bytes} bytes of"));
        Self::Notice { message: format!("{task}: {amount} {}", Self::DROPPED), lost: true }
    }

    /// Whether it reports lost output.
    pub fn is_loss(&self) -> bool {
        matches!(self, Self::Notice { message, lost } if *lost || message.ends_with(Self::DROPPED))
    }
}

/// `GET /v1/jobs/{job}/launch`: the result of a job's first start.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "state", rename_all = "kebab-case")]
pub enum Launched {
    /// A task's program was started, or the job needs none now.
    Started,
    /// No node has taken a task.
    Pending,
    /// A node is still preparing a task.
    Starting { node: String },
    /// A task's program could not be started.
    Failed { node: String, exit_code: i32, reason: String, will_retry: bool },
}

/// `GET /v1/tasks/{task}/stats`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Usage {
    /// `JOB.INDEX`; empty where another member asked, which knows it.
    pub task: String,
    /// The name of the node where it runs.
    pub node: String,
    /// Whether it is held still.
    #[serde(default)]
    pub paused: bool,
    /// What it uses.
    #[serde(flatten)]
    pub usage: runtime::Usage,
}

/// `GET /v1/tasks/{task}/processes`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Processes {
    /// The name of the node where they run.
    pub node: String,
    /// All of the task, its first one first.
    pub items: Vec<runtime::ProcessRow>,
}

/// Why a request failed: the body of every answer that is not 2xx.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Failure {
    /// What went wrong.
    pub error: Complaint,
}

/// The three lines that people see.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Complaint {
    /// For programs; stable.
    pub code: String,
    /// What did not work.
    pub message: String,
    /// Why, one reason a line.
    #[serde(default)]
    pub why: Vec<String>,
    /// What to do about it.
    #[serde(default)]
    pub hint: Option<String>,
}

impl Complaint {
    /// The message and its causes, for protocols that carry only a text.
    pub fn one_line(&self) -> String {
        [std::slice::from_ref(&self.message), &self.why].concat().join(": ")
    }

    /// A complaint with one reason and a hint.
    pub fn new(code: &str, message: impl Into<String>) -> Self {
        Self { code: code.to_owned(), message: message.into(), why: Vec::new(), hint: None }
    }

    /// Adds a reason.
    pub fn because(mut self, why: impl ToString) -> Self {
        self.why.push(why.to_string());
        self
    }

    /// Says what to do.
    pub fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }
}

/// The UDP port that operators use where none is said.
pub const PORT: u16 = 7828;

/// One of several versions of a job that were asked for apart.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Side {
    #[schemars(with = "String")]
    pub job: JobId,
    pub job_name: String,
    /// Whether it is the one that all nodes go on with.
    pub counts: bool,
    /// The node that took it; none where it was taken by an earlier version of Starling.
    pub by: Option<String>,
    /// What the others say otherwise: fields of the spec with their values.
    pub says: BTreeMap<String, Value>,
}

/// The reply to a submission or an update.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Submitted {
    #[serde(flatten)]
    pub accepted: Accepted,
    /// Unknown fields of the request, which have no effect.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// An entry of Prometheus's HTTP service discovery.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ScrapeTarget {
    pub targets: Vec<String>,
    pub labels: std::collections::BTreeMap<String, String>,
}
