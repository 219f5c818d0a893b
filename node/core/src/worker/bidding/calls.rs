//! What this node says to a call. That is two things: which of its slots it has, and
//! how many more it would take.
//!
//! Must never keep the first back for want of the second: nobody else should be given those.

use std::collections::BTreeSet;

use gossip_core::fact::TaskEnd;
use gossip_core::id::{ContentHash, NodeId};
use gossip_core::market::{Answer, Call, Decline, Message};
use gossip_core::slot::{ClaimRank, SlotId};
use gossip_core::spec::{GroupSpec, JobKind, JobSpec};

use super::{Bidding, BiddingContext, Called};
use crate::cluster::Cluster;
use crate::effect::Now;
use crate::outbox::Outbox;
use crate::policy::{
    affinity, eligibility, job_status, network, placer, priority, quota, sizing, volumes,
};
use crate::view::View;
use crate::worker::allocations::drain;

/// What is known here of the slots of a call.
#[derive(Debug, Default)]
pub(super) struct Had {
    held: Vec<(u32, ClaimRank)>,
    /// Their last copy ends here: anybody else may have them.
    stopping: BTreeSet<u32>,
}

/// What a volume adds to a price where nobody writes to it; twice that where it is not at all. It
/// outweighs hundreds of copies on one node.
const VOLUME_PRICE: u64 = 1_000_000;

/// What a bidder adds where it had to fetch the image of a slot that another copy just left
/// for it: more than everything else together, so that it wins only if nobody has the image.
const UNFETCHED_PRICE: u64 = 1_000_000_000;

impl Bidding {
    /// Holds room for what it bids.
    pub(super) fn answer_call(
        &mut self,
        cx: BiddingContext<'_>,
        now: Now,
        from: NodeId,
        mut call: Call,
        spec: Result<JobSpec, String>,
        had: Had,
    ) -> Answer {
        match self.narrow(cx.view(self), now, from, &mut call, spec, &had) {
            Ok((spec, size)) => {
                if let Some(size) = size {
                    self.memory.expect(now.moment, call.epoch, size);
                }
                self.bid(cx, now, from, call, spec, had.held)
            }
            Err(why) => {
                Answer { epoch: call.epoch, prices: vec![], decline: Some(why), held: had.held }
            }
        }
    }

    /// Leaves in a call what this node may take if its ledger has room, or says why that is nothing.
    /// Also returns the measured size of replacements.
    fn narrow(
        &self,
        view: View<'_>,
        now: Now,
        from: NodeId,
        call: &mut Call,
        spec: Result<JobSpec, String>,
        Had { held, stopping }: &Had,
    ) -> Result<(JobSpec, Option<u64>), Decline> {
        let not_bidding = |reason: &str| Err(Decline::NotBidding { reason: reason.to_owned() });
        if placer::waits_for_lost(view.cluster, &call.job)
            && placer::placer(view.cluster, &call.job) != Some(from)
        {
            return not_bidding("only another node can schedule this job");
        }
        if let Some(reason) = view.cluster.declines_all() {
            return not_bidding(reason);
        }
        if let Some(away) = self.away(now.moment, &call.job, &call.group, &call.generation) {
            return Err(away);
        }
        let spec = spec.map_err(|reason| Decline::Unfit { reason })?;
        if spec.groups.iter().flat_map(|it| &it.tasks).any(|it| it.framework.is_some()) {
            return Err(Decline::Unfit {
                reason: "only its framework can launch this task".to_owned(),
            });
        }
        if view.allocations.runs_duplicate(view.cluster, call.job, &spec) {
            return not_bidding("another job runs this service or pod here");
        }
        if stopping.len() + held.len() >= call.indices.len() {
            return not_bidding("the previous replica has not stopped yet");
        }
        if !stopping.is_empty() {
            call.indices.retain(|index| !stopping.contains(index));
        }
        if let Some(reason) = first_slot(call)
            .and_then(|slot| affinity::obstacle(view, &view.cluster.me(), &spec, &slot))
        {
            return not_bidding(&reason);
        }
        if let Some(why) =
            spec.group(&call.group).and_then(|group| eligibility::drill_refusal(view, group))
        {
            return Err(why);
        }
        let group = spec.group(&call.group).filter(|group| {
            volumes::has_volumes(&spec)
                || spec.is_tied_by_paths(group)
                || spec.live_paths().next().is_some()
        });
        let indices = call.indices.iter().filter(|index| held.iter().all(|(it, _)| it != index));
        if let Some(why) =
            group.and_then(|it| volumes::refusal(view.cluster, call.job, (&spec, it), indices))
        {
            return Err(why);
        }
        if let Some(over) =
            network::keep_joined(view, call, &spec).or_else(|| quota::heed_quota(view, call, &spec))
        {
            return Err(over);
        }
        match self.fits_beside_kept(view, now.moment, call, &spec) {
            Some(0) => {
                return not_bidding(
                    "capacity is reserved for a replacement or a higher-priority job",
                );
            }
            most => call.indices.truncate(most.unwrap_or(usize::MAX)),
        }
        let size = sizing::narrow(view, call, &spec, held)?;
        Ok((spec, size))
    }

