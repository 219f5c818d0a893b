//! The Kubernetes subset: its kinds, and how their objects become jobs and report status. Pure.
//!
//! Objects are stored with their defaults and without status. Status is always derived from the jobs.

pub mod admission;
pub mod applied;
pub mod budgets;
mod container;
pub mod machinery;
pub mod network_policy;
pub mod notes;
pub mod pod;
pub mod protection;
pub mod rbac;
pub mod secrets;
pub mod selector;
pub mod services;
pub mod spdy;
pub mod stateful;
pub mod status;
pub mod storage;
pub mod workloads;

use std::path::Path;

use gossip_core::id::ContentHash;
use gossip_core::object::{Kind, ObjectName};
use gossip_core::object_ref::check_object_name;
pub use gossip_core::spec::UID_LABEL;
use serde_json::Value;

pub use super::json::{entries, items};

/// The annotation of a pod that names its task.
pub const TASK_ANNOTATION: &str = "starling/task";
/// Marks a Pod whose controller is in another cluster, and does not learn that its node is lost.
pub const HEALS_ANNOTATION: &str = "starling/heals";
/// Marks a Job that had completed before its cluster was restored from a backup.
pub const COMPLETIONS_ANNOTATION: &str = "starling/restored-completions";
const MANIFESTS_MAX: usize = 1000;

const RBAC: &str = "rbac.authorization.k8s.io/v1";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Resource {
    Namespace,
    StorageClass,
    IngressClass,
    PersistentVolume,
    ServiceAccount,
    ClusterRole,
    ClusterRoleBinding,
    Role,
    RoleBinding,
    ConfigMap,
    Secret,
    Claim,
    Service,
    Ingress,
    NetworkPolicy,
    DisruptionBudget,
    /// Its pods are stored objects, each with a job.
    StatefulSet,
    Pod,
    Deployment,
    DaemonSet,
    Job,
    CronJob,
    // These are derived from the others.
    Node,
    Endpoints,
    EndpointSlice,
    ReplicaSet,
    ControllerRevision,
    Event,
}

/// How the API spells a resource.
#[derive(Clone, Copy, Debug)]
pub struct Names {
    pub api_version: &'static str,
    pub kind: &'static str,
    pub plural: &'static str,
    pub short: Option<&'static str>,
}

impl Resource {
    pub const ALL: [Self; 28] = [
        Self::Namespace,
        Self::StorageClass,
        Self::IngressClass,
        Self::PersistentVolume,
        Self::ServiceAccount,
        Self::ClusterRole,
        Self::ClusterRoleBinding,
        Self::Role,
        Self::RoleBinding,
        Self::ConfigMap,
        Self::Secret,
        Self::Claim,
        Self::Service,
        Self::Ingress,
        Self::NetworkPolicy,
        Self::DisruptionBudget,
        Self::StatefulSet,
        Self::Pod,
        Self::Deployment,
        Self::DaemonSet,
        Self::Job,
        Self::CronJob,
        Self::Node,
        Self::Endpoints,
        Self::EndpointSlice,
        Self::ReplicaSet,
        Self::ControllerRevision,
        Self::Event,
    ];

