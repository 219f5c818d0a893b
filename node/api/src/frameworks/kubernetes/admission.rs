//! Checks an object that a client sent, and fills in its defaults and the server's fields.

use data_encoding::BASE64;
use gossip_core::moment::WallTime;
use k8s_openapi::api::{apps, batch, core, networking};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::{Resource, entries, items, meta, services, uid_of, workloads};
use crate::frameworks::json::{Bad, Field, without_nulls};
use crate::times::timestamp;
use crate::volumes::replication::{ReplicationRequest, SIZE_MIN, STORAGE_CLASS};

/// Stands for each value of a stored Secret. Sending it back keeps that value.
pub const REDACTED: &str = "PHJlZGFjdGVkPg==";
const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";
/// The name and the plural must fit into a document's key.
const NAME_BYTES_MAX: usize = 220;

/// An object as it is stored.
#[derive(Debug)]
pub struct Admitted {
    pub object: Value,
    pub warnings: Vec<String>,
}

/// `old` is the object that it replaces. A Secret still has its values; see [`redact`].
pub fn admit(
    resource: Resource,
    namespace: &str,
    sent: &Value,
    old: Option<&Value>,
    (now, random): (WallTime, u128),
) -> Result<Admitted, Bad> {
    let (mut object, names, mut warnings) = (without_nulls(sent), resource.names(), Vec::new());
    let fields = object
        .as_object_mut()
        .ok_or_else(|| Bad::Malformed("the body must be an object".to_owned()))?;
    fields.remove("status");
    for (field, value) in [("apiVersion", names.api_version), ("kind", names.kind)] {
        if *fields.entry(field).or_insert(value.into()) != value {
            return Err(Bad::Malformed(format!("{field} must be {value}")));
        }
    }
    quantities_as_text(&mut object, false);
    check_schema(resource, &object)?;
    metadata(resource, namespace, &mut object, old, (now, random))?;
    let same = |object: &Value, pointer: &str| {
        old.is_none_or(|old| old.pointer(pointer) == object.pointer(pointer))
    };
    match resource {
        Resource::ConfigMap | Resource::Secret => values(&mut object, old)?,
        Resource::Claim => claim(&Field::root(&object).require("spec")?, old, &mut warnings)?,
        Resource::Service => services::complete(&mut object, old)?,
        Resource::Ingress => _ = services::routes(&object)?,
        Resource::NetworkPolicy => warnings.push(
            "NetworkPolicies are stored but not enforced; \
            only namespaces are isolated from each other"
                .to_owned(),
        ),
        _ if resource.is_workload() => workloads::complete(resource, &mut object)?,
        _ => {}
    }
    let fixed = match resource {
        Resource::Pod | Resource::Job => Some("/spec"),
        Resource::Deployment | Resource::DaemonSet => Some("/spec/selector"),
        _ => None,
    };
    if let Some(pointer) = fixed.filter(|it| !same(&object, it)) {
        return Err(Bad::Invalid(format!(
            "{}: field is immutable; delete the object first",
            pointer[1..].replace('/', ".")
        )));
    }
    // The address of a Service is added when it is read, so its spec would never be the same.
    let is_changed = resource != Resource::Service && !same(&object, "/spec");
    let generation = old.and_then(|it| it["metadata"]["generation"].as_u64());
    object["metadata"]["generation"] = generation.map_or(1, |it| it + u64::from(is_changed)).into();
    Ok(Admitted { object, warnings })
}

/// YAML has `cpu: 1`, where the API has a string.
fn quantities_as_text(value: &mut Value, is_quantity: bool) {
    match value {
        Value::Number(number) if is_quantity => *value = number.to_string().into(),
        Value::Array(all) => all.iter_mut().for_each(|it| quantities_as_text(it, false)),
        Value::Object(all) => all.iter_mut().for_each(|(key, it)| {
            quantities_as_text(
                it,
                is_quantity || ["requests", "limits", "sizeLimit"].contains(&key.as_str()),
            )
        }),
        _ => {}
    }
}

