//! Rewrites a Compose document in long syntax, with typed values and absolute paths.

mod scalars;
mod short;

use std::path::Path;

use serde_json::{Map, Value, json};

use self::scalars::{boolean, bytes, duration, float, integer};
pub(super) use self::scalars::{milliseconds, text};
use super::{Document, RESOURCES, Variables, entries, items, resolve};
use crate::decode::value_count::of_value;

/// How many values the long syntax may add, as for a range of ports or the words of a command.
const ADDED_VALUES_MAX: usize = 200_000;

/// Marks a bind mount whose source is a path of the machine that the file is on.
pub(super) const LOCAL: &str = "x-local";
/// Marks a bind mount whose source starts with `~`.
pub(super) const IN_HOME: &str = "x-home";
/// Lists the unknown options of a mount in short syntax, which Docker Compose ignores.
const UNKNOWN_OPTIONS: &str = "x-unknown-options";

type Convert = fn(&Value) -> Result<Value, String>;

/// Paths below a service, and what becomes of their values. `*` is every item or entry.
const SERVICE: [(&str, Convert); 12] = [
    ("command entrypoint post_start.*.command pre_stop.*.command", short::words),
    (
        "environment build.args post_start.*.environment pre_stop.*.environment",
        short::optional_values,
    ),
    (
        "labels annotations sysctls build.labels build.additional_contexts deploy.labels \
         logging.options",
        short::values,
    ),
    ("dns dns_search tmpfs", short::list),
    ("extra_hosts build.extra_hosts", short::hosts),
    ("healthcheck.test", short::health_test),
    (
        "attach init oom_kill_disable privileged read_only stdin_open tty healthcheck.disable \
         build.no_cache \
         build.pull depends_on.*.required depends_on.*.restart env_file.*.required \
         volumes.*.read_only \
         volumes.*.volume.nocopy volumes.*.bind.create_host_path \
         post_start.*.privileged pre_stop.*.privileged",
        boolean,
    ),
    (
        "cpu_count cpu_period cpu_quota cpu_shares oom_score_adj pids_limit scale \
         healthcheck.retries \
         deploy.replicas deploy.placement.max_replicas_per_node deploy.restart_policy.max_attempts \
         deploy.update_config.parallelism deploy.rollback_config.parallelism \
         deploy.resources.*.pids \
         ports.*.target ulimits.*.soft ulimits.*.hard volumes.*.tmpfs.mode",
        integer,
    ),
    ("cpus deploy.resources.*.cpus", float),
    (
        "mem_limit mem_reservation memswap_limit shm_size build.shm_size \
         deploy.resources.*.memory volumes.*.tmpfs.size \
         blkio_config.device_read_bps.*.rate blkio_config.device_write_bps.*.rate",
        bytes,
    ),
    (
        "stop_grace_period healthcheck.interval healthcheck.timeout healthcheck.start_period \
         healthcheck.start_interval deploy.*.delay deploy.*.monitor deploy.*.window",
        duration,
    ),
    (
        "user hostname image restart expose.* group_add.* ports.*.published secrets.*.uid \
         secrets.*.gid post_start.*.user pre_stop.*.user post_start.*.working_dir \
         pre_stop.*.working_dir",
        |it| text(it).map(Value::from),
    ),
];

/// Keys that Docker Compose leaves out when they are false.
const FLAGS: [&str; 12] = [
    "privileged",
    "read_only",
    "stdin_open",
    "tty",
    "oom_kill_disable",
    "disable",
    "external",
    "internal",
    "attachable",
    "nocopy",
    "no_cache",
    "restart",
];

