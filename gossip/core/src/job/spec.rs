//! What a user submits: one validated `JobSpec` behind every door.
//!
//! A spec is an immutable blob named by its hash; its bytes are kept as they
//! came, and fields that this version does not know are kept with them, so
//! that an older node relays a newer node's jobs unharmed.

mod error;
mod extension;
mod framework;
mod group;
mod host_needs;
mod host_paths;
mod loss;
mod marathon;
mod program;
mod project;
mod sidecar;
mod task;
mod update;
mod versions;

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU32;

use serde::{Deserialize, Serialize};

use crate::codec;
use crate::id::{ContentHash, JobId, NodeId};
use crate::job::labels::{is_label, shown};
use crate::job::quota::Quota;
use crate::job::schedule::{RunOf, Schedule};
use crate::job::slot::{GroupName, SlotId, check_job_name, check_name};
use crate::protocol::lease::WITNESSES_MAX;
use crate::protocol::market::CALL_SLOTS_MAX;

pub use crate::job::signal::signal_number;
pub use error::BadSpec;
pub use extension::{OPTIONS, PINS};
pub use framework::{
    CONTAINER_SANDBOX, Download, FrameworkTask, FrameworkTaskKind, Sandbox, Treatment, in_sandbox,
    job_name,
};
pub use group::{GroupSpec, NEIGHBOURS_MAX};
pub use host_needs::{HostNeed, UnmetNeed};
pub use loss::{Heal, OnLoss, RERUNS_MAX};
pub use marathon::{AppPort, Backoff, HostPort, MarathonTask};
pub use program::Program;
pub use project::{FAILOVER_LABEL, ONE_OFF_LABEL, PROJECT_LABEL, SERVICE_LABEL};
pub use sidecar::{MAIN, SIDECARS_MAX, is_sidecar_name};
pub use task::{LogSpec, STOP_GRACE_MS, STOP_GRACE_MS_MAX, Streams, TaskSpec};
pub use update::UpdateSpec;
use versions::FIRST_VERSION;
pub use versions::SPEC_VERSION;

/// The namespace of jobs of which nobody said one.
pub const DEFAULT_NAMESPACE: &str = "default";

/// The label of a job that holds the id of its Docker container.
pub const CONTAINER_LABEL: &str = "starling.docker.id";

/// The label of a job that holds the uid of its Kubernetes object.
pub const UID_LABEL: &str = "starling.kubernetes.uid";

/// The labels that tie a job to the document that owns it.
pub const OWNER_LABELS: [&str; 2] = [CONTAINER_LABEL, UID_LABEL];

/// How much a job matters of which nobody said it, as with Nomad.
pub const PRIORITY: u8 = 50;

/// What can be said of that.
pub const PRIORITIES: std::ops::RangeInclusive<u8> = 1..=100;

/// The most jobs after which one starts.
pub const AFTER_MAX: usize = 32;

/// The largest spec as bytes: it travels whole in one log record.
pub const SPEC_BYTES_MAX: usize = 256 * 1024;

/// The most copies one group may want: what one call and one listing can carry.
pub const COUNT_MAX: u32 = 20_000;

/// The most groups of one job.
pub const GROUPS_MAX: usize = 32;

/// The most labels of one job: far more than anybody reads.
pub const LABELS_MAX: usize = 256;

/// Fields that a newer version wrote.
pub type Unknown = BTreeMap<String, ciborium::Value>;

