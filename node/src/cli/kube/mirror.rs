//! Copies the pods that are bound to the virtual node into the cluster, with their ConfigMaps and
//! Secrets, and copies their status back. The cluster translates them like any other pod.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use k8s_openapi::api::core::v1::{ConfigMap, Pod, Secret};
use kube::Api;
use kube::api::{DeleteParams, ListParams, Patch, PatchParams};
use serde_json::{Value, json};
use starling_api::deploy::{ApplyReport, ApplyRequest};
use starling_api::frameworks::kubernetes::{
    HEALS_ANNOTATION, Resource, TASK_ANNOTATION, entries, items, meta,
};
use starling_api::types::Complaint;
use tokio::time::Instant;

use super::node::control_plane;
use crate::cli::errors::Failed;
use crate::cli::output::Output;
use crate::client::jobs::job_path;
use crate::client::{Client, Patience};

/// The annotation of a copy that names its virtual node.
pub(super) const NODE: &str = "starling/kube-node";
/// The annotation of a pod's copy that holds the uid of the original.
const ORIGINAL: &str = "starling/original-uid";
/// The pause before a pod that could not start is tried again.
const RETRY_AFTER: Duration = Duration::from_secs(10);

/// A namespace and a name.
type Key = (String, String);

pub(super) struct Mirror {
    api: kube::Client,
    node: String,
    out: Output,
    /// By uid, the status that was last reported.
    reported: BTreeMap<String, Value>,
    /// By uid, when the start of a pod failed.
    failed: BTreeMap<String, Instant>,
    /// The jobs of deleted pods that were told to stop.
    stopping: BTreeSet<String>,
    /// Whether copies of ConfigMaps and Secrets may be left over.
    needs_sweep: bool,
}

fn key(object: &Value) -> Key {
    (meta(object, "namespace").to_owned(), meta(object, "name").to_owned())
}

async fn copies(resource: Resource, client: &mut Client) -> Result<Vec<Value>, Failed> {
    client.get(&format!("/v1/kubernetes/{}", resource.names().plural)).await?.parse()
}

async fn remove(
    resource: Resource,
    (namespace, name): &Key,
    client: &mut Client,
) -> Result<(), Failed> {
    client
        .delete_slowly(&format!("/v1/kubernetes/{}/{namespace}/{name}", resource.names().plural))
        .await
        .map(drop)
}

/// The ConfigMaps and Secrets that a pod's spec names.
fn references(value: &Value, found: &mut BTreeSet<(Resource, String)>) {
    for (field, inner) in entries(value) {
        let named = match field.as_str() {
            "configMap" | "configMapRef" | "configMapKeyRef" => {
                Some((Resource::ConfigMap, &inner["name"]))
            }
            "secretRef" | "secretKeyRef" => Some((Resource::Secret, &inner["name"])),
            "secret" => Some((Resource::Secret, inner.get("secretName").unwrap_or(&inner["name"]))),
            _ => None,
        };
        let pull_secrets = items(inner).filter(|_| field == "imagePullSecrets");
        found
            .extend(pull_secrets.filter_map(|secret| {
                Some((Resource::Secret, secret["name"].as_str()?.to_owned()))
            }));
        found
            .extend(named.and_then(|(resource, name)| Some((resource, name.as_str()?.to_owned()))));
        references(inner, found);
    }
    items(value).for_each(|it| references(it, found));
}

/// Without what the control plane's scheduler has decided, and without the service account's
/// volume, which Starling cannot fill.
fn portable(mut spec: Value) -> Value {
    let is_kept =
        |it: &Value| !it["name"].as_str().is_some_and(|it| it.starts_with("kube-api-access-"));
    let placement = [
        "nodeName",
        "nodeSelector",
        "affinity",
        "tolerations",
        "topologySpreadConstraints",
        "priorityClassName",
        "schedulerName",
        "serviceAccount",
        "serviceAccountName",
    ];
    spec["automountServiceAccountToken"] = false.into();
    spec.as_object_mut()
        .into_iter()
        .for_each(|it| it.retain(|field, _| !placement.contains(&field.as_str())));
    spec.get_mut("volumes")
        .and_then(Value::as_array_mut)
        .into_iter()
        .for_each(|it| it.retain(is_kept));
    for list in ["containers", "initContainers"] {
        for container in spec.get_mut(list).and_then(Value::as_array_mut).into_iter().flatten() {
            container
                .get_mut("volumeMounts")
                .and_then(Value::as_array_mut)
                .into_iter()
                .for_each(|it| it.retain(is_kept));
            // The API server fills in Always for `latest`, which an image that was only loaded
            // cannot meet.
            let is_latest = container["image"].as_str().is_some_and(|it| {
                it.ends_with(":latest") || !it.rsplit('/').next().unwrap_or(it).contains(':')
            });
            if is_latest && container["imagePullPolicy"] == "Always" {
                container["imagePullPolicy"] = "IfNotPresent".into();
            }
        }
    }
    spec
}

