//! Copies in the network of another job's, which run where that does.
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
use gossip_core::spec::JobSpec;

use super::{Allocations, AllocationsContext};
use crate::cluster::Cluster;
use crate::effect::{Effect, Now};
use crate::outbox::Outbox;
use crate::policy::{job_status, network, volumes};
use crate::worker::allocation::{Allocation, Cause, Phase};
use crate::worker::ledger::AllocationId;

/// How often it is looked whether the other one runs.
pub(crate) const LOOK_EVERY: Duration = Duration::from_millis(500);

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

impl Allocations {
    /// The copy whose network one is to share, if it is here and has one.
    pub(crate) fn partner(
        &self,
        cluster: &Cluster,
        spec: &JobSpec,
        name: &str,
        index: u32,
    ) -> Option<&Allocation> {
        let (job, group) = network::joined_to(cluster, spec, name)?;
        let counts = |it: &&Allocation| spec.global || it.id.slot.index == index;
        let here = self.by_id.values();
        let here = here.filter(|it| it.id.slot.job == job && it.id.slot.group == group.name);
        here.filter(|it| it.stop.is_none()).find(counts)
    }

    /// In which network an allocation's task is to start now.
    pub(super) fn joins(&self, cluster: &Cluster, id: &AllocationId) -> Joins {
        let Some(it) = self.by_id.get(id) else { return Joins::Nobody };
        let spec = cluster.state().spec(&it.generation.spec);
        let group = spec.and_then(|spec| spec.group(&id.slot.group));
        let task = it.task.as_ref().or_else(|| group?.tasks.first());
        let (Some(name), Some(spec)) = (task.and_then(|task| task.run.joins()), spec) else {
            return Joins::Nobody;
        };
        match self.partner(cluster, spec, name, id.slot.index) {
            None => Joins::Parted,
            Some(other) if matches!(other.phase, Phase::Running(_)) => {
                Joins::Start(other.id.clone(), other.restarts)
            }
            Some(other) => Joins::Later(other.id.clone()),
        }
    }

    /// Another one has the network of this start by now, or none: services that share an earlier
    /// one start anew.
    pub(super) fn part(
        &mut self,
        cluster: &Cluster,
        id: &AllocationId,
        start: Option<u32>,
        out: &mut Outbox,
    ) {
        let shares = |it: &&Allocation| {
            let is_old =
                it.joined.as_ref().is_some_and(|(other, then)| other == id && Some(*then) != start);
            is_old
                && it.has_task()
                && it.stop.is_none()
                && job_status::is_service(cluster, &it.generation)
        };
        let sharing = self.by_id.values().filter(shares).map(|it| it.id.clone());
        for id in sharing.collect::<Vec<_>>() {
            let Some(it) = self.by_id.get_mut(&id) else { continue };
            it.parted = true;
            let grace_ms = it.grace_ms();
            out.push(Effect::Stop { id, grace_ms });
        }
    }

    /// After a restart of this node: what runs shares the network that it was started in.
    pub(super) fn recall_networks(&mut self, cluster: &Cluster) {
        let running = self.by_id.values().filter(|it| it.has_task());
        let joins = running.filter_map(|it| match self.joins(cluster, &it.id) {
            Joins::Start(other, start) => Some((it.id.clone(), (other, start))),
            // That of a start which is over, and none that is to come.
            Joins::Later(other) => Some((it.id.clone(), (other, u32::MAX))),
            Joins::Nobody | Joins::Parted => None,
        });
        for (id, joined) in joins.collect::<Vec<_>>() {
            if let Some(it) = self.by_id.get_mut(&id) {
                it.joined = Some(joined);
            }
        }
    }

    /// Whether a copy would take one along that leaves files here for its next one.
    pub(super) fn takes_files_along(&self, cluster: &Cluster, it: &Allocation) -> bool {
        let follows =
            |other: &&Allocation| other.joined.as_ref().is_some_and(|(joined, _)| *joined == it.id);
        let mut others = self.by_id.values().filter(follows);
        others.any(|other| volumes::keeps(cluster, &other.claim.slot, &other.generation))
    }

    /// A task waits for something of this node, such as the task whose network it joins.
    pub(super) fn delay_launch(&mut self, now: Now, id: &AllocationId) {
        if let Some(it) = self.by_id.get_mut(id) {
            it.phase = Phase::Waiting(now.moment + LOOK_EVERY);
        }
    }

    /// A task is left to whichever node has the other one by now.
    pub(super) fn follow_network(
        &mut self,
        cx: &mut AllocationsContext<'_>,
        now: Now,
        id: &AllocationId,
        out: &mut Outbox,
    ) {
        if let Some(it) = self.by_id.get_mut(id) {
            it.stop = Some(Cause::Parted);
        }
        self.finish(cx, now, id, TaskEnd::Stopped, out);
    }
}