/// A job as submitted.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct JobSpec {
    /// The format's version; a greater one than `SPEC_VERSION` is refused by name.
    #[serde(default = "first_version")]
    pub version: u32,
    /// A label, not an identity: two live jobs may have one name.
    pub name: String,
    /// Which namespace it belongs to.
    #[serde(default = "default_namespace")]
    pub namespace: String,
    /// Who submitted it, as the door that took it knew them.
    #[serde(default)]
    pub owner: String,
    /// Service or batch.
    pub kind: JobKind,
    /// What runs.
    pub groups: Vec<GroupSpec>,
    /// What people say about it, for people and their programs: nothing here acts on it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// Whether it is removed, with all that its tasks wrote, once it is over or stopped.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub remove: bool,
    /// What becomes of a copy whose node is lost.
    #[serde(default, skip_serializing_if = "OnLoss::is_usual")]
    pub on_loss: OnLoss,
    /// Which of two copies stays when the network is whole again. Where that is not said it is the
    /// replacement; for a service, the node that accepts it writes the original.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub heal: Option<Heal>,
    /// How often a task of a batch runs anew that was lost, where there is a limit: then it has failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reruns: Option<u32>,
    /// How often a copy that fails is placed anew, on another node if one has room.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reschedules: Option<NonZeroU32>,
    /// Where its copies must never run twice: whose leave they need, most of these nodes'. Whoever
    /// takes the job names them, for good; where they are too few, it is waited for instead.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub witnesses: Vec<NodeId>,
    /// When a batch runs again and again; each run is a job of its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schedule: Option<Box<Schedule>>,
    /// Of which job with a schedule this is a run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run_of: Option<RunOf>,
    /// Jobs of its namespace after which it starts: services that are well, batches that ended well.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub after: Vec<String>,
    /// Whether a service has one copy on each node that may run it, however many there are.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub global: bool,
    /// How a service comes to this spec from the one before.
    #[serde(default, skip_serializing_if = "UpdateSpec::is_usual")]
    pub update: UpdateSpec,
    /// How much it matters: what matters less gives way to it. Older nodes do not heed it.
    #[serde(default = "usual_priority", skip_serializing_if = "is_usual_priority")]
    pub priority: u8,
    /// None of its tasks starts before there is room for all.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub gang: bool,
    /// The most tasks of an array that are placed at a time, where there is such a bound.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_concurrent: Option<NonZeroU32>,
    /// How much its namespace may have. Then it runs nothing, and has no name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quota: Option<Quota>,
    /// The first job of the stopped ones that `start` continues with this job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resumes: Option<JobId>,
    // These stay last and sorted: older agents write them back after the fields that they know.
    /// Whether a replica may start with empty volumes on another node. An explicit
    /// `--on-loss replace` sets it; `on_loss` itself does not distinguish that from the default.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub abandons_volumes: bool,
    /// Set by admission if a token of one namespace wrote it. The policy then limits its preemption.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub confined: bool,
    /// Whether the user asked that a single task be replaced on an unreachable node, with
    /// `--rerun on-loss` or the `replicas` or `placement` of a Compose service.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub heals: bool,
    /// Whether a scheduled run stops the earlier ones, instead of waiting for them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub replaces_runs: bool,
    /// A scheduled run that is later than this does not start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start_deadline_s: Option<u64>,
    /// What a newer version wrote.
    #[serde(flatten)]
    pub unknown: Unknown,
}

/// All that is sure to be in a spec of any version.
#[derive(Deserialize)]
struct Format {
    #[serde(default = "first_version")]
    version: u32,
}

/// Whether copies are kept running or run to their end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum JobKind {
    /// Each copy is kept running: restarted when it ends, replaced when its host is lost.
    Service,
    /// Each copy runs until it succeeds or fails; it runs again only when its host is lost.
    Batch,
}

fn first_version() -> u32 {
    FIRST_VERSION
}

