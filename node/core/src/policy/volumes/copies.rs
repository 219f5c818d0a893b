//! Finds the copies of a volume, and the one that holds a replica's data.
//!
//! A declared volume or a claim has one copy. Of any other volume, the service that writes it has a
//! copy for each replica. Replica N of another job uses copy N if there is one, and otherwise the
//! first. Read-only mounts and the per-node copies of global services decide nothing for others.

use std::cmp::Reverse;

use gossip_core::id::{JobId, NodeId};
use gossip_core::slot::SlotId;
use gossip_core::spec::{GroupSpec, JobKind, JobSpec, PROJECT_LABEL};
use gossip_core::volume::{self, CopyState, Creator, VolumeCopy};

use crate::cluster::Cluster;

/// A copy and the node that states it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Held<'a> {
    pub(crate) holder: NodeId,
    pub(crate) directory: &'a str,
    pub(crate) copy: &'a VolumeCopy,
}

impl Held<'_> {
    pub(crate) fn is_per_node(&self) -> bool {
        self.copy.creator == Creator::EachNode
    }

    /// The node that has the authoritative data.
    pub(crate) fn home(&self) -> NodeId {
        match self.copy.state {
            CopyState::HandedOver(to) => to,
            _ => self.holder,
        }
    }
}

/// The copies of all members. This node's card is newer than its log.
pub(crate) fn all(cluster: &Cluster) -> impl Iterator<Item = Held<'_>> {
    let others = cluster.state().nodes().filter(|(node, _)| **node != cluster.me());
    let cards = others.map(|(node, card)| (*node, card)).chain([(cluster.me(), cluster.card())]);
    cards
        .flat_map(|(holder, card)| {
            card.volumes.iter().map(move |(directory, copy)| Held { holder, directory, copy })
        })
        .filter(|held| {
            held.copy.mirror.is_none() || !cluster.state().is_mirror_deleted(held.copy.id)
        })
}

/// All copies of one volume, whatever their state.
#[derive(Debug)]
pub(crate) struct Volume<'a> {
    cluster: &'a Cluster,
    namespace: &'a str,
    name: &'a str,
    pub(crate) copies: Vec<Held<'a>>,
    /// Adopted directories of the same name, which no task of this namespace uses.
    pub(crate) shadowed: Vec<Held<'a>>,
    /// The id of its copies, if it is replicated. Any other copy has diverged.
    pub(crate) mirror: Option<u64>,
}

impl<'a> Volume<'a> {
    /// A namespace without such a volume gets the one that belongs to no namespace yet.
    pub(crate) fn find(cluster: &'a Cluster, namespace: &'a str, name: &'a str) -> Self {
        let mut copies: Vec<_> = all(cluster).filter(|it| it.copy.answers_to(name)).collect();
        copies.retain(|held| match volume::parse_directory(held.directory).1 {
            _ if !held.copy.namespaces.is_empty() => held.copy.namespaces.contains(namespace),
            Some(tag) => tag == volume::namespace_tag(namespace),
            None => true,
        });
        let has_own = copies.iter().any(|held| !held.copy.namespaces.is_empty());
        let shadowed =
            copies.extract_if(.., |held| has_own && held.copy.namespaces.is_empty()).collect();
        // A node's card may arrive before the mirror's object.
        let stated =
            || copies.iter().find(|held| held.copy.mirror.is_some()).map(|held| held.copy.id);
        let mirror =
            cluster.state().mirror_named(namespace, name).map(|mirror| mirror.id).or_else(stated);
        Self { cluster, namespace, name, copies, shadowed, mirror }
    }

    /// The volume that a copy belongs to.
    pub(crate) fn of_copy(cluster: &'a Cluster, copy: &'a VolumeCopy) -> Self {
        Self::find(cluster, copy.namespaces.first().map_or("", String::as_str), &copy.name)
    }

    /// The named volumes of a group, and the anonymous ones that nodes have stated for the slot.
    pub(crate) fn of_slot(cluster: &'a Cluster, spec: &'a JobSpec, slot: &SlotId) -> Vec<Self> {
        let Some(group) = spec.group(&slot.group) else { return Vec::new() };
        let mut names: Vec<_> = group.volumes().map(|(name, _)| name).collect();
        if spec.has_anonymous_volumes() {
            let creator = anonymous(spec, slot);
            let own = all(cluster).filter(|it| it.copy.creator == creator);
            let own = own.filter(|it| it.copy.replicas.contains(&slot.index));
            names.extend(own.map(|it| it.copy.name.as_str()));
        }
        names.sort_unstable();
        names.dedup();
        names.into_iter().map(|name| Self::find(cluster, &spec.namespace, name)).collect()
    }

