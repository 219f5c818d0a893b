//! Which peers this node has heard for long enough to have the records that they have.
//!
//! Logs arrive one by one. After a join, a restart or a partition, a node may know a job and not
//! yet the claim or the volume in another node's log.

use std::collections::BTreeMap;
use std::time::Duration;

use gossip_core::id::NodeId;
use gossip_core::moment::Moment;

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

    pub(super) fn hear(&mut self, node: NodeId, now: Moment) {
        let (first, last) = self.periods.entry(node).or_insert((now, now));
        if now.since(*last) > GAP_MAX {
            *first = now;
        }
        *last = now;
        self.is_newcomer &= now.since(*first) < CATCH_UP;
    }

    pub(crate) fn is_newcomer(&self) -> bool {
        self.is_newcomer
    }

    pub(crate) fn has_caught_up(&self, node: &NodeId, now: Moment) -> bool {
        let period = self.periods.get(node);
        period.is_some_and(|(first, last)| {
            last.since(*first) >= CATCH_UP && now.since(*last) <= GAP_MAX
        })
    }
}
