//! Compose projects in the cluster: their view, and the requests that change them.

pub mod follow;
mod record;
pub mod status;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use gossip_core::container::{MountSpec, ProvidedMount};
use gossip_core::id::{JobId, NodeId};
use gossip_core::spec::JobSpec;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use starling_core::view::{JobView, TaskView};

pub use self::record::{ProjectRecord, StorageRecord};
use super::checkout::{Checkout, Origin};
use super::resources::{Prerequisites, ProfileNeeds};
use super::revision::{Guard, GuardChange, Model, RevisionView, RollbackPlan, SourceFile};
use super::storage::{Layout, Parts};
use crate::deploy::JobReport;
use crate::types::Complaint;

/// Each dependency as `SERVICE:CONDITION:RESTART`, separated by commas.
pub const DEPENDS_ON_LABEL: &str = "com.docker.compose.depends_on";
pub const NUMBER_LABEL: &str = "com.docker.compose.container-number";
pub const DIRECTORY_LABEL: &str = "com.docker.compose.project.working_dir";
pub const FILES_LABEL: &str = "com.docker.compose.project.config_files";
pub const NETWORK_LABEL: &str = "com.docker.compose.network";
pub const VOLUME_LABEL: &str = "com.docker.compose.volume";

/// The machine that a project's file describes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Home {
    #[schemars(with = "String")]
    pub node: NodeId,
    /// The project's directory on that node. Null until an `up` has run there.
    pub directory: Option<PathBuf>,
    #[serde(default)]
    pub files: Vec<PathBuf>,
}

impl Home {
    /// Whether it is known only from the jobs of a released agent, which recorded no directory.
    pub fn is_inferred(&self) -> bool {
        self.directory.is_none() && self.files.is_empty()
    }

    /// The path on this node that corresponds to one in or beside another checkout. One that the project
    /// is `known` to mount as it is was absolute in the file, and stays.
    pub fn path_for(
        &self,
        checkout: &Path,
        path: &Path,
        known: &BTreeSet<String>,
    ) -> Option<String> {
        let text = |path: &Path| gossip_core::container::normalize_path(&path.to_string_lossy());
        let mut bases = checkout.ancestors().zip(self.directory.as_ref()?.ancestors());
        let moved = bases.find_map(|(own, home)| {
            Some(text(&home.join(path.strip_prefix(own).ok().filter(|_| own.parent().is_some())?)))
        });
        let is_meant = |moved: &String| known.contains(moved) || !known.contains(&text(path));
        Some(moved.filter(is_meant).unwrap_or_else(|| text(path)))
    }

    /// Like [`Self::path_for`], for a path that may have been absolute in the file. `None` if it stays.
    pub fn relative_path(
        &self,
        checkout: &Path,
        path: &Path,
        known: &BTreeSet<String>,
    ) -> Option<String> {
        self.path_for(checkout, path, known).filter(|moved| {
            let is_known = path.to_str().is_some_and(|path| known.contains(path));
            let is_relative = path.starts_with(checkout) || (known.contains(moved) && !is_known);
            is_relative && Path::new(moved) != path
        })
    }

    /// The home after an `up` by `caller`, which names a directory only if it is on its node.
    pub fn after_up(known: Option<Self>, caller: Self) -> Self {
        known
            .filter(|known| known.node != caller.node || caller.directory.is_none())
            .unwrap_or(caller)
    }
}

/// By service, the host names that the containers had before an import. Programs such as RabbitMQ
/// store their data under that name.
pub type Hostnames = BTreeMap<String, String>;

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ProjectSummary {
    pub name: String,
    pub namespace: String,
    /// Null before the first `up`, and once that node has been removed.
    pub home: Option<Home>,
    pub home_name: Option<String>,
    /// The number of its containers in each state.
    pub states: BTreeMap<String, usize>,
    /// The number of its current revision, or 0.
    #[serde(default)]
    pub revision: u64,
    /// What `up` uses unless it is given another number.
    #[serde(default)]
    pub copies: Option<u8>,
    /// Set if its updates are guarded.
    #[serde(default)]
    pub guard: Option<Guard>,
    /// Only in a list, and for a project that runs.
    #[serde(default)]
    pub verdict: Option<crate::types::impact::Verdict>,
    /// Only on request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub status: Option<status::ProjectStatus>,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ProjectView {
    #[serde(flatten)]
    pub summary: ProjectSummary,
    /// Oldest first, whichever client made them.
    pub jobs: Vec<ProjectJob>,
    /// The names of the volumes in its namespace.
    pub volumes: BTreeSet<String>,
    /// The host paths that its services mount, or have written.
    #[serde(default)]
    pub paths: BTreeSet<String>,
    #[serde(default)]
    pub layout: Layout,
    /// The directories from which it was deployed. Null if the agent records none.
    #[serde(default)]
    pub checkouts: Option<Vec<Checkout>>,
    /// By service, the host names that an import has kept.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub hostnames: Hostnames,
    #[serde(default)]
    pub follow: follow::Follow,
    #[serde(default)]
    pub facilities: Facilities,
}

