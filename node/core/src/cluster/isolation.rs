//! A node that loses all its peers at once, or its link, is more likely cut off than the only survivor.
//! It reports them as lost, but waits before it takes over their work.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use gossip_core::id::NodeId;
use gossip_core::moment::Moment;

/// Once one peer is back, the others get at most this long to reconnect.
pub const RECONNECT_WITHIN: Duration = Duration::from_secs(10);

#[derive(Clone, Debug, Default)]
pub(super) struct Isolation {
    /// The peers whose work this node leaves alone, and until when.
    awaited: BTreeMap<NodeId, Moment>,
    /// Those that were lost with this node's link, and have not returned.
    blameless: BTreeSet<NodeId>,
    is_ongoing: bool,
}

impl Isolation {
    pub(super) fn begin(&mut self, peers: &[NodeId], until: Moment) {
        for peer in peers {
            if self.blameless.insert(*peer) {
                self.awaited.insert(*peer, until);
            }
        }
        self.is_ongoing = true;
    }

    /// Returns whether this node was isolated until now.
    pub(super) fn end(&mut self, now: Moment, outage: Duration) -> bool {
        if self.is_ongoing {
            let latest = now + outage.min(RECONNECT_WITHIN);
            self.awaited.values_mut().for_each(|until| *until = latest.min(*until));
        }
        std::mem::take(&mut self.is_ongoing)
    }

    /// Returns whether the peer was lost with this node's link.
    pub(super) fn release(&mut self, peer: &NodeId) -> bool {
        self.awaited.remove(peer);
        self.blameless.remove(peer)
    }

    pub(super) fn expire(&mut self, now: Moment) -> impl Iterator<Item = NodeId> {
        self.awaited.extract_if(.., move |_, until| *until <= now).map(|(peer, _)| peer)
    }

    pub(super) fn awaits(&self, peer: &NodeId) -> bool {
        self.awaited.contains_key(peer)
    }

    pub(super) fn deadline(&self) -> Option<Moment> {
        self.awaited.values().min().copied()
    }
}
