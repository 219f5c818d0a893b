//! Preempting: what matters more gets the room of what matters less.
//!
//! Somebody who `seeking` room found that the least would have to go here: those tasks are told to
//! end, and the room is kept until the job has it. What was stopped is placed anew, as if its node
//! had been lost.
//!
//! Must never: stop what is not to run elsewhere, or what has files here; or stop anything before
//! it is written down why.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use gossip_core::fact::{Claim, ClaimState, Entry, Record};
use gossip_core::id::JobId;
use gossip_core::market::Call;
use gossip_core::moment::Moment;
use gossip_core::resources::Resources;
use gossip_core::slot::GroupName;
use gossip_core::spec::{GroupSpec, JobKind, JobSpec, OnLoss};

use super::Core;
use crate::allocation::{Allocation, Cause};
use crate::effect::{Effect, Now, Ticket};
use crate::footprint::Footprint;
use crate::ledger::{AllocationId, Ledger};
use crate::preemption::{Crowd, GOES_WITHIN, Lesser};

/// How long room is kept once whatever made way is gone: the next tender takes a tenth of that.
const KEPT_FOR: Duration = Duration::from_secs(2);

/// The same for tasks that start together: until whatever makes way on other nodes is gone, too.
const KEPT_FOR_ALL: Duration = GOES_WITHIN;

/// The same for the next task of a job whose last one just ended here.
const KEPT_FOR_NEXT: Duration = Duration::from_millis(500);

/// The most jobs for which room is kept.
const JOBS_MAX: usize = 256;

/// Room that is kept for a job.
#[derive(Clone, Debug)]
struct Kept {
    /// Of a job that others made way for: it counts as long as that lacks copies.
    group: Option<GroupName>,
    each: Resources,
    count: u32,
    /// From all that matter less than this.
    below: u8,
    /// The copy that it is for, and no other one of its job.
    only: Option<u32>,
    /// What has yet to go for it.
    going: BTreeSet<AllocationId>,
    /// Until when, and for how long once all of that is gone.
    until: Moment,
    lasts: Duration,
}

impl Kept {
    fn counts(&self, now: Moment) -> bool {
        self.count > 0 && (now < self.until || !self.going.is_empty())
    }
}

/// For whom room is kept here, and who is to go once that is on disk.
#[derive(Clone, Debug, Default)]
pub(super) struct Ways {
    kept: BTreeMap<JobId, Kept>,
    to_go: BTreeMap<Ticket, AllocationId>,
}

impl Ways {
    fn keep(&mut self, now: Moment, job: JobId, kept: Kept) {
        if self.kept.len() >= JOBS_MAX {
            self.kept.retain(|_, kept| kept.counts(now));
        }
        if self.kept.len() < JOBS_MAX || self.kept.contains_key(&job) {
            self.kept.insert(job, kept);
        }
    }

    fn of(&self, now: Moment, job: &JobId) -> Option<&Kept> {
        self.kept.get(job).filter(|kept| kept.counts(now))
    }

    /// A job took some of its room.
    pub(super) fn taken(&mut self, job: &JobId, count: usize) {
        if let Some(kept) = self.kept.get_mut(job) {
            kept.count = kept.count.saturating_sub(u32::try_from(count).unwrap_or(u32::MAX));
        }
    }

    /// A task is gone; perhaps the last for which somebody waits.
    fn ended(&mut self, now: Moment, id: &AllocationId) {
        for kept in self.kept.values_mut() {
            if kept.going.remove(id) && kept.going.is_empty() {
                kept.until = now + kept.lasts;
            }
        }
    }
}

impl Core {
    /// How much a copy matters, where it makes way for a group that matters so much.
    pub(super) fn gives_way(&self, claim: &Claim, to: u8, comes: &GroupSpec) -> Option<u8> {
        let job = &claim.slot.job;
        let (_, spec) = self.state.spec_of(job).filter(|(_, it)| it.priority < to)?;
        if comes.near.iter().any(|name| name == spec.known_as()) {
            return None;
        }
        let group = self.state.spec(&claim.generation.spec)?.group(&claim.slot.group)?;
        let goes_anywhere =
            spec.on_loss == OnLoss::Replace && !self.waits_for_lost(job) && !group.keeps_files();
        (goes_anywhere && self.all_give_way(spec, to)).then_some(spec.priority)
    }

    /// How much a job matters, of which somebody calls: perhaps for a copy of an older version.
    pub(super) fn priority(&self, job: &JobId, called: &JobSpec) -> u8 {
        self.state.spec_of(job).map_or(called.priority, |(_, spec)| spec.priority)
    }

