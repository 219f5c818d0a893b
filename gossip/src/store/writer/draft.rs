//! One append in the making: every entry is checked before any of them is learned.
//!
//!     entries ─▶ read, encode, try edits on copies ─▶ draft ─▶ learn ─▶ records
//!
//! An append is whole or nothing, and its entries may depend on each other: a
//! claim on the opening before it, an edit on the edit before it. So checking
//! changes nothing but the draft, and what was checked cannot fail any more.
//! Nothing here writes, and of all entries only a removal is signed here.

use std::collections::{BTreeMap, BTreeSet};

use gossip_core::fact::{RECORD_BYTES_MAX, Record, Update};
use gossip_core::log::{BATCH_RECORDS_MAX, LogId};
use gossip_core::object::ObjectId;

use crate::api::Entry;
use crate::replication::document::{Chapter, Resting};
use crate::replication::log_state::{Knowledge, Meaning, News};

use super::{Author, removals};

/// Entries of which all hold.
#[derive(Debug)]
pub(super) struct Draft {
    log: LogId,
    /// The number of the first record.
    first: u64,
    records: Vec<Vec<u8>>,
    steps: Vec<Step>,
    /// What the edits make of the documents.
    tried: BTreeMap<Chapter, Resting>,
    objects: BTreeSet<ObjectId>,
}

#[derive(Debug)]
enum Step {
    Fact(u64, Box<Meaning>),
    Edit(u64, Chapter),
}

impl Draft {
    /// Checks `entries` as the next ones of the author's log; says which does not hold, and why.
    pub(super) fn of(
        entries: Vec<Entry>,
        author: &Author,
        knowledge: &Knowledge,
    ) -> Result<Self, String> {
        let log = author.log;
        let first = knowledge.next_of(&log);
        if first == 0 && !matches!(entries.first(), Some(Entry::Fact(Record::Open { .. }))) {
            return Err("a log starts with its opening".to_owned());
        }
        let (records, steps, tried) = (Vec::new(), Vec::new(), BTreeMap::new());
        let mut draft = Self { log, first, records, steps, tried, objects: BTreeSet::new() };
        for (at, entry) in (1..).zip(entries) {
            draft
                .add(entry, author, knowledge)
                .map_err(|reason| format!("entry {at}: {reason}"))?;
        }
        Ok(draft)
    }

    fn add(&mut self, entry: Entry, author: &Author, knowledge: &Knowledge) -> Result<(), String> {
        let number = self.first + self.records.len() as u64;
        let (bytes, step) = match entry {
            Entry::Fact(
                Record::Intent { .. }
                | Record::Redeemed { .. }
                | Record::Invited(_)
                | Record::Revoked { .. }
                | Record::Removal(_)
                | Record::Checkpoint { .. }
                | Record::FormerIntent { .. }
                | Record::Buried(_)
                | Record::ObjectChange(_)
                | Record::CheckpointEnd { .. },
            ) => return Err("this is not for the agent to write".to_owned()),
            Entry::Remove { node, grants, at } => {
                for removal in removals::removals(author, knowledge, (node, grants, at))? {
                    let number = self.first + self.records.len() as u64;
                    self.records.push(encode(&Record::Removal(removal.clone()))?);
                    let meaning = Meaning::Update(Update::Removal(removal));
                    self.steps.push(Step::Fact(number, Box::new(meaning)));
                }
                return Ok(());
            }
            Entry::Fact(record) => {
                let bytes = encode(&record)?;
                (bytes, Step::Fact(number, Box::new(knowledge.read(&self.log, number, record)?)))
            }
            Entry::EditObject(object, edit) => {
                // A second change would not build on the first, which is not applied yet.
                if !self.objects.insert(object) {
                    return Err("an append can change each object only once".to_owned());
                }
                let change = knowledge.draft_object_change(&self.log, object, &edit)?;
                let bytes = encode(&Record::ObjectChange(change.clone()))?;
                (bytes, Step::Fact(number, Box::new(Meaning::ObjectChange(change))))
            }
            Entry::Edit { job, .. } if knowledge.is_buried(&job) => return Ok(()),
            Entry::Edit { job, edit } => {
                let documents = knowledge.documents();
                let chapter = Chapter { job, number: edit.chapter() };
                let before = self.tried.get(&chapter);
                let tried = documents.attempt_edit(&self.log, &chapter, &edit, before)?;
                let Some((change, after)) = tried else { return Ok(()) };
                self.tried.insert(chapter, after);
                let record = Record::Intent { job, chapter: chapter.number, change };
                (encode(&record)?, Step::Edit(number, chapter))
            }
        };
        self.records.push(bytes);
        self.steps.push(step);
        Ok(())
    }

    /// Learns everything, and gives the records back to be signed in this order.
    pub(super) fn learn(mut self, knowledge: &mut Knowledge, news: &mut News) -> Vec<Vec<u8>> {
        for step in self.steps {
            match step {
                Step::Fact(number, meaning) => {
                    if let Err(reason) = knowledge.accept(self.log, number, *meaning, news) {
                        news.rejected.push((self.log, number, reason));
                    }
                }
                // The first edit of a document takes its others along: their intent is told once.
                Step::Edit(number, chapter) => {
                    if let Some(tried) = self.tried.remove(&chapter) {
                        knowledge.adopt((self.log, number), chapter, tried, news);
                    }
                }
            }
        }
        self.records
    }
}

fn encode(record: &Record) -> Result<Vec<u8>, String> {
    let bytes = record.encode().map_err(|error| error.to_string())?;
    if bytes.len() > RECORD_BYTES_MAX {
        return Err(format!("a record of {} bytes", bytes.len()));
    }
    Ok(bytes)
}

/// Splits records where a batch is full. A record above `bytes_max` gets a batch of its own.
pub(super) fn batches(records: Vec<Vec<u8>>, bytes_max: usize) -> Vec<Vec<Vec<u8>>> {
    let mut batches: Vec<Vec<Vec<u8>>> = Vec::new();
    let mut bytes = 0;
    for record in records {
        match batches.last_mut() {
            Some(batch) if batch.len() < BATCH_RECORDS_MAX && bytes + record.len() <= bytes_max => {
                bytes += record.len();
                batch.push(record);
            }
            _ => {
                bytes = record.len();
                batches.push(vec![record]);
            }
        }
    }
    batches
}
