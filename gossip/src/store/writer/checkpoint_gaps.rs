//! Checkpoints that leap over records which are not held here: taken whole, or not at all.
//!
//!     held ──┤ gap ├── Checkpoint … CheckpointEnd
//!
//! Who took the beginning of one would hold its log up to there, and never ask for the gap. If
//! the writer died for good before it had sent the end, others would keep records that this node
//! lacks for ever. So its batches wait here, in memory, and the gap may still be filled by anybody.
//!
//! Must never: be taken for held. Nothing here is on a disk, confirmed, or told.

use std::collections::BTreeMap;

use gossip_core::fact::Record;
use gossip_core::log::{Batch, LogId, Vector};

use crate::replication::log_state::Knowledge;

/// The most bytes that wait, of all logs: some 100,000 jobs. Beyond it a checkpoint is taken as it
/// comes.
const BYTES_MAX: usize = 64 << 20;

/// The batches of each log's latest checkpoint that have come so far; never none.
#[derive(Debug, Default)]
pub(super) struct Leaps(BTreeMap<LogId, Vec<Batch>>);

impl Leaps {
    /// Whether `batch` begins a checkpoint or follows one that waits.
    pub(super) fn wants(&self, batch: &Batch) -> bool {
        match self.end(&batch.log) {
            Some(end) if batch.first <= end => batch.first == end,
            _ => Knowledge::is_checkpoint(batch),
        }
    }

    /// Where the checkpoint of `log` goes on, if some of it has come.
    pub(super) fn end(&self, log: &LogId) -> Option<u64> {
        self.0.get(log)?.last().map(Batch::end)
    }

    /// Adds a batch that is [wanted](Self::wants); answers those that are to be taken now,
    /// in one commit that has `room` for so many bytes.
    pub(super) fn add(&mut self, batch: Batch, room: usize) -> Vec<Batch> {
        let (log, is_whole) = (batch.log, is_end(&batch));
        let batches = self.0.entry(log).or_default();
        if Knowledge::is_checkpoint(&batch) {
            batches.clear();
        }
        batches.push(batch);
        let bytes: usize = self.0.values().flatten().map(Batch::payload_bytes).sum();
        if is_whole || bytes > BYTES_MAX.min(room) {
            return self.0.remove(&log).unwrap_or_default();
        }
        Vec::new()
    }

    /// Drops those whose gap was filled: they are pulled like any records.
    pub(super) fn tidy(&mut self, knowledge: &Knowledge) {
        self.0.retain(|log, batches| {
            batches.first().is_some_and(|batch| batch.first > knowledge.next_of(log))
        });
    }

    /// The [`end`](Self::end) of each.
    pub(super) fn ends(&self) -> Vector {
        self.0.keys().filter_map(|log| Some((*log, self.end(log)?))).collect()
    }
}

/// A checkpoint's batches hold nothing else, so its end is the last record of one.
fn is_end(batch: &Batch) -> bool {
    let last = batch.records.last().and_then(Option::as_ref);
    let last = last.and_then(|bytes| Record::decode(bytes).ok().flatten());
    matches!(last, Some(Record::CheckpointEnd { .. }))
}