impl Mirror {
    pub(super) fn new(api: kube::Client, node: String, out: Output) -> Self {
        Self {
            api,
            node,
            out,
            reported: BTreeMap::new(),
            failed: BTreeMap::new(),
            stopping: BTreeSet::new(),
            needs_sweep: true,
        }
    }

    fn owns(&self, copy: &Value) -> bool {
        copy["metadata"]["annotations"][NODE] == self.node
    }

    pub(super) async fn sync(&mut self, client: &mut Client) -> Result<(), Failed> {
        let bound = Api::<Pod>::all(self.api.clone())
            .list(&ListParams::default().fields(&format!("spec.nodeName={}", self.node)))
            .await;
        let bound: Vec<_> =
            bound.map_err(control_plane)?.items.iter().map(|it| json!(it)).collect();
        let is_leaving = |pod: &Value| !pod["metadata"]["deletionTimestamp"].is_null();
        let mut running = BTreeMap::new();
        let (mut stopping, mut lingering) = (BTreeSet::new(), BTreeSet::new());
        for copy in copies(Resource::Pod, client)
            .await?
            .into_iter()
            .filter(|it| self.owns(it))
            .collect::<Vec<_>>()
        {
            match bound.iter().find(|it| {
                copy["metadata"]["annotations"][ORIGINAL] == meta(it, "uid") && !is_leaving(it)
            }) {
                Some(pod) => _ = running.insert(meta(pod, "uid"), copy),
                // The control plane keeps a deleted pod until its containers have stopped.
                None if is_leaving(&copy) => _ = lingering.insert(key(&copy)),
                None if copy["status"]["phase"] == "Running" => {
                    let task = copy["metadata"]["annotations"][TASK_ANNOTATION]
                        .as_str()
                        .unwrap_or_default();
                    let job = task.split('.').next().unwrap_or(task);
                    if !self.stopping.contains(job) {
                        client.post_slowly(&format!("{}/stop?wait=false", job_path(job))).await?;
                    }
                    stopping.insert(job.to_owned());
                    lingering.insert(key(&copy));
                }
                None => {
                    remove(Resource::Pod, &key(&copy), client).await?;
                    self.needs_sweep = true;
                }
            }
        }
        self.stopping = stopping;
        self.reported.retain(|uid, _| bound.iter().any(|it| meta(it, "uid") == uid));
        self.failed.retain(|_, at| at.elapsed() < RETRY_AFTER);
        for pod in &bound {
            let (uid, pods) = (
                meta(pod, "uid"),
                Api::<Pod>::namespaced(self.api.clone(), meta(pod, "namespace")),
            );
            let status = match running.get(uid) {
                _ if lingering.contains(&key(pod)) => continue,
                _ if is_leaving(pod) => {
                    let only_this = kube::api::Preconditions {
                        uid: Some(uid.to_owned()),
                        resource_version: None,
                    };
                    self.tolerate(
                        pods.delete(
                            meta(pod, "name"),
                            &DeleteParams::default().grace_period(0).preconditions(only_this),
                        )
                        .await,
                    );
                    continue;
                }
                Some(copy)
                    if copy["status"]["containerStatuses"][0]["state"]["waiting"]["reason"]
                        != "CreateContainerConfigError"
                        || self.failed.contains_key(uid) =>
                {
                    copy["status"].clone()
                }
                None if pod["status"]["phase"] == "Succeeded"
                    || pod["status"]["phase"] == "Failed"
                    || self.failed.contains_key(uid) =>
                {
                    continue;
                }
                _ => {
                    self.failed.insert(uid.to_owned(), Instant::now());
                    let Err(failed) = self.start(pod, client).await else { continue };
                    let complaint = failed.into_item_error()?;
                    json!({
                        "phase": "Pending",
                        "reason": "ProviderFailed",
                        "message": complaint.one_line(),
                    })
                }
            };
            if self.reported.get(uid) != Some(&status) {
                let mut patch = json!({ "metadata": { "uid": uid }, "status": status });
                ["reason", "message"]
                    .into_iter()
                    .for_each(|it| patch["status"][it] = status[it].clone());
                if self.tolerate(
                    pods.patch_status(
                        meta(pod, "name"),
                        &PatchParams::default(),
                        &Patch::Merge(patch),
                    )
                    .await,
                ) {
                    self.reported.insert(uid.to_owned(), status);
                }
            }
        }
        if self.needs_sweep {
            self.sweep(&bound.iter().filter(|it| !is_leaving(it)).collect::<Vec<_>>(), client)
                .await?;
            self.needs_sweep = false;
        }
        Ok(())
    }

