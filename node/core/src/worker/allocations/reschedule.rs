//! Giving back: what this machine has no room to start goes to another.
//!
//! A full disk or a taken port is no fault of the task: others may well run it. The claim
//! then ends with an outcome that is not final, so that its slot is tendered anew, and this
//! node bids for nothing of that group for a while, or it would win again. Who gave a slot
//! back is read from the log. Once every other living member has, or it was given back too
//! often, the failure here is the task's end as any other.
//!
//! A job may ask that a copy which failed is *rescheduled*: given back so, a few times, and offered
//! first to a node that has not had it.
//!
//! Only what does not run may be given back: nothing is ever doubled by it. What has files here
//! from when it ran waits for room: elsewhere it would begin without them.

use std::collections::BTreeMap;
use std::time::Duration;

use gossip_core::fact::TaskEnd;
use gossip_core::id::{JobId, NodeId};
use gossip_core::market::Decline;
use gossip_core::moment::Moment;
use gossip_core::slot::{Generation, GroupName, SlotId};
use gossip_core::spec::GroupSpec;

use super::Core;
use crate::allocation::Allocation;
use crate::effect::{Effect, Now};
use crate::ledger::AllocationId;

/// How long a node does not bid for a group of which it gave something back: a tender of
/// the others takes a tenth of that. It doubles while that goes on.
pub(super) const AWAY_FIRST: Duration = Duration::from_secs(3);

/// The longest: room that was made is used then at the latest.
const AWAY_MAX: Duration = Duration::from_secs(60);

/// Whatever is given back leaves an outcome in the log, so a slot of one generation is not
/// given back more often. Where one node alone has room for it, that is some ten minutes.
pub(super) const TIMES_MAX: usize = 16;

/// So often in a row a service's copy is started again on its node before it is rescheduled.
const RESTARTS_FIRST: u32 = 2;

/// For how many groups it is remembered; the oldest job goes first.
const GROUPS_MAX: usize = 1024;

type Of = (JobId, GroupName, Generation);

/// Groups that this node could not start lately.
#[derive(Clone, Debug, Default)]
pub(super) struct GivenBack {
    groups: BTreeMap<Of, Away>,
}

#[derive(Clone, Debug)]
struct Away {
    until: Moment,
    pause: Duration,
    reason: String,
}

impl GivenBack {
    fn note(&mut self, now: Moment, of: Of, reason: String) {
        let last = self.groups.get(&of);
        if last.is_some_and(|last| now < last.until) {
            // Of several copies that came here at once, the first says it for all.
            return;
        }
        let pause = last.map_or(AWAY_FIRST, |last| (last.pause * 2).min(AWAY_MAX));
        self.keep(of, Away { until: now + pause, pause, reason });
    }

    fn keep(&mut self, of: Of, away: Away) {
        if !self.groups.contains_key(&of) && self.groups.len() >= GROUPS_MAX {
            self.groups.pop_first();
        }
        self.groups.insert(of, away);
    }

    /// Something of that group runs here: whatever was lacking is there.
    pub(super) fn forgive(&mut self, slot: &SlotId, generation: &Generation) {
        if !self.groups.is_empty() {
            self.groups.remove(&(slot.job, slot.group.clone(), *generation));
        }
    }
}

impl Core {
    /// Why this node takes nothing of a group for now that it could not start.
    pub(crate) fn away(
        &self,
        now: Moment,
        job: &JobId,
        group: &GroupName,
        generation: &Generation,
    ) -> Option<Decline> {
        let of = (*job, group.clone(), *generation);
        let away = self.given_back.groups.get(&of).filter(|away| now < away.until)?;
        Some(Decline::Unfit { reason: away.reason.clone() })
    }

    /// A copy was stopped here to run elsewhere: it would come straight back if this node were
    /// cheaper for having its image.
    pub(super) fn stand_aside(&mut self, now: Moment, (job, group, own): Of) {
        let called = self.state.spec_of(&job).map(|(newest, _)| newest).filter(|it| *it != own);
        for generation in called.into_iter().chain([own]) {
            let reason = "it has just passed a copy on".to_owned();
            let away = Away { until: now + AWAY_FIRST, pause: AWAY_FIRST, reason };
            self.given_back.keep((job, group.clone(), generation), away);
        }
    }