/// Calls `change` on every value that the pattern matches. An error comes with its path.
fn each(
    value: &mut Value,
    (pattern, path): (&str, &str),
    change: &dyn Fn(&Value) -> Result<Value, String>,
) -> Result<(), (String, String)> {
    if pattern.is_empty() {
        if !value.is_null() {
            *value = change(value).map_err(|why| (path.to_owned(), why))?;
        }
        return Ok(());
    }
    let (first, rest) = pattern.split_once('.').unwrap_or((pattern, ""));
    match value {
        Value::Array(all) if first == "*" => {
            all.iter_mut().try_for_each(|it| each(it, (rest, path), change))
        }
        Value::Object(all) => {
            let mut matching = all.iter_mut().filter(|(key, _)| first == "*" || *key == first);
            matching.try_for_each(|(key, it)| each(it, (rest, &format!("{path}.{key}")), change))
        }
        _ => Ok(()),
    }
}

fn mapping(value: &Value) -> Result<Value, String> {
    value.is_object().then(|| value.clone()).ok_or_else(|| "expected a mapping".to_owned())
}

pub(super) fn document(
    document: &mut Document,
    directory: &Path,
    home: Option<&String>,
) -> Result<(), String> {
    let path = |text: &str| match (text.strip_prefix('~'), home) {
        (Some(rest), Some(home)) => resolve(directory, &format!("{home}/{rest}")),
        _ => resolve(directory, text),
    };
    let converted = convert(&mut document.value, &|text| path(text).display().to_string());
    converted.map_err(|(path, why)| document.locate(path.trim_start_matches('.'), &why))
}

fn convert(model: &mut Value, absolute: &dyn Fn(&str) -> String) -> Result<(), (String, String)> {
    let top =
        model.as_object_mut().ok_or((String::new(), "the file is not a mapping".to_owned()))?;
    let known = |key: &str| {
        ["name", "version", "services", "include"].contains(&key)
            || RESOURCES.contains(&key)
            || key.starts_with("x-")
    };
    if let Some(key) = top.keys().find(|it| !known(it)) {
        let why = match key.as_str() {
            "models" => {
                format!("models are not supported; {}", super::protection::unsupported::MODELS)
            }
            _ => "this top-level key is unknown or not supported".to_owned(),
        };
        return Err((key.clone(), why));
    }
    top.retain(|_, it| !it.is_null());
    for service in
        top.get_mut("services").and_then(Value::as_object_mut).into_iter().flat_map(Map::values_mut)
    {
        *service = Some(service.take()).filter(|it| !it.is_null()).unwrap_or(json!({}));
    }
    let added = std::cell::Cell::new(0);
    let mut apply =
        |prefix: &str, patterns: &str, change: &dyn Fn(&Value) -> Result<Value, String>| {
            let change = &|old: &Value| {
                let new = change(old)?;
                added.update(|sum| sum + of_value(&new).saturating_sub(of_value(old)));
                (added.get() <= ADDED_VALUES_MAX).then_some(new).ok_or_else(|| {
                    format!("the file expands by more than {ADDED_VALUES_MAX} values")
                })
            };
            patterns
                .split_whitespace()
                .try_for_each(|it| each(model, (&format!("{prefix}{it}"), ""), change))
        };
    let path = |it: &Value| Ok(json!(absolute(&text(it)?)));
    apply(
        "",
        "services services.* networks networks.* volumes volumes.* secrets secrets.* configs \
         configs.*",
        &mapping,
    )?;
    for kind in RESOURCES {
        let prefix = format!("{kind}.*");
        apply(&prefix, ".labels .driver_opts", &short::values)?;
        apply(&prefix, ".internal .attachable", &boolean)?;
        apply(&prefix, ".file", &path)?;
        apply("", &prefix, &short::external)?;
    }
    let mut service = |patterns: &str, change: &dyn Fn(&Value) -> Result<Value, String>| {
        apply("services.*.", patterns, change)
    };
    service("build", &|it| {
        if it.is_string() { Ok(json!({ "context": it })) } else { mapping(it) }
    })?;
    service("build.context", &|it| {
        if short::is_remote(&text(it)?) { Ok(it.clone()) } else { path(it) }
    })?;
    service(
        "deploy healthcheck logging ulimits x-starling deploy.resources deploy.placement \
         deploy.update_config deploy.restart_policy",
        &mapping,
    )?;
    service("depends_on", &short::dependencies)?;
    service("networks", &short::networks)?;
    service("networks.*", &mapping)?;
    service("env_file", &short::list)?;
    service("env_file.*", &|it| {
        if it.is_string() { Ok(json!({ "path": it })) } else { mapping(it) }
    })?;
    service("env_file.*.path", &path)?;
    service("label_file", &short::list)?;
    service("label_file.*", &path)?;
    service("ports", &short::ports)?;
    let list =
        |it: &Value| it.is_array().then(|| it.clone()).ok_or_else(|| "expected a list".to_owned());
    service(
        "volumes devices secrets configs profiles links cap_add cap_drop security_opt \
         volumes_from build.secrets build.tags deploy.placement.constraints networks.*.aliases \
         post_start pre_stop",
        &list,
    )?;
    service("post_start.* pre_stop.*", &mapping)?;
    service("volumes.*", &|it| short::volume(it, absolute))?;
    service("devices.*", &short::device)?;
    service("secrets.* configs.* build.secrets.*", &short::grant)?;
    service("ulimits.*", &|it| if it.is_object() { Ok(it.clone()) } else { integer(it) })?;
    service("gpus", &|it| Ok(if it == "all" { json!([{ "count": -1 }]) } else { it.clone() }))?;
    service("pull_policy", &|it| {
        Ok(if it == "if_not_present" { json!("missing") } else { it.clone() })
    })?;
    SERVICE.iter().try_for_each(|(patterns, change)| service(patterns, change))
}

