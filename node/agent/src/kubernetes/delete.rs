//! Deletes Kubernetes objects, with their jobs, values, volumes and the objects that they own.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use gossip_core::id::JobId;
use gossip_core::object::{Kind, ObjectName};
use gossip_core::pod::budget::Budget;
use gossip_core::spec::JobKind;
use serde_json::{Value, json};
use starling_api::Ack;
use starling_api::frameworks::document::Document;
use starling_api::frameworks::json::Bad;
use starling_api::frameworks::kubernetes::admission::CLAIM_FINALIZER;
use starling_api::frameworks::kubernetes::notes::Notes;
use starling_api::frameworks::kubernetes::pod::task_of;
use starling_api::frameworks::kubernetes::status::Snapshot;
use starling_api::frameworks::kubernetes::{
    Resource, TASK_ANNOTATION, budgets, is_terminating, items, labels, meta, status, uid_of,
    values_of,
};
use starling_api::query::SignalQuery;
use starling_api::times::timestamp;
use starling_api::types::Complaint;
use starling_api::volumes::RemoveVolumeQuery;

use super::read::{self, Scope};
use super::{DeleteOptions, Kubernetes, Target, classes, orphans};
use crate::access::Principal;
use crate::error::{ErrorKind, ServiceError};
use crate::jobs::owners;
use crate::objects::keyed::bundle_of;
use crate::store::deleted::{FORCED_PREFIX, forced_deletion};
use crate::store::{Commit, Reader};
use crate::usage::{Ignoring, Item, Usage};

/// How long a deletion waits until its pod is listed as terminating.
const TERMINATING_WITHIN: Duration = Duration::from_secs(5);

/// A kubelet gives every container this long.
const GRACE_MIN: Duration = Duration::from_secs(2);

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
            // A claim stays until its volume is gone, so that a new one never has the old data.
            let marked = (document.resource() == Some(Resource::Claim)).then(|| {
                let mut claim = document.value.clone();
                claim["metadata"]["deletionTimestamp"] = timestamp(reader.now.wall).into();
                claim["metadata"]["finalizers"] = json!([CLAIM_FINALIZER]);
                claim
            });
            commit.replace(document, marked.as_ref())?;
            let companion = match document.resource() {
                Some(Resource::Secret) => Some(bundle_of(&document.value)),
                Some(Resource::StatefulSet) => Some(budgets::expected_pods_object(&document.value)),
                Some(Resource::DisruptionBudget) => {
                    Some(Budget::object(&document.namespace, &document.name))
                }
                _ => None,
            };
            if let Some(name) = companion
                && let Some(version) = state.version_of(&name)
            {
                commit.put(name, Some(version), None::<()>)?;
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
            let mut owners = items(&other.value["metadata"]["ownerReferences"])
                .filter_map(|owner| owner["uid"].as_str());
            owners.clone().any(|uid| gone.contains(uid))
                && owners.all(|uid| gone.contains(uid) || reader.documents.get(uid).is_none())
        };
        let owned: Vec<_> = others.iter().filter(is_owned).cloned().collect();
        if owned.is_empty() {
            return all;
        }
        all.extend(owned);
    }
}

/// Records the forced deletion of a pod that is still listed, and drops the records of ended jobs.
fn stage_forced(reader: Reader<'_>, pod: &Value) -> Result<Commit, ServiceError> {
    let (state, mut commit) = (reader.core.state(), Commit::default());
    let namespace = meta(pod, "namespace");
    let is_listed = |placement: &str| {
        reader.deleted.iter().any(|(job, _)| placement.starts_with(&job.to_string()))
    };
    let placement = pod["metadata"]["annotations"][TASK_ANNOTATION].as_str().unwrap_or_default();
    let name = forced_deletion(namespace, placement);
    if !is_listed(placement) || state.version_of(&name).is_some() {
        return Ok(commit);
    }
    for (old, _) in state.values::<bool>(Kind::Kubernetes) {
        let placement = old.name.strip_prefix(FORCED_PREFIX);
        if old.namespace == namespace && placement.is_some_and(|placement| !is_listed(placement)) {
            commit.put(old.clone(), state.version_of(old), None::<()>)?;
        }
    }
    commit.put(name, None, Some(true))?;
    Ok(commit)
}

