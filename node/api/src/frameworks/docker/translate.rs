//! Translates the configuration of a container into a job. Pure.
//!
//! Invariant: a field that is set is applied, refused, or named in a warning.

mod network;

use std::collections::BTreeMap;

use gossip_core::container::{
    ApiAccess, MountOptions, MountSpec, Provided, ProvidedMount, normalize_path,
};
use gossip_core::health::{HealthSpec, HealthTest};
use gossip_core::spec::{JobSpec, Program};
use serde_json::{Map, Value, json};

use super::{Inherited, SOCKET_LABEL, text, texts, words};
use crate::file::volume_options;
use crate::frameworks::health_check::HealthCheck;
use crate::frameworks::json::{entries, items};
use crate::job::{JobRequest, Outside, mounts};
use crate::types::Complaint;

/// Docker's built-in drivers that send output elsewhere. It goes to Starling's own log instead.
const OTHER_LOG_DRIVERS: [&str; 7] =
    ["awslogs", "fluentd", "gcplogs", "gelf", "journald", "splunk", "syslog"];

/// The code of an error that Docker's clients get as status 501.
pub const NOT_IMPLEMENTED: &str = "not_implemented";

/// Fields whose value is that of a `JobRequest` field.
const SAME: [(&str, &str); 34] = [
    ("/Image", "image"),
    ("/Hostname", "hostname"),
    ("/User", "user"),
    ("/WorkingDir", "workdir"),
    ("/Tty", "tty"),
    ("/OpenStdin", "interactive"),
    ("/Env", "env"),
    ("/Labels", "label"),
    ("/StopSignal", "stop_signal"),
    ("/HostConfig/CapAdd", "cap_add"),
    ("/HostConfig/CapDrop", "cap_drop"),
    ("/HostConfig/Dns", "dns"),
    ("/HostConfig/DnsSearch", "dns_search"),
    ("/HostConfig/DnsOptions", "dns_option"),
    ("/HostConfig/ExtraHosts", "add_host"),
    ("/HostConfig/GroupAdd", "group_add"),
    ("/HostConfig/Privileged", "privileged"),
    ("/HostConfig/PublishAllPorts", "publish_all"),
    ("/HostConfig/ReadonlyRootfs", "read_only"),
    ("/HostConfig/SecurityOpt", "security_opt"),
    ("/HostConfig/Sysctls", "sysctl"),
    ("/HostConfig/Init", "init"),
    ("/HostConfig/ShmSize", "shm_size"),
    ("/HostConfig/PidMode", "pid"),
    ("/HostConfig/UTSMode", "uts"),
    ("/HostConfig/UsernsMode", "userns"),
    ("/HostConfig/OomScoreAdj", "oom_score_adj"),
    ("/HostConfig/Memory", "memory"),
    ("/HostConfig/MemoryReservation", "memory_reservation"),
    ("/HostConfig/MemorySwap", "memory_swap"),
    ("/HostConfig/CpusetCpus", "cpuset_cpus"),
    ("/HostConfig/PidsLimit", "pids_limit"),
    ("/HostConfig/BlkioWeight", "blkio_weight"),
    ("/HostConfig/LogConfig/Type", "log_driver"),
];
/// Fields that the API's routes read, and that are no part of the job.
const OF_CLIENTS: [&str; 8] = [
    "/AttachStdin",
    "/AttachStdout",
    "/AttachStderr",
    "/StdinOnce",
    "/ArgsEscaped",
    "/HostConfig/AutoRemove",
    "/HostConfig/ConsoleSize",
    "/HostConfig/ContainerIDFile",
];
/// Without these a container would not be what was asked for, so a warning is not enough.
const REFUSED: [&str; 8] = [
    "VolumesFrom",
    "Links",
    "Runtime",
    "MaskedPaths",
    "ReadonlyPaths",
    "DeviceCgroupRules",
    "CgroupParent",
    "StorageOpt",
];

/// Why a configuration has no job.
#[derive(Debug, thiserror::Error)]
pub enum TranslateError {
    #[error("{0}")]
    Invalid(String),
    #[error("Starling does not support {what}; {hint}")]
    Unsupported { what: String, hint: &'static str },
}

impl TranslateError {
    pub(super) fn invalid(message: impl Into<String>) -> Self {
        Self::Invalid(message.into())
    }

    fn unsupported(what: impl Into<String>, hint: &'static str) -> Self {
        Self::Unsupported { what: what.into(), hint }
    }

