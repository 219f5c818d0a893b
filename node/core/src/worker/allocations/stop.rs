//! Yielding: gives up what nobody wants, and what a better claim runs elsewhere.
//!
//! A claim that is outranked is given up only when the better claim's holder
//! itself says, to this node's fresh nonce, that it runs; nobody's silence
//! stops work. One that is ready goes only for one that is, too; and a better claim that does not
//! become ready is given up for it.

use std::collections::BTreeSet;
use std::time::Duration;

use gossip_core::fact::TaskEnd;
use gossip_core::id::{JobId, NodeId};
use gossip_core::market::Message;
use gossip_core::moment::Moment;
use gossip_core::slot::{ClaimRank, SlotId};
use gossip_core::spec::{Heal, JobKind, JobSpec};

use super::Core;
use crate::allocation::{Allocation, Cause, Phase};
use crate::effect::{Dice, Effect, Now};
use crate::event::What;
use crate::ledger::AllocationId;
use crate::promise::{READY_BY, READY_WITH_FILES_BY};
use crate::roll::Roll;

/// How long an answer to a probe is waited for before it is sent again.
pub(super) const PROBE_EVERY: Duration = Duration::from_millis(500);

/// How long a winner's word counts after it was asked for.
const READY_FOR: Duration = Duration::from_secs(1);

/// What the log says of a node that was silent for longer may be over: it may be starting anew.
const HEARD_WITHIN: Duration = Duration::from_millis(1500);

/// Where a job was scaled on both sides of a cut, copies beyond the lower number go on for so long:
/// time for somebody to see it in `status`, and to settle it.
pub(super) const SETTLE_AFTER: Duration = Duration::from_secs(24 * 3600);

impl Core {
    /// Own allocations of a job that nobody wants, or that are outranked.
    pub(super) fn look_at_holdings(
        &mut self,
        now: Now,
        dice: &mut dyn Dice,
        job: &JobId,
        out: &mut Vec<Effect>,
    ) {
        let of_job = |it: &&Allocation| it.id.slot.job == *job && it.stop.is_none();
        let mine: Vec<_> =
            self.allocations.values().filter(of_job).map(|it| it.id.clone()).collect();
        let roll = if mine.is_empty() { None } else { self.roll(job) };
        let unsettled: BTreeSet<_> = self.state.unsettled(job).cloned().collect();
        for id in mine {
            let is_overdue = self.is_overdue(now, &id, unsettled.contains(&id.slot));
            let is_late = self.is_late(now, &id);
            let Some(it) = self.allocations.get(&id) else { continue };
            if is_overdue
                || self.is_not_meant(it)
                || !self.state.is_wanted(&id.slot, &it.generation)
            {
                self.stop(now, &id, Cause::Unwanted, out);
            } else if is_late {
                self.stop(now, &id, Cause::Superseded, out);
            } else if let Some(better) = self.better_claim(it) {
                let goes = |roll: &&Roll| {
                    roll.goes_first(&id.slot)
                        && it.generation < better.generation
                        && better.generation >= roll.generation(&id.slot)
                };
                match roll.as_ref().filter(goes) {
                    Some(_) => self.stop_in_turn(now, &id, Cause::Superseded, out),
                    None => self.outranked(now, dice, &id, better, out),
                }
            } else if let Some(it) = self.allocations.get_mut(&id) {
                it.probe = None;
                if let Some(roll) = roll.as_ref().filter(|roll| it.generation < roll.newest()) {
                    self.keep_up(&id, roll.newest(), out);
                    self.make_way(now, &id, roll, out);
                }
            }
        }
    }

    /// Whether a service is on each node that its constraints allow, and this one is none of them.
    /// An update that allows none at all is taken for a slip.
    fn is_not_meant(&self, it: &Allocation) -> bool {
        let slot = &it.id.slot;
        let spec = self.state.spec_of(&slot.job).filter(|(_, it)| it.global);
        let Some(group) = spec.and_then(|(_, spec)| spec.group(&slot.group)) else { return false };
        let own = self.state.spec(&it.generation.spec).and_then(|spec| spec.group(&slot.group));
        !group.may_be_on(&self.me, &self.card)
            && (own.is_some_and(|own| !own.may_be_on(&self.me, &self.card))
                || self.state.nodes().any(|(node, card)| group.may_be_on(node, card)))
    }

