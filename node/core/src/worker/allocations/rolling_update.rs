//! What this node does for an update of a service that it has copies of.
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
//! older copy yields as to any better claim, once that one says that it is ready. Without another
//! node, a surge replica serves meanwhile.

use gossip_core::container::ImageSpec;
use gossip_core::fact::{Entry, Record};
use gossip_core::slot::{Generation, SlotId};

use super::{Allocations, AllocationsContext};
use crate::cluster::Cluster;
use crate::effect::{Effect, Now};
use crate::event::What;
use crate::jobs::requests;
use crate::outbox::Outbox;
use crate::policy::rollout::rollback;
use crate::policy::rollout::{Roll, does_the_same};
use crate::policy::{feasibility, replacement, volumes};
use crate::worker::allocation::{Ahead, Allocation, Cause, Phase};
use crate::worker::ledger::AllocationId;

impl Allocations {
    /// A copy of a service ended by itself, or is not well.
    pub(super) fn fails(
        &mut self,
        cx: &mut AllocationsContext<'_>,
        now: Now,
        id: &AllocationId,
        how: &str,
        out: &mut Outbox,
    ) {
        let back = self.by_id.get(id).and_then(|it| rollback::way_back(cx.cluster, it));
        let Some((spec, over)) = back else { return };
        let job = id.slot.job;
        // Where it cannot be written the update stands still, as any other.
        let Ok(entries) = requests::update(cx.view(self), now, job, &spec, over, out) else {
            return;
        };
        let own = self.by_id.values_mut().filter(|it| it.id.slot.job == job);
        own.for_each(|it| it.unproven = false);
        out.push(Effect::Tell(What::RolledBack { slot: id.slot.clone(), reason: how.to_owned() }));
        out.append(entries);
    }

    /// A copy of an older generation, whose turn may have come: it is stopped once there is
    /// nothing more to be done for its successor.
    pub(super) fn make_way(
        &mut self,
        cx: &mut AllocationsContext<'_>,
        now: Now,
        id: &AllocationId,
        roll: &Roll,
        out: &mut Outbox,
    ) {
        let goes = |it: &&Allocation| replacement::stops_for_successor(cx.cluster, &it.claim, roll);
        let Some(it) = self.by_id.get(id).filter(goes) else { return };
        let is_told = cx.cluster.card().cordoned;
        let leaves_it = is_told
            && feasibility::is_left(cx.view(self), &cx.cluster.me(), &id.slot, &it.generation);
        if cx.cluster.hindrance().is_some() || is_told != leaves_it {
            return;
        }
        if !feasibility::has_successor(
            cx.view(self),
            &cx.cluster.me(),
            &id.slot,
            (&it.generation, &roll.newest()),
        ) {
            // One that works is not given up for one that nobody can run.
            return out.look_again(id.slot.job, now.moment + feasibility::LOOK_EVERY);
        }
        let is_prepared = is_told || self.is_prepared(cx, now, id, roll.newest(), out);
        let turn = roll.generation(&id.slot);
        if is_prepared && self.by_id.get(id).is_some_and(|it| it.generation < turn) {
            self.stop_in_turn(cx, now, id, Cause::Unwanted, out);
        }
    }

    /// A copy may take long to end: it says that it is not ready, and so keeps its turn whoever else
    /// is to go meanwhile.
    pub(super) fn stop_in_turn(
        &mut self,
        cx: &mut AllocationsContext<'_>,
        now: Now,
        id: &AllocationId,
        cause: Cause,
        out: &mut Outbox,
    ) {
        if let Some(it) = self.by_id.get_mut(id).filter(|it| it.claim.is_ready()) {
            it.claim.on_trial = true;
            let claim = it.claim.clone();
            out.append(vec![Entry::Fact(Record::Claim(claim))]);
        }
        self.stop(cx, now, id, cause, out);
    }

    /// A copy whose generation is about to be forgotten goes on as one of the newest, if that does
    /// the same: nobody could tell later, and it would be replaced for nothing.
    pub(super) fn keep_up(
        &mut self,
        cluster: &Cluster,
        id: &AllocationId,
        newest: Generation,
        out: &mut Outbox,
    ) {
        let Some(it) = self.by_id.get_mut(id) else { return };
        let intent = cluster.state().job(&id.slot.job);
        let is_known = intent.is_some_and(|intent| intent.generations.contains(&it.generation));
        if is_known || !does_the_same(cluster.state(), &id.slot.group, &it.generation, &newest) {
            return;
        }
        it.generation = newest;
        it.claim.generation = newest;
        let claim = it.claim.clone();
        out.append(vec![Entry::Fact(Record::Claim(claim))]);
    }

    /// Whether the images of the successor are here, or cannot be; asks for the next one that is neither.
    fn is_prepared(
        &mut self,
        cx: &mut AllocationsContext<'_>,
        now: Now,
        id: &AllocationId,
        newest: Generation,
        out: &mut Outbox,
    ) -> bool {
        let is_missing = |it: &ImageSpec| {
            it.local_id().is_some_and(|id| !cx.bidding.bidder().stock.held.contains(&id))
        };
        let Some(image) = images_of(cx.cluster, &id.slot, &newest).into_iter().find(is_missing)
        else {
            return true;
        };
        let Some(it) = self.by_id.get_mut(id) else { return false };
        match it.ahead {
            // No other node can take over, so the old replica stays and the fetch is repeated.
            Some((_, Ahead::InVain))
                if volumes::required_home(cx.cluster, &id.slot) == Some(cx.cluster.me()) =>
            {
                it.ahead = None;
                out.look_again(id.slot.job, now.moment + feasibility::LOOK_EVERY);
                false
            }
            Some((of, ahead)) if of == newest => ahead == Ahead::InVain,
            _ => {
                it.ahead = Some((newest, Ahead::Coming(image.local_id())));
                out.push(Effect::Fetch { id: id.clone(), of: newest, image });
                false
            }
        }
    }

    /// The fetch of a successor's image came to its end.
    pub(crate) fn fetched(
        &mut self,
        cx: &mut AllocationsContext<'_>,
        now: Now,
        id: &AllocationId,
        of: Generation,
        is_here: bool,
        out: &mut Outbox,
    ) {
        let Some(it) = self.by_id.get_mut(id) else { return };
        if let Some((_, Ahead::Coming(image))) = it.ahead.filter(|(asked, _)| *asked == of) {
            it.ahead = (!is_here).then_some((of, Ahead::InVain));
            // The whole stock is told soon, and says the same.
            cx.bidding.add_image(image.filter(|_| is_here));
            out.mark(cx.cluster, cx.scheduler, now, [id.slot.job]);
        }
    }

    /// Copies that ran for long enough are good.
    pub(super) fn tick_trials(&mut self, now: Now, out: &mut Outbox) {
        let is_over = |it: &&mut Allocation| {
            it.trial.is_some_and(|until| until <= now.moment)
                && matches!(it.phase, Phase::Running(_))
                && it.stop.is_none()
        };
        let mut passed = Vec::new();
        for it in self.by_id.values_mut().filter(is_over) {
            it.trial = None;
            it.claim.on_trial = false;
            passed.push(Entry::Fact(Record::Claim(it.claim.clone())));
        }
        if !passed.is_empty() {
            out.append(passed);
        }
    }
}

fn images_of(cluster: &Cluster, slot: &SlotId, generation: &Generation) -> Vec<ImageSpec> {
    let group = cluster.state().spec(&generation.spec).and_then(|spec| spec.group(&slot.group));
    let tasks = group.into_iter().flat_map(|group| &group.tasks);
    tasks.filter_map(|task| task.run.image().cloned()).collect()
}