    pub fn complaint(&self) -> Complaint {
        let code = match self {
            Self::Invalid(_) => "container",
            Self::Unsupported { .. } => NOT_IMPLEMENTED,
        };
        Complaint::new(code, self.to_string())
    }
}

/// A configuration whose fields are taken out as they are translated.
#[derive(Debug)]
pub struct Translation {
    left: Value,
    pub fields: Map<String, Value>,
    pub warnings: Vec<String>,
    /// Whether it uses a path, a port or a device of the host that its client is on.
    is_local: bool,
    /// Its mounts are added where the configuration mounts nothing itself.
    pub(super) inherited: Inherited,
    tmpfs_volumes: BTreeMap<String, String>,
}

pub fn is_unset(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(it) => !it,
        Value::Number(it) => it.as_f64() == Some(0.0),
        Value::String(it) => it.is_empty(),
        Value::Array(all) => all.is_empty(),
        Value::Object(all) => all.is_empty(),
    }
}

/// The paths of the fields that are set.
pub fn set_fields(value: &Value) -> Vec<String> {
    let of_field = |(name, inner): (&String, &Value)| match inner {
        Value::Object(_) => {
            set_fields(inner).into_iter().map(|it| format!("{name}.{it}")).collect()
        }
        _ => Vec::from_iter((!is_unset(inner)).then(|| name.clone())),
    };
    entries(value).flat_map(of_field).collect()
}

/// Docker reads field names in any case, and docker-py sends some in lower case.
pub fn capitalize(value: &mut Value) {
    let Some(fields) = value.as_object_mut() else {
        value.as_array_mut().into_iter().flatten().for_each(capitalize);
        return;
    };
    for (mut name, mut inner) in std::mem::take(fields) {
        if let Some(first) = name.get_mut(..1) {
            first.make_ascii_uppercase();
        }
        if !["Labels", "Options", "DriverOpts", "Sysctls"].contains(&name.as_str()) {
            capitalize(&mut inner);
        }
        fields.insert(name, inner);
    }
}

/// Docker's default network has two names.
pub fn network_name(name: &str) -> &str {
    if ["", "default"].contains(&name) { "bridge" } else { name }
}

/// The container and the alias of `NAME[:ALIAS]`, or of `/NAME:/OWNER/ALIAS`.
pub fn link(text: &str) -> (&str, &str) {
    let (name, alias) = text.split_once(':').unwrap_or((text, text));
    (name.trim_start_matches('/'), alias.rsplit('/').next().unwrap_or(alias))
}

impl Translation {
    pub fn new(config: &Value) -> Self {
        Self {
            left: config.clone(),
            fields: Map::new(),
            warnings: Vec::new(),
            is_local: false,
            inherited: Inherited::default(),
            tmpfs_volumes: BTreeMap::new(),
        }
    }

    fn take(&mut self, pointer: &str) -> Value {
        self.left.pointer_mut(pointer).map(Value::take).unwrap_or_default()
    }

    pub fn set(&mut self, field: &str, value: Value) {
        self.fields.extend((!is_unset(&value)).then(|| (field.to_owned(), value)));
    }

    pub fn push(&mut self, field: &str, item: String) {
        let all = self.fields.entry(field).or_insert(json!([]));
        all.as_array_mut().into_iter().for_each(|it| it.push(item.clone().into()));
    }

