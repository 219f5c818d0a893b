//! What is heard of a task while it runs: that it is held still, well, or ready.
//!
//! Must never write what is no change, nor stop a task for not being ready.

use gossip_core::fact::{Entry, Record};
use gossip_core::health::{Concern, Health, HealthState, READY_OUTPUT_BYTES_MAX};
use gossip_core::spec::TaskSpec;

use super::{Allocations, AllocationsContext};
use crate::effect::{Effect, Now};
use crate::event::What;
use crate::outbox::Outbox;
use crate::policy::job_status;
use crate::worker::allocation::{Allocation, Phase};
use crate::worker::ledger::AllocationId;

impl Allocations {
    /// A task that runs was held still, or goes on. It is as much claimed as before.
    pub(crate) fn held(&mut self, id: &AllocationId, paused: bool, out: &mut Outbox) {
        let Some(it) = self.by_id.get_mut(id).filter(runs) else { return };
        if it.claim.paused != paused {
            it.claim.paused = paused;
            let claim = it.claim.clone();
            out.append(vec![Entry::Fact(Record::Claim(claim))]);
        }
    }

    /// The checks of a task that runs came to something else. A service's that is not well is started
    /// again, as if it had ended by itself, unless its job spares it; one that is not ready goes on.
    /// With either its update has failed. Of a batch's it is only told.
    pub(crate) fn checked(
        &mut self,
        cx: &mut AllocationsContext<'_>,
        now: Now,
        id: &AllocationId,
        (concern, health): (Concern, Health),
        out: &mut Outbox,
    ) {
        let Some(it) = self.by_id.get_mut(id).filter(runs) else { return };
        let state = health.state;
        if it.claim.checked(concern) == Some(state) {
            return;
        }
        if it.claim.checked(Concern::Health) == Some(HealthState::Healthy) {
            it.forgive(now.moment);
        }
        it.unproven &= state == HealthState::Starting || !it.claim.is_ready();
        if state == HealthState::Healthy {
            // A pod's `minReadySeconds` count from here.
            let is_pod = it.task.as_ref().is_some_and(|task| task.pod.is_some());
            let watched = crate::policy::replacement::trial_of(cx.cluster, &it.generation, false)
                .filter(|_| is_pod && it.unproven);
            (it.trial, it.claim.on_trial) =
                (watched.map(|time| now.moment + time), watched.is_some());
        }
        let (failure, goes_on) = match concern {
            Concern::Health => {
                it.claim.health = Some(health);
                out.push(Effect::Tell(What::of_claim(cx.cluster.me(), &it.claim)));
                ("health check failed", it.task.as_ref().is_some_and(TaskSpec::is_spared))
            }
            Concern::Readiness => {
                let mut output = health.output;
                while output.len() > READY_OUTPUT_BYTES_MAX {
                    output.pop();
                }
                it.claim.readiness = Some(Health { state, output }.into());
                ("readiness check failed", true)
            }
        };
        let (claim, grace_ms) = (it.claim.clone(), it.grace_ms());
        let has_failed = state == HealthState::Unhealthy
            && job_status::is_service(cx.cluster, &claim.generation);
        out.append(vec![Entry::Fact(Record::Claim(claim))]);
        if has_failed {
            self.fails(cx, now, id, failure, out);
            out.extend((!goes_on).then(|| Effect::Stop { id: id.clone(), grace_ms }));
        }
    }
}

/// What a claim says of a task's readiness before it was asked.
pub(super) fn unasked(task: &TaskSpec) -> Option<Box<Health>> {
    let is_checked = task.readiness.is_some()
        || !task.post_start().is_empty()
        || task.pod.as_ref().is_some_and(|pod| pod.delays_readiness());
    is_checked.then(|| Health::starting().into())
}

fn runs(it: &&mut Allocation) -> bool {
    it.stop.is_none() && matches!(it.phase, Phase::Running(_))
}
