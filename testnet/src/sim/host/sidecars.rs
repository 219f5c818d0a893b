//! A host's sidecars. They outlive the agent, and sometimes crash.

use std::collections::BTreeMap;

use gossip_core::fact::TaskEnd;
use starling_core::core::{Finds, SidecarFinds};
use starling_core::effect::{Input, Launch};
use starling_core::worker::ledger::AllocationId;

use super::Host;
use crate::sim::HEAL_AT;
use crate::sim::air::{Air, Mail};

/// The last start of each, and whether it runs.
pub(super) type Sidecars = SidecarFinds;

/// A sidecar's start, and its end if it has come to one.
#[derive(Clone, Debug)]
pub(in crate::sim) struct SidecarEvent(AllocationId, String, u32, Option<TaskEnd>);

impl Host {
    /// At an agent's start. It stops a sidecar whose main task it does not find.
    pub(super) fn find_sidecars(&mut self, air: &mut Air, found: &Finds) {
        self.sidecars.retain(|id, _| found.contains_key(id));
        // The report of a start is lost if the agent dies first, but the sidecar runs.
        for id in self.with_sidecars() {
            air.bench.checked(air.now, self.index, (id.clone(), found[id].0), true);
        }
    }

    pub(super) fn launch_sidecar(&mut self, air: &mut Air, launch: Launch) {
        let Launch { id, task, restarts, .. } = launch;
        air.note(Some(self.index), || format!("launches the sidecar of {id:?}"));
        self.sidecars.entry(id.clone()).or_default().insert(task.name.clone(), (restarts, true));
        let (starts_in, lives) = (air.dice.range(3, 40), air.dice.range(100, 30_000));
        self.later(
            air,
            starts_in,
            Mail::Sidecar(SidecarEvent(id.clone(), task.name.clone(), restarts, None)),
        );
        if air.now + lives < HEAL_AT && air.dice.chance(400) {
            self.later(
                air,
                lives,
                Mail::Sidecar(SidecarEvent(
                    id,
                    task.name,
                    restarts,
                    Some(TaskEnd::Exited { code: 1 }),
                )),
            );
        }
    }

    pub(super) fn stop_sidecar(&mut self, air: &mut Air, id: AllocationId, name: String) {
        if let Some((start, true)) = self.sidecars.get(&id).and_then(|it| it.get(&name)).copied() {
            let takes = air.dice.range(45, 300);
            self.later(
                air,
                takes,
                Mail::Sidecar(SidecarEvent(id, name, start, Some(TaskEnd::signalled(15)))),
            );
        }
    }

    pub(super) fn sidecar_event(
        &mut self,
        air: &mut Air,
        SidecarEvent(id, name, start, end): SidecarEvent,
    ) {
        let current = self.sidecars.get_mut(&id).and_then(|it| it.get_mut(&name));
        if let Some((_, runs)) = current.filter(|it| **it == (start, true)) {
            *runs = end.is_none();
            air.note(Some(self.index), || format!("the sidecar of {id:?} runs: {runs}"));
            air.bench.checked(air.now, self.index, self.named(id.clone()), end.is_none());
            self.step(air, Input::Sidecar { id, name, start, end });
        }
    }

    /// The allocations that have a running sidecar.
    pub(in crate::sim) fn with_sidecars(&self) -> impl Iterator<Item = &AllocationId> {
        let runs = |all: &BTreeMap<String, (u32, bool)>| all.values().any(|it| it.1);
        self.sidecars.iter().filter(move |(_, all)| runs(all)).map(|(id, _)| id)
    }
}
