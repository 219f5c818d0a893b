//! What a node makes of its own claims after a restart.
//!
//! Tasks that run are kept, ends that nobody saw are written down now, and what
//! is gone is started again, but only once the others could say what they run.

use std::collections::BTreeMap;
use std::time::Duration;

use gossip_core::fact::{Claim, ClaimState, TaskEnd};
use gossip_core::health::{Health, HealthState};
use gossip_core::id::ContentHash;
use gossip_core::moment::Moment;
use gossip_core::slot::ClaimRank;
use gossip_core::spec::{JobKind, JobSpec, OnLoss, STOP_GRACE_MS};

use super::lease_renewal::lease_left;
use super::{Allocations, AllocationsContext, drain, health_checks, stop};
use crate::cluster::Cluster;
use crate::core::{Finds, Found};
use crate::effect::{Effect, Now};
use crate::outbox::Outbox;
use crate::policy::{replacement, volumes};
use crate::worker::allocation::{self, Allocation, Cause, Phase};
use crate::worker::ledger::AllocationId;

/// How long a restarted node listens, once it heard a peer, before it starts again what it held.
const HEARD_FOR: Duration = Duration::from_secs(1);

impl Allocations {
    /// Takes up own claims from before a restart; answers what is held now.
    pub(crate) fn restore(
        &mut self,
        cx: &mut AllocationsContext<'_>,
        now: Now,
        found: &Finds,
    ) -> Vec<Claim> {
        for mut claim in cx.cluster.state().holdings(&cx.cluster.me()) {
            let id = AllocationId { slot: claim.slot.clone(), epoch: claim.epoch };
            let spec = cx.cluster.state().spec(&claim.generation.spec);
            let group = spec.and_then(|spec| spec.group(&claim.slot.group));
            let has_run = match &claim.state {
                ClaimState::Running => true,
                ClaimState::Waiting { last } => !matches!(last, TaskEnd::NotStarted { .. }),
                _ => false,
            };
            let is_hosted = group.and_then(|it| it.tasks.first()?.host()).is_some();
            let phase = match found.get(&id) {
                // That end was counted: the next start was not made, or nothing is left of it.
                Some((start, Found::Ended(_))) if *start < claim.restarts => Phase::Stranded,
                Some(_) => Phase::Running(now.moment),
                // It lives and ends with its executor.
                None if is_hosted && has_run => Phase::Running(now.moment),
                None if is_hosted => Phase::Starting,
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
            let start = found.get(&id).map_or(0, |(start, _)| *start);
            let streak = allocation::streak_of(&claim, now.wall);
            if claim.state != state || (state == ClaimState::Running && start > claim.restarts) {
                // No check of this start has been recorded.
                let check = group.and_then(|it| it.tasks.first()?.health.as_ref());
                claim.health = check.filter(|it| it.has_test()).map(|_| Health::starting());
                (claim.readiness, claim.restarts) = (None, claim.restarts.max(start));
                (claim.state, claim.since, claim.on_trial) = (state, now.wall, true);
            }
            if claim.state != ClaimState::Running {
                (claim.health, claim.on_trial, claim.ailing) = (None, false, None);
            }
            let unasked = || group?.tasks.first().and_then(health_checks::unasked);
            claim.readiness =
                claim.readiness.or_else(unasked).filter(|_| claim.state == ClaimState::Running);
            // For how long it was watched already is not known.
            let trial = replacement::trial_of(
                cx.cluster,
                &claim.generation,
                drain::is_replacing(cx.cluster, &claim.slot),
            )
            .filter(|_| claim.on_trial);
            claim.on_trial = trial.is_some();
            // What was to be done about it may not have been done: it is found out anew.
            if claim.health.as_ref().is_some_and(|it| it.state == HealthState::Unhealthy) {
                claim.health = Some(Health::starting());
            }
            // Whether it stops is decided again.
            claim.pod_times.iter_mut().for_each(|times| times.terminating = None);
            let lease = spec.and_then(|spec| lease_left(spec, &phase));
            let allocation = Allocation {
                id: id.clone(),
                generation: claim.generation,
                phase,
                stop: None,
                // The claim may be older: no restart may be called as one before it.
                restarts: start.max(claim.restarts),
                streak,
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
                is_restarting: false,
                unproven: false,
                doubled: None,
                unsettled: None,
                lagging: None,
                isolated_restart: None,
                final_update: None,
                ready_since: None,
                sidecars: BTreeMap::new(),
                pod: None,
                over: None,
            };
            cx.bidding.adopt(&allocation, spec);
            self.by_id.insert(id, allocation);
        }
        self.renew_gpus(cx);
        self.recall_networks(cx.cluster);
        self.by_id.values().map(|allocation| allocation.claim.clone()).collect()
    }

    /// What is started again gets GPUs that are here; what runs keeps what it has.
    fn renew_gpus(&mut self, cx: &mut AllocationsContext<'_>) {
        for it in self.by_id.values_mut().filter(|it| it.phase == Phase::Stranded) {
            if let Some(gpus) = cx.bidding.renew_gpus(it) {
                it.claim.gpus = gpus;
            }
        }
    }

    /// Tasks that ended while no agent looked are ended now, in the fresh log.
    pub(crate) fn finish_found(
        &mut self,
        cx: &mut AllocationsContext<'_>,
        now: Now,
        found: &Finds,
        out: &mut Outbox,
    ) {
        for (id, (_, found)) in found {
            match found {
                Found::Ended(_) if self.by_id.get(id).is_some_and(|it| !it.has_task()) => {}
                Found::Ended(end) => {
                    self.recall_stop(cx.cluster, now.moment, id, end);
                    self.ended(cx, now, id, end.clone(), out);
                    self.await_peers(cx.cluster, id);
                }
                Found::Running if !self.by_id.contains_key(id) => {
                    out.push(Effect::Stop { id: id.clone(), grace_ms: STOP_GRACE_MS });
                }
                Found::Running => {}
            }
        }
    }

    /// An original that died with its host must hear whether it was replaced before it restarts.
    /// Otherwise it would displace a healthy replacement.
    fn await_peers(&mut self, cluster: &Cluster, id: &AllocationId) {
        let Some(it) = self.by_id.get_mut(id).filter(|it| matches!(it.phase, Phase::Waiting(_)))
        else {
            return;
        };
        let is_preferred = |spec: &JobSpec| {
            replacement::keeps_original(spec) && !spec.groups.iter().any(|it| it.keeps_files())
        };
        if cluster.state().spec(&it.generation.spec).is_some_and(is_preferred) {
            it.phase = Phase::Stranded;
        }
    }

    /// Why a task was told to stop before this start, which nobody wrote down.
    fn recall_stop(&mut self, cluster: &Cluster, now: Moment, id: &AllocationId, end: &TaskEnd) {
        let Some(it) = self.by_id.get(id) else { return };
        // An earlier claim may be that of a node which is long dead. Nobody ordered a power cut.
        let may_be_ordered = !end.is_success() && !matches!(end, TaskEnd::Lost { .. });
        let is_heeded = |better| better > it.claim.rank(cluster.me()) || may_be_ordered;
        let cause = if !cluster.state().is_wanted(&id.slot, &it.generation) {
            Cause::Unwanted
        } else if stop::better_claim(cluster, it).is_some_and(is_heeded) {
            Cause::Superseded
        } else if self.is_to_go(cluster, now, it) && !end.is_success() {
            // What did all that it was for may have ended before it was told to.
            Cause::Leaving
        } else if it.is_outweighed() {
            // It was written down before it was told to.
            Cause::Outweighed
        } else {
            return;
        };
        if let Some(it) = self.by_id.get_mut(id) {
            it.stop = Some(cause);
        }
    }

    /// Whether the others had their chance to say what they run. While another agent has this
    /// node's key, what this one held may run there.
    pub(super) fn is_settled(&self, cluster: &Cluster, now: Now) -> bool {
        let heard = cluster.heard_since().is_some_and(|since| now.moment >= since + HEARD_FOR);
        // What it heard before a pause is out of date.
        let resumed = cluster.liveness().listens_since();
        let was_paused = resumed > cluster.started() && now.moment < resumed + HEARD_FOR;
        !cluster.is_turned_away() && !was_paused && (heard || now.moment >= self.settle_until)
    }

    /// A spec came that claims from before a restart may have waited for: what they ask is known now.
    pub(crate) fn adopt_spec(&mut self, cx: &mut AllocationsContext<'_>, hash: &ContentHash) {
        let Some(spec) = cx.cluster.state().spec(hash) else { return };
        for it in self.by_id.values_mut().filter(|it| it.generation.spec == *hash) {
            it.learn_sidecars(spec);
            let Some(group) = spec.group(&it.id.slot.group).filter(|_| it.task.is_none()) else {
                continue;
            };
            it.task = group.tasks.first().cloned();
            it.lease = lease_left(spec, &it.phase);
            cx.bidding.adopt(it, Some(spec));
        }
    }

    /// Stops the tasks that this agent started, and keeps those that it found running.
    pub(crate) fn stop_launched(
        &mut self,
        cx: &mut AllocationsContext<'_>,
        now: Now,
        out: &mut Outbox,
    ) {
        let launched = self.by_id.values().filter(|it| it.launched);
        for id in launched.map(|it| it.id.clone()).collect::<Vec<_>>() {
            self.stop(cx, now, &id, Cause::Superseded, out);
        }
    }
}

/// Whether a replica from before this start is outranked by a later claim whose node has not been
/// heard. A start forgets who was lost, so that node may be long dead.
pub(super) fn doubts_successor(
    cluster: &Cluster,
    now: Moment,
    it: &Allocation,
    better: ClaimRank,
) -> bool {
    let (me, spec) = (cluster.me(), cluster.state().spec(&it.generation.spec));
    !it.launched
        && matches!(it.phase, Phase::Stranded | Phase::Waiting(_))
        && better > it.claim.rank(me)
        && better.node != me
        && !cluster.contact().is_current(&better.node, now)
        // Under other policies, and after a failover of its volume, it must not start either way.
        && spec.is_some_and(|spec| spec.kind == JobKind::Service && spec.on_loss == OnLoss::Replace)
        && volumes::mirrors::primary(cluster, &it.id.slot).is_none()
        && !drain::is_to_leave(cluster, &me, &it.claim)
}

pub(super) fn is_startable(cluster: &Cluster, it: &Allocation) -> bool {
    let awaits_successor =
        it.probe.is_some_and(|(_, other, _)| other > it.claim.rank(cluster.me()));
    !awaits_successor && (it.task.is_some() || cluster.state().spec(&it.generation.spec).is_some())
}
