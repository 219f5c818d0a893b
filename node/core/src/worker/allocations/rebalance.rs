//! Copies of a service that asks for it move from the node that has most to one that
//! has two fewer, as after a join.
//!
//! ```text
//! all copies are well, for a while ─▶ the fullest node stops one ─▶ it is tendered as ever, without that node
//! ```
//!
//! Each node sees for itself whether it is the fullest. Must never stop a copy while another is
//! missing, nor go on at the same pace with moves that come to nothing.

use std::collections::BTreeMap;
use std::time::Duration;

use gossip_core::id::{JobId, NodeId};
use gossip_core::intent::JobIntent;
use gossip_core::moment::Moment;
use gossip_core::slot::SlotId;
use gossip_core::spec::GroupSpec;

use super::{Allocations, AllocationsContext};
use crate::effect::Now;
use crate::outbox::Outbox;
use crate::policy::feasibility;
use crate::policy::rollout::does_the_same;
use crate::view::View;
use crate::worker::allocation::Cause;

/// For so long a move must have been due: a node that comes and goes is not moved to.
const STEADY_FOR: Duration = Duration::from_secs(5);

/// That doubles each time that nothing got more even, so often: to most of a day.
const DOUBLED_MAX: u32 = 14;

type Held = BTreeMap<NodeId, Vec<SlotId>>;

/// By job, of those that ask for it.
#[derive(Debug, Default)]
pub(super) struct Moves(BTreeMap<JobId, Move>);

#[derive(Debug, Default)]
struct Move {
    due_since: Option<Moment>,
    /// Until the last one is seen to have come to something: how uneven they were before it, as a
    /// sum of squares, and how many moves before it did not.
    last: Option<(usize, u32)>,
}

impl Allocations {
    pub(crate) fn look_at_balance(
        &mut self,
        cx: &mut AllocationsContext<'_>,
        now: Now,
        job: &JobId,
        out: &mut Outbox,
    ) {
        let wanted = cx
            .cluster
            .state()
            .spec_of(job)
            .filter(|_| cx.cluster.state().job(job).is_some_and(JobIntent::is_live));
        let groups = wanted.into_iter().flat_map(|(_, it)| &it.groups).filter(|it| it.rebalances);
        let groups: Vec<_> = groups.collect();
        if groups.is_empty() {
            self.moves.0.remove(job);
            return;
        }
        let spreads: Option<Vec<_>> =
            groups.iter().map(|it| self.spread_of(cx.view(self), job, it)).collect();
        let mut each = groups.iter().zip(spreads.iter().flatten());
        let spare = each.find_map(|(group, held)| spare_copy(cx.view(self), group, held));
        let uneven =
            spreads.iter().flatten().flat_map(Held::values).map(|it| it.len().pow(2)).sum();
        let it = self.moves.0.entry(*job).or_default();
        it.last.take_if(|(was, _)| spreads.is_some() && uneven < *was);
        it.due_since = it.due_since.or(Some(now.moment)).filter(|_| spare.is_some());
        let (Some(slot), Some(since)) = (spare, it.due_since) else {
            // Nothing marks it when a node joins, is back, or has room.
            return out.look_again(*job, now.moment + feasibility::LOOK_EVERY);
        };
        let in_vain = it.last.map_or(0, |(_, before)| before + 1);
        let due = since + STEADY_FOR * (1 << in_vain.min(DOUBLED_MAX));
        if now.moment < due {
            return out.look_again(*job, due.min(now.moment + feasibility::LOOK_EVERY));
        }
        *it = Move { due_since: None, last: Some((uneven, in_vain)) };
        let id = self.of_slot(&slot).next().map(|it| it.id.clone());
        id.iter().for_each(|id| self.stop(cx, now, id, Cause::Moved, out));
    }

    /// Where the copies of a group are, if each is there once, and well.
    fn spread_of(&self, view: View<'_>, job: &JobId, group: &GroupSpec) -> Option<Held> {
        let (mut held, (newest, _)) = (Held::new(), view.cluster.state().spec_of(job)?);
        for index in group.indices() {
            let slot = SlotId { job: *job, group: group.name.clone(), index };
            let mut claims = view
                .cluster
                .state()
                .claims(&slot)
                .filter(|(node, claim)| !view.cluster.is_claim_lost(node, claim));
            let (node, claim) = claims.next().filter(|_| claims.next().is_none())?;
            let is_new =
                does_the_same(view.cluster.state(), &group.name, &claim.generation, &newest);
            let stays = !view.scheduler.has_left_off(view.cluster, node)
                && self.of_slot(&slot).all(|it| it.stop.is_none());
            (claim.is_ready() && is_new && stays).then_some(())?;
            held.entry(*node).or_default().push(slot.clone());
        }
        Some(held)
    }
}

/// The copy that this node is to give up.
fn spare_copy(view: View<'_>, group: &GroupSpec, held: &Held) -> Option<SlotId> {
    let (fullest, own) = held.iter().max_by_key(|(_, slots)| slots.len())?;
    let slot = own.last().filter(|_| *fullest == view.cluster.me())?;
    let is_emptier = |node: &NodeId| held.get(node).map_or(0, Vec::len) + 2 <= own.len();
    let takes = |node: &NodeId| {
        !view.scheduler.has_left_off(view.cluster, node)
            && feasibility::would_take(view, node, slot, group)
    };
    let is_followed =
        view.cluster.state().joining(view.cluster.state().spec_of(&slot.job)?.1).next().is_some();
    let is_wanted =
        !is_followed && view.cluster.alive().iter().any(|it| is_emptier(it) && takes(it));
    is_wanted.then(|| slot.clone())
}
