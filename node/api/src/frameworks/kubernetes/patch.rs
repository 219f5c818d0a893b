//! Applies the kinds of patch that clients send.

use serde_json::{Map, Value, json};

use super::{entries, items};
use crate::decode::value_count;
use crate::frameworks::json::Bad;

/// `old` is null if the object does not exist. `None` means that the content type is not a patch's.
pub fn apply(content_type: &str, old: &Value, body: &[u8]) -> Option<Result<Value, Bad>> {
    let malformed =
        |error: &dyn std::fmt::Display| Bad::Malformed(format!("invalid patch: {error}"));
    let (mut object, json) =
        (old.clone(), || serde_json::from_slice::<Value>(body).map_err(|it| malformed(&it)));
    let patched = match content_type.split(';').next()?.trim() {
        "application/merge-patch+json" => {
            json().map(|patch| json_patch::merge(&mut object, &patch))
        }
        "application/strategic-merge-patch+json" => {
            json().map(|patch| merge(&mut object, &patch, ""))
        }
        "application/json-patch+json" => serde_json::from_slice::<json_patch::Patch>(body)
            .map_err(|it| malformed(&it))
            .and_then(|patch| {
                // Each copy may double the document.
                if patch
                    .iter()
                    .filter(|it| matches!(it, json_patch::PatchOperation::Copy(_)))
                    .count()
                    > 4
                {
                    return Err(malformed(&"it may have at most 4 copy operations"));
                }
                for part in patch
                    .split_inclusive(|step| matches!(step, json_patch::PatchOperation::Copy(_)))
                {
                    json_patch::patch(&mut object, part)
                        .map_err(|it| Bad::Invalid(it.to_string()))?;
                    if value_count::of_value(&object) > value_count::VALUES_MAX {
                        return Err(malformed(&"its result has too many values"));
                    }
                }
                Ok(())
            }),
        // There is one field manager, so what is applied replaces the object.
        "application/apply-patch+yaml" => json()
            .or_else(|_yaml| {
                super::manifests(&String::from_utf8_lossy(body))
                    .map_err(|it| malformed(&it))
                    .map(|mut all| all.pop().unwrap_or_default())
            })
            .map(|applied| object = applied),
        _ => return None,
    };
    Some(patched.map(|()| object))
}

/// The field that identifies the items of a list that is merged rather than replaced.
fn merge_key(list: &str, item: &Value) -> Option<&'static str> {
    match list {
        "containers" | "initContainers" | "env" | "volumes" | "imagePullSecrets" => Some("name"),
        "volumeMounts" => Some("mountPath"),
        "ownerReferences" => Some("uid"),
        "hostAliases" => Some("ip"),
        "ports" => Some(if item.get("containerPort").is_some() { "containerPort" } else { "port" }),
        _ => None,
    }
}

/// A strategic merge of `patch` into the value of the field `name`.
fn merge(target: &mut Value, patch: &Value, name: &str) {
    match patch {
        Value::Object(_) => {
            let keeps = patch["$patch"] != "replace" && patch["$patch"] != "delete";
            let mut fields =
                target.as_object_mut().filter(|_| keeps).map_or_else(Map::new, std::mem::take);
            for (key, value) in entries(patch).filter(|it| !it.0.starts_with('$')) {
                match value {
                    Value::Null => _ = fields.remove(key),
                    _ => merge(fields.entry(key).or_insert(Value::Null), value, key),
                }
            }
            if let Some(kept) = patch.get("$retainKeys") {
                fields.retain(|key, _| items(kept).any(|it| it == key));
            }
            for (list, order) in entries(patch)
                .filter_map(|(key, it)| Some((key.strip_prefix("$setElementOrder/")?, it)))
            {
                let place = |item: &Value| {
                    items(order)
                        .position(|it| merge_key(list, it).is_some_and(|key| it[key] == item[key]))
                        .unwrap_or(usize::MAX)
                };
                fields
                    .get_mut(list)
                    .and_then(Value::as_array_mut)
                    .into_iter()
                    .for_each(|it| it.sort_by_key(place));
            }
            *target = fields.into();
        }
        Value::Array(changes)
            if changes
                .first()
                .is_some_and(|it| merge_key(name, it).is_some_and(|key| it.get(key).is_some())) =>
        {
            let mut all = target.as_array_mut().map(std::mem::take).unwrap_or_default();
            for change in changes {
                let key = merge_key(name, change).unwrap_or_default();
                match (
                    all.iter().position(|it| it.get(key) == change.get(key)),
                    change["$patch"] == "delete",
                ) {
                    (found, true) => _ = found.map(|at| all.remove(at)),
                    (Some(at), false) => merge(&mut all[at], change, ""),
                    (None, false) => {
                        let mut added = json!({});
                        merge(&mut added, change, "");
                        all.push(added);
                    }
                }
            }
            *target = all.into();
        }
        _ => *target = patch.clone(),
    }
}