    /// Somebody has no room for these slots, and finds that there is less to lose here than
    /// elsewhere.
    pub(super) fn give_way(&mut self, now: Now, call: &Call, out: &mut Vec<Effect>) {
        let Ok(spec) = self.called_spec(call) else { return };
        let Some(group) = spec.group(&call.group) else { return };
        let priority = self.priority(&call.job, &spec);
        // What is kept for the next of its tasks is no answer to this.
        let is_old = self.ways.of(now.moment, &call.job).is_some_and(|kept| kept.below > priority);
        let is_able = self.declines_all().is_none()
            && self.bidder.unfit(group).is_none()
            && self.away(now.moment, &call.job, &call.group, &call.generation).is_none();
        if is_old || !is_able || !self.lacks_copies(&call.job, &call.group) {
            return;
        }
        // Others may have bid with it, and are told that it is gone.
        let mut ledger = self.bidder.ledger.clone();
        ledger.release_all();
        let which = group.gpus();
        let each = ledger.whole(&group.ask(), &which);
        let lesser = self.allocations.values().filter(|it| !goes(it)).filter_map(|it| {
            let priority = self.gives_way(&it.claim, priority, group)?;
            let takes = ledger.claimed_for(&it.id, &which);
            Some(Lesser { it: it.id.clone(), priority, since: it.claim.since, takes })
        });
        let free = self.spare(&ledger, now.moment, call, priority);
        let gpus = free.gpus.min(ledger.free_for(&which).gpus);
        let mut crowd = Crowd::new(Resources { gpus, ..free }, lesser.collect());
        let most = self.bidder.bound(&spec, &call.job, group).map_or(u64::MAX, |(most, _)| most);
        let ways = call.indices.iter().zip(0..most).map_while(|_| crowd.make_way(&each));
        let ways: Vec<_> = ways.collect();
        let count = u32::try_from(ways.len()).unwrap_or(u32::MAX);
        if count == 0 {
            return;
        }
        self.bidder.ledger = ledger;
        let going: BTreeSet<_> = ways.into_iter().flatten().map(|it| it.it).collect();
        let lasts = if spec.gang { KEPT_FOR_ALL } else { KEPT_FOR };
        let kept = Kept {
            group: Some(call.group.clone()),
            each,
            count,
            below: priority.saturating_add(1),
            only: None,
            going: going.clone(),
            until: now.moment + lasts,
            lasts,
        };
        self.ways.keep(now.moment, call.job, kept);
        going.iter().for_each(|id| self.outweigh(now, id, out));
    }

    /// Stops a copy for one that matters more. It is written down first: an agent that starts anew
    /// must not take that for its end.
    fn outweigh(&mut self, now: Now, id: &AllocationId, out: &mut Vec<Effect>) {
        let Some(it) = self.allocations.get_mut(id).filter(|it| it.has_task()) else {
            return self.stop(now, id, Cause::Outweighed, out);
        };
        let claim = it.say(ClaimState::Stopping, now.wall);
        let ticket = self.append(vec![Entry::Fact(Record::Claim(claim))], out);
        self.ways.to_go.insert(ticket, id.clone());
    }

    /// That is on disk.
    pub(super) fn outweighed(&mut self, now: Now, ticket: Ticket, out: &mut Vec<Effect>) {
        if let Some(id) = self.ways.to_go.remove(&ticket) {
            self.stop(now, &id, Cause::Outweighed, out);
        }
    }

    /// It does not get there: the copy goes on.
    pub(super) fn not_outweighed(&mut self, ticket: Ticket) {
        let id = self.ways.to_go.remove(&ticket);
        if let Some(it) = id.and_then(|id| self.allocations.get_mut(&id)) {
            it.claim.state = ClaimState::Running;
        }
    }

    /// What was told to make way before this start goes on doing so.
    pub(super) fn go_on_making_way(&mut self, now: Now, out: &mut Vec<Effect>) {
        let is_stopping = self.allocations.values().filter(|it| it.is_outweighed());
        for id in is_stopping.map(|it| it.id.clone()).collect::<Vec<_>>() {
            self.stop(now, &id, Cause::Outweighed, out);
        }
    }