    fn bid(
        &mut self,
        cx: BiddingContext<'_>,
        now: Now,
        from: NodeId,
        call: Call,
        spec: JobSpec,
        held: Vec<(u32, ClaimRank)>,
    ) -> Answer {
        let late = self.price_of_fetching_late(cx.cluster, &call, &spec)
            + sizing::surcharge(cx.view(self), spec.group(&call.group))
            + reboot_price(cx.cluster, &spec, &call)
            + first_slot(&call).map_or(0, |slot| affinity::price(cx.view(self), &spec, &slot));
        let mut answer = self.bidder.answer(now.moment, from, &call, &spec, held);
        answer.prices.iter_mut().for_each(|price| *price = price.saturating_add(late));
        self.price_volumes(cx.view(self), &call, &spec, &mut answer.prices);
        // What was called lives as long as the hold that backs the bid.
        let ledger = &self.bidder.ledger;
        self.called.retain(|epoch, _| ledger.held(epoch).is_some());
        if ledger.held(&call.epoch).is_some() {
            let blob = if cx.cluster.state().spec(&call.generation.spec).is_none() {
                call.spec
            } else {
                vec![]
            };
            self.called.insert(call.epoch, Called { generation: call.generation, spec, blob });
        }
        answer
    }

    /// Adds to this node's prices what it lacks of a group's volumes. Of a service only one copy is
    /// better off for them: the others are to be elsewhere.
    pub(crate) fn price_volumes(
        &self,
        view: View<'_>,
        call: &Call,
        spec: &JobSpec,
        prices: &mut [u64],
    ) {
        for (name, _) in spec.group(&call.group).into_iter().flat_map(GroupSpec::volumes) {
            let is_written = view
                .allocations
                .all()
                .values()
                .any(|it| volumes::written_by(view.cluster, it).any(|it| it == name));
            let lack = if is_written {
                0
            } else {
                2 - u64::from(self.bidder.stock.volumes.contains(name))
            };
            let copies = self.bidder.ledger.copies(&call.job, &call.group);
            for (nth, price) in (copies..).zip(prices.iter_mut()) {
                let lack = if spec.kind == JobKind::Service && nth > 0 { 2 } else { lack };
                *price = price.saturating_add(lack * VOLUME_PRICE);
            }
        }
    }

    /// What is added to the price of slots whose older copies made way for this call.
    fn price_of_fetching_late(&self, cluster: &Cluster, call: &Call, spec: &JobSpec) -> u64 {
        let makes_way = |index| {
            let slot = SlotId { job: call.job, group: call.group.clone(), index };
            let last = cluster.state().outcomes(&slot).filter(|(_, it)| it.end.has_run()).last();
            last.is_some_and(|(rank, _)| rank.generation < call.generation)
        };
        let lacks = spec.group(&call.group).is_some_and(|group| self.bidder.stock.lacks(group));
        let is_late = lacks && spec.kind == JobKind::Service && call.indices.iter().any(makes_way);
        if is_late { UNFETCHED_PRICE } else { 0 }
    }

