//! A batch's task is started again on its host only where its job says so: after a failure
//! of its own, and no more often than that; or after the host lost it.
//!
//! Told of starts and of true ends, whatever an agent heard of them.

use std::collections::{BTreeMap, BTreeSet};

use gossip_core::fact::TaskEnd;
use gossip_core::restart::Restart;
use gossip_core::spec::{JobKind, JobSpec};

use super::super::tasks::TaskName;
use super::{Bench, Judge, Situation};

/// How tasks ended, by their host.
#[derive(Debug, Default)]
pub(crate) struct Restarts {
    ends: BTreeMap<(usize, TaskName), TaskEnd>,
    /// Those that had no leave to go on, and were told to end.
    leaseless: BTreeSet<(usize, TaskName)>,
}

impl Restarts {
    pub(crate) fn has_no_leave(&mut self, host: usize, name: &TaskName) {
        self.leaseless.insert((host, name.clone()));
    }

    /// An agent stopped the task and died before it recorded why. Its successor counts it as lost.
    pub(super) fn found_stopped(&mut self, host: usize, name: TaskName) {
        self.ends.insert((host, name), TaskEnd::Lost { reason: "found stopped".to_owned() });
    }

    pub(crate) fn ended(&mut self, host: usize, name: &TaskName, end: &TaskEnd) {
        self.ends.insert((host, name.clone()), end.clone());
    }
}

impl Bench {
    pub(super) fn judge_restart(&mut self, at: u64, host: usize, name: &TaskName) {
        let (id, start) = name;
        let Some(before) = start.checked_sub(1) else { return };
        let Some(spec) = self.sight.spec(&id.slot.job).filter(|it| it.kind == JobKind::Batch)
        else {
            return;
        };
        let most = most(spec);
        let last = (host, (id.clone(), before));
        let end = self.restarts.ends.get(&last);
        let wrong = match end {
            // What is not known to have ended is told of by other judges.
            None => false,
            Some(TaskEnd::Lost { .. } | TaskEnd::Expired) => spec.reruns.is_some(),
            Some(_) if self.restarts.leaseless.contains(&last) => false,
            Some(TaskEnd::Exited { code: 0 } | TaskEnd::NotStarted { .. }) => true,
            Some(_) => {
                self.reached.insert(Situation::Restarted);
                *start > most
            }
        };
        if wrong {
            let what = format!("h{} starts {name:?} again after {end:?}, of {most}", host + 1);
            self.complain(Judge::Restarts, at, what);
        }
    }
}

/// How often a failure may be followed by a restart.
fn most(spec: &JobSpec) -> u32 {
    let rule = spec.groups.iter().flat_map(|group| &group.tasks).find_map(|task| task.restart);
    match rule {
        None => 0,
        Some(Restart::OnFailure { most }) => most.unwrap_or(u32::MAX),
    }
}
