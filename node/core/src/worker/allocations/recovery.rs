//! Returning: what a node makes of its own claims after a restart.
//!
//! Tasks that run are kept, ends that nobody saw are written down now, and what
//! is gone is started again, but only once the others could say what they run.

use std::collections::BTreeMap;
use std::time::Duration;

use gossip_core::fact::{Claim, ClaimState, TaskEnd};
use gossip_core::health::{Health, HealthState};
use gossip_core::id::ContentHash;
use gossip_core::moment::Moment;
use gossip_core::resources::DEFAULT_ASK;
use gossip_core::spec::{JobSpec, STOP_GRACE_MS};
use gossip_core::twin::Twin;

use super::leasing::lease_left;
use super::{Core, Finds, Found, checking};
use crate::allocation::{Allocation, Cause, Phase};
use crate::effect::{Effect, Now};
use crate::footprint::{Footprint, Tenant};
use crate::ledger::{AllocationId, Ledger};

/// How long a restarted node listens, once it heard a peer, before it starts again what it held.
const HEARD_FOR: Duration = Duration::from_secs(1);

impl Core {
    /// Takes up own claims from before a restart; answers what is held now.
    pub(super) fn restore(&mut self, now: Now, found: &Finds) -> Vec<Claim> {
        for mut claim in self.state.holdings(&self.me) {
            let id = AllocationId { slot: claim.slot.clone(), epoch: claim.epoch };
            let spec = self.state.spec(&claim.generation.spec);
            let group = spec.and_then(|spec| spec.group(&claim.slot.group));
            let has_run = match &claim.state {
                ClaimState::Running => true,
                ClaimState::Waiting { last } => !matches!(last, TaskEnd::NotStarted { .. }),
                _ => false,
            };
            let phase = match found.get(&id) {
                // That end was counted: the next start was not made, or nothing is left of it.
                Some((start, Found::Ended(_))) if *start < claim.restarts => Phase::Stranded,
                Some(_) => Phase::Running(now.moment),
                None => Phase::Stranded,
            };
            // The claim may have moved on, or back, without its record reaching the disk.
            let state = match (found.get(&id), &phase) {
                (Some((_, Found::Running)), _) if claim.state != ClaimState::Stopping => {
                    ClaimState::Running
                }
                (_, Phase::Stranded) => ClaimState::Starting,
                _ => claim.state.clone(),
            };
            if claim.state != state {
                (claim.state, claim.since, claim.on_trial) = (state, now.wall, true);
            }
            if claim.state != ClaimState::Running {
                (claim.health, claim.on_trial, claim.ailing) = (None, false, None);
            }
            let unasked = || group?.tasks.first().and_then(checking::unasked);
            claim.readiness =
                claim.readiness.or_else(unasked).filter(|_| claim.state == ClaimState::Running);
            // For how long it was watched already is not known.
            let trial = self.trial_of(&claim.generation).filter(|_| claim.on_trial);
            claim.on_trial = trial.is_some();
            // What was to be done about it may not have been done: it is found out anew.
            if claim.health.as_ref().is_some_and(|it| it.state == HealthState::Unhealthy) {
                claim.health = Some(Health::starting());
            }
            let lease = spec.and_then(|spec| lease_left(spec, &phase));
            let allocation = Allocation {
                id: id.clone(),
                generation: claim.generation,
                phase,
                stop: None,
                // The claim may be older: no restart may be called as one before it.
                restarts: found.get(&id).map_or(0, |(start, _)| *start).max(claim.restarts),
                streak: 0,
                task: group.and_then(|group| group.tasks.first()).cloned(),
                claim,
                probe: None,
                trial: trial.map(|watched| now.moment + watched),
                ahead: None,
                has_run,
                launched: false,
                lease,
                gathers: !has_run && spec.is_some_and(|spec| spec.gang),
                joined: None,
                parted: false,
                unproven: false,
                doubled: None,
                unsettled: None,
                lagging: None,
                sidecars: BTreeMap::new(),
                over: None,
            };
            adopt(&mut self.bidder.ledger, &allocation, spec);
            self.allocations.insert(id, allocation);
        }
        self.renew_gpus();
        self.recall_networks();
        self.allocations.values().map(|allocation| allocation.claim.clone()).collect()
    }

    /// What is started again gets GPUs that are here; what runs keeps what it has.
    fn renew_gpus(&mut self) {
        for it in self.allocations.values_mut().filter(|it| it.phase == Phase::Stranded) {
            let which = it.task.as_ref().map(|task| task.gpus.clone()).unwrap_or_default();
            if let Some(gpus) = self.bidder.ledger.renew_gpus(&it.id, &which) {
                it.claim.gpus = gpus;
            }
        }
    }

