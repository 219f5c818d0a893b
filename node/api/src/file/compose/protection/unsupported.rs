//! The keys that define what a service is or can reach, and that Starling lacks.
//!
//! Invariant: such a key is refused with an alternative. A warning would start a different service.

use serde_json::Value;

use crate::file::compose::keys::Keys;
use crate::file::compose::{entries, items};
use crate::frameworks::docker::translate::is_unset;
use crate::frameworks::docker::{TEMPLATE_HINT, has_template};
use crate::types::Complaint;

pub(in crate::file::compose) const MODELS: &str =
    "run a model server as a service, and set its URL in `environment`";
const PROVIDER: &str = "create the resource yourself, and set its address in `environment`";

/// Each key of a service with its alternative.
const OF_SERVICES: [(&str, &str); 9] = [
    (
        "pre_start",
        "make each step a service, and depend on it with `condition: service_completed_successfully`",
    ),
    ("provider", PROVIDER),
    ("models", MODELS),
    (
        "use_api_socket",
        "mount /var/run/docker.sock, and set `x-starling: {docker-socket: deployer}`",
    ),
    ("device_cgroup_rules", "list each device under `devices`"),
    ("umask", "run `umask` in the entrypoint"),
    ("deploy.mode", "use replicated, global or replicated-job"),
    (
        "deploy.resources.reservations.devices",
        "request GPUs with `gpus`, and list other devices under `devices`",
    ),
    ("build.additional_contexts", "build the image with Docker and load it"),
];

/// Each key of a service's network with its alternative.
const OF_ENDPOINTS: [(&str, &str); 2] = [
    ("interface_name", "remove it, and let the program listen on all interfaces"),
    ("link_local_ips", "use `ipv4_address`"),
];

pub(in crate::file::compose) fn refusal(keys: &Keys<'_>, key: &str, next: &str) -> Complaint {
    keys.fail(key, &format!("this key or value is not supported; {next}"))
}

/// Checks the keys that were not translated.
pub(in crate::file::compose) fn check_service(keys: &mut Keys<'_>) -> Result<(), Complaint> {
    // A privileged container may use every device.
    let is_privileged = keys.fields.contains_key("privileged");
    keys.take_if("device_cgroup_rules", |_| is_privileged);
    for (key, next) in OF_SERVICES {
        if !is_unset(&keys.take(key)) {
            return Err(refusal(keys, key, next));
        }
    }
    let list = |key: &str| items(&keys.left[key]).filter_map(Value::as_str);
    let (key, next) = if keys.left["ipc"].as_str().is_some_and(|mode| mode.contains(':')) {
        ("ipc", "run both programs in one container, or give both services `ipc: host`")
    } else if keys.left["runtime"] == "nvidia" && !keys.fields.contains_key("gpus") {
        ("runtime", "request GPUs with `gpus: all`")
    } else if list("volumes_from").any(|source| source.starts_with("container:")) {
        ("volumes_from", "mount the container's volumes by name, and mark them `external`")
    } else if list("external_links")
        .any(|link| link.split_once(':').is_some_and(|(name, alias)| name != alias))
    {
        ("external_links", "join the other service's network, and give it the name under `aliases`")
    } else {
        return check_templates(keys);
    };
    Err(refusal(keys, key, next))
}

fn check_templates(keys: &Keys<'_>) -> Result<(), Complaint> {
    let field = |name: &str| keys.fields.get(name).is_some_and(has_template);
    let volumes = &keys.project.document.value["volumes"];
    let in_mount = items(&keys.left["volumes"]).any(|mount| {
        has_template(mount) || has_template(&volumes[mount["source"].as_str().unwrap_or_default()])
    });
    let found =
        [("hostname", field("hostname")), ("environment", field("env")), ("volumes", in_mount)];
    match found.into_iter().find(|(_, is_found)| *is_found) {
        Some((key, _)) => {
            Err(keys.fail(key, &format!("Swarm templates are not supported; {TEMPLATE_HINT}")))
        }
        None => Ok(()),
    }
}

pub(in crate::file::compose) fn check_endpoints(keys: &Keys<'_>) -> Result<(), Complaint> {
    for (name, settings) in entries(&keys.left["networks"]) {
        let given = OF_ENDPOINTS.into_iter().find(|(key, _)| !is_unset(&settings[key]));
        let hidden = (settings["use_service_name_alias"] == false).then_some((
            "use_service_name_alias",
            "give the service a name that is unique on this network",
        ));
        if let Some((key, next)) = given.or(hidden) {
            return Err(refusal(keys, &format!("networks.{name}.{key}"), next));
        }
    }
    Ok(())
}