    /// Sends a bid or a decline to the caller.
    pub(crate) fn reply_to_call(
        &mut self,
        cx: BiddingContext<'_>,
        now: Now,
        from: NodeId,
        call: &Call,
        out: &mut Outbox,
    ) {
        self.stop_drawing(&call.job);
        let spec = called_spec(cx.cluster, call);
        let priority =
            spec.as_ref().ok().map(|spec| priority::priority(cx.cluster, &call.job, spec));
        let had = had_of(cx.view(self), call, spec.as_ref().ok());
        let answer = self.answer_call(cx, now, from, call.clone(), spec, had);
        let is_full = matches!(answer.decline, Some(Decline::Full { .. }));
        self.draws.note(now.moment, call, priority.filter(|_| is_full));
        out.send(from, Message::Answer(answer));
    }
}

fn had_of(view: View<'_>, call: &Call, spec: Option<&JobSpec>) -> Had {
    let is_leased = job_status::is_leased(view.cluster, &call.job);
    // What ends here may run on for a while.
    let lingers = is_leased
        || placer::waits_for_lost(view.cluster, &call.job)
        || job_status::stops_first(view.cluster, &call.job);
    let indices: BTreeSet<_> = if is_leased {
        call.indices.iter().collect()
    } else {
        let own = view.allocations.all().keys().filter(|id| id.slot.job == call.job);
        let own = own.map(|id| id.slot.index).filter(|index| call.indices.contains(index));
        own.chain(view.cluster.state().ever_placed(call)).collect()
    };
    let mut had = Had::default();
    for index in indices {
        let slot = SlotId { job: call.job, group: call.group.clone(), index };
        let rank = match view.allocations.of_slot(&slot).last() {
            Some(it) if drain::is_replaced_first(view.cluster, &view.cluster.me(), &it.claim) => {
                None
            }
            Some(it) if it.stop.is_none() || lingers => Some(it.claim.rank(view.cluster.me())),
            Some(_) => {
                had.stopping.insert(index);
                None
            }
            None if is_leased => view.leases.claimed_elsewhere(view.cluster, &slot),
            None => spec.and_then(|spec| has_had(view.cluster, call, spec, &slot)),
        };
        had.held.extend(rank.map(|rank| (index, rank)));
    }
    had
}

/// The spec that a call names: the one known here, or the one it brings, if that is it.
pub(super) fn called_spec(cluster: &Cluster, call: &Call) -> Result<JobSpec, String> {
    if let Some(spec) = cluster.state().spec(&call.generation.spec) {
        return Ok(spec.clone());
    }
    if ContentHash::of(&call.spec) != call.generation.spec {
        return Err("the job spec does not match its hash".to_owned());
    }
    JobSpec::from_blob(&call.spec).map_err(|bad| bad.to_string())
}

/// What is known here of a batch's task that is over for good: a call may overtake that news.
fn has_had(cluster: &Cluster, call: &Call, spec: &JobSpec, slot: &SlotId) -> Option<ClaimRank> {
    if spec.kind != JobKind::Batch {
        return None;
    }
    let own = cluster.state().claims(slot).filter(|(node, _)| **node == cluster.me());
    let has_run =
        |end: &TaskEnd| end.is_final() || (spec.runs_once() && matches!(end, TaskEnd::Lost { .. }));
    let ended = cluster.state().outcomes(slot).filter(|(_, it)| has_run(&it.end));
    let mut all = ended.map(|(rank, _)| *rank).chain(own.map(|(me, it)| it.rank(*me)));
    all.find(|rank| rank.generation == call.generation)
}

fn first_slot(call: &Call) -> Option<SlotId> {
    Some(SlotId { job: call.job, group: call.group.clone(), index: call.indices.iter().next()? })
}

/// A sole replica should not move to a node whose turn to reboot is still to come. Several keep spreading.
fn reboot_price(cluster: &Cluster, spec: &JobSpec, call: &Call) -> u64 {
    let is_sole = spec.group(&call.group).is_some_and(|group| group.count == 1);
    if is_sole && gossip_core::reboot::is_due(cluster.state(), &cluster.me()) { 400_000 } else { 0 }
}
