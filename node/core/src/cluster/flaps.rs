//! Remembers the outages from which a node returned with its agent still running.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use gossip_core::id::NodeId;
use gossip_core::moment::Moment;

pub const REMEMBERED_FOR: Duration = Duration::from_secs(900);
const OUTAGES_MAX: usize = 16;

/// When each outage ended, and how long it was.
#[derive(Clone, Debug, Default)]
pub(super) struct Flaps(BTreeMap<NodeId, VecDeque<(Moment, Duration)>>);

impl Flaps {
    pub(super) fn record(&mut self, node: NodeId, now: Moment, outage: Duration) {
        let outages = self.0.entry(node).or_default();
        outages.push_front((now, outage));
        outages.truncate(OUTAGES_MAX);
    }

    pub(super) fn forget(&mut self, node: &NodeId) {
        self.0.remove(node);
    }

    pub(super) fn recent(&self, node: &NodeId, now: Moment) -> impl Iterator<Item = Duration> {
        let outages = self.0.get(node).into_iter().flatten();
        outages.filter(move |(at, _)| now.since(*at) < REMEMBERED_FOR).map(|(_, outage)| *outage)
    }
}
