//! The batches whose signatures held lately, by the hash of what was signed.
//!
//! A batch comes from its author and again from whoever was asked for it meanwhile, or is replayed;
//! its signature is checked once. Must never spare the records their check: they are no part of the id.

use std::collections::{BTreeSet, VecDeque};
use std::sync::{Mutex, MutexGuard, PoisonError};

use gossip_core::id::{ClusterId, ContentHash};
use gossip_core::log::{BadBatch, Batch};

/// So many are remembered: a few seconds of a busy cluster, in 100 KiB.
const IDS_MAX: usize = 1024;

/// Shared by all readers of one cluster.
#[derive(Debug, Default)]
pub(crate) struct Verified(Mutex<Ids>);

#[derive(Debug, Default)]
struct Ids {
    all: BTreeSet<ContentHash>,
    oldest_first: VecDeque<ContentHash>,
}

impl Verified {
    /// As [`Batch::verify`].
    pub(crate) fn verify(&self, batch: &Batch, cluster: &ClusterId) -> Result<(), BadBatch> {
        batch.verify_content()?;
        let id = batch.id();
        if self.ids().all.contains(&id) {
            return Ok(());
        }
        batch.verify_signature(cluster)?;
        let mut ids = self.ids();
        if ids.all.insert(id) {
            ids.oldest_first.push_back(id);
        }
        if ids.all.len() > IDS_MAX
            && let Some(oldest) = ids.oldest_first.pop_front()
        {
            ids.all.remove(&oldest);
        }
        Ok(())
    }

    fn ids(&self) -> MutexGuard<'_, Ids> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use gossip_core::log::LogId;
    use gossip_core::sign::Key;

    use super::*;

    #[test]
    fn a_signature_is_checked_once_and_records_every_time() {
        let (key, verified) = (Key::from_seed([1; 32]), Verified::default());
        let log = LogId { node: key.id(), start: 1, nonce: 1 };
        // Under the second no signature holds, if it is looked at.
        let [cluster, unchecked] = [1, 2].map(|byte| ClusterId::new([byte; 32]));
        let batch = |first| Batch::sign(&key, &cluster, log, first, vec![vec![1]]);
        assert_eq!(verified.verify(&batch(0), &unchecked), Err(BadBatch::Signature));
        assert_eq!(verified.verify(&batch(0), &unchecked), Err(BadBatch::Signature));
        assert_eq!(verified.verify(&batch(0), &cluster), Ok(()));
        assert_eq!(verified.verify(&batch(0), &unchecked), Ok(()));
        let forged = Batch { records: vec![Some(vec![2])], ..batch(0) };
        assert_eq!(verified.verify(&forged, &cluster), Err(BadBatch::Content(0)));
        let unsigned = Batch { signature: Batch::BLANK, ..batch(0) };
        assert_eq!(verified.verify(&unsigned, &cluster), Err(BadBatch::Signature));
        (1..=IDS_MAX as u64).for_each(|it| verified.verify(&batch(it), &cluster).expect("holds"));
        assert_eq!(verified.verify(&batch(0), &unchecked), Err(BadBatch::Signature), "forgotten");
    }
}
