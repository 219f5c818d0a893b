//! Merges a later Compose file over an earlier one. Both are in long syntax.

use std::collections::BTreeSet;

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
            for (key, value) in later {
                let path = inner(&key);
                values(base.entry(key).or_insert(Value::Null), value, &path, replaced);
            }
        }
        (Value::Array(base), Value::Array(later)) if !REPLACED.contains(&name) => {
            for item in later {
                match base.iter_mut().find(|it| identity(name, it) == identity(name, &item)) {
                    Some(same) => *same = item,
                    None => base.push(item),
                }
            }
        }
        (Value::Object(_), Value::Null) => {}
        (base, later) => *base = later,
    }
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
