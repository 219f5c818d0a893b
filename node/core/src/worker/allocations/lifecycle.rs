//! Claims what was awarded, and looks after it.
//!
//! A claim is journaled before it is confirmed or launched, and its room is free
//! again only once its task is gone. What a restart makes of claims is in
//! `recovery`, what makes a node give them up in `stop`.

use std::collections::BTreeMap;
use std::time::Duration;

use gossip_core::fact::{Claim, ClaimState, Entry, Outcome, PodTimes, Record, TaskEnd};
use gossip_core::health::{Health, HealthSpec};
use gossip_core::id::{JobId, NodeId};
use gossip_core::market::{DrawId, Message};
use gossip_core::slot::{Epoch, Generation, SlotId};
use gossip_core::spec::{JobKind, JobSpec, TaskSpec};

use super::lease_renewal::lease_for;
use super::shared_network::Joins;
use super::{
    Allocations, AllocationsContext, duplicates, health_checks, lease_renewal, recovery, seniority,
    stop,
};
use crate::cluster::Cluster;
use crate::effect::{Effect, Now, Ticket};
use crate::event::What;
use crate::leases::lease::Lease;
use crate::outbox::{Change, Outbox};
use crate::policy::{job_status, network, replacement, volumes};
use crate::worker::allocation::{Allocation, Cause, Over, Phase};
use crate::worker::bidding::Called;
use crate::worker::ledger::AllocationId;
use crate::worker::sidecar::Sidecar;

use crate::policy::volumes::Withdrawal;
use crate::policy::volumes::records::TaskEvent;

/// What an award brings: its name here, the claim to it, and what runs.
type Won = (AllocationId, Claim, Option<TaskSpec>);

impl Allocations {
    /// Whether another job runs the same Compose service here. Two nodes may have accepted it at once,
    /// and its volumes are on one. The same holds for a pod whose predecessor is still stopping.
    pub(crate) fn runs_duplicate(&self, cluster: &Cluster, job: JobId, spec: &JobSpec) -> bool {
        let others = self.by_id.values().filter(|other| other.id.slot.job != job);
        let mut specs =
            others.filter_map(|other| cluster.state().spec(&other.claim.generation.spec));
        (spec.project().is_some() || spec.pod().is_some())
            && specs.any(|other| spec.duplicates_service(other) || spec.succeeds_pod(other))
    }

    pub(crate) fn awarded(
        &mut self,
        cx: &mut AllocationsContext<'_>,
        now: Now,
        from: NodeId,
        epoch: Epoch,
        indices: &[u32],
        out: &mut Outbox,
    ) {
        let mine = |index: &u32| {
            let of = |id: &AllocationId| id.epoch == epoch && id.slot.index == *index;
            self.by_id.iter().any(|(id, it)| of(id) && !matches!(it.phase, Phase::Claiming(_)))
        };
        let (known, fresh): (Vec<u32>, Vec<u32>) = indices.iter().partition(|index| mine(index));
        if !known.is_empty() {
            // The confirmation was lost: say it again.
            out.send(from, Message::Claimed { epoch, indices: known });
        }
        let hold = cx
            .bidding
            .bidder()
            .awardable(&from, &epoch)
            .cloned()
            .filter(|_| cx.cluster.declines_all().is_none());
        // An award that holds nothing must not take the spec from the one that does.
        let called = hold.as_ref().and_then(|_| cx.bidding.take_call(&epoch));
        let (Some(hold), Some(Called { generation, spec, blob })) = (hold, called) else {
            let claiming = |index: &u32| {
                self.by_id.keys().any(|id| id.epoch == epoch && id.slot.index == *index)
            };
            let refused: Vec<_> = fresh.into_iter().filter(|index| !claiming(index)).collect();
            if !refused.is_empty() {
                out.send(from, Message::Refused { epoch, indices: refused });
            }
            return;
        };
        let task = spec.group(&hold.group).and_then(|group| group.tasks.first()).cloned();
        let (mut claims, mut refused) = (Vec::new(), Vec::new());
        for index in fresh {
            let slot = SlotId { job: hold.job, group: hold.group.clone(), index };
            let id = AllocationId { slot: slot.clone(), epoch };
            // A claim is a register of (node, slot): a second one would hide the first.
            let is_here = self.of_slot(&slot).next().is_some() || was_here(cx.cluster, &id);
            let is_apart = network::is_apart(cx.view(self), &spec, &hold.group, index)
                || crate::policy::affinity::refuses_award(cx.view(self), &spec, &slot);
            // The caller may be an older agent, or may award two replacements at once.
            let me = cx.cluster.me();
            let is_sibling =
                |it: &AllocationId| it.slot.job == slot.job && it.slot.group == slot.group;
            let risks_data = volumes::required_home(cx.cluster, &slot)
                .is_some_and(|home| home != me)
                || self.runs_duplicate(cx.cluster, hold.job, &spec)
                || volumes::obstacle(cx.cluster, &spec, &slot).is_some()
                || (volumes::needs_unused_volume(cx.cluster, &slot, &me)
                    && (!claims.is_empty() || self.by_id.keys().any(is_sibling)));
            let gpus = if is_here || is_apart || risks_data { None } else { cx.bidding.claim(&id) };
            let Some(gpus) = gpus else {
                refused.push(index);
                continue;
            };
            let claim = fresh_claim(cx, now, &id, generation, gpus);
            claims.push((id, claim, task.clone()));
        }
        cx.bidding.release_hold(&from, &epoch);
        cx.bidding.use_reservation(&hold.job, claims.len());
        if !claims.is_empty() {
            self.drivers_waiting.insert(epoch, from);
            // The log may bring the spec later than this, and a restart needs it.
            let blob = (!blob.is_empty()).then_some(Entry::Fact(Record::Spec(blob)));
            for (id, ..) in &claims {
                use_volumes(now, Some(&spec), id, TaskEvent::Claimed, out);
            }
            self.claim_all(cx.cluster, generation, Vec::from_iter(blob), (claims, &spec), out);
        }
        if !refused.is_empty() {
            out.send(from, Message::Refused { epoch, indices: refused });
        }
    }