fn check_schema(resource: Resource, object: &Value) -> Result<(), Bad> {
    fn through<T: DeserializeOwned + Serialize>(object: &Value) -> Result<Value, Bad> {
        let typed: T = serde_json::from_value(object.clone())
            .map_err(|error| Bad::Malformed(error.to_string()))?;
        Ok(json!(typed))
    }
    let known = match resource {
        Resource::Namespace => through::<core::v1::Namespace>(object),
        Resource::ConfigMap => through::<core::v1::ConfigMap>(object),
        Resource::Secret => through::<core::v1::Secret>(object).map_err(|_with_value| {
            Bad::Malformed(
                "a field of the Secret has the wrong type, or data is not base64".to_owned(),
            )
        }),
        Resource::Claim => through::<core::v1::PersistentVolumeClaim>(object),
        Resource::Service => through::<core::v1::Service>(object),
        Resource::Ingress => through::<networking::v1::Ingress>(object),
        Resource::NetworkPolicy => through::<networking::v1::NetworkPolicy>(object),
        Resource::Pod => through::<core::v1::Pod>(object),
        Resource::Deployment => through::<apps::v1::Deployment>(object),
        Resource::DaemonSet => through::<apps::v1::DaemonSet>(object),
        Resource::Job => through::<batch::v1::Job>(object),
        Resource::CronJob => through::<batch::v1::CronJob>(object),
        Resource::Node | Resource::EndpointSlice | Resource::ReplicaSet | Resource::Event => {
            Err(Bad::Invalid(format!("{} objects are read-only", resource.names().kind)))
        }
    }?;
    unknown_field(object, &known).map_or(Ok(()), |path| {
        Err(Bad::Malformed(format!("strict decoding error: unknown field \"{}\"", &path[1..])))
    })
}

/// The path of a field that the types dropped.
fn unknown_field(sent: &Value, known: &Value) -> Option<String> {
    let in_fields = entries(sent).find_map(|(key, value)| match known.get(key) {
        None => Some(format!(".{key}")),
        Some(known) => unknown_field(value, known).map(|rest| format!(".{key}{rest}")),
    });
    in_fields.or_else(|| {
        items(sent).zip(items(known)).enumerate().find_map(|(at, (sent, known))| {
            unknown_field(sent, known).map(|rest| format!("[{at}]{rest}"))
        })
    })
}

fn metadata(
    resource: Resource,
    namespace: &str,
    object: &mut Value,
    old: Option<&Value>,
    (now, random): (WallTime, u128),
) -> Result<(), Bad> {
    let name = match (meta(object, "name"), meta(object, "generateName")) {
        ("", prefix) if !prefix.is_empty() => format!("{prefix}{:05x}", random & 0xf_ffff),
        (name, _) => name.to_owned(),
    };
    let is_label = |it: &str| {
        !it.is_empty()
            && !it.starts_with('-')
            && !it.ends_with('-')
            && it.bytes().all(|it| it.is_ascii_lowercase() || it.is_ascii_digit() || it == b'-')
    };
    let is_single = matches!(resource, Resource::Namespace | Resource::Service);
    if name.len() > if is_single { 63 } else { NAME_BYTES_MAX }
        || !name.split('.').all(is_label)
        || (is_single && name.contains('.'))
    {
        return Err(Bad::Invalid(format!("metadata.name: {name:?} is not a lowercase DNS name")));
    }
    if old.is_some_and(|it| meta(it, "name") != name)
        || (resource.is_namespaced() && !["", namespace].contains(&meta(object, "namespace")))
    {
        return Err(Bad::Malformed(
            "the name or namespace of the object differs from that of the request".to_owned(),
        ));
    }
    Field::root(object).get("metadata")?.refuse(&["finalizers"])?;
    let (uid, created) = old.map_or_else(
        || (uid_of(&random.to_string()), timestamp(now)),
        |it| (meta(it, "uid").to_owned(), meta(it, "creationTimestamp").to_owned()),
    );
    let Some(fields) = object["metadata"].as_object_mut() else { return Ok(()) };
    fields.retain(|key, _| {
        ["generateName", "labels", "annotations", "ownerReferences"].contains(&key.as_str())
    });
    fields.extend(
        [("name", name), ("uid", uid), ("creationTimestamp", created)]
            .map(|(key, it)| (key.to_owned(), it.into())),
    );
    fields.extend(resource.is_namespaced().then(|| ("namespace".to_owned(), namespace.into())));
    fields
        .get_mut("annotations")
        .and_then(Value::as_object_mut)
        .map(|it| it.remove(super::TASK_ANNOTATION));
    Ok(())
}

fn values(object: &mut Value, old: Option<&Value>) -> Result<(), Bad> {
    let texts = object.as_object_mut().and_then(|it| it.remove("stringData")).unwrap_or_default();
    for (key, text) in entries(&texts) {
        object["data"][key] = BASE64.encode(text.as_str().unwrap_or_default().as_bytes()).into();
    }
    if object["kind"] == "Secret" && object["type"].is_null() {
        object["type"] = "Opaque".into();
    }
    for (key, value) in entries(&object["data"]).chain(entries(&object["binaryData"])) {
        if key.starts_with("..")
            || key == "."
            || key.is_empty()
            || key.len() > 253
            || !key.bytes().all(|it| it.is_ascii_alphanumeric() || b"-._".contains(&it))
        {
            return Err(Bad::Invalid(format!(
                "data: {key:?} is not a valid key; use letters, digits, '-', '_' and '.'"
            )));
        }
        if object["kind"] == "Secret"
            && value == REDACTED
            && old.is_none_or(|it| it["data"].get(key).is_none())
        {
            return Err(Bad::Invalid(format!(
                "data.{key}: this placeholder stands for a stored value, and there is none"
            )));
        }
    }
    if old.is_some_and(|old| {
        old["immutable"] == true
            && ["data", "binaryData", "immutable"].iter().any(|it| old[it] != object[it])
    }) {
        return Err(Bad::Invalid("data: field is immutable when `immutable` is set".to_owned()));
    }
    Ok(())
}