/// What the cluster offers to a service that would otherwise stay on its home node.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Facilities {
    /// The nodes that can hold a project volume, each with whether it has `--trust-jobs`.
    #[schemars(with = "BTreeMap<String, bool>")]
    pub nodes: BTreeMap<NodeId, bool>,
    pub floating: BTreeSet<std::net::Ipv4Addr>,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ProjectJob {
    pub service: String,
    #[schemars(with = "Map<String, Value>")]
    pub view: JobView,
    #[schemars(with = "Map<String, Value>")]
    pub spec: JobSpec,
    /// The jobs that it continues, oldest first.
    #[schemars(with = "Vec<String>")]
    pub earlier: Vec<JobId>,
    /// Where its first replica runs, or last ran.
    #[schemars(with = "Option<String>")]
    pub node: Option<NodeId>,
    /// Whether it is kept only for its anonymous volumes.
    pub is_removed: bool,
    #[schemars(with = "Vec<Map<String, Value>>")]
    pub tasks: Vec<ProjectTask>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ProjectTask {
    #[serde(flatten)]
    pub view: TaskView,
    /// Its number among the replicas of its service.
    pub number: u32,
    /// The mounts that are copies instead of the live paths.
    pub shipped: Vec<String>,
}

impl ProjectJob {
    /// The job that the next version of a service replaces.
    pub fn current<'a>(jobs: &'a [Self], service: &str) -> Option<&'a Self> {
        let own = jobs
            .iter()
            .filter(|job| job.service == service && job.spec.project_service().is_some());
        // Docker Compose, through a released agent, may have started a second copy beside the native job.
        own.max_by_key(|job| {
            let is_live = job.view.state.is_live();
            (
                !job.is_removed,
                std::cmp::Reverse(job.number()),
                is_live,
                is_live && job.spec.document_id().is_none(),
                job.view.submitted,
            )
        })
    }

    /// The number of its first replica. Docker Compose makes a job of each.
    pub fn number(&self) -> u32 {
        container_number(&self.spec.labels)
    }
}

pub fn container_number(labels: &BTreeMap<String, String>) -> u32 {
    labels.get(NUMBER_LABEL).and_then(|number| number.parse().ok()).unwrap_or(1)
}

/// Whether a replica of a Compose service has ended because the service was scaled down.
pub fn is_scaled_away(spec: &JobSpec, task: &TaskView) -> bool {
    task.ended
        && !spec.global
        && spec.project_service().is_some()
        && spec.groups.iter().all(|group| !group.has_index(task.slot.index))
}

