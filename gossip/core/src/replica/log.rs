//! Logs: the numbered, signed records that one node wrote since one start.
//!
//!     append ──▶ journal (fsync) ──▶ batch, signed ──▶ every peer pulls what it lacks
//!
//! A batch signs the list of its records' hashes, so that what survives can
//! still be verified when the rest is superseded and dropped. Signed bytes are
//! stored and relayed as they came. A log has one writer and no gaps: a batch
//! that does not follow is not kept but pulled again in order.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::id::{ClusterId, ContentHash, NodeId, Signature};
use crate::job::slot::COUNTER_MAX;
use crate::replica::fact::RECORD_BYTES_MAX;
use crate::sign::{Domain, Key, verifies};

/// The most records in one batch.
pub const BATCH_RECORDS_MAX: usize = 512;

/// The most bytes of records in one batch; a batch fits a frame with room to spare.
pub const BATCH_BYTES_MAX: usize = 2 * 1024 * 1024;

/// Names a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct LogId {
    /// Who writes it.
    pub node: NodeId,
    /// The node's start counter.
    pub start: u64,
    /// Random: tells a copied disk from its original.
    pub nonce: u64,
}

/// How much of each log is held: the number of the next record wanted.
pub type Vector = BTreeMap<LogId, u64>;

/// The most earlier logs that a checkpoint tells apart: five years of one start a day. What a
/// disk writes that was restored from before them counts as covered.
const COVERED_LOGS_MAX: usize = 2048;

/// Which logs of a node need not be kept, because a later one says again what counts of them.
///
/// Each is named with how far its writer knew it: a node that was restored from an older disk
/// has written more than it knows of, and nobody drops that.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Coverage {
    /// Every log of an earlier start than this.
    before: u64,
    /// Of later ones these: start, nonce, and the number after the last record covered.
    logs: BTreeMap<(u64, u64), u64>,
}

impl Coverage {
    /// Adds `log` as far as `next`.
    pub fn add(&mut self, log: &LogId, next: u64) {
        let there = self.logs.entry((log.start, log.nonce)).or_default();
        *there = next.max(*there);
        self.bound();
    }

    /// Adds what another one of the same node covers.
    pub fn merge(&mut self, other: &Self) {
        self.before = self.before.max(other.before);
        for (log, next) in &other.logs {
            let there = self.logs.entry(*log).or_default();
            *there = (*next).max(*there);
        }
        self.bound();
    }

    /// Starts so long ago need not be told apart.
    fn bound(&mut self) {
        while self.logs.len() > COVERED_LOGS_MAX {
            let Some(((start, _), _)) = self.logs.pop_first() else { break };
            self.before = self.before.max(start.saturating_add(1));
        }
        let before = self.before;
        self.logs.retain(|(start, _), _| *start >= before);
    }

    /// The number of the first record of `log` that is not covered.
    pub fn next(&self, log: &LogId) -> u64 {
        if log.start < self.before { u64::MAX } else { self.read(log) }
    }

    /// The same as far as it is sure that the checkpoint's writer had read them.
    pub fn read(&self, log: &LogId) -> u64 {
        self.logs.get(&(log.start, log.nonce)).copied().unwrap_or(0)
    }

    /// Whether somebody who has `log` as far as `next` need not keep it.
    pub fn covers(&self, log: &LogId, next: u64) -> bool {
        next <= self.next(log)
    }

    /// Whether whoever holds `held`, and dropped what `before` covers, has read everything of
    /// `node` that this covers.
    pub fn is_read(&self, node: &NodeId, held: &Vector, before: Option<&Self>) -> bool {
        self.logs.iter().all(|((start, nonce), next)| {
            let log = LogId { node: *node, start: *start, nonce: *nonce };
            held.get(&log).is_some_and(|held| held >= next)
                || before.is_some_and(|before| before.covers(&log, *next))
        })
    }

    /// Takes those logs of `node` out of `held` that need not be kept, and names them.
    pub fn drop_from(&self, node: &NodeId, held: &mut Vector) -> Vec<LogId> {
        let covered = logs_of(node, held).filter(|(log, next)| self.covers(log, **next));
        let dropped: Vec<_> = covered.map(|(log, _)| *log).collect();
        for log in &dropped {
            held.remove(log);
        }
        dropped
    }
}

