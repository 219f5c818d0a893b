//! Which ended tasks keep their output: the last thousand, and whole arrays of which one is among
//! those. Who runs ten thousand tasks wants to read what the first one wrote, too.
//!
//! Must never hold on to more than one array of the largest size beyond the thousand, nor to any on a
//! disk that runs short; what it lets go of may take a while to be removed.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::Path;
use std::time::{Duration, Instant};

use gossip_core::id::JobId;
use gossip_core::spec::COUNT_MAX;
use runtime::TaskId;

/// So many keep it in any case, unless their job is removed.
const LATEST: usize = 1000;

/// And never more than so many.
const KEPT_MAX: usize = LATEST + COUNT_MAX as usize;

/// A disk runs short where less than this part of it is free.
const FREE_PART: u64 = 5;
/// A disk of any size has room while this much is free.
const FREE_BYTES: u64 = 4 << 30;

/// Between two looks at the disk.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// What was found at the last one, and when.
#[derive(Debug, Default)]
pub(crate) struct Spare(Option<(Instant, bool)>);

impl Spare {
    /// Whether the disk under a directory has bytes and inodes to spare.
    pub(crate) fn has_room(&mut self, data: &Path) -> bool {
        self.0.take_if(|(at, _)| at.elapsed() >= LOOK_EVERY);
        self.0.get_or_insert_with(|| (Instant::now(), has_room(data))).1
    }
}

fn has_room(data: &Path) -> bool {
    rustix::fs::statvfs(data).is_ok_and(|disk| {
        // What is reserved for others is neither used nor free.
        let ours = disk.f_blocks.saturating_sub(disk.f_bfree).saturating_add(disk.f_bavail);
        disk.f_bavail >= (ours / FREE_PART).min(FREE_BYTES / disk.f_frsize.max(1))
            && disk.f_favail >= disk.f_files / FREE_PART
    })
}

/// How many of a task's latest starts keep their output, besides the current one.
const STARTS_KEPT: u32 = 2;

/// The starts whose output goes when `start` follows `streak` failures in a row. The first of those
/// failures stays, because it usually shows the cause. Without one, the oldest start stays.
pub(crate) fn expired_starts(mut earlier: BTreeSet<u32>, start: u32, streak: u32) -> BTreeSet<u32> {
    earlier.retain(|old| old.saturating_add(STARTS_KEPT) < start);
    if !earlier.remove(&start.saturating_sub(streak)) {
        earlier.pop_first();
    }
    earlier
}

/// Ended tasks, the oldest first, with their job where it is known.
#[derive(Debug, Default)]
pub(crate) struct Remains {
    tasks: VecDeque<(TaskId, Option<JobId>)>,
    /// How many there were so far; and had been when the last of each array ended.
    count: usize,
    arrays: BTreeMap<JobId, usize>,
    removed: Vec<TaskId>,
}

impl Remains {
    /// One more has ended.
    pub(crate) fn push(
        &mut self,
        task: TaskId,
        job: Option<JobId>,
        is_array: impl Fn(&JobId) -> bool,
    ) {
        self.tasks.push_back((task, job));
        self.count += 1;
        self.arrays.retain(|_, last| self.count - *last < LATEST);
        self.arrays.extend(job.filter(is_array).map(|job| (job, self.count)));
    }

    /// The next whose output is to go, if there is one.
    pub(crate) fn pop(&mut self, has_room: impl FnOnce() -> bool) -> Option<TaskId> {
        let (_, job) = self.tasks.front()?;
        let is_whole = job.is_some_and(|job| self.arrays.contains_key(&job));
        if self.tasks.len() <= LATEST || (is_whole && self.tasks.len() <= KEPT_MAX && has_room()) {
            return None;
        }
        self.tasks.pop_front().map(|(task, _)| task)
    }

    /// These jobs are removed.
    pub(crate) fn remove(&mut self, jobs: &BTreeSet<JobId>) {
        if jobs.is_empty() {
            return;
        }
        let gone: VecDeque<_>;
        (gone, self.tasks) =
            self.tasks.drain(..).partition(|(_, job)| job.is_some_and(|it| jobs.contains(&it)));
        self.removed.extend(gone.into_iter().map(|(task, _)| task));
    }

    /// The next task of such a job.
    pub(crate) fn pop_removed(&mut self) -> Option<TaskId> {
        self.removed.pop()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_and_the_latest_failures_keep_their_output() {
        let mut kept = BTreeSet::new();
        let mut restart = |start, streak| {
            kept = &kept - &expired_starts(kept.clone(), start, streak);
            kept.insert(start);
            Vec::from_iter(kept.iter().copied())
        };
        let after_loop = (0..=20).map(|start| restart(start, start)).last();
        assert_eq!(after_loop, Some(vec![0, 18, 19, 20]));
        // Start 20 runs for long, and its failure begins another loop.
        let after_next = (21..=40).map(|start| restart(start, start - 20)).last();
        assert_eq!(after_next, Some(vec![20, 38, 39, 40]));
    }

    #[test]
    fn an_array_is_kept_whole_until_a_thousand_others_ended_after_it() {
        let (mut remains, [array, other]) =
            (Remains::default(), [1, 2].map(|it| JobId::new([it; 16])));
        let mut gone_with = |count: usize, job| {
            for _ in 0..count {
                remains.push("a".parse().expect("an id"), Some(job), |it| *it == array);
            }
            std::iter::from_fn(|| remains.pop(|| true)).count()
        };
        assert_eq!(gone_with(LATEST + 5, other), 5);
        assert_eq!(gone_with(10_000, array), LATEST);
        assert_eq!(gone_with(LATEST - 1, other), 0);
        assert_eq!(gone_with(1, other), 10_000);
        assert_eq!(gone_with(KEPT_MAX + 7, array), LATEST + 7, "its tasks end again and again");
        assert_eq!(std::iter::from_fn(|| remains.pop(|| false)).count(), KEPT_MAX - LATEST);
    }
}