    /// A task is gone. What matters less does not get its room before the next one of its job, nor
    /// does a copy that had no place before the successor of one that made way for an update.
    pub(super) fn keep_for_next(&mut self, now: Moment, id: &AllocationId) {
        self.ways.ended(now, id);
        let (job, index) = (id.slot.job, id.slot.index);
        let Some((_, spec)) = self.state.spec_of(&job) else { return };
        let Some(group) = spec.group(&id.slot.group) else { return };
        let (has_next, only) = match spec.kind {
            JobKind::Service => (self.state.wants_any(&job), Some(index)),
            // Those before it ended, or run.
            JobKind::Batch => (index < group.count, None),
        };
        if has_next && self.ways.of(now, &job).is_none() {
            let kept = Kept {
                group: None,
                each: group.ask(),
                count: 1,
                below: spec.priority,
                only,
                going: BTreeSet::new(),
                until: now + KEPT_FOR_NEXT,
                lasts: KEPT_FOR_NEXT,
            };
            self.ways.keep(now, job, kept);
        }
    }

    /// How many copies of a group there is room for beside what is kept for others; `None` where
    /// nothing is.
    pub(crate) fn fits_beside_kept(
        &self,
        now: Moment,
        call: &Call,
        spec: &JobSpec,
    ) -> Option<usize> {
        let priority = self.priority(&call.job, spec);
        let group = spec.group(&call.group)?;
        // Whatever is free now, though more may be in a moment: who just made way is back soon.
        let left = |kept| self.bidder.ledger.free().saturating_sub(&kept).holds(&group.ask());
        let bounds = [
            self.kept_from(now, call, priority).map(left),
            self.beside_successors(now, call, spec),
        ];
        bounds.into_iter().flatten().min().map(|most| usize::try_from(most).unwrap_or(usize::MAX))
    }

    /// The same of the ports and pools of copies that just made way for their successors, whoever
    /// asks: nothing could take those back.
    fn beside_successors(&self, now: Moment, call: &Call, spec: &JobSpec) -> Option<u64> {
        let awaited = self.ways.kept.iter().filter(|(job, kept)| {
            let is_called = |only| **job == call.job && call.indices.contains(&only);
            kept.counts(now) && kept.only.is_some_and(|only| !is_called(only))
        });
        let specs = awaited.filter_map(|(job, _)| Some(self.state.spec_of(job)?.1));
        let next: Vec<_> =
            specs.filter_map(|it| Some(Footprint::of(it, it.groups.first()?))).collect();
        next.first()?;
        let mut ground = self.bidder.ledger.ground();
        ground.held.extend(next.iter().map(|it| (it, 1)));
        ground.bound(&Footprint::of(spec, spec.group(&call.group)?)).map(|(most, _)| most)
    }

    /// What will be free for a job once all that was told to stop is gone, and others have what is
    /// kept for them.
    fn spare(&self, ledger: &Ledger, now: Moment, call: &Call, priority: u8) -> Resources {
        let going = self.allocations.values().filter(|it| goes(it));
        let free = going.fold(ledger.free(), |sum, it| sum.saturating_add(&ledger.claimed(&it.id)));
        free.saturating_sub(&self.kept_from(now, call, priority).unwrap_or_default())
    }

    /// The room that those who are called do not get here though it is free; `None` where all of it
    /// is for anybody.
    fn kept_from(&self, now: Moment, call: &Call, priority: u8) -> Option<Resources> {
        let others = self.ways.kept.iter().filter(|(job, kept)| {
            let is_for_others = match **job == call.job {
                true => kept.only.is_some_and(|only| !call.indices.contains(&only)),
                false => kept.below > priority,
            };
            let lacks = |group| self.lacks_copies(job, group);
            is_for_others && kept.counts(now) && kept.group.as_ref().is_none_or(lacks)
        });
        let room = others.map(|(_, kept)| kept.each.times(kept.count));
        room.reduce(|sum, kept| sum.saturating_add(&kept))
    }

    /// Whether copies of a group are wanted that nobody has, as far as is known here.
    pub(super) fn lacks_copies(&self, job: &JobId, group: &GroupName) -> bool {
        let done = self.drives.get(job).map_or(0, |drive| drive.done);
        let is_open = |slot| !self.is_claimed(&slot, None, |node| !self.is_lost(node));
        // The log may not have brought it yet.
        self.state.spec_of(job).is_none()
            || self.state.wanted_after(job, done).filter(|it| it.group == *group).any(is_open)
    }
}

/// Whether a task was told to end, or is to be.
fn goes(it: &Allocation) -> bool {
    it.stop.is_some() || it.is_outweighed() || it.over.is_some()
}
