//! Which peers this node has heard for long enough to have the records that they have.
//!
//! Logs arrive one by one. After a join, a restart or a partition, a node may know a job and not
//! yet the claim or the volume in another node's log.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use gossip_core::id::NodeId;
use gossip_core::moment::Moment;
use gossip_core::state::State;

/// How long uninterrupted contact must last.
pub(crate) const CATCH_UP: Duration = Duration::from_secs(5);

/// A longer silence interrupts it.
const GAP_MAX: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(crate) struct Contact {
    /// The first and the last message of each peer's current period of contact.
    periods: BTreeMap<NodeId, (Moment, Moment)>,
    /// The peers that this node was out of contact with, and has not caught up with since.
    missed: BTreeSet<NodeId>,
    /// This node joined in this start, and has not caught up with any peer yet.
    is_newcomer: bool,
}

impl Contact {
    pub(super) fn new(is_newcomer: bool, peers: BTreeSet<NodeId>) -> Self {
        Self { is_newcomer, missed: peers, ..Self::default() }
    }

    pub(super) fn hear(&mut self, node: NodeId, now: Moment, state: &State) {
        let (first, last) = self.periods.entry(node).or_insert((now, now));
        if now.since(*last) > GAP_MAX {
            *first = now;
            self.missed.insert(node);
        } else if now.since(*first) >= CATCH_UP {
            self.missed.remove(&node);
        }
        *last = now;
        if self.is_newcomer && now.since(*first) >= CATCH_UP {
            // Behind a one-way link it hears peers whose logs it cannot fetch.
            let lacks_log =
                |peer: &NodeId| self.is_current(peer, now) && state.node(peer).is_none();
            self.is_newcomer = self.periods.keys().any(lacks_log);
        }
    }

    pub(super) fn forget(&mut self, node: &NodeId) {
        self.periods.remove(node);
        self.missed.remove(node);
    }

    pub(crate) fn is_newcomer(&self) -> bool {
        self.is_newcomer
    }

    pub(crate) fn is_current(&self, node: &NodeId, now: Moment) -> bool {
        self.periods.get(node).is_some_and(|(_, last)| now.since(*last) <= GAP_MAX)
    }

    /// Whether the peer may have records from a time when this node was off or cut off from it.
    pub(crate) fn is_behind(&self, node: &NodeId, now: Moment) -> bool {
        self.missed.contains(node)
            || (self.periods.contains_key(node) && !self.is_current(node, now))
    }

    pub(crate) fn has_caught_up(&self, node: &NodeId, now: Moment) -> bool {
        let is_long = |(first, last): &(Moment, Moment)| last.since(*first) >= CATCH_UP;
        self.is_current(node, now) && self.periods.get(node).is_some_and(is_long)
    }
}
