//! Stops the tasks when the host shuts down, each with its own stop signal and grace period.
//!
//! This is not a drain, which would move services away from their volumes. The node keeps its
//! allocations. After the boot the agent finds that the tasks have exited, and restarts them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use runtime::{ControlError, Event, Runtime, TaskId};
use starling_core::effect::Input;
use tokio::sync::mpsc::Receiver;

use super::Running;
use crate::agent::stop_order;
use crate::host::launch::naming;
use crate::host::systemd;
use crate::network::Leaving;
use crate::tasks::pod::probes::Prober;

/// Time for a task to exit after the SIGKILL that ends its grace period.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);

/// Time for the agent to exit after the last task.
const EXIT_TIMEOUT: Duration = Duration::from_secs(30);

/// How long peers wait after a signal that may mean either an agent restart or a poweroff.
const UNKNOWN_ABSENCE: Duration = Duration::from_secs(10);

/// How long peers should wait for this node after a signal stopped its agent.
pub(super) async fn absence_after_signal() -> Input {
    if !systemd::is_booted() {
        Input::AwayFor(UNKNOWN_ABSENCE)
    } else if systemd::is_shutting_down().await && !systemd::is_rebooting().await {
        Input::AwayFor(Duration::ZERO)
    } else {
        Input::Away
    }
}

type Hooks = BTreeMap<TaskId, (Prober, Duration)>;
type Dependents = BTreeMap<TaskId, Vec<TaskId>>;

/// The tasks to stop, with their grace periods.
#[derive(Debug, Default)]
pub(super) struct Shutdown {
    /// The main tasks that have `pre_stop` hooks, with their grace periods.
    hooked: Hooks,
    hooks_limit: Duration,
    main: Vec<(TaskId, Duration)>,
    /// The tasks that must end before a main task is stopped, and how long that can take.
    dependents: Dependents,
    delay: Duration,
    sidecars: Vec<(TaskId, Duration)>,
    sandboxes: Vec<(TaskId, Duration)>,
    /// The replicas that other nodes should stop sending connections to first.
    pub(super) leaving: Vec<Leaving>,
}

impl Shutdown {
    pub(super) fn plan(agent: &Running) -> Self {
        let mut plan = Self::default();
        let task_of = |id| agent.starts.get(id).and_then(|start| naming::task_id(id, *start));
        for (id, allocation) in agent.core.allocations() {
            let task = task_of(id);
            let dependents = stop_order::dependents(&agent.core, allocation);
            let dependents = dependents.iter().filter_map(|other| task_of(&other.id)).collect();
            plan.dependents.extend(task.clone().zip(Some(dependents)));
            plan.delay = plan.delay.max(stop_order::delay(&agent.core, allocation));
            let grace = Duration::from_millis(allocation.grace_ms());
            let hooks_ms = allocation.task.as_ref().map_or(0, |task| task.pre_stop_ms());
            if let Some(task) = task.as_ref().filter(|_| hooks_ms > 0) {
                let prober = Prober::of(&agent.core, &agent.parts.agent, id, task);
                plan.hooked.extend(prober.map(|prober| (task.clone(), (prober, grace))));
                plan.hooks_limit = plan.hooks_limit.max(Duration::from_millis(hooks_ms));
            }
            plan.main.extend(task.map(|task| (task, grace)));
            plan.leaving.extend(Leaving::before_stop(&agent.core, id));
            for (name, start, grace_ms) in allocation.sidecar_starts() {
                let stage = if name == gossip_core::pod::SANDBOX {
                    &mut plan.sandboxes
                } else {
                    &mut plan.sidecars
                };
                stage.extend(
                    naming::part_id(id, Some(name), start)
                        .map(|task| (task, Duration::from_millis(grace_ms))),
                );
            }
        }
        plan
    }

    /// Stops the main tasks, then the sidecars, and waits for them.
    pub(super) async fn run(mut self, runtime: &Runtime, mut events: Receiver<Event>) {
        // The other hooks run in their task's turn.
        let is_first =
            |task: &TaskId, _: &mut _| self.dependents.get(task).is_none_or(Vec::is_empty);
        let first = Vec::from_iter(self.hooked.extract_if(.., is_first));
        if !first.is_empty() {
            systemd::extend_stop_timeout(self.hooks_limit + EXIT_TIMEOUT);
            let mut hooks = Vec::new();
            for (_, (prober, grace)) in &first {
                hooks.push(prober.pre_stop(*grace));
            }
            join_all(hooks).await;
        }
        let delay = self.delay + self.hooks_limit * self.hooked.len() as u32;
        for tasks in [self.main, self.sidecars, self.sandboxes] {
            let Some(grace) = tasks.iter().map(|(_, grace)| *grace).max() else { continue };
            let grace = grace + delay;
            tracing::info!(count = tasks.len(), "the host is shutting down; stopping tasks");
            systemd::extend_stop_timeout(grace + KILL_TIMEOUT + EXIT_TIMEOUT);
            let stopped =
                stop_and_wait(tasks, (&self.dependents, &self.hooked), runtime, &mut events);
            if tokio::time::timeout(grace + KILL_TIMEOUT, stopped).await.is_err() {
                tracing::warn!("some tasks are still running after their grace period");
            }
        }
    }
}

async fn stop_and_wait(
    mut tasks: Vec<(TaskId, Duration)>,
    (dependents, hooked): (&Dependents, &Hooks),
    runtime: &Runtime,
    events: &mut Receiver<Event>,
) {
    let mut pending = BTreeSet::from_iter(tasks.iter().map(|(task, _)| task.clone()));
    while !pending.is_empty() {
        let is_due = |(task, _): &(TaskId, Duration)| {
            dependents.get(task).into_iter().flatten().all(|other| !pending.contains(other))
        };
        if let Some((task, grace)) = tasks.iter().position(is_due).map(|at| tasks.remove(at)) {
            if let Some((prober, grace)) = hooked.get(&task) {
                prober.pre_stop(*grace).await;
            }
            match runtime.stop(&task, grace).await {
                Ok(()) => continue,
                Err(ControlError::Unknown { .. } | ControlError::NotRunning { .. }) => {}
                Err(error) => tracing::warn!(%task, %error, "cannot stop the task"),
            }
            pending.remove(&task);
        } else {
            match events.recv().await {
                Some(Event::Ended { id, .. }) => _ = pending.remove(&id),
                Some(Event::Started { .. }) => {}
                None => return,
            }
        }
    }
}
