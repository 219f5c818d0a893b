//! The defaults and conversions of kube-apiserver, without those of its admission plugins.
//!
//! Invariant: applying them twice changes nothing, and no value makes them panic.

use data_encoding::BASE64;
use runtime::image::Reference;
use serde_json::{Value, json};

use super::types::{Field, Form, Type};
use super::{quantity, schema};
use crate::frameworks::json::entries;
use crate::frameworks::kubernetes::{Resource, meta};

pub(super) const RBAC_GROUP: &str = "rbac.authorization.k8s.io";
/// The labels that a Job's pods get, and the field of the Job's metadata that each holds.
pub(super) const JOB_LABELS: [(&str, &str); 4] = [
    (JOB_UID_LABEL, "uid"),
    ("controller-uid", "uid"),
    ("batch.kubernetes.io/job-name", "name"),
    ("job-name", "name"),
];
const JOB_UID_LABEL: &str = "batch.kubernetes.io/controller-uid";
const NAMESPACE_LABEL: &str = "kubernetes.io/metadata.name";

/// The object is normalized, and has its name and uid.
pub fn apply(resource: Resource, object: &mut Value) {
    visit(schema::root(resource), object);
}

/// A normalized copy with defaults. Objects that older versions stored have neither property.
pub(super) fn completed(resource: Resource, object: &Value) -> Value {
    let mut object = match schema::normalize(resource, object) {
        Ok((normalized, _unknown)) => normalized,
        Err(_malformed) => object.clone(),
    };
    apply(resource, &mut object);
    object
}

/// Keeps `IfNotPresent` for each container whose image is unchanged. Otherwise an unchanged manifest
/// would alter an object that was stored with this default.
pub fn keep_pull_policies(object: &mut Value, old: &Value) {
    for pod in ["/spec", "/spec/template/spec", "/spec/jobTemplate/spec/template/spec"] {
        for list in ["containers", "initContainers"] {
            let pointer = format!("{pod}/{list}");
            let before = old.pointer(&pointer).and_then(Value::as_array);
            let containers = object.pointer_mut(&pointer).and_then(Value::as_array_mut);
            for container in containers.into_iter().flatten().filter(|own| own.is_object()) {
                let had_default = before.into_iter().flatten().any(|other| {
                    other["imagePullPolicy"] == "IfNotPresent"
                        && ["name", "image"].iter().all(|key| other[*key] == container[*key])
                });
                if had_default {
                    fill(container, json!({ "imagePullPolicy": "IfNotPresent" }));
                }
            }
        }
    }
}

/// Whether the image has the tag `latest`, or neither a tag nor a digest.
pub fn is_latest(image: &str) -> bool {
    let name = image.parse::<Reference>();
    name.is_ok_and(|name| name.digest().is_none() && name.tag() == Some("latest"))
}

fn visit(field: Field, value: &mut Value) {
    if field.is_struct() && value.is_object() {
        fill(value, constants(field.type_name));
        derive(field.type_name, value);
    }
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| visit(field.item(), item)),
        Value::Object(amounts) if (field.form, field.element) == (Form::Map, Type::Quantity) => {
            for amount in amounts.values_mut() {
                if let Some(rounded) = amount.as_str().and_then(quantity::rounded_up_to_milli) {
                    *amount = rounded.into();
                }
            }
        }
        Value::Object(members) if field.is_struct() => {
            for (name, member) in members {
                visit(field.child(name).unwrap_or_default(), member);
            }
        }
        _ => {}
    }
}

