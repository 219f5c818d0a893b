//! Volumes as users see them.

use std::collections::{BTreeMap, BTreeSet};

use gossip_core::id::NodeId;
use gossip_core::moment::WallTime;
use gossip_core::object::{Kind, Object, ObjectName};
use gossip_core::spec::{DEFAULT_NAMESPACE, reference};
use gossip_core::volume::{CopyState, Creator, VolumeSettings};
use serde::{Deserialize, Serialize};

use super::View;
use crate::policy::job_status;
use crate::policy::volumes::copies::{self, Held, Volume};

/// A volume and its copies.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct VolumeView {
    pub namespace: String,
    pub name: String,
    pub cache: bool,
    pub anonymous: bool,
    /// Whether its settings were changed concurrently.
    pub conflict: bool,
    /// The active jobs that name it. An anonymous volume is used until its job is removed.
    pub used_by: BTreeSet<String>,
    pub copies: Vec<CopyView>,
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
    pub moving_to: Option<String>,
    /// Why the last move failed, or is being retried.
    pub error: Option<String>,
    /// The directory's name under `DATA/run/volumes`.
    pub directory: String,
    pub created: WallTime,
    /// Set on request, if the node answers.
    pub bytes: Option<u64>,
}

/// What a copy is good for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CopyRole {
    /// Tasks use it.
    Current,
    /// It was replaced or abandoned. It stays until the user removes it.
    Diverged,
    /// It is incomplete, or left over from a move.
    Moving,
}

impl VolumeView {
    pub fn reference(&self) -> String {
        reference(&self.namespace, &self.name)
    }
}

impl CopyView {
    /// The id as nodes state it.
    pub fn key(&self) -> u64 {
        u64::from_str_radix(&self.id, 16).unwrap_or(0)
    }
}

impl View<'_> {
    /// All volumes. One that belongs to no namespace yet is listed in the default one.
    pub(crate) fn volume_views(self) -> Vec<VolumeView> {
        let state = self.cluster.state();
        let mut names = BTreeSet::new();
        for Held { copy, .. } in
            copies::all(self.cluster).filter(|it| it.copy.state != CopyState::Deleting)
        {
            let default = copy.namespaces.is_empty().then_some(DEFAULT_NAMESPACE);
            let namespaces = copy.namespaces.iter().map(String::as_str).chain(default);
            names.extend(namespaces.map(|namespace| (namespace, copy.name.as_str())));
        }
        let objects = state.values::<VolumeSettings>(Kind::Volume);
        names.extend(objects.map(|(it, _)| (it.namespace.as_str(), it.name.as_str())));
        let mut users = BTreeMap::<_, BTreeSet<_>>::new();
        let wanted = state.jobs().filter_map(|(job, _)| Some((job, state.spec_of(job)?.1)));
        let wanted = wanted.filter(|(job, _)| !job_status::is_over(self.cluster, job));
        let claims = state.all_claims().filter(|(node, _)| !self.cluster.is_lost(node));
        let running = claims.filter_map(|(_, it)| state.spec(&it.generation.spec));
        for spec in wanted.map(|(_, spec)| spec).chain(running) {
            for (name, _) in spec.groups.iter().flat_map(|group| group.volumes()) {
                users.entry((spec.namespace.as_str(), name)).or_default().insert(spec.reference());
            }
        }
        let view =
            |key: (&str, &str)| self.volume_view(key, users.get(&key).cloned().unwrap_or_default());
        names.into_iter().map(view).collect()
    }

    fn volume_view(
        self,
        (namespace, name): (&str, &str),
        mut used_by: BTreeSet<String>,
    ) -> VolumeView {
        let (state, volume) = (self.cluster.state(), Volume::find(self.cluster, namespace, name));
        let listed = volume.copies.iter().filter(|it| it.copy.state != CopyState::Deleting);
        for held in listed.clone() {
            if let Creator::Anonymous { origin, .. } = &held.copy.creator {
                let last = state.lineage(origin).pop();
                used_by.extend(last.and_then(|job| Some(state.spec_of(&job)?.1.reference())));
            }
        }
        let object = state.object(&ObjectName::new(Kind::Volume, namespace, name).id());
        VolumeView {
            namespace: namespace.to_owned(),
            name: name.to_owned(),
            cache: volume.is_cache(),
            anonymous: volume.is_anonymous(),
            conflict: object.is_some_and(Object::has_conflict),
            used_by,
            copies: listed.map(|held| self.copy_view(&volume, held)).collect(),
        }
    }

    fn copy_view(
        self,
        volume: &Volume<'_>,
        Held { holder, directory, copy }: &Held<'_>,
    ) -> CopyView {
        let is_this = |it: Held<'_>| it.holder == *holder && it.copy.id == copy.id;
        let is_chosen = |index: &u32| volume.for_replica(*index, None).is_some_and(is_this);
        let state = match copy.state {
            CopyState::Incoming(_) | CopyState::HandedOver(_) => CopyRole::Moving,
            _ if volume.is_local() && volume.live().any(is_this) => CopyRole::Current,
            _ if copy.replicas.iter().any(is_chosen) => CopyRole::Current,
            _ => CopyRole::Diverged,
        };
        CopyView {
            id: format!("{:016x}", copy.id),
            node: self.cluster.node_name(holder),
            node_id: *holder,
            reachable: !self.cluster.is_lost(holder),
            replicas: copy.replicas.clone(),
            state,
            moving_to: copy.state.target().map(|to| self.cluster.node_name(&to)),
            error: copy.error.clone(),
            directory: (*directory).to_owned(),
            created: copy.created,
            bytes: None,
        }
    }
}
