//! Opens tenders, passes answers to them and records their results.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};

use gossip_core::id::{JobId, NodeId};
use gossip_core::market::Answer;
use gossip_core::slot::{COUNTER_MAX, Epoch, Generation, SlotId};
use gossip_core::spec::{GroupSpec, JobSpec};

use super::fast_path::Hurry;
use super::queue::Told;
use super::spread::Sharing;
use super::tender::{Closed, Heard, Lot, Step, Tender};
use super::{Scheduler, SchedulerContext, array_offers};
use crate::cluster::Cluster;
use crate::cluster::liveness::LOST_AFTER;
use crate::effect::{Dice, Effect, Now};
use crate::outbox::Outbox;
use crate::policy::{feasibility, job_status, network, once, placer, quota, sizing, volumes};
use crate::view::View;

use crate::policy::volumes::creation;

impl Scheduler {
    pub(super) fn open_tender(
        &mut self,
        cx: SchedulerContext<'_>,
        now: Now,
        dice: &mut dyn Dice,
        job: &JobId,
        open: Vec<(SlotId, Generation)>,
        out: &mut Outbox,
    ) {
        // A group that fits nowhere must not keep the others waiting: each has its turn. Nor
        // must a generation.
        let of = |(slot, generation): &(SlotId, Generation)| (slot.group.clone(), *generation);
        let groups: BTreeSet<_> = open.iter().map(of).collect();
        let last = self.drives.get(job).and_then(|drive| drive.called.clone());
        let after = last.and_then(|last| groups.range((Excluded(last), Unbounded)).next());
        let Some(called) = after.or(groups.first()).cloned() else { return };
        let lot = open.iter().filter(|it| of(it) == called).map(|(slot, _)| slot.index);
        let (group, generation) = called.clone();
        let Some(spec) = cx.cluster.state().spec(&generation.spec) else { return };
        let width = creation::call_width(cx.view(self), now, job, spec, &group);
        let mut lot = lot.take(width.min(array_offers::call_width(cx.cluster, spec))).collect();
        if let Some(group) =
            spec.group(&group).filter(|_| !job_status::gathers(cx.cluster, job, spec))
        {
            sizing::keep_smallest(cx.cluster, *job, group, &mut lot);
        }
        let indices = quota::within_quota(cx.view(self), job, spec, &group, lot);
        let slot = |index: &u32| SlotId { job: *job, group: group.clone(), index: *index };
        let lot: Vec<_> = indices.iter().map(slot).collect();
        if lot.is_empty() {
            // Not even one is called for: a bidder may not know yet of what others have.
            self.drives.entry(*job).or_default().called = Some(called);
            self.lines.ended(now.moment, job, Told::Declined);
            return out.look_again(*job, now.moment);
        }
        let home = |slot: &SlotId| {
            let partner = network::partner_home(cx.cluster, slot, &generation).flatten();
            let home = volumes::required_home(cx.cluster, slot)
                .or(partner)
                .or_else(|| volumes::home(cx.cluster, slot, &generation));
            Some((
                slot.index,
                home.or_else(|| feasibility::untried(cx.view(self), slot, &generation))?,
            ))
        };
        let homes = lot.iter().filter_map(home).collect();
        let homebound = lot.iter().filter(|slot| {
            // A replicated volume may have moved since. Only the node that has mounted it bids.
            let is_outdated = cx.cluster.may_be_stale(&cx.cluster.me())
                && volumes::mirrors::primary(cx.cluster, slot).is_some();
            !is_outdated && volumes::awaited_home(cx.cluster, slot).is_some()
        });
        let homebound = homebound.map(|slot| slot.index).collect();
        let excluded = lot.iter().flat_map(|slot| {
            volumes::sibling_writers(cx.cluster, slot)
                .into_iter()
                .map(move |node| (slot.index, node))
        });
        let excluded = excluded.collect();
        let mut doubted = if placer::waits_for_lost(cx.cluster, job) {
            lot.iter().map(|slot| (slot.index, self.doubted(cx.cluster, slot))).collect()
        } else if job_status::is_leased(cx.cluster, job) {
            // Whoever says that somebody has it is believed, whatever runs there.
            lot.iter().map(|slot| (slot.index, BTreeSet::new())).collect()
        } else {
            BTreeMap::new()
        };
        if let Some(informants) = self.informants(cx.cluster, job) {
            for slot in
                lot.iter().filter(|slot| creation::starts_empty(cx.cluster, slot, &generation))
            {
                doubted.entry(slot.index).or_default().extend(informants);
            }
        }
        // The slots of one call share their run and their volumes.
        let deciders = once::is_contested(cx.cluster, spec, &lot[0])
            .then(|| once::Deciders::new(cx.cluster, now.moment));
        let sharing = spec
            .group(&group)
            .map(|group| sharing(cx.cluster, job, group, &indices))
            .unwrap_or_default();
        let seen = lot.iter().map(|slot| cx.cluster.state().epoch_counter(slot)).max().unwrap_or(0);
        // Tenders that came to nothing left no claim, but bidders remember them.
        let counter = seen.max(self.drives.get(job).map_or(0, |drive| drive.floor));
        let mut epoch = Epoch { counter: counter.saturating_add(1), tender: dice.roll() };
        let Some(blob) = cx.cluster.state().spec_blob(&generation.spec) else { return };
        let lot = Lot {
            job: *job,
            generation,
            spec: blob,
            all_or_none: job_status::gathers(cx.cluster, job, spec),
            heeds_older: job_status::stops_first(cx.cluster, job),
            is_unsure: self.drives.get(job).is_none_or(|drive| !drive.is_sure),
            group,
            indices,
            homes,
            homebound,
            excluded,
            doubted,
            deciders,
            sharing,
        };
        let mut steps = Vec::new();
        let tender = match self.hurry(cx.view(self), now, &lot, spec).filter(|_| counter == 0) {
            Some(hurry) => {
                // An heir's first call has the same counter, and is all but always the later one then.
                epoch.tender &= u64::MAX >> 8;
                Tender::hurried(now.moment, epoch, lot, hurry, &mut steps)
            }
            None => Tender::open(now.moment, epoch, lot, cx.cluster.alive(), &mut steps),
        };
        let drive = self.drives.entry(*job).or_default();
        (drive.tender, drive.offer) = (Some(tender), None);
        drive.is_sure = true;
        drive.floor = epoch.counter;
        drive.called = Some(called);
        self.follow(cx, now, job, steps, out);
    }