/// Says why kubectl waits for a deleted pod.
fn lost_node_warning(pod: &Value) -> Option<String> {
    let state = &pod["status"]["containerStatuses"][0]["state"];
    let node = pod["spec"]["nodeName"].as_str()?;
    let is_lost = ["waiting", "terminated"].iter().any(|kind| state[kind]["reason"] == "NodeLost");
    (is_lost && is_terminating(pod)).then(|| {
        format!(
            "node {node} is unreachable and may still run the pod; it stays Terminating until the \
             node returns, `starling node rm {node}`, or `kubectl delete pod --force`"
        )
    })
}

impl Kubernetes {
    /// Returns the object as it was, and warnings. The pod of a workload is replaced.
    pub(crate) async fn delete_kubernetes(
        &self,
        principal: &Principal,
        target: Target<'_>,
        options: DeleteOptions,
    ) -> Result<(Value, Vec<String>), ServiceError> {
        let alone = self.manifests.lock().await;
        let (mut object, mut warnings) = self.delete_object(principal, target, options).await?;
        drop(alone);
        if target.resource == Resource::Namespace && !options.is_dry_run {
            let name = target.name.to_owned();
            self.jobs
                .confirm_ended(move |_, _, spec| spec.pod().is_some() && spec.namespace == name)
                .await?;
        }
        if target.resource == Resource::Pod && !options.is_dry_run {
            self.await_pod(principal, (target, &mut object), TERMINATING_WITHIN, is_terminating)
                .await?;
            if options.kills {
                self.kill_pod(principal, target, object.clone(), options).await?;
            }
            warnings.extend(lost_node_warning(&object).filter(|_| !options.is_forced));
        }
        Ok((object, warnings))
    }

    /// Deletes a pod if its disruption budgets allow that.
    pub(crate) async fn evict_pod(
        &self,
        principal: &Principal,
        target: Target<'_>,
        dry_run: bool,
    ) -> Result<(), ServiceError> {
        let _alone = self.manifests.lock().await;
        let mut pod = self.get_kubernetes(principal, target).await?;
        let all = self
            .list_kubernetes(principal, Resource::DisruptionBudget, Some(target.namespace))
            .await?;
        let is_spent = |object: &&Value| {
            object["status"]["disruptionsAllowed"] == 0
                && budgets::of(object).is_some_and(|budget| budget.selector.matches(&labels(&pod)))
        };
        if let Some(spent) = all.iter().find(is_spent).filter(|_| status::is_ready(&pod)) {
            let why = format!(
                "the disruption budget {} allows no eviction; try again later",
                meta(spent, "name")
            );
            return Err(ServiceError::conflict(Complaint::new("disruption_budget", why)));
        }
        self.delete_object(
            principal,
            target,
            DeleteOptions { is_dry_run: dry_run, ..Default::default() },
        )
        .await?;
        // The next eviction must see this one.
        if dry_run {
            Ok(())
        } else {
            self.await_pod(principal, (target, &mut pod), TERMINATING_WITHIN, is_terminating).await
        }
    }