    /// The job's container runs on `node` if it is local. `check` validates the finished spec.
    pub fn finish(
        &mut self,
        node: Option<&str>,
        check: fn(&JobSpec) -> Result<(), Complaint>,
    ) -> Result<JobSpec, TranslateError> {
        let access =
            self.left["Labels"][SOCKET_LABEL].as_str().map_or(Ok(ApiAccess::Viewer), str::parse);
        let access =
            access.map_err(|why| TranslateError::invalid(format!("{SOCKET_LABEL}: {why}")))?;
        let driver = text(&self.left["HostConfig"]["LogConfig"]["Type"]);
        if OTHER_LOG_DRIVERS.contains(&driver) {
            self.warnings.push(format!("the log driver {driver} has no effect; use `docker logs`"));
            self.take("/HostConfig/LogConfig");
        } else if !["", "local", "json-file", "none"].contains(&driver) {
            return Err(TranslateError::invalid(format!(
                "logger: no log driver named '{driver}' is registered"
            )));
        }
        for (pointer, field) in SAME {
            let value = self.take(pointer);
            self.set(field, value);
        }
        OF_CLIENTS.into_iter().for_each(|it| _ = self.take(it));
        let command = words(&self.take("/Cmd"));
        self.set("command", command.into());
        let (entrypoint, health) = (self.take("/Entrypoint"), self.health()?);
        let (all_mounts, provided) = self.mounts(access).map_err(TranslateError::invalid)?;
        let has_volume = all_mounts.iter().any(|it| matches!(it, MountSpec::Volume { .. }));
        match text(&self.left["HostConfig"]["VolumeDriver"]) {
            "" | "local" => _ = self.take("/HostConfig/VolumeDriver"),
            _ if has_volume => {
                return Err(TranslateError::unsupported("volume drivers", "remove this option"));
            }
            _ => {}
        }
        self.limits();
        let shares = self.take("/HostConfig/CpuShares").as_u64();
        let endpoints = network::Endpoints::take(self)?;
        self.is_local |= node.is_some() && crate::file::compose::uses_machine(&self.fields);
        if let Some(node) = node.filter(|_| self.is_local) {
            self.push("constraint", format!("node.id=={node}"));
        }
        let left = set_fields(&self.left);
        if let Some(field) = left
            .iter()
            .find(|it| REFUSED.iter().any(|refused| it.split('.').any(|part| part == *refused)))
        {
            return Err(TranslateError::unsupported(field.as_str(), "remove this option"));
        }
        self.warnings.extend(
            left.iter().map(|it| format!("{it} is not supported by Starling and has no effect")),
        );
        let request = JobRequest::from_fields(&self.fields).map_err(|error| {
            TranslateError::invalid(format!("{}: {}", error.field, error.reason))
        })?;
        let invalid = |it: Complaint| TranslateError::invalid(it.one_line());
        let resources = request.resources.clone();
        let mut spec = request.spec(&Outside::NONE, |_| Ok(())).map_err(invalid)?;
        for task in spec.tasks_mut() {
            task.health = Some(health.clone());
            if node.is_some() {
                resources.claim_as_docker(shares, task);
            }
            if let Program::Container(it) = &mut task.run {
                it.entrypoint = (!is_unset(&entrypoint) || entrypoint.is_array())
                    .then(|| words(&entrypoint).into_iter().filter(|it| !it.is_empty()).collect());
                (it.mounts, it.provided) = (all_mounts.clone(), provided.clone());
                endpoints.add_to(&mut it.networking);
                it.tmpfs_volumes.clone_from(&self.tmpfs_volumes);
            }
        }
        check(&spec).map(|()| spec).map_err(invalid)
    }

    /// As under Docker, a container that is unhealthy keeps running, unless it is a service's.
    fn health(&mut self) -> Result<HealthSpec, TranslateError> {
        let given = words(&self.take("/Healthcheck/Test"));
        let test = HealthTest::of_docker(&given);
        if test.is_none() && !given.is_empty() {
            return Err(TranslateError::invalid(
                "Healthcheck.Test starts with CMD, CMD-SHELL or NONE",
            ));
        }
        let mut number =
            |name: &str| self.take(&format!("/Healthcheck/{name}")).as_u64().filter(|it| *it > 0);
        let [interval_ms, timeout_ms, start_period_ms, start_interval_ms] =
            ["Interval", "Timeout", "StartPeriod", "StartInterval"]
                .map(|it| number(it).map(|ns| ns.div_ceil(1_000_000)));
        let check = HealthCheck::new(test)
            .interval(interval_ms)
            .timeout(timeout_ms)
            .start_period(start_period_ms)
            .start_interval(start_interval_ms)
            .failures(number("Retries"));
        Ok(check
            .restarts(self.fields.contains_key("replicas") || self.fields.contains_key("global"))
            .build())
    }

