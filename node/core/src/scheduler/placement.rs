//! Placing: finds the slots that nobody claims and tenders them.
//!
//! Need is computed from state, never from messages, so every message may be
//! lost. A slot is open when it is wanted, no living node claims it at the
//! wanted generation, and no award for it is still unanswered. One that serves
//! an older generation in an update is open once its holder made way, or at its
//! turn where the successor is to start first.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};

use gossip_core::id::{JobId, NodeId};
use gossip_core::intent::JobIntent;
use gossip_core::market::{Answer, Message};
use gossip_core::moment::WallTime;
use gossip_core::slot::{COUNTER_MAX, Epoch, Generation, SlotId};
use gossip_core::spec::{GroupSpec, JobKind, JobSpec, OnLoss, PRIORITY};

use super::{Core, following, joining, offering};
use crate::driver::ANNOUNCE_EVERY;
use crate::effect::{Dice, Effect, Now};
use crate::footprint::Footprint;
use crate::hurry::Hurry;
use crate::lines::{Told, Turn};
use crate::liveness::LOST_AFTER;
use crate::sharing::Sharing;
use crate::tender::{Closed, Heard, Lot, Step, Tender};

impl Core {
    pub(super) fn look_at_needs(
        &mut self,
        now: Now,
        dice: &mut dyn Dice,
        job: &JobId,
        out: &mut Vec<Effect>,
    ) {
        if self.is_outcast() || self.is_rescued {
            // Its tenders are nobody's: members place what is wanted.
            self.drives.remove(job);
            self.lines.leave(job);
            return;
        }
        if self.leaves_placing(job) {
            self.drives.remove(job);
            return self.lines.leave(job);
        }
        if self.is_left_to_draws(now.moment, job) {
            self.lines.leave(job);
            return self.look_again(*job, now.moment + offering::LOOK_EVERY);
        }
        let mut open = self.open_slots(now, job);
        if self.state.job(job).and_then(JobIntent::generation).is_none() {
            self.looked.remove(job);
            if self.state.job(job).is_some_and(|intent| intent.removed) {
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
            let live = self.state.job(job).is_some_and(JobIntent::is_live);
            let own = drive.own && live && self.state.wants_any(job);
            if drive.tender.is_none() && drive.pending.is_empty() && !own {
                self.drives.remove(job);
                self.looked.remove(job);
                if !live {
                    self.seats.forget(job);
                }
            }
            return;
        }
        drive.need_since.get_or_insert(now.moment);
        if drive.tender.is_some() {
            self.announce(now, job, out);
            return;
        }
        let rank = self.rank(job, &self.me);
        let led_by = self.better_driver(job, rank);
        if led_by.is_some_and(|node| !self.has_left_off(&node)) {
            // Once it is gone, or starts anew, its jobs are looked at again.
            return self.lines.leave(job);
        }
        let drive = self.drives.entry(*job).or_default();
        let turn = drive.turn(rank, led_by.is_some(), dice);
        if turn > now.moment {
            self.lines.leave(job);
            return self.look_again(*job, turn);
        }
        self.announce(now, job, out);
        self.write_off(now, &mut open, out);
        if open.is_empty() {
            self.lines.leave(job);
            self.look_again(*job, now.moment + LOST_AFTER);
        } else if self.lines.asking().contains(job) {
            self.open_tender(now, dice, job, open, out);
        } else {
            let (turn, what) = self.place_in_line(job, &open);
            self.lines.join(*job, turn, what);
        }
    }

    /// Calls for bids for those whose turn it is.
    pub(super) fn call_next(&mut self, now: Now, dice: &mut dyn Dice, out: &mut Vec<Effect>) {
        while let Some(job) = self.lines.next(now.moment) {
            self.look_at_needs(now, dice, &job, out);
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
    fn place_in_line(&self, job: &JobId, open: &[(SlotId, Generation)]) -> (Turn, String) {
        let since = self.state.job(job).map_or_else(WallTime::default, |intent| intent.submitted);
        let turn = |priority| Turn { priority: Reverse(priority), since };
        let Some((_, spec)) = self.state.spec_of(job) else {
            return (turn(PRIORITY), job.to_string());
        };
        let (turn, alone) = (turn(spec.priority), format!("{job} at {}", spec.priority));
        let [group] = spec.groups.as_slice() else { return (turn, alone) };
        let may_go_anywhere = !group.keeps_files()
            && group.max_per_node.is_none()
            && !self.state.is_avoided(spec.known_as());
        // Room is made for one job, and not for its line.
        let seeks = self.drives.get(job).is_some_and(|drive| drive.seek.is_under_way());
        let is_plain = spec.kind == JobKind::Batch
            && may_go_anywhere
            && !spec.gang
            && !seeks
            && spec.on_loss == OnLoss::Replace;
        let has_run = |(slot, _): &(SlotId, Generation)| self.state.outcomes(slot).next().is_some();
        if !is_plain || open.iter().any(has_run) {
            return (turn, alone);
        }
        let asks = (group.ask(), group.gpus(), group.limit_kinds(), group.needs_trust());
        let beside = Footprint::of(spec, group).asks();
        let bounded = self.state.quota(&spec.namespace).map(|_| &spec.namespace);
        (
            turn,
            format!("{asks:?} {beside} {:?} at {} {bounded:?}", group.constraints, spec.priority),
        )
    }

    pub(super) fn look_again(&mut self, job: JobId, at: gossip_core::moment::Moment) {
        let next = self.dirty.entry(job).or_insert(at);
        *next = (*next).min(at);
    }

    /// Wanted slots that no living node claims, with what each is to run.
    fn open_slots(&mut self, now: Now, job: &JobId) -> Vec<(SlotId, Generation)> {
        if self.waits_for_other(job).is_some() {
            self.look_again(*job, now.moment + following::LOOK_EVERY);
            return Vec::new();
        }
        let Some(roll) = self.roll(job) else { return Vec::new() };
        let stops_first = self.stops_first(job);
        if let Some(drive) = self.drives.get_mut(job) {
            if drive.goes_on_with(roll.newest()) && !stops_first {
                // Nobody claims the new one because the old one was awarded.
                drive.pending.clear();
            }
            // An award whose outcome is known waits for nothing more.
            let over = |slot: &SlotId, epoch: &Epoch| {
                self.state.outcomes(slot).any(|(rank, _)| rank.epoch == *epoch)
            };
            drive.pending.retain(|slot, (until, epoch)| *until > now.moment && !over(slot, epoch));
        }
        let waits = self.waits_for_lost(job);
        let pending = self.drives.get(job).map(|drive| &drive.pending);
        let next = pending.and_then(|slots| slots.values().map(|(until, _)| *until).min());
        let (newest, is_leased) = (roll.newest(), self.is_leased(job));
        // A service's copy makes way by itself, and where there must never be two the last one is
        // waited for; another batch's was for a job that is none any more.
        let is_any = self.is_service(&newest) || waits || is_leased;
        let only = Some(&newest).filter(|_| !is_any);
        let counts = self.counted_on(job);
        let runs = |slot: &SlotId| {
            self.best_runnable(job, slot, self.as_placed_now(slot, roll.generation(slot)))
        };
        let starts_first = self.state.spec_of(job).is_some_and(|(_, it)| it.update.starts_first)
            && !waits
            && !is_leased;
        let is_open = |slot: &SlotId| {
            pending.is_none_or(|pending| !pending.contains_key(slot))
                && (!self.is_claimed(slot, only, counts)
                    || (starts_first
                        && !roll.goes_first(slot)
                        && self.awaits_successor(slot, &runs(slot))))
        };
        // There are very many slots in some arrays, and few of them can run at once.
        let most = self.at_once(job);
        let done = self.drives.get(job).map_or(0, |drive| drive.done);
        let mut wanted = self.state.wanted_after(job, done).peekable();
        let done = wanted.peek().map_or(done, |slot| slot.index - 1);
        let mut places = most.into_iter().chain(self.places_left(job)).min().unwrap_or(usize::MAX);
        // One that will not be placed again takes none of them.
        let has_place = |slot: &SlotId| {
            let has_one = places > 0;
            places -= usize::from(has_one && !self.is_spent(slot, &newest));
            has_one
        };
        let open = wanted.filter(is_open).take_while(has_place);
        let mut open: Vec<_> = open.map(|slot| (slot.clone(), runs(&slot))).collect();
        let all = open.len();
        open.retain(|(slot, generation)| self.partner_home(slot, generation) != Some(None));
        if open.len() < all {
            self.look_again(*job, now.moment + joining::LOOK_EVERY);
            if self.state.spec_of(job).is_some_and(|(_, spec)| self.gathers(job, spec)) {
                open.clear();
            }
        }
        if let Some(drive) = self.drives.get_mut(job).filter(|_| most.is_some()) {
            drive.done = done;
        }
        if let Some(at) = next {
            self.look_again(*job, at);
        }
        open
    }

    /// Whether it is a service whose copies end before their successors begin.
    pub(super) fn stops_first(&self, job: &JobId) -> bool {
        self.state
            .spec_of(job)
            .is_some_and(|(_, it)| it.kind == JobKind::Service && !it.update.starts_first)
    }

    /// Whether what a node claims of a job is taken to run.
    fn counted_on(&self, job: &JobId) -> impl Fn(&NodeId) -> bool + Copy {
        let (waits, is_leased) = (self.waits_for_lost(job), self.is_leased(job));
        move |node| match is_leased {
            true => !self.has_lost_leases(node),
            false => waits || !self.is_lost(node),
        }
    }

    /// How many more tasks of an array may be placed now, where its job bounds that.
    pub(crate) fn places_left(&self, job: &JobId) -> Option<usize> {
        let (_, spec) = self.state.spec_of(job)?;
        let (most, group) = (spec.max_concurrent?, spec.groups.first()?);
        let counts = self.counted_on(job);
        let claims = self.state.claims_in(*job, &group.name).filter(|(node, _)| counts(node));
        let awarded = self.drives.get(job).into_iter().flat_map(|drive| drive.pending.keys());
        let taken: BTreeSet<_> = claims.map(|(_, claim)| &claim.slot).chain(awarded).collect();
        Some((most.get() as usize).saturating_sub(taken.len()))
    }

    /// Whether a node that counts has a slot, at this generation if one is said.
    pub(super) fn is_claimed(
        &self,
        slot: &SlotId,
        only: Option<&Generation>,
        node_counts: impl Fn(&NodeId) -> bool,
    ) -> bool {
        let counts = |generation: &Generation| only.is_none_or(|only| only == generation);
        let mut claims = self.state.claims(slot).filter(|(node, _)| node_counts(node));
        claims.any(|(_, claim)| counts(&claim.generation))
            || self.of_slot(slot).any(|it| counts(&it.generation) && it.stop.is_none())
    }

    fn announce(&mut self, now: Now, job: &JobId, out: &mut Vec<Effect>) {
        let hurries_until = self.drives.get(job).and_then(|drive| drive.hurries_until);
        if let Some(until) = hurries_until.filter(|until| now.moment < *until)
            && Hurry::shortlists(self.others().count())
        {
            return self.look_again(*job, until);
        }
        let Some(drive) = self.drives.get_mut(job) else { return };
        let (is_due, says_more) = (drive.announces(now.moment), drive.says_more());
        if is_due {
            for to in self.alive().into_iter().filter(|to| *to != self.me) {
                out.push(Effect::Send { to, message: Message::Driving { job: *job } });
            }
        }
        if says_more {
            self.look_again(*job, now.moment + ANNOUNCE_EVERY);
        }
    }

    fn open_tender(
        &mut self,
        now: Now,
        dice: &mut dyn Dice,
        job: &JobId,
        open: Vec<(SlotId, Generation)>,
        out: &mut Vec<Effect>,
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
        let Some(spec) = self.state.spec(&generation.spec) else { return };
        let lot = lot.take(self.call_width(spec)).collect();
        let indices = self.within_quota(job, spec, &group, lot);
        let slot = |index: &u32| SlotId { job: *job, group: group.clone(), index: *index };
        let lot: Vec<_> = indices.iter().map(slot).collect();
        if lot.is_empty() {
            // Not even one is called for: a bidder may not know yet of what others have.
            self.drives.entry(*job).or_default().called = Some(called);
            self.lines.ended(now.moment, job, Told::Declined);
            return self.look_again(*job, now.moment);
        }
        let home = |slot: &SlotId| {
            let partner = self.partner_home(slot, &generation).flatten();
            let home = partner.or_else(|| self.home(slot, &generation));
            Some((slot.index, home.or_else(|| self.untried(slot, &generation))?))
        };
        let homes = lot.iter().filter_map(home).collect();
        let homebound = lot.iter().filter(|slot| self.awaited_home(slot).is_some());
        let homebound = homebound.map(|slot| slot.index).collect();
        let doubted = if self.waits_for_lost(job) {
            lot.iter().map(|slot| (slot.index, self.doubted(slot))).collect()
        } else if self.is_leased(job) {
            // Whoever says that somebody has it is believed, whatever runs there.
            lot.iter().map(|slot| (slot.index, BTreeSet::new())).collect()
        } else {
            BTreeMap::new()
        };
        let sharing =
            spec.group(&group).map(|group| self.sharing(job, group, &indices)).unwrap_or_default();
        let seen = lot.iter().map(|slot| self.state.epoch_counter(slot)).max().unwrap_or(0);
        // Tenders that came to nothing left no claim, but bidders remember them.
        let counter = seen.max(self.drives.get(job).map_or(0, |drive| drive.floor));
        let mut epoch = Epoch { counter: counter.saturating_add(1), tender: dice.roll() };
        let Ok((_, blob)) = spec.to_blob() else { return };
        let lot = Lot {
            job: *job,
            generation,
            spec: blob,
            all_or_none: self.gathers(job, spec),
            heeds_older: self.stops_first(job),
            is_unsure: self.drives.get(job).is_none_or(|drive| !drive.is_sure),
            group,
            indices,
            homes,
            homebound,
            doubted,
            sharing,
        };
        let mut steps = Vec::new();
        let tender = match self.hurry(now, &lot, spec).filter(|_| counter == 0) {
            Some(hurry) => {
                // An heir's first call has the same counter, and is all but always the later one then.
                epoch.tender &= u64::MAX >> 8;
                Tender::hurried(now.moment, epoch, lot, hurry, &mut steps)
            }
            None => Tender::open(now.moment, epoch, lot, self.alive(), &mut steps),
        };
        let drive = self.drives.entry(*job).or_default();
        (drive.tender, drive.offer) = (Some(tender), None);
        drive.is_sure = true;
        drive.floor = epoch.counter;
        drive.called = Some(called);
        self.follow(now, job, steps, out);
    }

    /// Where a job has just come, and nothing but prices says who is to have it.
    fn hurry(&self, now: Now, lot: &Lot, spec: &JobSpec) -> Option<Hurry> {
        let until = self.drives.get(&lot.job)?.hurries_until.filter(|until| now.moment < *until)?;
        let is_plain = lot.homes.is_empty() && lot.doubted.is_empty() && !lot.all_or_none;
        let is_told_by_adverts =
            |it: &&GroupSpec| it.spread.is_empty() && it.volumes().next().is_none();
        let group = spec.group(&lot.group).filter(|_| is_plain).filter(is_told_by_adverts)?;
        Some(Hurry::new(until, lot.indices.len(), self.least_prices(group)))
    }

    /// Where the copies of a group are by now that are not called for, if they are to be spread.
    pub(crate) fn sharing(&self, job: &JobId, group: &GroupSpec, called: &[u32]) -> Sharing {
        if group.spread.is_empty() {
            return Sharing::default();
        }
        let nodes = self.state.nodes().map(|(node, card)| (node, &card.labels));
        let mut sharing = Sharing::over(&group.spread, nodes);
        for slot in self
            .state
            .wanted(job)
            .iter()
            .filter(|slot| slot.group == group.name && !called.contains(&slot.index))
        {
            let mut claims = self.state.claims(slot).filter(|(node, _)| !self.is_lost(node));
            claims.next().into_iter().for_each(|(node, _)| sharing.take(node));
        }
        sharing
    }

    pub(super) fn answered(
        &mut self,
        now: Now,
        from: NodeId,
        answer: Answer,
        out: &mut Vec<Effect>,
    ) {
        let epoch = answer.epoch;
        self.hear_tender(now, from, epoch, Heard::Answer(answer), out);
    }

    pub(super) fn confirmed(
        &mut self,
        now: Now,
        from: NodeId,
        (epoch, indices, taken): (Epoch, Vec<u32>, bool),
        out: &mut Vec<Effect>,
    ) {
        let heard = if taken { Heard::Claimed(indices) } else { Heard::Refused(indices) };
        self.hear_tender(now, from, epoch, heard, out);
    }

    fn hear_tender(
        &mut self,
        now: Now,
        from: NodeId,
        epoch: Epoch,
        heard: Heard,
        out: &mut Vec<Effect>,
    ) {
        let running = |job: &&JobId| {
            let tender = self.drives.get(job).and_then(|drive| drive.tender.as_ref());
            tender.is_some_and(|tender| tender.epoch() == epoch)
        };
        let Some(job) = self.lines.asking().iter().find(running).copied() else { return };
        let mut steps = Vec::new();
        if let Some(tender) = self.drives.get_mut(&job).and_then(|drive| drive.tender.as_mut()) {
            tender.hear(now.moment, from, heard, &mut steps);
        }
        self.follow(now, &job, steps, out);
    }

    pub(super) fn tick_tenders(&mut self, now: Now, out: &mut Vec<Effect>) {
        for job in self.lines.asking().clone() {
            let mut steps = Vec::new();
            if let Some(tender) = self.drives.get_mut(&job).and_then(|drive| drive.tender.as_mut())
            {
                tender.step(now.moment, &mut steps);
            }
            self.follow(now, &job, steps, out);
        }
    }

    pub(super) fn follow(
        &mut self,
        now: Now,
        job: &JobId,
        steps: Vec<Step>,
        out: &mut Vec<Effect>,
    ) {
        for step in steps {
            match step {
                Step::Send(to, message) => self.send(to, message, out),
                Step::Tell(what) => out.push(Effect::Tell(what)),
                Step::Closed(closed) => self.close_tender(now, job, closed, out),
            }
        }
    }

    fn close_tender(&mut self, now: Now, job: &JobId, closed: Closed, out: &mut Vec<Effect>) {
        self.note_seats(job, &closed);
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
        tender.take_round().into_iter().for_each(|it| self.keep_round(now, it));
        self.lines.ended(now.moment, job, told);
        if closed.fell_short {
            self.lines.hold_back(now.moment, job);
        }
        if told != Told::Nothing && !closed.full.is_empty() {
            let waits = |index| closed.doubted.contains(index) || closed.homebound.contains(index);
            let open = closed.open.iter().filter(|index| !waits(*index));
            self.seek_way(now, &tender.call(open.copied().collect()), &closed.full, out);
            self.offer(&tender, &closed, out);
        }
        self.look_again(*job, now.moment);
    }

    /// Tenders wait no more for a node that is gone.
    pub(super) fn wait_no_more(&mut self, now: Now, node: &NodeId, out: &mut Vec<Effect>) {
        for job in self.lines.asking().clone() {
            let mut steps = Vec::new();
            let drive = self.drives.get_mut(&job);
            if let Some(tender) = drive.and_then(|drive| drive.tender.as_mut()) {
                tender.lose(now.moment, node, &mut steps);
            }
            self.follow(now, &job, steps, out);
        }
    }

    /// Room was freed somewhere: whoever drives open slots tries soon.
    pub(super) fn poke(&mut self, now: Now) {
        if self.card.cordoned {
            // A copy here may wait until another node can take it.
            self.mark_own(now);
        }
        self.lines.poke(now.moment);
    }
}
