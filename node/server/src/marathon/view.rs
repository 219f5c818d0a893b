//! Shows services as Marathon's apps, tasks, deployments and queue.
//!
//! Some clients fail on a key that they do not know, so only Marathon's own keys appear.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use gossip_core::health::HealthState;
use gossip_core::id::JobId;
use gossip_core::moment::WallTime;
use gossip_core::slot::Generation;
use gossip_core::spec::JobSpec;
use serde_json::{Value, json};
use starling_api::frameworks::AgentInfo;
use starling_api::frameworks::inventory::TaskState;
use starling_api::frameworks::marathon::{self, App, Replica, groups};

use super::Refusal;

const FINISHED_MAX: usize = 65_536;

/// The last version of each app that this peer saw fully deployed. A replica that fails later does
/// not make it a deployment again.
#[derive(Debug, Default)]
pub(super) struct Finished(Mutex<BTreeMap<JobId, Generation>>);

impl Finished {
    /// Records the version if it has finished now, and returns whether it ever has.
    pub(super) fn note(&self, job: JobId, version: Generation, has_finished: bool) -> bool {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if has_finished && all.insert(job, version).is_none() && all.len() > FINISHED_MAX {
            all.pop_first();
        }
        has_finished || all.get(&job) == Some(&version)
    }
}

pub(super) struct Snapshot {
    pub(super) apps: BTreeMap<String, AppView>,
    pub(super) agents: Vec<AgentInfo>,
}

pub(super) struct AppView {
    pub(super) id: String,
    pub(super) app: App,
    pub(super) generation: Generation,
    pub(super) spec: JobSpec,
    pub(super) is_deploying: bool,
}

pub(super) fn timestamp(at: WallTime) -> String {
    let at = i64::try_from(at.0).ok().and_then(|it| jiff::Timestamp::from_millisecond(it).ok());
    format!("{:.3}", at.unwrap_or_default())
}

/// The stored definition with Marathon's defaults.
pub(super) fn definition(spec: &JobSpec, version: &str) -> Value {
    let mut all = json!({
        "cpus": 1,
        "mem": 128,
        "disk": 0,
        "gpus": 0,
        "env": {},
        "labels": {},
        "constraints": [],
        "healthChecks": [],
    });
    for (name, value) in marathon::definition(spec).iter().flat_map(Value::as_object).flatten() {
        all[name] = value.clone();
    }
    all["version"] = version.into();
    all
}

impl AppView {
    pub(super) fn new(app: App, finished: &Finished) -> Option<Self> {
        let (generation, spec) = app.versions.last()?.clone();
        let is_deploying = !finished.note(app.job, generation, app.is_settled);
        Some(Self { id: groups::id_of(&spec).to_owned(), app, generation, spec, is_deploying })
    }

    /// A version is named by its time. Adding the counter keeps changes made with the CLI apart.
    fn name_of(&self, (generation, spec): &(Generation, JobSpec)) -> String {
        let stored = spec.labels.get(marathon::TIME_LABEL).and_then(|it| it.parse().ok());
        timestamp(WallTime(
            stored.unwrap_or(self.app.submitted.0).saturating_add(generation.counter),
        ))
    }

    /// Newest first.
    pub(super) fn version_names(&self) -> Vec<String> {
        self.app.versions.iter().rev().map(|it| self.name_of(it)).collect()
    }

    pub(super) fn current_version(&self) -> String {
        self.app.versions.last().map(|it| self.name_of(it)).unwrap_or_default()
    }

    pub(super) fn version(&self, name: &str) -> Result<&JobSpec, Refusal> {
        let found = self.app.versions.iter().find(|it| self.name_of(it) == name);
        found.map(|it| &it.1).ok_or_else(|| Refusal::missing("Version", name))
    }

    pub(super) fn instances(&self) -> u32 {
        self.spec.groups.iter().map(|it| it.count).sum()
    }

    pub(super) fn deployment_id(&self) -> String {
        format!("{}-{}", self.app.job, self.generation.counter)
    }

    /// The reply to a change.
    pub(super) fn result(&self) -> Value {
        json!({ "deploymentId": self.deployment_id(), "version": self.current_version() })
    }

