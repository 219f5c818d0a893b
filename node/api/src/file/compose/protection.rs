//! The keys that restrict a service or a network.
//!
//! Invariant: such a key is applied or refused. A warning would leave the service unprotected.

pub(super) mod unsupported;

use serde_json::{Value, json};

use super::canonical::text;
use super::keys::Keys;
use super::{entries, items};
use crate::network::{OTHER_DRIVER, restricting_option};
use crate::types::Complaint;

/// Docker's default for `cpu_period`, in microseconds.
const CPU_PERIOD_US: f64 = 100_000.0;

/// The restrictions that Starling lacks: the key, its values that restrict nothing, and the next step.
const UNENFORCED: [(&str, &[&str], &str); 6] = [
    (
        "runtime",
        &["runc", "crun", "io.containerd.runc.v2", "nvidia"],
        "remove it to use Starling's own runtime",
    ),
    ("isolation", &["default", "process"], "remove it to run in a container"),
    ("cgroup_parent", &[], "limit the service with `mem_limit`, `cpus` and `pids_limit`"),
    ("storage_opt.size", &[], "use `read_only: true` with a tmpfs or a volume that has a size"),
    ("ipc", &["shareable"], "use `private`, and limit /dev/shm with `shm_size`"),
    ("build.network", &["default", "host"], "build the image with Docker and load it"),
];

/// Turns the limits of CPU time and disk I/O into fields.
pub(super) fn limits(keys: &mut Keys<'_>) -> Result<(), Complaint> {
    keys.take_if("cgroup", |mode| mode == "private");
    let [quota, period] = ["cpu_quota", "cpu_period"]
        .map(|key| keys.take(key).as_f64().filter(|microseconds| *microseconds > 0.0));
    if let Some(quota) = quota {
        if keys.fields.contains_key("cpus") {
            return Err(keys.fail("cpu_quota", "a service has either cpus or cpu_quota"));
        }
        let cores = quota / period.unwrap_or(CPU_PERIOD_US);
        keys.set("cpu_quota", "cpus", json!(format!("{cores:.3}")));
    }
    for field in ["device_read_bps", "device_write_bps", "device_read_iops", "device_write_iops"] {
        let key = format!("blkio_config.{field}");
        let limits = keys.take(&key);
        if !limits.is_null() && !limits.is_array() {
            return Err(keys.fail(&key, "expected a list"));
        }
        for limit in items(&limits) {
            let [path, rate] = ["path", "rate"].map(|part| text(&limit[part]).unwrap_or_default());
            keys.push(&key, field, format!("{path}:{rate}"));
        }
    }
    Ok(())
}

/// Refuses the restrictions among the keys of a service that were not translated.
pub(super) fn check_service(keys: &Keys<'_>) -> Result<(), Complaint> {
    for (key, harmless, next) in UNENFORCED {
        let value = key.split('.').fold(&keys.left, |value, part| &value[part]);
        let given = text(value).unwrap_or_default();
        // Sharing another container's namespace restricts nothing.
        let is_shared = key == "ipc" && given.contains(':');
        if !given.is_empty() && !is_shared && !harmless.contains(&&*given) {
            return Err(keys.fail(key, &format!("this restriction cannot be enforced; {next}")));
        }
    }
    Ok(())
}

/// Refuses a bind mount that must leave out or protect the mounts below its source.
pub(super) fn check_mount(keys: &Keys<'_>, mount: &Value) -> Result<(), Complaint> {
    if mount["volume"].get("subpath").is_some() {
        let why = "volume subpaths are not supported; mount the whole volume, or use one volume for each path";
        return Err(keys.fail("volumes", why));
    }
    if ["disabled", "readonly"].iter().any(|mode| mount["bind"]["recursive"] == *mode) {
        let why = "`bind.recursive` cannot be enforced; remove it, and mount only the paths that the service needs";
        return Err(keys.fail("volumes", why));
    }
    Ok(())
}

pub(super) fn check_network(keys: &Keys<'_>) -> Result<(), Complaint> {
    if ["null", "none"].iter().any(|driver| keys.left["driver"] == *driver) {
        return Err(keys.fail("driver", "this driver is not supported; use `network_mode: none`"));
    }
    if keys.left["driver"].as_str().is_some_and(|driver| !["", "macvlan"].contains(&driver)) {
        return Err(unsupported::refusal(keys, "driver", OTHER_DRIVER));
    }
    if keys.left["enable_ipv4"] == false {
        return Err(unsupported::refusal(
            keys,
            "enable_ipv4",
            "every network has IPv4, so remove it",
        ));
    }
    if keys.left["ipam"]["driver"].as_str().is_some_and(|driver| driver != "default") {
        return Err(unsupported::refusal(
            keys,
            "ipam.driver",
            "give a subnet, and fixed addresses",
        ));
    }
    let is_internal = keys.left["internal"] == true;
    for (name, value) in entries(&keys.left["driver_opts"]) {
        if let Some(next) =
            restricting_option(name, value.as_str().unwrap_or_default(), is_internal)
        {
            return Err(keys.fail("driver_opts", &format!("{name} cannot be enforced; {next}")));
        }
    }
    Ok(())
}
