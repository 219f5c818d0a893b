//! The objects of the replicated state, and the values that scheduling reads from them.

use std::collections::{BTreeMap, BTreeSet};

use serde::de::DeserializeOwned;

use super::{State, Touched};
use crate::id::{JobId, NodeId};
use crate::mirror::{self, Mirror};
use crate::namespace::{self, Policy};
use crate::object::{Body, Keyring, Kind, Object, ObjectId, ObjectName, ObjectUpdate};
use crate::origin::Origin;
use crate::quota::Quota;
use crate::settings::ClusterSettings;
use crate::slot::Generation;
use crate::spec::{JobKind, JobSpec};
use crate::volume::VolumeSettings;

/// Decoded when an object changes, because every call for bids reads them.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Settings {
    quotas: BTreeMap<ObjectId, (String, Quota)>,
    volumes: BTreeMap<ObjectId, VolumeSettings>,
    policies: BTreeMap<ObjectId, (String, Policy)>,
    mirrors: BTreeMap<ObjectId, Mirror>,
    cluster: BTreeMap<ObjectId, ClusterSettings>,
    origin: BTreeMap<ObjectId, Origin>,
}

impl Settings {
    /// Returns whether anything changed.
    fn update(&mut self, id: ObjectId, object: &Object) -> bool {
        let bodies = |kind: Kind| {
            object.heads().map(|(_, body)| body).filter(move |it| it.object.kind == kind.as_str())
        };
        let quota = |body: &Body| Some((body.object.namespace.clone(), body.value()?));
        let quota = bodies(Kind::Quota).find_map(|body| quota(body));
        let volume = bodies(Kind::Volume).filter_map(|it| it.value()).reduce(VolumeSettings::merge);
        // A policy that this version cannot read must not allow everything.
        let policy = bodies(Kind::Namespace).find(|body| body.data.is_some()).map(|body| {
            (body.object.namespace.clone(), body.value().unwrap_or_else(Policy::restricted))
        });
        replace(&mut self.policies, id, policy)
            | replace(
                &mut self.mirrors,
                id,
                bodies(Kind::Mirror)
                    .find_map(|body| body.value())
                    .filter(|_| !has_deletion(object)),
            )
            | replace(&mut self.cluster, id, bodies(Kind::Settings).find_map(|body| body.value()))
            | replace(&mut self.origin, id, bodies(Kind::Origin).find_map(|body| body.value()))
            | replace(&mut self.quotas, id, quota)
            | replace(&mut self.volumes, id, volume)
    }
}

/// A mirror's id is never reused, and its copies may be gone. So its deletion beats a concurrent change.
fn has_deletion(object: &Object) -> bool {
    object.heads().any(|(_, body)| body.data.is_none())
}

fn replace<T: PartialEq>(all: &mut BTreeMap<ObjectId, T>, id: ObjectId, new: Option<T>) -> bool {
    let is_change = all.remove(&id) != new;
    all.extend(new.map(|value| (id, value)));
    is_change
}

impl State {
    pub(super) fn update_object(&mut self, id: ObjectId, update: ObjectUpdate) -> Touched {
        if let ObjectUpdate::Body(_, body) = &update {
            self.index.add_object(&body.object, id);
        }
        let object = self.objects.entry(id).or_default();
        object.apply(update);
        // Between a change and its body the object has no version. The last one stays in effect.
        let is_between = object.heads().next().is_none();
        Touched::Object { id, is_setting: !is_between && self.settings.update(id, object) }
    }

    /// One object, which may be deleted.
    pub fn object(&self, id: &ObjectId) -> Option<&Object> {
        self.objects.get(id)
    }

    /// All objects, including deleted ones.
    pub fn objects(&self) -> impl Iterator<Item = &Object> {
        self.objects.values()
    }

    /// The objects of one kind, including deleted ones.
    pub fn objects_of(&self, kind: Kind) -> impl Iterator<Item = &Object> {
        self.index.objects(kind).filter_map(|id| self.objects.get(id))
    }

    /// The current value of an unencrypted object.
    pub fn value<T: DeserializeOwned>(&self, name: &ObjectName) -> Option<T> {
        self.object(&name.id())?.current()?.1.value()
    }

