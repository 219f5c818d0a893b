//! Deletes Kubernetes objects, with their jobs, values, volumes and the objects that they own.

use std::collections::BTreeSet;
use std::time::Duration;

use gossip_core::object::{Kind, ObjectName};
use serde_json::Value;
use starling_api::Ack;
use starling_api::access::Role;
use starling_api::frameworks::kubernetes::{
    Resource, TASK_ANNOTATION, admission, is_value_name, items, meta, value_name,
};
use starling_api::query::{RemoveQuery, SignalQuery};
use starling_api::types::Complaint;
use starling_api::volumes::RemoveVolumeQuery;

use super::{Target, value_kind, within};
use crate::service::error::{ErrorKind, ServiceError};
use crate::service::{Principal, Service};
use crate::usage::{Ignoring, Item, Usage};

/// How long the deletion of a workload's pod waits for its replacement.
const REPLACED_WITHIN: Duration = Duration::from_secs(120);

/// Kubernetes refuses to delete these namespaces.
const PERMANENT: [&str; 3] = ["default", "kube-system", "kube-public"];

/// The secrets or configs that hold the values of a Secret or ConfigMap.
pub(crate) fn values_of(namespace: &str, object: &Value) -> impl Iterator<Item = ObjectName> {
    let kind = Resource::of_object(object).and_then(value_kind);
    kind.into_iter().flat_map(move |kind| {
        admission::contents(object).into_iter().map(move |(key, _)| {
            ObjectName::new(kind, namespace, &value_name(meta(object, "name"), &key))
        })
    })
}

impl Service {
    /// Returns the object as it was, and warnings. The pod of a workload is restarted instead.
    pub async fn delete_kubernetes(
        &self,
        principal: &Principal,
        target: Target<'_>,
        dry_run: bool,
    ) -> Result<(Value, Vec<String>), ServiceError> {
        principal.authorize(Role::Deployer, "delete_kubernetes")?;
        let Target { resource, namespace, .. } = target;
        principal.check_namespace(namespace)?;
        if resource == Resource::Namespace && PERMANENT.contains(&target.name) {
            let why = format!("namespaces {:?} is forbidden: it cannot be deleted", target.name);
            return Err(ServiceError::new(ErrorKind::Forbidden, Complaint::new("forbidden", why)));
        }
        let alone = self.manifests.lock().await;
        let snapshot = self.kubernetes_snapshot(&within(principal, namespace), resource).await?;
        let object = snapshot
            .list(resource)
            .into_iter()
            .find(|it| target.is(it))
            .ok_or_else(|| target.not_found())?;
        let local = || snapshot.documents.iter().filter(|it| it.namespace == namespace);
        let is_named = |it: &Value| {
            resource == Resource::Namespace
                || (it["kind"] == resource.names().kind && target.is(it))
        };
        let mut doomed: Vec<_> = local().filter(|it| is_named(&it.value)).collect();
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
        let mut runs = snapshot.workloads.values().flatten().filter(|it| {
            doomed.is_empty() && resource == Resource::Job && it.spec.run_of.is_some()
        });
        if let Some(run) = runs.find(|it| {
            starling_api::frameworks::kubernetes::uid_of(&it.view.id.to_string())
                == meta(&object, "uid")
        }) {
            self.remove_job(
                principal,
                run.view.id.to_string(),
                RemoveQuery { wait_s: 0 },
                Ack::default(),
            )
            .await?;
        }
        loop {
            let gone: BTreeSet<_> = doomed.iter().map(|it| meta(&it.value, "uid")).collect();
            let is_owned = |it: &Value| {
                items(&it["metadata"]["ownerReferences"])
                    .any(|owner| gone.contains(owner["uid"].as_str().unwrap_or_default()))
            };
            let Some(owned) =
                local().find(|it| !gone.contains(meta(&it.value, "uid")) && is_owned(&it.value))
            else {
                break;
            };
            doomed.push(owned);
        }
        // Workloads go before what they use.
        doomed.sort_by_key(|it| std::cmp::Reverse(Resource::of_object(&it.value)));
        let (mut values, mut warnings) = (Vec::new(), Vec::new());
        for document in doomed {
            for job in snapshot.jobs_of(&document.value) {
                let id = job.view.id;
                let rollback = self.store.look(move |core, _| core.before(&id)).await?;
                values.extend(rollback.iter().flat_map(|spec| spec.objects()));
                match self
                    .remove_job(
                        principal,
                        job.view.id.to_string(),
                        RemoveQuery { wait_s: 0 },
                        Ack::Local,
                    )
                    .await
                {
                    Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
                    _ => values.extend(job.spec.objects()),
                }
            }
            values.extend(values_of(namespace, &document.value));
            let key = (Kind::Kubernetes, namespace, document.key.as_str());
            self.put_document(principal, key, None, Ack::default()).await?;
            if Resource::of_object(&document.value) == Some(Resource::Claim) {
                let name = format!("{namespace}/{}", meta(&document.value, "name"));
                match self.remove_volume(principal, &name, RemoveVolumeQuery::default()).await {
                    Err(error) if error.kind() != ErrorKind::NotFound => warnings.push(format!(
                        "the volume {name} is kept ({}); `starling volume rm` deletes it",
                        error.one_line()
                    )),
                    _ => {}
                }
            }
        }
        self.audit(
            principal,
            "delete_kubernetes",
            &format!("{namespace}/{}/{}", resource.names().plural, target.name),
        );
        self.collect_values(principal, values).await.map(|()| (object, warnings))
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
        self.control_task(principal, what, signal).await?;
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

    /// Removes those of these values that no object holds and no job uses.
    pub(super) async fn collect_values(
        &self,
        principal: &Principal,
        candidates: Vec<ObjectName>,
    ) -> Result<(), ServiceError> {
        if candidates.is_empty() {
            return Ok(());
        }
        let usage = self.store.read(Usage::of).await?;
        for value in BTreeSet::from_iter(candidates) {
            if !is_value_name(&value.name) || usage.is_used(&Item::Object(value.clone())) {
                continue;
            }
            let kind =
                if value.kind == Kind::Secret.as_str() { Kind::Secret } else { Kind::Config };
            let name = format!("{}/{}", value.namespace, value.name);
            match self.remove_object(principal, kind, &name, Ignoring::Nothing, Ack::Local).await {
                Err(error)
                    if !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::Conflict) =>
                {
                    return Err(error);
                }
                _ => {}
            }
        }
        Ok(())
    }
}
