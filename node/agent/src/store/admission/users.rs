//! Everything that runs or can run again, with what it needs.

use std::collections::{BTreeMap, BTreeSet};

use gossip_core::id::JobId;
use gossip_core::pool;
use gossip_core::spec::{JobKind, JobSpec, reference};
use serde_json::Value;
use starling_api::frameworks::document::{Collection, Content, Document, Name};
use starling_api::frameworks::kubernetes::notes::{Author, Notes};
use starling_api::frameworks::kubernetes::services::Endpoint;
use starling_api::frameworks::kubernetes::storage::Export;
use starling_api::frameworks::kubernetes::workloads::translate;
use starling_api::frameworks::kubernetes::{Resource, applied, values_of};

use super::needs::{self, Need, Port};
use crate::store::Reader;
use crate::store::layouts::ProjectName;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Activity {
    Active,
    /// A service or container that keeps its ports and hosts for its next start.
    Stopped,
    Finished,
}

/// A job, or a document that has none.
#[derive(Debug)]
pub(super) struct User<'a> {
    pub(super) job: Option<JobId>,
    pub(super) namespace: &'a str,
    pub(super) name: &'a str,
    pub(super) activity: Activity,
    pub(super) is_confined: bool,
    pub(super) needs: Vec<Need>,
    /// The ports that nodes have chosen for its tasks.
    pub(super) assigned: Vec<Port>,
}

impl User<'_> {
    pub(super) fn describe(&self) -> String {
        let name = reference(self.namespace, self.name);
        match self.job.filter(|_| self.activity != Activity::Active) {
            Some(job) => format!("{name} (the inactive job {})", job.short()),
            None => name,
        }
    }
}

/// Those among these jobs, and the documents.
pub(super) fn among<'a>(reader: Reader<'a>, jobs: &BTreeSet<JobId>) -> Vec<User<'a>> {
    reader.counters.jobs_read.inc_by(jobs.len() as u64);
    let (state, mut claims, mut users) =
        (reader.core.state(), BTreeMap::<_, Vec<_>>::new(), Vec::new());
    for (node, claim) in state.all_claims() {
        if !reader.core.is_lost(node)
            || state.job(&claim.slot.job).is_some_and(|intent| !intent.removed)
        {
            claims.entry(claim.slot.job).or_default().push(claim);
        }
    }
    for (job, intent) in jobs.iter().filter_map(|job| Some((job, state.job(job)?))) {
        let Some((_, spec)) = state.spec_of(job).filter(|(_, spec)| spec.quota.is_none()) else {
            continue;
        };
        let claims = claims.remove(job).unwrap_or_default();
        // A cutover keeps the ports of the services that it has stopped open.
        let is_held = || {
            let project = ProjectName::of_job(spec);
            project.is_some_and(|project| project.record(reader).history.cutover().is_some())
        };
        let is_wanted = || !intent.removed && (!reader.core.is_over(job) || is_held());
        let activity = if !claims.is_empty() || is_wanted() {
            Activity::Active
        } else if intent.removed || !reader.can_run_again(job, spec) {
            continue;
        } else if spec.kind == JobKind::Service || !intent.is_live() || spec.document_id().is_some()
        {
            Activity::Stopped
        } else {
            Activity::Finished
        };
        // Replicas of an earlier version may still run, and either side of a conflict may win.
        let versions: BTreeSet<_> = intent
            .latest()
            .chain(claims.iter().map(|claim| &claim.generation))
            .map(|version| version.spec)
            .collect();
        let mut needs: Vec<_> =
            versions.iter().filter_map(|hash| state.spec(hash)).flat_map(needs::of_job).collect();
        needs.push(Need::Storage(spec.origin().unwrap_or(*job)));
        needs.extend(
            reader
                .documents
                .owner_of(spec)
                .into_iter()
                .flat_map(|owner| documents_of(reader, owner)),
        );
        let chosen = claims
            .iter()
            .filter_map(|claim| claim.items.get(&pool::ports().0))
            .flatten()
            .flat_map(|item| item.parse());
        let offered =
            spec.framework_task().map(|task| task.resources.total().ports).unwrap_or_default();
        let assigned = chosen
            .chain(offered.iter())
            .flat_map(|number| [false, true].map(|udp| Port { number, udp }))
            .collect();
        let JobSpec { namespace, name, confined, .. } = spec;
        users.push(User {
            job: Some(*job),
            namespace,
            name,
            activity,
            is_confined: *confined,
            needs,
            assigned,
        });
    }
    let documents: Vec<_> = reader
        .documents
        .iter()
        .filter_map(|document| of_document(reader, document, &users))
        .collect();
    users.extend(documents);
    users
}

