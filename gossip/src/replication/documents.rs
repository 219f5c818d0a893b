//! All jobs' documents, and the changes that wait for what they build on.
//!
//! Logs arrive in any order, so a change may come before one of another log
//! that it builds on. It is parked: journaled with its log, not yet applied,
//! tried again whenever its document moved. How much one author may have
//! parked is bounded; beyond that its logs are not taken until some of it fits.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::thread;

use gossip_core::checkpoint::Jobs;
use gossip_core::id::{ContentHash, JobId, NodeId};
use gossip_core::intent::{Edit, JobIntent};
use gossip_core::log::{LogId, Vector};

use crate::replication::document::packed::Stored;
use crate::replication::document::{self, Chapter, DocumentError, Resting};
use crate::replication::quarantine::{self, Verdict};

/// The most changes of one author that wait.
const PARKED_CHANGES_MAX: usize = 4096;

/// The most bytes of one author's changes that wait.
const PARKED_BYTES_MAX: usize = 8 * 1024 * 1024;

/// The most threads that read documents at a start.
const THREADS_MAX: usize = 8;

/// A change, and the record that brought it.
#[derive(Debug)]
pub(crate) struct Offer {
    pub(crate) log: LogId,
    pub(crate) number: u64,
    /// The log in whose name it was made: the same, or an earlier one of that node.
    pub(crate) writer: LogId,
    /// Which of the job's documents it changes.
    pub(crate) chapter: u64,
    pub(crate) change: Vec<u8>,
}

#[derive(Debug, Default)]
struct Load {
    changes: usize,
    bytes: usize,
}

/// What offering a change led to.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// This log's record changed the document.
    Applied(LogId),
    /// This record never will.
    Refused(LogId, u64, String),
}

/// One job's documents: the first, and of the others those that count.
#[derive(Clone, Debug, Default)]
struct Chapters {
    kept: Vec<(u64, Stored)>,
    /// What they say together; `None` where there is one.
    joined: Option<Arc<JobIntent>>,
}

impl Chapters {
    fn get(&self, number: u64) -> Option<&Stored> {
        self.kept.iter().find(|(other, _)| *other == number).map(|(_, stored)| stored)
    }

    fn put(&mut self, number: u64, mut resting: Resting) {
        resting.bytes.shrink_to_fit();
        self.kept.retain(|(other, _)| *other != number);
        // As a rule there is one.
        self.kept.reserve_exact(1);
        self.kept.push((number, Stored::Whole(resting.into())));
        if self.kept.len() == 1 {
            self.joined = None;
            return;
        }
        let oldest = self.kept.iter().map(|(_, stored)| stored.intent().oldest_chapter()).max();
        self.kept.retain(|(number, _)| *number == 0 || Some(*number) >= oldest);
        let mut joined = JobIntent::default();
        self.kept.iter().for_each(|(_, stored)| joined.join(stored.intent()));
        self.joined = Some(joined.into());
    }

    fn intent(&self) -> Option<&Arc<JobIntent>> {
        self.joined.as_ref().or_else(|| self.kept.first().map(|(_, only)| only.intent()))
    }

    /// Whether all that a chapter says was replaced since.
    fn is_past(&self, number: u64) -> bool {
        number > 0 && self.intent().is_some_and(|intent| number < intent.oldest_chapter())
    }
}

/// The documents.
#[derive(Debug, Default)]
pub(crate) struct Documents {
    jobs: BTreeMap<JobId, Chapters>,
    parked: BTreeMap<JobId, Vec<Offer>>,
    load: BTreeMap<NodeId, Load>,
    /// Changes are only gathered, until all are there.
    gathers: bool,
}

impl Documents {
    /// What is wanted of every job.
    pub(crate) fn intents(&self) -> impl Iterator<Item = (&JobId, &Arc<JobIntent>)> {
        self.jobs.iter().filter_map(|(job, chapters)| Some((job, chapters.intent()?)))
    }

    /// What is wanted of one job.
    pub(crate) fn intent(&self, job: &JobId) -> Option<&Arc<JobIntent>> {
        self.jobs.get(job)?.intent()
    }

    /// How much is kept of a job's documents.
    #[cfg(test)]
    pub(crate) fn bytes(&self, job: &JobId) -> usize {
        let kept = self.jobs.get(job).into_iter().flat_map(|chapters| &chapters.kept);
        kept.map(|(_, stored)| stored.bytes()).sum()
    }

    /// Packs the documents of `job` that allow it. That saves memory and slows their next change.
    pub(crate) fn pack(&mut self, job: JobId) {
        for (number, stored) in self.jobs.get_mut(&job).into_iter().flat_map(|it| &mut it.kept) {
            stored.pack(&Chapter { job, number: *number });
        }
    }

