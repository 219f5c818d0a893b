//! Derives this node's conditions from what its host observes, and reads those of its peers.
//!
//! Every decision that depends on a node's fitness asks here.

use std::collections::BTreeMap;
use std::time::Duration;

use gossip_core::condition::{NodeCondition, NodeConditions};
use gossip_core::id::NodeId;
use gossip_core::moment::Moment;
use gossip_core::room::Room;

use super::Cluster;

/// How long a symptom must last to raise its condition, and how long it must be gone to clear it.
fn delays(condition: NodeCondition) -> (Duration, Duration) {
    let (raise, clear) = match condition {
        NodeCondition::DiskFull => (0, 2),
        NodeCondition::MemoryPressure | NodeCondition::PidPressure => (0, 30),
        NodeCondition::DiskReadOnly | NodeCondition::PortClosed | NodeCondition::ClockSkew => {
            (3, 10)
        }
        // Their probes have waited already.
        NodeCondition::DiskHung | NodeCondition::TunnelDown | NodeCondition::Unknown => (0, 10),
    };
    (Duration::from_secs(raise), Duration::from_secs(clear))
}

#[derive(Debug, Default)]
pub(super) struct Fitness {
    /// As the host last reported them.
    symptoms: NodeConditions,
    conditions: NodeConditions,
    /// Since when each condition has differed from its symptom.
    changing: BTreeMap<NodeCondition, Moment>,
}

impl Fitness {
    /// Returns whether a condition changed.
    fn step(&mut self, now: Moment, mut symptoms: NodeConditions) -> bool {
        symptoms.extend(&self.symptoms);
        let (before, mut has_changed) = (std::mem::take(&mut self.changing), false);
        for condition in &symptoms ^ &self.conditions {
            let since = before.get(&condition).copied().unwrap_or(now);
            let (raise, clear) = delays(condition);
            match symptoms.contains(&condition) {
                true if now >= since + raise => has_changed |= self.conditions.insert(condition),
                false if now >= since + clear => has_changed |= self.conditions.remove(&condition),
                _ => _ = self.changing.insert(condition, since),
            }
        }
        has_changed
    }
}

impl Cluster {
    pub(crate) fn set_symptoms(&mut self, symptoms: NodeConditions) {
        self.fitness.symptoms = symptoms;
    }

    /// Returns whether this node's conditions changed.
    pub(crate) fn step_fitness(&mut self, now: Moment) -> bool {
        let skew = self.clock_is_off().map(|_| NodeCondition::ClockSkew);
        let full = (self.room != Room::Enough).then_some(NodeCondition::DiskFull);
        let has_changed = self.fitness.step(now, skew.into_iter().chain(full).collect());
        self.published.take_if(|_| has_changed);
        has_changed
    }

    /// `None` before a peer's first advert.
    pub(crate) fn stated_conditions(&self, node: &NodeId) -> Option<&NodeConditions> {
        match *node == self.me {
            true => Some(&self.fitness.conditions),
            false => self.advert_of(node)?.details.as_ref()?.conditions.as_ref(),
        }
    }

    pub(crate) fn conditions(
        &self,
        node: &NodeId,
    ) -> impl Iterator<Item = NodeCondition> + use<'_> {
        self.stated_conditions(node).into_iter().flatten().copied()
    }

    /// Such a node's tasks are replaced as if it were lost, but serve until then.
    pub(crate) fn has_failed_disk(&self, node: &NodeId) -> bool {
        self.conditions(node).any(NodeCondition::is_disk_failure)
    }

    /// Such a node may not be storing its peers' records, so its view is no basis for placement.
    pub(crate) fn may_be_stale(&self, node: &NodeId) -> bool {
        self.conditions(node).any(|condition| condition.refusal().is_some())
    }

    /// What a node adds to its bids. It outweighs load and spreading, but not a user's preference.
    pub(crate) fn fitness_price(&self, node: &NodeId) -> u64 {
        if self.conditions(node).any(NodeCondition::affects_tasks) { 400_000 } else { 0 }
    }

    /// The fit ones of a role's candidates, or else those whose disks work, or else all.
    pub(crate) fn fittest(&self, mut nodes: Vec<NodeId>) -> Vec<NodeId> {
        let rank = |node: &NodeId| {
            self.conditions(node).map(|condition| condition.refusal().is_some()).max()
        };
        let best = nodes.iter().map(rank).min();
        nodes.retain(|node| Some(rank(node)) == best);
        nodes
    }
}
