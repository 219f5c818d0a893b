//! Compares the jobs of a file with those of the cluster, and decides what to do with each.

use std::collections::{BTreeMap, BTreeSet};

use gossip_core::container::{MountSpec, ProjectVolume};
use gossip_core::id::JobId;
use gossip_core::moment::WallTime;
use gossip_core::spec::{JobKind, JobSpec, Program, UpdateSpec};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use starling_core::view::JobState;

use crate::access::redact::Redact as _;
use crate::actions::unknown_spec;
use crate::file::difference::{Difference, between};
use crate::file::order;
use crate::file::resources::{Prerequisites, Recreate};
use crate::file::revision::{GuardChange, Source};
use crate::forecast::{Forecast, Proposal};
use crate::job::JobRequest;
use crate::types::{Accepted, Complaint, JobDetail};

/// What becomes of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Done {
    Started,
    Updated,
    Unchanged,
    /// It is as the file says, and it failed.
    Failed,
}

impl Done {
    /// For programs; stable.
    pub fn word(self) -> &'static str {
        match self {
            Self::Started => "started",
            Self::Updated => "updated",
            Self::Unchanged => "unchanged",
            Self::Failed => "failed",
        }
    }

    pub fn foretell(self, name: &str) -> String {
        match self {
            Self::Started => format!("{name} would be started"),
            Self::Updated => format!("{name} would be updated"),
            Self::Unchanged => {
                format!("{name}: unchanged (image and shipped files not checked)")
            }
            Self::Failed => self.say(name),
        }
    }

    pub fn say(self, name: &str) -> String {
        match self {
            Self::Started => format!("{name}: started"),
            Self::Updated => format!("{name}: updating"),
            Self::Unchanged => format!("{name}: unchanged"),
            Self::Failed => {
                format!("{name} ran and failed; run `starling rm {name}` before deploying it again")
            }
        }
    }
}

/// With what no file says: neither that all copies were once replaced for nothing nor a pause is
/// a word of it.
fn as_it_stands(spec: JobSpec, known: Option<&JobDetail>) -> JobSpec {
    let known = known.filter(|known| known.view.state != JobState::Stopped);
    let Some(before) = known.and_then(|known| known.spec.as_ref()) else { return spec };
    let UpdateSpec { anew, canaries, .. } = before.update;
    let spec = JobSpec { update: UpdateSpec { anew, canaries, ..spec.update }, ..spec };
    let older = as_format_20(spec.clone());
    if before.version <= 20 && are_alike(&older, before, true) { older } else { spec }
}

/// A job that is deployed again after it ended returns to its host paths, wherever the file is applied.
fn keep_source_nodes(spec: &mut JobSpec, before: &JobSpec) {
    for group in &mut spec.groups {
        let Some(old) = before.group(&group.name) else { continue };
        if old.node_paths().any(|path| group.node_paths().any(|own| own == path)) {
            group.source_node = old.source_node;
        }
    }
}

/// Drops the options that format 20 accepted without storing them, so that deploying an unchanged
/// file after an upgrade repeats no work. A service keeps those that restrict it.
fn as_format_20(mut spec: JobSpec) -> JobSpec {
    let runs_once = spec.kind == JobKind::Batch && spec.schedule.is_none();
    for task in spec.tasks_mut() {
        let Program::Container(container) = &mut task.run else { continue };
        container.no_new_privileges.take_if(|forbidden| *forbidden && runs_once);
        for mount in &mut container.mounts {
            match mount {
                MountSpec::Bind { options, .. } => options.must_exist = false,
                MountSpec::Tmpfs { options, .. } => options.no_exec &= !runs_once,
                MountSpec::Share { .. } | MountSpec::Volume { .. } => {}
            }
        }
    }
    spec
}