    /// The caller holds [`Self::manifests`].
    pub(super) async fn delete_object(
        &self,
        principal: &Principal,
        target: Target<'_>,
        options: DeleteOptions,
    ) -> Result<(Value, Vec<String>), ServiceError> {
        let Target { resource, namespace, .. } = target;
        principal.check_namespace(namespace)?;
        if resource == Resource::Namespace && PERMANENT.contains(&target.name) {
            let why = format!("namespaces {:?} is forbidden: it cannot be deleted", target.name);
            return Err(ServiceError::new(ErrorKind::Forbidden, Complaint::new("forbidden", why)));
        }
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
        let mut doomed: Vec<_> = snapshot.documents.iter().filter(is_named).cloned().collect();
        let mut commit = Commit::default();
        if options.orphans
            && let Some(warning) =
                orphans::stage(self, resource, doomed.clone(), &mut commit).await?
        {
            if !options.is_dry_run {
                commit.operations.push(("delete_kubernetes", target.path()));
                self.agent.commit(principal, commit, Ack::default()).await?;
            }
            return Ok((object, vec![warning]));
        }
        if options.is_dry_run || (doomed.is_empty() && is_terminating(&object)) {
            return Ok((object, Vec::new()));
        }
        // A node that saw the deletion first would collect the dependents.
        if !commit.is_empty() {
            self.agent.commit(principal, commit, Ack::Local).await?;
            let current = move |reader: Reader<'_>| {
                doomed.iter().filter_map(|old| reader.documents.get(old.id()).cloned()).collect()
            };
            doomed = self.agent.store.read(current).await?;
        }
        if resource == Resource::Pod && doomed.is_empty() {
            return self
                .replace_pod(principal, &snapshot, &object)
                .await
                .map(|()| (object, Vec::new()));
        }
        // A Job that a CronJob started has no document.
        let run = snapshot
            .workloads
            .values()
            .flatten()
            .map(|job| job.view.id)
            .find(|job| doomed.is_empty() && uid_of(&job.to_string()) == meta(&object, "uid"));