fn default(value: &mut Value, key: &str, default: Value) {
    if value.get(key).is_none_or(Value::is_null) {
        value[key] = default;
    }
}

/// Fills in what depends on the directory and the variables of the project that defines a service.
pub(super) fn resolve_in(service: &mut Value, directory: &Path, variables: &Variables) {
    let from_environment = |all: Option<&mut Value>| {
        let unset =
            all.and_then(Value::as_object_mut).into_iter().flatten().filter(|(_, it)| it.is_null());
        unset.for_each(|(name, it)| *it = json!(variables.get(name)));
    };
    from_environment(service.get_mut("environment"));
    if let Some(build) = service.get_mut("build").filter(|it| it.is_object()) {
        default(build, "context", json!(directory));
        if build.get("dockerfile_inline").is_none() {
            default(build, "dockerfile", json!("Dockerfile"));
        }
        from_environment(build.get_mut("args"));
        build
            .get_mut("args")
            .and_then(Value::as_object_mut)
            .into_iter()
            .for_each(|it| it.retain(|_, it| !it.is_null()));
    }
}

/// For a service that is merged from all files.
pub(super) fn apply_defaults(service: &mut Value, directory: &Path, variables: &Variables) {
    service.as_object_mut().into_iter().for_each(|it| it.retain(|_, it| !it.is_null()));
    resolve_in(service, directory, variables);
    if service.get("network_mode").is_none() && entries(&service["networks"]).next().is_none() {
        service["networks"] = json!({ "default": null });
    }
    let shared = ["network_mode", "ipc", "pid"]
        .map(|it| service[it].as_str().and_then(|it| it.strip_prefix("service:")));
    let first = |list: &str| {
        items(&service[list])
            .filter_map(|it| it.as_str()?.split(':').next())
            .filter(|it| *it != "container")
    };
    let restarting =
        shared.into_iter().flatten().chain(first("links")).map(|it| (it.to_owned(), true));
    let implied: Vec<_> =
        restarting.chain(first("volumes_from").map(|it| (it.to_owned(), false))).collect();
    for (other, restart) in implied {
        default(
            &mut service["depends_on"],
            &other,
            json!({ "condition": "service_started", "required": true, "restart": restart }),
        );
    }
    for secret in service
        .get_mut("secrets")
        .and_then(Value::as_array_mut)
        .into_iter()
        .flatten()
        .filter(|it| it.is_object())
    {
        let target = format!("/run/secrets/{}", secret["source"].as_str().unwrap_or_default());
        default(secret, "target", target.into());
    }
    for list in ["ports", "volumes", "secrets"] {
        if let Some(all) = service.get_mut(list) {
            super::merge::deduplicate(list, all);
        }
    }
    // Zero means that the setting is absent.
    let sizes = ["cpus", "cpu_shares", "mem_limit", "mem_reservation", "oom_score_adj", "shm_size"];
    if let Some(all) = service.as_object_mut() {
        all.retain(|key, it| !(sizes.contains(&key.as_str()) && (*it == 0 || *it == "0")));
    }
}

