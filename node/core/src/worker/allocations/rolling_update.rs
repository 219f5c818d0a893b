//! Rolling: what this node does for an update of a service that it has copies of.
//!
//! ```text
//! a newer generation ─▶ its image is fetched ─▶ here, or not to be had ─▶ wait for the turn
//!                                                                            ▼
//!                     on trial ◀── launch ◀── tender ◀── outcome ◀── the older copy stops
//! ```
//!
//! A copy goes on until its successor's image is here: what is fetched is fetched while
//! somebody serves. Whoever cannot fetch it gives way all the same, and leaves the slot to
//! those that have it. Whoever cannot take work keeps the older copy until it
//! can again; one that was only told to take none leaves the slot to the others.
//!
//! Where the successor is to start first nobody makes way: it is placed on another node, and the
//! older copy yields as to any better claim, once that one says that it is ready.

use gossip_core::container::ImageSpec;
use gossip_core::fact::{Claim, Entry, Record};
use gossip_core::id::{JobId, NodeId};
use gossip_core::market::Call;
use gossip_core::slot::{Generation, SlotId};
use gossip_core::spec::{JobKind, JobSpec};

use super::{Core, takers};
use crate::allocation::{Ahead, Allocation, Cause, Phase};
use crate::effect::{Effect, Now};
use crate::ledger::AllocationId;
use crate::roll::{Roll, does_the_same};

/// What a bidder adds where it had to fetch the image of a slot that another copy just left
/// for it: more than everything else together, so that it wins only if nobody has the image.
const UNFETCHED_PRICE: u64 = 1_000_000_000;

impl Core {
    /// How far an update of that job is; `None` while its spec is not known here.
    pub(crate) fn roll(&self, job: &JobId) -> Option<Roll> {
        Roll::of(&self.state, job, |node| self.is_lost(node))
    }

    /// Whether it is of a service; not while its spec is unknown here.
    pub(super) fn is_service(&self, generation: &Generation) -> bool {
        self.state.spec(&generation.spec).is_some_and(|spec| spec.kind == JobKind::Service)
    }

    /// A copy of an older generation, whose turn may have come: it is stopped once there is
    /// nothing more to be done for its successor.
    pub(super) fn make_way(
        &mut self,
        now: Now,
        id: &AllocationId,
        roll: &Roll,
        out: &mut Vec<Effect>,
    ) {
        let goes = |it: &&Allocation| roll.goes_first(&id.slot) || !self.serves_on(&it.claim);
        let Some(it) = self.allocations.get(id).filter(goes) else { return };
        let is_told = self.card.cordoned;
        let leaves_it = is_told && self.is_left(&self.me, &id.slot, &it.generation);
        if self.hindrance().is_some() || is_told != leaves_it {
            return;
        }
        if !self.has_successor(&self.me, &id.slot, (&it.generation, &roll.newest())) {
            // One that works is not given up for one that nobody can run.
            return self.look_again(id.slot.job, now.moment + takers::LOOK_EVERY);
        }
        let is_prepared = is_told || self.is_prepared(id, roll.newest(), out);
        let turn = roll.generation(&id.slot);
        if is_prepared && self.allocations.get(id).is_some_and(|it| it.generation < turn) {
            self.stop_in_turn(now, id, Cause::Unwanted, out);
        }
    }

    /// Whether any node's copy has its turn, and may be stopped for it at any moment.
    pub(super) fn is_to_make_way(&self, holder: &NodeId, claim: &Claim, roll: &Roll) -> bool {
        claim.generation < roll.generation(&claim.slot)
            && (roll.goes_first(&claim.slot) || !self.serves_on(claim))
            && self.has_successor(holder, &claim.slot, (&claim.generation, &roll.newest()))
    }

    /// A copy may take long to end: it says that it is not ready, and so keeps its turn whoever else
    /// is to go meanwhile.
    pub(super) fn stop_in_turn(
        &mut self,
        now: Now,
        id: &AllocationId,
        cause: Cause,
        out: &mut Vec<Effect>,
    ) {
        if let Some(it) = self.allocations.get_mut(id).filter(|it| it.claim.is_ready()) {
            it.claim.on_trial = true;
            let claim = it.claim.clone();
            self.append(vec![Entry::Fact(Record::Claim(claim))], out);
        }
        self.stop(now, id, cause, out);
    }

    /// Whether a copy goes on until its successor is ready. One that is not ready has nothing to
    /// lose, and others in its network could not follow.
    pub(crate) fn serves_on(&self, claim: &Claim) -> bool {
        let asks =
            |spec: &JobSpec| spec.update.starts_first && self.state.joining(spec).next().is_none();
        self.state.spec_of(&claim.slot.job).is_some_and(|(_, spec)| asks(spec))
            && self.state.spec(&claim.generation.spec).is_some_and(JobSpec::may_run_twice)
            && !self.waits_for_lost(&claim.slot.job)
            && claim.is_ready()
    }