/// What is to be done. Whether a service's image is another its agent finds out.
fn outcome(
    name: &str,
    spec: &JobSpec,
    known: Option<&JobDetail>,
    dry_run: bool,
) -> Result<Done, Complaint> {
    let Some(known) = known else { return Ok(Done::Started) };
    let refused = |why: &str| {
        Complaint::new("not_updatable", format!("cannot apply the file's changes to {name}"))
            .because(why)
            .hint(format!("starling stop {name}   and deploy again"))
    };
    let is_same = known.spec.as_ref().is_some_and(|it| are_alike(spec, it, dry_run));
    match (known.view.state, known.view.kind) {
        (JobState::Stopped, _) => Ok(Done::Started),
        (JobState::Failed, _) if is_same => Ok(Done::Failed),
        (JobState::Succeeded, _) if is_same => Ok(Done::Unchanged),
        (JobState::Succeeded | JobState::Failed, _) => Ok(Done::Started),
        (_, Some(JobKind::Service)) if spec.kind == JobKind::Service => {
            Ok(if is_same && dry_run { Done::Unchanged } else { Done::Updated })
        }
        (_, Some(JobKind::Service)) => {
            Err(refused("it is a service, but the file defines a batch job"))
        }
        (_, _) if is_same => Ok(Done::Unchanged),
        (JobState::Scheduled, _) if spec.schedule.is_some() => Ok(Done::Updated),
        (..) => Err(refused("it is a running batch job that differs from the file")),
    }
}

/// Whether two specs say the same, but for what agents add to them. What the name of an image
/// stands for may have changed, which makes no other batch; files that are shipped do.
pub fn are_alike(said: &JobSpec, known: &JobSpec, dry_run: bool) -> bool {
    bare(said, known.version, dry_run) == bare(known, known.version, dry_run)
}

/// Whether a job whose images are not pinned yet would run what a stored one does.
pub fn runs_alike(new: &JobSpec, stored: &JobSpec) -> bool {
    bare(new, stored.version, true).runs_like(&bare(stored, stored.version, true))
}

/// A spec without what agents add to it.
pub(crate) fn bare(spec: &JobSpec, version: u32, dry_run: bool) -> JobSpec {
    let mut spec = JobSpec {
        owner: String::new(),
        resumes: None,
        confined: false,
        version,
        ..spec.as_asked()
    };
    spec.count_no_nodes();
    spec.update.went_back = None;
    for group in &mut spec.groups {
        (group.host_grant, group.source_node) = (None, None);
        group.sources_to_create.clear();
        group.sources_without_data.clear();
    }
    spec.set_versions(|_| None);
    spec.labels.remove(crate::frameworks::marathon::TIME_LABEL);
    spec.labels.remove(crate::frameworks::marathon::service_ports::LABEL);
    spec.groups.iter_mut().for_each(|group| group.order.clear());
    // Format 20 agents did not record this. A batch job that they stored must not run again for it.
    spec.abandons_volumes &= spec.kind == JobKind::Service || spec.schedule.is_some();
    spec.heals &= spec.kind == JobKind::Service || spec.schedule.is_some();
    // Nor did released agents record `replacement` for a batch job.
    spec.heal = spec.heal.filter(|_| spec.kind == JobKind::Service || spec.schedule.is_some());
    spec.schedule.iter_mut().for_each(|schedule| schedule.since = WallTime::default());
    let has_copies = spec.wants_failover();
    for task in spec.groups.iter_mut().flat_map(|group| &mut group.tasks) {
        (task.attached, task.has_image_volumes) = (false, false);
        if let Program::Container(it) = &mut task.run
            && it.publish_all
        {
            it.ports.retain(|port| port.host != 0);
        }
        if let Program::Container(it) = &mut task.run {
            it.networking.lans.clear();
            it.shipped_mut().filter(|_| dry_run).for_each(|it| (it.id, it.bytes) = (None, None));
            // The agent puts anonymous volumes into the project volume.
            if has_copies && dry_run {
                let paths = it.project_volume.iter_mut().flat_map(|volume| {
                    volume
                        .paths
                        .extract_if(.., |_, path| path.starts_with(ProjectVolume::ANONYMOUS))
                });
                let added = BTreeMap::from_iter(paths);
                it.mounts
                    .retain(|mount| !mount.is_anonymous() && !added.contains_key(mount.target()));
                it.project_volume.take_if(|volume| volume.paths.is_empty());
            }
        }
        task.run.image_mut().into_iter().for_each(|image| image.pull = image.pull.stored());
        let is_shipped = matches!(task.run, Program::Process { .. });
        if let Some(image) = task.run.image_mut().filter(|_| dry_run || !is_shipped) {
            (image.id, image.bytes, image.layers, image.pins) = Default::default();
        }
    }
    spec
}

