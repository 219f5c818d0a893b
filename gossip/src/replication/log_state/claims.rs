//! The jobs that still have a task on some node. A removed job keeps its spec until these end.

use std::collections::{BTreeMap, BTreeSet};

use gossip_core::fact::Update;
use gossip_core::id::{JobId, NodeId};
use gossip_core::log::LogId;
use gossip_core::slot::{Epoch, SlotId};

/// For each node, its latest log and the claims in it.
#[derive(Debug, Default)]
pub(super) struct OpenClaims(BTreeMap<NodeId, (LogId, BTreeMap<SlotId, Epoch>)>);

impl OpenClaims {
    pub(super) fn apply(&mut self, log: LogId, update: &Update) {
        let (latest, slots) = self.0.entry(log.node).or_insert((log, BTreeMap::new()));
        match update {
            _ if log < *latest => {}
            Update::Opened { holdings, .. } => {
                *latest = log;
                *slots = holdings.iter().map(|claim| (claim.slot.clone(), claim.epoch)).collect();
            }
            Update::Claim(claim) => _ = slots.insert(claim.slot.clone(), claim.epoch),
            Update::Outcome(outcome) if slots.get(&outcome.slot) == Some(&outcome.epoch) => {
                slots.remove(&outcome.slot);
            }
            _ => {}
        }
    }

    pub(super) fn jobs(&self) -> BTreeSet<JobId> {
        self.0.values().flat_map(|(_, slots)| slots.keys()).map(|slot| slot.job).collect()
    }
}