/// The defaults of a type that depend on no other field.
fn constants(type_name: &str) -> Value {
    match type_name {
        "ConfigMapVolumeSource"
        | "DownwardAPIVolumeSource"
        | "ProjectedVolumeSource"
        | "SecretVolumeSource" => json!({ "defaultMode": 0o644 }),
        "Container" => json!({
            "terminationMessagePath": "/dev/termination-log",
            "terminationMessagePolicy": "File",
        }),
        "ContainerPort" | "NetworkPolicyPort" | "ServicePort" => json!({ "protocol": "TCP" }),
        "CronJobSpec" => json!({
            "concurrencyPolicy": "Allow",
            "suspend": false,
            "successfulJobsHistoryLimit": 3,
            "failedJobsHistoryLimit": 1,
        }),
        "DaemonSetSpec" => {
            json!({ "revisionHistoryLimit": 10, "updateStrategy": { "type": "RollingUpdate" } })
        }
        "DeploymentSpec" => json!({
            "replicas": 1,
            "revisionHistoryLimit": 10,
            "progressDeadlineSeconds": 600,
            "strategy": { "type": "RollingUpdate" },
        }),
        "GRPCAction" => json!({ "service": "" }),
        "HTTPGetAction" => json!({ "path": "/", "scheme": "HTTP" }),
        "HostPathVolumeSource" => json!({ "type": "" }),
        "Namespace" => json!({ "spec": { "finalizers": ["kubernetes"] } }),
        "ObjectFieldSelector" => json!({ "apiVersion": "v1" }),
        "PersistentVolumeClaimSpec" => json!({ "volumeMode": "Filesystem" }),
        "PersistentVolumeClaimStatus" => json!({ "phase": "Pending" }),
        "PersistentVolumeSpec" => {
            json!({ "volumeMode": "Filesystem", "persistentVolumeReclaimPolicy": "Retain" })
        }
        "Pod" => json!({ "spec": { "enableServiceLinks": true } }),
        "PodSpec" => json!({
            "dnsPolicy": "ClusterFirst",
            "restartPolicy": "Always",
            "schedulerName": "default-scheduler",
            "securityContext": {},
            "terminationGracePeriodSeconds": 30,
        }),
        "Probe" => json!({
            "timeoutSeconds": 1,
            "periodSeconds": 10,
            "successThreshold": 1,
            "failureThreshold": 3,
        }),
        "RollingUpdateStatefulSetStrategy" => json!({ "partition": 0 }),
        "Secret" => json!({ "type": "Opaque" }),
        "ServiceAccountTokenProjection" => json!({ "expirationSeconds": 3600 }),
        "ServiceSpec" => json!({ "type": "ClusterIP", "sessionAffinity": "None" }),
        "StatefulSetSpec" => json!({
            "replicas": 1,
            "revisionHistoryLimit": 10,
            "podManagementPolicy": "OrderedReady",
            "persistentVolumeClaimRetentionPolicy": {
                "whenDeleted": "Retain",
                "whenScaled": "Retain",
            },
        }),
        "StorageClass" => json!({ "reclaimPolicy": "Delete", "volumeBindingMode": "Immediate" }),
        _ => Value::Null,
    }
}

/// Sets the fields of an object that depend on its other fields.
fn derive(type_name: &str, value: &mut Value) {
    match type_name {
        // Kubernetes sets `Always` for `latest`, which would fail for an image that is only in the
        // cluster. Without a policy, the tag is checked at its registry if that is possible.
        "Container" if !is_latest(value["image"].as_str().unwrap_or_default()) => {
            fill(value, json!({ "imagePullPolicy": "IfNotPresent" }));
        }
        "DaemonSetUpdateStrategy" if value["type"] == "RollingUpdate" => {
            fill(value, json!({ "rollingUpdate": { "maxSurge": 0, "maxUnavailable": 1 } }));
        }
        "DeploymentStrategy" if value["type"] == "RollingUpdate" => {
            fill(value, json!({ "rollingUpdate": { "maxSurge": "25%", "maxUnavailable": "25%" } }));
        }
        "Job" => job(value),
        "Namespace" => {
            let labels = json!({ NAMESPACE_LABEL: meta(value, "name") });
            json_patch::merge(value, &json!({ "metadata": { "labels": labels } }));
        }
        "NetworkPolicySpec" if value["egress"].is_null() => {
            fill(value, json!({ "policyTypes": ["Ingress"] }));
        }
        "NetworkPolicySpec" => fill(value, json!({ "policyTypes": ["Ingress", "Egress"] })),
        "PersistentVolumeClaim" => {
            fill(value, json!({ "apiVersion": "v1", "kind": "PersistentVolumeClaim" }));
        }
        "Pod" => pod(&mut value["spec"]),
        "PodFailurePolicyOnPodConditionsPattern" if value["status"] == "" => {
            value["status"] = "True".into();
        }
        "PodSpec" => {
            let account = value.get("serviceAccountName").or(value.get("serviceAccount")).cloned();
            if let Some(account) = account {
                value["serviceAccount"] = account.clone();
                value["serviceAccountName"] = account;
            }
        }
        "RoleRef" if value["apiGroup"] == "" => value["apiGroup"] = RBAC_GROUP.into(),
        "Secret" => secret(value),
        "ServiceAccount" => {
            for reference in items_mut(value, "secrets").filter_map(Value::as_object_mut) {
                reference.retain(|field, _| field == "name");
            }
        }
        "ServicePort" if [json!(null), json!(0), json!("")].contains(&value["targetPort"]) => {
            value["targetPort"] = value["port"].clone();
        }
        "ServiceSpec" => service(value),
        "StatefulSetUpdateStrategy" if value["type"].is_null() => {
            fill(value, json!({ "type": "RollingUpdate", "rollingUpdate": {} }));
        }
        "Subject" if value["kind"] == "User" || value["kind"] == "Group" => {
            fill(value, json!({ "apiGroup": RBAC_GROUP }));
        }
        "Volume" if entries(value).all(|(field, _)| field == "name") => {
            value["emptyDir"] = json!({})
        }
        _ => {}
    }
}

