//! Finds the slots that nobody claims and tenders them.
//!
//! Need is computed from state, never from messages, so every message may be
//! lost. A slot is open when it is wanted, no living node claims it at the
//! wanted generation, and no award for it is still unanswered. One that serves
//! an older generation in an update is open once its holder made way, or at its
//! turn where the successor is to start first. So is that of a sole replica on a draining node.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use gossip_core::id::{JobId, NodeId};
use gossip_core::intent::JobIntent;
use gossip_core::market::Message;
use gossip_core::moment::WallTime;
use gossip_core::slot::{Epoch, Generation, SlotId};
use gossip_core::spec::{JobKind, OnLoss, PRIORITY};

use super::driver::ANNOUNCE_EVERY;
use super::fast_path::Hurry;
use super::queue::Turn;
use super::{Scheduler, SchedulerContext, array_offers, election};
use crate::cluster::Cluster;
use crate::cluster::liveness::LOST_AFTER;
use crate::effect::{Dice, Effect, Now};
use crate::outbox::Outbox;
use crate::policy::{dependencies, feasibility, job_status, network, once, placer, replacement};
use crate::view::View;
use crate::worker::allocations::{drain, shared_network};
use crate::worker::footprint::Footprint;

impl Scheduler {
    pub(crate) fn look_at_needs(
        &mut self,
        cx: SchedulerContext<'_>,
        now: Now,
        dice: &mut dyn Dice,
        job: &JobId,
        out: &mut Outbox,
    ) {
        if cx.cluster.is_outcast()
            || cx.cluster.is_rescued()
            || cx.cluster.has_failed_disk(&cx.cluster.me())
        {
            // Its tenders are nobody's: members place what is wanted.
            self.drives.remove(job);
            self.lines.leave(job);
            return;
        }
        if placer::leaves_placing(cx.cluster, job) || election::stands_down(cx.cluster, job) {
            self.drives.remove(job);
            return self.lines.leave(job);
        }
        if self.is_left_to_draws(cx.view(self), now.moment, job) {
            self.lines.leave(job);
            return out.look_again(*job, now.moment + array_offers::LOOK_EVERY);
        }
        let mut open = self.open_slots(cx, now, job, out);
        if cx.cluster.state().job(job).and_then(JobIntent::generation).is_none() {
            out.forget_job(job);
            if cx.cluster.state().job(job).is_some_and(|intent| intent.removed) {
                self.drives.remove(job);
                self.lines.leave(job);
                self.seats.forget(job);
            }
            return;
        }
        let drive = self.drives.entry(*job).or_default();
        if open.is_empty() {
            if drive.tender.is_none() {
                self.lines.leave(job);
            }
            drive.rest();
            let live = cx.cluster.state().job(job).is_some_and(JobIntent::is_live);
            let own = drive.own && live && cx.cluster.state().wants_any(job);
            if drive.tender.is_none() && drive.pending.is_empty() && !own {
                self.drives.remove(job);
                out.forget_job(job);
                if !live {
                    self.seats.forget(job);
                }
            }
            return;
        }
        drive.need_since.get_or_insert(now.moment);
        if drive.tender.is_some() {
            self.announce(cx.cluster, now, job, out);
            return;
        }
        self.withhold_new_volumes(cx.cluster, now.moment, job, &mut open, out);
        if open.is_empty() {
            return self.lines.leave(job);
        }
        let rank = election::rank(cx.cluster, job, &cx.cluster.me());
        let led_by = self.better_driver(cx.cluster, job, rank);
        if led_by.is_some_and(|node| !self.has_left_off(cx.cluster, &node)) {
            // Once it is gone, or starts anew, its jobs are looked at again.
            return self.lines.leave(job);
        }
        let drive = self.drives.entry(*job).or_default();
        let turn = drive.turn(rank, led_by.is_some(), dice);
        if turn > now.moment {
            self.lines.leave(job);
            return out.look_again(*job, turn);
        }
        self.announce(cx.cluster, now, job, out);
        self.write_off(cx.cluster, now, &mut open, out);
        if open.is_empty() {
            self.lines.leave(job);
            out.look_again(*job, now.moment + LOST_AFTER);
        } else if self.lines.asking().contains(job) {
            self.open_tender(cx, now, dice, job, open, out);
        } else {
            let (turn, what) = self.place_in_line(cx.cluster, job, &open);
            self.lines.join(*job, turn, what);
        }
    }

    /// Calls for bids for those whose turn it is.
    pub(crate) fn call_next(
        &mut self,
        cx: SchedulerContext<'_>,
        now: Now,
        dice: &mut dyn Dice,
        out: &mut Outbox,
    ) {
        while let Some(job) = self.lines.next(now.moment) {
            self.look_at_needs(cx, now, dice, &job, out);
            // Whoever was declined is in its line again.
            let asks = self.lines.asking().contains(&job);
            if asks && self.drives.get(&job).is_none_or(|drive| drive.tender.is_none()) {
                self.lines.leave(&job);
            }
        }
    }

