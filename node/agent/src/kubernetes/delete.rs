//! Deletes Kubernetes objects, with their jobs, values, volumes and the objects that they own.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use gossip_core::id::JobId;
use gossip_core::object::ObjectName;
use serde_json::Value;
use starling_api::Ack;
use starling_api::frameworks::document::Document;
use starling_api::frameworks::kubernetes::{
    Resource, TASK_ANNOTATION, items, meta, uid_of, values_of,
};
use starling_api::query::SignalQuery;
use starling_api::types::Complaint;
use starling_api::volumes::RemoveVolumeQuery;

use super::read::{self, Scope};
use super::values::bundle_of;
use super::{Kubernetes, Target};
use crate::access::Principal;
use crate::error::{ErrorKind, ServiceError};
use crate::jobs::owners;
use crate::store::{Commit, Reader};

/// How long the deletion of a workload's pod waits for its replacement.
const REPLACED_WITHIN: Duration = Duration::from_secs(120);

/// Kubernetes refuses to delete these namespaces.
const PERMANENT: [&str; 3] = ["default", "kube-system", "kube-public"];

/// The deletion of some objects, with those that they own and with their jobs.
struct Deletion {
    commit: Commit,
    documents: Vec<Arc<Document>>,
    /// What they and their jobs refer to.
    values: BTreeSet<ObjectName>,
}

impl Deletion {
    fn of(
        reader: Reader<'_>,

        documents: Vec<Arc<Document>>,
        run: Option<JobId>,
    ) -> Result<Self, ServiceError> {
        let (state, documents) = (reader.core.state(), with_dependents(reader, documents));
        let (mut commit, mut values) = (Commit::default(), BTreeSet::new());
        let mut jobs = Vec::from_iter(run.and_then(|run| reader.get(&run)));
        for document in &documents {
            commit.replace(document, None)?;
            let bundle = bundle_of(&document.value);
            if document.resource() == Some(Resource::Secret)
                && let Some(version) = state.version_of(&bundle)
            {
                commit.put(bundle, Some(version), None::<()>)?;
            }
            // The rival of a pod is another pod, which stays.
            let rivals =
                document.rivals.iter().filter(|_| document.resource() != Some(Resource::Pod));
            for version in rivals.chain([&**document]) {
                values.extend(values_of(&version.namespace, &version.value));
                jobs.extend(reader.owned_by(version));
            }
        }
        for (last, job) in jobs.into_iter().map(|job| (job.last, job)).collect::<BTreeMap<_, _>>() {
            values.extend(
                reader.core.before(&last).iter().chain([&job.spec]).flat_map(|spec| spec.objects()),
            );
            owners::stage_removal(state, last, &mut commit);
        }
        Ok(Self { commit, documents, values })
    }
}

/// Adds the objects of their namespace whose `ownerReferences` lead to one of these.
fn with_dependents(reader: Reader<'_>, mut all: Vec<Arc<Document>>) -> Vec<Arc<Document>> {
    let Some(first) = all.first() else { return all };
    let mut others = read::documents(reader, Resource::ALL, Some(&first.namespace));
    loop {
        let gone: BTreeSet<_> = all.iter().map(|document| document.id()).collect();
        others.retain(|other| !gone.contains(other.id()));
        let is_owned = |other: &&Arc<Document>| {
            items(&other.value["metadata"]["ownerReferences"])
                .any(|owner| owner["uid"].as_str().is_some_and(|uid| gone.contains(uid)))
        };
        let owned: Vec<_> = others.iter().filter(is_owned).cloned().collect();
        if owned.is_empty() {
            return all;
        }
        all.extend(owned);
    }
}