    fn limits(&mut self) {
        let (period, quota) = (
            self.take("/HostConfig/CpuPeriod").as_f64().filter(|it| *it > 0.0),
            self.take("/HostConfig/CpuQuota").as_f64().filter(|it| *it > 0.0),
        );
        let cores = self
            .take("/HostConfig/NanoCpus")
            .as_f64()
            .filter(|it| *it > 0.0)
            .map(|it| it / 1e9)
            .or(quota.map(|it| it / period.unwrap_or(100_000.0)));
        self.set("cpus", json!(cores.map(|it| format!("{it:.3}"))));
        let timeout = self
            .take("/StopTimeout")
            .as_i64()
            .map(|it| format!("{}s", if it < 0 { 24 * 3600 } else { it }));
        self.set("stop_timeout", json!(timeout));
        let policy = self.take("/HostConfig/RestartPolicy");
        let restart = if policy["Name"] == "on-failure" {
            json!(format!("on-failure:{}", policy["MaximumRetryCount"].as_u64().unwrap_or(0)))
        } else {
            policy["Name"].clone()
        };
        self.set("restart", restart);
        for (pointer, default) in [
            ("/HostConfig/MemorySwappiness", json!(-1)),
            ("/Runtime", json!("runc")),
            ("/HostConfig/Runtime", json!("runc")),
            ("/HostConfig/CgroupnsMode", json!("private")),
            ("/HostConfig/IpcMode", json!("private")),
        ] {
            self.left.pointer_mut(pointer).filter(|it| **it == default).map(Value::take);
        }
        if self.left["HostConfig"]["IpcMode"] != "shareable" {
            let ipc = self.take("/HostConfig/IpcMode");
            self.set("ipc", ipc);
        }
        for (name, value) in entries(&self.take("/HostConfig/LogConfig/Config")) {
            if ["max-size", "max-file"].contains(&name.as_str()) {
                self.push("log_opt", format!("{name}={}", text(value)));
            } else {
                self.warnings.push(format!("the log option {name} has no effect"));
            }
        }
        for it in items(&self.take("/HostConfig/Ulimits")) {
            self.push("ulimit", format!("{}={}:{}", text(&it["Name"]), it["Soft"], it["Hard"]));
        }
        for (name, field) in [
            ("ReadBps", "read_bps"),
            ("WriteBps", "write_bps"),
            ("ReadIOps", "read_iops"),
            ("WriteIOps", "write_iops"),
        ] {
            items(&self.take(&format!("/HostConfig/BlkioDevice{name}"))).for_each(|it| {
                self.push(
                    &format!("device_{field}"),
                    format!("{}:{}", text(&it["Path"]), it["Rate"]),
                )
            });
        }
        for it in items(&self.take("/HostConfig/Devices")) {
            let part = |name: &str, default: &'static str| {
                Some(text(&it[name])).filter(|it| !it.is_empty()).unwrap_or(default)
            };
            let target = Some(part("PathInContainer", ""))
                .filter(|it| !it.is_empty())
                .unwrap_or(part("PathOnHost", ""));
            self.push(
                "device",
                format!("{}:{target}:{}", part("PathOnHost", ""), part("CgroupPermissions", "rwm")),
            );
            self.is_local = true;
        }
        if items(&self.left["HostConfig"]["DeviceRequests"]).all(|request| {
            ["cdi", "nvidia"].contains(&text(&request["Driver"]))
                || items(&request["Capabilities"]).flat_map(items).any(|it| it == "gpu")
        }) {
            for it in items(&self.take("/HostConfig/DeviceRequests")) {
                let (ids, count) = (
                    words(&it["DeviceIDs"]),
                    it["Count"].as_u64().map_or("all".to_owned(), |it| it.to_string()),
                );
                self.set(
                    "gpus",
                    if ids.is_empty() { count } else { format!("\"device={}\"", ids.join(",")) }
                        .into(),
                );
            }
        }
        if self.fields.contains_key("gpus") && self.left["HostConfig"]["Runtime"] == "nvidia" {
            self.take("/HostConfig/Runtime");
        }
    }

    fn mounts(
        &mut self,
        access: ApiAccess,
    ) -> Result<(Vec<MountSpec>, Vec<ProvidedMount>), String> {
        let mut all = words(&self.take("/HostConfig/Binds"))
            .iter()
            .map(|it| mounts::volume(it))
            .collect::<Result<Vec<_>, _>>()?;
        for (target, options) in entries(&self.take("/HostConfig/Tmpfs")) {
            all.push(mounts::tmpfs(&format!("{target}:{}", text(options)))?);
        }
        for mount in items(&self.take("/HostConfig/Mounts")) {
            all.push(long_mount(mount)?);
        }
        for mount in std::mem::take(&mut self.inherited.mounts) {
            if all.iter().all(|it| normalize_path(it.target()) != normalize_path(mount.target())) {
                all.push(mount);
            }
        }
        for (target, _) in entries(&self.take("/Volumes")) {
            if all.iter().all(|it| normalize_path(it.target()) != normalize_path(target)) {
                all.push(mounts::volume(target)?);
            }
        }
        for mount in &mut all {
            let MountSpec::Volume { name, target, read_only, .. } = mount.clone() else { continue };
            let Some(options) = self.inherited.volume_options.get(&name) else { continue };
            *mount = volume_options::mount(options, &target, read_only)?;
            self.is_local |= !matches!(mount, MountSpec::Share { .. });
            self.tmpfs_volumes
                .extend(matches!(mount, MountSpec::Tmpfs { .. }).then_some((target, name)));
        }
        let is_socket = |it: &mut MountSpec| matches!(it, MountSpec::Bind { source, .. } if ApiAccess::is_socket(source));
        let provided = all
            .extract_if(.., is_socket)
            .map(|it| ProvidedMount {
                target: it.target().to_owned(),
                read_only: true,
                source: Provided::DockerApi(access),
            })
            .collect();
        self.is_local |= all.iter().any(|it| matches!(it, MountSpec::Bind { .. }));
        Ok((all, provided))
    }
}