    pub(crate) fn reference(&self) -> String {
        gossip_core::spec::reference(self.namespace, self.name)
    }

    pub(crate) fn name(&self) -> &'a str {
        self.name
    }

    pub(crate) fn is_anonymous(&self) -> bool {
        self.copies.iter().any(|it| it.copy.is_anonymous() && it.copy.name == self.name)
    }

    pub(crate) fn is_cache(&self) -> bool {
        self.mirror.is_none()
            && self
                .cluster
                .state()
                .volume_settings(self.namespace, self.name)
                .is_some_and(|it| it.cache)
    }

    /// Whether a command or a Kubernetes claim made it one volume for all tasks.
    pub(crate) fn is_shared(&self) -> bool {
        let state = self.cluster.state();
        let settings = state.volume_settings(self.namespace, self.name);
        !self.is_cache()
            && (self.mirror.is_some()
                || settings.is_some_and(|settings| settings.is_declared())
                || state.version_of(&volume::claim_object(self.namespace, self.name)).is_some())
    }

    /// Whether the copy is what a removed node had sent of an unfinished move.
    pub(crate) fn is_orphaned(&self, copy: &VolumeCopy) -> bool {
        let CopyState::Incoming(from) = copy.state else { return false };
        let mut sent = self.cluster.state().node(&from).into_iter().flat_map(|card| &card.volumes);
        self.cluster.state().is_out(&from)
            && !sent.any(|(_, source)| {
                source.id == copy.id && matches!(source.state, CopyState::HandedOver(_))
            })
    }

    /// The live copies that tie tasks to their node.
    pub(crate) fn binding(&self) -> impl Iterator<Item = Held<'a>> {
        let is_cache = self.is_cache();
        self.live().filter(move |held| !is_cache && !held.is_per_node())
    }

    pub(crate) fn is_abandoned(&self, copy: &VolumeCopy) -> bool {
        let settings = self.cluster.state().volume_settings(self.namespace, &copy.name);
        // A released agent does not know that a replicated volume cannot be abandoned.
        copy.mirror.is_none() && settings.is_some_and(|it| it.abandoned.contains(&copy.id))
    }

    /// The copy of a replicated volume that has its newest record, preferably the primary's.
    pub(crate) fn leading(&self) -> Option<Held<'a>> {
        self.copies
            .iter()
            .copied()
            .filter(|held| Some(held.copy.id) == self.mirror)
            .max_by_key(|held| (held.copy.epoch, held.holder))
    }

    /// The copies that tasks follow. A moving copy counts once.
    pub(crate) fn live(&self) -> impl Iterator<Item = Held<'a>> {
        self.copies.iter().copied().filter(|it| {
            if self.mirror.is_some() {
                return self.leading().is_some_and(|leading| std::ptr::eq(leading.copy, it.copy));
            }
            let mut twins = self
                .copies
                .iter()
                .filter(|other| other.copy.id == it.copy.id && other.holder != it.holder);
            let is_authoritative = match it.copy.state {
                CopyState::Deleting => false,
                // The source's last record may arrive before the target's.
                CopyState::Incoming(_) => {
                    !self.is_orphaned(it.copy)
                        && twins.all(|other| other.copy.state == CopyState::Deleting)
                }
                _ => !twins.any(|other| {
                    other.copy.epoch > it.copy.epoch
                        && !matches!(other.copy.state, CopyState::Incoming(_))
                }),
            };
            is_authoritative
                && !it.copy.replicas.is_empty()
                && !self.is_abandoned(it.copy)
                && !super::is_abandoned(self.cluster, &it.home())
        })
    }

    /// The copy for a replica. Of several, the one on `preferred`, in use, or latest.
    pub(crate) fn for_replica(&self, index: u32, preferred: Option<NodeId>) -> Option<Held<'a>> {
        let candidates: Vec<_> =
            self.binding().filter(|it| it.copy.replicas.contains(&index)).collect();
        if let [only] = candidates.as_slice() {
            return Some(*only);
        }
        candidates.into_iter().max_by_key(|it| {
            let node = it.home();
            (
                preferred == Some(node),
                self.is_used_on(&node),
                it.copy.epoch,
                Reverse(it.copy.created),
            )
        })
    }

    fn is_used_on(&self, node: &NodeId) -> bool {
        self.users_on(*node).next().is_some()
    }

    /// The jobs whose tasks mount the volume on a reachable node.
    pub(crate) fn users_on(&self, node: NodeId) -> impl Iterator<Item = (JobId, &'a JobSpec)> {
        let state = self.cluster.state();
        let claims =
            state.all_claims().filter(move |(at, _)| **at == node && !self.cluster.is_lost(at));
        claims.filter_map(|(_, claim)| {
            let spec = state.spec(&claim.generation.spec)?;
            (spec.namespace == self.namespace && names(spec.group(&claim.slot.group)?, self.name))
                .then_some((claim.slot.job, spec))
        })
    }

    /// The copy that the slot must use. `None` if it may create one.
    pub(crate) fn for_slot(&self, spec: &JobSpec, slot: &SlotId) -> Option<Held<'a>> {
        let group = spec.group(&slot.group).filter(|_| !self.is_cache())?;
        let creator = self.creator_for(spec, group);
        let per_node: Vec<_> = self.live().filter(Held::is_per_node).collect();
        let is_unwritten = self.binding().all(|held| held.copy.unwritten);
        if spec.global && (!per_node.is_empty() || (creator == Creator::EachNode && is_unwritten)) {
            return None;
        }
        let last = super::last_placement(self.cluster, slot).map(|rank| rank.node);
        let is_writer = writes(group, self.name);
        let has_own = self.is_anonymous()
            || (matches!(creator, Creator::Replicas(_))
                && (is_unwritten
                    || self.copies.iter().any(|held| held.copy.creator == creator)
                    || (is_writer && last.is_none() && spec.most_per_node(group) == Some(1))));
        let bound = self.for_replica(self.index(spec, slot), last).or_else(|| {
            let first = self.binding().filter_map(|it| it.copy.replicas.first()).min()?;
            self.for_replica(*first, last).filter(|_| !has_own)
        });
        let Some(bound) = bound else {
            // Before level 5, a node does not record that a task wrote to a per-node copy.
            return per_node.into_iter().find(|held| is_writer && Some(held.home()) == last);
        };
        // A job that is constrained to another node means what a global service wrote there.
        let allows = |node: NodeId| {
            self.cluster.state().node(&node).is_some_and(|card| group.may_be_on(&node, card))
        };
        let means_another = per_node.iter().any(|held| !held.copy.unwritten && allows(held.home()))
            && last != Some(bound.home())
            && !allows(bound.home());
        (!means_another).then_some(bound)
    }

    /// Whose data a copy holds that a task of this group creates, or is the first to write.
    pub(crate) fn creator_for(&self, spec: &JobSpec, group: &GroupSpec) -> Creator {
        let needs_several_nodes = spec.most_per_node(group).is_some()
            || group.tasks.iter().any(|task| !task.ports().is_empty());
        // A Compose file declares its volumes. One that already has a copy per replica stays so.
        let is_declared = spec.labels.contains_key(PROJECT_LABEL) && self.binding().count() <= 1;
        let can_share = (is_declared || !writes(group, self.name)) && !needs_several_nodes;
        if self.is_shared() || can_share { Creator::User } else { creator(spec) }
    }

    /// The replica number under which the slot's data is recorded.
    pub(crate) fn index(&self, spec: &JobSpec, slot: &SlotId) -> u32 {
        let has_own = matches!(creator(spec), Creator::Replicas(_)) && !self.is_cache();
        if has_own || self.is_anonymous() { slot.index } else { 1 }
    }

    /// The copy that tasks on this node mount, or would mount once it is usable.
    pub(crate) fn local_copy(&self) -> Option<Held<'a>> {
        let own = self.copies.iter().filter(|it| {
            it.holder == self.cluster.me()
                && self.mirror.is_none_or(|id| id == it.copy.id)
                && it.copy.state != CopyState::Deleting
                && !self.is_abandoned(it.copy)
                && !self.is_orphaned(it.copy)
                && !(it.copy.missing.is_some() && it.copy.replicas.is_empty())
        });
        own.max_by_key(|it| (!it.copy.replicas.is_empty(), it.copy.epoch)).copied()
    }

    pub(crate) fn epoch(&self) -> u64 {
        self.copies.iter().map(|it| it.copy.epoch).max().unwrap_or(0)
    }
}

pub(crate) fn names(group: &GroupSpec, volume: &str) -> bool {
    group.volumes().any(|(name, _)| name == volume)
}

pub(crate) fn writes(group: &GroupSpec, volume: &str) -> bool {
    group.volumes().any(|(name, is_written)| is_written && name == volume)
}

/// What a job is recorded as when it writes a volume that nobody declared.
pub(crate) fn creator(spec: &JobSpec) -> Creator {
    match spec.kind {
        _ if spec.global => Creator::EachNode,
        JobKind::Batch if !spec.gang => Creator::User,
        _ => Creator::Replicas(spec.name.clone()),
    }
}

pub(crate) fn anonymous(spec: &JobSpec, slot: &SlotId) -> Creator {
    Creator::Anonymous { origin: spec.origin().unwrap_or(slot.job), group: slot.group.clone() }
}