/// The jobs to apply or to diff: 1 to 1,000 in all.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ApplyRequest {
    /// Job requests by name, as in a job file.
    #[serde(default)]
    #[schemars(with = "BTreeMap<String, JobRequest>")]
    pub jobs: Map<String, Value>,
    /// Finished specs, from a client that has resolved its local files.
    #[serde(default)]
    #[schemars(with = "Vec<Map<String, Value>>")]
    pub specs: Vec<JobSpec>,
    /// The text of a job file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub file: Option<String>,
    /// The text of the `.env` of a Compose `file`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub env_file: String,
    /// Literal variables of a Compose `file`. They override those of `env_file`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub variables: BTreeMap<String, String>,
    /// The project of a Compose `file`, as `NAME` or `NAMESPACE/NAME`. It overrides `name:`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub compose: Option<ComposeOptions>,
    #[serde(default, skip_serializing_if = "Prerequisites::is_empty")]
    pub prerequisites: Prerequisites,
    /// Without it, a batch job that has ended or still runs is left as it is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recreate: Option<Recreate>,
    /// Replaces what is recorded for the profiles of a Compose project.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub profiles: Option<crate::file::resources::ProfileNeeds>,
}

/// What `compose up` takes as flags, for a Compose `file`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ComposeOptions {
    /// It overrides the file's number, and the project's.
    pub copies: Option<u8>,
    /// Null keeps the project's setting.
    pub guard: Option<GuardChange>,
    pub remove_orphans: bool,
    /// The revision that the file was made from, or 0 for a new project. The request fails if it
    /// would undo a later one.
    pub parent: Option<u64>,
    /// Answer as soon as the revision is stored. It fails unless its services become healthy.
    pub detach: bool,
}

/// What a Compose file does to its project.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ProjectReport {
    pub namespace: String,
    pub name: String,
    /// Its revision before the request, or 0.
    pub parent: u64,
    pub copies: u8,
    /// The services that are removed.
    pub removed: BTreeSet<String>,
    /// The repository, checkout or other client whose next deployment replaces this one.
    pub owner: Option<Source>,
    /// What differs from that revision. Only in a deployer's diff.
    pub changes: Vec<String>,
    /// Why the request would be refused. Only in a deployer's diff.
    pub refusal: Option<Complaint>,
}

/// One item for each job, in dependency order.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ApplyReport {
    pub items: Vec<JobReport>,
    /// What the file asks for that has no effect.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// Whether the jobs survive the loss of a node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verdict: Option<crate::types::impact::Verdict>,
    /// Only for a Compose `file`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<ProjectReport>,
}

/// What was done with one job, or would be.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct JobReport {
    pub name: String,
    #[schemars(with = "Option<String>")]
    pub job: Option<JobId>,
    /// Null if `error` or `blocked_by` is set. `failed` means that the same batch ran and failed.
    pub done: Option<Done>,
    pub error: Option<Complaint>,
    /// A job in this one's `after` that could not be applied.
    pub blocked_by: Option<String>,
    /// Set if a change was stored.
    pub accepted: Option<Accepted>,
    /// Only in a diff.
    pub changes: Vec<Difference>,
    /// Only in a diff.
    pub forecast: Option<Forecast>,
    /// Only in a diff.
    #[schemars(with = "Option<Map<String, Value>>")]
    pub spec: Option<JobSpec>,
}

impl JobReport {
    pub fn failed(name: String, error: Complaint) -> Self {
        Self { name, error: Some(error), ..Self::default() }
    }

    /// Whether the job is submitted or updated.
    pub fn is_change(&self) -> bool {
        matches!(self.done, Some(Done::Started | Done::Updated))
    }