/// Removes and returns the unknown options of a service's mounts.
pub(super) fn take_unknown_mount_options(service: &mut Value) -> Vec<Value> {
    let mounts = service.get_mut("volumes").and_then(Value::as_array_mut).into_iter().flatten();
    let lists = mounts.filter_map(|mount| mount.as_object_mut()?.remove(UNKNOWN_OPTIONS));
    lists.flat_map(|list| Vec::from_iter(items(&list).cloned())).collect()
}

/// The top-level resources that a service names.
pub(super) fn references(service: &Value) -> Vec<(&'static str, String)> {
    let source = |kind| {
        move |it: &Value| {
            Some((kind, it["source"].as_str().filter(|it| !it.is_empty())?.to_owned()))
        }
    };
    let networks = entries(&service["networks"]).map(|(name, _)| ("networks", name.clone()));
    let volumes = items(&service["volumes"])
        .filter(|it| it["type"] == "volume")
        .filter_map(source("volumes"));
    let secrets = items(&service["secrets"])
        .chain(items(&service["build"]["secrets"]))
        .filter_map(source("secrets"));
    networks
        .chain(volumes)
        .chain(secrets)
        .chain(items(&service["configs"]).filter_map(source("configs")))
        .collect()
}

/// Adds and removes the empty values that Docker Compose's output has and lacks.
pub(super) fn for_printing(model: &mut Value) {
    for (key, value) in model.as_object_mut().into_iter().flatten() {
        escape(value);
        for item in value
            .as_object_mut()
            .filter(|_| !key.starts_with("x-"))
            .into_iter()
            .flat_map(Map::values_mut)
        {
            prune(item);
            match key.as_str() {
                "networks" => default(item, "ipam", json!({})),
                "services" => {
                    ["command", "entrypoint"].iter().for_each(|it| default(item, it, Value::Null));
                    for deploy in item.get_mut("deploy").into_iter() {
                        ["placement", "resources"]
                            .iter()
                            .for_each(|it| default(deploy, it, json!({})));
                    }
                }
                _ => {}
            }
        }
    }
}

fn escape(value: &mut Value) {
    match value {
        Value::String(text) => *text = text.replace('$', "$$"),
        Value::Array(all) => all.iter_mut().for_each(escape),
        Value::Object(all) => all.values_mut().for_each(escape),
        _ => {}
    }
}

fn prune(value: &mut Value) {
    value.as_array_mut().into_iter().flatten().for_each(prune);
    let Some(all) = value.as_object_mut() else { return };
    all.retain(|key, value| {
        let is_verbatim = ["environment", "labels", "args", "options", "sysctls", "networks"]
            .contains(&key.as_str());
        if !is_verbatim {
            prune(value);
        }
        let is_empty = match value {
            Value::Array(all) => {
                all.is_empty() && !["command", "entrypoint"].contains(&key.as_str())
            }
            Value::Object(all) => all.is_empty() && (is_verbatim || key == "depends_on"),
            Value::String(text) => text.is_empty(),
            other => {
                other.is_null()
                    || (*other == false && FLAGS.contains(&key.as_str()))
                    || (key == "create_host_path" && *other == true)
            }
        };
        !is_empty && !key.starts_with("x-")
    });
}
