//! Translates a service's `post_start` and `pre_stop`.

use gossip_core::container::{Hook, Hooks};
use serde_json::Value;

use super::keys::Keys;
use super::{entries, items};
use crate::types::Complaint;

const KEYS: [&str; 5] = ["command", "environment", "privileged", "user", "working_dir"];

pub(super) fn translate(keys: &mut Keys<'_>) -> Result<Option<Box<Hooks>>, Complaint> {
    let hooks = Hooks { post_start: list(keys, "post_start")?, pre_stop: list(keys, "pre_stop")? };
    Ok((hooks != Hooks::default()).then(|| Box::new(hooks)))
}

fn list(keys: &mut Keys<'_>, key: &str) -> Result<Vec<Hook>, Complaint> {
    let given = keys.take(key);
    items(&given).map(|item| hook(keys, item).map_err(|why| keys.fail(key, &why))).collect()
}

fn hook(keys: &Keys<'_>, given: &Value) -> Result<Hook, String> {
    let is_known = |name: &str| KEYS.contains(&name) || name.starts_with("x-");
    if let Some((name, _)) = entries(given).find(|(name, _)| !is_known(name)) {
        return Err(format!("a hook has no key {name:.64}; use {}", KEYS.join(", ")));
    }
    let is_privileged = keys.fields.get("privileged").is_some_and(|value| value == true);
    if given["privileged"] == true && !is_privileged {
        return Err("a hook has the capabilities of its service; remove `privileged`, and use \
            `user: root` or give the service `cap_add`"
            .to_owned());
    }
    let text = |key: &str| given[key].as_str().filter(|text| !text.is_empty()).map(str::to_owned);
    let env = entries(&given["environment"])
        .filter_map(|(name, value)| Some((name.clone(), value.as_str()?.to_owned())));
    Ok(Hook {
        argv: items(&given["command"]).filter_map(Value::as_str).map(str::to_owned).collect(),
        env: env.collect(),
        directory: text("working_dir"),
        user: text("user"),
    })
}
