//! Claims a [surge replica](crate::policy::surge) on this node, without an auction.

use gossip_core::slot::Epoch;

use super::direct::claim_here;
use super::{Allocations, AllocationsContext};
use crate::effect::{Dice, Now};
use crate::outbox::Outbox;
use crate::policy::rollout::Roll;
use crate::policy::{feasibility, surge};
use crate::worker::ledger::AllocationId;

impl Allocations {
    /// `old` is a replica of an older generation.
    pub(super) fn start_surge(
        &mut self,
        cx: &mut AllocationsContext<'_>,
        (now, dice): (Now, &mut dyn Dice),
        old: &AllocationId,
        roll: &Roll,
        out: &mut Outbox,
    ) {
        let (cluster, job) = (cx.cluster, old.slot.job);
        let Some(slot) = surge::slot_for(cluster.state(), &old.slot) else { return };
        let Some((generation, spec)) = cluster.state().spec_of(&job) else { return };
        let Some(group) = spec.group(&slot.group) else { return };
        let Some(it) = self.by_id.get(old).filter(|it| it.stop.is_none()) else { return };
        // Nothing marks the job when capacity is freed, or when another node becomes unable to run it.
        if it.generation < roll.generation(&old.slot) {
            out.look_again(job, now.moment + feasibility::LOOK_EVERY);
        }
        let bidder = cx.bidding.bidder();
        if !surge::is_due(cx.view(self), &it.claim, roll)
            || self.is_claimed(cluster, &slot, None, |node| !cluster.is_lost(node))
            || self.of_slot(&slot).next().is_some()
            || !bidder.ledger.free().fits(&group.ask())
            || bidder.bound(spec, &job, group).is_some_and(|(most, _)| most == 0)
            || cx.bidding.away(now.moment, &job, &slot.group, &generation).is_some()
        {
            return;
        }
        let epoch =
            Epoch { counter: cluster.state().epoch_counter(&slot) + 1, tender: dice.roll() };
        let id = AllocationId { slot, epoch };
        let Some(claim) = claim_here(cx, now, &id, generation, (spec, group)) else { return };
        let won = vec![(id, claim, group.tasks.first().cloned())];
        self.claim_all(cluster, generation, Vec::new(), (won, spec), out);
    }
}