/// What a document takes by itself, and the jobs that it selects.
pub(super) fn document_needs(
    reader: Reader<'_>,
    document: &Document,
    users: &[User<'_>],
) -> Vec<Need> {
    let (state, mut needs) = (reader.core.state(), needs::of_document(document));
    let selects = |spec: &JobSpec| match &document.content {
        Content::Endpoint(service) => service.selects(spec),
        Content::Policy(policy) => policy.selects(spec),
        _ => false,
    };
    if matches!(document.content, Content::Endpoint(_) | Content::Policy(_)) {
        let jobs = users
            .iter()
            .filter(|user| user.namespace == document.namespace)
            .filter_map(|user| user.job);
        let selected = jobs.filter(|job| state.spec_of(job).is_some_and(|(_, spec)| selects(spec)));
        needs.extend(selected.map(|job| Need::Selects(state.origin(&job))));
    }
    needs
}

/// The exports of the PersistentVolumes that are bound or reserved to a namespace.
pub(super) fn exports<'a>(reader: Reader<'a>, namespace: &'a str) -> impl Iterator<Item = Export> {
    let volumes = reader.documents.list(Collection::Kubernetes(Resource::PersistentVolume), None);
    let reserved =
        volumes.filter(move |volume| volume.value["spec"]["claimRef"]["namespace"] == namespace);
    let claims = reader.documents.list(Collection::Kubernetes(Resource::Claim), Some(namespace));
    reserved
        .flat_map(|volume| Export::of_volume(&volume.value))
        .chain(claims.filter_map(|claim| Notes::of(&claim.value).share))
}

/// The Services that would lead to a job.
pub(super) fn services_of(
    reader: Reader<'_>,
    namespace: &str,
    selects: impl Fn(&Endpoint) -> bool,
) -> Vec<Need> {
    let all = reader.documents.list(Collection::Kubernetes(Resource::Service), Some(namespace));
    let selecting = all.filter(
        |document| matches!(&document.content, Content::Endpoint(service) if selects(service)),
    );
    selecting.map(|document| Need::Service(document.object())).collect()
}

fn of_document<'a>(
    reader: Reader<'_>,
    document: &'a Document,
    jobs: &[User<'_>],
) -> Option<User<'a>> {
    let Document { namespace, name, value, .. } = document;
    let (mut needs, mut activity) = (document_needs(reader, document, jobs), Activity::Active);
    let has_job = || reader.core.state().jobs_owned_by(document.id()).next().is_some();
    if let Some(record) = document.record().filter(|record| record.is_admin_only && !has_job()) {
        needs.push(Need::Admin("it has access to its host".to_owned()));
        needs.extend(record.mount_sources().flat_map(|source| Need::volume(namespace, source)));
    } else if let Some(resource) = document.resource().filter(|resource| {
        (resource.is_workload() || *resource == Resource::StatefulSet)
            && (!has_job() || applied::is_waiting(value))
    }) {
        let list =
            |resource| reader.documents.list(Collection::Kubernetes(resource), Some(namespace));
        let others: Vec<_> = [Resource::ConfigMap, Resource::Secret, Resource::Claim]
            .into_iter()
            .flat_map(list)
            .map(|other| &other.value)
            .collect();
        (needs, activity) =
            (needs::of_job(&translate(resource, value, &others).ok()?.spec), Activity::Stopped);
    } else if needs.is_empty() {
        return None;
    }
    needs.extend(documents_of(reader, document));
    Some(User {
        job: None,
        namespace,
        name,
        activity,
        is_confined: applied::is_confined(value)
            || (value["kind"] == "StatefulSet" && Notes::of(value).author == Author::Confined),
        needs,
        assigned: Vec::new(),
    })
}

/// A document, and the ConfigMaps, Secrets and claims that it names. They need not exist yet.
fn documents_of(reader: Reader<'_>, document: &Document) -> Vec<Need> {
    let (mut needs, mut unvisited) =
        (vec![Need::Object(document.object())], vec![&document.value["spec"]]);
    while let Some(value) = unvisited.pop() {
        unvisited.extend(value.as_array().into_iter().flatten());
        for (key, field) in value.as_object().into_iter().flatten() {
            unvisited.push(field);
            let (resource, name) = match key.as_str() {
                "configMap" | "configMapRef" | "configMapKeyRef" => {
                    (Resource::ConfigMap, &field["name"])
                }
                "secret" | "secretRef" | "secretKeyRef" => {
                    (Resource::Secret, field.get("secretName").unwrap_or(&field["name"]))
                }
                "persistentVolumeClaim" => (Resource::Claim, &field["claimName"]),
                _ => continue,
            };
            let Value::String(name) = name else { continue };
            needs.push(Need::Object(needs::object_name(resource, &document.namespace, name)));
            let stored = reader.documents.named(&Name::new(
                Collection::Kubernetes(resource),
                &document.namespace,
                name,
            ));
            needs.extend(
                stored
                    .flat_map(|other| values_of(&other.namespace, &other.value))
                    .map(Need::Object),
            );
            needs.extend(
                Need::volume(&document.namespace, name).filter(|_| resource == Resource::Claim),
            );
        }
    }
    needs
}
