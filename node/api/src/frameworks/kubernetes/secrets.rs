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
