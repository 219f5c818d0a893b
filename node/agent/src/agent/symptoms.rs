//! Where the agent's parts report what is wrong with this host. The core derives conditions from it.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use gossip_core::condition::{NodeCondition, NodeConditions};
use gossip_core::fact::Shortage;
use runtime::TaskId;

/// A disk that completes nothing for this long is hung, and not just slow.
const HUNG_AFTER: Duration = Duration::from_secs(15);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum DiskWait {
    Probe,
    /// With its ticket.
    Append(u64),
}

#[derive(Debug, Default)]
pub(crate) struct Symptoms(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    present: NodeConditions,
    /// Those that were reported since the last `take`, however briefly.
    seen: NodeConditions,
    /// How long each operation has waited, not counting the time that this agent was paused.
    waits: BTreeMap<DiskWait, Duration>,
    taken: Option<Instant>,
    evicted: BTreeMap<TaskId, Shortage>,
}

impl Symptoms {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn set(&self, symptom: NodeCondition, is_present: bool) {
        let mut state = self.state();
        state.present.remove(&symptom);
        if is_present {
            state.present.insert(symptom);
            state.seen.insert(symptom);
        }
    }

    /// Reports a symptom that is already over.
    pub(crate) fn note(&self, symptom: NodeCondition) {
        self.state().seen.insert(symptom);
    }

    pub(crate) fn begin_wait(&self, operation: DiskWait) {
        self.state().waits.entry(operation).or_default();
    }

    pub(crate) fn end_wait(&self, operation: DiskWait) {
        let waits = &mut self.state().waits;
        waits.remove(&operation);
        // A disk that has completed a write is only slow.
        if operation != DiskWait::Probe {
            waits.values_mut().for_each(|waited| *waited = Duration::ZERO);
        }
    }

    /// Call it once in each `interval`.
    pub(crate) fn take(&self, interval: Duration) -> NodeConditions {
        let mut state = self.state();
        let passed = state.taken.replace(Instant::now()).map_or(Duration::ZERO, |at| at.elapsed());
        let mut all = &std::mem::take(&mut state.seen) | &state.present;
        state.waits.values_mut().for_each(|waited| *waited += passed.min(2 * interval));
        let is_hung = state.waits.values().any(|waited| *waited >= HUNG_AFTER);
        all.extend(is_hung.then_some(NodeCondition::DiskHung));
        all
    }

    /// Appends that wait for free space say nothing of the disk's health.
    pub(crate) fn forget_appends(&self) {
        self.state().waits.retain(|operation, _| *operation == DiskWait::Probe);
    }

    pub(crate) fn note_eviction(&self, task: TaskId, shortage: Shortage) {
        self.state().evicted.insert(task, shortage);
    }

    pub(crate) fn take_eviction(&self, task: &TaskId) -> Option<Shortage> {
        self.state().evicted.remove(task)
    }
}