/// The number of the next record wanted of `log` by who holds `held`, where a checkpoint of its
/// writer covers that much.
pub fn next_of(held: &Vector, covered: Option<&Coverage>, log: &LogId) -> u64 {
    let covered = || covered.map_or(0, |covered| covered.next(log));
    held.get(log).copied().unwrap_or_else(covered)
}

/// The logs of one node, from the first start to the last.
pub fn logs_of<'a>(
    node: &NodeId,
    held: &'a Vector,
) -> impl DoubleEndedIterator<Item = (&'a LogId, &'a u64)> + use<'a> {
    let [first, last] = [u64::MIN, u64::MAX].map(|n| LogId { node: *node, start: n, nonce: n });
    held.range(first..=last)
}

/// Some consecutive records of one log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Batch {
    /// Which log.
    pub log: LogId,
    /// The number of the first record; a log starts at 0.
    pub first: u64,
    /// One hash for each record.
    pub hashes: Vec<ContentHash>,
    /// By the log's node, over all of the above.
    pub signature: Signature,
    /// The records as written; `None` where a record was superseded and dropped.
    pub records: Vec<Option<Vec<u8>>>,
}

/// Why a batch is not taken. Nothing was changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadBatch {
    /// Empty, too long, or hashes and records do not pair up.
    #[error("invalid batch of {hashes} hashes and {records} records")]
    Shape {
        /// How many hashes.
        hashes: usize,
        /// How many records.
        records: usize,
    },
    /// A number that no honest node reaches.
    #[error("the batch has a number that is out of range")]
    Number,
    /// A record too large.
    #[error("a record of {0} bytes exceeds the size limit")]
    Large(usize),
    /// A record that is not the one that was signed.
    #[error("record {0} does not match its signed hash")]
    Content(u64),
    /// Not signed by the log's node.
    #[error("the signature is invalid")]
    Signature,
}

impl Batch {
    /// What stands where a signature is yet to be made.
    pub const BLANK: Signature = Signature::new([0; Signature::LENGTH]);

    /// Signs `records` as numbers `first` and on of `log`.
    pub fn sign(
        key: &Key,
        cluster: &ClusterId,
        log: LogId,
        first: u64,
        records: Vec<Vec<u8>>,
    ) -> Self {
        let mut batch = Self::unsigned(log, first, records);
        batch.sign_anew(key, cluster);
        batch
    }

    /// The same with [`Self::BLANK`] for a signature.
    pub fn unsigned(log: LogId, first: u64, records: Vec<Vec<u8>>) -> Self {
        let hashes = records.iter().map(|record| ContentHash::of(record)).collect();
        let records = records.into_iter().map(Some).collect();
        Self { log, first, hashes, signature: Self::BLANK, records }
    }

    /// Signs the hashes that it has.
    pub fn sign_anew(&mut self, key: &Key, cluster: &ClusterId) {
        let statement = statement(&self.log, self.first, &self.hashes);
        self.signature = key.sign(Domain::Batch, cluster, &statement);
    }

    /// Checks shape, bounds, content and signature.
    pub fn verify(&self, cluster: &ClusterId) -> Result<(), BadBatch> {
        self.verify_content().and_then(|()| self.verify_signature(cluster))
    }

    /// Names what is signed together with its signature, whichever records are left of it.
    pub fn id(&self) -> ContentHash {
        let mut bytes = statement(&self.log, self.first, &self.hashes);
        bytes.extend_from_slice(self.signature.as_bytes());
        ContentHash::of(&bytes)
    }

    /// Checks shape, bounds, and that each record has its hash.
    pub fn verify_content(&self) -> Result<(), BadBatch> {
        let (hashes, records) = (self.hashes.len(), self.records.len());
        if hashes == 0 || hashes > BATCH_RECORDS_MAX || hashes != records {
            return Err(BadBatch::Shape { hashes, records });
        }
        if self.first > COUNTER_MAX || self.log.start > COUNTER_MAX {
            return Err(BadBatch::Number);
        }
        for (number, (hash, record)) in (self.first..).zip(self.hashes.iter().zip(&self.records)) {
            let Some(record) = record else { continue };
            if record.len() > RECORD_BYTES_MAX {
                return Err(BadBatch::Large(record.len()));
            }
            if ContentHash::of(record) != *hash {
                return Err(BadBatch::Content(number));
            }
        }
        Ok(())
    }