fn long_mount(mount: &Value) -> Result<MountSpec, String> {
    let known = [
        "Type",
        "Source",
        "Target",
        "ReadOnly",
        "Consistency",
        "BindOptions.Propagation",
        "BindOptions.CreateMountpoint",
        "VolumeOptions.NoCopy",
        "TmpfsOptions.SizeBytes",
        "TmpfsOptions.Mode",
        "TmpfsOptions.Options",
    ];
    if let Some(field) = set_fields(mount).into_iter().find(|it| {
        !known.contains(&it.as_str())
            && !it.starts_with("VolumeOptions.Labels.")
            && !it.starts_with("VolumeOptions.DriverConfig.")
    }) {
        return Err(format!(
            "the mount option {field} is not supported; remove it, and mount a whole volume or directory"
        ));
    }
    let (source, target, read_only) = (
        text(&mount["Source"]),
        mounts::target(text(&mount["Target"]))?,
        mount["ReadOnly"] == true,
    );
    let mut options = MountOptions {
        no_copy: mount["VolumeOptions"]["NoCopy"] == true,
        ..MountOptions::default()
    };
    let driver = &mount["VolumeOptions"]["DriverConfig"];
    match text(&mount["Type"]) {
        _ if !["", "local"].contains(&text(&driver["Name"])) => {
            Err("only the local volume driver is supported".to_owned())
        }
        "volume" | "" if !is_unset(&driver["Options"]) => {
            match volume_options::mount(&texts(&driver["Options"]), &target, read_only)? {
                MountSpec::Tmpfs { .. } => {
                    Err("create a tmpfs volume with `docker volume create`".to_owned())
                }
                other => Ok(other),
            }
        }
        "volume" | "" => {
            Ok(MountSpec::Volume { name: source.to_owned(), target, read_only, options })
        }
        "bind" => {
            options.must_exist = mount["BindOptions"]["CreateMountpoint"] != true;
            options.propagate = mount["BindOptions"]["Propagation"]
                .as_str()
                .filter(|it| !it.is_empty())
                .map_or(Ok(false), mounts::propagation)?;
            Ok(MountSpec::Bind { source: normalize_path(source), target, read_only, options })
        }
        "tmpfs" => {
            for option in items(&mount["TmpfsOptions"]["Options"]) {
                options.no_exec = match text(&option[0]) {
                    flag @ ("exec" | "noexec") => flag == "noexec",
                    other => return Err(format!("the tmpfs option {other} is not supported")),
                };
            }
            let number = |name: &str| mount["TmpfsOptions"][name].as_u64().filter(|it| *it > 0);
            Ok(MountSpec::Tmpfs {
                target,
                bytes: number("SizeBytes"),
                mode: number("Mode").and_then(|it| it.try_into().ok()),
                options,
            })
        }
        other => Err(format!("the mount type {other} is not supported; use bind, volume or tmpfs")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn translated(host: Value) -> Result<(JobSpec, Translation), TranslateError> {
        let mut it =
            Translation::new(&json!({ "Image": "app", "Cmd": "date", "HostConfig": host }));
        it.set("name", "a".into());
        it.finish(Some("abc"), |_| Ok(())).map(|spec| (spec, it))
    }

    #[test]
    fn each_field_is_applied_refused_or_warned_of() {
        let (spec, it) = translated(json!({
            "Memory": 1 << 26,
            "CpuShares": 2,
            "MemorySwappiness": -1,
            "Binds": ["/var/run/docker.sock:/s"],
        }))
        .expect("valid");
        let task = &spec.groups[0].tasks[0];
        assert_eq!(
            (task.limits.memory_bytes, it.warnings.len(), it.is_local),
            (Some(1 << 26), 0, false)
        );
        assert_eq!(task.run.container().and_then(|it| it.api_access()), Some(ApiAccess::Viewer));
        let refused = translated(json!({ "Runtime": "kata" })).expect_err("refused");
        assert_eq!(refused.complaint().code, NOT_IMPLEMENTED);
        let (spec, _) =
            translated(json!({ "PortBindings": { "80/tcp": [{ "HostPort": "8080" }] } }))
                .expect("valid");
        assert_eq!(spec.groups[0].constraints[0].to_string(), "node.id==abc");
    }
}
