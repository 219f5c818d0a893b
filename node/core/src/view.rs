//! What people are shown: jobs, tasks and nodes as this node sees them.
//!
//! These types are the API's answers word for word, so the CLI reads what the
//! agent wrote. A view never guesses: what was not heard is said to be so.

mod forecast;
pub mod impact;
mod job_problems;
pub mod mirror_views;
mod nodes;
mod opinion;
mod outline;
mod probes;
mod schedule_problems;
mod task_state;
mod tasks;
mod updating;
pub mod volume_views;

use std::collections::BTreeMap;

use gossip_core::advert::Details;
use gossip_core::container::PortSpec;
use gossip_core::fact::{Claim, ClaimState};
use gossip_core::health::{Health, HealthState};
use gossip_core::id::{JobId, NodeId};
use gossip_core::labels::Labels;
use gossip_core::moment::WallTime;
use gossip_core::pool::{Items, Pools};
use gossip_core::resources::Resources;
use gossip_core::schedule::Schedule;
use gossip_core::slot::SlotId;
use gossip_core::spec::{JobKind, JobSpec, PRIORITY, reference};
use serde::{Deserialize, Serialize};

use crate::cluster::Cluster;
use crate::cluster::verdicts::Judged;
use crate::fetch::Fetching;
use crate::leases::Leases;
use crate::policy::volumes::host_paths;
use crate::policy::{placer, volumes};
use crate::scheduler::Scheduler;
use crate::worker::allocation::{STUCK_AFTER, has_recovered};
use crate::worker::allocations::{Allocations, drain};
use crate::worker::bidding::Bidding;

pub use self::forecast::Question;
pub use self::nodes::Presence;
pub use self::opinion::Opinion;
pub use self::outline::JobOutline;
pub use self::task_state::{EndCause, LastEnd, TaskState};
pub use updating::Updating;

/// A list, and how fresh the view behind it is.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Listing<T> {
    /// What was asked for.
    pub items: Vec<T>,
    /// When, by the answering node's clock.
    pub as_of: WallTime,
    /// Who answered, and from how much of the cluster.
    pub view: Freshness,
}

/// Whose view it is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Freshness {
    /// The name of the node that answered.
    pub peer: String,
    /// How many members it heard lately, itself included.
    pub heard: u32,
    /// How many it knows.
    pub known: u32,
    /// The names of the silent ones, with seconds of silence.
    pub silent: Vec<(String, u64)>,
}

impl NodeView {
    pub fn is_reachable(&self) -> bool {
        ["ready", "suspect"].contains(&self.state.as_str())
    }
}

impl TaskView {
    /// Whether it keeps failing, and has not run for long since.
    pub fn is_crashing(&self, now: WallTime) -> bool {
        let is_recent = self.state != TaskState::Running || !has_recovered(self.since, now);
        !self.ended
            && is_recent
            && self.last_end.as_ref().is_some_and(|end| end.streak >= STUCK_AFTER)
    }
}

impl JobView {
    /// Its state for people. In JSON, a job whose tasks keep failing stays `pending`.
    pub fn state_word(&self) -> &'static str {
        match self.state {
            JobState::Pending if self.restarting > 0 => "restarting",
            state => state.as_str(),
        }
    }

    /// What people call it: no other has that name.
    pub fn reference(&self) -> String {
        reference(&self.namespace, &self.name)
    }
}

/// One job.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct JobView {
    /// Its id.
    pub id: JobId,
    /// Its name, or its id's first digits while the spec is not known here.
    pub name: String,
    /// Its namespace.
    pub namespace: String,
    /// Who submitted it.
    pub owner: String,
    /// Service or batch; `None` while the spec is not known here.
    pub kind: Option<JobKind>,
    /// Where it stands.
    pub state: JobState,
    /// Copies that should run, or tasks of a batch in all.
    pub wanted: u32,
    /// How many run now.
    pub running: u32,
    /// How many of those pass their checks.
    #[serde(default)]
    pub ready: u32,
    /// How many of those are held still.
    #[serde(default)]
    pub paused: u32,
    /// How many run and are not well, by their checks.
    #[serde(default)]
    pub unhealthy: u32,
    /// How many ended, and wait to be started again.
    #[serde(default)]
    pub restarting: u32,
    /// How many of a batch ended well.
    pub succeeded: u32,
    /// How many of a batch ended badly.
    pub failed: u32,
    /// How much it matters, from 1 to 100.
    #[serde(default = "gossip_core::spec::usual_priority")]
    pub priority: u8,
    /// When it was submitted.
    pub submitted: WallTime,
    /// Of a finished batch: 0, or the first failed task's exit code.
    pub exit_code: Option<i32>,
    /// What people say about it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// When it runs again and again: its runs are jobs of their own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schedule: Option<Schedule>,
    /// When it runs next, as whoever answers knows the time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_run: Option<WallTime>,
    /// How far it is on its way to its newest version, while it is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub updating: Option<Updating>,
    /// Its images, ports and nodes. Only the API's list of jobs sets it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outline: Option<Box<JobOutline>>,
}

