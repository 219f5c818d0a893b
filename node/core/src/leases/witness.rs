//! Leasing: copies that never run twice, and yet run elsewhere when their node is lost.
//!
//! ```text
//! claim on disk ─▶ most witnesses let it run ─▶ launch, with a time at which it is killed
//!                                                   └─ renewed ─▶ that time is moved
//! ```
//!
//! Whoever takes such a job names its first witnesses: members that any node finds in the same order,
//! whoever of them lives; how others follow is in `reseating`. A claim alone starts nothing, so claims may be doubled: one waits, and
//! gives up once it sees that the other lives.
//!
//! Must never: launch such a copy without leave, or leave it running beyond it.

use std::collections::BTreeSet;
use std::time::Duration;

use gossip_core::fact::TaskEnd;
use gossip_core::id::{JobId, NodeId};
use gossip_core::lease::{Refusal, WITNESSES_MAX, WITNESSES_MIN, Word};
use gossip_core::market::Message;
use gossip_core::moment::Moment;
use gossip_core::panel::Panel;
use gossip_core::rendezvous;
use gossip_core::slot::{ClaimRank, Epoch, SlotId};
use gossip_core::spec::{JobSpec, OnLoss};

use super::Core;
use crate::allocation::{Allocation, Cause, Phase};
use crate::effect::{Dice, Effect, Now, Reply};
use crate::lease::{LEASE_FOR, Lease, Witness};
use crate::ledger::AllocationId;

/// What this node lets others run.
#[derive(Debug)]
pub(super) struct Leases {
    witness: Witness,
    /// Nodes that are excused, and silent for longer than a lease lasts.
    away: BTreeSet<NodeId>,
}

impl Leases {
    pub(super) fn new(witness: Witness) -> Self {
        Self { witness, away: BTreeSet::new() }
    }
}

/// How many witnesses a job is to have among so many members: never an even number.
pub(super) fn seats(members: usize) -> usize {
    if members < WITNESSES_MAX { WITNESSES_MIN } else { WITNESSES_MAX }
}

/// What a copy of a job needs to run, where that is more than a claim.
pub(super) fn lease_for(spec: &JobSpec) -> Option<Lease> {
    (spec.on_loss == OnLoss::NeverTwice).then(|| Lease::new(spec.witnesses.clone()))
}

/// The same after a restart of the agent: what runs has leave, for a while that its supervisor knows.
pub(super) fn lease_left(spec: &JobSpec, phase: &Phase) -> Option<Lease> {
    let lease = lease_for(spec)?;
    let runs = matches!(phase, Phase::Running(_));
    Some(if runs { Lease::found(spec.witnesses.clone()) } else { lease })
}

impl Core {
    /// Whether copies of a job need leave to run.
    pub(super) fn is_leased(&self, job: &JobId) -> bool {
        self.state.spec_of(job).is_some_and(|(_, spec)| spec.on_loss == OnLoss::NeverTwice)
    }

    /// The spec as it is written: with its heal policy and its witnesses, where it needs some.
    /// They are its first panel for good.
    pub(super) fn as_written(&self, job: &JobId, spec: &JobSpec) -> Result<JobSpec, Reply> {
        let bad = |reason: String| Reply::BadSpec { reason };
        let mut spec = spec.as_asked();
        spec.heal = spec.heal.or(spec.implied_heal());
        let is_leased = spec.on_loss == OnLoss::NeverTwice;
        if self.state.job(job).is_some() {
            // What it runs is not known here yet.
            let (_, before) = self.state.spec_of(job).ok_or(Reply::Busy)?;
            if (before.on_loss == OnLoss::NeverTwice || before.is_pinned()) != is_leased {
                let why = "whether a job's copies are never to run twice is said when it is \
                           submitted, and holds for good";
                return Err(bad(why.to_owned()));
            }
            if is_leased {
                spec.witnessed_by(before.witnesses.clone());
            }
        } else if is_leased && self.has_met_nobody() {
            return Err(Reply::Busy);
        } else if is_leased {
            let members: BTreeSet<_> = self.others().chain([self.me]).collect();
            let mut ranked: Vec<_> = members.iter().copied().collect();
            ranked.sort_by_key(|node| rendezvous::rank(job.as_bytes(), node, &members));
            ranked.truncate(seats(members.len()));
            spec.witnessed_by(ranked);
        }
        Ok(spec)
    }