    /// Records the result of a write: `None` if the stored spec was already the same.
    pub fn written(self, accepted: Option<Accepted>) -> Self {
        match accepted {
            Some(accepted) => Self { job: Some(accepted.job), accepted: Some(accepted), ..self },
            None => Self { done: Some(Done::Unchanged), ..self },
        }
    }
}

impl ApplyReport {
    /// The report for `spec` if it has to be skipped, because a job that it waits for was refused.
    pub fn blocked(&self, spec: &JobSpec) -> Option<JobReport> {
        let refused: BTreeSet<String> =
            self.items.iter().filter(|it| it.done.is_none()).map(|it| it.name.clone()).collect();
        let other = order::awaited(spec, &refused)?;
        Some(JobReport { name: spec.reference(), blocked_by: Some(other), ..JobReport::default() })
    }
}

/// The decision for one job.
#[derive(Clone, Debug)]
pub struct Step {
    pub spec: JobSpec,
    /// The job and generation to update. Without it, a change submits a new job.
    pub replaces: Option<(JobId, gossip_core::slot::Generation)>,
    pub report: JobReport,
}

impl Step {
    /// Decides how to apply `spec`, given the cluster's job of the same name.
    pub fn for_apply(spec: JobSpec, known: Option<&JobDetail>) -> Self {
        Self::decide(spec, known, false)
    }

    /// Like `for_apply`, but lists the changed fields and ignores the content of images and files.
    pub fn for_diff(spec: JobSpec, known: Option<&JobDetail>) -> Self {
        let mut step = Self::decide(spec, known, true);
        if let Some(old) = known.and_then(|it| it.spec.as_ref()).filter(|_| step.replaces.is_some())
        {
            step.report.changes =
                between(&bare(old, old.version, true), &bare(&step.spec, old.version, true));
        }
        step.report.spec = Some(step.spec.clone().redacted());
        step
    }

    /// What to request a forecast for, if anything changes.
    pub fn proposal(&self) -> Option<Proposal> {
        self.report
            .is_change()
            .then(|| Proposal { spec: self.spec.clone(), job: self.replaces.map(|it| it.0) })
    }

    fn decide(spec: JobSpec, known: Option<&JobDetail>, dry_run: bool) -> Self {
        let mut spec = as_it_stands(spec, known);
        if let Some(before) = known.and_then(|known| known.spec.as_ref()) {
            keep_source_nodes(&mut spec, before);
        }
        let (name, job) = (spec.reference(), known.map(|it| it.view.id));
        let current = job.zip(known.and_then(|it| it.generation));
        let report = match outcome(&name, &spec, known, dry_run) {
            Ok(Done::Updated) if current.is_none() => JobReport::failed(name, unknown_spec()),
            Ok(done) => JobReport { name, job, done: Some(done), ..JobReport::default() },
            Err(error) => JobReport::failed(name, error),
        };
        Self { spec, replaces: current.filter(|_| report.done == Some(Done::Updated)), report }
    }
}

impl Recreate {
    /// Whether the existing job must give way to a new one. `has_newer_objects` says that a secret
    /// or config of it changed after it was submitted.
    pub fn replaces(
        self,
        spec: &JobSpec,
        known: &JobDetail,
        has_newer_objects: bool,
        dry_run: bool,
    ) -> bool {
        let Some(old) = &known.spec else { return false };
        let can_roll = |it: &JobSpec| it.kind == JobKind::Service || it.schedule.is_some();
        let ids = |it: &JobSpec| {
            it.groups
                .iter()
                .flat_map(|it| &it.tasks)
                .map(|it| it.run.image().and_then(|it| it.id))
                .collect::<Vec<_>>()
        };
        let has_other_image =
            ids(spec).into_iter().zip(ids(old)).any(|(new, old)| new.is_some() && new != old);
        match known.view.state {
            _ if self == Self::Always => true,
            JobState::Succeeded | JobState::Failed | JobState::Stopped => true,
            _ if can_roll(spec) && can_roll(old) && spec.kind == old.kind => false,
            _ => has_other_image || has_newer_objects || !are_alike(spec, old, dry_run),
        }
    }
}
