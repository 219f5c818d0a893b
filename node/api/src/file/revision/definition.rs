//! What one revision runs. The project's jobs are a function of it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use gossip_core::container::MountSpec;
use gossip_core::id::{ContentHash, NodeId};
use gossip_core::object::{Kind, ObjectName};
use gossip_core::spec::{JobSpec, Program};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::SourceFile;
use crate::deploy::bare;
use crate::file::project::{
    Condition, DEPENDS_ON_LABEL, Dependencies, Home, Replace, ServiceRequest, UpRequest,
};
use crate::file::resources::Prerequisites;
use crate::objects::{Base64, CreateObject};

/// The keys of each service, or of each resource of one kind.
pub type Section = BTreeMap<String, Map<String, Value>>;

/// Resolved Compose files, with relative paths. The jobs have the services' variables.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Model {
    pub services: Section,
    /// By the top-level key, such as `volumes`.
    pub resources: BTreeMap<String, Section>,
}

/// A short hash. It tells versions apart, and is too short to confirm a guess of a strong secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Digest(u64);

impl Digest {
    pub fn of(value: &impl Serialize) -> Self {
        let mut value = serde_json::to_value(value).unwrap_or_default();
        value.sort_all_objects();
        let hash = ContentHash::of(value.to_string().as_bytes());
        Self(u64::from_be_bytes(hash.as_bytes().first_chunk().copied().unwrap_or_default()) >> 16)
    }
}

/// The spec with one node in the place of another.
fn on_node(spec: &JobSpec, from: NodeId, to: NodeId) -> JobSpec {
    let text = serde_json::to_string(spec).unwrap_or_default();
    let moved = serde_json::from_str(&text.replace(&from.to_string(), &to.to_string()));
    moved.unwrap_or_else(|_| spec.clone())
}

/// A spec without what agents add to it, and without the state of its rollout.
pub(super) fn comparable(spec: &JobSpec, home: NodeId) -> JobSpec {
    let mut spec = bare(spec, 1, false);
    (spec.update.anew, spec.update.canaries) = (0, None);
    on_node(&spec, home, NodeId::new([0; 32]))
}

/// The ids of its main images, for all architectures.
pub(super) fn image_ids(spec: &JobSpec) -> BTreeSet<ContentHash> {
    let tasks = spec.groups.iter().flat_map(|group| &group.tasks);
    tasks.filter_map(|task| task.run.image()).flat_map(|image| image.ids()).collect()
}

