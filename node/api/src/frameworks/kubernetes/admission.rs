//! Checks an object that a client sent, and fills in its defaults and the server's fields.

use gossip_core::moment::WallTime;
use serde_json::{Value, json};

use super::machinery::managed::{self, Manager};
use super::machinery::{defaults, schema, validation};
use super::notes::{Notes, REVISION};
use super::{
    Resource, TASK_ANNOTATION, annotate, applied, entries, meta, network_policy, protection, rbac,
    secrets, services, stateful, storage, uid_of,
};
use crate::frameworks::json::{Bad, Field};
use crate::times::timestamp;

/// The name and the plural must fit into a document's key.
const NAME_BYTES_MAX: usize = 220;

/// The one finalizer. It is on a claim whose deletion waits.
pub const CLAIM_FINALIZER: &str = "kubernetes.io/pvc-protection";

/// An object as it is stored, but without its notes. A Secret still has its values.
#[derive(Debug)]
pub struct Admitted {
    pub object: Value,
    pub warnings: Vec<String>,
}

/// A stored object as this version would have stored it.
pub fn with_defaults(resource: Resource, stored: &Value) -> Value {
    let Ok((mut object, _unknown)) = schema::normalize(resource, stored) else {
        return stored.clone();
    };
    defaults::apply(resource, &mut object);
    object
}

/// Keeps a CronJob's `concurrencyPolicy` if a file omits it. Version 0.1.0 had another default.
pub fn with_stored_policy(resource: Resource, sent: &Value, old: Option<&Value>) -> Value {
    let Some(old) = old.filter(|_| resource == Resource::CronJob) else { return sent.clone() };
    let mut object = json!({ "spec": { "concurrencyPolicy": old["spec"]["concurrencyPolicy"] } });
    json_patch::merge(&mut object, sent);
    object
}

/// `old` is the object that it replaces. `manager` becomes the owner of the fields that change.
pub fn admit(
    resource: Resource,
    namespace: &str,
    sent: &Value,
    old: Option<&Value>,
    manager: Option<&Manager>,
    (now, random): (WallTime, u128),
) -> Result<Admitted, Bad> {
    let names = resource.names();
    if !resource.is_writable() {
        return Err(Bad::Invalid(format!("{} objects are read-only", names.kind)));
    }
    let (mut object, unknown) = schema::normalize(resource, sent)?;
    let fields = object
        .as_object_mut()
        .ok_or_else(|| Bad::Malformed("the body must be an object".to_owned()))?;
    for (field, value) in [("apiVersion", names.api_version), ("kind", names.kind)] {
        if sent[field].as_str().is_some_and(|given| given != value) {
            return Err(Bad::Malformed(format!("{field} must be {value}")));
        }
        fields.insert(field.to_owned(), value.into());
    }
    // `kube-node` sends a null `immutable` for every kind.
    if let Some(path) = unknown.iter().find(|path| sent.get(path) != Some(&Value::Null)) {
        return Err(Bad::Malformed(format!("strict decoding error: unknown field \"{path}\"")));
    }
    let old = old.map(|old| {
        let mut old = with_defaults(resource, old);
        drop_own_annotations(&mut old);
        old
    });
    let (old, mut warnings) = (old.as_ref(), Vec::new());
    metadata(resource, namespace, &mut object, old, (now, random))?;
    if let (Resource::Job, Some(old)) = (resource, old) {
        keep_generated(&mut object, old);
    }
    if let Some(old) = old {
        defaults::keep_pull_policies(&mut object, old);
    }
    defaults::apply(resource, &mut object);
    if resource == Resource::Secret {
        warnings.extend(secrets::keep_values(&mut object, old)?);
    }
    if let Some(manager) = manager {
        managed::update(resource, old, &mut object, manager, &timestamp(now));
    }
    if resource == Resource::Service {
        warnings = services::complete(&mut object, old)?;
    }
    warnings.extend(validation::check(resource, &object, old)?);
    warnings.extend(ignored_settings(sent, old));
    warnings.extend(check_support(resource, &object)?);
    // The address of a Service is added when it is read, so its spec would never be the same.
    let differs = |pointer| old.is_some_and(|old| old.pointer(pointer) != object.pointer(pointer));
    let is_changed = (resource != Resource::Service && differs("/spec"))
        || (resource == Resource::Deployment && differs("/metadata/annotations"));
    let generation = old.and_then(|old| old["metadata"]["generation"].as_u64());
    object["metadata"]["generation"] =
        generation.map_or(1, |number| number + u64::from(is_changed)).into();
    Ok(Admitted { object, warnings })
}

/// Warns of fields that have no effect but get a default, so only the request shows who set them.
fn ignored_settings(sent: &Value, old: Option<&Value>) -> Vec<String> {
    const LINKS: &str = "pods get no variables for Services; use their DNS names";
    const REPLACEMENT: &str = "this field has no effect; a failed pod restarts in place";
    let is_newly_set = |pointer: &str| {
        let given = sent.pointer(pointer);
        given.is_some_and(|value| value.is_string() || value.as_bool() == Some(true))
            && given != old.and_then(|old| old.pointer(pointer))
    };
    [
        ("/spec/enableServiceLinks", LINKS),
        ("/spec/template/spec/enableServiceLinks", LINKS),
        ("/spec/jobTemplate/spec/template/spec/enableServiceLinks", LINKS),
        ("/spec/podReplacementPolicy", REPLACEMENT),
        ("/spec/jobTemplate/spec/podReplacementPolicy", REPLACEMENT),
    ]
    .into_iter()
    .filter(|(pointer, _)| is_newly_set(pointer))
    .map(|(pointer, why)| format!("{}: {why}", pointer[1..].replace('/', ".")))
    .collect()
}

