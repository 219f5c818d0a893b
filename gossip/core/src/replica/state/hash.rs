//! One hash of all that replicas agree on once they have exchanged everything.
//!
//! Left out is what they may hold differently for good or for a long while: what is left of removed
//! jobs, which each forgets in its own time, what a node says anew at each start, and rounds of bids,
//! which earlier versions do not read.

use std::collections::BTreeSet;

use super::State;
use crate::codec::{self, CodecError};
use crate::id::ContentHash;

impl State {
    /// The same on all nodes that were told the same, in whatever order. Reads the whole state.
    pub fn canonical_hash(&self) -> Result<ContentHash, CodecError> {
        let removed = self.jobs.iter().filter(|(_, intent)| intent.removed).map(|(job, _)| job);
        let removed: BTreeSet<_> = removed.chain(&self.buried).collect();
        let mut hash = ContentHash::of(b"starling state 1");
        let mut add =
            |bytes: Vec<u8>| hash = ContentHash::of(&[hash.as_bytes(), &bytes[..]].concat());
        for (node, card) in self.nodes() {
            let says = (&card.name, card.capacity, &card.labels, &card.pools, card.cordoned);
            add(codec::to_cbor(&(node, says))?);
        }
        for (job, intent) in self.jobs.iter().filter(|(_, intent)| !intent.removed) {
            add(codec::to_cbor(&(job, intent, self.spec_of(job).is_some()))?);
        }
        for job in &removed {
            add(codec::to_cbor(job)?);
        }
        for claim in self.all_claims() {
            add(codec::to_cbor(&claim)?);
        }
        for outcome in self.all_outcomes().filter(|(_, it)| !removed.contains(&it.slot.job)) {
            add(codec::to_cbor(&outcome)?);
        }
        for (version, _) in self.objects().flat_map(|object| object.heads()) {
            add(codec::to_cbor(&version)?);
        }
        Ok(hash)
    }
}