    /// Checks that the log's node signed these hashes, which says nothing of the records.
    pub fn verify_signature(&self, cluster: &ClusterId) -> Result<(), BadBatch> {
        let statement = statement(&self.log, self.first, &self.hashes);
        if verifies(&self.log.node, Domain::Batch, cluster, &statement, &self.signature) {
            Ok(())
        } else {
            Err(BadBatch::Signature)
        }
    }

    /// The number after the last record.
    pub fn end(&self) -> u64 {
        self.first.saturating_add(self.hashes.len() as u64)
    }

    /// Bytes of all records, for bounds on what is sent at once.
    pub fn payload_bytes(&self) -> usize {
        self.records.iter().flatten().map(Vec::len).sum()
    }
}

fn statement(log: &LogId, first: u64, hashes: &[ContentHash]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(64 + hashes.len() * ContentHash::LENGTH);
    bytes.extend_from_slice(log.node.as_bytes());
    for number in [log.start, log.nonce, first] {
        bytes.extend_from_slice(&number.to_be_bytes());
    }
    for hash in hashes {
        bytes.extend_from_slice(hash.as_bytes());
    }
    bytes
}

/// What to do with a batch whose signature holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    /// It follows what is held: take it.
    Next,
    /// All of it is held already.
    Known,
    /// Something before it is missing: pull from this number.
    Gap(u64),
}

/// Where `batch` stands if `next` is the next record wanted of its log.
pub fn place(next: u64, batch: &Batch) -> Place {
    if batch.first == next {
        Place::Next
    } else if batch.end() <= next {
        Place::Known
    } else {
        Place::Gap(next)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log(key: &Key) -> LogId {
        LogId { node: key.id(), start: 1, nonce: 5 }
    }

    #[test]
    fn a_batch_verifies_whole_and_with_records_dropped() {
        let key = Key::from_seed([1; 32]);
        let cluster = ClusterId::new([1; 32]);
        let mut batch = Batch::sign(&key, &cluster, log(&key), 3, vec![vec![1], vec![2]]);
        assert_eq!((batch.verify(&cluster), batch.end()), (Ok(()), 5));
        batch.records[0] = None;
        assert_eq!(batch.verify(&cluster), Ok(()));
        batch.records[1] = Some(vec![3]);
        assert_eq!(batch.verify(&cluster), Err(BadBatch::Content(4)));
        batch.hashes[1] = ContentHash::of(&[3]);
        assert_eq!(batch.verify(&cluster), Err(BadBatch::Signature));
        batch.hashes.clear();
        assert!(matches!(batch.verify(&cluster), Err(BadBatch::Shape { .. })));
    }

    #[test]
    fn what_a_node_wrote_and_does_not_know_of_is_not_covered() {
        let node = Key::from_seed([1; 32]).id();
        let log = |start| LogId { node, start, nonce: 7 };
        let mut coverage = Coverage::default();
        coverage.add(&log(3), 10);
        let known = [(log(3), 10), (log(3), 11), (log(4), 1)];
        assert_eq!(known.map(|(log, next)| coverage.covers(&log, next)), [true, false, false]);
        let mut held = Vector::from([(log(3), 10), (log(4), 1)]);
        assert!(coverage.is_read(&node, &held, None));
        assert_eq!(coverage.drop_from(&node, &mut held), [log(3)]);
        assert_eq!(held, Vector::from([(log(4), 1)]));
        assert!(!coverage.is_read(&node, &held, None));
        assert!(coverage.is_read(&node, &held, Some(&coverage)));
    }

    #[test]
    fn starts_of_long_ago_are_covered_without_their_names() {
        let node = Key::from_seed([1; 32]).id();
        let mut coverage = Coverage::default();
        for start in 1..=3000 {
            coverage.add(&LogId { node, start, nonce: start }, 5);
        }
        assert_eq!(coverage.logs.len(), COVERED_LOGS_MAX);
        let covers = |start, next| coverage.covers(&LogId { node, start, nonce: start }, next);
        assert!(covers(1, 9) && covers(3000, 5) && !covers(3000, 6) && !covers(3001, 1));
    }

    #[test]
    fn batches_are_taken_in_order() {
        let key = Key::from_seed([1; 32]);
        let cluster = ClusterId::new([1; 32]);
        let batch = Batch::sign(&key, &cluster, log(&key), 2, vec![vec![1], vec![2]]);
        assert_eq!(place(2, &batch), Place::Next);
        assert_eq!(place(4, &batch), Place::Known);
        assert_eq!(place(1, &batch), Place::Gap(1));
        assert_eq!(place(3, &batch), Place::Gap(3));
    }
}