    /// Where a job has just come, and nothing but prices says who is to have it.
    fn hurry(&self, view: View<'_>, now: Now, lot: &Lot, spec: &JobSpec) -> Option<Hurry> {
        let until = self.drives.get(&lot.job)?.hurries_until.filter(|until| now.moment < *until)?;
        let is_plain = lot.homes.is_empty()
            && lot.doubted.is_empty()
            && lot.deciders.is_none()
            && !lot.all_or_none;
        let is_told_by_adverts = |it: &&GroupSpec| {
            it.spread.is_empty() && !it.has_affinity() && it.volumes().next().is_none()
        };
        let group = spec.group(&lot.group).filter(|_| is_plain).filter(is_told_by_adverts)?;
        Some(Hurry::new(until, lot.indices.len(), feasibility::least_prices(view, group)))
    }

    pub(crate) fn answered(
        &mut self,
        cx: SchedulerContext<'_>,
        now: Now,
        from: NodeId,
        answer: Answer,
        out: &mut Outbox,
    ) {
        let epoch = answer.epoch;
        self.hear_tender(cx, now, from, epoch, Heard::Answer(answer), out);
    }

    pub(crate) fn confirmed(
        &mut self,
        cx: SchedulerContext<'_>,
        now: Now,
        from: NodeId,
        (epoch, indices, taken): (Epoch, Vec<u32>, bool),
        out: &mut Outbox,
    ) {
        let heard = if taken { Heard::Claimed(indices) } else { Heard::Refused(indices) };
        self.hear_tender(cx, now, from, epoch, heard, out);
    }

    fn hear_tender(
        &mut self,
        cx: SchedulerContext<'_>,
        now: Now,
        from: NodeId,
        epoch: Epoch,
        mut heard: Heard,
        out: &mut Outbox,
    ) {
        let running = |job: &&JobId| {
            let tender = self.drives.get(job).and_then(|drive| drive.tender.as_ref());
            tender.is_some_and(|tender| tender.epoch() == epoch)
        };
        let Some(job) = self.lines.asking().iter().find(running).copied() else { return };
        if let Heard::Answer(answer) = &mut heard {
            if cx.cluster.has_failed_disk(&from)
                && !placer::waits_for_lost(cx.cluster, &job)
                && !job_status::is_leased(cx.cluster, &job)
            {
                answer.held.clear();
            }
            // A node with a hung disk does not learn that its volume has moved.
            answer.held.retain(|(index, rank)| {
                let mut claims = cx.cluster.state().held_by(&from);
                !claims.any(|claim| {
                    (claim.slot.index, claim.rank(from)) == (*index, *rank)
                        && crate::policy::volumes::mirrors::is_fenced(cx.cluster, &from, claim)
                })
            });
        }
        let mut steps = Vec::new();
        if let Some(tender) = self.drives.get_mut(&job).and_then(|drive| drive.tender.as_mut()) {
            tender.hear(now.moment, from, heard, &mut steps);
        }
        self.follow(cx, now, &job, steps, out);
    }

