//! What a peer held before its agent restarted.
//!
//! The opening of its new log can arrive before the end of its old one. A task that ended there then
//! has neither a claim nor an outcome, and would seem to have left no data.

use std::collections::BTreeMap;
use std::time::Duration;

use gossip_core::id::NodeId;
use gossip_core::moment::Moment;
use gossip_core::slot::{ClaimRank, SlotId};

use super::Cluster;

/// The old log of a restored node never arrives.
const KEPT_FOR: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(super) struct FormerClaims(BTreeMap<SlotId, (ClaimRank, Moment)>);

impl FormerClaims {
    pub(super) fn expire(&mut self, now: Moment) {
        self.0.retain(|_, (_, until)| *until > now);
    }
}

impl Cluster {
    /// Call it before the opening is applied.
    pub(crate) fn remember_claims(&mut self, node: NodeId, now: Moment) {
        for claim in self.state.held_by(&node) {
            self.former_claims.0.insert(claim.slot.clone(), (claim.rank(node), now + KEPT_FOR));
        }
    }

    pub(crate) fn former_claim(&self, slot: &SlotId) -> Option<ClaimRank> {
        let (rank, _) = self.former_claims.0.get(slot)?;
        self.state.ranks(slot).next().is_none().then_some(*rank)
    }
}
