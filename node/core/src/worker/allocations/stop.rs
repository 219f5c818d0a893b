//! Gives up what nobody wants, and what a better claim runs elsewhere.
//!
//! A claim that is outranked is given up only when the better claim's holder
//! itself says, to this node's fresh nonce, that it runs; nobody's silence
//! stops work. One that is ready goes only for one that is, too; and a better claim that does not
//! become ready is given up for it.

use std::collections::BTreeSet;
use std::time::Duration;

use gossip_core::fact::{Claim, Entry, PodTimes, Record, TaskEnd};
use gossip_core::id::{JobId, NodeId};
use gossip_core::market::Message;
use gossip_core::moment::Moment;
use gossip_core::slot::{ClaimRank, SlotId};
use gossip_core::spec::UID_LABEL;

use super::{Allocations, AllocationsContext, drain, recovery, seniority};
use crate::cluster::Cluster;
use crate::effect::{Dice, Effect, Now};
use crate::event::What;
use crate::outbox::Outbox;
use crate::policy::promise::{READY_BY, READY_WITH_FILES_BY};
use crate::policy::rollout::Roll;
use crate::policy::volumes::Withdrawal;
use crate::policy::{job_status, replacement, surge, volumes};
use crate::worker::allocation::{Allocation, Cause, Phase};
use crate::worker::ledger::AllocationId;

/// How long an answer to a probe is waited for before it is sent again.
pub(super) const PROBE_EVERY: Duration = Duration::from_millis(500);

/// How long a winner's word counts after it was asked for.
pub(super) const READY_FOR: Duration = Duration::from_secs(1);

/// What the log says of a node that was silent for longer may be over: it may be starting anew.
const HEARD_WITHIN: Duration = Duration::from_millis(1500);

/// Where a job was scaled on both sides of a cut, copies beyond the lower number go on for so long:
/// time for somebody to see it in `status`, and to settle it.
pub(crate) const SETTLE_AFTER: Duration = Duration::from_secs(24 * 3600);

impl Allocations {
    /// Own allocations of a job that nobody wants, or that are outranked.
    pub(crate) fn look_at_holdings(
        &mut self,
        cx: &mut AllocationsContext<'_>,
        now: Now,
        dice: &mut dyn Dice,
        job: &JobId,
        out: &mut Outbox,
    ) {
        let of_job = |it: &&Allocation| it.id.slot.job == *job && it.stop.is_none();
        let mine: Vec<_> = self.by_id.values().filter(of_job).map(|it| it.id.clone()).collect();
        let roll = if mine.is_empty() { None } else { replacement::roll(cx.cluster, job) };
        let unsettled: BTreeSet<_> = cx.cluster.state().unsettled(job).cloned().collect();
        for id in mine {
            let is_overdue = self.is_overdue(now, &id, unsettled.contains(&id.slot), out);
            let is_late = self.is_late(cx.cluster, now, &id, out);
            let Some(it) = self.by_id.get_mut(&id) else { continue };
            seniority::note_readiness(now.moment, it);
            if roll.as_ref().is_some_and(|roll| surge::is_needed(cx.cluster, &it.claim, roll)) {
                continue;
            }
            let withdrawal = volumes::withdrawal(cx.cluster, it);
            if is_overdue
                || is_not_meant(cx.cluster, it)
                || !cx.cluster.state().is_wanted(&id.slot, &it.generation)
            {
                self.stop(cx, now, &id, Cause::Unwanted, out);
            } else if withdrawal == Some(Withdrawal::Ended) {
                self.stop(cx, now, &id, Cause::VolumeWithdrawn, out);
            } else if withdrawal == Some(Withdrawal::Remounted) {
                self.restart_all_parts(cx, now, &id, out);
            } else if is_late {
                self.stop(cx, now, &id, Cause::Superseded, out);
            } else if let Some(better) = better_claim(cx.cluster, it) {
                let goes = |roll: &&Roll| {
                    roll.goes_first(&id.slot)
                        && it.generation < better.generation
                        && better.generation >= roll.generation(&id.slot)
                };
                match roll.as_ref().filter(goes) {
                    Some(_) => self.stop_in_turn(cx, now, &id, Cause::Superseded, out),
                    None => self.outranked(cx, now, dice, &id, better, out),
                }
            } else if let Some(it) = self.by_id.get_mut(&id) {
                it.probe = it.probe.filter(|_| seniority::is_yielding(now.moment, it));
                if let Some(roll) = roll.as_ref().filter(|roll| it.generation < roll.newest()) {
                    self.keep_up(cx.cluster, &id, roll.newest(), out);
                    self.make_way(cx, now, &id, roll, out);
                    self.start_surge(cx, (now, dice), &id, roll, out);
                }
            }
        }
    }

