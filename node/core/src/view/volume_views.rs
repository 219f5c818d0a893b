//! Volumes as users see them.

use std::collections::BTreeSet;

use gossip_core::id::NodeId;
use gossip_core::moment::WallTime;
use gossip_core::object::{Kind, Object, ObjectName};
use gossip_core::spec::{DEFAULT_NAMESPACE, GroupSpec, reference};
use gossip_core::state::State;
use gossip_core::volume::{self, CopyState, VolumeSettings};
use serde::{Deserialize, Serialize};

use super::View;
use super::mirror_views::{MirrorView, ReplicationView, add_replication};
use crate::policy::volumes::copies::{self, Held, Volume};
use crate::policy::volumes::missing_reason;

/// A volume and its copies.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct VolumeView {
    pub namespace: String,
    pub name: String,
    pub cache: bool,
    pub anonymous: bool,
    /// Whether its settings were changed concurrently.
    pub conflict: bool,
    /// Whether it should be one volume, but has several copies that tasks use.
    #[serde(default)]
    pub split: bool,
    /// Everything that can run again and refers to it. The agent fills this in.
    pub used_by: BTreeSet<String>,
    /// The project volume that has its live data. The agent fills this in.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaced_by: Option<String>,
    pub copies: Vec<CopyView>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replication: Option<ReplicationView>,
}

/// One copy of a volume.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CopyView {
    /// 16 hex digits.
    pub id: String,
    pub node: String,
    pub node_id: NodeId,
    pub reachable: bool,
    pub replicas: BTreeSet<u32>,
    pub state: CopyRole,
    /// Whether it is one of a global service's copies, which no other job follows.
    #[serde(default)]
    pub per_node: bool,
    pub moving_to: Option<String>,
    /// Why it is missing, or why the last move failed or is being retried.
    pub error: Option<String>,
    /// The directory's name under `DATA/run/volumes`.
    pub directory: String,
    pub created: WallTime,
    /// Set on request, if the node answers.
    pub bytes: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mirror: Option<MirrorView>,
}

/// What a copy is good for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CopyRole {
    /// Tasks use it.
    Current,
    /// It was replaced or abandoned. It stays until the user removes it.
    Diverged,
    /// It is incomplete, left over from a move, or a replica. Released clients know no other value.
    Moving,
    /// Tasks need it, but its data is not on the disk.
    Missing,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CopyUse {
    Read,
    Write,
}

impl VolumeView {
    pub fn reference(&self) -> String {
        reference(&self.namespace, &self.name)
    }

    /// How tasks use a diverged copy, which they do where their node has no current one. For an
    /// unreachable node, this is its last known use.
    pub fn diverged_use(&self, state: &State, copy: &CopyView) -> Option<CopyUse> {
        let has_current =
            self.copies.iter().any(|own| own.node_id == copy.node_id && own.is_needed());
        if copy.state != CopyRole::Diverged || self.replication.is_some() || has_current {
            return None;
        }
        let groups = state.held_by(&copy.node_id).filter_map(|claim| {
            let spec = state.spec(&claim.generation.spec)?;
            spec.group(&claim.slot.group).filter(|_| spec.namespace == self.namespace)
        });
        let mounts = groups.flat_map(GroupSpec::volumes).filter(|(name, _)| *name == self.name);
        mounts.map(|(_, is_written)| if is_written { CopyUse::Write } else { CopyUse::Read }).max()
    }
}

impl CopyView {
    /// Whether tasks run in it or wait for it.
    pub fn is_needed(&self) -> bool {
        matches!(self.state, CopyRole::Current | CopyRole::Missing)
    }

    /// The id as nodes state it.
    pub fn key(&self) -> u64 {
        u64::from_str_radix(&self.id, 16).unwrap_or(0)
    }
}