/// [`PRIORITY`], as serde asks for it.
pub fn usual_priority() -> u8 {
    PRIORITY
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde hands it over so")]
fn is_usual_priority(priority: &u8) -> bool {
    *priority == PRIORITY
}

fn default_namespace() -> String {
    DEFAULT_NAMESPACE.to_owned()
}

/// A job as people refer to it: with its namespace, where that is not the usual one.
pub fn reference(namespace: &str, name: &str) -> String {
    match namespace {
        // Of one whose spec is not known here nothing but an id is.
        "" | DEFAULT_NAMESPACE => name.to_owned(),
        _ => format!("{namespace}/{name}"),
    }
}

impl JobSpec {
    /// A job of one group with one task; the door that takes it says who owns it.
    pub fn of_task(name: String, kind: JobKind, count: u32, task: TaskSpec) -> Self {
        let group = GroupSpec {
            name: GroupName::main(),
            count,
            tasks: vec![task],
            constraints: Vec::new(),
            spread: Vec::new(),
            max_per_node: None,
            near: Vec::new(),
            avoid: Vec::new(),
            packs: false,
            rebalances: false,
            order: Vec::new(),
            host_grant: None,
            prefers: None,
            source_node: None,
            sources_to_create: BTreeSet::new(),
            sources_without_data: BTreeSet::new(),
            unknown: Unknown::new(),
        };
        Self {
            version: FIRST_VERSION,
            name,
            namespace: default_namespace(),
            owner: String::new(),
            kind,
            groups: vec![group],
            labels: BTreeMap::new(),
            remove: false,
            on_loss: OnLoss::Replace,
            heal: None,
            reruns: None,
            reschedules: None,
            witnesses: Vec::new(),
            schedule: None,
            run_of: None,
            after: Vec::new(),
            global: false,
            update: UpdateSpec::default(),
            priority: PRIORITY,
            gang: false,
            max_concurrent: None,
            quota: None,
            resumes: None,
            abandons_volumes: false,
            confined: false,
            heals: false,
            replaces_runs: false,
            start_deadline_s: None,
            unknown: Unknown::new(),
        }
    }

    /// What a namespace may have, as it is written.
    pub fn of_quota(namespace: String, quota: Quota) -> Self {
        let nothing = TaskSpec::of(Program::process(Vec::new(), None));
        let job = Self::of_task(String::new(), JobKind::Service, 0, nothing);
        Self { namespace, groups: Vec::new(), quota: Some(quota), ..job }
    }

    /// Checks everything that must hold before a job is accepted or run.
    pub fn check(&self) -> Result<(), BadSpec> {
        if self.version > SPEC_VERSION {
            return Err(BadSpec::Newer(self.version));
        }
        if let Some(quota) = self.quota {
            let Self { version, ref owner, ref unknown, .. } = *self;
            let (owner, unknown) = (owner.clone(), unknown.clone());
            let plain = Self::of_quota(self.namespace.clone(), quota);
            let is_plain = *self == Self { version, owner, unknown, ..plain };
            return if is_plain { Ok(check_name(&self.namespace)?) } else { Err(BadSpec::Quota) };
        }
        check_job_name(&self.name)?;
        check_name(&self.namespace)?;
        if self.groups.is_empty() || self.groups.len() > GROUPS_MAX {
            return Err(BadSpec::Groups(self.groups.len()));
        }
        let mut names = BTreeSet::new();
        for group in &self.groups {
            if !names.insert(&group.name) {
                return Err(BadSpec::GroupTwice(group.name.clone()));
            }
            group.check(&self.name)?;
            if let Some(name) = group.joins() {
                check_job_name(name)?;
                if *name == self.name {
                    return Err(BadSpec::JoinsItself);
                }
            }
        }
        if self.labels.len() > LABELS_MAX {
            return Err(BadSpec::Labels(self.labels.len()));
        }
        if let Some(name) = self.labels.keys().find(|name| !is_label(name)) {
            return Err(BadSpec::Label(shown(name)));
        }
        let restarts = self.groups.iter().flat_map(|group| &group.tasks);
        if self.kind == JobKind::Service && restarts.into_iter().any(|it| it.restart.is_some()) {
            return Err(BadSpec::Restart);
        }
        if self.groups.iter().any(|group| !group.order.is_empty())
            && (self.global || self.kind != JobKind::Service)
        {
            return Err(BadSpec::Mesos("only a replicated service can order its replicas"));
        }
        let is_one = self.groups.iter().all(|group| group.count == 1);
        if self.global && !(is_one && self.kind == JobKind::Service) {
            return Err(BadSpec::Global);
        }
        if self.after.len() > AFTER_MAX || self.after.contains(&self.name) {
            return Err(BadSpec::After);
        }
        self.after.iter().try_for_each(|name| check_job_name(name))?;
        if self.witnesses.len() > WITNESSES_MAX {
            return Err(BadSpec::Witnesses(self.witnesses.len()));
        }
        self.check_loss()?;
        self.update.check()?;
        if self.update.starts_first && !self.may_run_twice() {
            return Err(BadSpec::StartsFirst);
        }
        if !PRIORITIES.contains(&self.priority) {
            return Err(BadSpec::Priority(self.priority));
        }
        let is_small = self.groups.iter().all(|group| group.count as usize <= CALL_SLOTS_MAX);
        if self.gang && !(is_small && self.is_array()) {
            return Err(BadSpec::Gang);
        }
        if self.max_concurrent.is_some() && (self.gang || !self.is_array()) {
            return Err(BadSpec::Concurrent);
        }
        match &self.schedule {
            None => Ok(()),
            Some(_) if self.kind == JobKind::Service => {
                Err(BadSpec::Schedule("only a batch job can have a schedule".to_owned()))
            }
            Some(schedule) => schedule.check().map_err(BadSpec::Schedule),
        }
    }

    /// The spec as the blob that its hash names.
    pub fn to_blob(&self) -> Result<(ContentHash, Vec<u8>), BadSpec> {
        let mut stored = self.clone();
        stored.groups.iter_mut().for_each(extension::store_path_pin);
        stored.version = stored.format();
        stored.tasks_mut().for_each(extension::store_pins);
        stored.tasks_mut().for_each(extension::store_options);
        let bytes = codec::to_cbor(&stored)?;
        if bytes.len() > SPEC_BYTES_MAX {
            return Err(BadSpec::Large(bytes.len()));
        }
        Ok((ContentHash::of(&bytes), bytes))
    }

    /// Reads and checks a blob.
    pub fn from_blob(bytes: &[u8]) -> Result<Self, BadSpec> {
        if bytes.len() > SPEC_BYTES_MAX {
            return Err(BadSpec::Large(bytes.len()));
        }
        let mut spec: Self = codec::from_cbor(bytes).map_err(|error| {
            // A newer one may have words that cannot be read here, but for this.
            match codec::from_cbor(bytes) {
                Ok(Format { version }) if version > SPEC_VERSION => BadSpec::Newer(version),
                _ => error.into(),
            }
        })?;
        spec.groups.iter_mut().for_each(extension::load_path_pin);
        spec.tasks_mut().for_each(extension::load_pins);
        spec.tasks_mut().for_each(extension::load_options);
        spec.check()?;
        Ok(spec)
    }

    /// The first job of those that it continues. A run copies its schedule's spec, but continues nothing.
    pub fn origin(&self) -> Option<JobId> {
        self.resumes.filter(|_| self.run_of.is_none())
    }

    /// All images that it needs, including those that hold its shipped files.
    pub fn images(&self) -> impl Iterator<Item = &crate::container::ImageSpec> {
        self.groups.iter().flat_map(|group| &group.tasks).flat_map(TaskSpec::images)
    }

    /// The tasks of all groups.
    pub fn tasks_mut(&mut self) -> impl Iterator<Item = &mut TaskSpec> {
        self.groups.iter_mut().flat_map(|group| &mut group.tasks)
    }

    /// The host paths that it mounts, each with whether it is writable.
    pub fn binds(&self) -> impl Iterator<Item = (&str, bool)> {
        self.groups.iter().flat_map(GroupSpec::binds)
    }

    /// The paths that a node mounts in place of their shipped copies.
    pub fn live_paths(&self) -> impl Iterator<Item = (NodeId, &str)> {
        let tasks = self.groups.iter().flat_map(|group| &group.tasks);
        let all = tasks.filter_map(|task| task.run.container()?.live_paths.as_ref());
        all.flat_map(|live| live.sources.values().map(|path| (live.node, path.as_str())))
    }

    pub fn written_paths(&self) -> impl Iterator<Item = &str> {
        self.binds().filter_map(|(path, is_written)| is_written.then_some(path))
    }

    /// The id of the Docker container or Kubernetes object that it belongs to.
    pub fn document_id(&self) -> Option<&str> {
        OWNER_LABELS.iter().find_map(|label| self.labels.get(*label)).map(String::as_str)
    }

    /// Whether it only gives access to the files of the container whose job it continues.
    pub fn is_held(&self) -> bool {
        self.groups
            .iter()
            .flat_map(|group| &group.tasks)
            .any(|task| task.run.container().is_some_and(|container| container.held))
    }

    /// As people refer to it.
    pub fn reference(&self) -> String {
        reference(&self.namespace, &self.name)
    }

    /// `JOB.INDEX`, or `JOB.GROUP.INDEX` if the job has several groups.
    pub fn task_name(&self, slot: &SlotId) -> String {
        match self.groups.as_slice() {
            [_only] => format!("{}.{}", self.reference(), slot.index),
            _ => format!("{}.{}.{}", self.reference(), slot.group, slot.index),
        }
    }

    /// Whether it is one task that is to be done some number of times.
    pub fn is_array(&self) -> bool {
        self.kind == JobKind::Batch && self.groups.len() == 1
    }

    /// [`GroupSpec::runs_like`] of all their groups.
    pub fn runs_like(&self, other: &Self) -> bool {
        self.groups.len() == other.groups.len()
            && self.groups.iter().zip(&other.groups).all(|(own, other)| own.runs_like(other))
    }

    /// Whether a copy may run on a second node beside the first, and does the same there.
    pub fn may_run_twice(&self) -> bool {
        let mut networking = self.groups.iter().filter_map(GroupSpec::networking);
        self.on_loss == OnLoss::Replace
            && self.may_move()
            && networking.all(|own| own.lans.is_empty())
    }

    /// Whether a copy does the same on another node.
    fn may_move(&self) -> bool {
        let is_bound = |group: &GroupSpec| group.keeps_files() || group.joins().is_some();
        !self.global && !self.groups.iter().any(is_bound)
    }

    /// Whether a copy that keeps files begins without them elsewhere when its node is lost.
    pub fn may_leave_files(&self) -> bool {
        self.on_loss != OnLoss::Wait
            && !self.global
            && self.groups.iter().any(GroupSpec::keeps_files)
    }

    /// How many copies of one of its groups a node may have; `None` where there is no bound.
    pub fn most_per_node(&self, group: &GroupSpec) -> Option<usize> {
        let most = if self.global { 1 } else { group.max_per_node?.get() };
        usize::try_from(most).ok()
    }

    /// All slots of `job`, where this is its spec.
    pub fn slots(&self, job: &JobId) -> impl Iterator<Item = SlotId> + use<'_> {
        self.slots_after(job, 0)
    }

    /// The same without the first so many of each group.
    pub fn slots_after(&self, job: &JobId, done: u32) -> impl Iterator<Item = SlotId> + use<'_> {
        let job = *job;
        self.groups.iter().flat_map(move |group| {
            group.indices_after(done).map(move |index| SlotId {
                job,
                group: group.name.clone(),
                index,
            })
        })
    }

    /// Of a service with a copy on each node no number is said.
    pub fn count_no_nodes(&mut self) {
        if self.global {
            self.groups.iter_mut().for_each(|group| group.count = 1);
        }
    }

    /// The group of that name.
    pub fn group(&self, name: &GroupName) -> Option<&GroupSpec> {
        self.groups.iter().find(|group| group.name == *name)
    }
}

#[cfg(test)]
mod tests;
