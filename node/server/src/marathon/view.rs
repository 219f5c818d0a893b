//! Shows services as Marathon's apps, tasks, deployments and queue.
//!
//! Some clients fail on a key that they do not know, so only Marathon's own keys appear.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use gossip_core::health::HealthState;
use gossip_core::id::JobId;
use gossip_core::slot::Generation;
use gossip_core::spec::{JobSpec, TaskSpec};
use serde_json::{Value, json};
use starling_agent::host::clock::wall_now;
use starling_api::frameworks::AgentInfo;
use starling_api::frameworks::inventory::TaskState;
use starling_api::frameworks::json::{entries, items};
use starling_api::frameworks::marathon::{
    self, App, Deletion, Launched, Replica, groups, service_ports, timestamp,
};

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
    stored: Value,
    pub(super) is_deploying: bool,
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
    for (name, value) in
        entries(&marathon::defaults()).chain(marathon::definition(spec).iter().flat_map(entries))
    {
        all[name] = value.clone();
    }
    service_ports::show(spec, &mut all);
    // Load balancers copy these into their own checks.
    for check in
        all["healthChecks"].as_array_mut().into_iter().flatten().filter_map(Value::as_object_mut)
    {
        let defaults = [
            ("gracePeriodSeconds", 300),
            ("intervalSeconds", 60),
            ("timeoutSeconds", 20),
            ("maxConsecutiveFailures", 3),
        ];
        for (name, value) in defaults {
            check.entry(name).or_insert(value.into());
        }
        if *check.entry("protocol").or_insert("HTTP".into()) != "COMMAND"
            && !check.contains_key("port")
        {
            check.entry("portIndex").or_insert(0.into());
        }
    }
    all["version"] = version.into();
    all
}

fn deployment(id: &str, version: &str, app: &str, action: &str) -> Value {
    json!({
        "id": id,
        "version": version,
        "affectedApps": [app],
        "affectedPods": [],
        "steps": [{ "actions": [{ "action": action, "app": app }] }],
        "currentActions": [{ "action": action, "app": app, "readinessCheckResults": [] }],
        "currentStep": 1,
        "totalSteps": 1,
    })
}

/// The id of the deployment that deletes an app.
pub(super) fn deletion_id(job: JobId) -> String {
    format!("{job}-stop")
}

pub(super) fn deletion(deletion: &Deletion) -> Value {
    deployment(&deletion_id(deletion.job), &deletion.version, &deletion.app, "StopApplication")
}

impl AppView {
    pub(super) fn new(app: App, finished: &Finished) -> Option<Self> {
        let (generation, spec) = app.versions.last()?.clone();
        let is_deploying = !finished.note(app.job, generation, app.is_settled);
        let stored = marathon::definition(&spec).unwrap_or_default();
        Some(Self {
            id: groups::id_of(&spec).to_owned(),
            stored,
            app,
            generation,
            spec,
            is_deploying,
        })
    }

    fn name_of(&self, (generation, spec): &(Generation, JobSpec)) -> String {
        marathon::version_name(self.app.submitted, *generation, spec)
    }

    pub(super) fn task(&self) -> Option<&TaskSpec> {
        self.spec.groups.first()?.tasks.first()
    }

    fn launch_of(&self, task: &Replica) -> Option<&Launched> {
        self.app.launches.get(&(task.tender, task.slot.index))
    }

    /// The number of a task's replica, or of the one that it stands in for during a deployment.
    pub(super) fn replica_of(&self, task: &Replica) -> u32 {
        let last = self.spec.groups.first().map_or(0, |group| group.last_index());
        let is_surge = task.slot.index > last
            && self.launch_of(task).is_some_and(|own| own.version == self.current_version());
        task.slot.index - if is_surge { last } else { 0 }
    }

    fn version_info(&self) -> Value {
        let alike = self.app.versions.iter().rev().take_while(|(_, spec)| {
            spec.runs_like(&self.spec) && spec.update.anew == self.spec.update.anew
        });
        let configured = alike.last().map(|version| self.name_of(version));
        json!({ "lastScalingAt": self.current_version(), "lastConfigChangeAt": configured })
    }