/// Whether Docker would give this name to an anonymous volume.
pub fn is_generated(name: &str) -> bool {
    name.len() == 64 && name.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// The anonymous volumes that Docker Compose has passed on by name.
pub fn inherited_volumes(spec: &JobSpec) -> impl Iterator<Item = &MountSpec> {
    let containers =
        spec.groups.iter().flat_map(|group| &group.tasks).filter_map(|task| task.run.container());

    containers
        .flat_map(|own| &own.mounts)
        .filter(move |mount| matches!(mount, MountSpec::Volume { name, .. } if is_generated(name)))
}

/// Whether only this job knows some volumes of its service.
pub fn holds_volumes(spec: &JobSpec) -> bool {
    spec.has_anonymous_volumes() || inherited_volumes(spec).next().is_some()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Condition {
    Started,
    Healthy,
    Completed,
}

/// By the name of the service that is waited for.
pub type Dependencies = BTreeMap<String, Condition>;

impl Condition {
    pub fn as_compose(self) -> &'static str {
        match self {
            Self::Started => "service_started",
            Self::Healthy => "service_healthy",
            Self::Completed => "service_completed_successfully",
        }
    }

    pub fn of_compose(text: &str) -> Option<Self> {
        [Self::Started, Self::Healthy, Self::Completed]
            .into_iter()
            .find(|known| known.as_compose() == text)
    }

    /// Reads [`DEPENDS_ON_LABEL`].
    pub fn of_label(label: &str) -> Dependencies {
        let one = |text: &str| {
            let mut parts = text.split(':');
            Some((parts.next()?.to_owned(), Self::of_compose(parts.next()?)?))
        };
        label.split(',').filter_map(one).collect()
    }
}

/// Groups services so that each comes after those that it depends on. `Err` names a cycle.
pub fn start_order(services: &BTreeMap<String, Dependencies>) -> Result<Vec<Vec<String>>, String> {
    let (mut left, mut rounds): (BTreeSet<_>, _) = (services.keys().cloned().collect(), Vec::new());
    while !left.is_empty() {
        let free: Vec<_> = left
            .iter()
            .filter(|name| !services[*name].keys().any(|other| left.contains(other)))
            .cloned()
            .collect();
        if free.is_empty() {
            return Err(format!(
                "the dependencies of {} form a cycle",
                Vec::from_iter(left).join(", ")
            ));
        }
        left.retain(|name| !free.contains(name));
        rounds.push(free);
    }
    Ok(rounds)
}

/// Which existing services `up` replaces.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Replace {
    Never,
    #[default]
    Changed,
    Always,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ServiceRequest {
    #[schemars(with = "Map<String, Value>")]
    pub spec: JobSpec,
    #[serde(default)]
    pub dependencies: Dependencies,
    #[serde(default)]
    pub replace: Replace,
    /// What it must reach for the request to succeed.
    pub until: Condition,
    /// The targets of the anonymous volumes that stay out of the project volume.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub unreplicated: BTreeSet<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct UpRequest {
    /// The home that the specs were made for.
    pub home: Home,
    /// Whether it may differ from the recorded one.
    #[serde(default)]
    pub moves_home: bool,
    pub services: BTreeMap<String, ServiceRequest>,
    #[serde(default)]
    pub prerequisites: Prerequisites,
    #[serde(default)]
    pub profiles: ProfileNeeds,
    pub wait_timeout_s: Option<u32>,
    /// Replaces the grace period of the containers that are stopped.
    pub stop_timeout_s: Option<u32>,
    /// The number that the specs were made for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copies: Option<u8>,
    /// Data that is not where this says is copied there first.
    #[serde(default, skip_serializing_if = "Parts::is_empty")]
    pub parts: Parts,
    /// Whether another engine has run the project in its directory.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_imported: bool,
    /// By service, the host names to record for later requests.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub hostnames: Hostnames,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<Origin>,
    /// The resolved Compose file, for the history.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub model: Option<Model>,
    /// The revision that the specs were made for. The request fails if another has been deployed since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent: Option<u64>,
    /// The services to remove.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub orphans: BTreeSet<String>,
    /// Whether an unchanged checkout may undo the revision of another source.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
    /// Null keeps the project's setting.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub guard: Option<GuardChange>,
    /// Whether the caller will deliver edited files at the event `awaits-files`, after the checkpoint.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_files: bool,
    /// Set by the agent for a file that it has got as text.
    #[serde(skip)]
    pub file: Option<SourceFile>,
}

impl UpRequest {
    /// A request that changes nothing.
    pub fn new(home: Home) -> Self {
        Self {
            home,
            moves_home: false,
            services: BTreeMap::new(),
            prerequisites: Prerequisites::default(),
            profiles: ProfileNeeds::default(),
            wait_timeout_s: None,
            stop_timeout_s: None,
            copies: None,
            parts: Parts::new(),
            is_imported: false,
            hostnames: Hostnames::new(),
            origin: None,
            model: None,
            parent: None,
            orphans: BTreeSet::new(),
            force: false,
            guard: None,
            has_files: false,
            file: None,
        }
    }

    pub fn start_order(&self) -> Result<Vec<Vec<String>>, String> {
        start_order(
            &self
                .services
                .iter()
                .map(|(name, service)| (name.clone(), service.dependencies.clone()))
                .collect(),
        )
    }
}

/// A line of the reply to `up`. The last is `done` or `failed`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "event")]
pub enum UpEvent {
    Warning {
        message: String,
    },
    /// The request has made this revision. Only a request with a `model` gets this event, and the next.
    Committed {
        revision: Box<RevisionView>,
    },
    /// A container or job of an orphan is gone.
    Removed {
        name: String,
    },
    Applied {
        report: Box<JobReport>,
    },
    Reached {
        service: String,
        state: String,
    },
    /// A step of a guarded update or a rollback. Only a request with a `model` gets this event, and the next three.
    Step {
        message: String,
    },
    /// The rollout goes on after `POST …/deliveries/ID`.
    AwaitsFiles {
        id: u32,
    },
    /// This job has failed the trial.
    Rejected {
        job: JobId,
    },
    /// The reply to the check of a rollback.
    Planned {
        plan: RollbackPlan,
    },
    Failed {
        service: String,
        error: Complaint,
    },
    Done,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Action {
    Start,
    Stop,
    Restart,
    Kill,
    Pause,
    Unpause,
    /// Removes the containers that do not run.
    Remove,
    /// Stops and removes containers, also one-off ones.
    Down,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ActionRequest {
    pub action: Action,
    /// Null for all.
    pub services: Option<BTreeSet<String>>,
    /// The file's dependencies, by service. They replace those that the jobs were deployed with.
    #[serde(default)]
    pub dependencies: BTreeMap<String, Dependencies>,
    pub timeout_s: Option<u32>,
    pub signal: Option<i32>,
    /// The services whose anonymous volumes a removal deletes.
    #[serde(default)]
    pub volumes_of: BTreeSet<String>,
    /// The named volumes that a removal deletes from the project volume.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub volumes: BTreeSet<String>,
    /// The shipped files with which each service starts.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(with = "BTreeMap<String, Vec<Map<String, Value>>>")]
    pub shipped: BTreeMap<String, Vec<ProvidedMount>>,
    /// Where those come from. Files that it has shipped before replace no later ones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<Origin>,
}

impl ActionRequest {
    /// Whether its services are meant not to run afterwards.
    pub fn ends_services(&self) -> bool {
        match self.action {
            Action::Stop | Action::Down => true,
            Action::Kill => self.signal.is_none_or(|signal| signal == 9),
            Action::Start | Action::Restart | Action::Pause | Action::Unpause | Action::Remove => {
                false
            }
        }
    }

    pub fn new(action: Action, services: Option<BTreeSet<String>>) -> Self {
        Self {
            action,
            services,
            dependencies: BTreeMap::new(),
            timeout_s: None,
            signal: None,
            volumes_of: BTreeSet::new(),
            volumes: BTreeSet::new(),
            shipped: BTreeMap::new(),
            origin: None,
        }
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ActionReport {
    /// The jobs and containers that changed, in order.
    pub changed: Vec<String>,
    pub notices: Vec<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ProjectList {
    pub items: Vec<ProjectSummary>,
}

/// The labels of a replica, with those by which Docker Compose recognises its containers. No
/// configuration has this hash, so its `up` recreates the replica.
pub fn compose_labels(
    spec: &JobSpec,
    number: u32,
    home: Option<&Home>,
) -> BTreeMap<String, String> {
    let text = |path: &PathBuf| path.to_string_lossy().into_owned();
    let files: Vec<_> = home.iter().flat_map(|home| &home.files).map(text).collect();
    let implied = [
        ("com.docker.compose.config-hash", "starling".to_owned()),
        (
            gossip_core::spec::ONE_OFF_LABEL,
            if spec.project_service().is_some() { "False" } else { "True" }.to_owned(),
        ),
        (NUMBER_LABEL, number.to_string()),
        (
            DIRECTORY_LABEL,
            home.and_then(|home| home.directory.as_ref()).map(text).unwrap_or_default(),
        ),
        (FILES_LABEL, files.join(",")),
    ];
    implied
        .into_iter()
        .map(|(name, value)| (name.to_owned(), value))
        .chain(spec.labels.clone())
        .collect()
}
