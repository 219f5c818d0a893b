//! Which peers this node has heard for long enough to have the records that they have.
//!
//! Logs arrive one by one. After a join, a restart or a partition, a node may know a job and not
//! yet the claim or the volume in another node's log.

use std::collections::BTreeMap;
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
    /// This node joined in this start, and has not caught up with any peer yet.
    is_newcomer: bool,
}

impl Contact {
    pub(super) fn new(is_newcomer: bool) -> Self {
        Self { is_newcomer, ..Self::default() }
    }

    pub(super) fn hear(&mut self, node: NodeId, now: Moment, state: &State) {
        let (first, last) = self.periods.entry(node).or_insert((now, now));
        if now.since(*last) > GAP_MAX {
            *first = now;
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
    }

    pub(crate) fn is_newcomer(&self) -> bool {
        self.is_newcomer
    }

    pub(crate) fn is_current(&self, node: &NodeId, now: Moment) -> bool {
        self.periods.get(node).is_some_and(|(_, last)| now.since(*last) <= GAP_MAX)
    }

    pub(crate) fn has_caught_up(&self, node: &NodeId, now: Moment) -> bool {
        let is_long = |(first, last): &(Moment, Moment)| last.since(*first) >= CATCH_UP;
        self.is_current(node, now) && self.periods.get(node).is_some_and(is_long)
    }
}
