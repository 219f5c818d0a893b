//! The users that are not jobs: Docker containers, Kubernetes objects and Compose profiles.

use std::collections::{BTreeMap, BTreeSet};

use gossip_core::container::MountSpec;
use gossip_core::id::{ContentHash, NodeId};
use gossip_core::object::{Body, Kind, ObjectName};
use gossip_core::spec::{CONTAINER_LABEL, JobSpec};
use gossip_core::state::State;
use runtime::image::Digest;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use starling_api::file::resources::ProfileNeeds;
use starling_api::frameworks::kubernetes::{Resource, items, meta};

use super::{Item, Usage, User, UserKind};
use crate::kubernetes::values_of;

/// The documents of one kind that have the shape of `T`, each with its author.
fn documents<T: DeserializeOwned>(
    state: &State,
    kind: Kind,
) -> impl Iterator<Item = (&Body, BTreeSet<NodeId>, T)> {
    state.objects().filter_map(move |object| {
        let (version, body) =
            object.current().filter(|(_, body)| body.object.kind == kind.as_str())?;
        let value = serde_json::from_str(&body.value::<String>()?).ok()?;
        Some((&**body, object.author(&version).into_iter().copied().collect(), value))
    })
}

/// The part of a container's document that refers to other things.
#[derive(Deserialize)]
struct Container {
    id: String,
    name: String,
    image_id: String,
    config: Value,
    #[serde(default)]
    inherited: Inherited,
}

#[derive(Default, Deserialize)]
struct Inherited {
    mounts: Vec<MountSpec>,
}

impl Container {
    /// These include host paths, which are not the name of any volume.
    fn mount_sources(&self) -> impl Iterator<Item = &str> {
        let host = &self.config["HostConfig"];
        // The Docker CLI takes a name of one letter for a Windows drive, and sends it in `Volumes`.
        let declared = self.config["Volumes"].as_object().into_iter().flat_map(|all| all.keys());
        let short =
            items(&host["Binds"]).filter_map(Value::as_str).chain(declared.map(String::as_str));
        let short = short.filter_map(|mount| Some(mount.split_once(':')?.0));
        let long = items(&host["Mounts"]).filter_map(|mount| mount["Source"].as_str());
        let inherited = self.inherited.mounts.iter().filter_map(|mount| match mount {
            MountSpec::Volume { name, .. } => Some(name.as_str()),
            MountSpec::Bind { .. } | MountSpec::Tmpfs { .. } => None,
        });
        short.chain(long).chain(inherited)
    }

    fn image(&self) -> Option<Item> {
        match self.image_id.parse::<Digest>() {
            Ok(id) => Some(Item::Image(ContentHash::new(*id.as_bytes()))),
            Err(_) => Some(Item::ImageName(self.config["Image"].as_str()?.to_owned())),
        }
    }
}

/// What each container refers to, by its id.
pub(super) struct Containers(BTreeMap<String, (User, Vec<Item>)>);

impl Containers {
    pub(super) fn of(state: &State) -> Self {
        let all = documents::<Container>(state, Kind::Docker).map(|(body, authors, container)| {
            let namespace = &body.object.namespace;
            let volumes = container.mount_sources().map(|source| Item::volume(namespace, source));
            let items = volumes.chain(container.image()).collect();
            let name = format!("container {}", container.name);
            (container.id, (User { name, kind: UserKind::Object, authors }, items))
        });
        Self(all.collect())
    }

    pub(super) fn contains(&self, id: &str) -> bool {
        self.0.contains_key(id)
    }

    /// Makes a container and its job count as one user.
    pub(super) fn name_after(&mut self, job: &JobSpec) {
        if let Some((user, _)) = job.labels.get(CONTAINER_LABEL).and_then(|id| self.0.get_mut(id)) {
            user.name = job.reference();
        }
    }

    pub(super) fn add_to(self, usage: &mut Usage) {
        self.0.into_values().for_each(|(user, items)| usage.add(&user, items));
    }
}

pub(super) fn add_kubernetes(state: &State, usage: &mut Usage) {
    for (body, authors, object) in documents::<Value>(state, Kind::Kubernetes) {
        let Some(resource) = Resource::of_object(&object) else { continue };
        let (namespace, name) = (&body.object.namespace, meta(&object, "name"));
        let shown = format!("{} {name}", resource.names().kind.to_lowercase());
        let user = User { name: shown, kind: UserKind::Object, authors };
        usage.add(&user, (resource == Resource::Claim).then(|| Item::volume(namespace, name)));
        usage.add(&user, values_of(namespace, &object).map(Item::Object));
        // A workload has no job while it waits for a Secret, a ConfigMap or a claim.
        let pods = ["/spec", "/spec/template/spec", "/spec/jobTemplate/spec/template/spec"];
        let pods = pods.into_iter().filter_map(|path| object.pointer(path));
        let containers =
            pods.flat_map(|pod| items(&pod["containers"]).chain(items(&pod["initContainers"])));
        let images = containers.filter_map(|container| container["image"].as_str());
        usage.add(&user, images.map(|image| Item::ImageName(image.to_owned())));
    }
}

/// `projects` are the namespace and the name of each project that has a job.
pub(super) fn add_profiles(
    state: &State,
    projects: &BTreeSet<(&String, &String)>,
    usage: &mut Usage,
) {
    for (body, authors, needs) in documents::<ProfileNeeds>(state, Kind::Project) {
        let ObjectName { namespace, name, .. } = &body.object;
        if !projects.contains(&(namespace, name)) {
            continue;
        }
        let user = User { name: format!("project {name}"), kind: UserKind::Object, authors };
        usage.add(&user, needs.volumes.iter().map(|volume| Item::volume(namespace, volume)));
        usage.add(&user, needs.images.into_iter().map(Item::ImageName));
        for (kind, names) in [(Kind::Secret, needs.secrets), (Kind::Config, needs.configs)] {
            let objects = names.iter().map(|name| ObjectName::new(kind, namespace, name));
            usage.add(&user, objects.map(Item::Object));
        }
    }
}