    pub(super) fn deployment(&self) -> Value {
        let action = match self.app.tasks.iter().any(|it| it.older) {
            true => "RestartApplication",
            false => "ScaleApplication",
        };
        let actions = json!([{ "action": action, "app": self.id }]);
        json!({
            "id": self.deployment_id(),
            "version": self.current_version(),
            "affectedApps": [self.id],
            "affectedPods": [],
            "steps": [{ "actions": actions }],
            "currentActions": actions,
            "currentStep": 1,
            "totalSteps": 1,
        })
    }

    pub(super) fn task_id(&self, it: &Replica) -> String {
        marathon::task_id(&self.id, it.tender, it.slot.index, it.restarts)
    }

    /// The replicas that have a process or are about to.
    pub(super) fn launched(&self) -> impl Iterator<Item = &Replica> {
        self.app
            .tasks
            .iter()
            .filter(|it| !matches!(it.state, TaskState::Pending | TaskState::Restarting))
    }
}

impl Snapshot {
    pub(super) fn app(&self, id: &str) -> Result<&AppView, Refusal> {
        self.apps.get(id).ok_or_else(|| Refusal::missing("App", id))
    }

    pub(super) fn task(&self, app: &AppView, it: &Replica) -> Value {
        let agent = self.agents.iter().find(|agent| Some(agent.id) == it.node);
        let state = match it.state {
            _ if agent.is_some_and(|it| it.is_lost) => "TASK_UNREACHABLE",
            TaskState::Running | TaskState::Paused => "TASK_RUNNING",
            TaskState::Stopping => "TASK_KILLING",
            _ => "TASK_STAGING",
        };
        let chosen = it
            .items
            .get(&gossip_core::pool::ports().0)
            .into_iter()
            .flatten()
            .flat_map(|it| it.parse().ok());
        let ports: Vec<u16> = if it.ports.is_empty() {
            chosen.collect()
        } else {
            it.ports.iter().map(|it| it.host).collect()
        };
        let health = it.health.iter().filter(|it| it.state != HealthState::Starting);
        let health = health.map(|health| {
            json!({
                "alive": health.state == HealthState::Healthy,
                "taskId": app.task_id(it),
            })
        });
        let host = agent.map_or(it.node_name.clone(), |it| it.ip.to_string());
        let protocol = if agent.is_some_and(|it| it.ip.is_ipv6()) { "IPv6" } else { "IPv4" };
        json!({
            "id": app.task_id(it),
            "appId": app.id,
            "state": state,
            "host": host,
            "ports": ports,
            "slaveId": it.node.map(|it| it.to_string()),
            "ipAddresses": [{ "ipAddress": host, "protocol": protocol }],
            "stagedAt": timestamp(it.since),
            "startedAt": (state != "TASK_STAGING").then(|| timestamp(it.since)),
            "version": app.app.versions.iter().rev().nth(it.older.into()).map(|it| app.name_of(it)),
            "healthCheckResults": health.collect::<Vec<_>>(),
        })
    }

    pub(super) fn tasks_of(&self, app: &AppView) -> Vec<Value> {
        app.launched().map(|it| self.task(app, it)).collect()
    }

    pub(super) fn describe(&self, app: &AppView, with_tasks: bool) -> Value {
        let (mut all, tasks) = (definition(&app.spec, &app.current_version()), self.tasks_of(app));
        let count = |pointer: &str, value: Value| {
            tasks.iter().filter(|it| it.pointer(pointer) == Some(&value)).count()
        };
        all["tasksRunning"] = count("/state", "TASK_RUNNING".into()).into();
        all["tasksStaged"] = count("/state", "TASK_STAGING".into()).into();
        all["tasksHealthy"] = count("/healthCheckResults/0/alive", true.into()).into();
        all["tasksUnhealthy"] = count("/healthCheckResults/0/alive", false.into()).into();
        all["deployments"] =
            Vec::from_iter(app.is_deploying.then(|| json!({ "id": app.deployment_id() }))).into();
        if with_tasks {
            all["tasks"] = tasks.into();
        }
        all
    }

    pub(super) fn queue(&self) -> Vec<Value> {
        let item = |app: &AppView| {
            let count = app.app.tasks.len() - app.launched().count();
            let delay = json!({ "timeLeftSeconds": 0, "overdue": true });
            (count > 0).then(|| {
                json!({
                    "app": definition(&app.spec, &app.current_version()),
                    "count": count,
                    "delay": delay,
                })
            })
        };
        self.apps.values().filter_map(item).collect()
    }
}
