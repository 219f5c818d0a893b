//! Changes the run settings in an image's config.

use serde_json::{Value, json};

use crate::frameworks::json::{entries, items};

const REPLACED: [&str; 6] =
    ["Cmd", "Entrypoint", "Healthcheck", "StopSignal", "User", "WorkingDir"];
const EXTENDED: [&str; 3] = ["ExposedPorts", "Labels", "Volumes"];

/// Puts the fields that `settings` has over those of `image`, as `docker commit` does.
pub fn merge(image: &mut Value, settings: &Value) {
    let Some(image) = image.as_object_mut() else { return };
    let own = image.entry("config").or_insert(Value::Null);
    if !own.is_object() {
        *own = json!({});
    }
    for field in REPLACED.into_iter().filter(|it| !settings[it].is_null() && settings[it] != "") {
        own[field] = match &settings[field] {
            // The Engine API accepts one word in place of a list.
            Value::String(word) if ["Cmd", "Entrypoint"].contains(&field) => json!([word]),
            other => other.clone(),
        };
    }
    for field in EXTENDED.into_iter().filter(|it| entries(&settings[it]).next().is_some()) {
        let all = entries(&own[field]).chain(entries(&settings[field]));
        own[field] = all.map(|(key, it)| (key.clone(), it.clone())).collect();
    }
    let name = |it: &Value| Some(it.as_str()?.split_once('=')?.0.to_owned());
    for variable in items(&settings["Env"]).filter(|it| name(it).is_some()) {
        let others = items(&own["Env"]).filter(|it| name(it) != name(variable));
        own["Env"] = others.chain([variable]).cloned().collect();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn maps_and_variables_are_extended_and_the_rest_is_replaced() {
        let own =
            json!({ "Env": ["A=1", "B=2"], "Labels": { "a": "1" }, "Cmd": ["sh"], "User": "7" });
        let mut image = json!({ "config": own });
        merge(
            &mut image,
            &json!({ "Env": ["A=3", "UNSET"], "Labels": { "b": "2" }, "Cmd": "date", "User": "" }),
        );
        let labels = json!({ "a": "1", "b": "2" });
        assert_eq!(
            image["config"],
            json!({ "Env": ["B=2", "A=3"], "Labels": labels, "Cmd": ["date"], "User": "7" })
        );
    }
}
