//! Holding: claims what was awarded, and looks after it.
//!
//! A claim is journaled before it is confirmed or launched, and its room is free
//! again only once its task is gone. What a restart makes of claims is in
//! `returning`, what makes a node give them up in `yielding`.

use std::collections::BTreeMap;
use std::time::Duration;

use gossip_core::fact::{Claim, ClaimState, Entry, Outcome, Record, TaskEnd};
use gossip_core::health::{Health, HealthSpec};
use gossip_core::id::NodeId;
use gossip_core::market::Message;
use gossip_core::slot::{Epoch, Generation, SlotId};
use gossip_core::spec::{JobKind, JobSpec, TaskSpec};

use super::joining::Joins;
use super::leasing::lease_for;
use super::{Called, Core, checking, doubling};
use crate::allocation::{Allocation, Cause, Over, Phase};
use crate::effect::{Effect, Now, Ticket};
use crate::event::What;
use crate::lease::Lease;
use crate::ledger::AllocationId;
use crate::sidecar::Sidecar;

/// What an award brings: its name here, the claim to it, and what runs.
type Won = (AllocationId, Claim, Option<TaskSpec>);

impl Core {
    pub(super) fn of_slot(&self, slot: &SlotId) -> impl Iterator<Item = &Allocation> + use<'_> {
        let first = AllocationId::first(slot);
        let slot = slot.clone();
        self.allocations.range(first..).map(|(_, it)| it).take_while(move |it| it.id.slot == slot)
    }

    /// Whether this node's log knows of it. A call and its award may both come twice, and after the end.
    fn was_here(&self, id: &AllocationId) -> bool {
        let claims = self.state.claims(&id.slot).map(|(node, it)| (*node, it.epoch));
        let ends = self.state.outcomes(&id.slot).map(|(rank, _)| (rank.node, rank.epoch));
        claims.chain(ends).any(|it| it == (self.me, id.epoch))
    }

    pub(super) fn awarded(
        &mut self,
        now: Now,
        from: NodeId,
        epoch: Epoch,
        indices: &[u32],
        out: &mut Vec<Effect>,
    ) {
        let mine = |index: &u32| {
            let of = |id: &AllocationId| id.epoch == epoch && id.slot.index == *index;
            self.allocations
                .iter()
                .any(|(id, it)| of(id) && !matches!(it.phase, Phase::Claiming(_)))
        };
        let (known, fresh): (Vec<u32>, Vec<u32>) = indices.iter().partition(|index| mine(index));
        if !known.is_empty() {
            // The confirmation was lost: say it again.
            self.send(from, Message::Claimed { epoch, indices: known }, out);
        }
        let hold =
            self.bidder.awardable(&from, &epoch).cloned().filter(|_| self.declines_all().is_none());
        // An award that holds nothing must not take the spec from the one that does.
        let called = hold.as_ref().and_then(|_| self.called.remove(&epoch));
        let (Some(hold), Some(Called { generation, spec, blob })) = (hold, called) else {
            let claiming = |index: &u32| {
                self.allocations.keys().any(|id| id.epoch == epoch && id.slot.index == *index)
            };
            let refused: Vec<_> = fresh.into_iter().filter(|index| !claiming(index)).collect();
            if !refused.is_empty() {
                self.send(from, Message::Refused { epoch, indices: refused }, out);
            }
            return;
        };
        let task = spec.group(&hold.group).and_then(|group| group.tasks.first()).cloned();
        let (mut claims, mut refused) = (Vec::new(), Vec::new());
        for index in fresh {
            let slot = SlotId { job: hold.job, group: hold.group.clone(), index };
            let id = AllocationId { slot: slot.clone(), epoch };
            // A claim is a register of (node, slot): a second one would hide the first.
            let is_here = self.of_slot(&slot).next().is_some() || self.was_here(&id);
            let is_apart = self.is_apart(&spec, &hold.group, index);
            let gpus = if is_here || is_apart { None } else { self.bidder.ledger.claim(&id) };
            let Some(gpus) = gpus else {
                refused.push(index);
                continue;
            };
            let state = ClaimState::Starting;
            let since = now.wall;
            let claim = Claim {
                slot,
                generation,
                epoch,
                state,
                since,
                restarts: 0,
                paused: false,
                health: None,
                on_trial: false,
                gpus,
                items: self.bidder.ledger.items(&id),
                ailing: None,
                readiness: None,
            };
            claims.push((id, claim, task.clone()));
        }
        self.bidder.release(&from, &epoch);
        self.ways.taken(&hold.job, claims.len());
        if !claims.is_empty() {
            self.drivers_waiting.insert(epoch, from);
            // The log may bring the spec later than this, and a restart needs it.
            let blob = (!blob.is_empty()).then_some(Entry::Fact(Record::Spec(blob)));
            self.claim_all(generation, blob, (claims, &spec), out);
        }
        if !refused.is_empty() {
            self.send(from, Message::Refused { epoch, indices: refused }, out);
        }
    }

    fn claim_all(
        &mut self,
        generation: Generation,
        blob: Option<Entry>,
        (claims, spec): (Vec<Won>, &JobSpec),
        out: &mut Vec<Effect>,
    ) {
        let records = claims.iter().map(|(_, claim, _)| Entry::Fact(Record::Claim(claim.clone())));
        let ticket = self.append(blob.into_iter().chain(records).collect(), out);
        let gathers = claims.first().is_some_and(|(id, ..)| self.gathers(&id.slot.job, spec));
        for (id, claim, task) in claims {
            out.push(Effect::Tell(What::of_claim(self.me, &claim)));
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
                unproven: true,
                doubled: None,
                unsettled: None,
                lagging: None,
                sidecars: BTreeMap::new(),
                over: None,
            };
            self.allocations.insert(id, allocation);
        }
    }

    pub(super) fn claims_durable(&mut self, now: Now, ticket: Ticket, out: &mut Vec<Effect>) {
        let ready: Vec<_> = self
            .allocations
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
                self.send(driver, Message::Claimed { epoch, indices }, out);
            }
        }
        for id in ready {
            self.launch(now, &id, out);
        }
    }

    pub(super) fn launch(&mut self, now: Now, id: &AllocationId, out: &mut Vec<Effect>) {
        let Some(it) = self.allocations.get(id) else { return };
        if it.stop.is_some() {
            return self.finish(now, id, TaskEnd::Stopped, out);
        }
        if self.waits_for_gang(now, id) {
            return;
        }
        let joins = match self.joins(id) {
            Joins::Nobody => None,
            Joins::Start(other, start) => Some((other, start)),
            Joins::Later(_) => return self.wait_for_network(now, id),
            Joins::Parted => return self.follow_network(now, id, out),
        };
        let Some(it) = self.allocations.get_mut(id) else { return };
        let spec = self.state.spec(&it.generation.spec);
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
        it.task = Some(task.clone());
        task.give(&it.claim.items);
        (it.joined, it.launched) = (joins, true);
        spec.into_iter().for_each(|spec| it.learn_sidecars(spec));
        out.push(Effect::Launch(Box::new(it.launch(spec, task, until))));
    }

    pub(super) fn started(&mut self, now: Now, id: &AllocationId, out: &mut Vec<Effect>) {
        let trial = self.allocations.get(id).and_then(|it| self.trial_of(&it.generation));
        let Some(it) = self.allocations.get_mut(id).filter(|it| it.phase == Phase::Starting) else {
            return;
        };
        it.phase = Phase::Running(now.moment);
        it.has_run = true;
        let start = it.restarts;
        self.part(id, Some(start), out);
        self.note_volumes(id);
        let Some(it) = self.allocations.get_mut(id) else { return };
        self.given_back.forgive(&id.slot, &it.generation);
        let grace_ms = it.grace_ms();
        if it.stop.is_some() {
            // No claim is written any more: this node may have claimed the slot anew meanwhile.
            return out.push(Effect::Stop { id: id.clone(), grace_ms });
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
        it.claim.readiness = it.task.as_ref().and_then(checking::unasked);
        it.claim.ailing = it.ailing();
        let claim = it.claim.clone();
        if let Some(until) = it.lease.as_ref().and_then(Lease::until) {
            // It was prolonged while nobody could be told.
            out.push(Effect::Prolong { id: id.clone(), until });
        }
        out.push(Effect::Tell(What::of_claim(self.me, &claim)));
        self.append(vec![Entry::Fact(Record::Claim(claim))], out);
        self.tend_sidecars(now, id, out);
    }

    pub(super) fn ended(
        &mut self,
        now: Now,
        id: &AllocationId,
        end: TaskEnd,
        out: &mut Vec<Effect>,
    ) {
        let counts = self.allocations.get(id).is_some_and(|it| self.counts_losses(&it.generation));
        let Some(it) = self.allocations.get_mut(id).filter(|it| it.has_task() && it.over.is_none())
        else {
            return;
        };
        it.unproven &= !it.claim.is_ready();
        self.doubles.close(it, self.me, doubling::signed(now.moment), out);
        let kind = self.state.spec(&it.generation.spec).map_or(JobKind::Batch, |spec| spec.kind);
        let excuse = it.excuse(kind, &end);
        let is_to_blame = excuse.is_none();
        let end = excuse.unwrap_or(end);
        let is_counted = counts && matches!(end, TaskEnd::Lost { .. });
        let is_last = it.stop.is_some() || is_counted || !it.starts_again(kind, &end);
        let over = Over { end, is_to_blame, is_last, stop: it.stop };
        if it.sidecars.values().any(Sidecar::has_task) {
            self.stop_sidecars(id, over, out);
        } else {
            self.all_ended(now, id, over, out);
        }
    }

    /// No task of it is left.
    pub(super) fn all_ended(
        &mut self,
        now: Now,
        id: &AllocationId,
        over: Over,
        out: &mut Vec<Effect>,
    ) {
        let Over { end, is_to_blame, is_last, stop } = over;
        let Some(it) = self.allocations.get_mut(id) else { return };
        if is_last {
            // What it came to is not undone by what was decided while its sidecars stopped.
            it.stop = stop;
        }
        it.forgive(now.moment);
        if self.is_rescheduled(id, &end, is_last) {
            let reason = format!("it failed here: {end}");
            return self.finish(now, id, TaskEnd::GivenBack { reason, rescheduled: true }, out);
        }
        let goes_on = |it: &&mut Allocation| !is_last && it.stop.is_none();
        let Some(it) = self.allocations.get_mut(id).filter(goes_on) else {
            return self.finish(now, id, end, out);
        };
        // Whoever lacks leave waits for that, and for nothing else.
        let pause = if is_to_blame { it.pause() } else { Duration::ZERO };
        it.phase = Phase::Waiting(now.moment + pause);
        it.streak = it.streak.saturating_add(is_to_blame.into());
        it.restarts = it.restarts.saturating_add(1);
        let claim = it.say(ClaimState::Waiting { last: end.clone() }, now.wall);
        out.push(Effect::Tell(What::of_claim(self.me, &claim)));
        self.append(vec![Entry::Fact(Record::Claim(claim))], out);
        if end.is_final() {
            self.fails(now, id, &end.to_string(), out);
        }
    }

    /// The allocation is over: its room is free, its outcome goes into the log.
    pub(super) fn finish(
        &mut self,
        now: Now,
        id: &AllocationId,
        end: TaskEnd,
        out: &mut Vec<Effect>,
    ) {
        let Some(it) = self.allocations.remove(id) else { return };
        self.bidder.ledger.free_claim(id);
        self.keep_for_next(now.moment, id);
        self.end_lease(&it, out);
        if it.stop == Some(Cause::Moved) {
            let of = (id.slot.job, id.slot.group.clone(), it.generation);
            self.stand_aside(now.moment, of);
        }
        self.part(id, None, out);
        let end = it.end(end);
        let outcome = Outcome {
            slot: id.slot.clone(),
            generation: it.generation,
            epoch: id.epoch,
            end: end.clone(),
            at: now.wall,
            restarts: it.restarts,
        };
        let (slot, node) = (id.slot.clone(), self.me);
        out.push(Effect::Tell(What::Ended { slot, node, end }));
        self.append(vec![Entry::Fact(Record::Outcome(outcome))], out);
        self.mark(now, [id.slot.job]);
        self.poke(now);
    }

    /// An append was not taken: what was to be claimed with it is not held.
    pub(super) fn claims_refused(&mut self, ticket: Ticket, out: &mut Vec<Effect>) {
        let of_ticket = |it: &&Allocation| it.phase == Phase::Claiming(ticket);
        let ids: Vec<_> =
            self.allocations.values().filter(of_ticket).map(|it| it.id.clone()).collect();
        let mut by_epoch: BTreeMap<Epoch, Vec<u32>> = BTreeMap::new();
        for id in ids {
            self.allocations.remove(&id);
            self.bidder.ledger.free_claim(&id);
            by_epoch.entry(id.epoch).or_default().push(id.slot.index);
        }
        for (epoch, indices) in by_epoch {
            if let Some(driver) = self.drivers_waiting.remove(&epoch) {
                self.send(driver, Message::Refused { epoch, indices }, out);
            }
        }
    }

    pub(super) fn tick_holdings(&mut self, now: Now, out: &mut Vec<Effect>) {
        let settled = self.is_settled(now);
        let due = |it: &Allocation| match it.phase {
            Phase::Waiting(until) => until <= now.moment,
            Phase::Stranded => settled && self.is_startable(it),
            _ => false,
        };
        let is_lost =
            |it: &Allocation| it.phase == Phase::Stranded && self.counts_losses(&it.generation);
        let all = self.allocations.values().filter(|it| due(it));
        for (id, is_lost) in all.map(|it| (it.id.clone(), is_lost(it))).collect::<Vec<_>>() {
            if is_lost {
                let reason = "its node started anew, and it was gone".to_owned();
                self.finish(now, &id, TaskEnd::Lost { reason }, out);
            } else {
                self.launch(now, &id, out);
            }
        }
        let probing: Vec<_> = self
            .allocations
            .values()
            .filter(|it| {
                it.probe.is_some_and(|(_, _, at)| at + super::yielding::PROBE_EVERY <= now.moment)
            })
            .map(|it| it.id.slot.job)
            .collect();
        self.mark(now, probing);
    }
}