    pub fn names(self) -> Names {
        let (api_version, kind, plural, short) = match self {
            Self::Namespace => ("v1", "Namespace", "namespaces", Some("ns")),
            Self::StorageClass => {
                ("storage.k8s.io/v1", "StorageClass", "storageclasses", Some("sc"))
            }
            Self::IngressClass => ("networking.k8s.io/v1", "IngressClass", "ingressclasses", None),
            Self::PersistentVolume => ("v1", "PersistentVolume", "persistentvolumes", Some("pv")),
            Self::ServiceAccount => ("v1", "ServiceAccount", "serviceaccounts", Some("sa")),
            Self::ClusterRole => (RBAC, "ClusterRole", "clusterroles", None),
            Self::ClusterRoleBinding => (RBAC, "ClusterRoleBinding", "clusterrolebindings", None),
            Self::Role => (RBAC, "Role", "roles", None),
            Self::RoleBinding => (RBAC, "RoleBinding", "rolebindings", None),
            Self::DisruptionBudget => {
                ("policy/v1", "PodDisruptionBudget", "poddisruptionbudgets", Some("pdb"))
            }
            Self::StatefulSet => ("apps/v1", "StatefulSet", "statefulsets", Some("sts")),
            Self::Endpoints => ("v1", "Endpoints", "endpoints", Some("ep")),
            Self::ControllerRevision => {
                ("apps/v1", "ControllerRevision", "controllerrevisions", None)
            }
            Self::ConfigMap => ("v1", "ConfigMap", "configmaps", Some("cm")),
            Self::Secret => ("v1", "Secret", "secrets", None),
            Self::Claim => ("v1", "PersistentVolumeClaim", "persistentvolumeclaims", Some("pvc")),
            Self::Service => ("v1", "Service", "services", Some("svc")),
            Self::Ingress => ("networking.k8s.io/v1", "Ingress", "ingresses", Some("ing")),
            Self::NetworkPolicy => {
                ("networking.k8s.io/v1", "NetworkPolicy", "networkpolicies", Some("netpol"))
            }
            Self::Pod => ("v1", "Pod", "pods", Some("po")),
            Self::Deployment => ("apps/v1", "Deployment", "deployments", Some("deploy")),
            Self::DaemonSet => ("apps/v1", "DaemonSet", "daemonsets", Some("ds")),
            Self::Job => ("batch/v1", "Job", "jobs", None),
            Self::CronJob => ("batch/v1", "CronJob", "cronjobs", Some("cj")),
            Self::Node => ("v1", "Node", "nodes", Some("no")),
            Self::EndpointSlice => ("discovery.k8s.io/v1", "EndpointSlice", "endpointslices", None),
            Self::ReplicaSet => ("apps/v1", "ReplicaSet", "replicasets", Some("rs")),
            Self::Event => ("v1", "Event", "events", Some("ev")),
        };
        Names { api_version, kind, plural, short }
    }

    pub fn of_plural(plural: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|it| it.names().plural == plural)
    }

    pub fn of_object(object: &Value) -> Option<Self> {
        Self::ALL.into_iter().find(|it| {
            object["kind"] == it.names().kind && object["apiVersion"] == it.names().api_version
        })
    }

    pub fn is_namespaced(self) -> bool {
        !matches!(
            self,
            Self::Namespace
                | Self::Node
                | Self::StorageClass
                | Self::IngressClass
                | Self::PersistentVolume
                | Self::ClusterRole
                | Self::ClusterRoleBinding
        )
    }

    pub fn is_writable(self) -> bool {
        self < Self::Node
    }

    /// Whether each object is a job.
    pub fn is_workload(self) -> bool {
        (Self::Pod..=Self::CronJob).contains(&self)
    }
}

/// A text field of an object's metadata; empty if it has none.
pub fn meta<'a>(object: &'a Value, field: &str) -> &'a str {
    object["metadata"][field].as_str().unwrap_or_default()
}

/// The name of the secret or config that holds one key of a Secret or ConfigMap. A TLS Secret has
/// one more, with an empty key, that holds its chain and its private key together.
pub fn value_name(object: &str, key: &str) -> String {
    let plain = format!("k8s.{object}_{key}");
    if check_object_name(&plain).is_ok() { plain } else { shortened(&plain) }
}

/// How the values of a Secret or ConfigMap are stored.
pub fn value_kind(resource: Resource) -> Option<Kind> {
    [(Resource::Secret, Kind::Secret), (Resource::ConfigMap, Kind::Config)]
        .into_iter()
        .find(|it| it.0 == resource)
        .map(|it| it.1)
}

/// The secrets or configs that hold the values of a Secret or ConfigMap.
pub fn values_of(namespace: &str, object: &Value) -> impl Iterator<Item = ObjectName> {
    let kind = Resource::of_object(object).and_then(value_kind);
    kind.into_iter().flat_map(move |kind| {
        let keys = secrets::contents(object).into_iter().map(|(key, _)| key);
        keys.chain(secrets::part_keys(object)).map(move |key| {
            ObjectName::new(kind, namespace, &value_name(meta(object, "name"), &key))
        })
    })
}

