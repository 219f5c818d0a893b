//! The tasks that use a replicated volume on this node. Without a lease they could serve stale data
//! from their memory, so they are paused. Once the volume has moved, they are killed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use runtime::{ControlError, Runtime, TaskId};
use starling_core::ledger::AllocationId;
use tokio::task::JoinHandle;

use crate::agent::Agent;
use crate::host::launch::naming;

/// Each pass renews the pause. It ends by itself if the agent stops.
const PAUSE_FOR: Duration = Duration::from_secs(15);

/// Each attempt takes two seconds.
const RESUMES_MAX: u32 = 300;

#[derive(Debug, Default)]
struct Task {
    pid: Arc<OnceLock<i32>>,
    is_paused: bool,
    /// One call to the runtime at a time keeps them in order.
    call: Option<JoinHandle<()>>,
}

impl Task {
    fn is_idle(&self) -> bool {
        self.call.as_ref().is_none_or(JoinHandle::is_finished)
    }
}

#[derive(Debug, Default)]
pub(super) struct Tasks(BTreeMap<TaskId, Task>);

impl Tasks {
    pub(super) fn ids(&self) -> Vec<TaskId> {
        self.0.keys().cloned().collect()
    }

    /// Their main processes, which the daemon watches if the agent stops.
    pub(super) fn pids(&self) -> BTreeSet<i32> {
        self.0.values().filter_map(|task| task.pid.get().copied()).collect()
    }

    pub(super) fn update(&mut self, agent: &Agent, users: &[AllocationId]) {
        let mut known = std::mem::take(&mut self.0);
        let running = naming::running_parts(&agent.runtime, users).into_iter().map(|(id, ..)| {
            let mut task = known.remove(&id).unwrap_or_default();
            if task.pid.get().is_none() && task.is_idle() {
                let lookup = find_pid(agent.runtime.clone(), id.clone(), Arc::clone(&task.pid));
                task.call = Some(agent.tasks.spawn(lookup));
            }
            (id, task)
        });
        self.0 = running.collect();
    }

    pub(super) fn hold(&mut self, agent: &Agent, is_held: bool) {
        for (id, task) in &mut self.0 {
            if (is_held || task.is_paused) && task.is_idle() {
                let change = set_paused(agent.runtime.clone(), id.clone(), is_held);
                (task.call, task.is_paused) = (Some(agent.tasks.spawn(change)), is_held);
            }
        }
    }

    pub(super) fn kill(&self, agent: &Agent) {
        for id in self.ids() {
            let runtime = agent.runtime.clone();
            agent.tasks.spawn(async move { runtime.stop(&id, Duration::ZERO).await });
        }
    }
}

async fn find_pid(runtime: Runtime, id: TaskId, pid: Arc<OnceLock<i32>>) {
    let processes = runtime.processes(&id).await.unwrap_or_default();
    if let Some(main) = processes.first() {
        pid.get_or_init(|| main.pid);
    }
}

/// A process that waits for the held I/O does not freeze in time, but cannot run on either.
/// Supervisors report errors only as text.
fn is_timeout(error: &ControlError) -> bool {
    error.to_string().contains(&std::io::ErrorKind::TimedOut.to_string())
}

async fn set_paused(runtime: Runtime, id: TaskId, is_paused: bool) {
    if !is_paused {
        // A supervisor of 0.2.0 ends only a pause that has not timed out.
        for _ in 0..RESUMES_MAX {
            if runtime.end_snapshot(&id).await.is_ok() {
                break;
            }
            if !runtime.begin_snapshot(&id, PAUSE_FOR).await.is_err_and(|error| is_timeout(&error))
            {
                let _has_ended = runtime.end_snapshot(&id).await;
                break;
            }
        }
    } else if let Err(error) = runtime.begin_snapshot(&id, PAUSE_FOR).await
        && !matches!(error, ControlError::Unknown { .. } | ControlError::NotRunning { .. })
        && !is_timeout(&error)
    {
        tracing::warn!(%error, "killing a task that cannot be paused while its volume has no lease");
        let _tried_again = runtime.stop(&id, Duration::ZERO).await;
    }
}