    /// Tasks that ended while no agent looked are ended now, in the fresh log.
    pub(super) fn finish_found(&mut self, now: Now, found: &Finds, out: &mut Vec<Effect>) {
        for (id, (_, found)) in found {
            match found {
                Found::Ended(_) if self.allocations.get(id).is_some_and(|it| !it.has_task()) => {}
                Found::Ended(end) => {
                    self.recall_stop(now.moment, id, end);
                    self.ended(now, id, end.clone(), out);
                }
                Found::Running if !self.allocations.contains_key(id) => {
                    out.push(Effect::Stop { id: id.clone(), grace_ms: STOP_GRACE_MS });
                }
                Found::Running => {}
            }
        }
    }

    /// Why a task was told to stop before this start, which nobody wrote down.
    fn recall_stop(&mut self, now: Moment, id: &AllocationId, end: &TaskEnd) {
        let Some(it) = self.allocations.get(id) else { return };
        // An earlier claim may be that of a node which is long dead.
        let is_heeded = |better| better > it.claim.rank(self.me) || !end.is_success();
        let cause = if !self.state.is_wanted(&id.slot, &it.generation) {
            Cause::Unwanted
        } else if self.better_claim(it).is_some_and(is_heeded) {
            Cause::Superseded
        } else if self.is_to_go(now, it) && !end.is_success() {
            // What did all that it was for may have ended before it was told to.
            Cause::Leaving
        } else if it.is_outweighed() {
            // It was written down before it was told to.
            Cause::Outweighed
        } else {
            return;
        };
        if let Some(it) = self.allocations.get_mut(id) {
            it.stop = Some(cause);
        }
    }

    /// Another agent that has this node's key.
    pub fn twin(&self) -> Option<Twin> {
        self.twin
    }

    /// Whether members turn this node away because they hear another agent with its key.
    pub(super) fn is_turned_away(&self) -> bool {
        matches!(self.twin, Some(Twin::Inside(_)))
    }

    /// Another agent has this node's key, or there is none any more. Where the members hear that
    /// one, and never heard this start, what this start launched runs there.
    pub(super) fn meet_twin(&mut self, now: Now, twin: Option<Twin>, out: &mut Vec<Effect>) {
        self.twin = twin;
        if self.is_turned_away() && self.heard_since.is_none() {
            let launched = self.allocations.values().filter(|it| it.launched);
            for id in launched.map(|it| it.id.clone()).collect::<Vec<_>>() {
                self.stop(now, &id, Cause::Superseded, out);
            }
        }
    }

    /// Whether the others had their chance to say what they run. While another agent has this
    /// node's key, what this one held may run there.
    pub(super) fn is_settled(&self, now: Now) -> bool {
        let heard = self.heard_since.is_some_and(|since| now.moment >= since + HEARD_FOR);
        !self.is_turned_away() && (heard || now.moment >= self.settle_until)
    }

    pub(super) fn is_startable(&self, it: &Allocation) -> bool {
        it.task.is_some() || self.state.spec(&it.generation.spec).is_some()
    }

    /// A spec came that claims from before a restart may have waited for: what they ask is known now.
    pub(super) fn adopt_spec(&mut self, hash: &ContentHash) {
        let Some(spec) = self.state.spec(hash) else { return };
        for it in self.allocations.values_mut().filter(|it| it.generation.spec == *hash) {
            it.learn_sidecars(spec);
            let Some(group) = spec.group(&it.id.slot.group).filter(|_| it.task.is_none()) else {
                continue;
            };
            it.task = group.tasks.first().cloned();
            it.lease = lease_left(spec, &it.phase);
            adopt(&mut self.bidder.ledger, it, Some(spec));
        }
    }
}

/// Enters what a claim from before this start has, as far as its spec is known.
fn adopt(ledger: &mut Ledger, it: &Allocation, spec: Option<&JobSpec>) {
    let group = spec.and_then(|spec| spec.group(&it.id.slot.group));
    let footprint = spec.zip(group).map(|(spec, group)| Footprint::of(spec, group));
    let tenant = Tenant::new(footprint.unwrap_or_default().into(), it.claim.items.clone());
    let ask = group.map_or(DEFAULT_ASK, |group| group.ask());
    ledger.adopt(it.id.clone(), ask, it.claim.gpus.clone(), tenant);
}