    /// When it is a job's turn, and what all in its line ask for, which matter as much: who
    /// matters less may be declined where another one is not. Only batches whose tasks never
    /// ran can speak for each other: of others bidders remember something.
    fn place_in_line(
        &self,
        cluster: &Cluster,
        job: &JobId,
        open: &[(SlotId, Generation)],
    ) -> (Turn, String) {
        let since =
            cluster.state().job(job).map_or_else(WallTime::default, |intent| intent.submitted);
        let turn = |priority| Turn { priority: Reverse(priority), since };
        let Some((_, spec)) = cluster.state().spec_of(job) else {
            return (turn(PRIORITY), job.to_string());
        };
        let (turn, alone) = (turn(spec.priority), format!("{job} at {}", spec.priority));
        let [group] = spec.groups.as_slice() else { return (turn, alone) };
        let may_go_anywhere = !group.keeps_files()
            && !spec.is_tied_by_paths(group)
            && group.volumes().next().is_none()
            && group.max_per_node.is_none()
            && !group.has_affinity()
            && !cluster.state().is_avoided(spec.known_as());
        // Room is made for one job, and not for its line.
        let seeks = self.drives.get(job).is_some_and(|drive| drive.seek.is_under_way());
        let is_plain = spec.kind == JobKind::Batch
            && may_go_anywhere
            && !spec.gang
            && !seeks
            && spec.on_loss == OnLoss::Replace;
        let has_run =
            |(slot, _): &(SlotId, Generation)| cluster.state().ranks(slot).next().is_some();
        if !is_plain || open.iter().any(has_run) {
            return (turn, alone);
        }
        let asks = (
            group.ask(),
            group.gpus(),
            group.limit_kinds(),
            group.needs_trust(&cluster.me()),
            group.host_grant.map(|grant| grant.node),
        );
        let beside = Footprint::of(spec, group).asks();
        let bounded = cluster.state().quota(&spec.namespace).map(|_| &spec.namespace);
        (
            turn,
            format!("{asks:?} {beside} {:?} at {} {bounded:?}", group.constraints, spec.priority),
        )
    }