/// Where a job stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum JobState {
    /// Some copies are not placed yet.
    Pending,
    /// All wanted copies run, or the rest of a batch does.
    Running,
    /// All tasks of a batch ended well.
    Succeeded,
    /// A batch ended, and not well.
    Failed,
    /// Somebody stopped it.
    Stopped,
    /// It runs again and again, and each run is a job of its own.
    Scheduled,
}

impl JobState {
    /// As people read it.
    pub fn as_str(self) -> &'static str {
        match self {
            JobState::Pending => "pending",
            JobState::Running => "running",
            JobState::Succeeded => "succeeded",
            JobState::Failed => "failed",
            JobState::Stopped => "stopped",
            JobState::Scheduled => "scheduled",
        }
    }

    /// Whether anything is wanted of the job.
    pub fn is_live(self) -> bool {
        matches!(self, JobState::Pending | JobState::Running | JobState::Scheduled)
    }
}

/// One task: a claim, an outcome, or a slot that nobody took yet.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TaskView {
    /// `JOB.INDEX`, or `JOB.GROUP.INDEX` where a job has several groups.
    pub task: String,
    /// Which job.
    pub job: JobId,
    /// The job's name.
    pub job_name: String,
    /// Which slot.
    pub slot: SlotId,
    /// What runs, in short.
    pub command: String,
    /// What people say about its job.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// Where; `None` while nobody took it.
    pub node: Option<NodeId>,
    /// That node's name.
    pub node_name: String,
    /// In one word.
    pub state: TaskState,
    /// Why it ended; of one that is restarting, why it ended last.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<EndCause>,
    /// In a sentence, where a word is not enough.
    pub detail: String,
    /// Of an ended task; of one that is started again, how it ended last.
    pub exit_code: Option<i32>,
    /// Since when, by its node's clock.
    pub since: WallTime,
    /// How often it was started again there.
    pub restarts: u32,
    /// What caused its latest restart.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_end: Option<LastEnd>,
    /// The counter of its claim's epoch.
    pub epoch: u64,
    /// The tender of its claim: with the index, names the task on its node.
    pub tender: u64,
    /// Whether it ended.
    pub ended: bool,
    /// What its checks came to, while it runs and has some.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub health: Option<Health>,
    /// The image that it waits for, as its node tells whoever asks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fetching: Option<Fetching>,
    /// Whether it is of an older version than its job is to have.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub older: bool,
    /// The GPUs of its node that are its own.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub gpus: Vec<String>,
    /// The same of its node's ranges and sets.
    #[serde(default, skip_serializing_if = "Items::is_empty")]
    pub items: Items,
    /// The ports of its node that lead into it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<PortSpec>,
    /// Whether it is restarted only because its share cannot be mounted.
    #[serde(skip)]
    pub awaits_share: bool,
}

/// One node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NodeView {
    /// Its key.
    pub id: NodeId,
    /// Its name.
    pub name: String,
    /// Whether it is the node that answers.
    pub me: bool,
    /// `ready`, `suspect` or `dead` as the watch ring thinks, `silent` once it is thought to be
    /// gone, `removed`, or `ungranted` where the one was removed that had admitted it.
    pub state: String,
    /// Whether it is known to take no work: it goes down, was removed, or its disk is full.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub declines: bool,
    /// Whether it was told to.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub cordoned: bool,
    /// Whether a drain still has tasks or volumes to move off this node.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub draining: bool,
    /// Whether it is cordoned because of a drain, which may have finished.
    #[serde(skip)]
    pub has_drain: bool,
    /// What people say of it.
    #[serde(default, skip_serializing_if = "Labels::is_empty")]
    pub labels: Labels,
    /// What it is said to have beside its capacity.
    #[serde(default, skip_serializing_if = "Pools::is_empty")]
    pub pools: Pools,
    /// Everything it offers.
    pub capacity: Resources,
    /// What it last said is free; `None` before its first advert, and once it is taken for lost.
    pub free: Option<Resources>,
    /// What else it said then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub details: Option<Box<Details>>,
    /// How many tasks it claims, by its log.
    pub tasks: u32,
    /// Milliseconds since it was last heard; `None` if never in this start.
    pub heard_ms: Option<u64>,
    /// Where it listens.
    pub addresses: Vec<String>,
    /// Its program's version.
    pub version: String,

    /// Its daemons of another build.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub old_daemons: Vec<String>,
    /// Whether it holds tasks to what they asked for.
    pub enforces_limits: bool,
    /// How far from the founder.
    pub rank: u32,
    /// Over what it is connected to the node that answers, which is directly; `None` if it is
    /// not, or if it is that node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub over: Option<String>,
    /// The way there and back on that connection, in microseconds, as it was timed last.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub round_trip_us: Option<u64>,
    /// What the watch ring has against it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub judged: Option<Judged>,
}