    /// Whether all copies of a slot do so, for a successor of that generation.
    pub(super) fn awaits_successor(&self, slot: &SlotId, next: &Generation) -> bool {
        let living = self.state.claims(slot).filter(|(node, _)| !self.is_lost(node));
        living.map(|(_, claim)| claim).chain(self.of_slot(slot).map(|it| &it.claim)).all(|claim| {
            let runs = &claim.generation;
            runs < next
                && !does_the_same(&self.state, &slot.group, runs, next)
                && self.serves_on(claim)
        })
    }

    /// A copy whose generation is about to be forgotten goes on as one of the newest, if that does
    /// the same: nobody could tell later, and it would be replaced for nothing.
    pub(super) fn keep_up(&mut self, id: &AllocationId, newest: Generation, out: &mut Vec<Effect>) {
        let Some(it) = self.allocations.get_mut(id) else { return };
        let intent = self.state.job(&id.slot.job);
        let is_known = intent.is_some_and(|intent| intent.generations.contains(&it.generation));
        if is_known || !does_the_same(&self.state, &id.slot.group, &it.generation, &newest) {
            return;
        }
        it.generation = newest;
        it.claim.generation = newest;
        let claim = it.claim.clone();
        self.append(vec![Entry::Fact(Record::Claim(claim))], out);
    }

    /// Whether the images of the successor are here, or cannot be; asks for the next one that is neither.
    fn is_prepared(
        &mut self,
        id: &AllocationId,
        newest: Generation,
        out: &mut Vec<Effect>,
    ) -> bool {
        let is_missing =
            |it: &ImageSpec| it.local_id().is_some_and(|id| !self.bidder.stock.held.contains(&id));
        let Some(image) = self.images_of(&id.slot, &newest).into_iter().find(is_missing) else {
            return true;
        };
        let Some(it) = self.allocations.get_mut(id) else { return false };
        match it.ahead {
            Some((of, ahead)) if of == newest => ahead == Ahead::InVain,
            _ => {
                it.ahead = Some((newest, Ahead::Coming(image.local_id())));
                out.push(Effect::Fetch { id: id.clone(), of: newest, image });
                false
            }
        }
    }

    fn images_of(&self, slot: &SlotId, generation: &Generation) -> Vec<ImageSpec> {
        let group = self.state.spec(&generation.spec).and_then(|spec| spec.group(&slot.group));
        let tasks = group.into_iter().flat_map(|group| &group.tasks);
        tasks.filter_map(|task| task.run.image().cloned()).collect()
    }

    /// The fetch of a successor's image came to its end.
    pub(super) fn fetched(&mut self, now: Now, id: &AllocationId, of: Generation, is_here: bool) {
        let Some(it) = self.allocations.get_mut(id) else { return };
        if let Some((_, Ahead::Coming(image))) = it.ahead.filter(|(asked, _)| *asked == of) {
            it.ahead = (!is_here).then_some((of, Ahead::InVain));
            // The whole stock is told soon, and says the same.
            self.bidder.stock.held.extend(image.filter(|_| is_here));
            self.mark(now, [id.slot.job]);
        }
    }

    /// A copy runs: how long it is watched, if it came with an update.
    pub(super) fn trial_of(&self, generation: &Generation) -> Option<std::time::Duration> {
        let spec = self.state.spec(&generation.spec)?;
        let is_watched = spec.kind == JobKind::Service && generation.counter > 1;
        let ms = Some(spec.update.monitor_ms).filter(|ms| is_watched && *ms > 0)?;
        Some(std::time::Duration::from_millis(ms))
    }

    /// Copies that ran for long enough are good.
    pub(super) fn tick_trials(&mut self, now: Now, out: &mut Vec<Effect>) {
        let is_over = |it: &&mut Allocation| {
            it.trial.is_some_and(|until| until <= now.moment)
                && matches!(it.phase, Phase::Running(_))
                && it.stop.is_none()
        };
        let mut passed = Vec::new();
        for it in self.allocations.values_mut().filter(is_over) {
            it.trial = None;
            it.claim.on_trial = false;
            passed.push(Entry::Fact(Record::Claim(it.claim.clone())));
        }
        if !passed.is_empty() {
            self.append(passed, out);
        }
    }

    /// What is added to the price of slots whose older copies made way for this call.
    pub(super) fn price_of_fetching_late(&self, call: &Call, spec: &JobSpec) -> u64 {
        let makes_way = |index| {
            let slot = SlotId { job: call.job, group: call.group.clone(), index };
            let last = self.state.outcomes(&slot).filter(|(_, it)| it.end.has_run()).last();
            last.is_some_and(|(rank, _)| rank.generation < call.generation)
        };
        let lacks = spec.group(&call.group).is_some_and(|group| self.bidder.stock.lacks(group));
        let is_late = lacks && spec.kind == JobKind::Service && call.indices.iter().any(makes_way);
        if is_late { UNFETCHED_PRICE } else { 0 }
    }
}