impl<'a> View<'a> {
    /// All volumes. One that belongs to no namespace yet is listed in the default one.
    pub(crate) fn volume_views(self) -> Vec<VolumeView> {
        let state = self.cluster.state();
        let mut names = BTreeSet::new();
        for Held { copy, directory, .. } in
            copies::all(self.cluster).filter(|it| it.copy.state != CopyState::Deleting)
        {
            let default =
                copy.namespaces.is_empty().then(|| self.namespace_of(directory)).flatten();
            let namespaces = copy.namespaces.iter().map(String::as_str).chain(default);
            names.extend(namespaces.map(|namespace| (namespace, copy.name.as_str())));
        }
        let objects = state.values::<VolumeSettings>(Kind::Volume);
        names.extend(objects.map(|(it, _)| (it.namespace.as_str(), it.name.as_str())));
        names.extend(
            state.mirrors().map(|mirror| (mirror.namespace.as_str(), mirror.name.as_str())),
        );
        names.into_iter().map(|name| self.volume_view(name)).collect()
    }

    /// Where an adopted directory is listed. `None` until a job or a volume has its namespace.
    fn namespace_of(self, directory: &str) -> Option<&'a str> {
        let Some(tag) = volume::parse_directory(directory).1 else {
            return Some(DEFAULT_NAMESPACE);
        };
        let state = self.cluster.state();
        let cards = state.nodes().chain(state.former_nodes()).map(|(_, card)| card);
        let of_copies = cards.flat_map(|card| card.volumes.values()).flat_map(|it| &it.namespaces);
        let of_jobs = state.jobs().filter_map(|(job, _)| Some(&state.spec_of(job)?.1.namespace));
        let mut known = of_copies.chain(of_jobs).map(String::as_str).chain([DEFAULT_NAMESPACE]);
        known.find(|namespace| volume::namespace_tag(namespace) == tag)
    }

    fn volume_view(self, (namespace, name): (&str, &str)) -> VolumeView {
        let (state, volume) = (self.cluster.state(), Volume::find(self.cluster, namespace, name));
        let shadowed =
            volume.shadowed.iter().filter(|it| self.namespace_of(it.directory) == Some(namespace));
        let listed = volume.copies.iter().chain(shadowed);
        let listed = listed.filter(|it| it.copy.state != CopyState::Deleting);
        let copies: Vec<_> = listed.map(|held| self.copy_view(namespace, &volume, held)).collect();
        let object = state.object(&ObjectName::new(Kind::Volume, namespace, name).id());
        let mut view = VolumeView {
            namespace: namespace.to_owned(),
            name: name.to_owned(),
            cache: volume.is_cache(),
            anonymous: volume.is_anonymous(),
            conflict: object.is_some_and(Object::has_conflict),
            split: volume.is_shared() && copies.iter().filter(|it| it.is_needed()).count() > 1,
            used_by: BTreeSet::new(),
            replaced_by: None,
            copies,
            replication: None,
        };
        add_replication(self, &volume, &mut view);
        view
    }

    fn copy_view(self, namespace: &str, volume: &Volume<'_>, held: &Held<'_>) -> CopyView {
        let Held { holder, directory, copy } = held;
        let is_this = |it: Held<'_>| it.holder == *holder && it.copy.id == copy.id;
        let is_chosen = |index: &u32| volume.for_replica(*index, None).is_some_and(is_this);
        let is_needed = match volume.is_cache() || held.is_per_node() {
            true => volume.live().any(is_this),
            false => copy.replicas.iter().any(is_chosen),
        };
        let state = match copy.state {
            _ if volume.is_orphaned(copy) => CopyRole::Diverged,
            CopyState::Incoming(_) | CopyState::HandedOver(_) => CopyRole::Moving,
            _ if !is_needed => CopyRole::Diverged,
            _ if copy.missing.is_some() => CopyRole::Missing,
            _ => CopyRole::Current,
        };
        CopyView {
            id: format!("{:016x}", copy.id),
            node: self.cluster.node_name(holder),
            node_id: *holder,
            reachable: !self.cluster.is_lost(holder),
            replicas: copy.replicas.clone(),
            state,
            moving_to: copy.state.target().map(|to| self.cluster.node_name(&to)),
            per_node: held.is_per_node(),
            error: missing_reason(self.cluster, namespace, held).or_else(|| copy.error.clone()),
            directory: (*directory).to_owned(),
            created: copy.created,
            bytes: None,
            mirror: None,
        }
    }
}
