//! Refuses agents that are older than the previous release.
//!
//! A handshake states no level, and a stored card says nothing about the agent that runs now. So a
//! peer is admitted first, and refused once the card of the log that it writes is known to be outdated.
//! The refusal is for that agent only: the next one on its node is admitted again.

use std::collections::BTreeMap;

use gossip_core::fact::NodeCard;
use gossip_core::id::NodeId;
use gossip_core::log::LogId;
use gossip_core::wire::gate::Life;

use super::{Gatekeeper, lock};

#[derive(Debug, Default)]
pub(super) struct Outdated {
    /// Each node's newest log with an outdated card.
    logs: BTreeMap<NodeId, LogId>,
    /// The agent of each node that was connected last, and its log.
    agents: BTreeMap<NodeId, (Life, LogId)>,
}

impl Outdated {
    /// The outdated agent of this node, if one was connected.
    fn agent(&self, node: &NodeId) -> Option<Life> {
        let (life, log) = self.agents.get(node)?;
        (self.logs.get(node) == Some(log)).then_some(*life)
    }
}

impl Gatekeeper {
    /// Notes a stored card. Returns whether its node's agent must be disconnected.
    pub(crate) fn note_card(&self, log: LogId, card: &NodeCard) -> bool {
        if !card.is_outdated() {
            return false;
        }
        let mut outdated = lock(&self.outdated);
        let newest = outdated.logs.entry(log.node).or_insert(log);
        *newest = log.max(*newest);
        outdated.agent(&log.node).is_some()
    }

    /// Notes the log that a connected agent writes. Returns whether it must be disconnected.
    pub(crate) fn note_log(&self, log: LogId) -> bool {
        let life = self.life_of(&log.node);
        let mut outdated = lock(&self.outdated);
        outdated.agents.insert(log.node, (life, log));
        outdated.agent(&log.node).is_some()
    }

    pub(crate) fn is_outdated(&self, node: &NodeId, life: Life) -> bool {
        let old = lock(&self.outdated).agent(node);
        old.is_some_and(|old| old.is_untold() == life.is_untold() && !old.is_anothers(life))
    }
}