/// Whether a secret or config has a name that [`value_name`] gives.
pub fn is_value_name(name: &str) -> bool {
    name.starts_with("k8s.") || name.starts_with("k8s-")
}

/// A valid name that is as readable as it can be, and differs for different texts.
fn shortened(text: &str) -> String {
    let start: String =
        text.chars().map(|it| if it.is_ascii_alphanumeric() { it } else { '-' }).take(50).collect();
    format!("{start}-{}", &ContentHash::of(text.as_bytes()).to_string()[..12])
}

/// An object's labels.
pub fn labels(object: &Value) -> gossip_core::labels::Labels {
    entries(&object["metadata"]["labels"])
        .filter_map(|(key, value)| Some((key.clone(), value.as_str()?.to_owned())))
        .collect()
}

/// Whether it is a claim whose deletion waits, or a pod that is stopping.
pub fn is_terminating(object: &Value) -> bool {
    !meta(object, "deletionTimestamp").is_empty()
}

/// The name of the newest class that has this annotation.
fn default_class<'a>(classes: &[&'a Value], annotation: &str) -> Option<&'a str> {
    let marked =
        classes.iter().filter(|class| class["metadata"]["annotations"][annotation] == "true");
    marked.max_by_key(|class| meta(class, "creationTimestamp")).map(|class| meta(class, "name"))
}

/// Why the kinds of an API group are not served, and what to use instead.
pub fn why_unsupported(group: &str) -> String {
    let why = match group {
        "admissionregistration.k8s.io" => {
            "admission webhooks need consensus, which Starling does not have; use namespace policies"
        }
        "coordination.k8s.io" => {
            "Leases need consensus, which Starling does not have; run one replica without leader election"
        }
        "autoscaling" => "there are no autoscalers; use `kubectl scale`",
        _ if group == "apiextensions.k8s.io"
            || (group.contains('.') && !group.ends_with(".k8s.io")) =>
        {
            "custom resources need consensus, which Starling does not have; use the built-in Ingress, certificates and replicated claims"
        }
        _ => "use a kind that `kubectl api-resources` lists",
    };
    format!("{why}, or run your own Kubernetes with `starling kube-node`")
}

/// Sets or removes an annotation. Go's encoder leaves an empty map out.
fn annotate(object: &mut Value, key: &str, value: Option<String>) {
    json_patch::merge(
        object,
        &serde_json::json!({ "metadata": { "annotations": { key: value } } }),
    );
    if entries(&object["metadata"]["annotations"]).next().is_none() {
        json_patch::merge(object, &serde_json::json!({ "metadata": { "annotations": null } }));
    }
}

/// A UUID that is derived from a text.
pub fn uid_of(text: &str) -> String {
    let hex = ContentHash::of(text.as_bytes()).to_string();
    [0..8, 8..12, 12..16, 16..20, 20..32].map(|part| &hex[part]).join("-")
}

/// Whether the text is meant as a Kubernetes manifest.
pub fn is_manifest(text: &str) -> bool {
    let text = text.trim_start_matches('\u{feff}');
    let is_json = || {
        serde_json::from_str::<Value>(text)
            .is_ok_and(|it| it["apiVersion"].is_string() && it["kind"].is_string())
    };
    text.split(['\n', '\r']).any(|line| line.starts_with("apiVersion:")) || is_json()
}

/// The objects of a manifest, with lists unpacked.
pub fn manifests(text: &str) -> Result<Vec<Value>, String> {
    let mut all = Vec::new();
    for document in crate::file::compose::documents(text, Path::new("manifest"))? {
        match document.value {
            list if list["kind"] == "List" => all.extend(items(&list["items"]).cloned()),
            object => all.extend(entries(&object).next().is_some().then_some(object.clone())),
        }
    }
    if all.len() > MANIFESTS_MAX {
        return Err(format!("a manifest has at most {MANIFESTS_MAX} objects"));
    }
    Ok(all)
}

#[cfg(test)]
mod tests;
