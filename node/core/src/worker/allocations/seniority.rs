//! Lets an original that restarted in isolation yield to a replacement that has been ready longer.
//!
//! ```text
//! replacement ── ReadyFor, Probe ──▶ original      which leaves this probe unanswered
//! replacement ◀─ Probe ───────────── original
//! replacement ── Ready ────────────▶ original      which stops
//! ```
//!
//! Ranks do not change, so beside an older agent the original simply stays. The nodes compare
//! durations, because a host's wall clock often steps when its link returns.

use std::time::Duration;

use gossip_core::id::NodeId;
use gossip_core::market::Message;
use gossip_core::moment::Moment;
use gossip_core::slot::{ClaimRank, SlotId};

use super::stop::{READY_FOR, stays_for_files};
use super::{Allocations, drain};
use crate::cluster::Cluster;
use crate::effect::Dice;
use crate::outbox::Outbox;
use crate::policy::replacement;
use crate::worker::allocation::Allocation;

pub(super) fn note_launch(cluster: &Cluster, now: Moment, it: &mut Allocation) {
    let is_heard = |node: &NodeId| cluster.contact().is_current(node, now);
    it.isolated_restart = (it.has_run && !cluster.is_majority(is_heard)).then_some(now);
    it.ready_since = None;
}

pub(super) fn note_readiness(now: Moment, it: &mut Allocation) {
    it.ready_since = it.ready_since.or(Some(now)).filter(|_| it.claim.is_ready());
}

/// How long a replica has been ready, if it replaced the `better` claim and can take over from it.
pub(super) fn ready_for(
    cluster: &Cluster,
    now: Moment,
    it: &Allocation,
    better: ClaimRank,
) -> Option<Duration> {
    let me = cluster.me();
    let is_replacement = better.generation == it.generation && better < it.claim.rank(me);
    let stays = it.claim.is_ready() && !drain::is_to_leave(cluster, &me, &it.claim);
    it.ready_since.filter(|_| is_replacement && stays).map(|since| now.since(since))
}

/// Whether an original is waiting for its replacement to confirm that it is ready.
pub(super) fn is_yielding(now: Moment, it: &Allocation) -> bool {
    let asks_replacement = |(_, other, sent): (u64, ClaimRank, Moment)| {
        other.epoch > it.claim.epoch && sent + READY_FOR > now
    };
    it.isolated_restart.is_some() && it.probe.is_some_and(asks_replacement)
}

/// Clocks run at different rates, so a lead within 4% and 5 s is a tie.
fn is_clearly_longer(one: Duration, other: Duration) -> bool {
    one > other + (other / 25).min(Duration::from_secs(5))
}

impl Allocations {
    /// Probes the replacement if it has been ready for longer than the original has run.
    pub(crate) fn compare_seniority(
        &mut self,
        cluster: &Cluster,
        now: Moment,
        dice: &mut dyn Dice,
        (slot, other): (SlotId, ClaimRank),
        ready_for: Duration,
        out: &mut Outbox,
    ) {
        let yields = |it: &&mut Allocation| {
            it.id.slot == slot
                && it.isolated_restart.is_some_and(|at| is_clearly_longer(ready_for, now.since(at)))
                && it.stop.is_none()
                && it.generation == other.generation
                && cluster
                    .state()
                    .spec(&it.generation.spec)
                    .is_some_and(replacement::keeps_original)
                && !stays_for_files(cluster, it)
        };
        if let Some(it) = self.by_id.values_mut().find(yields).filter(|it| !is_yielding(now, it)) {
            let nonce = dice.roll();
            it.probe = Some((nonce, other, now));
            out.send(other.node, Message::Probe { slot, rank: other, nonce });
        }
    }
}
