//! Checkpoints: what still counts of all that a node wrote, said again so that the rest can go.
//!
//!     old logs ─┐
//!     this log ─┴─▶ gather ─▶ checkpoint, claims, specs, changes, …, checkpoint end
//!
//! A log has one writer, so nobody else needs to agree: whoever holds the end of a checkpoint
//! drops what came before, whenever that is. Nothing is lost by it that others may need. Of a
//! job that was removed a tombstone stays, for as long as any log names it and for long after.
//! A checkpoint names every live job that its writer ever changed, so whoever was away for longer
//! still knows that one which it leaves out is gone.
//!
//! Must never: leave out what it does not understand. A later version wrote that.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::codec::CodecError;
use crate::id::{ContentHash, JobId};
use crate::job::slot::{Generation, SlotId};
use crate::replica::bid_round::Round;
use crate::replica::fact::{Claim, NodeCard, OPEN_CLAIMS_MAX, Record};
use crate::replica::intent::JobIntent;
use crate::replica::log::{Coverage, LogId};
use crate::replica::object::{Body, ObjectId, is_superseded};
use crate::replica::outcomes::Endings;

/// The most jobs that one record buries, so that it fits into one batch of a checkpoint.
pub const BURIED_MAX: usize = 1750;

/// The tombstones that a node keeps of jobs that it changed: five weeks of one a minute.
pub const TOMBSTONES_KEPT: usize = 50_000;

/// What the writer knows of jobs, whoever wrote of them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Jobs<'a> {
    /// Those that are gone for good, and not buried yet.
    pub removed: BTreeSet<JobId>,
    /// The specs that all others name.
    pub specs: BTreeSet<ContentHash>,
    /// Of jobs that were changed often the least chapter that counts, beside the first.
    pub chapters: BTreeMap<JobId, u64>,
    /// The history of each object.
    pub objects: BTreeMap<ObjectId, &'a Arc<JobIntent>>,
}

/// What a record of an object belongs to.
#[derive(Debug)]
enum ObjectPart {
    Version(Generation),
    Chapter(u64),
}

impl ObjectPart {
    fn is_needed(&self, history: &JobIntent) -> bool {
        match self {
            Self::Version(version) => !is_superseded(history, version),
            Self::Chapter(number) => *number == 0 || *number >= history.oldest_chapter(),
        }
    }
}

/// What was read so far.
#[derive(Debug, Default)]
pub struct Gathering {
    card: Option<NodeCard>,
    claims: BTreeMap<SlotId, Claim>,
    endings: BTreeMap<SlotId, Endings>,
    rounds: BTreeMap<JobId, Round>,
    specs: BTreeMap<ContentHash, Vec<u8>>,
    /// Changes of documents, in the order in which they were made.
    changes: Vec<((JobId, u64), Vec<u8>)>,
    /// The oldest first.
    buried: Vec<JobId>,
    objects: Vec<(ObjectId, ObjectPart, Vec<u8>)>,
    others: Vec<Vec<u8>>,
    /// Earlier logs and checkpoints may say the same.
    seen: BTreeSet<ContentHash>,
}

impl Gathering {
    /// Reads the next record of one of the node's logs, the earlier log first.
    pub fn add(&mut self, log: &LogId, number: u64, bytes: Vec<u8>) -> Result<(), CodecError> {
        let Ok(Some(record)) = Record::decode(&bytes) else {
            self.keep(bytes);
            return Ok(());
        };
        let here = Some([log.start, log.nonce, number]);
        match record {
            Record::Open { card, holdings } | Record::Checkpoint { card, holdings, .. } => {
                // A node's later log says anew all that it holds, and so do checkpoints.
                let holdings = holdings.into_iter().map(|claim| (claim.slot.clone(), claim));
                (self.card, self.claims) = (Some(card), holdings.collect());
            }
            Record::Card(card) => self.card = Some(card),
            Record::Claim(claim) => {
                self.claims.insert(claim.slot.clone(), claim);
            }
            Record::Outcome(outcome) => {
                let slot = outcome.slot.clone();
                if self.claims.get(&slot).is_some_and(|claim| claim.epoch == outcome.epoch) {
                    self.claims.remove(&slot);
                }
                self.endings.entry(slot).or_default().insert(outcome.rank(log.node), outcome);
            }
            Record::Round(round) => {
                if self.rounds.get(&round.job) < Some(&round) {
                    self.rounds.insert(round.job, round);
                }
            }
            Record::Spec(blob) => {
                self.specs.insert(ContentHash::of(&blob), bytes);
            }
            Record::Intent { change, .. } | Record::FormerIntent { change, .. }
                if !self.seen.insert(ContentHash::of(&change)) => {}
            Record::Intent { job, chapter, change } => {
                let (start, nonce, origin) = (log.start, log.nonce, here);
                let former = Record::FormerIntent { job, chapter, start, nonce, origin, change };
                self.changes.push(((job, chapter), former.encode()?));
            }
            Record::FormerIntent { job, chapter, start, nonce, origin: None, change } => {
                let former =
                    Record::FormerIntent { job, chapter, start, nonce, origin: here, change };
                self.changes.push(((job, chapter), former.encode()?));
            }
            Record::FormerIntent { job, chapter, .. } => self.changes.push(((job, chapter), bytes)),
            Record::Buried(jobs) => self.buried.extend(jobs),
            Record::CheckpointEnd { .. } => {}
            Record::ObjectBody(blob) => match Body::decode(&blob) {
                Ok((version, body)) => {
                    self.keep_object(body.object.id(), ObjectPart::Version(version), bytes)
                }
                Err(_) => self.keep(bytes),
            },
            Record::ObjectKeys(it) => {
                self.keep_object(it.object, ObjectPart::Version(it.version), bytes)
            }
            Record::ObjectChange(it) => {
                self.keep_object(it.object, ObjectPart::Chapter(it.chapter), bytes)
            }
            Record::Redeemed { .. }
            | Record::Invited(_)
            | Record::Revoked { .. }
            | Record::Removal(_) => self.keep(bytes),
        }
        Ok(())
    }

