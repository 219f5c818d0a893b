//! The jobs that still have a task on some node. A removed job keeps its spec until these end.

use std::collections::{BTreeMap, BTreeSet};

use gossip_core::fact::Update;
use gossip_core::id::{JobId, NodeId};
use gossip_core::slot::SlotId;

#[derive(Debug, Default)]
pub(super) struct OpenClaims(BTreeMap<NodeId, BTreeSet<SlotId>>);

impl OpenClaims {
    pub(super) fn apply(&mut self, author: NodeId, update: &Update) {
        let slots = self.0.entry(author).or_default();
        match update {
            Update::Opened { holdings, .. } => {
                *slots = holdings.iter().map(|claim| claim.slot.clone()).collect();
            }
            Update::Claim(claim) => _ = slots.insert(claim.slot.clone()),
            Update::Outcome(outcome) => _ = slots.remove(&outcome.slot),
            _ => {}
        }
    }

    pub(super) fn jobs(&self) -> BTreeSet<JobId> {
        self.0.values().flatten().map(|slot| slot.job).collect()
    }
}
