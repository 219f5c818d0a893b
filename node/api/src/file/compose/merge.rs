//! Merges a later Compose file over an earlier one. Both are in long syntax.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::Document;

/// Lists that are one value.
const REPLACED: [&str; 3] = ["command", "entrypoint", "test"];

pub(super) fn documents(base: &mut Document, later: Document) {
    values(&mut base.value, later.value, "", &later.replaced);
    base.lines.extend(later.lines);
}

fn values(base: &mut Value, later: Value, path: &str, replaced: &BTreeSet<String>) {
    let name = path.rsplit('.').next().unwrap_or_default();
    match (base, later) {
        (Value::Object(base), Value::Object(later)) => {
            let inner =
                |key: &str| if path.is_empty() { key.to_owned() } else { format!("{path}.{key}") };
            base.retain(|key, _| !replaced.contains(&inner(key)));
            // The options of one logging driver mean nothing to another.
            if name == "logging"
                && base.get("driver").zip(later.get("driver")).is_some_and(|(old, new)| old != new)
            {
                base.clear();
            }
            for (key, value) in later {
                let path = inner(&key);
                values(base.entry(key).or_insert(Value::Null), value, &path, replaced);
            }
        }
        (Value::Array(base), Value::Array(later)) if !REPLACED.contains(&name) => {
            let key = |item: &Value| serde_json::json!(identity(name, item)).to_string();
            let mut places: BTreeMap<_, _> = base.iter().map(key).zip(0..).collect();
            for item in later {
                let place = *places.entry(key(&item)).or_insert(base.len());
                match base.get_mut(place) {
                    Some(same) => *same = item,
                    None => base.push(item),
                }
            }
        }
        (Value::Object(_), Value::Null) => {}
        (base, later) => *base = later,
    }
}

/// Of the items that are the same item, the last one wins.
pub(super) fn deduplicate(name: &str, list: &mut Value) {
    let all = std::mem::replace(list, Value::Array(Vec::new()));
    values(list, all, name, &BTreeSet::new());
}

/// What makes two items of a list the same item.
fn identity<'a>(list: &str, item: &'a Value) -> Vec<&'a Value> {
    match list {
        "ports" => {
            ["host_ip", "published", "target", "protocol"].iter().map(|it| &item[it]).collect()
        }
        "volumes" | "devices" | "secrets" | "configs" if item.get("target").is_some() => {
            vec![&item["target"]]
        }
        _ => vec![item],
    }
}
