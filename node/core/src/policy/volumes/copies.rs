//! Finds the copies of a volume, and the one that holds a replica's data.
//!
//! The service that created a volume has a copy for each replica. Replica N of any other job uses
//! copy N if there is one, and otherwise the first.

use std::cmp::Reverse;

use gossip_core::id::NodeId;
use gossip_core::slot::SlotId;
use gossip_core::spec::{GroupSpec, JobKind, JobSpec};
use gossip_core::volume::{CopyState, Creator, VolumeCopy};

use crate::cluster::Cluster;

/// A copy and the node that states it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Held<'a> {
    pub(crate) holder: NodeId,
    pub(crate) directory: &'a str,
    pub(crate) copy: &'a VolumeCopy,
}

impl Held<'_> {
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
    cards.flat_map(|(holder, card)| {
        card.volumes.iter().map(move |(directory, copy)| Held { holder, directory, copy })
    })
}

/// All copies of one volume, whatever their state.
#[derive(Debug)]
pub(crate) struct Volume<'a> {
    cluster: &'a Cluster,
    namespace: &'a str,
    name: &'a str,
    pub(crate) copies: Vec<Held<'a>>,
}

impl<'a> Volume<'a> {
    /// A namespace without such a volume gets the one that belongs to no namespace yet.
    pub(crate) fn find(cluster: &'a Cluster, namespace: &'a str, name: &'a str) -> Self {
        let mut copies: Vec<_> = all(cluster).filter(|it| it.copy.name == name).collect();
        let is_own = |it: &Held<'_>| it.copy.namespaces.contains(namespace);
        let has_own = copies.iter().any(is_own);
        copies.retain(|it| if has_own { is_own(it) } else { it.copy.namespaces.is_empty() });
        Self { cluster, namespace, name, copies }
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

    pub(crate) fn name(&self) -> &'a str {
        self.name
    }

    pub(crate) fn is_anonymous(&self) -> bool {
        self.copies.iter().any(|it| it.copy.is_anonymous())
    }

    pub(crate) fn is_cache(&self) -> bool {
        self.cluster.state().volume_settings(self.namespace, self.name).is_some_and(|it| it.cache)
    }

    /// Whether a task may use it on any node, with that node's own copy.
    pub(crate) fn is_local(&self) -> bool {
        self.is_cache() || self.live().any(|it| it.copy.creator == Creator::EachNode)
    }

    pub(crate) fn is_abandoned(&self, copy: &VolumeCopy) -> bool {
        let settings = self.cluster.state().volume_settings(self.namespace, self.name);
        settings.is_some_and(|it| it.abandoned.contains(&copy.id))
    }

    /// The copies that tasks follow. A moving copy counts once.
    pub(crate) fn live(&self) -> impl Iterator<Item = Held<'a>> {
        self.copies.iter().copied().filter(|it| {
            let mut twins = self
                .copies
                .iter()
                .filter(|other| other.copy.id == it.copy.id && other.holder != it.holder);
            let is_authoritative = match it.copy.state {
                CopyState::Deleting => false,
                // The source's last record may arrive before the target's.
                CopyState::Incoming(from) => {
                    !self.cluster.state().is_out(&from)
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
            self.live().filter(|it| it.copy.replicas.contains(&index)).collect();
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
        let state = self.cluster.state();
        let mut claims = state.all_claims().filter(|(at, _)| *at == node);
        !self.cluster.is_lost(node)
            && claims.any(|(_, claim)| {
                let spec = state.spec(&claim.generation.spec);
                let spec = spec.filter(|it| it.namespace == self.namespace);
                spec.and_then(|it| it.group(&claim.slot.group))
                    .is_some_and(|it| names(it, self.name))
            })
    }

    /// The copy that the slot must use. `None` if it may create one.
    pub(crate) fn for_slot(&self, spec: &JobSpec, slot: &SlotId) -> Option<Held<'a>> {
        if self.is_local() {
            return None;
        }
        let (index, last) = (self.index(spec, slot), super::last_placement(self.cluster, slot));
        let last = last.map(|it| it.node);
        self.for_replica(index, last).or_else(|| {
            let creator = creator(spec);
            let may_add =
                creator != Creator::User && self.copies.iter().any(|it| it.copy.creator == creator);
            let first = self.live().filter_map(|it| it.copy.replicas.first()).min()?;
            self.for_replica(*first, last).filter(|_| !may_add && !self.is_anonymous())
        })
    }

    /// The replica number under which the slot's data is recorded.
    pub(crate) fn index(&self, spec: &JobSpec, slot: &SlotId) -> u32 {
        let has_own = matches!(creator(spec), Creator::Replicas(_)) && !self.is_local();
        if has_own || self.is_anonymous() { slot.index } else { 1 }
    }

    /// The copy that tasks on this node mount, or would mount once it is usable.
    pub(crate) fn local_copy(&self) -> Option<Held<'a>> {
        let own = self.copies.iter().filter(|it| {
            it.holder == self.cluster.me()
                && it.copy.state != CopyState::Deleting
                && !self.is_abandoned(it.copy)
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

/// What a job is recorded as when it creates a named volume.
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
