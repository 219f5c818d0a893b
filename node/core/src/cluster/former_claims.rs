//! What a peer held before its agent restarted.
//!
//! The opening of its new log can arrive before the end of its old one. A task that ended there then
//! has neither a claim nor an outcome, and would seem to have left no data.

use std::collections::BTreeMap;
use std::time::Duration;

use gossip_core::fact::ClaimState;
use gossip_core::id::NodeId;
use gossip_core::moment::Moment;
use gossip_core::slot::{ClaimRank, SlotId};
use gossip_core::state::State;

use super::Cluster;

/// A claim that was never seen running may have no outcome, as on a node restored from a backup.
const UNSTARTED_KEPT_FOR: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(super) struct FormerClaims(BTreeMap<SlotId, (ClaimRank, Option<Moment>)>);

impl FormerClaims {
    /// Forgets each claim that the state accounts for again. Usually none is left.
    pub(super) fn prune(&mut self, state: &State, now: Moment) {
        self.0.retain(|slot, (former, until)| {
            until.is_none_or(|until| until > now)
                && state.spec(&former.generation.spec).is_some()
                && state.ranks(slot).all(|rank| rank < *former)
        });
    }
}

impl Cluster {
    /// Call it before the opening is applied.
    pub(crate) fn remember_claims(&mut self, node: NodeId, now: Moment) {
        for claim in self.state.held_by(&node) {
            let until = (claim.state == ClaimState::Starting).then(|| now + UNSTARTED_KEPT_FOR);
            self.former_claims.0.insert(claim.slot.clone(), (claim.rank(node), until));
        }
    }

    pub(crate) fn former_claim(&self, slot: &SlotId) -> Option<ClaimRank> {
        self.former_claims.0.get(slot).map(|(rank, _)| *rank)
    }
}
