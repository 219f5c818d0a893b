//! What follows from checkpoints: which records are old news, and which need not be kept.
//!
//!     Checkpoint ──▶ records said again ──▶ CheckpointEnd: what it covers is dropped
//!
//! Who has read everything that a checkpoint covers skips what it says again; who
//! has not, or begins with it, reads it like any records. Until its end has come
//! nothing is dropped, so that a writer that dies in between has lost nothing of
//! what others hold. Whoever had records before it still to read, and begins with
//! the checkpoint of a writer that is never seen again, lacks them: others have them,
//! and it does not ask.

use std::collections::BTreeMap;
use std::ops::Range;

use gossip_core::fact::{Record, Update};
use gossip_core::id::{JobId, NodeId};
use gossip_core::log::{Batch, Coverage, LogId};

use super::floor::{Floor, Said};
use super::{Knowledge, Meaning, News};

/// The latest of each node.
#[derive(Debug, Default)]
pub(super) struct Checkpoints {
    begun: BTreeMap<LogId, Begun>,
    ended: BTreeMap<NodeId, Ended>,
    /// Bytes of records that are kept of each node, as far as checkpoints tell.
    kept: BTreeMap<NodeId, u64>,
}

#[derive(Debug)]
struct Begun {
    first: u64,
    covers: Coverage,
    /// Whether all that it says was read before.
    is_known: bool,
    /// How many of its records were understood, beside the first.
    understood: u64,
    said: Said,
}

#[derive(Debug, Default)]
struct Ended {
    covered: Coverage,
    bytes: u64,
}

impl Knowledge {
    /// Whether `log` can be read from this batch on, whatever is held of it.
    pub(crate) fn is_checkpoint(batch: &Batch) -> bool {
        let first = batch.records.first().and_then(Option::as_ref);
        let first = first.and_then(|bytes| Record::decode(bytes).ok().flatten());
        matches!(first, Some(Record::Checkpoint { .. }))
    }

    /// Which earlier logs of `node` need not be kept.
    pub(crate) fn covered(&self, node: &NodeId) -> Option<&Coverage> {
        self.checkpoints.ended.get(node).map(|ended| &ended.covered)
    }

    /// The same of all nodes.
    pub(crate) fn all_covered(&self) -> BTreeMap<NodeId, Coverage> {
        let ended = self.checkpoints.ended.iter();
        ended.map(|(node, ended)| (*node, ended.covered.clone())).collect()
    }

    /// Bytes of records of `node` that are kept here, and of those in its last checkpoint.
    pub(crate) fn weight(&self, node: &NodeId) -> (u64, u64) {
        let kept = self.checkpoints.kept.get(node).copied().unwrap_or(0);
        (kept, self.checkpoints.ended.get(node).map_or(0, |ended| ended.bytes))
    }

    pub(super) fn weigh(&mut self, node: NodeId, bytes: usize) {
        let kept = self.checkpoints.kept.entry(node).or_default();
        *kept = kept.saturating_add(bytes as u64);
    }

    /// Whether `log` ends amid a checkpoint that says more than was read before it.
    pub(crate) fn lacks_some_of(&self, log: &LogId) -> bool {
        self.checkpoints.begun.get(log).is_some_and(|begun| !begun.is_known)
    }

    /// Jobs that were found to be gone, of which no log says so.
    pub(crate) fn unsaid(&self) -> Vec<JobId> {
        self.floors.unsaid.iter().copied().collect()
    }

    /// Notes which jobs a record speaks of, and buries one that is below its writer's floor.
    pub(super) fn heed_floor(&mut self, log: LogId, meaning: &Meaning, news: &mut News) {
        let said = self.checkpoints.begun.get_mut(&log).map(|begun| {
            begun.understood += 1;
            &mut begun.said
        });
        match meaning {
            Meaning::Change(chapter, _, origin, _) if chapter.number == 0 => {
                said.into_iter().for_each(|said| _ = said.live.insert(chapter.job));
                if self.floors.changed(chapter.job, *origin) {
                    self.bury_anew(log, vec![chapter.job], news);
                }
            }
            Meaning::Update(Update::Buried(jobs)) => {
                said.into_iter().for_each(|said| said.buried.extend(jobs));
                self.floors.buried(log, jobs);
            }
            _ => {}
        }
    }

    fn bury_anew(&mut self, log: LogId, mut jobs: Vec<JobId>, news: &mut News) {
        jobs.retain(|job| !self.documents.is_buried(job));
        if !jobs.is_empty() {
            self.documents.bury(&jobs);
            self.floors.unsaid.extend(&jobs);
            news.updates.push((log, Update::Buried(jobs)));
        }
    }

    /// Whether a record says again what was read before.
    pub(super) fn is_repeated(&self, log: &LogId, meaning: &Meaning) -> bool {
        let is_news = matches!(
            meaning,
            Meaning::Update(Update::Buried(_))
                | Meaning::Checkpoint(..)
                | Meaning::CheckpointEnd { .. }
        );
        !is_news && self.checkpoints.begun.get(log).is_some_and(|begun| begun.is_known)
    }

    /// A checkpoint of `log` begins with record `first`; whether all of it is known.
    pub(super) fn begin_checkpoint(&mut self, log: LogId, first: u64, covers: Coverage) -> bool {
        let is_known = first > 0
            && self.next_of(&log) == first
            && covers.is_read(&log.node, &self.held, self.covered(&log.node));
        self.checkpoints
            .begun
            .insert(log, Begun { first, covers, is_known, understood: 0, said: Said::default() });
        is_known
    }

    /// The checkpoint that began with `first` is whole: what it covers goes.
    pub(super) fn end_checkpoint(
        &mut self,
        log: LogId,
        Range { start: first, end }: Range<u64>,
        bytes: u64,
        news: &mut News,
    ) -> Result<(), String> {
        let begun = self.checkpoints.begun.remove(&log).filter(|begun| begun.first == first);
        let Some(begun) = begun else {
            return Err("the end of a checkpoint that did not begin".to_owned());
        };
        let ended = self.checkpoints.ended.entry(log.node).or_default();
        ended.covered.merge(&begun.covers);
        ended.bytes = bytes;
        self.checkpoints.kept.insert(log.node, bytes);
        let dropped = ended.covered.drop_from(&log.node, &mut self.held);
        news.dropped.extend(dropped.iter().map(|log| (*log, u64::MAX)));
        news.dropped.push((log, first));
        news.covered.push((log.node, ended.covered.clone()));
        if begun.understood == end - first {
            let dead = self
                .floors
                .raise(Floor { at: (log, first), covers: begun.covers }, &begun.said.live);
            self.bury_anew(log, dead, news);
        }
        let gone = self.floors.forget(log, begun.said.buried, &dropped);
        if !gone.is_empty() {
            self.documents.forget(&gone);
            news.updates.push((log, Update::Forgotten(gone)));
        }
        Ok(())
    }
}