/// Equal for a revision's spec and for the job that runs it, also after their home was replaced.
pub fn fingerprint(spec: &JobSpec, home: NodeId) -> Digest {
    Digest::of(&(comparable(spec, home), image_ids(spec)))
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Service {
    /// With pinned images and shipped files. Its mounts say what is in the project volume.
    pub spec: JobSpec,
    pub dependencies: Dependencies,
    pub unreplicated: BTreeSet<String>,
    /// Its keys in the Compose file, if the cluster has got that.
    pub keys: Option<Map<String, Value>>,
    /// Whether something other than a file has changed it since.
    pub is_edited: bool,
    /// Identifies what its source has asked for. `None` if any checkout may replace it.
    pub release: Option<Digest>,
}

impl Service {
    pub fn is_container(&self) -> bool {
        self.spec.document_id().is_some()
    }

    pub fn has_profiles(&self) -> bool {
        self.keys.as_ref().is_some_and(|keys| keys.contains_key("profiles"))
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Definition {
    pub home: Home,
    pub copies: u8,
    pub services: BTreeMap<String, Service>,
    pub resources: BTreeMap<String, Section>,
    /// With the values of the project's own secrets and configs.
    pub prerequisites: Prerequisites,
    /// The services that an earlier revision has removed.
    pub removed: BTreeSet<String>,
    /// Set if its file was sent as text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub file: Option<SourceFile>,
}

fn object_name(kind: Kind, CreateObject { name, .. }: &CreateObject) -> ObjectName {
    let (namespace, name) = name.split_once('/').unwrap_or(("", name));
    ObjectName::new(kind, namespace, name)
}

impl Prerequisites {
    /// Its secrets and configs, each with its value.
    pub fn values(&self) -> impl Iterator<Item = (ObjectName, &Base64)> {
        let all = [(Kind::Secret, &self.secrets), (Kind::Config, &self.configs)];
        all.into_iter().flat_map(|(kind, objects)| {
            objects.iter().map(move |object| (object_name(kind, object), &object.data))
        })
    }
}

/// Adds the old items whose names the new ones lack.
fn carry_over<T: Clone>(new: &mut Vec<T>, old: &[T], name: fn(&T) -> &String) {
    let known = BTreeSet::from_iter(new.iter().map(name).cloned());
    new.extend(old.iter().filter(|item| !known.contains(name(item))).cloned());
    new.sort_by(|one, other| name(one).cmp(name(other)));
}

impl Definition {
    pub fn empty(home: Home) -> Self {
        Self {
            home,
            copies: 1,
            services: BTreeMap::new(),
            resources: BTreeMap::new(),
            prerequisites: Prerequisites::default(),
            removed: BTreeSet::new(),
            file: None,
        }
    }

    /// The definition after a request whose images are pinned. `existing` are the services that have a job.
    #[must_use]
    pub fn after(&self, request: &UpRequest, existing: &BTreeSet<String>) -> Self {
        let model = request.model.clone().unwrap_or_default();
        let mut next = Self {
            copies: request.copies.unwrap_or(self.copies),
            resources: model.resources,
            prerequisites: request.prerequisites.clone(),
            file: request.file.clone(),
            ..self.on_node(request.home.clone())
        };
        next.services.retain(|name, _| {
            !request.orphans.contains(name)
                && (existing.contains(name) || model.services.contains_key(name))
        });
        if next.services.keys().any(|name| !request.services.contains_key(name)) {
            next.keep_resources(self);
        }
        for (name, own) in &request.services {
            let is_kept = own.replace == Replace::Never && existing.contains(name);
            if let Some(old) = next.services.get_mut(name).filter(|_| is_kept) {
                let groups = old.spec.groups.iter_mut().zip(&own.spec.groups);
                groups.for_each(|(old, new)| old.count = new.count);
                continue;
            }
            // A request for some services drops their dependencies on the others.
            let label = own.spec.labels.get(DEPENDS_ON_LABEL);
            let mut service = Service {
                spec: own.spec.clone(),
                dependencies: label
                    .map_or(own.dependencies.clone(), |all| Condition::of_label(all)),
                unreplicated: own.unreplicated.clone(),
                keys: model.services.get(name).cloned(),
                is_edited: false,
                release: None,
            };
            service.release = Some(next.release_of(&service));
            next.services.insert(name.clone(), service);
        }
        next.removed.extend(request.orphans.iter().cloned());
        next.removed.retain(|name| !next.services.contains_key(name));
        next
    }

    /// This earlier definition, after the request that returns to it from the `current` one.
    #[must_use]
    pub fn restored(&self, request: &UpRequest, current: &Self) -> Self {
        let mut next = Self { removed: &current.removed | &request.orphans, ..self.clone() };
        next.removed.retain(|name| !self.services.contains_key(name));
        for (name, service) in &mut next.services {
            request
                .services
                .get(name)
                .into_iter()
                .for_each(|own| service.spec.clone_from(&own.spec));
            service.release.get_or_insert_with(|| Digest::of(&service.spec));
        }
        next
    }

    fn keep_resources(&mut self, old: &Self) {
        let (new, known) = (&mut self.prerequisites, &old.prerequisites);
        carry_over(&mut new.networks, &known.networks, |network| &network.name);
        carry_over(&mut new.volumes, &known.volumes, |volume| &volume.name);
        carry_over(&mut new.secrets, &known.secrets, |secret| &secret.name);
        carry_over(&mut new.configs, &known.configs, |config| &config.name);
        for (kind, section) in &old.resources {
            let own = self.resources.entry(kind.clone()).or_default();
            section
                .iter()
                .for_each(|(key, keys)| _ = own.entry(key.clone()).or_insert(keys.clone()));
        }
    }

    /// It depends on the files, and not on where they are or on the project's copies.
    fn release_of(&self, service: &Service) -> Digest {
        let spec = &service.spec;
        let variables = spec.groups.iter().flat_map(|group| &group.tasks).map(|task| &task.env);
        let images = BTreeSet::from_iter(spec.images().flat_map(|image| image.ids()));
        Digest::of(&(&service.keys, Vec::from_iter(variables), images, self.values_of(spec)))
    }

    /// Takes over a job that was changed by other means than a file.
    pub fn adopt(&mut self, name: &str, spec: &JobSpec) {
        let old = self.services.remove(name);
        let label = spec.labels.get(DEPENDS_ON_LABEL);
        let mut service = Service {
            spec: spec.as_asked(),
            dependencies: label.map(|all| Condition::of_label(all)).unwrap_or_default(),
            unreplicated: BTreeSet::new(),
            keys: None,
            is_edited: true,
            release: None,
        };
        service.spec.update.went_back = None;
        if let Some(old) = old.filter(|_| !service.is_container()) {
            // A new image is a release. The next `up` resets other changes, as under Docker.
            let is_release = image_ids(&old.spec) != image_ids(spec);
            service.release = if is_release { Some(Digest::of(spec)) } else { old.release };
            (service.keys, service.unreplicated) = (old.keys, old.unreplicated);
        }
        self.removed.remove(name);
        self.services.insert(name.to_owned(), service);
    }

    /// The project's own secrets and configs, each with its value.
    pub fn values(&self) -> impl Iterator<Item = (ObjectName, &Base64)> {
        self.prerequisites.values()
    }

    /// Drops the values that the `current` definition uses as external ones. Others may use them too.
    pub fn disown_external(&mut self, current: &Self) {
        let mut used =
            BTreeSet::from_iter(current.services.values().flat_map(|own| own.spec.objects()));
        current.values().for_each(|(name, _)| _ = used.remove(&name));
        self.prerequisites.secrets.retain(|own| !used.contains(&object_name(Kind::Secret, own)));
        self.prerequisites.configs.retain(|own| !used.contains(&object_name(Kind::Config, own)));
    }

    pub fn set_value(&mut self, kind: Kind, name: &ObjectName, value: &[u8]) {
        let Prerequisites { secrets, configs, .. } = &mut self.prerequisites;
        let all = if kind == Kind::Secret { secrets } else { configs };
        let name = format!("{}/{}", name.namespace, name.name);
        match all.iter_mut().find(|object| object.name == name) {
            Some(object) => object.data = Base64::of(value),
            None => all.push(CreateObject { name, data: Base64::of(value) }),
        }
    }

    fn values_of(&self, spec: &JobSpec) -> BTreeMap<String, &str> {
        let used = BTreeSet::from_iter(spec.objects());
        let own = self.values().filter(|(name, _)| used.contains(name));
        own.map(|(name, value)| (name.to_string(), value.0.as_str())).collect()
    }

    /// Equal if the service runs the same in two definitions, each in its directory. `None` if this one lacks it.
    pub fn version_of(&self, service: &str) -> Option<Digest> {
        let spec = &self.services.get(service)?.spec;
        let mut text = json!(comparable(spec, self.home.node)).to_string();
        if let Some(directory) = &self.home.directory {
            let quoted = json!(directory.to_string_lossy()).to_string();
            let inside = format!("{}/", &quoted[..quoted.len() - 1]);
            text = text.replace(&quoted, "\".\"").replace(&inside, "\"./");
        }
        Some(Digest::of(&(text, image_ids(spec), self.values_of(spec))))
    }

    pub fn version(&self) -> Digest {
        Digest::of(&Vec::from_iter(self.services.keys().map(|name| (name, self.version_of(name)))))
    }

    /// Whether a revision with `other` would add nothing to this one.
    pub fn is_same(&self, other: &Self) -> bool {
        let all = |of: &Self| {
            let keys = of.services.values().map(|own| (&own.keys, own.is_edited));
            let place = (of.home.node, &of.home.directory, of.copies);
            Digest::of(&(of.version(), place, Vec::from_iter(keys)))
        };
        all(self) == all(other) && other.changes_since(self).is_empty()
    }

    /// The same with another home node. Paths stay as they are.
    #[must_use]
    pub fn on_node(&self, home: Home) -> Self {
        let mut moved = Self { home, ..self.clone() };
        let (from, to) = (self.home.node, moved.home.node);
        for service in moved.services.values_mut().filter(|_| from != to) {
            service.spec = on_node(&service.spec, from, to);
        }
        moved
    }

    /// The same with its relative paths in the present home's directory, where their data is by now.
    /// The project mounts the `known` paths.
    #[must_use]
    pub fn at_home(&self, home: &Home, known: &BTreeSet<String>) -> Self {
        let mut moved = self.on_node(home.clone());
        let former = self.home.directory.as_ref();
        let Some(former) = former.filter(|former| home.directory.as_ref() != Some(former)) else {
            return moved;
        };
        let relocate = |source: &mut String| {
            if let Some(path) = home.relative_path(former, Path::new(source), known) {
                *source = path;
            }
        };
        for task in moved.services.values_mut().flat_map(|service| service.spec.tasks_mut()) {
            let Program::Container(container) = &mut task.run else { continue };
            for mount in &mut container.mounts {
                if let MountSpec::Bind { source, .. } = mount {
                    relocate(source);
                }
            }
            let live = container.live_paths.iter_mut().flat_map(|live| live.sources.values_mut());
            live.for_each(relocate);
        }
        moved
    }

    /// The request for one service, among the others that `is_included` selects.
    pub fn request(
        &self,
        name: &str,
        is_included: impl Fn(&str) -> bool,
    ) -> Option<ServiceRequest> {
        let Service { spec, mut dependencies, unreplicated, .. } = self.services.get(name)?.clone();
        dependencies.retain(|other, _| is_included(other) && self.services.contains_key(other));
        let (replace, until) = (Replace::Changed, Condition::Started);
        Some(ServiceRequest { spec, dependencies, replace, until, unreplicated })
    }

    /// Whether a service can run only on the home node.
    pub fn needs_home(&self) -> bool {
        let home = Some(self.home.node);
        self.services.values().map(|service| &service.spec).any(|spec| {
            // A service follows a replicated volume, and an external one may be such.
            let may_move = |(name, _): (&str, _)| {
                let name = format!("{}/{name}", spec.namespace);
                let mut all = self.prerequisites.volumes.iter();
                all.any(|own| own.name == name && (own.external || own.replication.is_some()))
            };
            spec.groups.iter().any(|group| {
                let moves = spec.asks_for_replacement() || group.volumes().any(may_move);
                group.pinned_node() == home || (group.prefers == home && !moves)
            })
        })
    }
}
