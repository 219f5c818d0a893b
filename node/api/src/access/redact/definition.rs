//! Redacts the JSON of Docker, Swarm, Kubernetes, Marathon, Mesos and image configurations.
//!
//! These formats use the same few field names at many depths, so one walk covers all of them.

use serde_json::{Map, Value};

use super::{
    REDACTED, Redact, arguments, assignment, command, command_line, hide, mount_options, url,
};

impl Redact for Value {
    fn redact(&mut self) {
        match self {
            Self::Array(items) => items.redact(),
            Self::Object(fields) => fields.redact(),
            _ => {}
        }
    }
}

impl Redact for Map<String, Value> {
    fn redact(&mut self) {
        // Their keys are the user's. Viewers may read a config, and a Secret has placeholders.
        if matches!(self.get("kind").and_then(Value::as_str), Some("ConfigMap" | "Secret")) {
            return;
        }
        for (name, value) in self {
            field(&name.to_ascii_lowercase(), value);
        }
    }
}

/// Redacts a text that is a JSON object. Other texts stay.
pub(super) fn embedded(text: &mut String) {
    if let Ok(original @ Value::Object(_)) = serde_json::from_str::<Value>(text) {
        let redacted = original.clone().redacted();
        if redacted != original {
            *text = redacted.to_string();
        }
    }
}

fn field(name: &str, value: &mut Value) {
    match (name, value) {
        // The keys of these are the user's.
        ("labels" | "matchlabels" | "selector" | "nodeselector" | "endpointsconfig", _) => {}
        // The path of an Ingress rule is a pattern.
        ("rules", _) => {}
        ("annotations", Value::Object(all)) => {
            for (name, value) in all {
                match value {
                    // `kubectl --record` writes its command line.
                    Value::String(text)
                        if name.ends_with("/change-cause") && text.starts_with("kubectl ") =>
                    {
                        command_line(text)
                    }
                    other => texts(other, embedded),
                }
            }
        }
        ("env", Value::Object(all)) => all.values_mut().for_each(|value| texts(value, hide)),
        ("env" | "httpheaders" | "parameter" | "parameters", Value::Array(all)) => {
            all.iter_mut().for_each(pair)
        }
        ("command" | "entrypoint" | "test", Value::Array(all)) => words(all, command),
        ("cmd" | "args", Value::Array(all)) => words(all, arguments),
        ("command" | "entrypoint" | "cmd" | "created_by", Value::String(line)) => {
            command_line(line);
        }
        ("command", check @ Value::Object(_)) => pair(check),
        ("o" | "mountoptions", options) => texts(options, mount_options),
        ("uri" | "uris" | "path", urls) => texts(urls, url),
        ("password" | "secret", Value::String(text)) => hide(text),
        (_, other) => other.redact(),
    }
}

/// Changes a string, or each string of a list.
fn texts(value: &mut Value, change: fn(&mut String)) {
    match value {
        Value::String(text) => change(text),
        Value::Array(all) => all.iter_mut().for_each(|item| texts(item, change)),
        other => other.redact(),
    }
}

/// `NAME=VALUE`, or an object with a `value`.
fn pair(item: &mut Value) {
    if let Value::String(text) = item {
        assignment(text);
    } else if let Some(value) = item.get_mut("value") {
        *value = REDACTED.into();
    }
}

fn words(all: &mut Vec<Value>, change: fn(&mut Vec<String>)) {
    let mut words: Vec<String> =
        all.iter().map(|word| word.as_str().unwrap_or_default().to_owned()).collect();
    change(&mut words);
    *all = words.into_iter().map(Value::String).collect();
}
