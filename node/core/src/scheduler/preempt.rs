//! A job that no node has room for finds out where the least would have to go.
//!
//! ```text
//! all are full ─▶ who would lose the least by it? ─▶ `MakeWay` ─▶ it stops that, and keeps the room
//!      ▲                                                                        │
//!      └── in vain: the next one is asked         the next tender finds it ◀────┘
//! ```
//!
//! Room is made first and then given away as any other, so there is one way to come by a claim, and
//! whoever dies in between costs a moment of idle room. What goes on the other side is in
//! `reservations`.
//!
//! Must never: have something stopped where the job cannot run, or while there is room elsewhere.

use std::collections::{BTreeMap, BTreeSet};

use gossip_core::fact::ClaimState;
use gossip_core::id::{JobId, NodeId};
use gossip_core::market::{Call, Message};
use gossip_core::moment::WallTime;
use gossip_core::resources::Resources;
use gossip_core::slot::SlotId;
use gossip_core::spec::{GroupSpec, JobSpec};

use super::{Scheduler, SchedulerContext};
use crate::cluster::Cluster;
use crate::effect::Now;
use crate::outbox::Outbox;
use crate::policy::preemption::{Crowd, Lesser, Offer};
use crate::policy::{feasibility, job_status, priority};

/// For so long after a node gave a task back it is not room that the next one lacks.
const GIVEN_BACK_FOR_MS: u64 = 60_000;

/// What a node looks like from afar.
#[derive(Default)]
struct There {
    used: Resources,
    lesser: Vec<Lesser<()>>,
    copies: usize,
}

impl Scheduler {
    /// Nobody took these slots, and `full` for want of room: those that would lose the least by it
    /// are asked to make some.
    pub(super) fn seek_way(
        &mut self,
        cx: SchedulerContext<'_>,
        now: Now,
        call: &Call,
        full: &BTreeSet<NodeId>,
        out: &mut Outbox,
    ) {
        let Some(drive) = self.drives.get(&call.job) else { return };
        let is_asked = drive.seek.waits(now.moment, |asked| has_some_that_goes(cx.cluster, asked));
        if is_asked || cx.leases.lacks_witnesses(cx.cluster, &call.job).is_some() {
            return;
        }
        let Some((_, spec)) = cx.cluster.state().spec_of(&call.job) else { return };
        let Some(group) = spec.group(&call.group) else { return };
        let (indices, gang) =
            (may_start(cx.cluster, now, call), job_status::gathers(cx.cluster, &call.job, spec));
        if indices.is_empty() || (gang && indices.len() < call.indices.len()) {
            return;
        }
        let offers = offers(cx.cluster, full, &call.job, (spec, group), indices.len());
        let Some(drive) = self.drives.get_mut(&call.job) else { return };
        let asked = drive.seek.choose(now.moment, offers, indices.len(), gang);
        let mut left = indices.into_iter();
        for (node, count) in asked {
            let call = Call { indices: left.by_ref().take(count).collect(), ..call.clone() };
            out.send(node, Message::MakeWay(call));
        }
    }
}

/// Those that lack room, and nothing else: what a node took and could not start has more
/// against it.
fn may_start(cluster: &Cluster, now: Now, call: &Call) -> Vec<u32> {
    let is_late = |at: WallTime| now.wall.0.saturating_sub(at.0) > GIVEN_BACK_FOR_MS;
    let may_start = |index: &u32| {
        let slot = SlotId { job: call.job, group: call.group.clone(), index: *index };
        !cluster.state().outcomes(&slot).any(|(rank, it)| {
            it.end.is_unstarted() && rank.generation == call.generation && !is_late(it.at)
        })
    };
    call.indices.iter().filter(may_start).collect()
}

/// Whether a task on one of these nodes was told to make way, and has not ended.
fn has_some_that_goes(cluster: &Cluster, nodes: &BTreeSet<NodeId>) -> bool {
    cluster.state().all_claims().any(|(node, claim)| {
        claim.state == ClaimState::Stopping
            && nodes.contains(node)
            && !cluster.is_claim_lost(node, claim)
    })
}

/// What each of these nodes would lose by one more copy, by one more after that, and so on, by
/// what all claim. Nothing where nobody would go anywhere.
fn offers(
    cluster: &Cluster,
    full: &BTreeSet<NodeId>,
    job: &JobId,
    (spec, group): (&JobSpec, &GroupSpec),
    most: usize,
) -> Vec<Offer> {
    let claims = || cluster.state().all_claims().filter(|(node, _)| full.contains(node));
    // Mostly there is none, and many claims.
    if !claims().any(|(_, claim)| priority::gives_way(cluster, claim, spec, group).is_some()) {
        return Vec::new();
    }
    let mut nodes: BTreeMap<NodeId, There> =
        full.iter().map(|node| (*node, There::default())).collect();
    for (node, claim) in claims() {
        let own = cluster.state().spec(&claim.generation.spec);
        let Some(its) = own.and_then(|spec| spec.group(&claim.slot.group)) else { continue };
        let gpus = u64::try_from(claim.gpus.len()).unwrap_or(u64::MAX);
        let takes = Resources { gpus, ..its.ask() };
        let there = nodes.entry(*node).or_default();
        there.used = there.used.saturating_add(&takes);
        there.copies += usize::from(claim.slot.job == *job);
        if let Some(priority) = priority::gives_way(cluster, claim, spec, group) {
            there.lesser.push(Lesser { it: (), priority, since: claim.since, takes });
        }
    }
    let (ask, bound) = (group.ask(), spec.most_per_node(group));
    let mut offers = Vec::new();
    for (node, there) in nodes {
        let Some(card) = cluster.state().node(&node) else { continue };
        let mut crowd = Crowd::new(card.capacity.saturating_sub(&there.used), there.lesser);
        let left = bound.map_or(most, |bound| bound.saturating_sub(there.copies).min(most));
        let borne = feasibility::bound_on(cluster, &node, (spec, group), None).unwrap_or(u64::MAX);
        for (nth, _) in (0..left).zip(0..borne) {
            let Some(going) = crowd.make_way(&ask) else { break };
            let dearest = going.iter().map(|it| it.priority).max();
            offers.push(Offer { dearest, going: going.len(), nth, node });
        }
    }
    offers
}