    /// How many tombstones were read.
    pub fn tombstones(&self) -> usize {
        self.buried.len()
    }

    /// Leaves out all tombstones but the `latest`, and those that are needed.
    pub fn forget(&mut self, latest: usize, is_needed: impl Fn(&JobId) -> bool) {
        let latest = self.buried.split_off(self.buried.len().saturating_sub(latest));
        self.buried.retain(is_needed);
        self.buried.extend(latest);
    }

    fn keep_object(&mut self, id: ObjectId, part: ObjectPart, bytes: Vec<u8>) {
        if self.seen.insert(ContentHash::of(&bytes)) {
            self.objects.push((id, part, bytes));
        }
    }

    fn keep(&mut self, bytes: Vec<u8>) {
        if self.seen.insert(ContentHash::of(&bytes)) {
            self.others.push(bytes);
        }
    }

    /// The checkpoint's records, the first of which will have number `first`; none if the log was
    /// never opened.
    pub fn finish(
        mut self,
        first: u64,
        covers: Coverage,
        jobs: &Jobs<'_>,
        is_buried: impl Fn(&JobId) -> bool,
    ) -> Result<Vec<Vec<u8>>, CodecError> {
        let Some(card) = self.card else { return Ok(Vec::new()) };
        let is_left = |job: &JobId| !jobs.removed.contains(job) && !is_buried(job);
        let claimed = self.claims.values().map(|claim| claim.generation.spec);
        let named: BTreeSet<_> = claimed.chain(jobs.specs.iter().copied()).collect();
        // Whoever wrote of a job says that it is gone: any of them may be gone itself one day.
        let gone = self.changes.iter().map(|((job, _), _)| *job).filter(|job| !is_left(job));
        self.buried.extend(gone);
        let mut buried = BTreeSet::new();
        self.buried.retain(|job| buried.insert(*job));

        // A restored disk may hold a claim that is known to have ended since: both are said, and
        // the claim last, or it would be ended by that.
        let has_ended = |claim: &Claim| {
            let endings = self.endings.get(&claim.slot);
            endings.is_some_and(|it| it.iter().any(|(rank, _)| rank.epoch == claim.epoch))
        };
        let (mut later, mut holdings): (Vec<_>, Vec<_>) =
            self.claims.into_values().partition(has_ended);
        later.extend(holdings.split_off(holdings.len().min(OPEN_CLAIMS_MAX)));
        let mut records = vec![Record::Checkpoint { card, holdings, covers }.encode()?];
        // Objects come before the jobs that use them.
        for (id, part, bytes) in self.objects {
            if jobs.objects.get(&id).is_none_or(|history| part.is_needed(history)) {
                records.push(bytes);
            }
        }
        let specs = self.specs.into_iter().filter(|(hash, _)| named.contains(hash));
        records.extend(specs.map(|(_, bytes)| bytes));
        let counts = |(job, chapter): &(JobId, u64)| {
            let oldest = jobs.chapters.get(job).copied().unwrap_or(0);
            is_left(job) && (*chapter == 0 || *chapter >= oldest)
        };
        let changes = self.changes.into_iter().filter(|(of, _)| counts(of));
        records.extend(changes.map(|(_, bytes)| bytes));
        for (slot, endings) in self.endings {
            if is_left(&slot.job) && !buried.contains(&slot.job) {
                for (_, outcome) in endings.iter() {
                    records.push(Record::Outcome(outcome.clone()).encode()?);
                }
            }
        }
        for (job, round) in self.rounds {
            if is_left(&job) && !buried.contains(&job) {
                records.push(Record::Round(round).encode()?);
            }
        }
        for claim in later {
            records.push(Record::Claim(claim).encode()?);
        }
        for some in self.buried.chunks(BURIED_MAX) {
            records.push(Record::Buried(some.to_vec()).encode()?);
        }
        records.extend(self.others);
        let bytes = records.iter().map(|record| record.len() as u64).sum();
        records.push(Record::CheckpointEnd { first, bytes }.encode()?);
        Ok(records)
    }
}