/// A pod template does not get these defaults.
fn pod(spec: &mut Value) {
    let is_on_host = spec["hostNetwork"] == true;
    for list in ["containers", "initContainers"] {
        for container in items_mut(spec, list) {
            if let Some(limits) = container["resources"].get("limits").cloned() {
                fill(container, json!({ "resources": { "requests": limits } }));
            }
            for port in items_mut(container, "ports") {
                let number =
                    port["containerPort"].as_i64().filter(|number| is_on_host && *number != 0);
                fill(port, json!({ "hostPort": number }));
            }
        }
    }
}

fn job(job: &mut Value) {
    let spec = &job["spec"];
    let retries = if spec["backoffLimitPerIndex"].is_null() { 6 } else { i32::MAX };
    let replacement =
        if spec["podFailurePolicy"].is_null() { "TerminatingOrFailed" } else { "Failed" };
    let mut defaults = json!({
        "backoffLimit": retries,
        "completionMode": "NonIndexed",
        "manualSelector": false,
        "parallelism": 1,
        "podReplacementPolicy": replacement,
        "suspend": false,
    });
    if spec["parallelism"].is_null() {
        defaults["completions"] = 1.into();
    }
    if spec["selector"].is_null() && spec["manualSelector"] != true {
        defaults["selector"]["matchLabels"][JOB_UID_LABEL] = meta(job, "uid").into();
        for (label, field) in JOB_LABELS {
            defaults["template"]["metadata"]["labels"][label] = meta(job, field).into();
        }
    }
    fill(&mut job["spec"], defaults);
    if job["metadata"]["labels"].is_null() {
        let labels = job["spec"]["template"]["metadata"]["labels"].clone();
        fill(job, json!({ "metadata": { "labels": labels } }));
    }
}

fn secret(secret: &mut Value) {
    for (key, text) in entries(&remove(secret, "stringData")) {
        let encoded = BASE64.encode(text.as_str().unwrap_or_default().as_bytes());
        json_patch::merge(&mut secret["data"], &json!({ key.as_str(): encoded }));
    }
}

/// Also drops the fields of other types of Service, so that a patch can change the type.
fn service(spec: &mut Value) {
    let has_address = spec["type"] != "ExternalName";
    let is_balanced = spec["type"] == "LoadBalancer";
    let has_node_ports = is_balanced || spec["type"] == "NodePort";
    let is_external = has_node_ports || (has_address && spec["externalIPs"].is_array());
    let is_sticky = spec["sessionAffinity"] == "ClientIP";
    for (applies, field, default) in [
        (has_address, "internalTrafficPolicy", json!("Cluster")),
        (has_address, "ipFamilies", json!(["IPv4"])),
        (has_address, "ipFamilyPolicy", json!("SingleStack")),
        (is_balanced, "allocateLoadBalancerNodePorts", json!(true)),
        (is_external, "externalTrafficPolicy", json!("Cluster")),
        (is_sticky, "sessionAffinityConfig", json!({ "clientIP": { "timeoutSeconds": 10_800 } })),
    ] {
        if applies {
            fill(&mut spec[field], default);
        } else {
            remove(spec, field);
        }
    }
    if !has_node_ports {
        for port in items_mut(spec, "ports") {
            remove(port, "nodePort");
        }
    }
}

/// Copies each default that the target does not set, at any depth.
fn fill(target: &mut Value, defaults: Value) {
    if target.is_null() {
        *target = defaults;
    } else if let (Value::Object(members), Value::Object(defaults)) = (target, defaults) {
        for (name, default) in defaults.into_iter().filter(|(_, default)| !default.is_null()) {
            fill(members.entry(name).or_insert(Value::Null), default);
        }
    }
}

/// Returns the removed member, or null.
pub(super) fn remove(object: &mut Value, name: &str) -> Value {
    object.as_object_mut().and_then(|members| members.remove(name)).unwrap_or_default()
}

fn items_mut<'a>(object: &'a mut Value, list: &str) -> impl Iterator<Item = &'a mut Value> {
    object.get_mut(list).and_then(Value::as_array_mut).into_iter().flatten()
}
