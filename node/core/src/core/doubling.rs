//! Doubling: for how long two copies of one slot ran, which a cut in the network may bring about.
//!
//! Whoever has the lesser claim counts, so a sum over all nodes has each such time once. It begins
//! when the better claim's log says that it runs, by a clock that adverts let this node compare
//! with its own; however clocks are set, no more counts than its own task ran, agent or no agent.
//! It is for people: nothing is decided by it.

use std::time::Duration;

use gossip_core::fact::{Claim, ClaimState, Update};
use gossip_core::id::NodeId;
use gossip_core::moment::{Moment, WallTime};
use gossip_core::slot::{ClaimRank, SlotId};

use super::Core;
use crate::allocation::{Allocation, Phase};
use crate::effect::{Effect, Now};
use crate::event::What;
use crate::ledger::AllocationId;

/// What was counted in this start.
#[derive(Debug, Default)]
pub(super) struct Doubles {
    ms: u64,
}

/// When a clock showed that, which is so many milliseconds `ahead` of this node's: as a moment, which
/// may be before the first one of this start.
fn moment_of(now: Now, at: WallTime, ahead: i64) -> i64 {
    signed(now.moment)
        .saturating_sub_unsigned(now.wall.0.saturating_add_signed(ahead).saturating_sub(at.0))
}

pub(super) fn signed(at: Moment) -> i64 {
    at.0.cast_signed()
}

impl Doubles {
    /// One of the two has ended.
    pub(super) fn close(
        &mut self,
        it: &mut Allocation,
        me: NodeId,
        until: i64,
        out: &mut Vec<Effect>,
    ) {
        if let Some((better, since)) = it.doubled.take() {
            self.count(&it.id.slot, [me, better.node], (since, until), out);
        }
    }

    fn count(
        &mut self,
        slot: &SlotId,
        nodes: [NodeId; 2],
        (since, until): (i64, i64),
        out: &mut Vec<Effect>,
    ) {
        if since < until {
            let for_ms = until.abs_diff(since);
            self.ms = self.ms.saturating_add(for_ms);
            out.push(Effect::Tell(What::RanTwice { slot: slot.clone(), nodes, for_ms }));
        }
    }
}

impl Core {
    /// For how long tasks of this node ran beside a better claim's, as far as this start found that out.
    pub fn ran_twice(&self) -> Duration {
        Duration::from_millis(self.doubles.ms)
    }

    /// Another node's record, before it is merged.
    pub(super) fn note_doubles(
        &mut self,
        now: Now,
        node: NodeId,
        update: &Update,
        out: &mut Vec<Effect>,
    ) {
        let ahead = self.clocks.get(&node).map_or(0, |(ahead, _)| *ahead);
        let here = |at| moment_of(now, at, ahead);
        let (slot, rank, until) = match update {
            Update::Claim(claim) if claim.state == ClaimState::Running => {
                return self.other_runs(now, claim.rank(node), claim, here(claim.since), out);
            }
            Update::Claim(claim @ Claim { state: ClaimState::Waiting { .. }, .. }) => {
                (&claim.slot, claim.rank(node), claim.since)
            }
            Update::Outcome(outcome) => (&outcome.slot, outcome.rank(node), outcome.at),
            _ => return,
        };
        let own = self.allocations.range_mut(AllocationId::first(slot)..).next();
        if let Some((id, it)) = own
            && id.slot == *slot
            && it.doubled.is_some_and(|(better, _)| better == rank)
        {
            self.doubles.close(it, self.me, here(until), out);
        }
    }

    fn other_runs(
        &mut self,
        now: Now,
        rank: ClaimRank,
        claim: &Claim,
        since: i64,
        out: &mut Vec<Effect>,
    ) {
        let (me, slot) = (self.me, &claim.slot);
        let is_news = !self
            .state
            .claims(slot)
            .any(|(node, it)| it.rank(*node) == rank && it.state == claim.state);
        let starts_first =
            self.state.spec(&rank.generation.spec).is_some_and(|it| it.update.starts_first);
        // A successor that was to start first is no double.
        let is_doubled = |own: ClaimRank| {
            self.outranks(&rank, &own) && !(starts_first && own.generation < rank.generation)
        };
        let is_doubled = self.of_slot(slot).next().is_some_and(|it| is_doubled(it.claim.rank(me)));
        if let Some((_, it)) = self.allocations.range_mut(AllocationId::first(slot)..).next()
            && let Phase::Running(own) = it.phase
            && is_doubled
        {
            let own = if it.launched { signed(own) } else { moment_of(now, it.claim.since, 0) };
            it.doubled.get_or_insert((rank, since.max(own)));
        }
        // A task of a batch may have come to its end here before the two heard of each other.
        let is_own = |own: &ClaimRank| {
            own.node == me && own.generation == rank.generation && self.outranks(&rank, own)
        };
        let ended = self.state.outcomes(slot).find(|(own, it)| is_own(own) && it.end.is_final());
        if let Some((_, outcome)) = ended.filter(|_| is_news && claim.restarts == 0) {
            // When it began is not kept.
            let since = since.max(signed(self.started));
            self.doubles.count(slot, [me, rank.node], (since, moment_of(now, outcome.at, 0)), out);
        }
    }
}
