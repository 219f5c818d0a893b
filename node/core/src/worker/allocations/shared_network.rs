//! Joining: copies in the network of another job's, which run where that does.
//!
//! ```text
//! web.2 is on h1 ─▶ the second copy that joins web is h1's alone ─▶ it starts in web.2's network
//!        └─ is started again, or goes ─▶ so is, or goes, whoever shared its network
//! ```
//!
//! Each is a job of its own: it has its own image, limits, checks and updates, and ends by itself.
//! Of a job with a copy on each node the one that is on the same node is meant. A batch stays where it
//! is when the other one goes, as with Docker: it may be about to end, and cannot go on elsewhere.
//!
//! Whatever would move a copy has to ask whether those may move that would follow it.

use std::time::Duration;

use gossip_core::fact::TaskEnd;
use gossip_core::id::{JobId, NodeId};
use gossip_core::market::{Call, Decline};
use gossip_core::slot::{Generation, GroupName, SlotId};
use gossip_core::spec::{GroupSpec, JobSpec, OnLoss, reference};

use super::Core;
use crate::allocation::{Allocation, Cause, Phase};
use crate::effect::{Effect, Now};
use crate::ledger::AllocationId;

/// How often it is looked whether the other one runs.
pub(super) const LOOK_EVERY: Duration = Duration::from_millis(500);

/// In which network a task starts.
pub(super) enum Joins {
    /// In none of another task.
    Nobody,
    /// In that of this start of an allocation.
    Start(AllocationId, u32),
    /// The other one is here, and does not run now.
    Later(AllocationId),
    /// The other one is not here any more.
    Parted,
}

impl Core {
    /// The copy whose network one is to share, if it is here and has one.
    fn partner(&self, spec: &JobSpec, name: &str, index: u32) -> Option<&Allocation> {
        let (job, group) = self.joined_to(spec, name)?;
        let counts = |it: &&Allocation| spec.global || it.id.slot.index == index;
        let here = self.allocations.values();
        let here = here.filter(|it| it.id.slot.job == job && it.id.slot.group == group.name);
        here.filter(|it| it.stop.is_none()).find(counts)
    }

    /// The job of that name, and the group whose copies have a network that can be shared.
    fn joined_to(&self, spec: &JobSpec, name: &str) -> Option<(JobId, &GroupSpec)> {
        let job = self.last_named(&spec.namespace, name)?;
        let group = self.state.spec_of(&job)?.1.groups.first()?;
        group.tasks.first()?.run.has_network().then_some((job, group))
    }

    /// What keeps copies of a job from sharing the network of another's here.
    fn lack(&self, spec: &JobSpec, name: &str) -> Decline {
        let is_there = self.last_named(&spec.namespace, name).is_some();
        let lacks = if is_there && self.joined_to(spec, name).is_none() {
            "has none of its own"
        } else {
            "does not run here"
        };
        let name = reference(&spec.namespace, name);
        Decline::NotBidding { reason: format!("{name}, whose network it is to share, {lacks}") }
    }

    /// Whether a copy would have nobody here whose network it is to share.
    pub(super) fn is_apart(&self, spec: &JobSpec, group: &GroupName, index: u32) -> bool {
        let joins = spec.group(group).and_then(GroupSpec::joins);
        joins.is_some_and(|name| self.partner(spec, name, index).is_none())
    }

    /// Why no copy of a group can run here, if it is for want of the other ones.
    pub(crate) fn apart(&self, spec: &JobSpec, group: &GroupSpec) -> Option<Decline> {
        let name = group.joins()?;
        let is_none = (1..=group.count).all(|index| self.partner(spec, name, index).is_none());
        is_none.then(|| self.lack(spec, name))
    }

    /// Leaves those slots of a call that can share the network they ask for here; says why that is
    /// none.
    pub(crate) fn keep_joined(&self, call: &mut Call, spec: &JobSpec) -> Option<Decline> {
        let name = spec.group(&call.group)?.joins()?;
        call.indices.retain(|index| self.partner(spec, name, *index).is_some());
        call.indices.is_empty().then(|| self.lack(spec, name))
    }

    /// The node that has the copy whose network a slot is to share: nobody else can run it. `None`
    /// where it joins nobody, `Some(None)` where that copy is nowhere.
    pub(super) fn partner_home(
        &self,
        slot: &SlotId,
        generation: &Generation,
    ) -> Option<Option<NodeId>> {
        let spec = self.state.spec(&generation.spec).filter(|spec| !spec.global)?;
        let name = spec.group(&slot.group)?.joins()?;
        let claimed = || {
            let (job, group) = self.joined_to(spec, name)?;
            let other = SlotId { job, group: group.name.clone(), index: slot.index };
            let claims = self.state.claims(&other).filter(|(node, _)| !self.is_lost(node));
            claims.max_by_key(|(node, claim)| claim.rank(**node)).map(|(node, _)| *node)
        };
        Some(claimed())
    }