    /// A task was not started, and this machine is to blame.
    pub(super) fn not_here(
        &mut self,
        now: Now,
        id: &AllocationId,
        end: TaskEnd,
        out: &mut Vec<Effect>,
    ) {
        let Some(it) = self.allocations.get(id).filter(|it| it.has_task()) else { return };
        let generation = it.generation;
        if it.task.as_ref().is_some_and(|task| task.run.joins().is_some()) {
            // The other one may have ended in the meantime; nobody else can run it.
            let lost = TaskEnd::Lost { reason: end.to_string() };
            return self.ended(now, id, lost, out);
        }
        if it.stop.is_some() || !self.may_run_elsewhere(it) {
            return self.ended(now, id, end, out);
        }
        let reason = match end {
            TaskEnd::NotStarted { reason, .. } => reason,
            other => other.to_string(),
        };
        let of = (id.slot.job, id.slot.group.clone(), generation);
        self.given_back.note(now.moment, of, reason.clone());
        self.finish(now, id, TaskEnd::unstarted(reason), out);
    }

    /// Whether a living member may have what is lacking here: one that has not tried it yet.
    fn may_run_elsewhere(&self, it: &Allocation) -> bool {
        let (slot, generation) = (&it.id.slot, &it.generation);
        let group = self.state.spec(&generation.spec).and_then(|spec| spec.group(&slot.group));
        let has_left_files = it.has_run && group.is_some_and(GroupSpec::keeps_files);
        if has_left_files || self.home(slot, generation) == Some(self.me) {
            return false;
        }
        let by = self.givers(slot, generation);
        let mut others = self.alive().into_iter().filter(|node| *node != self.me);
        // Since it ran here, things may have changed elsewhere, too.
        by.len() < TIMES_MAX && others.any(|node| it.has_run || !by.contains(&node))
    }

    /// Who gave a slot back, the last one last.
    fn givers(&self, slot: &SlotId, generation: &Generation) -> Vec<NodeId> {
        let ends = self.state.outcomes(slot).filter(|(rank, _)| rank.generation == *generation);
        let given = ends.filter(|(_, it)| matches!(it.end, TaskEnd::GivenBack { .. }));
        given.map(|(rank, _)| rank.node).collect()
    }

    /// Whether a copy whose task ended so is placed anew; `is_last` if it would not be started again.
    pub(super) fn is_rescheduled(&self, id: &AllocationId, end: &TaskEnd, is_last: bool) -> bool {
        let Some(it) = self.allocations.get(id).filter(|it| it.stop.is_none()) else {
            return false;
        };
        let most = self.state.spec_of(&id.slot.job).and_then(|(_, spec)| spec.reschedules);
        most.is_some_and(|most| {
            let has_failed = match self.is_service(&it.generation) {
                true => it.streak >= RESTARTS_FIRST,
                false => is_last && !end.is_success(),
            };
            has_failed
                && end.is_final()
                && !self.keeps_files(it)
                && self.givers(&id.slot, &it.generation).len() < most.get() as usize
        })
    }

    /// Of those with room for a slot that is rescheduled, the one that had it longest ago, or never.
    pub(super) fn untried(&self, slot: &SlotId, generation: &Generation) -> Option<NodeId> {
        self.state.spec_of(&slot.job)?.1.reschedules?;
        let by = Some(self.givers(slot, generation)).filter(|by| !by.is_empty())?;
        let group = self.state.spec(&generation.spec)?.group(&slot.group)?;
        let takers = self
            .least_prices(group)
            .into_iter()
            .filter(|(node, _)| self.would_take(node, slot, group));
        let best =
            takers.min_by_key(|(node, price)| (by.iter().rposition(|it| it == node), *price));
        best.map(|(node, _)| node)
    }
}
