//! For how long two copies of one slot ran, which a cut in the network may bring about.
//!
//! Whoever has the lesser claim counts, so a sum over all nodes has each such time once. It begins
//! when the better claim's log says that it runs, by a clock that adverts let this node compare
//! with its own; however clocks are set while its agent lives, no more counts than its own task ran.
//! It is for people: nothing is decided by it.

use std::time::Duration;

use gossip_core::fact::{Claim, ClaimState, Update};
use gossip_core::id::NodeId;
use gossip_core::moment::{Moment, WallTime};
use gossip_core::slot::{ClaimRank, SlotId};

use super::Allocations;
use crate::cluster::Cluster;
use crate::effect::{Effect, Now};
use crate::event::What;
use crate::outbox::Outbox;
use crate::policy::replacement;
use crate::worker::allocation::{Allocation, Phase};
use crate::worker::ledger::AllocationId;

/// What was counted in this start.
#[derive(Debug)]
pub(super) struct Doubles {
    /// When that was: tasks that it found have their beginnings by the clock as it was set then.
    start: Now,
    ms: u64,
}

impl Doubles {
    pub(super) fn new(start: Now) -> Self {
        Self { start, ms: 0 }
    }

    /// One of the two has ended.
    pub(super) fn close(&mut self, it: &mut Allocation, me: NodeId, until: i64, out: &mut Outbox) {
        if let Some((better, since)) = it.doubled.take() {
            self.count(&it.id.slot, [me, better.node], (since, until), out);
        }
    }

    fn count(
        &mut self,
        slot: &SlotId,
        nodes: [NodeId; 2],
        (since, until): (i64, i64),
        out: &mut Outbox,
    ) {
        if since < until {
            let for_ms = until.abs_diff(since);
            self.ms = self.ms.saturating_add(for_ms);
            out.push(Effect::Tell(What::RanTwice { slot: slot.clone(), nodes, for_ms }));
        }
    }
}

impl Allocations {
    /// For how long tasks of this node ran beside a better claim's, as far as this start found that out.
    pub(crate) fn ran_twice(&self) -> Duration {
        Duration::from_millis(self.doubles.ms)
    }

    /// Another node's record, before it is merged.
    pub(crate) fn note_doubles(
        &mut self,
        cluster: &Cluster,
        now: Now,
        node: NodeId,
        update: &Update,
        out: &mut Outbox,
    ) {
        let (slot, rank, until) = match update {
            Update::Claim(claim) if claim.state == ClaimState::Running => {
                let (rank, since) =
                    (claim.rank(node), by_clock_of(cluster, &node, now, claim.since));
                self.runs_beside(cluster, &claim.slot, rank, since);
                return self.ended_beside(cluster, now, rank, claim, since, out);
            }
            Update::Claim(claim @ Claim { state: ClaimState::Waiting { .. }, .. }) => {
                (&claim.slot, claim.rank(node), claim.since)
            }
            Update::Outcome(outcome) => (&outcome.slot, outcome.rank(node), outcome.at),
            _ => return,
        };
        if self.of_slot(slot).next().is_none() {
            return;
        }
        self.has_run_beside(cluster, now, slot, rank);
        let until = by_clock_of(cluster, &node, now, until);
        if let Some((_, it)) = self.by_id.range_mut(AllocationId::first(slot)..).next()
            && it.doubled.is_some_and(|(better, _)| better == rank)
        {
            self.doubles.close(it, cluster.me(), until, out);
        }
    }

    /// A claim is seen to have run until now. That it began to may be old news: it is, where the
    /// original stays, or where an earlier start heard it.
    pub(super) fn has_run_beside(
        &mut self,
        cluster: &Cluster,
        now: Now,
        slot: &SlotId,
        rank: ClaimRank,
    ) {
        if let Some(since) = runs_since(cluster, slot, rank) {
            self.runs_beside(cluster, slot, rank, by_clock_of(cluster, &rank.node, now, since));
        }
    }

    fn runs_beside(&mut self, cluster: &Cluster, slot: &SlotId, rank: ClaimRank, since: i64) {
        let Some(own) = self.of_slot(slot).next().map(|it| it.claim.rank(cluster.me())) else {
            return;
        };
        // A successor that was to start first is no double.
        let is_planned = own.generation < rank.generation
            && cluster.state().spec(&rank.generation.spec).is_some_and(|it| it.update.starts_first);
        // Nor is the replacement that a drain has asked for.
        let is_planned = is_planned
            || (self.emptying.is_some_and(|emptying| signed(emptying.since) <= since)
                && super::drain::is_replacing(cluster, slot));
        if replacement::outranks(cluster, &rank, &own)
            && !is_planned
            && let Some((_, it)) = self.by_id.range_mut(AllocationId::first(slot)..).next()
            && let Phase::Running(launched) = it.phase
        {
            let found = moment_of(self.doubles.start, it.claim.since, 0);
            let own = if it.launched { signed(launched) } else { found };
            it.doubled.get_or_insert((rank, since.max(own)));
        }
    }

    /// A task of a batch may have come to its end here before the two heard of each other.
    fn ended_beside(
        &mut self,
        cluster: &Cluster,
        now: Now,
        rank: ClaimRank,
        Claim { slot, restarts, .. }: &Claim,
        since: i64,
        out: &mut Outbox,
    ) {
        let is_own = |own: &ClaimRank| {
            own.node == cluster.me()
                && own.generation == rank.generation
                && replacement::outranks(cluster, &rank, own)
        };
        let ended =
            cluster.state().outcomes(slot).find(|(own, it)| is_own(own) && it.end.is_final());
        let is_news = |_: &_| *restarts == 0 && runs_since(cluster, slot, rank).is_none();
        if let Some((_, outcome)) = ended.filter(is_news) {
            // When it began is not kept.
            let both = (since.max(signed(cluster.started())), moment_of(now, outcome.at, 0));
            self.doubles.count(slot, [cluster.me(), rank.node], both, out);
        }
    }
}

fn runs_since(cluster: &Cluster, slot: &SlotId, rank: ClaimRank) -> Option<WallTime> {
    let (_, claim) = cluster.state().claims(slot).find(|(node, it)| it.rank(**node) == rank)?;
    (claim.state == ClaimState::Running).then_some(claim.since)
}

fn by_clock_of(cluster: &Cluster, node: &NodeId, now: Now, at: WallTime) -> i64 {
    moment_of(now, at, cluster.clocks().get(node).map_or(0, |(ahead, _)| *ahead))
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
