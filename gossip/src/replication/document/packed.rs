//! The compact form of a short document, from which it is rebuilt on demand.
//!
//! The document of a deleted object is never dropped. Most have two versions, one after the other,
//! and their changes follow from the intent and from the logs that wrote them.
//!
//! Invariant: a document is packed only if rebuilding it gives the same changes, by their hashes.

use std::borrow::Cow;
use std::sync::Arc;

use gossip_core::intent::{Edit, JobIntent};
use gossip_core::log::LogId;

use super::{Chapter, DocumentError, Resting, edit, genesis};

/// Longer documents stay as they are, because each change rebuilds all earlier ones.
const VERSIONS_MAX: usize = 4;

/// A document in memory.
#[derive(Clone, Debug)]
pub(crate) enum Stored {
    Whole(Box<Resting>),
    Packed(Packed),
}

impl Stored {
    pub(crate) fn intent(&self) -> &Arc<JobIntent> {
        match self {
            Self::Whole(document) => &document.intent,
            Self::Packed(packed) => &packed.intent,
        }
    }

    pub(crate) fn open(&self, chapter: &Chapter) -> Result<Cow<'_, Resting>, DocumentError> {
        match self {
            Self::Whole(document) => Some(Cow::Borrowed(document.as_ref())),
            Self::Packed(packed) => packed.unpack(chapter).map(Cow::Owned),
        }
        .ok_or_else(|| DocumentError::Schema("packed form".to_owned()))
    }

    /// Packs the document if it allows that.
    pub(crate) fn pack(&mut self, chapter: &Chapter) {
        if let Self::Whole(document) = self
            && let Some(packed) = Packed::of(chapter, document)
        {
            *self = Self::Packed(packed);
        }
    }

    /// The size of what is kept of its changes.
    #[cfg(test)]
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Whole(document) => document.bytes.len(),
            Self::Packed(packed) => size_of_val(&*packed.logs),
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Packed {
    intent: Arc<JobIntent>,
    /// For each version, the start and nonce of its author's log.
    logs: Box<[(u64, u64)]>,
}

impl Packed {
    /// `None` if the document is long, has concurrent changes, or was written in another way.
    fn of(chapter: &Chapter, document: &Resting) -> Option<Self> {
        let intent = &document.intent;
        if intent.generations.len() > VERSIONS_MAX {
            return None;
        }
        // Each log with its number of changes. A node used its logs in this order.
        let mut left: Vec<_> = document.written.iter().map(|it| (it.log, it.last.0)).collect();
        left.sort_unstable();
        let mut logs = Vec::with_capacity(intent.generations.len());
        for version in &intent.generations {
            let author = intent.authors.get(version)?;
            let (log, count) = left.iter_mut().find(|(log, n)| log.node == *author && *n > 0)?;
            *count -= 1;
            logs.push((log.start, log.nonce));
        }
        let packed = Self { intent: Arc::clone(intent), logs: logs.into() };
        (packed.unpack(chapter)?.heads == document.heads).then_some(packed)
    }

    /// Rebuilds the document. That succeeds for the chapter that it was packed from.
    fn unpack(&self, chapter: &Chapter) -> Option<Resting> {
        let mut document = genesis(chapter).ok()?;
        for (generation, &(start, nonce)) in self.intent.generations.iter().zip(&self.logs) {
            let log = LogId { node: *self.intent.authors.get(generation)?, start, nonce };
            let over = document.intent.generation().into_iter().collect();
            let submit = Edit::Submit { generation: *generation, over, at: self.intent.submitted };
            let change = edit(chapter, &document, &log, &submit)?;
            document = document.edited(&log, &change, &submit).ok()?;
        }
        Some(Resting { intent: Arc::clone(&self.intent), ..document })
    }
}

#[cfg(test)]
mod tests {
    use gossip_core::id::{ContentHash, JobId, NodeId};
    use gossip_core::moment::WallTime;
    use gossip_core::slot::Generation;
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;
    use crate::replication::documents::{Documents, Offer, Outcome};

    const FIRST: Chapter = Chapter { job: JobId::new([7; JobId::LENGTH]), number: 0 };

    fn log(node: u8, start: u64) -> LogId {
        LogId { node: NodeId::new([node; NodeId::LENGTH]), start, nonce: 1 }
    }

    /// The change by which `log` writes the next version.
    fn next_version(documents: &Documents, log: &LogId, value: u64) -> Vec<u8> {
        let known = documents.intent(&FIRST.job).cloned().unwrap_or_default();
        let counter = known.generation().map_or(1, |last| last.counter + 1);
        let generation = Generation { counter, spec: ContentHash::of(&value.to_be_bytes()) };
        let (over, at) = (known.latest().copied().collect(), WallTime(100 + value));
        let submit = Edit::Submit { generation, over, at };
        documents.attempt_edit(log, &FIRST, &submit, None).expect("edits").expect("is new").0
    }

    fn offer(documents: &mut Documents, log: LogId, change: &[u8]) -> Vec<Outcome> {
        let change = change.to_vec();
        documents.offer(FIRST.job, Offer { log, number: 0, writer: log, chapter: 0, change })
    }

    #[test]
    fn a_name_that_was_created_and_deleted_keeps_only_its_logs() {
        for deleter in [log(1, 1), log(1, 2), log(2, 1)] {
            let mut documents = Documents::default();
            for (value, log) in [(1, log(1, 1)), (2, deleter)] {
                let change = next_version(&documents, &log, value);
                assert_eq!(offer(&mut documents, log, &change), [Outcome::Applied(log)]);
                documents.pack(FIRST.job);
            }
            assert_eq!(documents.bytes(&FIRST.job), 32, "{deleter:?}");
        }
    }

    /// Each node runs twice, with and without packing. Changes arrive late, repeatedly and out of
    /// order, and nodes restart with new logs.
    #[test]
    fn packing_changes_no_verdict_and_no_byte_of_a_later_change() {
        let mut packed_steps = 0;
        for seed in 0..200 {
            let mut random = StdRng::seed_from_u64(seed);
            let mut nodes: [(Documents, Documents); 3] = Default::default();
            let mut changes: Vec<(LogId, Vec<u8>)> = Vec::new();
            for step in 0..30 {
                let node = random.random_range(0..3_u8);
                let (whole, packed) = &mut nodes[usize::from(node)];
                let (log, change) = if changes.is_empty() || random.random_bool(0.2) {
                    let log = log(node, step / 10);
                    let change = next_version(whole, &log, step);
                    assert_eq!(next_version(packed, &log, step), change, "seed {seed}");
                    changes.push((log, change.clone()));
                    (log, change)
                } else {
                    changes[random.random_range(0..changes.len())].clone()
                };
                assert_eq!(offer(packed, log, &change), offer(whole, log, &change), "seed {seed}");
                packed.pack(FIRST.job);
                assert_eq!(packed.intent(&FIRST.job), whole.intent(&FIRST.job), "seed {seed}");
                packed_steps += usize::from(packed.bytes(&FIRST.job) < whole.bytes(&FIRST.job));
            }
        }
        assert!(packed_steps > 1000, "{packed_steps}");
    }
}
