//! A store outside the cluster that casts the third vote for two nodes.
//!
//! For each version of the record, it keeps one [`Acceptor`]. A node reads that, answers its own
//! request, and writes the result by compare-and-swap. The store has no clock, so it grants no lease.
//! A node that wins with its vote therefore takes the only vote, until the other one is in sync again.
//!
//! A restored store has forgotten votes, and nothing in it shows that. A node uses it only if it has
//! read it, or heard the other node, at least every [`TRUST_FOR`] since it last heard that node. It has
//! then seen any vote that the other node has acted on, and notices when that is gone.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{Acceptor, Incarnation, Millis, Node, Peer, Presence, Record, Version, Vote};

/// A restore must not begin and end within this time after a vote.
pub const TRUST_FOR: Millis = 10_000;

/// What the cluster wants of the tie-breaker for one volume.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum TiebreakerUse {
    #[default]
    Unused,
    /// The other node could not run the volume's tasks now.
    Suspended,
    Wanted,
}

/// A request to the tie-breaker. Its answer is an [`Input::Answer`](crate::Input::Answer).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Question<N: Node> {
    pub tiebreaker: Incarnation,
    pub version: Version<N>,
    /// Without one, the acceptor is only read.
    pub request: Option<Vote<N>>,
}

impl<N: Node> Question<N> {
    /// The reply holds only once the changed acceptor has replaced the one that was read.
    pub fn answer(&self, acceptor: &mut Acceptor<N>) -> Option<Vote<N>> {
        match self.request.clone()? {
            Vote::Prepare(ballot) => Some(acceptor.answer(ballot, None)),
            Vote::Accept(ballot, value) => Some(acceptor.answer(ballot, Some(value))),
            _ => None,
        }
    }
}

/// The other node and the tie-breaker, if that node could take over with its vote. `peers` have
/// replied lately, and include `me`.
pub(crate) fn partner<N: Node>(
    me: N,
    record: &Record<N>,
    peers: &BTreeMap<N, Peer>,
) -> Option<(N, Incarnation)> {
    let tiebreaker = peers.get(&me)?.tiebreaker?;
    let is_pair = record.in_sync.len() == 2 && record.in_sync.contains_key(&me);
    let (node, peer) = peers.iter().find(|(node, peer)| {
        **node != me && record.is_in_sync(**node, peer.incarnation) && !peer.is_diverged
    })?;
    (is_pair && peer.presence == Presence::Staying && peer.tiebreaker == Some(tiebreaker))
        .then_some((*node, tiebreaker))
}
