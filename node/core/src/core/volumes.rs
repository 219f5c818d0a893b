//! Writes this node's volume copies to its card, and answers the agent's questions about them.

use std::collections::{BTreeMap, BTreeSet};

use gossip_core::fact::{Entry, NodeCard, Record};
use gossip_core::id::NodeId;
use gossip_core::log::LogId;
use gossip_core::mirror::Mirror;
use gossip_core::room::Room;
use gossip_core::slot::SlotId;
use gossip_core::spec::JobSpec;
use gossip_core::volume::Copies;

use super::Core;
use crate::effect::Now;
use crate::policy::job_status;
use crate::policy::volumes::copies::Volume;
use crate::policy::volumes::mirror_space::{self, Addition, Refusal};
use crate::policy::volumes::records::{self, TaskEvent, VolumeChange};
use crate::policy::volumes::{has_volumes, mirrors, moves, recovery};
use crate::view::volume_views::VolumeView;
use crate::worker::ledger::AllocationId;

impl Core {
    /// All volumes of the cluster.
    pub fn volume_views(&self) -> Vec<VolumeView> {
        self.view().volume_views()
    }

    /// This node's copies. They may not be durable yet.
    pub fn volume_copies(&self) -> &Copies {
        &self.cluster.card().volumes
    }

    /// The id of the copy that an allocation mounts, for each of its recorded volumes.
    pub fn mounted_copies(&self, id: &AllocationId) -> Option<BTreeMap<String, u64>> {
        let spec = self.cluster.state().spec(&self.allocations().get(id)?.generation.spec)?;
        let copy = |it: Volume<'_>| Some((it.name().to_owned(), it.local_copy()?.copy.id));
        Volume::of_slot(&self.cluster, spec, &id.slot).into_iter().map(copy).collect()
    }

    /// Whether a task of this node has one of these copies.
    pub fn mounts_any(&self, ids: &BTreeSet<u64>) -> bool {
        ids.iter().any(|id| records::is_mounted(self.view(), *id))
    }

    /// The copies that a drain still has to move, each with a node that can take it.
    pub fn volumes_to_evacuate(&self) -> Vec<(u64, Option<NodeId>)> {
        moves::for_drain(self.view())
    }

    /// `None` unless this node is the volume's primary.
    pub fn mirror_placement(
        &self,
        mirror: &Mirror,
        failing: &BTreeSet<NodeId>,
        distant: &BTreeSet<NodeId>,
    ) -> Option<mirrors::MirrorPlacement> {
        mirrors::placement(self.view(), mirror, failing, distant)
    }

    /// The space that each copy of a replicated volume takes.
    pub fn mirror_size(&self, mirror: &Mirror) -> u64 {
        mirror_space::size(&self.cluster, mirror)
    }

    /// The most that its namespace's quota lets an elastic volume take.
    pub fn mirror_allowance(&self, mirror: &Mirror) -> Option<u64> {
        mirror_space::allowed(&self.cluster, mirror)
    }

    /// Checks the limits on replicated volumes, and chooses a new one's primary.
    pub fn admit_mirror(
        &self,
        pending: &[Addition],
        new: &Addition,
    ) -> Result<Option<NodeId>, Refusal> {
        mirror_space::admit(&self.cluster, pending, new)
    }

    /// Whether a node accepts work, and could run these groups.
    pub fn could_run(&self, node: &NodeId, groups: &[gossip_core::spec::GroupSpec]) -> bool {
        let is_eligible =
            |group| crate::policy::eligibility::appears_eligible(self.view(), node, group);
        !self.cluster.declines(node) && groups.iter().all(is_eligible)
    }

    /// Whether a task that mounts this replicated volume is waiting for a node.
    pub fn mirror_has_unplaced_task(&self, mirror: &Mirror) -> bool {
        mirrors::users(&self.cluster, mirror)
            // A global service always lacks its replicas on the other nodes.
            .filter(|(_, spec, _)| !spec.global)
            .any(|(job, _, group)| job_status::lacks_copies(self.view(), &job, &group.name))
    }

    /// Whether a job's replicated volumes are on their way to one node, and if so, whether data is copied.
    pub fn gathers_volumes(&self, spec: &JobSpec) -> Option<bool> {
        mirrors::gathering(&self.cluster, spec)
    }

