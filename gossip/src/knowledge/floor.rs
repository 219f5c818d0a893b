//! The floor: a job that was changed before a checkpoint, and is not in it, is dead by definition.
//!
//!     removed ─▶ buried: a tombstone ─▶ no log names it ─▶ forgotten: nothing
//!                   ▲                                          │
//!                   └── somebody who was away still has it ◀───┘
//!
//! So tombstones need not stay for ever, and nobody has to agree on when they go. Whoever finds a
//! job below its writer's floor buries it anew, and says so: it may have told others of it.
//!
//! Must never: conclude anything from a checkpoint of which one record was not understood.

use std::collections::{BTreeMap, BTreeSet};

use gossip_core::id::{JobId, NodeId};
use gossip_core::log::{Coverage, LogId};

/// Where a change was written: a log, and a number in it.
pub(crate) type Origin = (LogId, u64);

/// What a checkpoint said again.
#[derive(Debug, Default)]
pub(super) struct Said {
    pub(super) live: BTreeSet<JobId>,
    pub(super) buried: BTreeSet<JobId>,
}

/// Where a checkpoint begins, and which other logs its writer had read.
#[derive(Debug)]
pub(super) struct Floor {
    pub(super) at: Origin,
    pub(super) covers: Coverage,
}

impl Floor {
    fn is_above(&self, (log, number): &Origin) -> bool {
        *number < if *log == self.at.0 { self.at.1 } else { self.covers.next(log) }
    }
}

#[derive(Debug, Default)]
struct Writer {
    /// The earliest change of each job's first document, which lives as long as the job.
    changed: BTreeMap<JobId, Origin>,
    /// One, unless it was restored from an older disk.
    floors: Vec<Floor>,
}

/// Who speaks of which job.
#[derive(Debug, Default)]
pub(super) struct Floors {
    writers: BTreeMap<NodeId, Writer>,
    tombstones: BTreeMap<LogId, BTreeSet<JobId>>,
    /// Jobs that are buried here, of which no log says so.
    pub(super) unsaid: BTreeSet<JobId>,
}

impl Floors {
    /// Notes a change of a job's first document; whether its writer has left it behind since.
    pub(super) fn changed(&mut self, job: JobId, origin: Origin) -> bool {
        let Writer { changed, floors } = self.writers.entry(origin.0.node).or_default();
        let is_dead = !changed.contains_key(&job) && floors.iter().any(|it| it.is_above(&origin));
        changed.entry(job).and_modify(|known| *known = origin.min(*known)).or_insert(origin);
        is_dead
    }

    /// A log has these tombstones.
    pub(super) fn buried(&mut self, log: LogId, jobs: &[JobId]) {
        self.tombstones.entry(log).or_default().extend(jobs);
        jobs.iter().for_each(|job| _ = self.unsaid.remove(job));
    }

    /// A whole checkpoint was read; the jobs that it leaves out.
    pub(super) fn raise(&mut self, floor: Floor, live: &BTreeSet<JobId>) -> Vec<JobId> {
        let Writer { changed, floors } = self.writers.entry(floor.at.0.node).or_default();
        let dead = changed.iter().filter(|(job, at)| floor.is_above(at) && !live.contains(job));
        let dead: Vec<_> = dead.map(|(job, _)| *job).collect();
        dead.iter().for_each(|job| _ = changed.remove(job));
        floors.retain(|earlier| !floor.is_above(&earlier.at));
        floors.push(floor);
        dead
    }

    /// `log` has these tombstones now, and those that were `dropped` have none; the jobs of which
    /// nothing is left.
    pub(super) fn forget(
        &mut self,
        log: LogId,
        kept: BTreeSet<JobId>,
        dropped: &[LogId],
    ) -> Vec<JobId> {
        let before = dropped.iter().chain([&log]).filter_map(|log| self.tombstones.remove(log));
        let mut gone: Vec<_> = before.flatten().filter(|job| !kept.contains(job)).collect();
        self.tombstones.insert(log, kept);
        gone.retain(|job| !self.tombstones.values().any(|others| others.contains(job)));
        // Of some writer this node has an older log than whoever dropped the tombstone.
        let is_named = |job: &JobId| self.writers.values().any(|it| it.changed.contains_key(job));
        let (named, gone): (Vec<_>, _) = gone.into_iter().partition(is_named);
        self.unsaid.extend(named);
        gone
    }
}
