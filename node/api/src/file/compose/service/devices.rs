//! Translates a service's devices, GPUs and generic resources.

use serde_json::{Value, json};

use crate::file::compose::canonical::text;
use crate::file::compose::items;
use crate::file::compose::keys::Keys;
use crate::job::gpus::is_cdi_name;
use crate::types::Complaint;

pub(super) fn translate(keys: &mut Keys<'_>) -> Result<(), Complaint> {
    let (mut named, mut counts) = (Vec::new(), Vec::new());
    for device in items(&keys.take("devices")) {
        let part = |key: &str| device[key].as_str();
        let (source, access) =
            (part("source").unwrap_or_default(), part("permissions").unwrap_or("rwm"));
        if is_cdi_name(source) {
            named.push(source.to_owned());
        } else {
            let target = part("target").unwrap_or(source);
            keys.push("devices", "device", format!("{source}:{target}:{access}"));
        }
    }
    let are_gpus = |requests: &Value| {
        items(requests).all(|request| {
            ["cdi", "nvidia"].iter().any(|driver| request["driver"] == *driver)
                || items(&request["capabilities"]).any(|capability| capability == "gpu")
        })
    };
    let (gpus, reserved) =
        (keys.take("gpus"), keys.take_if("deploy.resources.reservations.devices", are_gpus));
    for request in items(&gpus).chain(items(&reserved)) {
        let ids = Vec::from_iter(items(&request["device_ids"]).filter_map(|id| text(id).ok()));
        let count = text(&request["count"]).ok().filter(|count| count != "-1");
        counts.extend(ids.is_empty().then(|| count.unwrap_or("all".to_owned())));
        named.extend(ids);
    }
    let key = "deploy.resources.reservations.generic_resources";
    for resource in items(&keys.take(key)).map(|entry| &entry["discrete_resource_spec"]) {
        let [kind, amount] =
            ["kind", "value"].map(|part| text(&resource[part]).unwrap_or_default());
        match kind.as_str() {
            "gpu" | "NVIDIA-GPU" => counts.push(amount),
            _ => keys.push(key, "generic_resource", format!("{kind}={amount}")),
        }
    }
    counts.extend((!named.is_empty()).then(|| format!("\"device={}\"", named.join(","))));
    counts.dedup();
    if counts.len() > 1 {
        return Err(keys.fail("gpus", "request GPUs in one place, by their number or by their ids"));
    }
    keys.set("gpus", "gpus", json!(counts.first()));
    keys.take_if("runtime", |runtime| !counts.is_empty() && runtime == "nvidia");
    Ok(())
}