    /// Whether nobody settled in time what is to become of a copy.
    fn is_overdue(
        &mut self,
        now: Now,
        id: &AllocationId,
        is_unsettled: bool,
        out: &mut Outbox,
    ) -> bool {
        let Some(it) = self.by_id.get_mut(id) else { return false };
        it.unsettled = it.unsettled.or(Some(now.moment)).filter(|_| is_unsettled);
        let due = it.unsettled.map(|since| since + SETTLE_AFTER);
        has_come(now, id.slot.job, due, out)
    }

    /// Whether a service's copy has not been ready for too long, while another one of its version was,
    /// whose node has just been heard.
    fn is_late(
        &mut self,
        cluster: &Cluster,
        now: Now,
        id: &AllocationId,
        out: &mut Outbox,
    ) -> bool {
        let may_lag = |it: &&Allocation| {
            !it.claim.is_ready()
                && it.lease.is_none()
                && job_status::is_service(cluster, &it.generation)
        };
        let others = self.by_id.get(id).filter(may_lag).into_iter().flat_map(|it| {
            let claims = cluster.state().claims(&id.slot);
            claims.filter(|(node, other)| {
                other.generation == it.generation
                    && other.is_ready()
                    && !drain::is_replaced_first(cluster, node, other)
            })
        });
        let others = others.filter(|(node, _)| {
            **node != cluster.me() && !cluster.is_lost(node) && !cluster.has_failed_disk(node)
        });
        let silence = others.filter_map(|(node, _)| cluster.silence(node, now.moment)).min();
        let has_files =
            silence.is_some() && self.by_id.get(id).is_some_and(|it| stays_for_files(cluster, it));
        let patience = if has_files { READY_WITH_FILES_BY } else { READY_BY };
        let Some(it) = self.by_id.get_mut(id) else { return false };
        it.lagging = it.lagging.or(Some(now.moment)).filter(|_| silence.is_some());
        let again =
            if silence > Some(HEARD_WITHIN) { now.moment + PROBE_EVERY } else { now.moment };
        let due = it
            .lagging
            .map(|since| again.max(since.max(cluster.liveness().listens_since()) + patience));
        has_come(now, id.slot.job, due, out)
    }

    fn outranked(
        &mut self,
        cx: &mut AllocationsContext<'_>,
        now: Now,
        dice: &mut dyn Dice,
        id: &AllocationId,
        better: ClaimRank,
        out: &mut Outbox,
    ) {
        let me = cx.cluster.me();
        let is_planned = |it: &Allocation| {
            (it.generation < better.generation && replacement::serves_on(cx.cluster, &it.claim))
                || drain::is_replaced_first(cx.cluster, &me, &it.claim)
        };
        let is_planned = self.by_id.get(id).is_some_and(is_planned);
        let Some(it) = self.by_id.get_mut(id) else { return };
        // An earlier claim may be one whose end is not known here yet.
        if recovery::doubts_successor(cx.cluster, now.moment, it, better) {
            // The probe keeps it from starting, until that node is heard or lost.
            it.phase = Phase::Stranded;
        } else if better > it.claim.rank(me) && (better.node == me || !it.has_task()) {
            // An older claim of this node, or nothing runs: there is nothing to keep up.
            return self.stop(cx, now, id, Cause::Superseded, out);
        }
        let asked =
            it.probe.is_some_and(|(_, rank, at)| rank == better && at + PROBE_EVERY > now.moment);
        if asked {
            return;
        }
        let is_doubled = it.has_task() || better < it.claim.rank(me);
        if it.probe.is_none() && !is_planned && is_doubled {
            let (slot, lesser) = (id.slot.clone(), me);
            out.push(Effect::Tell(What::ClaimedTwice { slot, better: better.node, lesser }));
        }
        if drain::is_to_leave(cx.cluster, &me, &it.claim) {
            // Otherwise this probe would pass for one of seniority, and outlast the drain.
            it.isolated_restart = None;
        }
        let nonce = dice.roll();
        it.probe = Some((nonce, better, now.moment));
        if let Some(ready_for) = seniority::ready_for(cx.cluster, now.moment, it, better) {
            let ms = ready_for.as_millis().try_into().unwrap_or(u64::MAX);
            let message = Message::ReadyFor { slot: id.slot.clone(), rank: it.claim.rank(me), ms };
            out.push(Effect::Send { to: better.node, message });
        }
        let message = Message::Probe { slot: id.slot.clone(), rank: better, nonce };
        out.push(Effect::Send { to: better.node, message });
    }

