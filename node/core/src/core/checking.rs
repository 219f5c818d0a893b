//! Checking: what is heard of a task while it runs: that it is held still, well, or ready.
//!
//! Must never write what is no change, nor stop a task for not being ready.

use gossip_core::fact::{Entry, Record};
use gossip_core::health::{Health, HealthState, READY_OUTPUT_BYTES_MAX};
use gossip_core::spec::TaskSpec;

use super::Core;
use crate::allocation::{Allocation, Phase};
use crate::effect::{Effect, Now};
use crate::event::What;
use crate::ledger::AllocationId;

/// What a claim says of a task's readiness before it was asked.
pub(super) fn unasked(task: &TaskSpec) -> Option<Box<Health>> {
    task.readiness.as_ref().map(|_| Health::starting().into())
}

fn runs(it: &&mut Allocation) -> bool {
    it.stop.is_none() && matches!(it.phase, Phase::Running(_))
}

impl Core {
    /// A task that runs was held still, or goes on. It is as much claimed as before.
    pub(super) fn held(&mut self, id: &AllocationId, paused: bool, out: &mut Vec<Effect>) {
        let Some(it) = self.allocations.get_mut(id).filter(runs) else { return };
        if it.claim.paused != paused {
            it.claim.paused = paused;
            let claim = it.claim.clone();
            self.append(vec![Entry::Fact(Record::Claim(claim))], out);
        }
    }

    /// The checks of a task that runs came to something else. A service's that is not well
    /// is started again, as if it had ended by itself, unless its job spares it; of a batch's it
    /// is only told.
    pub(super) fn checked(
        &mut self,
        now: Now,
        id: &AllocationId,
        health: Health,
        out: &mut Vec<Effect>,
    ) {
        let Some(it) = self.allocations.get_mut(id).filter(runs) else { return };
        let state = health.state;
        if it.claim.health.as_ref().is_some_and(|before| before.state == state) {
            return;
        }
        it.unproven &= state == HealthState::Starting || !it.claim.is_ready();
        it.claim.health = Some(health);
        if state == HealthState::Healthy {
            (it.trial, it.claim.on_trial) = (None, false);
        }
        let claim = it.claim.clone();
        let grace_ms = it.grace_ms();
        let spares = it.task.as_ref().is_some_and(TaskSpec::is_spared);
        let is_service = self.is_service(&claim.generation);
        out.push(Effect::Tell(What::of_claim(self.me, &claim)));
        self.append(vec![Entry::Fact(Record::Claim(claim))], out);
        if state == HealthState::Unhealthy && is_service {
            self.fails(now, id, "its check failed", out);
            out.extend((!spares).then(|| Effect::Stop { id: id.clone(), grace_ms }));
        }
    }

    /// The same of its checks of readiness. It goes on whatever they say; an update has failed with
    /// one that is not ready by its deadline.
    pub(super) fn readied(
        &mut self,
        now: Now,
        id: &AllocationId,
        health: Health,
        out: &mut Vec<Effect>,
    ) {
        let Some(it) = self.allocations.get_mut(id).filter(runs) else { return };
        let state = health.state;
        if it.claim.readiness.as_ref().is_some_and(|before| before.state == state) {
            return;
        }
        it.unproven &= !it.claim.is_ready();
        let mut output = health.output;
        while output.len() > READY_OUTPUT_BYTES_MAX {
            output.pop();
        }
        it.claim.readiness = Some(Health { state, output }.into());
        if state == HealthState::Healthy {
            (it.trial, it.claim.on_trial) = (None, false);
        }
        let claim = it.claim.clone();
        let has_failed = state == HealthState::Unhealthy && self.is_service(&claim.generation);
        self.append(vec![Entry::Fact(Record::Claim(claim))], out);
        if has_failed {
            self.fails(now, id, "it did not become ready", out);
        }
    }
}
