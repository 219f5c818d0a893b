//! The users that are not jobs: Docker containers, Kubernetes objects and Compose projects.

use std::collections::{BTreeMap, BTreeSet};

use gossip_core::id::ContentHash;
use gossip_core::object::{Kind, ObjectName};
use gossip_core::spec::{CONTAINER_LABEL, JobSpec};
use runtime::image::Digest;
use starling_api::file::revision::Source;
use starling_api::file::storage;
use starling_api::frameworks::docker::Record;
use starling_api::frameworks::document::{Collection, Document};
use starling_api::frameworks::kubernetes::{Resource, is_terminating, items, values_of};

use super::{Item, Usage, User, UserKind};
use crate::store::layouts::ProjectName;
use crate::store::{Documents, Reader};

fn image(container: &Record) -> Option<Item> {
    match container.image_id.parse::<Digest>() {
        Ok(id) => Some(Item::Image(ContentHash::new(*id.as_bytes()))),
        Err(_) => Some(Item::ImageName(container.config["Image"].as_str()?.to_owned())),
    }
}

fn user(name: String, document: &Document) -> User {
    User { name, kind: UserKind::Object, authors: document.author.into_iter().collect() }
}

/// What each container refers to, by its id.
pub(super) struct Containers(BTreeMap<String, (User, Vec<Item>)>);

impl Containers {
    pub(super) fn of(documents: &Documents) -> Self {
        let all = documents.list(Collection::Containers, None).filter_map(|document| {
            let container = document.record()?;
            let volumes =
                container.mount_sources().map(|source| Item::volume(&document.namespace, source));
            let items = volumes.chain(image(container)).collect();
            Some((
                container.id.clone(),
                (user(format!("container {}", container.name), document), items),
            ))
        });
        Self(all.collect())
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

pub(super) fn add_kubernetes(reader: Reader<'_>, deleted: &BTreeSet<String>, usage: &mut Usage) {
    for document in reader.documents.iter().filter(|document| !deleted.contains(document.id())) {
        let Some(resource) = document.resource() else { continue };
        let Document { namespace, name, value: object, .. } = &**document;
        let shown = format!("{} {name}", resource.names().kind.to_lowercase());
        let user = user(shown, document);
        if resource == Resource::Claim
            && document.rivals.iter().chain([&**document]).all(|claim| is_terminating(&claim.value))
        {
            release_claim(reader, document, usage);
        } else {
            usage.add(&user, (resource == Resource::Claim).then(|| Item::volume(namespace, name)));
        }
        usage.add(&user, values_of(namespace, object).map(Item::Object));
        // An edit wins over a concurrent deletion, and the job returns with its storage.
        let returning = document.has_conflict.then(|| reader.removed_job_of(document)).flatten();
        usage.add(&user, returning.map(|job| Item::Storage(reader.core.state().origin(&job))));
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
pub(super) fn add_projects(
    reader: Reader<'_>,
    projects: &BTreeSet<(&String, &String)>,
    usage: &mut Usage,
) {
    for (project, record) in ProjectName::records(reader) {
        let ProjectName { namespace, name } = &project;
        let user = |name| User { name, kind: UserKind::Object, authors: project.authors(reader) };
        // Docker would never prune a project's directories.
        if record.storage.layout.inside().any(|part| part.starts_with(storage::FILES)) {
            usage.add(
                &user(format!("project {name} (it has the live data of its directories)")),
                [Item::volume(namespace, &storage::volume_name(name))],
            );
        }
        let (user, needs) = (user(format!("project {name}")), &record.profiles);
        let (has_jobs, current) = (projects.contains(&(namespace, name)), record.history.current());
        // No checkout can supply the images of a rollback again.
        if has_jobs
            || current.is_some_and(|own| matches!(own.author.source, Source::Rollback { .. }))
        {
            usage.add(&user, record.history.images.keys().copied().map(Item::Image));
        }
        if !has_jobs {
            continue;
        }
        usage.add(&user, needs.volumes.iter().map(|volume| Item::volume(namespace, volume)));
        usage.add(&user, needs.images.iter().cloned().map(Item::ImageName));
        for (kind, names) in [(Kind::Secret, &needs.secrets), (Kind::Config, &needs.configs)] {
            let objects = names.iter().map(|name| ObjectName::new(kind, namespace, name));
            usage.add(&user, objects.map(Item::Object));
        }
    }
}

/// As in Kubernetes, a deleted claim does not wait for a workload without pods or for its history.
fn release_claim(reader: Reader<'_>, claim: &Document, usage: &mut Usage) {
    let Some(users) = usage.0.get_mut(&Item::volume(&claim.namespace, &claim.name)) else { return };
    let state = reader.core.state();
    let workloads = state.services().filter(|(_, spec)| {
        spec.namespace == claim.namespace && spec.labels.contains_key(gossip_core::spec::UID_LABEL)
    });
    for (job, spec) in workloads {
        let is_idle = spec.groups.iter().all(|group| group.count == 0)
            && !state.is_disputed(job)
            && state.all_claims().all(|(_, task)| task.slot.job != *job);
        users.retain(|user| {
            user.name != spec.reference()
                || !(user.kind == UserKind::RollbackTarget
                    || (is_idle && user.kind == UserKind::ActiveJob))
        });
    }
}