impl Kubernetes {
    /// Returns the object as it was, and warnings. The pod of a workload is restarted instead.
    pub(crate) async fn delete_kubernetes(
        &self,
        principal: &Principal,
        target: Target<'_>,
        dry_run: bool,
    ) -> Result<(Value, Vec<String>), ServiceError> {
        let Target { resource, namespace, .. } = target;
        principal.check_namespace(namespace)?;
        if resource == Resource::Namespace && PERMANENT.contains(&target.name) {
            let why = format!("namespaces {:?} is forbidden: it cannot be deleted", target.name);
            return Err(ServiceError::new(ErrorKind::Forbidden, Complaint::new("forbidden", why)));
        }
        let alone = self.manifests.lock().await;
        let snapshot = self.snapshot(principal, resource, Scope::of(target)).await?;
        let object = snapshot
            .list(resource)
            .into_iter()
            .find(|it| target.is(it))
            .ok_or_else(|| target.not_found())?;
        let is_named = |document: &&Arc<Document>| {
            resource == Resource::Namespace
                || (document.resource() == Some(resource) && document.name == target.name)
        };
        let doomed: Vec<_> = snapshot.documents.iter().filter(is_named).cloned().collect();
        if dry_run {
            return Ok((object, Vec::new()));
        }
        if let Some(task) = object["metadata"]["annotations"][TASK_ANNOTATION]
            .as_str()
            .filter(|_| doomed.is_empty())
        {
            drop(alone);
            self.replace_pod(principal, target, task, &object).await?;
            return Ok((object, Vec::new()));
        }
        // A Job that a CronJob started has no document.
        let run = snapshot
            .workloads
            .values()
            .flatten()
            .map(|job| job.view.id)
            .find(|job| doomed.is_empty() && uid_of(&job.to_string()) == meta(&object, "uid"));

        let Deletion { mut commit, documents, values } =
            self.agent.store.read(move |reader| Deletion::of(reader, doomed, run)).await??;
        self.stage_unused(
            values,
            documents.iter().map(|document| document.id().to_owned()).collect(),
            &mut commit,
        )
        .await?;
        commit.operations.push((
            "delete_kubernetes",
            format!("{namespace}/{}/{}", resource.names().plural, target.name),
        ));
        if !commit.is_empty() {
            self.agent.commit(principal, commit, Ack::default()).await?;
        }
        // Only its node can delete a volume. A crash before that keeps the data.
        let mut warnings = Vec::new();
        for claim in &documents {
            if claim.resource() != Some(Resource::Claim) {
                continue;
            }
            let name = format!("{namespace}/{}", claim.name);
            match self.volumes.remove_volume(principal, &name, RemoveVolumeQuery::default()).await {
                Err(error) if error.kind() != ErrorKind::NotFound => warnings.push(format!(
                    "the volume {name} is kept ({}); `starling volume rm` deletes it",
                    error.one_line()
                )),
                _ => {}
            }
        }
        Ok((object, warnings))
    }

    /// Restarts the task of a pod. Its replacement has the same name, so this returns only when that
    /// exists: kubectl would wait forever if it appeared between two of its requests.
    async fn replace_pod(
        &self,
        principal: &Principal,
        target: Target<'_>,
        task: &str,
        pod: &Value,
    ) -> Result<(), ServiceError> {
        if let Some(job) = items(&pod["metadata"]["ownerReferences"]).find(|it| it["kind"] == "Job")
        {
            let name = job["name"].as_str().unwrap_or_default();
            let why = format!("a pod of a Job cannot be deleted alone; delete the Job {name}");
            return Err(ServiceError::invalid(Complaint::new("unsupported", why)));
        }
        let (what, signal) =
            ((task.to_owned(), "terminate".to_owned()), SignalQuery { signal: None, main: true });
        self.jobs.control_task(principal, what, signal).await?;
        let replaced = async {
            let (mut pods, mut watch) = self
                .watch_kubernetes(
                    principal,
                    Resource::Pod,
                    Some(target.namespace),
                    Some(target.name),
                )
                .await?;
            while pods.iter().any(|other| meta(other, "uid") == meta(pod, "uid")) {
                pods = watch.next().await?.objects;
            }
            Ok(())
        };
        tokio::time::timeout(REPLACED_WITHIN, replaced).await.unwrap_or(Ok(()))
    }
}