    pub(super) fn tick_tenders(&mut self, cx: SchedulerContext<'_>, now: Now, out: &mut Outbox) {
        for job in self.lines.asking().clone() {
            let mut steps = Vec::new();
            if let Some(tender) = self.drives.get_mut(&job).and_then(|drive| drive.tender.as_mut())
            {
                tender.step(now.moment, &mut steps);
            }
            self.follow(cx, now, &job, steps, out);
        }
    }

    pub(super) fn follow(
        &mut self,
        cx: SchedulerContext<'_>,
        now: Now,
        job: &JobId,
        steps: Vec<Step>,
        out: &mut Outbox,
    ) {
        for step in steps {
            match step {
                Step::Send(to, message) => out.send(to, message),
                Step::Tell(what) => out.push(Effect::Tell(what)),
                Step::Closed(closed) => self.close_tender(cx, now, job, closed, out),
            }
        }
    }

    fn close_tender(
        &mut self,
        cx: SchedulerContext<'_>,
        now: Now,
        job: &JobId,
        closed: Closed,
        out: &mut Outbox,
    ) {
        self.note_seats(cx.cluster, job, &closed);
        let Some(drive) = self.drives.get_mut(job) else { return };
        let Some(mut tender) = drive.tender.take() else { return };
        let (group, epoch) = (tender.group().clone(), tender.epoch());
        let taken = closed.claimed.iter().chain(&closed.unanswered);
        let taken = taken.map(|(index, _)| (*index, epoch));
        for (index, epoch) in taken.chain(closed.held.iter().map(|(i, rank)| (*i, rank.epoch))) {
            let slot = SlotId { job: *job, group: group.clone(), index };
            drive.pending.insert(slot, (now.moment + LOST_AFTER, epoch));
        }
        if !closed.claimed.is_empty() {
            drive.seek.helped();
        }
        drive.is_sure &= closed.outdated.is_none();
        let outdated = closed.outdated.filter(|answered| *answered < COUNTER_MAX);
        let told = match outdated.map(|answered| drive.go_beyond(answered)) {
            Some(true) => Told::Nothing,
            _ if closed.open.is_empty() => Told::Taken,
            _ if closed.claimed.is_empty() => Told::Declined,
            _ => Told::Partly,
        };
        tender.take_round().into_iter().for_each(|it| self.keep_round(cx.cluster, now, it));
        self.lines.ended(now.moment, job, told);
        if closed.fell_short {
            self.lines.hold_back(now.moment, job);
        }
        if told != Told::Nothing && !closed.full.is_empty() {
            let waits = |index| closed.doubted.contains(index) || closed.homebound.contains(index);
            let open = closed.open.iter().filter(|index| !waits(*index));
            self.seek_way(cx, now, &tender.call(open.copied().collect()), &closed.full, out);
            self.offer(cx.cluster, &tender, &closed, out);
        }
        out.look_again(*job, now.moment);
    }

    /// Tenders wait no more for a node that is gone.
    pub(crate) fn wait_no_more(
        &mut self,
        cx: SchedulerContext<'_>,
        now: Now,
        node: &NodeId,
        out: &mut Outbox,
    ) {
        for job in self.lines.asking().clone() {
            let mut steps = Vec::new();
            let drive = self.drives.get_mut(&job);
            if let Some(tender) = drive.and_then(|drive| drive.tender.as_mut()) {
                tender.lose(now.moment, node, &mut steps);
            }
            self.follow(cx, now, &job, steps, out);
        }
    }
}

/// Where the copies of a group are by now that are not called for, if they are to be spread.
pub(crate) fn sharing(
    cluster: &Cluster,
    job: &JobId,
    group: &GroupSpec,
    called: &[u32],
) -> Sharing {
    if group.spread.is_empty() {
        return Sharing::default();
    }
    let nodes = cluster.state().nodes().map(|(node, card)| (node, &card.labels));
    let mut sharing = Sharing::over(&group.spread, nodes);
    for slot in cluster
        .state()
        .wanted(job)
        .iter()
        .filter(|slot| slot.group == group.name && !called.contains(&slot.index))
    {
        let mut claims = cluster
            .state()
            .claims(slot)
            .filter(|(node, claim)| !cluster.is_claim_lost(node, claim));
        claims.next().into_iter().for_each(|(node, _)| sharing.take(node));
    }
    sharing
}