    /// Whether nobody settled in time what is to become of a copy.
    fn is_overdue(&mut self, now: Now, id: &AllocationId, is_unsettled: bool) -> bool {
        let Some(it) = self.allocations.get_mut(id) else { return false };
        it.unsettled = it.unsettled.or(Some(now.moment)).filter(|_| is_unsettled);
        let due = it.unsettled.map(|since| since + SETTLE_AFTER);
        self.has_come(now, id.slot.job, due)
    }

    /// Whether a service's copy has not been ready for too long, while another one of its version was,
    /// whose node has just been heard.
    fn is_late(&mut self, now: Now, id: &AllocationId) -> bool {
        let may_lag = |it: &&Allocation| {
            !it.claim.is_ready() && it.lease.is_none() && self.is_service(&it.generation)
        };
        let others = self.allocations.get(id).filter(may_lag).into_iter().flat_map(|it| {
            let claims = self.state.claims(&id.slot);
            claims.filter(|(_, other)| other.generation == it.generation && other.is_ready())
        });
        let others = others.filter(|(node, _)| **node != self.me && !self.is_lost(node));
        let silence = others.filter_map(|(node, _)| self.silence(node, now.moment)).min();
        let has_files = silence.is_some()
            && self.allocations.get(id).is_some_and(|it| self.stays_for_files(it));
        let patience = if has_files { READY_WITH_FILES_BY } else { READY_BY };
        let Some(it) = self.allocations.get_mut(id) else { return false };
        it.lagging = it.lagging.or(Some(now.moment)).filter(|_| silence.is_some());
        let again =
            if silence > Some(HEARD_WITHIN) { now.moment + PROBE_EVERY } else { now.moment };
        let due =
            it.lagging.map(|since| again.max(since.max(self.liveness.listens_since()) + patience));
        self.has_come(now, id.slot.job, due)
    }

    /// If it has not, the job is looked at then.
    fn has_come(&mut self, now: Now, job: JobId, due: Option<Moment>) -> bool {
        if let Some(due) = due.filter(|due| *due > now.moment) {
            self.look_again(job, due);
        }
        due.is_some_and(|due| due <= now.moment)
    }

    pub(super) fn better_claim(&self, it: &Allocation) -> Option<ClaimRank> {
        let own = it.claim.rank(self.me);
        let claims = self.state.claims(&it.id.slot).filter(|(node, _)| !self.is_lost(node));
        let claims = claims.filter(|(node, claim)| **node != self.me || claim.rank(self.me) > own);
        // What its node lost has nothing that would be worth keeping, but for its files.
        let is_gone = it.phase == Phase::Stranded && !self.stays_for_files(it);
        let is_better = |rank: &ClaimRank| self.outranks(rank, &own) || (is_gone && *rank > own);
        let better = claims.map(|(node, claim)| claim.rank(*node)).filter(is_better);
        better.reduce(|best, next| if self.outranks(&next, &best) { next } else { best })
    }

    /// Whether a copy has files here for whose sake it is to outlast whatever replaced it.
    fn stays_for_files(&self, it: &Allocation) -> bool {
        let stays =
            |spec: &JobSpec| spec.heal == Some(Heal::Original) && spec.kind == JobKind::Service;
        self.state.spec(&it.generation.spec).is_some_and(stays)
            && self.keeps(&it.id.slot, &it.generation)
    }

    /// Whether of two claims for a slot the one stays. Of one generation that is for its spec to say,
    /// and who does not know that yet says no.
    pub(super) fn outranks(&self, one: &ClaimRank, other: &ClaimRank) -> bool {
        if one.generation != other.generation {
            return one > other;
        }
        self.state.spec(&one.generation.spec).is_some_and(|spec| {
            match spec.heal.unwrap_or_default() {
                Heal::Replacement => one > other,
                Heal::Original => one < other,
            }
        })
    }