    /// Those of the tasks that a deployment starts.
    fn readiness_results(&self) -> Vec<Value> {
        let mut all = Vec::new();
        for task in self.launched().filter(|task| self.is_deploying && !task.older) {
            let Some(ready) = self.launch_of(task).and_then(|own| own.is_ready) else { continue };
            let names = items(&self.stored["readinessChecks"])
                .map(|check| check["name"].as_str().unwrap_or("readinessCheck"));
            all.extend(
                names.map(
                    |name| json!({ "name": name, "taskId": self.task_id(task), "ready": ready }),
                ),
            );
        }
        all
    }

    /// Until the next start of a task that failed.
    fn delay_seconds(&self) -> u64 {
        let waiting = self.app.tasks.iter().filter(|task| task.state == TaskState::Restarting);
        let due = waiting
            .filter_map(|task| Some(marathon::next_start(self.task(), task.last_end.as_ref()?)));
        due.min().map_or(0, |at| at.0.saturating_sub(wall_now().0).div_ceil(1000))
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
        let mut all = deployment(&self.deployment_id(), &self.current_version(), &self.id, action);
        all["currentActions"][0]["readinessCheckResults"] = self.readiness_results().into();
        all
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
        let launch = app.launch_of(it);
        let ports = launch.map_or(&[][..], |own| &own.host_ports);
        let health = it.health.iter().filter(|it| it.state != HealthState::Starting);
        let health = health.map(|health| {
            json!({
                "alive": health.state == HealthState::Healthy,
                "taskId": app.task_id(it),
            })
        });
        let health = health
            .flat_map(|result| vec![result; items(&app.stored["healthChecks"]).count().max(1)]);
        let host = agent.map_or(it.node_name.clone(), |it| it.ip.to_string());
        let address = launch.and_then(|own| own.address).map_or(host.clone(), |ip| ip.to_string());
        let protocol = if address.contains(':') { "IPv6" } else { "IPv4" };
        json!({
            "id": app.task_id(it),
            "appId": app.id,
            "state": state,
            "host": host,
            "ports": ports,
            "slaveId": it.node.map(|it| it.to_string()),
            "ipAddresses": [{ "ipAddress": address, "protocol": protocol }],
            "stagedAt": timestamp(it.since),
            "startedAt": (state != "TASK_STAGING").then(|| timestamp(it.since)),
            "version": launch.map_or_else(|| app.current_version(), |own| own.version.clone()),
            "healthCheckResults": health.collect::<Vec<_>>(),
        })
    }

    fn last_failure(&self, app: &AppView) -> Option<Value> {
        let restarted = app.app.tasks.iter().filter_map(|task| {
            task.last_end.as_ref().map(|end| (end.at, &end.detail, end.exit_code, task))
        });
        let given_back =
            app.app.given_back.iter().map(|task| (task.since, &task.detail, 125, task));
        let (at, message, _, task) = restarted
            .chain(given_back)
            .filter(|(_, _, code, _)| *code != 0)
            .max_by_key(|(at, ..)| *at)?;
        let shown = self.task(app, task);
        let id = marathon::task_id(
            &app.id,
            task.tender,
            task.slot.index,
            task.restarts.saturating_sub(1),
        );
        Some(json!({
            "appId": app.id,
            "host": shown["host"],
            "slaveId": shown["slaveId"],
            "version": shown["version"],
            "taskId": id,
            "state": "TASK_FAILED",
            "message": message,
            "timestamp": timestamp(at),
        }))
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
        all["versionInfo"] = app.version_info();
        if items(&app.stored["readinessChecks"]).next().is_some() {
            all["readinessCheckResults"] = app.readiness_results().into();
        }
        if let Some(failure) = self.last_failure(app) {
            all["lastTaskFailure"] = failure;
        }
        if with_tasks {
            all["tasks"] = tasks.into();
        }
        all
    }

    pub(super) fn queue(&self) -> Vec<Value> {
        let item = |app: &AppView| {
            let count = app.app.tasks.len() - app.launched().count();
            let seconds = app.delay_seconds();
            let delay = json!({ "timeLeftSeconds": seconds, "overdue": seconds == 0 });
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
