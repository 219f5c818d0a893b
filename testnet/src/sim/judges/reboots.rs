//! Invariant 10: a host that reaches nobody after a reboot starts again what it held.
//!
//! Judged are copies of services that need nobody's leave, and of which it knows no other claim.

use std::collections::{BTreeMap, BTreeSet};

use gossip_core::spec::OnLoss;
use starling_core::ledger::AllocationId;
use starling_core::worker::allocation::pause_after;

use super::super::host::Host;
use super::super::tasks::{State, TaskName, Tasks};
use super::{Bench, Judge, Situation};

/// It listens for others first, and a copy that fell over has its pause.
const STARTED_WITHIN_MS: u64 = 8000;

/// By host: since when its agent runs again, and what it has yet to start.
#[derive(Debug, Default)]
pub(crate) struct Reboots(BTreeMap<usize, (Option<u64>, BTreeSet<AllocationId>)>);

impl Reboots {
    pub(super) fn power_failed(&mut self, host: usize, tasks: &Tasks) {
        let running = tasks.existing().filter(|(_, task)| task.state == State::Running(false));
        self.0.insert(host, (None, running.map(|((id, _), _)| id.clone()).collect()));
    }

    pub(super) fn started(&mut self, at: u64, host: usize) {
        self.0.entry(host).and_modify(|(since, _)| *since = Some(at));
    }

    /// It is not alone after all, or has another fault.
    pub(crate) fn disturbed(&mut self, host: usize) {
        self.0.remove(&host);
    }
}

impl Bench {
    pub(crate) fn launched(&mut self, host: usize, (id, _): &TaskName) {
        if self.reboots.0.get_mut(&host).is_some_and(|(_, owed)| owed.remove(id)) {
            self.reach(Situation::Alone);
        }
    }

    pub(crate) fn compare_reboots(&mut self, at: u64, hosts: &[Host]) {
        let is_due = |since: Option<u64>| since.is_some_and(|since| at > since + STARTED_WITHIN_MS);
        let Some((&host, _)) = self.reboots.0.iter().find(|(_, (since, _))| is_due(*since)) else {
            return;
        };
        let (_, owed) = self.reboots.0.remove(&host).unwrap_or_default();
        let Some(core) = hosts[host].core() else { return };
        let is_drained = core.state().node(&core.me()).is_some_and(|card| card.emptied.is_some());
        // The backoff of a crash loop outlasts a reboot.
        let backs_off = |id| {
            core.allocations()
                .get(id)
                .is_some_and(|own| pause_after(own.streak).as_millis() >= STARTED_WITHIN_MS.into())
        };
        for AllocationId { slot, .. } in owed.iter().filter(|id| !is_drained && !backs_off(*id)) {
            let (sight, job) = (&self.sight, &slot.job);
            let is_free = sight.spec(job).is_some_and(|spec| spec.on_loss != OnLoss::NeverTwice)
                && !sight.joins(slot)
                && !sight.matters_less(job);
            let is_own = core.state().claims(slot).all(|(node, _)| *node == core.me());
            if is_free && is_own && sight.is_service(job) && sight.is_wanted(slot) {
                self.complain(
                    Judge::Reboots,
                    at,
                    format!("h{} does not start {slot:?} again", host + 1),
                );
            }
        }
    }
}