        if doomed.is_empty() && run.is_none() {
            return Err(Bad::Invalid(format!(
                "{} is built in or derived, and cannot be deleted",
                target.name
            ))
            .into());
        }
        let mut warnings = self.delete_documents(principal, (doomed, run), target.path()).await?;
        if resource == Resource::PersistentVolume && object["status"]["phase"] == "Bound" {
            warnings.push("its claim keeps using the share until you delete the claim".to_owned());
        }
        Ok((object, warnings))
    }

    /// Returns warnings. The caller holds [`Self::manifests`].
    pub(super) async fn delete_documents(
        &self,
        principal: &Principal,
        (doomed, run): (Vec<Arc<Document>>, Option<JobId>),
        path: String,
    ) -> Result<Vec<String>, ServiceError> {
        let Deletion { mut commit, documents, values } =
            self.agent.store.read(move |reader| Deletion::of(reader, doomed, run)).await??;
        self.stage_unused(
            values,
            documents.iter().map(|document| document.id().to_owned()).collect(),
            &mut commit,
        )
        .await?;
        commit.operations.push(("delete_kubernetes", path));
        if !commit.is_empty() {
            self.agent.commit(principal, commit, Ack::default()).await?;
        }
        let mut warnings = Vec::new();
        for claim in &documents {
            if claim.resource() == Some(Resource::Claim)
                && let Err(error) = self.free_claim(principal, claim.id()).await
            {
                warnings.push(format!(
                    "the claim {} stays until its volume can be deleted: {}",
                    claim.name,
                    error.one_line()
                ));
            }
        }
        Ok(warnings)
    }

    /// Deletes the volume that a terminating claim created, and then the claim.
    pub(super) async fn free_claim(
        &self,
        principal: &Principal,
        uid: &str,
    ) -> Result<(), ServiceError> {
        let uid = uid.to_owned();
        let find = move |reader: Reader<'_>| {
            // A concurrent edit keeps the data until the claim is deleted again.
            let claim = reader.documents.get(&uid).filter(|claim| {
                claim.rivals.iter().chain([&***claim]).all(|version| is_terminating(&version.value))
            })?;
            if Notes::of(&claim.value).share.is_some() {
                return Some(classes::check_unmounted(reader, claim).map(|()| claim.clone()));
            }
            let unused = Usage::of(reader).check_removal(
                &Item::volume(&claim.namespace, &claim.name),
                "it",
                Ignoring::Nothing,
            );
            Some(unused.map(|()| claim.clone()))
        };
        let Some(claim) = self.agent.store.read(find).await?.transpose()? else { return Ok(()) };
        let (name, mut commit) = (format!("{}/{}", claim.namespace, claim.name), Commit::default());
        if !Notes::of(&claim.value).keeps_volume
            && let Err(error) =
                self.volumes.remove_volume(principal, &name, RemoveVolumeQuery::ALL_COPIES).await
            && error.kind() != ErrorKind::NotFound
        {
            return Err(error);
        }
        commit.replace(&claim, None)?;
        self.agent.commit(principal, commit, Ack::default()).await.map(drop)
    }

    /// Ends the pod of a workload, which then places a new one.
    async fn replace_pod(
        &self,
        principal: &Principal,
        snapshot: &Snapshot,
        pod: &Value,
    ) -> Result<(), ServiceError> {
        let found = snapshot
            .workloads
            .values()
            .flatten()
            .flat_map(|job| job.tasks.iter().map(move |task| (job, task)))
            .find(|(_, task)| {
                pod["metadata"]["annotations"][TASK_ANNOTATION] == status::placement(task)
            });
        match found {
            Some((job, task))
                if !task.view.ended
                    && task.older.as_deref().unwrap_or(&job.spec).pod().is_some() =>
            {
                self.jobs.evict(principal, &task.view).await
            }
            // Its node may be a released agent, which can only restart it.
            Some((job, task)) if job.spec.kind == JobKind::Service => {
                let what = (status::placement(task), "terminate".to_owned());
                self.jobs
                    .control_task(principal, what, SignalQuery { signal: None, main: true })
                    .await
                    .map(drop)
            }
            _ => Err(ServiceError::invalid(Complaint::new(
                "unsupported",
                "this pod of a Job cannot be deleted alone; delete the Job",
            ))),
        }
    }

    async fn kill_pod(
        &self,
        principal: &Principal,
        target: Target<'_>,
        mut pod: Value,
        options: DeleteOptions,
    ) -> Result<(), ServiceError> {
        self.await_pod(principal, (target, &mut pod), GRACE_MIN, |_| false).await?;
        if options.is_forced {
            let (_alone, pod) = (self.manifests.lock().await, pod.clone());
            let mut commit =
                self.agent.store.read(move |reader| stage_forced(reader, &pod)).await??;
            if !commit.is_empty() {
                commit.operations.push(("delete_kubernetes", target.path()));
                self.agent.commit(principal, commit, Ack::default()).await?;
            }
        }
        let containers =
            items(&pod["spec"]["containers"]).chain(items(&pod["spec"]["initContainers"]));
        for task in Vec::from_iter(
            containers.flat_map(|container| task_of(&pod, container["name"].as_str())),
        ) {
            let kill = SignalQuery { signal: Some(9), main: false };
            // It may have ended. Otherwise the pod stays listed.
            let _ended = self.jobs.control_task(principal, (task, "signal".to_owned()), kill).await;
        }
        Ok(())
    }

    /// Waits until a pod is gone or meets a condition, but no longer than `limit`, and updates it.
    async fn await_pod(
        &self,
        principal: &Principal,
        (target, pod): (Target<'_>, &mut Value),
        limit: Duration,
        is_done: fn(&Value) -> bool,
    ) -> Result<(), ServiceError> {
        let changed = async {
            let (mut pods, mut watch) = self
                .watch_kubernetes(
                    principal,
                    Resource::Pod,
                    Some(target.namespace),
                    Some(target.name),
                )
                .await?;
            while let Some(now) =
                pods.into_iter().find(|other| meta(other, "uid") == meta(pod, "uid"))
            {
                *pod = now;
                if is_done(pod) || pod["spec"]["nodeName"].is_null() {
                    break;
                }
                pods = watch.next().await?.objects;
            }
            Ok(())
        };
        tokio::time::timeout(limit, changed).await.unwrap_or(Ok(()))
    }
}