    /// A document, or its genesis if it has no change yet.
    fn document(&self, chapter: &Chapter) -> Result<Cow<'_, Resting>, DocumentError> {
        match self.jobs.get(&chapter.job).and_then(|it| it.get(chapter.number)) {
            Some(stored) => stored.open(chapter),
            None => document::genesis(chapter).map(Cow::Owned),
        }
    }

    /// Drops these jobs' documents. The caller must neither offer nor edit them again.
    pub(crate) fn bury(&mut self, jobs: &[JobId]) {
        for job in jobs {
            self.jobs.remove(job);
            for one in self.parked.remove(job).unwrap_or_default() {
                self.unload(&one);
            }
        }
    }

    /// All jobs that were removed, but for those that are buried.
    pub(crate) fn removed(&self) -> BTreeSet<JobId> {
        self.intents().filter(|(_, intent)| intent.removed).map(|(job, _)| *job).collect()
    }

    /// All that is known of jobs, for a checkpoint: gone are the removed ones that `are_old`.
    pub(crate) fn fates(&self, are_old: &BTreeSet<JobId>) -> Jobs<'_> {
        let is_gone = |job: &JobId, intent: &JobIntent| intent.removed && are_old.contains(job);
        let (gone, left): (Vec<_>, Vec<_>) =
            self.intents().partition(|(job, intent)| is_gone(job, intent));
        let generations = left.iter().flat_map(|(_, intent)| &intent.generations);
        let chapters = left.iter().map(|(job, intent)| (**job, intent.oldest_chapter()));
        Jobs {
            removed: gone.into_iter().map(|(job, _)| *job).collect(),
            specs: generations.map(|generation| generation.spec).collect(),
            chapters: chapters.filter(|(_, oldest)| *oldest > 0).collect(),
            objects: BTreeMap::new(),
        }
    }

    /// Whether a change of `author` waits for others.
    pub(crate) fn has_waiting(&self, author: &NodeId) -> bool {
        self.load.get(author).is_some_and(|load| load.changes > 0)
    }

    /// Of each log the first record whose change waits for others.
    pub(crate) fn first_waiting(&self) -> Vector {
        let mut first = Vector::new();
        for one in self.parked.values().flatten() {
            let number = first.entry(one.log).or_insert(one.number);
            *number = one.number.min(*number);
        }
        first
    }

    /// Whether `author` has as much waiting as it may.
    pub(crate) fn is_overloaded(&self, author: &NodeId) -> bool {
        self.load.get(author).is_some_and(|load| {
            load.changes >= PARKED_CHANGES_MAX || load.bytes >= PARKED_BYTES_MAX
        })
    }

    /// The change that `edit` makes in the name of `log`, and the document with it; `None`
    /// if there is nothing to change. Nothing is kept: later edits of one append build on
    /// `tried`, where earlier ones left the document.
    pub(crate) fn attempt_edit(
        &self,
        log: &LogId,
        chapter: &Chapter,
        edit: &Edit,
        tried: Option<&Resting>,
    ) -> Result<Option<(Vec<u8>, Resting)>, String> {
        let chapters = self.jobs.get(&chapter.job);
        if chapters.is_some_and(|it| it.is_past(chapter.number)) {
            return Ok(None);
        }
        if tried.is_none()
            && chapters.is_none()
            && let Some(first) = document::first::write(chapter, log, edit)
        {
            return Ok(Some(first));
        }
        let text = |error: DocumentError| error.to_string();
        let resting = match tried {
            Some(tried) => Cow::Borrowed(tried),
            None => self.document(chapter).map_err(text)?,
        };
        let change = document::edit(chapter, &resting, log, edit);
        let Some(change) = change else { return Ok(None) };
        let mut after = resting.edited(log, &change, edit).map_err(text)?;
        quarantine::check_share(&after, &log.node, &change)?;
        if let Edit::Submit { generation, .. } = edit {
            after.intent_mut().took(*generation, log.node);
        }
        Ok(Some((change.raw_bytes().to_vec(), after)))
    }

    /// Takes the document that edits of `log` led to, and whatever waited for them.
    pub(crate) fn adopt(&mut self, log: LogId, of: Chapter, tried: Resting) -> Vec<Outcome> {
        self.jobs.entry(of.job).or_default().put(of.number, tried);
        let mut outcomes = vec![Outcome::Applied(log)];
        self.retry(of.job, &mut outcomes);
        outcomes
    }

    /// For a journal that is about to be read: what is offered is taken at once by
    /// [`Self::settle`], and nothing is answered before.
    pub(crate) fn gathering() -> Self {
        Self { gathers: true, ..Self::default() }
    }

    /// Takes all that was gathered: each job's changes as one.
    pub(crate) fn settle(&mut self) -> Vec<Outcome> {
        self.gathers = false;
        let jobs: Vec<_> = std::mem::take(&mut self.parked).into_iter().collect();
        self.load.clear();
        let threads = thread::available_parallelism().map_or(1, usize::from).min(THREADS_MAX);
        let share = jobs.len().div_ceil(threads).max(1);
        let read = |jobs: &[(JobId, Vec<Offer>)]| -> Vec<_> {
            jobs.iter().map(|(job, offers)| read_all(job, offers)).collect()
        };
        let read: Vec<_> = thread::scope(|scope| {
            let parts: Vec<_> = jobs.chunks(share).map(|part| scope.spawn(|| read(part))).collect();
            // A part whose thread broke is read again, one change after the other.
            let parts = parts.into_iter().zip(jobs.chunks(share));
            parts
                .flat_map(|(part, jobs)| part.join().unwrap_or_else(|_| vec![None; jobs.len()]))
                .collect()
        });
        let mut outcomes = Vec::new();
        for ((job, offers), read) in jobs.into_iter().zip(read) {
            match read {
                Some(chapters) => drop(self.jobs.insert(job, chapters)),
                None => {
                    offers.into_iter().for_each(|offer| self.park(job, offer));
                    self.retry(job, &mut outcomes);
                }
            }
        }
        outcomes
    }

    /// Takes a change through the quarantine, and whatever waited for it.
    pub(crate) fn offer(&mut self, job: JobId, offer: Offer) -> Vec<Outcome> {
        let mut outcomes = Vec::new();
        if self.gathers {
            self.park(job, offer);
            return outcomes;
        }
        if let Some(waits) = self.attempt(job, offer, &mut outcomes) {
            self.park(job, waits);
        }
        if matches!(outcomes.as_slice(), [Outcome::Applied(_)]) {
            self.retry(job, &mut outcomes);
        }
        outcomes
    }

    /// Gives the change back if it has to wait.
    fn attempt(&mut self, job: JobId, one: Offer, outcomes: &mut Vec<Outcome>) -> Option<Offer> {
        let chapter = Chapter { job, number: one.chapter };
        if self.jobs.get(&job).is_some_and(|it| it.is_past(one.chapter)) {
            return None;
        }
        let verdict = match self.document(&chapter) {
            Ok(resting) => quarantine::judge(&chapter, &resting, &one.writer, &one.change),
            Err(error) => {
                outcomes.push(Outcome::Refused(one.log, one.number, error.to_string()));
                return None;
            }
        };
        match verdict {
            Verdict::Accepted(after) => {
                self.jobs.entry(job).or_default().put(one.chapter, after);
                outcomes.push(Outcome::Applied(one.log));
            }
            Verdict::Known => {}
            Verdict::Waits => return Some(one),
            Verdict::Refused(reason) => {
                let reason = format!("change {}: {reason}", ContentHash::of(&one.change).short());
                outcomes.push(Outcome::Refused(one.log, one.number, reason));
            }
        }
        None
    }

    fn park(&mut self, job: JobId, one: Offer) {
        let load = self.load.entry(one.log.node).or_default();
        load.changes += 1;
        load.bytes += one.change.len();
        self.parked.entry(job).or_default().push(one);
    }

    fn unload(&mut self, one: &Offer) {
        if let Some(load) = self.load.get_mut(&one.log.node) {
            load.changes -= 1;
            load.bytes -= one.change.len();
        }
    }

    /// Tries all that waits for `job` until nothing moves.
    fn retry(&mut self, job: JobId, outcomes: &mut Vec<Outcome>) {
        loop {
            let Some(waiting) = self.parked.remove(&job) else { return };
            let before = waiting.len();
            for one in waiting {
                self.unload(&one);
                if let Some(waits) = self.attempt(job, one, outcomes) {
                    self.park(job, waits);
                }
            }
            if self.parked.get(&job).is_none_or(|waiting| waiting.len() == before) {
                return;
            }
        }
    }
}

fn read_all(job: &JobId, offers: &[Offer]) -> Option<Chapters> {
    let mut changes: BTreeMap<u64, Vec<(LogId, &[u8])>> = BTreeMap::new();
    for offer in offers {
        changes.entry(offer.chapter).or_default().push((offer.writer, &offer.change));
    }
    let mut chapters = Chapters::default();
    // The latest first: then it is known which of the others count.
    for (number, changes) in changes.iter().rev() {
        if !chapters.is_past(*number) {
            chapters.put(
                *number,
                quarantine::judge_all(&Chapter { job: *job, number: *number }, changes)?,
            );
        }
    }
    Some(chapters)
}