    fn outranked(
        &mut self,
        now: Now,
        dice: &mut dyn Dice,
        id: &AllocationId,
        better: ClaimRank,
        out: &mut Vec<Effect>,
    ) {
        let me = self.me;
        let is_planned =
            |it: &Allocation| it.generation < better.generation && self.serves_on(&it.claim);
        let is_planned = self.allocations.get(id).is_some_and(is_planned);
        let Some(it) = self.allocations.get_mut(id) else { return };
        // An earlier claim may be one whose end is not known here yet.
        if better > it.claim.rank(me) && (better.node == me || !it.has_task()) {
            // An older claim of this node, or nothing runs: there is nothing to keep up.
            return self.stop(now, id, Cause::Superseded, out);
        }
        let asked =
            it.probe.is_some_and(|(_, rank, at)| rank == better && at + PROBE_EVERY > now.moment);
        if asked {
            return;
        }
        if it.probe.is_none() && !is_planned {
            let (slot, lesser) = (id.slot.clone(), me);
            out.push(Effect::Tell(What::ClaimedTwice { slot, better: better.node, lesser }));
        }
        let nonce = dice.roll();
        it.probe = Some((nonce, better, now.moment));
        let message = Message::Probe { slot: id.slot.clone(), rank: better, nonce };
        out.push(Effect::Send { to: better.node, message });
    }

    pub(super) fn probed(
        &mut self,
        from: NodeId,
        slot: SlotId,
        rank: ClaimRank,
        nonce: u64,
        out: &mut Vec<Effect>,
    ) {
        let me = self.me;
        let runs = self.of_slot(&slot).any(|it| {
            let is_good =
                matches!(it.phase, Phase::Running(_)) && it.trial.is_none() && it.over.is_none();
            // What serves is given up for nothing less.
            let is_awaited = self.state.claims(&slot).any(|(node, other)| {
                let is_older = other.generation < it.generation && self.serves_on(other);
                let is_alike = other.generation == it.generation && self.is_service(&it.generation);
                *node == from && (is_older || (is_alike && other.is_ready()))
            });
            let is_good = is_good && (it.claim.is_ready() || !is_awaited);
            // One that is outranked may have been told to stop, by an agent that crashed since.
            let stays = it.stop.is_none() && self.better_claim(it).is_none();
            it.claim.rank(me) == rank && stays && is_good
        });
        if runs {
            self.send(from, Message::Ready { slot, rank, nonce }, out);
        }
    }

    pub(super) fn winner_ready(
        &mut self,
        now: Now,
        from: NodeId,
        slot: &SlotId,
        rank: ClaimRank,
        nonce: u64,
        out: &mut Vec<Effect>,
    ) {
        // A node that was itself away may find an answer that was true before it went.
        let asked = |it: &&Allocation| {
            it.probe.is_some_and(|(sent, better, at)| {
                sent == nonce && better == rank && at + READY_FOR > now.moment
            })
        };
        if rank.node != from {
            return;
        }
        let Some(id) = self.of_slot(slot).find(asked).map(|it| it.id.clone()) else { return };
        self.has_run_beside(now, slot, rank);
        self.stop(now, &id, Cause::Superseded, out);
    }

    /// Stops everything here; what is still wanted runs elsewhere.
    pub(super) fn drain(&mut self, now: Now, out: &mut Vec<Effect>) {
        self.draining = true;
        self.stop_all(now, out);
    }

    /// The same for a node that may take work again one day.
    pub(super) fn stop_all(&mut self, now: Now, out: &mut Vec<Effect>) {
        self.bidder.ledger.release_all();
        let all: Vec<_> = self.allocations.keys().cloned().collect();
        for id in all {
            self.stop(now, &id, Cause::Leaving, out);
        }
    }

    pub(super) fn stop(
        &mut self,
        now: Now,
        id: &AllocationId,
        cause: Cause,
        out: &mut Vec<Effect>,
    ) {
        let Some(it) = self.allocations.get_mut(id) else { return };
        match it.phase {
            Phase::Claiming(_) | Phase::Starting | Phase::Running(_) => {
                self.order_stop(id, cause, out);
            }
            Phase::Waiting(_) | Phase::Stranded | Phase::Leaseless | Phase::Gathering(_) => {
                it.stop = Some(cause);
                self.finish(now, id, TaskEnd::Stopped, out);
            }
        }
    }

    fn order_stop(&mut self, id: &AllocationId, cause: Cause, out: &mut Vec<Effect>) {
        let Some(it) = self.allocations.get_mut(id).filter(|it| it.stop.is_none()) else { return };
        it.stop = Some(cause);
        it.probe = None;
        // A start may take as long as its image takes to come: it is called off.
        if it.has_task() {
            let grace_ms = it.grace_ms();
            out.push(Effect::Stop { id: id.clone(), grace_ms });
        }
    }
}