    /// Why a slot waits, if it is for another job's copy.
    pub(crate) fn alone(&self, slot: &SlotId, generation: &Generation) -> Option<String> {
        let is_nowhere = self.partner_home(slot, generation)?.is_none();
        let spec = self.state.spec(&generation.spec)?;
        let name = reference(&spec.namespace, spec.group(&slot.group)?.joins()?);
        let why = format!("it shares the network of {name}.{}, which runs nowhere", slot.index);
        is_nowhere.then_some(why)
    }

    /// In which network an allocation's task is to start now.
    pub(super) fn joins(&self, id: &AllocationId) -> Joins {
        let Some(it) = self.allocations.get(id) else { return Joins::Nobody };
        let spec = self.state.spec(&it.generation.spec);
        let group = spec.and_then(|spec| spec.group(&id.slot.group));
        let task = it.task.as_ref().or_else(|| group?.tasks.first());
        let (Some(name), Some(spec)) = (task.and_then(|task| task.run.joins()), spec) else {
            return Joins::Nobody;
        };
        match self.partner(spec, name, id.slot.index) {
            None => Joins::Parted,
            Some(other) if matches!(other.phase, Phase::Running(_)) => {
                Joins::Start(other.id.clone(), other.restarts)
            }
            Some(other) => Joins::Later(other.id.clone()),
        }
    }

    /// Another one has the network of this start by now, or none: services that share an earlier
    /// one start anew.
    pub(super) fn part(&mut self, id: &AllocationId, start: Option<u32>, out: &mut Vec<Effect>) {
        let shares = |it: &&Allocation| {
            let is_old =
                it.joined.as_ref().is_some_and(|(other, then)| other == id && Some(*then) != start);
            is_old && it.has_task() && it.stop.is_none() && self.is_service(&it.generation)
        };
        let sharing = self.allocations.values().filter(shares).map(|it| it.id.clone());
        for id in sharing.collect::<Vec<_>>() {
            let Some(it) = self.allocations.get_mut(&id) else { continue };
            it.parted = true;
            let grace_ms = it.grace_ms();
            out.push(Effect::Stop { id, grace_ms });
        }
    }

    /// After a restart of this node: what runs shares the network that it was started in.
    pub(super) fn recall_networks(&mut self) {
        let running = self.allocations.values().filter(|it| it.has_task());
        let joins = running.filter_map(|it| match self.joins(&it.id) {
            Joins::Start(other, start) => Some((it.id.clone(), (other, start))),
            // That of a start which is over, and none that is to come.
            Joins::Later(other) => Some((it.id.clone(), (other, u32::MAX))),
            Joins::Nobody | Joins::Parted => None,
        });
        for (id, joined) in joins.collect::<Vec<_>>() {
            if let Some(it) = self.allocations.get_mut(&id) {
                it.joined = Some(joined);
            }
        }
    }

    /// Whether a copy would take one along that leaves files here for its next one.
    pub(super) fn takes_files_along(&self, it: &Allocation) -> bool {
        let follows =
            |other: &&Allocation| other.joined.as_ref().is_some_and(|(joined, _)| *joined == it.id);
        let mut others = self.allocations.values().filter(follows);
        others.any(|other| self.keeps(&other.claim.slot, &other.generation))
    }

    /// Whether all that share the network of a job's copies make way for what matters so much.
    pub(super) fn all_give_way(&self, spec: &JobSpec, to: u8) -> bool {
        let mut others = self.state.joining(spec);
        others.all(|(_, other)| {
            let keeps_files = other.groups.iter().any(GroupSpec::keeps_files);
            other.priority < to && other.on_loss == OnLoss::Replace && !keeps_files
        })
    }

    /// The node where a copy that shares the network of a slot's has its files.
    pub(super) fn home_of_joined(&self, slot: &SlotId, spec: &JobSpec) -> Option<NodeId> {
        self.state.joining(spec).find_map(|(job, other)| {
            let group = other.groups.iter().find(|group| group.keeps_files())?;
            let slot = SlotId { job: *job, group: group.name.clone(), index: slot.index };
            let mut claims = self.state.claims(&slot).filter(|(node, _)| !self.is_lost(node));
            claims.next().map(|(node, _)| *node)
        })
    }

    /// A task waits for the other one, which is here and does not run.
    pub(super) fn wait_for_network(&mut self, now: Now, id: &AllocationId) {
        if let Some(it) = self.allocations.get_mut(id) {
            it.phase = Phase::Waiting(now.moment + LOOK_EVERY);
        }
    }

    /// A task is left to whichever node has the other one by now.
    pub(super) fn follow_network(&mut self, now: Now, id: &AllocationId, out: &mut Vec<Effect>) {
        if let Some(it) = self.allocations.get_mut(id) {
            it.stop = Some(Cause::Parted);
        }
        self.finish(now, id, TaskEnd::Stopped, out);
    }
}