    /// Whether this node was admitted and has yet to hear who else there is: it would take itself
    /// for the whole cluster, and a job that runs there for a new one.
    fn has_met_nobody(&self) -> bool {
        let grantor = self.card.chain.links().last().map(|it| it.grantor);
        self.others().next().is_none()
            && grantor.is_some_and(|it| it != self.me && !self.state.is_out(&it))
    }

    /// Asks for what is due, and tells those to end that are not let go on.
    pub(super) fn tick_leases(&mut self, now: Now, dice: &mut dyn Dice, out: &mut Vec<Effect>) {
        self.leases.witness.lapse(now.moment);
        self.look_who_is_away(now);
        let state = &self.state;
        let mut words = Vec::new();
        for it in self.allocations.values_mut() {
            let (is_there, has_task) = (!matches!(it.phase, Phase::Claiming(_)), it.has_task());
            let Some(lease) = it.lease.as_mut().filter(|_| is_there) else { continue };
            if !has_task {
                lease.lapse(now.moment);
            }
            if let Some((panel, _)) = self.panels.later(state, &it.id.slot.job) {
                lease.seat(panel);
            }
            let is_member = |node: &NodeId| !state.is_out(node);
            if let Some((round, holds)) = lease.ask(now.moment, dice.roll(), is_member) {
                let (slot, epoch) = (it.id.slot.clone(), it.id.epoch);
                let word = match lease.panel() {
                    Panel { term: 0, .. } => Word::Ask { slot, epoch, round, holds },
                    later => Word::AskAs { panel: later.clone(), slot, epoch, round, holds },
                };
                words.extend(lease.asked().map(|to| (*to, word.clone())));
            }
            let grace = if has_task { lease.ends(now.moment) } else { None };
            if let Some(grace) = grace.filter(|_| it.stop.is_none()) {
                let grace_ms = u64::try_from(grace.as_millis()).unwrap_or(u64::MAX);
                out.push(Effect::Stop { id: it.id.clone(), grace_ms });
            }
        }
        words.into_iter().for_each(|(to, word)| self.send(to, Message::Lease(word), out));
    }

    /// Who said that it will be back soon has lost its leases by now, and its copies with them.
    fn look_who_is_away(&mut self, now: Now) {
        let away: BTreeSet<_> = self.liveness.away(LEASE_FOR, now.moment).collect();
        let new: Vec<_> = away.difference(&self.leases.away).copied().collect();
        self.leases.away = away;
        for node in new {
            let jobs = self.state.holdings(&node).into_iter().map(|claim| claim.slot.job);
            self.mark(now, jobs.collect::<BTreeSet<_>>());
        }
    }

    /// Whether what a node claims by a lease is not to be counted on.
    pub(super) fn has_lost_leases(&self, node: &NodeId) -> bool {
        self.is_lost(node) || self.leases.away.contains(node)
    }

    /// Somebody asks for leave, or answers.
    pub(super) fn about_lease(
        &mut self,
        now: Now,
        from: NodeId,
        word: Word,
        out: &mut Vec<Effect>,
    ) {
        let (panel, slot, epoch, round, holds) = match word {
            Word::Ask { slot, epoch, round, holds } => (None, slot, epoch, round, holds),
            Word::AskAs { panel, slot, epoch, round, holds } => {
                (Some(panel), slot, epoch, round, holds)
            }
            Word::Granted { slot, round } => return self.let_run(now, from, &slot, round, out),
            Word::Refused { slot, round, why } => {
                return self.not_let_run(now, &slot, round, why, out);
            }
            Word::End { slot, epoch } => return self.leases.witness.end(&from, &slot, epoch),
        };
        let sits = self.sits_in(&slot.job, panel.as_ref()).then_some(()).ok_or(Refusal::Unknown);
        let word = match sits.and_then(|()| self.lets_run(now.moment, from, (&slot, epoch), holds))
        {
            Ok(()) => Word::Granted { slot, round },
            Err(why) => Word::Refused { slot, round, why },
        };
        self.send(from, Message::Lease(word), out);
    }

