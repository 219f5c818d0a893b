//! A job's document and a log that take whatever they are offered, for those who prove the quarantine.
//!
//! Nothing of the agent uses it.

use gossip_core::grant::Chain;
use gossip_core::id::JobId;
use gossip_core::intent::Edit;
use gossip_core::log::{Batch, LogId};
use gossip_core::sign::Key;

use crate::replication::crash_guard::Suspects;
use crate::replication::document::{self, Chapter, Resting};
use crate::replication::log_state::{Admission, Knowledge, News};
use crate::replication::quarantine::{self, Verdict};
use crate::start;
use crate::store::encoding;
use crate::store::journal::Contents;

/// Takes `records` as the first log of who founded a cluster with `key` and nonce 1; whether they
/// were admitted, or what is wrong: stored and read again as at a start, they must say the same.
pub fn log(key: &Key, records: Vec<Vec<u8>>) -> Result<bool, String> {
    let ((cluster, _), log) = (Chain::found(key, 1), LogId { node: key.id(), start: 1, nonce: 1 });
    let batch = Batch::sign(key, &cluster, log, 0, records);
    let (mut knowledge, mut news) = (Knowledge::new(cluster), News::default());
    if knowledge.admits(&batch, 0) != Admission::Yes {
        return Ok(false);
    }
    knowledge.learn(&batch, |_| false, &mut news);
    let read = encoding::encode(&batch)
        .and_then(|value| encoding::decode(&encoding::key(&log, 0), &value));
    let batches = vec![read.map_err(|error| format!("what was stored does not load: {error}"))?];
    let rejected =
        news.rejected.into_iter().map(|(log, number, why)| ((log, number), why)).collect();
    let contents = Contents { batches, rejected, ..Contents::default() };
    let again = start::learn(&contents, cluster, log.node, Suspects::default()).knowledge;
    let is_same = again.documents().intents().eq(knowledge.documents().intents());
    if is_same { Ok(true) } else { Err("read again it says something else".to_owned()) }
}

/// A document, and the changes that it took.
#[derive(Debug)]
pub struct Trial {
    chapter: Chapter,
    resting: Resting,
    taken: Vec<(LogId, Vec<u8>)>,
}

impl Trial {
    /// A job of which nothing is known.
    pub fn new(job: JobId) -> Result<Self, String> {
        let chapter = Chapter { job, number: 0 };
        let resting = document::genesis(&chapter).map_err(|error| error.to_string())?;
        Ok(Self { chapter, resting, taken: Vec::new() })
    }

    /// The change that an edit by the writer of `log` makes, if any; it is not taken yet.
    pub fn edit(&self, log: &LogId, edit: &Edit) -> Option<Vec<u8>> {
        let change = document::edit(&self.chapter, &self.resting, log, edit);
        change.map(|change| change.raw_bytes().to_vec())
    }

    /// Offers a change by the writer of `log`; whether it was taken, or why it never is.
    pub fn offer(&mut self, log: &LogId, change: &[u8]) -> Result<bool, String> {
        match quarantine::judge(&self.chapter, &self.resting, log, change) {
            Verdict::Accepted(after) => {
                self.resting = after;
                self.taken.push((*log, change.to_vec()));
                Ok(true)
            }
            Verdict::Known | Verdict::Waits => Ok(false),
            Verdict::Refused(reason) => Err(reason),
        }
    }

    /// What is wrong with the document: its bytes load, are the same when all changes are read
    /// at once, and take another edit.
    pub fn flaw(&self, log: &LogId, next: &Edit) -> Option<String> {
        if !self.resting.survives() {
            return Some("what was kept does not load".to_owned());
        }
        let changes: Vec<_> =
            self.taken.iter().map(|(log, change)| (*log, change.as_slice())).collect();
        let again = quarantine::judge_all(&self.chapter, &changes);
        let is_same = again.is_some_and(|again| {
            again.heads == self.resting.heads && again.intent == self.resting.intent
        });
        if !is_same {
            return Some("read again at once it is another".to_owned());
        }
        let change = self.edit(log, next)?;
        match quarantine::judge(&self.chapter, &self.resting, log, &change) {
            Verdict::Accepted(_) => None,
            other => Some(format!("the next edit is not taken: {other:?}")),
        }
    }
}