    /// The current values of all objects of an unencrypted kind.
    pub fn values<T: DeserializeOwned>(
        &self,
        kind: Kind,
    ) -> impl Iterator<Item = (&ObjectName, T)> {
        let bodies = self.objects_of(kind).filter_map(|object| Some(object.current()?.1));
        bodies.filter_map(|body| Some((&body.object, body.value()?)))
    }

    /// The version in effect, unless the object is unknown or deleted.
    pub fn version_of(&self, name: &ObjectName) -> Option<Generation> {
        Some(self.object(&name.id())?.current()?.0)
    }

    /// Ties a service to the current versions of its secrets and configs.
    pub fn pin_versions(&self, spec: &mut JobSpec) {
        let is_pinned = spec.kind == JobKind::Service;
        spec.set_versions(|name| self.version_of(name).filter(|_| is_pinned));
    }

    /// The settings of a volume, if it has an object.
    pub fn volume_settings(&self, namespace: &str, name: &str) -> Option<&VolumeSettings> {
        let volumes = Some(&self.settings.volumes).filter(|all| !all.is_empty())?;
        volumes.get(&ObjectName::new(Kind::Volume, namespace, name).id())
    }

    pub fn cluster_settings(&self) -> ClusterSettings {
        self.settings.cluster.values().next().copied().unwrap_or_default()
    }

    /// Set in a cluster that was restored from a backup.
    pub fn restore_origin(&self) -> Option<&Origin> {
        self.settings.origin.values().next()
    }

    pub fn is_drill(&self) -> bool {
        self.restore_origin().is_some_and(|origin| origin.is_drill)
    }

    pub fn mirrors(&self) -> impl Iterator<Item = &Mirror> {
        self.settings.mirrors.values()
    }

    pub fn mirror(&self, id: u64) -> Option<&Mirror> {
        self.mirrors().find(|mirror| mirror.id == id)
    }

    /// Of two that were created concurrently, the older one is the volume.
    pub fn mirror_named(&self, namespace: &str, name: &str) -> Option<&Mirror> {
        self.mirrors()
            .filter(|mirror| mirror.namespace == namespace && mirror.name == name)
            .min_by_key(|mirror| mirror.created)
    }

    /// A mirror that is unknown here is not a deleted one.
    pub fn is_mirror_deleted(&self, id: u64) -> bool {
        self.mirror(id).is_none() && self.object(&mirror::object(id).id()).is_some_and(has_deletion)
    }

    /// A namespace's quota, unless it has none or one without limits.
    pub fn quota(&self, namespace: &str) -> Option<&Quota> {
        let object = self.settings.quotas.values().find(|(of, _)| of == namespace);
        let stored_as_job = || {
            self.quotas.first()?;
            self.spec_of(&JobId::of_quota(namespace))?.1.quota.as_ref()
        };
        object.map(|(_, quota)| quota).or_else(stored_as_job).filter(|it| **it != Quota::default())
    }

    pub fn policy(&self, namespace: &str) -> &Policy {
        self.policies()
            .find(|(of, _)| *of == namespace)
            .map_or(&namespace::DEFAULT, |(_, policy)| policy)
    }

    /// The namespaces that have a policy of their own.
    pub fn policies(&self) -> impl Iterator<Item = (&str, &Policy)> {
        self.settings.policies.values().map(|(namespace, policy)| (namespace.as_str(), policy))
    }

    /// All quotas, by namespace.
    pub fn quotas(&self) -> impl Iterator<Item = (&str, &Quota)> {
        let jobs = self.quotas.iter().filter_map(|job| Some(&self.spec_of(job)?.1.namespace));
        let names: BTreeSet<_> =
            jobs.chain(self.settings.quotas.values().map(|it| &it.0)).collect();
        names.into_iter().filter_map(|name| Some((name.as_str(), self.quota(name)?)))
    }

    /// The members that still need a key. Empty while this state lacks a removal that the keyring
    /// names, because its list of members is then out of date.
    pub fn members_without_key(&self, keyring: &Keyring) -> BTreeSet<NodeId> {
        if !keyring.removals.is_subset(&self.removals.subjects()) {
            return BTreeSet::new();
        }
        self.nodes().map(|(node, _)| *node).filter(|it| !keyring.sealed.contains_key(it)).collect()
    }
}
