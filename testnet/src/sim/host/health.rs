//! What a host observes of itself: its symptoms, its memory, and writes that do not end.

use gossip_core::condition::{NodeCondition, NodeConditions};
use starling_core::effect::Input;
use starling_core::worker::memory::MemoryUse;

use super::Host;
use crate::sim::air::{Air, Mail};

#[derive(Debug, Default)]
pub(super) struct HostHealth {
    pub(super) symptoms: NodeConditions,
    /// How many writes would have ended, while the disk is hung.
    pub(super) stuck_writes: Option<usize>,
}

impl Host {
    pub(in crate::sim) fn hang(&mut self, air: &mut Air, is_hung: bool) {
        air.bench.reboots.disturbed(self.index);
        if is_hung {
            self.health.stuck_writes.get_or_insert(0);
        } else {
            for _ in 0..self.health.stuck_writes.take().unwrap_or(0) {
                self.receive(air, None, Mail::Written);
            }
        }
    }

    pub(in crate::sim) fn observe(
        &mut self,
        air: &mut Air,
        symptom: NodeCondition,
        is_present: bool,
    ) {
        self.health.symptoms.remove(&symptom);
        self.health.symptoms.extend(is_present.then_some(symptom));
        self.receive(
            air,
            None,
            Mail::Observed(Input::Symptoms(self.health.symptoms.clone()).into()),
        );
    }

    pub(in crate::sim) fn measure(&mut self, air: &mut Air, used: MemoryUse) {
        self.receive(air, None, Mail::Observed(Input::Memory(used).into()));
    }
}
