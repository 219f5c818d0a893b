//! What matters more gets the room of what matters less.
//!
//! Somebody who `preempt` room found that the least would have to go here: those tasks are told to
//! end, and the room is kept until the job has it. What was stopped is placed anew, as if its node
//! had been lost.
//!
//! Must never: stop what is not to run elsewhere, or what has files here; or stop anything before
//! it is written down why.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use gossip_core::id::JobId;
use gossip_core::market::Call;
use gossip_core::moment::Moment;
use gossip_core::resources::Resources;
use gossip_core::slot::{GroupName, SlotId};
use gossip_core::spec::{JobKind, JobSpec};

use super::{Bidding, BiddingContext, calls};
use crate::cluster::Cluster;
use crate::effect::Now;
use crate::policy::preemption::{Crowd, GOES_WITHIN, Lesser};
use crate::policy::{job_status, priority, sizing};
use crate::view::View;
use crate::worker::allocation::Allocation;
use crate::worker::footprint::Footprint;
use crate::worker::ledger::{AllocationId, Ledger};
use crate::worker::memory::Demand;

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
}

impl Ways {
    pub(super) fn total(&self, now: Moment) -> Resources {
        let kept = self.kept.values().filter(|it| it.counts(now));
        kept.fold(Resources::default(), |sum, it| sum.saturating_add(&it.each.times(it.count)))
    }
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

impl Bidding {
    /// Somebody has no room for these slots, and finds that there is less to lose here than
    /// elsewhere.
    /// Returns the allocations to preempt.
    pub(crate) fn give_way(
        &mut self,
        cx: BiddingContext<'_>,
        now: Now,
        call: &Call,
    ) -> BTreeSet<AllocationId> {
        let Ok(spec) = calls::called_spec(cx.cluster, call) else { return BTreeSet::new() };
        let Some(group) = spec.group(&call.group) else { return BTreeSet::new() };
        let newest =
            cx.cluster.state().spec_of(&call.job).map(|(_, newest)| newest).unwrap_or(&spec);
        let priority = newest.priority;
        // What is kept for the next of its tasks is no answer to this.
        let is_old = self.ways.of(now.moment, &call.job).is_some_and(|kept| kept.below > priority);
        let is_able = cx.cluster.declines_all().is_none()
            && self.bidder.unfit(group).is_none()
            && self.away(now.moment, &call.job, &call.group, &call.generation).is_none();
        if is_old || !is_able || !job_status::lacks_copies(cx.view(self), &call.job, &call.group) {
            return BTreeSet::new();
        }
        // Others may have bid with it, and are told that it is gone.
        let mut ledger = self.bidder.ledger.clone();
        ledger.release_all();
        let which = group.gpus();
        let each = ledger.whole(&group.ask(), &which);
        let lesser = cx.allocations.all().values().filter(|it| !goes(it)).filter_map(|it| {
            let priority = priority::gives_way(cx.cluster, &it.claim, newest, group)?;
            let takes = ledger.claimed_for(&it.id, &which);
            Some(Lesser { it: it.id.clone(), priority, since: it.claim.since, takes })
        });
        let free = self.spare(cx.view(self), &ledger, now.moment, call, priority);
        let gpus = free.gpus.min(ledger.free_for(&which).gpus);
        let mut crowd = Crowd::new(
            Resources {
                gpus,
                memory_bytes: free.memory_bytes.saturating_sub(self.memory.excess(&ledger)),
                ..free
            },
            lesser.collect(),
        );
        let most = self.bidder.bound(&spec, &call.job, group).map_or(u64::MAX, |(most, _)| most);
        let ways = call.indices.iter().zip(0..most).map_while(|_| crowd.make_way(&each));
        let ways: Vec<_> = ways.collect();
        let count = u32::try_from(ways.len()).unwrap_or(u32::MAX);
        // Nothing is stopped for a task that would still not fit into the memory.
        let freed = ways.iter().flatten().map(|lesser| {
            self.memory.used_by(&ledger, &lesser.it.slot).unwrap_or(lesser.takes.memory_bytes)
        });
        let slots = call.indices.iter().take(ways.len()).map(|index| SlotId {
            job: call.job,
            group: call.group.clone(),
            index,
        });
        let needed = slots.map(|slot| sizing::size(cx.view(self), &slot, group)).max().unwrap_or(0);
        let going = cx
            .allocations
            .all()
            .values()
            .filter(|own| goes(own))
            .map(|own| ledger.claimed(&own.id).memory_bytes);
        if count == 0
            || freed
                .chain(going)
                .fold(self.memory.headroom(&ledger, Demand::Reserved), u64::saturating_add)
                < needed
        {
            return BTreeSet::new();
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
        going
    }

    /// A task is gone. What matters less does not get its room before the next one of its job, nor
    /// does a copy that had no place before the successor of one that made way for an update.
    pub(crate) fn keep_for_next(&mut self, cluster: &Cluster, now: Moment, id: &AllocationId) {
        self.ways.ended(now, id);
        let (job, index) = (id.slot.job, id.slot.index);
        let Some((_, spec)) = cluster.state().spec_of(&job) else { return };
        let Some(group) = spec.group(&id.slot.group) else { return };
        let (has_next, only) = match spec.kind {
            JobKind::Service => (cluster.state().wants_any(&job), Some(index)),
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
        view: View<'_>,
        now: Moment,
        call: &Call,
        spec: &JobSpec,
    ) -> Option<usize> {
        let priority = priority::priority(view.cluster, &call.job, spec);
        let group = spec.group(&call.group)?;
        // Whatever is free now, though more may be in a moment: who just made way is back soon.
        let left = |kept| self.bidder.ledger.free().saturating_sub(&kept).holds(&group.ask());
        let bounds = [
            self.kept_from(view, now, call, priority).map(left),
            self.beside_successors(view.cluster, now, call, spec),
        ];
        bounds.into_iter().flatten().min().map(|most| usize::try_from(most).unwrap_or(usize::MAX))
    }

    /// The same of the ports and pools of copies that just made way for their successors, whoever
    /// asks: nothing could take those back.
    fn beside_successors(
        &self,
        cluster: &Cluster,
        now: Moment,
        call: &Call,
        spec: &JobSpec,
    ) -> Option<u64> {
        let awaited = self.ways.kept.iter().filter(|(job, kept)| {
            let is_called = |only| **job == call.job && call.indices.contains(&only);
            kept.counts(now) && kept.only.is_some_and(|only| !is_called(only))
        });
        let specs = awaited.filter_map(|(job, _)| Some(cluster.state().spec_of(job)?.1));
        let next: Vec<_> =
            specs.filter_map(|it| Some(Footprint::of(it, it.groups.first()?))).collect();
        next.first()?;
        let mut ground = self.bidder.ledger.ground();
        ground.held.extend(next.iter().map(|it| (it, 1)));
        ground.bound(&Footprint::of(spec, spec.group(&call.group)?)).map(|(most, _)| most)
    }

    /// What will be free for a job once all that was told to stop is gone, and others have what is
    /// kept for them.
    fn spare(
        &self,
        view: View<'_>,
        ledger: &Ledger,
        now: Moment,
        call: &Call,
        priority: u8,
    ) -> Resources {
        let going = view.allocations.all().values().filter(|it| goes(it));
        let free = going.fold(ledger.free(), |sum, it| sum.saturating_add(&ledger.claimed(&it.id)));
        free.saturating_sub(&self.kept_from(view, now, call, priority).unwrap_or_default())
    }

    /// The room that those who are called do not get here though it is free; `None` where all of it
    /// is for anybody.
    fn kept_from(
        &self,
        view: View<'_>,
        now: Moment,
        call: &Call,
        priority: u8,
    ) -> Option<Resources> {
        let others = self.ways.kept.iter().filter(|(job, kept)| {
            let is_for_others = match **job == call.job {
                true => kept.only.is_some_and(|only| !call.indices.contains(&only)),
                false => kept.below > priority,
            };
            let lacks = |group| job_status::lacks_copies(view, job, group);
            is_for_others && kept.counts(now) && kept.group.as_ref().is_none_or(lacks)
        });
        let room = others.map(|(_, kept)| kept.each.times(kept.count));
        room.reduce(|sum, kept| sum.saturating_add(&kept))
    }

    /// Deducts claimed slots from the job's reservation.
    pub(crate) fn use_reservation(&mut self, job: &JobId, count: usize) {
        self.ways.taken(job, count);
    }
}

/// Whether a task was told to end, or is to be.
fn goes(it: &Allocation) -> bool {
    it.stop.is_some() || it.is_outweighed() || it.over.is_some()
}
