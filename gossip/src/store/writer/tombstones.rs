//! Decides which tombstones a checkpoint of this node drops.
//!
//! A node keeps a fixed number of its latest tombstones. Those of cron runs accumulate without any
//! action by a user, so they go earlier if later runs imply them. They wait until every member has
//! them: an isolated node may hold its own pending copy of the same run.

use std::collections::{BTreeMap, BTreeSet};

use gossip_core::checkpoint::Gathering;
use gossip_core::fact::Record;
use gossip_core::id::{ContentHash, JobId, NodeId};
use gossip_core::moment::WallTime;
use gossip_core::schedule::Schedule;
use gossip_core::schedule::run_history::RunHistory;
use gossip_core::spec::JobSpec;

use crate::replication::log_state::Knowledge;
use crate::replication::receipts::Confirmed;
use crate::store::journal::Journal;
use crate::store::journal_error::JournalError;

/// Finding old runs reads all logs, so it waits for this many new tombstones.
const BATCH_MIN: usize = 250;

#[derive(Debug)]
pub(super) struct Retention {
    /// How many tombstones of its own the node keeps.
    limit: usize,
    /// How many were left after the last search for old runs.
    left: usize,
    /// The end of the last checkpoint in this start's log. It has all earlier tombstones.
    pub(super) checkpoint_end: Option<u64>,
    pub(super) confirmed: Confirmed,
}

impl Retention {
    pub(super) fn new(limit: usize) -> Self {
        Self { limit, left: 0, checkpoint_end: None, confirmed: Confirmed::default() }
    }

    /// Drops expired tombstones from the checkpoint that node `me` is about to write.
    pub(super) fn expire(
        &mut self,
        gathering: &mut Gathering,
        me: NodeId,
        knowledge: &Knowledge,
        journal: &mut Journal,
        now: WallTime,
    ) -> Result<(), JournalError> {
        let count = gathering.tombstones();
        let is_over_limit = count > self.limit.saturating_add(self.limit / 4);
        let others = knowledge.members().current().filter(|node| *node != me);
        let drops_runs = count >= self.left + BATCH_MIN.max(self.left / 4)
            && self.checkpoint_end.is_some_and(|end| self.confirmed.by_all(others, end));
        if !is_over_limit && !drops_runs {
            return Ok(());
        }
        let schedules = schedules(knowledge, journal)?;
        if drops_runs {
            let is_known = |run: &JobId| {
                knowledge.is_buried(run) || knowledge.documents().intent(run).is_some()
            };
            let old = schedules.iter().flat_map(|(job, schedule)| {
                RunHistory { job: *job, schedule, is_known }.implied(now)
            });
            let old: BTreeSet<_> = old.collect();
            gathering.forget(0, |job| !old.contains(job) || knowledge.is_named(job));
        }
        if is_over_limit {
            // The last run of a schedule would be due again without its tombstone.
            let last = schedules.iter().filter_map(|(job, it)| Some((job, it.last(now)?)));
            let last: BTreeSet<_> = last.map(|(job, due)| JobId::of_run(job, due)).collect();
            gathering.forget(self.limit, |job| knowledge.is_named(job) || last.contains(job));
        }
        self.left = gathering.tombstones();
        Ok(())
    }
}

/// The jobs that have a schedule.
fn schedules(
    knowledge: &Knowledge,
    journal: &mut Journal,
) -> Result<Vec<(JobId, Schedule)>, JournalError> {
    let mut of_spec = BTreeMap::new();
    for log in knowledge.held().keys() {
        let batches = journal.read(log, 0, usize::MAX)?;
        let records = batches.iter().flat_map(|batch| batch.records.iter().flatten());
        for record in records.filter_map(|bytes| Record::decode(bytes).ok().flatten()) {
            if let Record::Spec(blob) = record {
                let schedule = JobSpec::from_blob(&blob).ok().and_then(|spec| spec.schedule);
                of_spec.extend(schedule.map(|schedule| (ContentHash::of(&blob), *schedule)));
            }
        }
    }
    let jobs = knowledge
        .documents()
        .intents()
        .filter_map(|(job, intent)| Some((*job, of_spec.get(&intent.generation()?.spec)?.clone())));
    Ok(jobs.collect())
}
