//! Syncs a replicated volume often while a task on it is new.
//!
//! Entrypoint scripts write configuration without fsync, as PostgreSQL's does. The kernel would keep
//! that in memory for 30 s, and a failover in that time would leave the application unusable.

use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use mirror::{Store, mounts};
use runtime::TaskId;

const EVERY: Duration = Duration::from_secs(1);
const NEW_FOR: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(super) struct WriteBack {
    tasks: Vec<TaskId>,
    changed: Option<Instant>,
    last: Option<(Instant, JoinHandle<std::io::Result<()>>)>,
}

impl WriteBack {
    pub(super) fn step(&mut self, store: &Store, id: u64, tasks: Vec<TaskId>) {
        if tasks != self.tasks {
            (self.tasks, self.changed) = (tasks, Some(Instant::now()));
        }
        let is_due = self
            .last
            .as_ref()
            .is_none_or(|(at, thread)| at.elapsed() >= EVERY && thread.is_finished());
        if is_due && self.changed.is_some_and(|at| at.elapsed() < NEW_FOR) {
            let store = store.clone();
            self.last =
                Some((Instant::now(), std::thread::spawn(move || mounts::write_back(&store, id))));
        }
    }
}
