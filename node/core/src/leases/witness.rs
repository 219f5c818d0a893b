//! Copies that never run twice, and yet run elsewhere when their node is lost.
//!
//! ```text
//! claim on disk ─▶ most witnesses let it run ─▶ launch, with a time at which it is killed
//!                                                   └─ renewed ─▶ that time is moved
//! ```
//!
//! Whoever takes such a job names its first witnesses: members that any node finds in the same order,
//! whoever of them lives; how others follow is in `panels`. A claim alone starts nothing, so claims may be doubled: one waits, and
//! gives up once it sees that the other lives.
//!
//! Must never: launch such a copy without leave, or leave it running beyond it.

use std::collections::BTreeSet;

use gossip_core::id::NodeId;
use gossip_core::lease::{Refusal, WITNESSES_MAX, WITNESSES_MIN};
use gossip_core::moment::Moment;
use gossip_core::slot::{ClaimRank, Epoch, SlotId};

use super::Leases;
use super::lease::LEASE_FOR;
use crate::cluster::Cluster;
use crate::effect::Now;
use crate::policy::job_status;

impl Leases {
    /// Who said that it will be back soon has lost its leases by now, and its copies with them.
    pub(super) fn look_who_is_away(&mut self, cluster: &Cluster, now: Now) -> Vec<NodeId> {
        let away: BTreeSet<_> = cluster.liveness().away(LEASE_FOR, now.moment).collect();
        let new: Vec<_> = away.difference(&self.away).copied().collect();
        self.away = away;
        new
    }

    /// Whether what a node claims by a lease is not to be counted on.
    pub(crate) fn has_lost_leases(&self, cluster: &Cluster, node: &NodeId) -> bool {
        cluster.is_lost(node) || self.away.contains(node)
    }

    pub(crate) fn lets_run(
        &mut self,
        cluster: &Cluster,
        now: Moment,
        from: NodeId,
        (slot, epoch): (&SlotId, Epoch),
        holds: bool,
    ) -> Result<(), Refusal> {
        let mut claims = cluster.state().claims(slot);
        // It is on this disk then, and every later holder gets a greater token.
        if cluster.twin().is_some() || !claims.any(|(node, it)| *node == from && it.epoch == epoch)
        {
            return Err(Refusal::Unknown);
        }
        // Votes on a job that was stopped are forgotten.
        if !holds && job_status::is_stopped_for_good(cluster, &slot.job) {
            return Err(Refusal::Unknown);
        }
        let token = epoch.fencing_token();
        let mut others = cluster.state().epochs(slot).filter(|other| *other != epoch);
        if !holds && others.any(|other| other.fencing_token() >= token) {
            return Err(Refusal::Outranked);
        }
        let seated = self.panels.later(cluster.state(), &slot.job).map(|(_, since)| *since);
        self.witness.ask(now, from, (slot, epoch), (holds, seated))
    }

    /// Whether another node is there, and claims a slot.
    pub(crate) fn lives_with(&self, cluster: &Cluster, node: &NodeId, slot: &SlotId) -> bool {
        let claims = |(other, _): (&NodeId, _)| other == node;
        *node != cluster.me()
            && !self.has_lost_leases(cluster, node)
            && cluster.state().claims(slot).any(claims)
    }

    /// The best claim of another node that is there: what is leased is not called for then, whatever
    /// the caller thinks of that node.
    pub(crate) fn claimed_elsewhere(&self, cluster: &Cluster, slot: &SlotId) -> Option<ClaimRank> {
        let others =
            cluster.state().claims(slot).filter(|(node, _)| self.lives_with(cluster, node, slot));
        others.map(|(node, claim)| claim.rank(*node)).max()
    }

    /// Releases a lease at the request of its holder.
    pub(crate) fn release(&mut self, from: &NodeId, slot: &SlotId, epoch: Epoch) {
        self.witness.end(from, slot, epoch);
    }
}

/// How many witnesses a job is to have among so many members: never an even number.
pub(crate) fn seats(members: usize) -> usize {
    if members < WITNESSES_MAX { WITNESSES_MIN } else { WITNESSES_MAX }
}