    /// Why the jobs of a replicated volume could not run on a node.
    pub fn mirror_obstacle(&self, mirror: &Mirror, node: &NodeId) -> Option<String> {
        let is_closed = self.cluster.is_lost(node) || self.cluster.declines(node);
        mirrors::Companions::of(&self.cluster, mirror).obstacle(self.view(), node).or_else(|| {
            is_closed.then(|| format!("{} is unreachable or accepts no work", self.node_name(node)))
        })
    }

    /// Whether a task's volume or its work has moved on, although its node cannot record that.
    pub fn is_superseded(&self, node: &NodeId, claim: &gossip_core::fact::Claim) -> bool {
        self.cluster.is_superseded(node, claim)
    }

    /// Whether the slot has volumes, and all are replicated.
    pub fn has_only_mirrors(&self, spec: &JobSpec, slot: &SlotId) -> bool {
        let volumes = Volume::of_slot(&self.cluster, spec, slot);
        !volumes.is_empty() && volumes.iter().all(|volume| volume.mirror.is_some())
    }

    /// Applies a requested change. Returns the records to append.
    pub(super) fn change_volumes(
        &mut self,
        now: Now,
        change: VolumeChange,
    ) -> Result<Vec<Entry>, String> {
        let copies = records::after_change(self.view(), now.wall, change)?;
        let entries = self.set_volumes(copies);
        if !entries.is_empty() {
            self.mark_own(now);
        }
        Ok(entries)
    }

    /// This takes effect even if it cannot be written, so that the node still stops tasks and hands over.
    pub(super) fn note_mirrors(&mut self, now: Now, copies: Copies) -> Result<Vec<Entry>, String> {
        self.change_volumes(now, VolumeChange::Mirrors(copies))?;
        let can_write = !self.cluster.is_outcast() && self.cluster.room() != Room::Nothing;
        let is_written =
            self.state().node(&self.me()).is_some_and(|card| card.volumes == *self.volume_copies());
        Ok(Vec::from_iter(
            (can_write && !is_written)
                .then(|| Entry::Fact(Record::Card(self.cluster.card().clone()))),
        ))
    }

    pub(super) fn note_volume_use(
        &mut self,
        now: Now,
        task: (&JobSpec, &SlotId),
        event: TaskEvent,
    ) {
        let entries = self.set_volumes(records::after_task(self.view(), now.wall, task, event));
        if !entries.is_empty() {
            self.outbox.append(entries);
        }
    }

    /// Adopts the directories that the agent found, and creates the copies that restored
    /// allocations lack. The log's opening states the result.
    pub(super) fn recover_volumes(&mut self, now: Now, found: Copies) {
        if self.cluster.is_rescued() {
            return;
        }
        self.cluster.set_volumes(recovery::adopted(&self.cluster, found));
        for it in self.worker.allocations.all().values() {
            let spec = self.cluster.state().spec(&it.generation.spec).filter(|it| has_volumes(it));
            let Some(spec) = spec else { continue };
            let volumes = Volume::of_slot(&self.cluster, spec, &it.id.slot);
            let is_stated = |it: &Volume<'_>| it.copies.iter().any(|it| it.holder == self.me());
            if !volumes.iter().all(is_stated) {
                let task = (spec, &it.id.slot);
                let copies = records::after_task(self.view(), now.wall, task, TaskEvent::Claimed);
                self.cluster.set_volumes(copies);
            }
        }
        if self.cluster.is_restored() {
            let mut copies = self.volume_copies().clone();
            copies.values_mut().for_each(recovery::assume_written);
            self.cluster.set_volumes(copies);
        }
    }

    /// Takes over the volumes on a card that this node wrote after its backup was taken.
    pub(super) fn recall_volumes(&mut self, log: LogId, card: &NodeCard) {
        let Some(before) = self.cluster.replace_former_card(log, card) else { return };
        let copies = recovery::recalled(self.volume_copies().clone(), &before, &card.volumes);
        if self.cluster.set_volumes(copies) {
            self.cluster.publish_card(&mut self.outbox);
        }
    }

    fn set_volumes(&mut self, copies: Copies) -> Vec<Entry> {
        let is_change = self.cluster.set_volumes(copies);
        Vec::from_iter(is_change.then(|| Entry::Fact(Record::Card(self.cluster.card().clone()))))
    }
}