/// Whether a list shows what ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ended {
    /// It does.
    Shown,
    /// Only what is open or lives.
    Hidden,
}

/// Read-only access to the owners, for listings and policy functions.
#[derive(Clone, Copy, Debug)]
pub(crate) struct View<'a> {
    pub(crate) cluster: &'a Cluster,
    pub(crate) scheduler: &'a Scheduler,
    pub(crate) bidding: &'a Bidding,
    pub(crate) allocations: &'a Allocations,
    pub(crate) leases: &'a Leases,
}

impl View<'_> {
    /// All jobs that were not removed, newest last.
    pub(crate) fn job_views(self) -> Vec<JobView> {
        let jobs = self.cluster.state().jobs().filter(|(_, intent)| !intent.removed);
        let jobs = jobs.filter(|(job, _)| !self.cluster.state().is_quota(job));
        let mut views: Vec<_> = jobs.filter_map(|(job, _)| self.job_view(job)).collect();
        views.sort_by_key(|view| (view.submitted, view.id));
        views
    }

    /// One job.
    pub(crate) fn job_view(self, job: &JobId) -> Option<JobView> {
        let intent = self.cluster.state().job(job)?;
        let mut view = JobView {
            id: *job,
            name: job.short(),
            namespace: String::new(),
            owner: String::new(),
            kind: None,
            state: JobState::Pending,
            wanted: 0,
            running: 0,
            ready: 0,
            paused: 0,
            unhealthy: 0,
            restarting: 0,
            succeeded: 0,
            failed: 0,
            priority: PRIORITY,
            submitted: intent.submitted,
            exit_code: None,
            labels: BTreeMap::new(),
            schedule: None,
            next_run: None,
            updating: None,
            outline: None,
        };
        let Some((generation, spec)) = self.cluster.state().spec_of(job) else {
            if !intent.is_live() {
                view.state = JobState::Stopped;
            }
            return Some(view);
        };
        view.name.clone_from(&spec.name);
        view.namespace.clone_from(&spec.namespace);
        view.owner.clone_from(&spec.owner);
        view.kind = Some(spec.kind);
        view.priority = spec.priority;
        view.labels.clone_from(&spec.labels);
        if let Some(schedule) = &spec.schedule {
            view.schedule = Some(*schedule.clone());
            view.state = if intent.is_live() { JobState::Scheduled } else { JobState::Stopped };
            return Some(view);
        }
        view.updating = self.updating(job);
        let is_service = spec.kind == JobKind::Service;
        for slot in spec.slots(job) {
            view.wanted += 1;
            if let Some(outcome) = self
                .cluster
                .state()
                .settled(&slot, &generation)
                .filter(|_| spec.kind == JobKind::Batch)
            {
                let code = outcome.end.exit_code();
                view.succeeded += u32::from(code == 0);
                view.failed += u32::from(code != 0);
                if code != 0 && view.exit_code.is_none() {
                    view.exit_code = Some(code);
                }
                continue;
            }
            let mine = |(node, claim): &(&NodeId, &Claim)| {
                (is_service || claim.generation == generation)
                    && !self.cluster.is_claim_lost(node, claim)
            };
            let waits = |claim: &Claim| matches!(claim.state, ClaimState::Waiting { .. });
            let mut claims = self.cluster.state().claims(&slot).filter(mine);
            view.restarting += u32::from(claims.any(|(_, claim)| waits(claim)));
            let mut claims = self.cluster.state().claims(&slot).filter(mine);
            view.ready += u32::from(claims.any(|(_, claim)| claim.is_ready() && !claim.paused));
            let claims = self.cluster.state().claims(&slot).filter(mine);
            let mut running = claims.filter(|(_, claim)| claim.state == ClaimState::Running);
            let first = running.next();
            view.running += u32::from(first.is_some());
            let health = first.and_then(|(_, claim)| claim.health.as_ref());
            view.unhealthy +=
                u32::from(health.is_some_and(|it| it.state == HealthState::Unhealthy));
            // Of two copies one that goes on is enough.
            let is_held = first.is_some_and(|(_, claim)| claim.paused);
            view.paused += u32::from(is_held && running.all(|(_, claim)| claim.paused));
        }
        view.state = job_state(intent.is_live(), &view);
        match view.state {
            JobState::Succeeded => view.exit_code = Some(0),
            JobState::Pending | JobState::Running => view.exit_code = None,
            JobState::Failed | JobState::Stopped | JobState::Scheduled => {}
        }
        Some(view)
    }

    fn claim_view(self, spec: &JobSpec, slot: &SlotId, node: NodeId, claim: &Claim) -> TaskView {
        let mut view = self.blank_view(spec, slot);
        view.node = Some(node);
        view.node_name = self.cluster.node_name(&node);
        view.since = claim.since;
        view.restarts = claim.restarts;
        view.last_end = claim.last_restart.as_deref().map(LastEnd::from);
        view.epoch = claim.epoch.counter;
        view.tender = claim.epoch.tender;
        view.health.clone_from(&claim.health);
        view.gpus.clone_from(&claim.gpus);
        view.items.clone_from(&claim.items);
        let own = self.cluster.state().spec(&claim.generation.spec);
        let task = own.and_then(|spec| spec.group(&slot.group)?.tasks.first());
        view.ports = task.map(|it| it.ports_with(&claim.items)).unwrap_or_default();
        let (state, detail) = match &claim.state {
            ClaimState::Starting => (
                TaskState::Starting,
                self.leases.lacks_witnesses(self.cluster, &slot.job).unwrap_or_default(),
            ),
            ClaimState::Running if claim.paused => (TaskState::Paused, String::new()),
            ClaimState::Running => {
                let detail =
                    probes::health_failure(task, claim).or_else(|| updating::unready(task, claim));
                let detail =
                    detail.or_else(|| drain::lingers(self, &node, claim).map(str::to_owned));
                (TaskState::Running, detail.unwrap_or_default())
            }
            ClaimState::Waiting { last } => {
                view.exit_code = Some(last.exit_code());
                view.cause = Some(last.into());
                view.awaits_share = last.awaits_share();
                let checked = claim.last_restart.as_ref().filter(|own| own.failed_check.is_some());
                (
                    TaskState::Restarting,
                    checked.map_or_else(|| last.to_string(), ToString::to_string),
                )
            }
            ClaimState::Stopping => (TaskState::Stopping, String::new()),
        };
        view.state = state;
        view.detail = detail;
        if self.cluster.is_claim_lost(&node, claim) {
            view.state = TaskState::Lost;
            let waits = if placer::waits_for_lost(self.cluster, &slot.job) {
                "; waiting for it to return"
            } else {
                ""
            };
            let other = || match volumes::required_home(self.cluster, slot) {
                Some(home) if home == node => volumes::wait_reason(self.cluster, slot, &home),
                _ if !self.cluster.is_lost(&node) => "its volume has failed over".to_owned(),
                _ => crate::policy::once::wait_reason(self.cluster, &slot.job)
                    .unwrap_or_else(|| format!("{} is unreachable{waits}", view.node_name)),
            };
            view.detail = host_paths::wait_reason(self.cluster, slot).unwrap_or_else(other);
            view.health = None;
        }
        view
    }

    fn blank_view(self, spec: &JobSpec, slot: &SlotId) -> TaskView {
        let task = spec.group(&slot.group).and_then(|group| group.tasks.first());
        let command = task.map(|task| task.run.command());
        TaskView {
            task: spec.task_name(slot),
            job: slot.job,
            job_name: spec.reference(),
            slot: slot.clone(),
            command: command.unwrap_or_default(),
            labels: spec.labels.clone(),
            node: None,
            node_name: String::new(),
            state: TaskState::Pending,
            cause: None,
            detail: String::new(),
            exit_code: None,
            since: WallTime(0),
            restarts: 0,
            last_end: None,
            epoch: 0,
            tender: 0,
            ended: false,
            health: None,
            fetching: None,
            older: false,
            gpus: Vec::new(),
            items: Items::new(),
            ports: Vec::new(),
            awaits_share: false,
        }
    }
}

fn job_state(live: bool, view: &JobView) -> JobState {
    let batch = view.kind == Some(JobKind::Batch);
    if batch && view.succeeded + view.failed >= view.wanted {
        return if view.failed == 0 { JobState::Succeeded } else { JobState::Failed };
    }
    if !live {
        return JobState::Stopped;
    }
    if view.running + view.succeeded + view.failed >= view.wanted {
        JobState::Running
    } else {
        JobState::Pending
    }
}
