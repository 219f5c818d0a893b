//! This node's own checkpoints: written once its logs have grown by half of the last one.
//!
//! So the disk, the memory and the time of a start follow from what is there,
//! not from how long it has been there, and on average a record is written
//! at most three times. A checkpoint is one commit with what it drops.

use std::time::{Duration, Instant};

use gossip_core::checkpoint::{BURIED_MAX, Gathering};
use gossip_core::fact::Record;
use gossip_core::log::{Batch, logs_of};
use gossip_core::room::Room;
use tokio::sync::mpsc;

use crate::admission::gatekeeper::wall_time;
use crate::store::journal_error::JournalError;

use super::draft::batches;
use super::{Author, Report, Round, Scribe, orders};

/// So many bytes of records are not worth a checkpoint, whatever they say: a service that changes
/// each minute comes to that within a day.
const SLACK_BYTES: u64 = 128 * 1024;

/// The journal rounds each batch up to a power of two. These fill 32 KiB, so a checkpoint wastes
/// little and can reuse the pages of any earlier one.
const BATCH_BYTES: usize = 30 * 1024;

/// An earlier log counts as so many bytes: every member keeps track of each of them.
const LOG_BYTES: u64 = SLACK_BYTES / 2;

/// A job that was removed so long ago is left out of a checkpoint. If each one said again all that
/// was removed since the last, each would be larger and later than that.
const OLD_AFTER: Duration = Duration::from_secs(10);

/// This many removed jobs leave the memory together. They do not wait for a checkpoint, because
/// those get rarer as the state grows, and a removed node writes none.
const UNLOAD_BATCH: usize = 100;

impl Scribe {
    fn age(&mut self, now: Instant, round: &mut Round) {
        if now >= self.ageing.0 + OLD_AFTER {
            if self.ageing.1.len() >= UNLOAD_BATCH {
                self.knowledge.unload(self.author.log, &self.ageing.1, &mut round.news);
            }
            let lately = (now, self.knowledge.documents().removed());
            self.removed.extend(std::mem::replace(&mut self.ageing, lately).1);
            self.removed.retain(|job| self.ageing.1.contains(job));
        }
    }

    /// Whether enough was written since the last checkpoint.
    fn is_heavy(&self) -> bool {
        let Author { log, .. } = &self.author;
        let (kept, said) = self.knowledge.weight(&log.node);
        let logs = logs_of(&log.node, self.knowledge.held()).count() as u64;
        let earlier = logs.saturating_sub(1).saturating_mul(LOG_BYTES);
        kept.saturating_add(earlier) > said.saturating_add(SLACK_BYTES.max(said / 2))
            && self.journal.room() == Room::Enough
            && self.can_tell()
    }

    /// Whether it can be told what of this node's records counts. A change of its own that waits
    /// for those of others may be all that names a spec.
    fn can_tell(&self) -> bool {
        self.is_open() && !self.knowledge.documents().has_waiting(&self.author.log.node)
    }

    /// Whether this start's log was opened, and no checkpoint of a later one covers it.
    fn is_open(&self) -> bool {
        self.knowledge.held().contains_key(&self.author.log)
    }

    /// Writes a checkpoint if one is worth it.
    pub(super) fn lighten(
        &mut self,
        round: &mut Round,
        reports: &mpsc::Sender<Report>,
    ) -> Result<(), JournalError> {
        self.age(Instant::now(), round);
        if !self.is_heavy() {
            return Ok(());
        }
        self.held.release(reports);
        match self.checkpoint(round) {
            // The disk filled up meanwhile: nothing was begun.
            Err(JournalError::Full { .. }) => Ok(()),
            done => done,
        }
    }

    /// Says which jobs were found to be gone, in the commit that drops what was known of them.
    pub(super) fn bury_unsaid(&mut self, round: &mut Round) {
        if self.is_open() {
            for jobs in self.knowledge.unsaid().chunks(BURIED_MAX) {
                tracing::info!(
                    jobs = jobs.len(),
                    "these were removed long ago, and are so here now"
                );
                self.note(Record::Buried(jobs.to_vec()), round);
            }
        }
    }

    /// Writes a checkpoint. All that was written before is on the disk.
    fn checkpoint(&mut self, round: &mut Round) -> Result<(), JournalError> {
        let Author { key, cluster, log: current, .. } = &self.author.clone();
        let mut covers = self.knowledge.covered(&current.node).cloned().unwrap_or_default();
        let mut gathering = Gathering::default();
        for (log, _) in logs_of(&current.node, self.knowledge.held()) {
            let batches = self.journal.read(log, 0, usize::MAX)?;
            if log != current && !self.knowledge.lacks_some_of(log) {
                covers.add(log, batches.last().map_or(0, Batch::end));
            }
            for batch in batches {
                for (number, record) in (batch.first..).zip(batch.records.into_iter().flatten()) {
                    gathering.add(log, number, record)?;
                }
            }
        }
        let (knowledge, journal) = (&self.knowledge, &mut self.journal);
        self.tombstones.expire(&mut gathering, current.node, knowledge, journal, wall_time())?;
        let mut jobs = self.knowledge.documents().fates(&self.removed);
        jobs.objects.extend(self.knowledge.object_histories());
        let records =
            gathering.finish(self.next(), covers, &jobs, |job| self.knowledge.is_buried(job))?;
        for records in batches(records, BATCH_BYTES) {
            let batch = Batch::sign(key, cluster, *current, self.next(), records);
            self.knowledge.learn(&batch, |_| false, &mut round.news);
            orders::keep(None, batch, round);
        }
        self.removed = self.knowledge.documents().removed();
        self.tombstones.checkpoint_end = Some(self.next());
        Ok(())
    }
}

#[cfg(test)]
mod tests;
