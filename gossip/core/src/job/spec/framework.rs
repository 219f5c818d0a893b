//! What a task's spec says about the Mesos framework or Marathon app that it belongs to.

use serde::{Deserialize, Serialize};

use super::{JobSpec, TaskSpec};
use crate::id::JobId;
use crate::job::health::HealthTest;
use crate::job::pool::{self, Items};
use crate::job::resource_set::ResourceSet;

/// A task that a framework launched on an offer. No node bids for it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FrameworkTask {
    pub framework: String,
    pub role: String,
    /// The task id, or the executor id of an executor.
    pub id: String,
    /// The framework's display name for it.
    pub name: String,
    pub executor: String,
    pub kind: FrameworkTaskKind,
    pub resources: ResourceSet,
    /// Whether the framework wants to be told that the task is being killed.
    pub reports_killing: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FrameworkTaskKind {
    Command,
    /// A command that is killed when another task of its executor fails.
    Grouped,
    /// A custom executor.
    Executor,
    /// A task inside the executor with this job id. It has resources, but no process of its own.
    Hosted(JobId),
}

/// A replica of a Marathon app, which expects its ports in Marathon's variables.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MarathonTask {
    /// The names of its ports, in order. A name may be empty.
    pub ports: Vec<String>,
    /// The index of the port that the health check probes, if the node chooses that port.
    pub checked_port: Option<usize>,
}

impl JobSpec {
    pub fn framework_task(&self) -> Option<&FrameworkTask> {
        self.groups.first()?.tasks.first()?.framework.as_deref()
    }
}

impl TaskSpec {
    /// The job of the executor that runs this task.
    pub fn host(&self) -> Option<JobId> {
        match self.framework.as_ref()?.kind {
            FrameworkTaskKind::Hosted(job) => Some(job),
            _ => None,
        }
    }

    /// Call after the published ports have their numbers.
    pub(super) fn give_marathon_ports(&mut self, items: &Items) {
        let Some(app) = self.marathon.clone() else { return };
        let chosen = items.get(&pool::ports().0).into_iter().flatten().flat_map(|it| it.parse());
        let ports: Vec<u16> = match self.ports() {
            [] => chosen.collect(),
            published => published.iter().map(|it| it.host).collect(),
        };
        let mapped = self.ports().iter().map(|it| (format!("PORT_{}", it.container), it.host));
        let numbered = ports.iter().enumerate().map(|(index, it)| (format!("PORT{index}"), *it));
        let named = app.ports.iter().zip(&ports).filter(|(name, _)| !name.is_empty());
        let named = named.map(|(name, it)| (format!("PORT_{}", name.to_uppercase()), *it));
        let first = ports.first().map(|it| ("PORT".to_owned(), *it));
        let all: Vec<_> = mapped.chain(numbered).chain(named).chain(first).collect();
        for (name, port) in all {
            self.env.entry(name).or_insert_with(|| port.to_string());
        }
        let list: Vec<_> = ports.iter().map(u16::to_string).collect();
        self.env.entry("PORTS".to_owned()).or_insert_with(|| list.join(","));
        if let Some(checked) = app.checked_port.and_then(|index| ports.get(index))
            && let Some(HealthTest::Port { port, .. }) =
                self.health.as_mut().and_then(|it| it.test.as_mut())
        {
            *port = *checked;
        }
    }
}