    pub(crate) fn probed(
        &mut self,
        cluster: &Cluster,
        now: Moment,
        from: NodeId,
        (slot, rank): (SlotId, ClaimRank),
        nonce: u64,
        out: &mut Outbox,
    ) {
        let me = cluster.me();
        // Its claim may not have arrived yet. Then it may be ready, and may outlast a drain.
        let prober = cluster.state().claims(&slot).find(|(node, _)| **node == from).map(|it| it.1);
        let runs = self.of_slot(&slot).any(|it| {
            let is_good =
                matches!(it.phase, Phase::Running(_)) && it.trial.is_none() && it.over.is_none();
            // What serves is given up for nothing less.
            let is_service = job_status::is_service(cluster, &it.generation);
            let is_awaited = prober.map_or(is_service, |other| {
                let is_older =
                    other.generation < it.generation && replacement::serves_on(cluster, other);
                is_older
                    || drain::is_replaced_first(cluster, &from, other)
                    || (other.generation == it.generation && is_service && other.is_ready())
            });
            let is_good = is_good && (it.claim.is_ready() || !is_awaited);
            let is_yielded_to = |better: ClaimRank| {
                better.node == from && seniority::ready_for(cluster, now, it, better).is_some()
            };
            // One that is outranked may have been told to stop, by an agent that crashed since.
            let stays = it.stop.is_none() && better_claim(cluster, it).is_none_or(is_yielded_to);
            let stays = stays && (prober.is_some() || !self.is_draining(cluster, it));
            let stays = stays && !seniority::is_yielding(now, it);
            it.claim.rank(me) == rank && stays && is_good
        });
        if runs && !cluster.has_failed_disk(&me) {
            // An answer to this node's own earlier probe must not stop both replicas.
            let own = self.by_id.values_mut().filter(|it| it.id.slot == slot);
            own.for_each(|it| it.probe = None);
            out.send(from, Message::Ready { slot, rank, nonce });
        }
    }

    pub(crate) fn winner_ready(
        &mut self,
        cx: &mut AllocationsContext<'_>,
        now: Now,
        from: NodeId,
        (slot, rank): (&SlotId, ClaimRank),
        nonce: u64,
        out: &mut Outbox,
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
        self.has_run_beside(cx.cluster, now, slot, rank);
        self.stop(cx, now, &id, Cause::Superseded, out);
    }

    /// The same for a node that may take work again one day.
    pub(crate) fn stop_all(&mut self, cx: &mut AllocationsContext<'_>, now: Now, out: &mut Outbox) {
        cx.bidding.release_holds();
        let all: Vec<_> = self.by_id.keys().cloned().collect();
        for id in all {
            self.stop(cx, now, &id, Cause::Leaving, out);
        }
    }

    pub(super) fn stop(
        &mut self,
        cx: &mut AllocationsContext<'_>,
        now: Now,
        id: &AllocationId,
        cause: Cause,
        out: &mut Outbox,
    ) {
        let Some(it) = self.by_id.get_mut(id) else { return };
        let is_pod = cx
            .cluster
            .state()
            .spec(&it.generation.spec)
            .is_some_and(|spec| spec.labels.contains_key(UID_LABEL));
        // The other containers of a pod may run while its first one waits for a restart.
        if is_pod && it.stop.is_none() && it.has_processes() {
            let created = it.claim.pod_times.as_ref().map_or(it.claim.since, |times| times.created);
            it.claim.pod_times = Some(PodTimes { created, terminating: Some(now.wall) }.into());
            out.append(vec![Entry::Fact(Record::Claim(it.claim.clone()))]);
        }
        match it.phase {
            Phase::Claiming(_) | Phase::Starting | Phase::Running(_) => {
                self.order_stop(id, cause, out);
            }
            Phase::Waiting(_) | Phase::Stranded | Phase::Leaseless | Phase::Gathering(_) => {
                it.stop = Some(cause);
                self.finish(cx, now, id, TaskEnd::Stopped, out);
            }
        }
    }

