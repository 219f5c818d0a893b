//! What follows from checkpoints: which records are old news, and which need not be kept.
//!
//!     Checkpoint ──▶ records said again ──▶ CheckpointEnd: what it covers is dropped
//!
//! Who has read everything that a checkpoint covers skips what it says again; who
//! has not, or begins with it, reads it like any records. Until its end has come
//! nothing is dropped, so that a writer that dies in between has lost nothing of
//! what others hold. One that leaps over records which are not held here comes only
//! once it is whole (`writer::checkpoint_gaps`).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use gossip_core::compact::CompactSet;
use gossip_core::fact::{Record, Update};
use gossip_core::id::{JobId, NodeId};
use gossip_core::log::{Batch, Coverage, LogId};

use super::floor::{Floor, Origin};
use super::{Knowledge, Meaning, News};
use crate::replication::document::Chapter;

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
    floor: Floor,
    /// Whether all that it says was read before.
    is_known: bool,
    /// How many of its records were understood, beside the first.
    understood: u64,
    tombstones: CompactSet<JobId>,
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
    pub(super) fn heed_floor(&mut self, at: Origin, meaning: &Meaning, news: &mut News) {
        let mut begun = self.checkpoints.begun.get_mut(&at.0);
        begun.iter_mut().for_each(|begun| begun.understood += 1);
        let mut name = |job| self.floors.name(job, at, None);
        match meaning {
            Meaning::Change(Chapter { job, number: 0 }, _, origin, _) => {
                begun.into_iter().for_each(|begun| _ = begun.floor.live.insert(*job));
                self.floors.name(*job, at, Some(*origin));
                if self.floors.is_below(job, *origin) {
                    self.bury_anew(at.0, vec![*job], news);
                }
            }
            Meaning::Update(Update::Buried(jobs)) => {
                begun.into_iter().for_each(|begun| begun.tombstones.extend(jobs.iter().copied()));
                self.floors.buried(at.0, jobs);
            }
            Meaning::Change(chapter, ..) => name(chapter.job),
            Meaning::Update(Update::Claim(claim)) => name(claim.slot.job),
            Meaning::Update(Update::Outcome(outcome)) => name(outcome.slot.job),
            Meaning::Update(Update::Round(round)) => name(round.job),
            Meaning::Update(Update::Opened { holdings, .. }) => {
                holdings.iter().for_each(|it| name(it.slot.job))
            }
            Meaning::Checkpoint(said) => said.1.iter().for_each(|it| name(it.slot.job)),
            _ => {}
        }
    }

    /// The record that was heeded last does not hold after all. A checkpoint with such a one sets
    /// no floor: it may have been the change by which a job lives.
    pub(super) fn misunderstood(&mut self, log: &LogId) {
        if let Some(begun) = self.checkpoints.begun.get_mut(log) {
            begun.understood = begun.understood.saturating_sub(1);
        }
    }

    /// Whether some record that is kept here would make a job known again, but for its tombstone.
    pub(crate) fn is_named(&self, job: &JobId) -> bool {
        self.floors.is_named(job)
    }

    /// Whether a job was removed a while ago, so that changes of it have no effect.
    pub(crate) fn is_buried(&self, job: &JobId) -> bool {
        self.floors.is_buried(job)
    }

    fn bury_anew(&mut self, log: LogId, mut jobs: Vec<JobId>, news: &mut News) {
        jobs.retain(|job| !self.floors.has_tombstone(job) && self.floors.unsaid.insert(*job));
        self.bury(log, jobs, news);
    }

    /// Frees the memory of those removed jobs whose tasks have ended. It needs no record, because
    /// the journal has their removal until a checkpoint replaces that with a tombstone.
    pub(crate) fn unload(&mut self, log: LogId, removed: &BTreeSet<JobId>, news: &mut News) {
        // A checkpoint's specs come before its jobs, which may share one with a removed job.
        if self.checkpoints.begun.values().any(|begun| !begun.is_known) {
            return;
        }
        let mut jobs: Vec<_> = removed.difference(&self.claims.jobs()).copied().collect();
        jobs.retain(|job| self.documents.intent(job).is_some_and(|intent| intent.removed));
        self.floors.unloaded.extend(&jobs);
        self.bury(log, jobs, news);
    }

    fn bury(&mut self, log: LogId, jobs: Vec<JobId>, news: &mut News) {
        if !jobs.is_empty() {
            self.documents.bury(&jobs);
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
        let floor = Floor { first, covers, live: BTreeSet::new() };
        let begun = Begun { floor, is_known, understood: 0, tombstones: CompactSet::new() };
        self.checkpoints.begun.insert(log, begun);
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
        let begun = self.checkpoints.begun.remove(&log).filter(|begun| begun.floor.first == first);
        let Some(begun) = begun else {
            return Err("the end of a checkpoint that did not begin".to_owned());
        };
        let ended = self.checkpoints.ended.entry(log.node).or_default();
        ended.covered.merge(&begun.floor.covers);
        ended.bytes = bytes;
        self.checkpoints.kept.insert(log.node, bytes);
        let dropped = ended.covered.drop_from(&log.node, &mut self.held);
        // No further: more of such a log may come with the same commit.
        news.dropped.extend(dropped.iter().map(|log| (*log, ended.covered.next(log))));
        news.dropped.push((log, first));
        news.covered.push((log.node, ended.covered.clone()));
        if begun.understood == end - first {
            let dead = self.floors.raise(log, begun.floor);
            self.bury_anew(log, dead, news);
        }
        let gone = self.floors.forget((log, first), begun.tombstones, &dropped);
        if !gone.is_empty() {
            news.updates.push((log, Update::Forgotten(gone)));
        }
        Ok(())
    }
}