/// Refuses or warns of what Kubernetes accepts and Starling lacks. Pod templates are checked later.
fn check_support(resource: Resource, object: &Value) -> Result<Vec<String>, Bad> {
    protection::check(resource, object)?;
    let mut warnings = Vec::new();
    let mut warn_of = |pointer: &str, why: &str| {
        warnings.extend(
            object.pointer(pointer).map(|_| format!("{}: {why}", pointer[1..].replace('/', "."))),
        );
    };
    match resource {
        Resource::Claim => {
            warn_of(
                "/metadata/deletionTimestamp",
                "the claim is being deleted; apply it again once it is gone",
            );
            storage::check_claim(object)?;
        }

        Resource::Ingress => _ = services::routes(object)?,
        Resource::IngressClass => _ = Field::root(object).require("spec")?.require("controller")?,
        Resource::NetworkPolicy => return network_policy::check(object),
        Resource::StatefulSet => return stateful::check(object),
        Resource::StorageClass => return storage::check_class(object),
        Resource::PersistentVolume => return storage::check_volume(object),
        Resource::ClusterRole => {
            warn_of("/aggregationRule", "this field has no effect; list the rules")
        }

        Resource::RoleBinding | Resource::ClusterRoleBinding
            if rbac::subjects(object).any(|accounts| accounts.is_none()) =>
        {
            warn_of(
                "/subjects",
                "only service accounts get rights; use `starling token create` for users",
            );
        }
        Resource::Secret if object["type"] == "kubernetes.io/service-account-token" => {
            warn_of("/type", "no token is filled in; only pods get tokens")
        }
        Resource::DisruptionBudget
            if object["spec"]["unhealthyPodEvictionPolicy"] != "AlwaysAllow" =>
        {
            warn_of(
                "/spec/unhealthyPodEvictionPolicy",
                "a pod that is not ready can always be evicted",
            );
        }
        _ => {}
    }
    Ok(warnings)
}

fn drop_own_annotations(object: &mut Value) {
    Notes::hide(object);
    applied::set_waiting(object, false);
    annotate(object, TASK_ANNOTATION, None);
    if object["kind"] == "Deployment" {
        annotate(object, REVISION, None);
    }
}

/// Lets the manifest of a Job be deployed again, whichever version generated its selector.
fn keep_generated(job: &mut Value, old: &Value) {
    if job["spec"]["selector"].is_null() {
        let labels = entries(&old["spec"]["template"]["metadata"]["labels"])
            .filter(|(key, _)| key.ends_with("job-name") || key.ends_with("controller-uid"));
        let labels: Value = labels.map(|(key, value)| (key.clone(), value.clone())).collect();
        let spec = json!({ "selector": old["spec"]["selector"], "template": { "metadata": { "labels": labels } } });
        json_patch::merge(job, &json!({ "spec": spec }));
        if old["spec"]["completions"].is_null() && job["spec"]["parallelism"].is_null() {
            job["spec"]["parallelism"] = 1.into();
        }
    }
}

fn metadata(
    resource: Resource,
    namespace: &str,
    object: &mut Value,
    old: Option<&Value>,
    (now, random): (WallTime, u128),
) -> Result<(), Bad> {
    let name = match (meta(object, "name"), meta(object, "generateName")) {
        ("", prefix) if !prefix.is_empty() => format!("{prefix:.58}{:05x}", random & 0xf_ffff),
        (name, _) => name.to_owned(),
    };
    if name.len() > NAME_BYTES_MAX {
        return Err(Bad::Invalid(format!(
            "metadata.name: use at most {NAME_BYTES_MAX} characters"
        )));
    }
    if old.is_some_and(|old| meta(old, "name") != name)
        || (resource.is_namespaced() && !["", namespace].contains(&meta(object, "namespace")))
    {
        return Err(Bad::Malformed(
            "the name or namespace of the object differs from that of the request".to_owned(),
        ));
    }
    if object["metadata"]["finalizers"] != json!([CLAIM_FINALIZER]) {
        Field::root(object).get("metadata")?.refuse(&["finalizers"])?;
    }
    drop_own_annotations(object);
    let Some(fields) = object["metadata"].as_object_mut() else { return Ok(()) };
    fields.retain(|key, _| {
        ["generateName", "labels", "annotations", "ownerReferences", "managedFields"]
            .contains(&key.as_str())
    });
    let new = [
        ("name", name),
        ("uid", uid_of(&random.to_string())),
        ("creationTimestamp", timestamp(now)),
    ];
    fields.extend(new.map(|(key, value)| (key.to_owned(), value.into())));
    fields.extend(resource.is_namespaced().then(|| ("namespace".to_owned(), namespace.into())));
    for key in ["uid", "creationTimestamp", "deletionTimestamp", "finalizers"] {
        fields.extend(
            old.and_then(|old| old["metadata"].get(key))
                .map(|value| (key.to_owned(), value.clone())),
        );
    }
    Ok(())
}

/// Whether the object would be valid as a new one.
pub fn check_new(resource: Resource, namespace: &str, sent: &Value) -> Result<(), Bad> {
    admit(resource, namespace, sent, None, None, (WallTime(0), 0)).map(drop)
}
