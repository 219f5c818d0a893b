//! Takes tasks off the bridge.
//!
//! Removing a veth takes longer than the rest of a container's exit, and blocks all other changes
//! of interfaces. The kernel removes all of a namespace's interfaces in one pass, so it goes first.

use std::sync::{Arc, MutexGuard, PoisonError};
use std::time::Duration;

use super::state::State;
use super::{Bridge, BridgeError};
use crate::net::executor::unplug;
use crate::net::plan::{self, Step};

/// After this, something else keeps the namespace of a task that has ended.
const GONE_WITHIN: Duration = Duration::from_millis(500);

impl Bridge {
    /// Takes a task off the bridge and frees its ports and address; fine if it is not
    /// on it, or its network namespace is gone.
    ///
    /// # Errors
    /// If a step fails: the address stays taken, and another try may do better.
    pub fn detach(&self, task: &str) -> Result<(), BridgeError> {
        self.finish_detach(task, &self.begin_detach(task))
    }

    /// As [`Bridge::detach`] for a task that has ended. Unless it has ports, this returns at once.
    pub(crate) fn release(self: Arc<Self>, task: &str) -> Result<(), BridgeError> {
        let steps = self.begin_detach(task);
        if let [Step::Unplug { .. }] = steps[..] {
            let (bridge, task, steps) = (Arc::clone(&self), task.to_owned(), steps.clone());
            let unplug = move || {
                let is_unhurried =
                    |state: &mut State| state.held.get(&task).is_some_and(|held| !held.is_awaited);
                drop(bridge.left.wait_timeout_while(bridge.state(), GONE_WITHIN, is_unhurried));
                if let Err(error) = bridge.finish_detach(&task, &steps) {
                    tracing::warn!(task, %error, "its veth may stay until the next start");
                }
            };
            if std::thread::Builder::new().name("unplug".to_owned()).spawn(unplug).is_ok() {
                return Ok(());
            }
        }
        self.finish_detach(task, &steps)
    }

    /// Returns no steps if the task is not attached.
    fn begin_detach(&self, task: &str) -> Vec<Step> {
        // A detach that is already running finishes first.
        let mut state = self.state_after(|_, other| other == task);
        let Some(held) = state.held.get_mut(task) else { return Vec::new() };
        held.leaving = true;
        plan::detach(&self.names, self.range(), task, held.address, &held.spoken)
    }

    fn finish_detach(&self, task: &str, steps: &[Step]) -> Result<(), BridgeError> {
        if steps.is_empty() {
            return Ok(());
        }
        let done = steps.iter().try_for_each(|step| match step {
            Step::Unplug { near } => unplug(near),
            step => self.state().hands.perform(step, None),
        });
        let mut state = self.state();
        match (&done, state.held.get_mut(task)) {
            (Err(_), Some(held)) => (held.leaving, held.is_awaited) = (false, false),
            _ => drop(state.held.remove(task)),
        }
        self.left.notify_all();
        Ok(done?)
    }

    /// Waits for the tasks that are being detached, as far as `selects` names them. Its other
    /// argument is the number of all tasks.
    pub(super) fn state_after(
        &self,
        selects: impl Fn(usize, &str) -> bool,
    ) -> MutexGuard<'_, State> {
        let waits = |state: &mut State| {
            let (tasks, mut waits) = (state.held.len(), false);
            for (task, held) in state.held.iter_mut().filter(|(_, held)| held.leaving) {
                waits |= selects(tasks, task);
                if selects(tasks, task) && !std::mem::replace(&mut held.is_awaited, true) {
                    self.left.notify_all();
                }
            }
            waits
        };
        self.left.wait_while(self.state(), waits).unwrap_or_else(PoisonError::into_inner)
    }
}
