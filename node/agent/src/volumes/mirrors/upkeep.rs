//! Syncs a replicated volume often while a task on it is new, and discards its free space.
//!
//! Entrypoint scripts write configuration without fsync, as PostgreSQL's does. The kernel would keep
//! that in memory for 30 s, and a failover in that time would leave the application unusable.
//!
//! A resync and a scrub skip discarded space, and a sparse copy returns it to its disk. Mounting with
//! `discard` would add work to every deletion, and ext4 drops those discards just when space is short.

use std::io;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use mirror::{Store, mounts};
use runtime::TaskId;

use crate::host::usage::Space;

const SYNC_EVERY: Duration = Duration::from_secs(1);
const NEW_FOR: Duration = Duration::from_secs(60);
const TRIM_EVERY: Duration = Duration::from_secs(3600);
/// While a resync is expected. The interval grows with the time that this has lasted.
const DEGRADED_TRIM_EVERY: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(60));
/// An elastic volume is trimmed once this much was deleted: soon if it is short of space, else later.
const DELETED_BYTES_MIN: u64 = 4 << 20;
const RETURN_EVERY: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(10));

/// Estimates how much deleted data a sparse image has.
#[derive(Debug, Default)]
struct Deleted {
    /// The most that the file system has needed since the last trim began.
    peak: u64,
    /// The least that the image has taken beyond that since then.
    least_excess: u64,
}

impl Deleted {
    /// Only the excess shows data that was replaced at once.
    fn bytes(&mut self, needed: u64, image: u64) -> u64 {
        let excess = image.saturating_sub(needed);
        (self.peak, self.least_excess) = (self.peak.max(needed), self.least_excess.min(excess));
        (self.peak - needed).max(excess - self.least_excess)
    }
}

/// Runs on a thread of its own, because it may wait for a held flush.
#[derive(Debug, Default)]
struct Periodic {
    last: Option<(Instant, JoinHandle<io::Result<()>>)>,
    has_failed: bool,
}

impl Periodic {
    /// Returns whether it has started a run.
    fn run(
        &mut self,
        every: Duration,
        store: &Store,
        id: u64,
        work: fn(&Store, u64) -> io::Result<()>,
    ) -> bool {
        if let Some((_, thread)) =
            self.last.take_if(|(at, thread)| at.elapsed() >= every && thread.is_finished())
        {
            let error = thread.join().ok().and_then(Result::err);
            if let Some(error) = error.as_ref().filter(|_| !self.has_failed) {
                tracing::warn!(%error, "cannot sync or trim a replicated volume");
            }
            self.has_failed = error.is_some();
        }
        let is_due = self.last.is_none();
        if is_due {
            let store = store.clone();
            self.last = Some((Instant::now(), std::thread::spawn(move || work(&store, id))));
        }
        is_due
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
    deleted: Deleted,
}

impl Upkeep {
    /// `needed` is the space that an elastic volume's data takes.
    pub(super) fn step(
        &mut self,
        store: &Store,
        id: u64,
        tasks: Vec<TaskId>,
        is_degraded: bool,
        needed: Option<u64>,
    ) {
        if tasks != self.tasks {
            (self.tasks, self.changed) = (tasks, Some(Instant::now()));
        }
        if self.changed.is_some_and(|at| at.elapsed() < NEW_FOR) {
            self.sync.run(SYNC_EVERY, store, id, mounts::write_back);
        }
        self.degraded_since = is_degraded.then(|| self.degraded_since.unwrap_or_else(Instant::now));
        let (least, most) = DEGRADED_TRIM_EVERY;
        let degraded = self.degraded_since.map(|since| (since.elapsed() / 16).clamp(least, most));
        // The first one is kept out of the way of a failover.
        let is_settled = self.began.get_or_insert_with(Instant::now).elapsed() >= 5 * NEW_FOR;
        let returning = needed.and_then(|needed| self.returning_interval(store, id, needed));
        let intervals = [degraded, returning, is_settled.then_some(TRIM_EVERY)];
        if let Some(every) = intervals.into_iter().flatten().min()
            && self.trim.run(every, store, id, mounts::trim)
        {
            self.deleted = Deleted { peak: needed.unwrap_or(0), least_excess: u64::MAX };
        }
    }

    fn returning_interval(&mut self, store: &Store, id: u64, needed: u64) -> Option<Duration> {
        let deleted = self.deleted.bytes(needed, mounts::image_bytes(store, id));
        if deleted < DELETED_BYTES_MIN {
            return None;
        }
        let is_short = Space::of(&mounts::statistics(store, id)?).free < 8 * deleted;
        Some(if is_short { RETURN_EVERY.0 } else { RETURN_EVERY.1 })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deleted_data_shows_in_the_need_or_in_the_image() {
        let mut deleted = Deleted { peak: 100, least_excess: u64::MAX };
        // The need and the image: a trim, a deletion of unwritten data, and a file that replaces another.
        let steps = [(100, 900, 0), (100, 110, 0), (500, 110, 0), (400, 110, 100), (500, 800, 300)];
        for (needed, image, expected) in steps {
            assert_eq!(deleted.bytes(needed, image), expected);
        }
    }
}
