//! The values of ConfigMaps and Secrets. A Secret is stored with a placeholder for each value.

use std::collections::BTreeMap;

use data_encoding::BASE64;
use gossip_core::object::Blob;
use serde_json::{Value, json};

use super::entries;
use crate::frameworks::json::Bad;

/// Stands for each value of a stored Secret. Sending it back keeps that value.
pub const REDACTED: &str = "PHJlZGFjdGVkPg==";

/// kubectl keeps a copy of the Secret in this annotation. Its text is encrypted with the values,
/// under this name, which is no valid key.
pub const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// Kubernetes' limit for the values of a Secret.
const SECRET_BYTES_MAX: usize = 1 << 20;

/// The values of a Secret are stored together, and that must fit into one journal record.
pub const BUNDLE_BYTES_MAX: usize = 1000 * 1024;

/// A larger bundle is split into this many parts.
pub const PARTS: usize = 3;

/// Whether its bundle must be split. Fails if it is too large even for that.
pub fn needs_parts(secret: &Value) -> Result<bool, Bad> {
    let sizes = Vec::from_iter(
        contents(secret)
            .into_iter()
            .map(|(key, value)| (key.len(), value.map_or(0, |value| value.len()))),
    );
    if sizes.iter().filter(|(key, _)| *key > 0).map(|(_, value)| value).sum::<usize>()
        > SECRET_BYTES_MAX
    {
        return Err(Bad::Invalid(
            "data: the values are larger than 1 MiB; split the Secret".to_owned(),
        ));
    }
    // CBOR adds up to 7 bytes to an entry, and 3 to the map.
    let bundle = sizes.iter().map(|(key, value)| key + value + 10).sum::<usize>();
    Ok(bundle > BUNDLE_BYTES_MAX
        || sizes.iter().any(|(_, value)| *value > crate::objects::VALUE_BYTES_MAX))
}

/// The keys under which the parts of a stored Secret are kept. No key of a user has a slash.
pub fn part_keys(secret: &Value) -> impl Iterator<Item = String> + use<> {
    super::notes::Notes::of(secret)
        .parts
        .into_iter()
        .flat_map(|id| (0..PARTS).map(move |part| format!("{id}/{part}")))
}

/// The values of a ConfigMap or Secret by key. A placeholder gives `None`.
pub fn contents(object: &Value) -> Vec<(String, Option<Vec<u8>>)> {
    let decoded = |value: &Value| {
        BASE64.decode(value.as_str().unwrap_or_default().replace(['\r', '\n'], "").as_bytes()).ok()
    };
    let text = |value: &Value| match object["kind"] == "Secret" {
        true => decoded(value).filter(|_| value != REDACTED),
        false => value.as_str().map(|text| text.as_bytes().to_vec()),
    };
    let binary = entries(&object["binaryData"]).map(|(key, value)| (key.clone(), decoded(value)));
    let mut all: Vec<_> = entries(&object["data"])
        .map(|(key, value)| (key.clone(), text(value)))
        .chain(binary)
        .collect();
    if object["type"] == "kubernetes.io/tls" {
        let both = text(&object["data"]["tls.crt"]).zip(text(&object["data"]["tls.key"]));
        all.push((String::new(), both.map(|(chain, key)| [chain, key].join(&b'\n'))));
    }
    all
}

/// Sets each value, also in the copy of the Secret that kubectl keeps in an annotation.
fn replace(secret: &mut Value, value_of: &dyn Fn(&str, &str) -> Option<String>) {
    for field in ["data", "stringData"] {
        for (key, value) in
            secret.get_mut(field).and_then(Value::as_object_mut).into_iter().flatten()
        {
            *value = value_of(field, key).as_deref().unwrap_or(REDACTED).into();
        }
    }
    if let Some(copy) =
        secret.pointer_mut("/metadata/annotations").and_then(|all| all.get_mut(LAST_APPLIED))
    {
        let mut applied =
            serde_json::from_str(copy.as_str().unwrap_or_default()).unwrap_or(json!({}));
        replace(&mut applied, value_of);
        *copy = format!("{applied}\n").into();
    }
}

pub fn redact(secret: &mut Value) {
    replace(secret, &|_, _| None);
}

/// Reverses [`redact`].
pub fn reveal(secret: &mut Value, values: &BTreeMap<String, Blob>) {
    replace(secret, &|field, key| {
        let Blob(value) = values.get(key)?;
        Some(if field == "data" {
            BASE64.encode(value)
        } else {
            String::from_utf8_lossy(value).into_owned()
        })
    });
    if let Some(Blob(text)) = values.get(LAST_APPLIED) {
        super::annotate(secret, LAST_APPLIED, Some(String::from_utf8_lossy(text).into_owned()));
    }
}

/// Replaces the placeholders that a client sent by the values of `old`. Returns a warning if any.
pub(super) fn keep_values(secret: &mut Value, old: Option<&Value>) -> Result<Option<String>, Bad> {
    let mut warning = None;
    let all = secret.get_mut("data").and_then(Value::as_object_mut).into_iter().flatten();
    for (key, value) in all.filter(|(_, value)| *value == REDACTED) {
        *value = old.and_then(|old| old["data"].get(key)).cloned().ok_or_else(|| {
            Bad::Invalid(format!(
                "data.{key}: this placeholder stands for a stored value, and there is none"
            ))
        })?;
        warning = Some(format!("data.{key}: this is a placeholder, so the stored value stays"));
    }
    Ok(warning)
}
