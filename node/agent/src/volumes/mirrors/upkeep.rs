//! Syncs a replicated volume often while a task on it is new, and discards its free space.
//!
//! Entrypoint scripts write configuration without fsync, as PostgreSQL's does. The kernel would keep
//! that in memory for 30 s, and a failover in that time would leave the application unusable.
//!
//! A resync and a scrub skip discarded space. Mounting with `discard` would add work to every deletion,
//! and miss what was freed before.

use std::io;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use mirror::{Store, mounts};
use runtime::TaskId;

const SYNC_EVERY: Duration = Duration::from_secs(1);
const NEW_FOR: Duration = Duration::from_secs(60);
const TRIM_EVERY: Duration = Duration::from_secs(3600);
/// While a resync is expected. The interval grows with the time that this has lasted.
const DEGRADED_TRIM_EVERY: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(60));

/// Runs on a thread of its own, because it may wait for a held flush.
#[derive(Debug, Default)]
struct Periodic {
    last: Option<(Instant, JoinHandle<io::Result<()>>)>,
    has_failed: bool,
}

impl Periodic {
    fn run(
        &mut self,
        every: Duration,
        store: &Store,
        id: u64,
        work: fn(&Store, u64) -> io::Result<()>,
    ) {
        if let Some((_, thread)) =
            self.last.take_if(|(at, thread)| at.elapsed() >= every && thread.is_finished())
        {
            let error = thread.join().ok().and_then(Result::err);
            if let Some(error) = error.as_ref().filter(|_| !self.has_failed) {
                tracing::warn!(%error, "cannot sync or trim a replicated volume");
            }
            self.has_failed = error.is_some();
        }
        self.last.get_or_insert_with(|| {
            let store = store.clone();
            (Instant::now(), std::thread::spawn(move || work(&store, id)))
        });
    }
}

#[derive(Debug, Default)]
pub(super) struct Upkeep {
    tasks: Vec<TaskId>,
    began: Option<Instant>,
    changed: Option<Instant>,
    degraded_since: Option<Instant>,
    sync: Periodic,
    trim: Periodic,
}

impl Upkeep {
    pub(super) fn step(&mut self, store: &Store, id: u64, tasks: Vec<TaskId>, is_degraded: bool) {
        if tasks != self.tasks {
            (self.tasks, self.changed) = (tasks, Some(Instant::now()));
        }
        if self.changed.is_some_and(|at| at.elapsed() < NEW_FOR) {
            self.sync.run(SYNC_EVERY, store, id, mounts::write_back);
        }
        self.degraded_since = is_degraded.then(|| self.degraded_since.unwrap_or_else(Instant::now));
        let (least, most) = DEGRADED_TRIM_EVERY;
        let every = self
            .degraded_since
            .map_or(TRIM_EVERY, |since| (since.elapsed() / 16).clamp(least, most));
        // The first one is kept out of the way of a failover.
        if is_degraded || self.began.get_or_insert_with(Instant::now).elapsed() >= 5 * NEW_FOR {
            self.trim.run(every, store, id, mounts::trim);
        }
    }
}
