//! What the Docker and Kubernetes front ends read of the cluster: jobs with their tasks.

use std::net::Ipv4Addr;

use gossip_core::container::ContainerSpec;
use gossip_core::id::{JobId, NodeId};

use gossip_core::moment::WallTime;
use gossip_core::slot::Generation;
use gossip_core::spec::{JobSpec, TaskSpec};
pub use starling_core::view::{EndCause, TaskState};
use starling_core::view::{JobView, TaskView};

/// A job that is not removed and that no later job continues, other than held ones.
#[derive(Clone, Debug)]
pub struct Workload {
    pub view: JobView,
    pub spec: JobSpec,
    pub generation: Generation,
    /// The jobs that it continues, oldest first, and then its own id. Held ones are left out.
    pub lineage: Vec<JobId>,
    /// The job that a start continues: this one, or a held one after it.
    pub last: JobId,
    /// Where its first replica last ran, in any of these jobs.
    pub home: Option<NodeId>,
    /// For each slot its live tasks, or else the one that ended last.
    pub tasks: Vec<Instance>,
}

#[derive(Clone, Debug)]
pub struct Instance {
    pub view: TaskView,
    pub address: Option<Ipv4Addr>,
    pub is_ready: bool,
    /// When its pod was placed, and when it was told to stop.
    pub created: WallTime,
    pub terminating: Option<WallTime>,
    /// The result of its first container's readiness check.
    pub readiness: Option<Box<gossip_core::health::Health>>,
    /// Those of a pod with a sandbox.
    pub containers: Vec<gossip_core::pod::ContainerState>,
    /// The spec that it runs, if an update has not replaced it yet.
    pub older: Option<Box<JobSpec>>,
}

impl Workload {
    /// The id that stays the same when the job is stopped and started.
    pub fn origin(&self) -> JobId {
        self.lineage.first().copied().unwrap_or(self.view.id)
    }

    pub fn main_task(&self) -> Option<&TaskSpec> {
        self.spec.groups.first()?.tasks.first()
    }

    pub fn container(&self) -> Option<&ContainerSpec> {
        self.main_task()?.run.container()
    }

    pub fn label(&self, name: &str) -> Option<&str> {
        self.spec.labels.get(name).map(String::as_str)
    }
}

impl Instance {
    /// Whether it has processes.
    pub fn is_running(&self) -> bool {
        self.view.state.is_alive() || self.view.state == TaskState::Stopping
    }

    /// Its name for operations on one task.
    pub fn reference(&self) -> String {
        let slot = &self.view.slot;
        format!("{}.{}.{}", slot.job, slot.group, slot.index)
    }
}