    /// Wanted slots that no living node claims, with what each is to run.
    fn open_slots(
        &mut self,
        cx: SchedulerContext<'_>,
        now: Now,
        job: &JobId,
        out: &mut Outbox,
    ) -> Vec<(SlotId, Generation)> {
        if dependencies::waits_for_other(cx.view(self), job).is_some() {
            out.look_again(*job, now.moment + dependencies::LOOK_EVERY);
            return Vec::new();
        }
        let Some(roll) = replacement::roll(cx.cluster, job) else { return Vec::new() };
        if once::awaited_node(cx.cluster, job).is_some() {
            // The task may be another job's, whose end does not concern this one.
            out.look_again(*job, now.moment + feasibility::LOOK_EVERY);
            return Vec::new();
        }
        let stops_first = job_status::stops_first(cx.cluster, job);
        if let Some(drive) = self.drives.get_mut(job) {
            if drive.goes_on_with(roll.newest()) && !stops_first {
                // Nobody claims the new one because the old one was awarded.
                drive.pending.clear();
            }
            // An award whose outcome is known waits for nothing more.
            let over = |slot: &SlotId, epoch: &Epoch| {
                cx.cluster.state().outcomes(slot).any(|(rank, _)| rank.epoch == *epoch)
            };
            drive.pending.retain(|slot, (until, epoch)| *until > now.moment && !over(slot, epoch));
        }
        let waits = placer::waits_for_lost(cx.cluster, job);
        let pending = self.drives.get(job).map(|drive| &drive.pending);
        let next = pending.and_then(|slots| slots.values().map(|(until, _)| *until).min());
        let (newest, is_leased) = (roll.newest(), job_status::is_leased(cx.cluster, job));
        // A service's copy makes way by itself, and where there must never be two the last one is
        // waited for; another batch's was for a job that is none any more.
        let is_any = job_status::is_service(cx.cluster, &newest) || waits || is_leased;
        let only = (!is_any).then_some(&newest);
        let counts = counted_on(cx.view(self), job);
        let runs = |slot: &SlotId| {
            feasibility::best_runnable(
                cx.view(self),
                job,
                slot,
                feasibility::as_placed_now(cx.cluster, slot, roll.generation(slot)),
            )
        };
        let starts_first =
            cx.cluster.state().spec_of(job).is_some_and(|(_, it)| it.update.starts_first)
                && !waits
                && !is_leased;
        let is_awaited = |slot: &SlotId| {
            cx.cluster.state().claims(slot).any(|(node, _)| cx.cluster.liveness().awaits(node))
        };
        let is_drained = |slot: &SlotId| {
            is_any && !is_awaited(slot) && drain::awaits_replacement(cx.view(self), slot)
        };
        let mut lacks_capacity = false;
        let is_open = |slot: &SlotId| {
            pending.is_none_or(|pending| !pending.contains_key(slot))
                && (!cx.allocations.is_claimed(cx.cluster, slot, only, counts)
                    || (starts_first
                        && !roll.goes_first(slot)
                        && !is_awaited(slot)
                        && replacement::awaits_successor(cx.view(self), slot, &runs(slot)))
                    || (is_drained(slot) && {
                        let fits = drain::can_be_replaced(cx.view(self), slot);
                        lacks_capacity |= !fits;
                        fits
                    }))
        };
        // There are very many slots in some arrays, and few of them can run at once.
        let most = self.at_once(cx.cluster, job);
        let done = self.drives.get(job).map_or(0, |drive| drive.done);
        let mut wanted = cx.cluster.state().wanted_after(job, done).peekable();
        let done = wanted.peek().map_or(done, |slot| slot.index - 1);
        let mut places = most
            .into_iter()
            .chain(self.places_left(cx.view(self), job))
            .min()
            .unwrap_or(usize::MAX);
        // One that will not be placed again takes none of them.
        let has_place = |slot: &SlotId| {
            let has_one = places > 0;
            places -= usize::from(has_one && !self.is_spent(cx.cluster, slot, &newest));
            has_one
        };
        let open = wanted.filter(is_open).take_while(has_place);
        let mut open: Vec<_> = open.map(|slot| (slot.clone(), runs(&slot))).collect();
        if lacks_capacity {
            out.look_again(*job, now.moment + feasibility::LOOK_EVERY);
        }
        let all = open.len();
        open.retain(|(slot, generation)| {
            network::partner_home(cx.cluster, slot, generation) != Some(None)
        });
        if open.len() < all {
            out.look_again(*job, now.moment + shared_network::LOOK_EVERY);
            if cx
                .cluster
                .state()
                .spec_of(job)
                .is_some_and(|(_, spec)| job_status::gathers(cx.cluster, job, spec))
            {
                open.clear();
            }
        }
        if let Some(drive) = self.drives.get_mut(job).filter(|_| most.is_some()) {
            drive.done = done;
        }
        if let Some(at) = next {
            out.look_again(*job, at);
        }
        open
    }

    /// How many more tasks of an array may be placed now, where its job bounds that.
    pub(crate) fn places_left(&self, view: View<'_>, job: &JobId) -> Option<usize> {
        let (_, spec) = view.cluster.state().spec_of(job)?;
        let (most, group) = (spec.max_concurrent?, spec.groups.first()?);
        let counts = counted_on(view, job);
        let claims =
            view.cluster.state().claims_in(*job, &group.name).filter(|(node, _)| counts(node));
        let awarded = self.drives.get(job).into_iter().flat_map(|drive| drive.pending.keys());
        let taken: BTreeSet<_> = claims.map(|(_, claim)| &claim.slot).chain(awarded).collect();
        Some((most.get() as usize).saturating_sub(taken.len()))
    }

    fn announce(&mut self, cluster: &Cluster, now: Now, job: &JobId, out: &mut Outbox) {
        let hurries_until = self.drives.get(job).and_then(|drive| drive.hurries_until);
        if let Some(until) = hurries_until.filter(|until| now.moment < *until)
            && Hurry::shortlists(cluster.others().count())
        {
            return out.look_again(*job, until);
        }
        let Some(drive) = self.drives.get_mut(job) else { return };
        let (is_due, says_more) = (drive.announces(now.moment), drive.says_more());
        if is_due {
            for to in cluster.alive().into_iter().filter(|to| *to != cluster.me()) {
                out.push(Effect::Send { to, message: Message::Driving { job: *job } });
            }
        }
        if says_more {
            out.look_again(*job, now.moment + ANNOUNCE_EVERY);
        }
    }
}

/// Whether what a node claims of a job is taken to run.
fn counted_on(view: View<'_>, job: &JobId) -> impl Fn(&NodeId) -> bool + Copy {
    let (waits, is_leased) =
        (placer::waits_for_lost(view.cluster, job), job_status::is_leased(view.cluster, job));
    move |node| match is_leased {
        _ if view.cluster.liveness().awaits(node) => true,
        true => !view.leases.has_lost_leases(view.cluster, node),
        false => waits || !(view.cluster.is_lost(node) || view.cluster.has_failed_disk(node)),
    }
}