    fn order_stop(&mut self, id: &AllocationId, cause: Cause, out: &mut Outbox) {
        let Some(it) = self.by_id.get_mut(id).filter(|it| it.stop.is_none()) else { return };
        it.stop = Some(cause);
        it.probe = None;
        // A start may take as long as its image takes to come: it is called off.
        if it.has_task() && !it.is_hosted() {
            let grace_ms = it.grace_ms();
            out.push(Effect::Stop { id: id.clone(), grace_ms });
        }
    }
}

/// Whether a service is on each node that its constraints allow, and this one is none of them.
/// An update that allows none at all is taken for a slip.
fn is_not_meant(cluster: &Cluster, it: &Allocation) -> bool {
    let slot = &it.id.slot;
    let spec = cluster.state().spec_of(&slot.job).filter(|(_, it)| it.global);
    let Some(group) = spec.and_then(|(_, spec)| spec.group(&slot.group)) else { return false };
    let own = cluster.state().spec(&it.generation.spec).and_then(|spec| spec.group(&slot.group));
    !group.may_be_on(&cluster.me(), cluster.card())
        && (own.is_some_and(|own| !own.may_be_on(&cluster.me(), cluster.card()))
            || cluster.state().nodes().any(|(node, card)| group.may_be_on(node, card)))
}

/// If it has not, the job is looked at then.
fn has_come(now: Now, job: JobId, due: Option<Moment>, out: &mut Outbox) -> bool {
    if let Some(due) = due.filter(|due| *due > now.moment) {
        out.look_again(job, due);
    }
    due.is_some_and(|due| due <= now.moment)
}

pub(super) fn better_claim(cluster: &Cluster, it: &Allocation) -> Option<ClaimRank> {
    let own = it.claim.rank(cluster.me());
    let claims = cluster.state().claims(&it.id.slot).filter(|(node, claim)| {
        !cluster.is_claim_lost(node, claim) && !cluster.has_failed_disk(node)
    });
    let claims =
        claims.filter(|(node, claim)| **node != cluster.me() || claim.rank(cluster.me()) > own);
    // What its node lost has nothing that would be worth keeping, but for its files.
    let is_gone = it.phase == Phase::Stranded && !stays_for_files(cluster, it);
    let is_better = |other: &(NodeId, &Claim)| {
        wins(cluster, *other, (cluster.me(), &it.claim)) || (is_gone && other.1.rank(other.0) > own)
    };
    let better = claims.map(|(node, claim)| (*node, claim)).filter(is_better);
    let best = better.reduce(|best, next| if wins(cluster, next, best) { next } else { best });
    best.map(|(node, claim)| claim.rank(node))
}

/// Whether the first claim stays. Being the original is no advantage on a draining node.
fn wins(cluster: &Cluster, one: (NodeId, &Claim), other: (NodeId, &Claim)) -> bool {
    let primary = volumes::mirrors::primary(cluster, &one.1.slot).filter(|_| one.0 != other.0);
    if let Some(primary) = primary.filter(|node| [one.0, other.0].contains(node)) {
        return one.0 == primary;
    }
    let leaves = |(node, claim): (NodeId, &Claim)| drain::is_to_leave(cluster, &node, claim);
    if one.1.generation == other.1.generation
        && leaves(one) != leaves(other)
        && cluster.state().spec(&one.1.generation.spec).is_some_and(replacement::keeps_original)
    {
        return leaves(other);
    }
    replacement::outranks(cluster, &one.1.rank(one.0), &other.1.rank(other.0))
}

/// Whether a copy has files here for whose sake it is to outlast whatever replaced it.
pub(super) fn stays_for_files(cluster: &Cluster, it: &Allocation) -> bool {
    cluster.state().spec(&it.generation.spec).is_some_and(replacement::keeps_original)
        && volumes::keeps(cluster, &it.id.slot, &it.generation)
}