    /// A failure for one pod must not hold up the others.
    fn tolerate<T>(&self, result: kube::Result<T>) -> bool {
        result
            .map_err(|error| self.out.warn(&format!("warning: cannot update a pod: {error}")))
            .is_ok()
    }

    async fn start(&self, pod: &Value, client: &mut Client) -> Result<(), Failed> {
        let (namespace, spec, mut needed) =
            (meta(pod, "namespace"), portable(pod["spec"].clone()), BTreeSet::new());
        references(&spec, &mut needed);
        let mut all = vec![(Resource::Pod, json!({ "metadata": pod["metadata"], "spec": spec }))];
        for (resource, name) in needed {
            let found = match resource {
                Resource::Secret => Api::<Secret>::namespaced(self.api.clone(), namespace)
                    .get_opt(&name)
                    .await
                    .map(|it| it.map(|it| json!(it))),
                _ => Api::<ConfigMap>::namespaced(self.api.clone(), namespace)
                    .get_opt(&name)
                    .await
                    .map(|it| it.map(|it| json!(it))),
            };
            all.extend(found.map_err(control_plane)?.map(|it| (resource, it)));
        }
        for (resource, object) in &mut all {
            if copies(*resource, client)
                .await?
                .iter()
                .any(|it| key(it) == key(object) && !self.owns(it))
            {
                return Err(Complaint::new(
                    "name_taken",
                    format!(
                        "Starling has its own {} {}",
                        resource.names().kind,
                        meta(object, "name")
                    ),
                )
                .into());
            }
            let mut annotations = json!({ NODE: self.node, ORIGINAL: meta(object, "uid") });
            let has_controller = items(&object["metadata"]["ownerReferences"])
                .any(|owner| owner["controller"] == true);
            if *resource == Resource::Pod && has_controller {
                annotations[HEALS_ANNOTATION] = "true".into();
            }
            object["metadata"] = json!({
                "name": meta(object, "name"),
                "namespace": namespace,
                "labels": object["metadata"]["labels"],
                "annotations": annotations,
            });
            (object["apiVersion"], object["kind"], object["immutable"]) =
                ("v1".into(), resource.names().kind.into(), Value::Null);
        }
        let list = json!({
            "apiVersion": "v1",
            "kind": "List",
            "items": all.into_iter().map(|it| it.1).collect::<Vec<_>>(),
        });
        let request = ApplyRequest { file: Some(list.to_string()), ..ApplyRequest::default() };
        let report: ApplyReport =
            client.post("/v1/apply", &request, Patience::Unlimited).await?.parse()?;
        report.warnings.iter().for_each(|it| self.out.warn(&format!("warning: {it}")));
        report.items.into_iter().find_map(|it| it.error).map_or(Ok(()), |it| Err(it.into()))
    }

    /// Removes the copies of ConfigMaps and Secrets that no pod names.
    async fn sweep(&self, pods: &[&Value], client: &mut Client) -> Result<(), Failed> {
        for resource in [Resource::ConfigMap, Resource::Secret] {
            for copy in copies(resource, client).await?.iter().filter(|it| self.owns(it)) {
                let mut needed = BTreeSet::new();
                pods.iter()
                    .filter(|it| meta(it, "namespace") == meta(copy, "namespace"))
                    .for_each(|it| references(&it["spec"], &mut needed));
                if !needed.contains(&(resource, meta(copy, "name").to_owned())) {
                    remove(resource, &key(copy), client).await?;
                }
            }
        }
        Ok(())
    }
}