    fn lets_run(
        &mut self,
        now: Moment,
        from: NodeId,
        (slot, epoch): (&SlotId, Epoch),
        holds: bool,
    ) -> Result<(), Refusal> {
        let mut claims = self.state.claims(slot);
        // It is on this disk then, and every later holder gets a greater token.
        if self.twin.is_some() || !claims.any(|(node, it)| *node == from && it.epoch == epoch) {
            return Err(Refusal::Unknown);
        }
        // Votes on a job that was stopped are forgotten.
        if !holds && self.is_stopped_for_good(&slot.job) {
            return Err(Refusal::Unknown);
        }
        let token = epoch.fencing_token();
        let mut others = self.state.epochs(slot).filter(|other| *other != epoch);
        if !holds && others.any(|other| other.fencing_token() >= token) {
            return Err(Refusal::Outranked);
        }
        let seated = self.panels.later(&self.state, &slot.job).map(|(_, since)| *since);
        self.leases.witness.ask(now, from, (slot, epoch), (holds, seated))
    }

    fn leased_copy(&mut self, slot: &SlotId) -> Option<(AllocationId, &mut Allocation)> {
        let id = self.of_slot(slot).find(|it| it.lease.is_some())?.id.clone();
        let it = self.allocations.get_mut(&id)?;
        Some((id, it))
    }

    fn let_run(
        &mut self,
        now: Now,
        from: NodeId,
        slot: &SlotId,
        round: u64,
        out: &mut Vec<Effect>,
    ) {
        let Some((id, it)) = self.leased_copy(slot) else { return };
        let Some(lease) = &mut it.lease else { return };
        let Some(until) = lease.granted(now.moment, from, round) else { return };
        if it.phase == Phase::Leaseless {
            self.launch(now, &id, out);
        } else if it.has_task() {
            out.push(Effect::Prolong { id, until });
        }
    }

    /// A copy that has no task gives up where another one's holder lives, or where a later claim
    /// was: as long as it is there, nobody else is called.
    fn not_let_run(
        &mut self,
        now: Now,
        slot: &SlotId,
        round: u64,
        why: Refusal,
        out: &mut Vec<Effect>,
    ) {
        let Some((id, it)) = self.leased_copy(slot) else { return };
        let Some(lease) = &mut it.lease else { return };
        lease.refused(now.moment, round, why);
        if it.phase != Phase::Leaseless {
            return;
        }
        let (has_run, generation) = (it.has_run, it.generation);
        match why {
            Refusal::Outranked if !has_run && self.counts_losses(&generation) => {
                self.stop(now, &id, Cause::Superseded, out);
            }
            Refusal::Held(by) if self.lives_with(&by, slot) => {
                self.stop(now, &id, Cause::Superseded, out);
            }
            Refusal::Outranked => {
                let reason = "another copy was started since it ran".to_owned();
                self.finish(now, &id, TaskEnd::Lost { reason }, out);
            }
            Refusal::Held(_) | Refusal::Unknown | Refusal::Forgetful => {}
        }
    }

    /// Whether another node is there, and claims a slot.
    fn lives_with(&self, node: &NodeId, slot: &SlotId) -> bool {
        let claims = |(other, _): (&NodeId, _)| other == node;
        *node != self.me && !self.has_lost_leases(node) && self.state.claims(slot).any(claims)
    }

    /// The best claim of another node that is there: what is leased is not called for then, whatever
    /// the caller thinks of that node.
    pub(super) fn claimed_elsewhere(&self, slot: &SlotId) -> Option<ClaimRank> {
        let others = self.state.claims(slot).filter(|(node, _)| self.lives_with(node, slot));
        others.map(|(node, claim)| claim.rank(*node)).max()
    }

    /// A copy is gone for good: whoever is next need not wait.
    pub(super) fn end_lease(&mut self, it: &Allocation, out: &mut Vec<Effect>) {
        for to in it.lease.iter().flat_map(|lease| &lease.panel().witnesses) {
            let (slot, epoch) = (it.id.slot.clone(), it.id.epoch);
            self.send(*to, Message::Lease(Word::End { slot, epoch }), out);
        }
    }

    /// The host slept, and its clock of moments with it.
    pub(super) fn slept(&mut self, by: Duration) {
        let leases = self.allocations.values_mut().filter_map(|it| it.lease.as_mut());
        leases.for_each(|lease| lease.slept(by));
    }
}