    pub(super) fn claim_all(
        &mut self,
        cluster: &Cluster,
        generation: Generation,
        before: Vec<Entry>,
        (mut claims, spec): (Vec<Won>, &JobSpec),
        out: &mut Outbox,
    ) {
        self.assign_addresses(cluster, spec, claims.iter_mut().map(|(_, claim, _)| claim));
        for (_, claim, _) in
            claims.iter_mut().filter(|_| spec.labels.contains_key(gossip_core::spec::UID_LABEL))
        {
            claim.pod_times = Some(PodTimes { created: claim.since, terminating: None }.into());
        }
        let records = claims.iter().map(|(_, claim, _)| Entry::Fact(Record::Claim(claim.clone())));
        let ticket = out.append(before.into_iter().chain(records).collect());
        let gathers =
            claims.first().is_some_and(|(id, ..)| job_status::gathers(cluster, &id.slot.job, spec));
        for (id, claim, task) in claims {
            out.push(Effect::Tell(What::of_claim(cluster.me(), &claim)));
            let allocation = Allocation {
                id: id.clone(),
                generation,
                phase: Phase::Claiming(ticket),
                stop: None,
                restarts: 0,
                streak: 0,
                task,
                claim,
                probe: None,
                trial: None,
                ahead: None,
                has_run: false,
                launched: false,
                lease: lease_for(spec),
                gathers,
                joined: None,
                parted: false,
                is_restarting: false,
                unproven: true,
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
            self.by_id.insert(id, allocation);
        }
    }

    pub(crate) fn claims_durable(
        &mut self,
        cx: &mut AllocationsContext<'_>,
        now: Now,
        ticket: Ticket,
        out: &mut Outbox,
    ) {
        let ready: Vec<_> = self
            .by_id
            .values()
            .filter(|it| it.phase == Phase::Claiming(ticket))
            .map(|it| it.id.clone())
            .collect();
        let mut by_epoch: BTreeMap<Epoch, Vec<u32>> = BTreeMap::new();
        for id in &ready {
            by_epoch.entry(id.epoch).or_default().push(id.slot.index);
        }
        for (epoch, indices) in by_epoch {
            if let Some(driver) = self.drivers_waiting.remove(&epoch) {
                out.send(driver, Message::Claimed { epoch, indices });
            }
        }
        for id in ready {
            self.launch(cx, now, &id, out);
        }
    }

    pub(super) fn launch(
        &mut self,
        cx: &mut AllocationsContext<'_>,
        now: Now,
        id: &AllocationId,
        out: &mut Outbox,
    ) {
        let Some(it) = self.by_id.get(id) else { return };
        if it.stop.is_some() {
            return self.finish(cx, now, id, TaskEnd::Stopped, out);
        }
        match volumes::withdrawal(cx.cluster, it) {
            Some(Withdrawal::Ended) => {
                self.by_id
                    .get_mut(id)
                    .into_iter()
                    .for_each(|it| it.stop = Some(Cause::VolumeWithdrawn));
                return self.finish(cx, now, id, TaskEnd::Stopped, out);
            }
            Some(Withdrawal::Paused | Withdrawal::Remounted) => return self.delay_launch(now, id),
            None => {}
        }
        if self.waits_for_gang(cx, now, id, out) {
            return;
        }
        let joins = match self.joins(cx.cluster, id) {
            Joins::Nobody => None,
            Joins::Start(other, start) => Some((other, start)),
            Joins::Later(_) => return self.delay_launch(now, id),
            Joins::Parted => return self.follow_network(cx, now, id, out),
        };
        let Some(it) = self.by_id.get_mut(id) else { return };
        let spec = cx.cluster.state().spec(&it.generation.spec);
        let group = spec.and_then(|spec| spec.group(&id.slot.group));
        let task = it.task.clone().or_else(|| group.and_then(|group| group.tasks.first()).cloned());
        let Some(mut task) = task else {
            // Its spec will come with some log; until then the slot is still held.
            it.phase = Phase::Stranded;
            return;
        };
        let until = it.lease.as_ref().and_then(|lease| lease.begins(now.moment));
        if let Some(lease) = it.lease.as_mut().filter(|_| until.is_none()) {
            lease.seek();
            it.phase = Phase::Leaseless;
            return;
        }
        it.phase = Phase::Starting;
        seniority::note_launch(cx.cluster, now.moment, it);
        it.task = Some(task.clone());
        task.give(&it.claim.items);
        (it.joined, it.launched) = (joins, true);
        spec.into_iter().for_each(|spec| it.learn_sidecars(spec));
        if let Some(pod) = &mut it.pod {
            pod.request_first();
            self.step_pod(cx, now, id, out);
        } else if task.host().is_none() {
            out.push(Effect::Launch(Box::new(it.launch(spec, task, until))));
        }
    }

    pub(crate) fn started(
        &mut self,
        cx: &mut AllocationsContext<'_>,
        now: Now,
        id: &AllocationId,
        out: &mut Outbox,
    ) {
        let is_replacing = super::drain::is_replacing(cx.cluster, &id.slot);
        let trial = self
            .by_id
            .get(id)
            .and_then(|it| replacement::trial_of(cx.cluster, &it.generation, is_replacing));
        let Some(it) = self.by_id.get_mut(id).filter(|it| it.phase == Phase::Starting) else {
            return;
        };
        it.phase = Phase::Running(now.moment);
        it.has_run = true;
        let start = it.restarts;
        self.part(cx.cluster, id, Some(start), out);
        self.note_volumes(cx, id);
        let Some(it) = self.by_id.get_mut(id) else { return };
        cx.bidding.clear_backoff(&id.slot, &it.generation);
        use_volumes(now, cx.cluster.state().spec(&it.generation.spec), id, TaskEvent::Ran, out);
        let grace_ms = it.grace_ms();
        if it.stop.is_some() || it.is_restarting {
            // No claim is written any more: this node may have claimed the slot anew meanwhile.
            return out
                .extend((!it.is_hosted()).then(|| Effect::Stop { id: id.clone(), grace_ms }));
        }
        if it.is_outweighed() {
            // It is told to end once that is on disk.
            return;
        }
        let health = it.task.as_ref().and_then(|task| task.health.as_ref());
        let is_checked = health.is_some_and(HealthSpec::has_test);
        it.say(ClaimState::Running, now.wall);
        it.trial = trial.map(|watched| now.moment + watched);
        it.claim.on_trial = trial.is_some();
        it.claim.health = is_checked.then(Health::starting);
        it.claim.readiness = it.task.as_ref().and_then(health_checks::unasked);
        it.claim.ailing = it.ailing();
        let claim = it.claim.clone();
        if let Some(until) = it.lease.as_ref().and_then(Lease::until) {
            // It was prolonged while nobody could be told.
            out.push(Effect::Prolong { id: id.clone(), until });
        }
        out.push(Effect::Tell(What::of_claim(cx.cluster.me(), &claim)));
        out.append(vec![Entry::Fact(Record::Claim(claim))]);
        self.tend_sidecars(cx.cluster, now, id, out);
    }

    pub(crate) fn ended(
        &mut self,
        cx: &mut AllocationsContext<'_>,
        now: Now,
        id: &AllocationId,
        end: TaskEnd,
        out: &mut Outbox,
    ) {
        let counts = self
            .by_id
            .get(id)
            .is_some_and(|it| job_status::counts_losses(cx.cluster, &it.generation));
        let Some(it) = self.by_id.get_mut(id).filter(|it| it.has_task() && it.over.is_none())
        else {
            return;
        };
        it.unproven &= !it.claim.is_ready();
        self.doubles.close(it, cx.cluster.me(), duplicates::signed(now.moment), out);
        let kind =
            cx.cluster.state().spec(&it.generation.spec).map_or(JobKind::Batch, |spec| spec.kind);
        let excuse = it.excuse(kind, &end);
        let is_to_blame = excuse.is_none();
        let end = excuse.unwrap_or(end);
        let is_counted = counts && matches!(end, TaskEnd::Lost { .. }) && !end.awaits_share();
        let is_last = it.stop.is_some() || is_counted || !it.starts_again(kind, &end);
        let over = Over { end, is_to_blame, is_last, stop: it.stop };
        if it.pod.is_some() {
            self.first_ended(cx, now, id, over, out);
        } else if it.sidecars.values().any(Sidecar::has_task) {
            self.stop_sidecars(id, over, out);
        } else {
            self.all_ended(cx, now, id, over, out);
        }
    }

    /// No task of it is left.
    pub(super) fn all_ended(
        &mut self,
        cx: &mut AllocationsContext<'_>,
        now: Now,
        id: &AllocationId,
        over: Over,
        out: &mut Outbox,
    ) {
        let Over { end, is_to_blame, is_last, stop } = over;
        let Some(it) = self.by_id.get_mut(id) else { return };
        if is_last {
            // What it came to is not undone by what was decided while its sidecars stopped.
            it.stop = stop;
        }
        it.forgive(now.moment);
        if self.is_rescheduled(cx.cluster, id, &end, is_last) {
            let reason = format!("failed on this node: {end}");
            return self.finish(cx, now, id, TaskEnd::GivenBack { reason, rescheduled: true }, out);
        }
        let goes_on = |it: &&mut Allocation| !is_last && it.stop.is_none();
        let Some(it) = self.by_id.get_mut(id).filter(goes_on) else {
            return self.finish(cx, now, id, end, out);
        };
        // Whoever lacks leave waits for that, and for nothing else.
        let pause = if is_to_blame { it.pause() } else { Duration::ZERO };
        it.phase = Phase::Waiting(now.moment + pause);
        it.streak = it.streak.saturating_add(is_to_blame.into());
        it.restarts = it.restarts.saturating_add(1);
        it.note_restart(end.clone(), now.wall);
        let claim = it.say(ClaimState::Waiting { last: end.clone() }, now.wall);
        out.push(Effect::Tell(What::of_claim(cx.cluster.me(), &claim)));
        out.append(vec![Entry::Fact(Record::Claim(claim))]);
        if end.is_final() {
            self.fails(cx, now, id, &end.to_string(), out);
        }
    }

    /// The allocation is over: its room is free, its outcome goes into the log.
    pub(super) fn finish(
        &mut self,
        cx: &mut AllocationsContext<'_>,
        now: Now,
        id: &AllocationId,
        end: TaskEnd,
        out: &mut Outbox,
    ) {
        if self.awaits_containers(cx, now, id, &end, out) {
            return;
        }
        let Some(it) = self.by_id.remove(id) else { return };
        cx.bidding.free_claim(id);
        cx.bidding.keep_for_next(cx.cluster, now.moment, id);
        lease_renewal::end_lease(&it, out);
        if it.stop == Some(Cause::Moved) {
            let of = (id.slot.job, id.slot.group.clone(), it.generation);
            cx.bidding.stand_aside(cx.cluster, now.moment, of);
        }
        self.part(cx.cluster, id, None, out);
        let end = it.end(end);
        if it.task.as_ref().is_some_and(|task| task.framework.is_some()) {
            out.request(Change::EndFrameworkTask(id.slot.job, end.clone()));
        }
        let event = match end {
            TaskEnd::Superseded if it.launched || it.has_run => TaskEvent::Superseded,
            _ if it.has_run || (it.launched && end.has_run()) => TaskEvent::Ran,
            _ => TaskEvent::NeverRan,
        };
        use_volumes(now, cx.cluster.state().spec(&it.generation.spec), id, event, out);
        let outcome = Outcome {
            slot: id.slot.clone(),
            generation: it.generation,
            epoch: id.epoch,
            end: end.clone(),
            at: now.wall,
            restarts: it.restarts,
            containers: it.claim.containers.clone(),
            final_update: it.final_update.clone(),
        };
        let (slot, node) = (id.slot.clone(), cx.cluster.me());
        out.push(Effect::Tell(What::Ended { slot, node, end }));
        out.append(vec![Entry::Fact(Record::Outcome(outcome))]);
        out.mark(cx.cluster, cx.scheduler, now, [id.slot.job]);
        if cx.cluster.card().cordoned {
            out.mark(cx.cluster, cx.scheduler, now, self.job_ids());
        }
        out.request(Change::RetryQueued(now.moment));
    }

    /// An append was not taken: what was to be claimed with it is not held.
    pub(crate) fn claims_refused(
        &mut self,
        cx: &mut AllocationsContext<'_>,
        ticket: Ticket,
        out: &mut Outbox,
    ) {
        let of_ticket = |it: &&Allocation| it.phase == Phase::Claiming(ticket);
        let ids: Vec<_> = self.by_id.values().filter(of_ticket).map(|it| it.id.clone()).collect();
        let mut by_epoch: BTreeMap<Epoch, Vec<u32>> = BTreeMap::new();
        for id in ids {
            self.by_id.remove(&id);
            cx.bidding.free_claim(&id);
            by_epoch.entry(id.epoch).or_default().push(id.slot.index);
        }
        for (epoch, indices) in by_epoch {
            if let Some(driver) = self.drivers_waiting.remove(&epoch) {
                out.send(driver, Message::Refused { epoch, indices });
            }
        }
    }

    pub(super) fn tick_holdings(
        &mut self,
        cx: &mut AllocationsContext<'_>,
        now: Now,
        out: &mut Outbox,
    ) {
        let settled = self.is_settled(cx.cluster, now);
        let due = |it: &Allocation| match it.phase {
            Phase::Waiting(until) => until <= now.moment,
            Phase::Stranded => settled && recovery::is_startable(cx.cluster, it),
            _ => false,
        };
        let is_lost = |it: &Allocation| {
            it.phase == Phase::Stranded && job_status::counts_losses(cx.cluster, &it.generation)
        };
        let all = self.by_id.values().filter(|it| due(it));
        for (id, is_lost) in all.map(|it| (it.id.clone(), is_lost(it))).collect::<Vec<_>>() {
            if is_lost {
                let reason = "the task was gone after its node restarted".to_owned();
                self.finish(cx, now, &id, TaskEnd::Lost { reason }, out);
            } else {
                self.launch(cx, now, &id, out);
            }
        }
        let probing: Vec<_> = self
            .by_id
            .values()
            .filter(|it| it.probe.is_some_and(|(_, _, at)| at + stop::PROBE_EVERY <= now.moment))
            .map(|it| it.id.slot.job)
            .collect();
        out.mark(cx.cluster, cx.scheduler, now, probing);
    }

    /// A task runs: its volumes are here, long before anybody looks at the disk.
    fn note_volumes(&mut self, cx: &mut AllocationsContext<'_>, id: &AllocationId) {
        let names =
            self.by_id.get(id).into_iter().flat_map(|it| volumes::written_by(cx.cluster, it));
        let names: Vec<_> = names.map(str::to_owned).collect();
        cx.bidding.add_volumes(names);
    }

    /// Claims the array tasks that this node pulled.
    pub(crate) fn claim_pulled(
        &mut self,
        cx: &mut AllocationsContext<'_>,
        now: Now,
        from: NodeId,
        of: DrawId,
        won: &[u32],
        out: &mut Outbox,
    ) {
        self.awarded(cx, now, from, of.epoch, won, out);
        self.drivers_waiting.remove(&of.epoch);
    }
}

pub(super) fn fresh_claim(
    cx: &AllocationsContext<'_>,
    now: Now,
    id: &AllocationId,
    generation: Generation,
    gpus: Vec<String>,
) -> Claim {
    Claim {
        slot: id.slot.clone(),
        generation,
        epoch: id.epoch,
        state: ClaimState::Starting,
        since: now.wall,
        restarts: 0,
        paused: false,
        health: None,
        on_trial: false,
        gpus,
        items: cx.bidding.bidder().ledger.items(id),
        ailing: None,
        last_restart: None,
        containers: Vec::new(),
        pod_times: None,
        address: None,
        readiness: None,
    }
}

pub(super) fn use_volumes(
    now: Now,
    spec: Option<&JobSpec>,
    id: &AllocationId,
    event: TaskEvent,
    out: &mut Outbox,
) {
    if let Some(spec) = spec.filter(|spec| volumes::has_volumes(spec)) {
        out.request(Change::UseVolumes(now, Box::new(spec.clone()), id.slot.clone(), event));
    }
}

/// Whether this node's log knows of it. A call and its award may both come twice, and after the end.
fn was_here(cluster: &Cluster, id: &AllocationId) -> bool {
    let claims = cluster.state().claims(&id.slot).map(|(node, it)| (*node, it.epoch));
    let ends = cluster.state().outcomes(&id.slot).map(|(rank, _)| (rank.node, rank.epoch));
    claims.chain(ends).any(|it| it == (cluster.me(), id.epoch))
}
