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

use gossip_core::compact::CompactSet;
use gossip_core::id::JobId;
use gossip_core::log::{Coverage, LogId};

/// Where a record is: a log, and a number in it.
pub(crate) type Origin = (LogId, u64);

/// What a checkpoint says.
#[derive(Debug, Default)]
pub(super) struct Floor {
    /// The number of its first record.
    pub(super) first: u64,
    pub(super) covers: Coverage,
    /// The jobs of whose first document it has changes: that lives as long as they do.
    pub(super) live: BTreeSet<JobId>,
}

impl Floor {
    /// Whether this one, in `own`, leaves out a job of which its writer had read that change.
    fn leaves_out(&self, own: &LogId, job: &JobId, (log, number): Origin) -> bool {
        let read = if log == *own { self.first } else { self.covers.read(&log) };
        log.node == own.node && number < read && !self.live.contains(job)
    }
}

/// What is kept of one log says of jobs.
#[derive(Debug, Default)]
struct Log {
    /// The last record that names each.
    named: BTreeMap<JobId, u64>,
    /// The last one that changes its first document, and where the earliest such change began.
    changed: BTreeMap<JobId, (u64, Origin)>,
    tombstones: CompactSet<JobId>,
    floor: Floor,
}

/// The same of all logs.
#[derive(Debug, Default)]
pub(super) struct Floors {
    logs: BTreeMap<LogId, Log>,
    /// Jobs that are buried here, of which no log says so.
    pub(super) unsaid: BTreeSet<JobId>,
    /// Removed jobs that were dropped from memory, until some log has their tombstones.
    pub(super) unloaded: BTreeSet<JobId>,
}

impl Floors {
    /// A record names a job; where it changes its first document, that change has an `origin`.
    pub(super) fn name(&mut self, job: JobId, (log, number): Origin, origin: Option<Origin>) {
        let Log { named, changed, .. } = self.logs.entry(log).or_default();
        named.insert(job, number);
        if let Some(origin) = origin {
            let known = changed.entry(job).or_insert((number, origin));
            *known = (number, origin.min(known.1));
        }
    }

    pub(super) fn is_named(&self, job: &JobId) -> bool {
        self.logs.values().any(|log| log.named.contains_key(job))
    }

    pub(super) fn has_tombstone(&self, job: &JobId) -> bool {
        self.logs.values().any(|log| log.tombstones.contains(job))
    }

    pub(super) fn is_buried(&self, job: &JobId) -> bool {
        self.unloaded.contains(job) || self.unsaid.contains(job) || self.has_tombstone(job)
    }

    /// Whether whoever made that change of a job has left it behind since.
    pub(super) fn is_below(&self, job: &JobId, origin: Origin) -> bool {
        self.logs.iter().any(|(id, log)| log.floor.leaves_out(id, job, origin))
    }

    /// A log has these tombstones.
    pub(super) fn buried(&mut self, log: LogId, jobs: &[JobId]) {
        self.logs.entry(log).or_default().tombstones.extend(jobs.iter().copied());
        for job in jobs {
            self.unsaid.remove(job);
            self.unloaded.remove(job);
        }
    }

    /// A whole checkpoint of `own` was read; the jobs that it leaves out.
    pub(super) fn raise(&mut self, own: LogId, floor: Floor) -> Vec<JobId> {
        let mut dead = Vec::new();
        for (id, log) in self.logs.iter().filter(|(id, _)| id.node == own.node) {
            for (job, (number, origin)) in &log.changed {
                let is_dead =
                    [(*id, *number), *origin].iter().any(|at| floor.leaves_out(&own, job, *at));
                dead.extend(is_dead.then_some(*job));
            }
        }
        self.logs.entry(own).or_default().floor = floor;
        dead
    }

    /// A log is kept from that record on, with these tombstones, and others are `dropped`; the jobs
    /// of which nothing is left.
    pub(super) fn forget(
        &mut self,
        (own, first): Origin,
        kept: CompactSet<JobId>,
        dropped: &[LogId],
    ) -> Vec<JobId> {
        let Log { named, changed, tombstones, .. } = self.logs.entry(own).or_default();
        named.retain(|_, last| *last >= first);
        changed.retain(|_, (last, _)| *last >= first);
        let mut gone = std::mem::replace(tombstones, kept);
        for log in dropped.iter().filter_map(|log| self.logs.remove(log)) {
            gone.extend(log.tombstones.iter().copied());
        }
        gone.retain(|job| !self.has_tombstone(job));
        // Of some writer this node may have an older log than whoever dropped the tombstone.
        let (named, gone): (Vec<_>, _) = gone.iter().copied().partition(|job| self.is_named(job));
        self.unsaid.extend(named);
        gone
    }
}