/// The values of a ConfigMap or Secret by key. `None` keeps the stored value.
pub fn contents(object: &Value) -> Vec<(String, Option<Vec<u8>>)> {
    let decoded = |value: &Value| {
        BASE64.decode(value.as_str().unwrap_or_default().replace(['\r', '\n'], "").as_bytes()).ok()
    };
    let is_secret = object["kind"] == "Secret";
    let text = |value: &Value| {
        if is_secret {
            decoded(value).filter(|_| value != REDACTED)
        } else {
            value.as_str().map(|it| it.as_bytes().to_vec())
        }
    };
    let binary = entries(&object["binaryData"]).map(|(key, it)| (key.clone(), decoded(it)));
    let mut all: Vec<_> =
        entries(&object["data"]).map(|(key, it)| (key.clone(), text(it))).chain(binary).collect();
    if object["type"] == "kubernetes.io/tls" {
        let both = text(&object["data"]["tls.crt"]).zip(text(&object["data"]["tls.key"]));
        all.push((String::new(), both.map(|(chain, key)| [chain, key].join(&b'\n'))));
    }
    all
}

/// Removes a Secret's values, also from the copy of it that kubectl keeps in an annotation.
pub fn redact(secret: &mut Value) {
    for field in ["data", "stringData"] {
        secret
            .get_mut(field)
            .and_then(Value::as_object_mut)
            .into_iter()
            .flat_map(|it| it.values_mut())
            .for_each(|it| *it = REDACTED.into());
    }
    if let Some(copy) =
        secret.pointer_mut("/metadata/annotations").and_then(|it| it.get_mut(LAST_APPLIED))
    {
        let mut applied =
            serde_json::from_str(copy.as_str().unwrap_or_default()).unwrap_or(json!({}));
        redact(&mut applied);
        *copy = applied.to_string().into();
    }
}

fn claim(spec: &Field<'_>, old: Option<&Value>, warnings: &mut Vec<String>) -> Result<(), Bad> {
    spec.allow(&["accessModes", "resources", "storageClassName", "volumeMode"])?;
    if spec.text("volumeMode")?.is_some_and(|it| it != "Filesystem") {
        return Err(spec.get("volumeMode")?.invalid("only Filesystem is supported"));
    }
    if spec.texts("accessModes")?.iter().any(|it| it.ends_with("Many")) {
        warnings.push(
            "spec.accessModes: a volume is on one node, so all pods that use it run there"
                .to_owned(),
        );
    }
    let before = old.and_then(|old| claim_replication(&old["spec"]).ok().flatten());
    match (before, claim_replication(spec.value)?) {
        (Some(before), Some(now)) if now.size < before.size => {
            return Err(spec
                .get("resources")?
                .invalid("a replicated claim cannot shrink; copy its files into a smaller claim"));
        }
        (Some(_), None) => {
            return Err(spec.invalid(
                "the storageClassName of a replicated claim is immutable; \
                copy its files into a claim of the other class",
            ));
        }
        (_, Some(_)) => return Ok(()),
        (None, None) => {}
    }
    warnings.push(
        "spec.resources: the claim is a volume on a node's disk; its size and class \
        are not enforced"
            .to_owned(),
    );
    Ok(())
}

/// What the spec of a claim asks for, if it has the replicated storage class.
pub fn claim_replication(spec: &Value) -> Result<Option<ReplicationRequest>, Bad> {
    if spec["storageClassName"] != STORAGE_CLASS {
        return Ok(None);
    }
    let storage = &spec["resources"]["requests"]["storage"];
    let size = storage
        .as_str()
        .and_then(super::container::quantity)
        .or(storage.as_f64())
        .map(|bytes| SIZE_MIN.max(bytes as u64));
    let request = ReplicationRequest { copies: Some(2), min_copies: None, size };
    request.over(None).map(|_| Some(request)).map_err(|bad| {
        Bad::Invalid(format!("spec.resources.requests.storage: {}", bad.why.join("; ")))
    })
}
