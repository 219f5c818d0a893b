//! Translates one Compose service into a job, through the fields of `JobRequest`.

use std::collections::BTreeMap;

use gossip_core::health::{HealthSpec, HealthTest};
use gossip_core::spec::Program;
use serde_json::{Map, Value, json};

use super::canonical::{milliseconds, text};
use super::translate::{Condition, PROJECT_LABEL, SERVICE_LABEL, Site, StackJob};
use super::{Project, entries, invalid, items, mounts};
use crate::frameworks::health_check::HealthCheck;
use crate::job::{JobRequest, Outside};
use crate::types::Complaint;

/// Keys whose value is that of a `JobRequest` field. Where two share a field, the later wins.
const SAME: [(&str, &str); 33] = [
    ("command", "command"),
    ("working_dir", "workdir"),
    ("user", "user"),
    ("hostname", "hostname"),
    ("init", "init"),
    ("read_only", "read_only"),
    ("privileged", "privileged"),
    ("cap_add", "cap_add"),
    ("cap_drop", "cap_drop"),
    ("group_add", "group_add"),
    ("security_opt", "security_opt"),
    ("sysctls", "sysctl"),
    ("shm_size", "shm_size"),
    ("tmpfs", "tmpfs"),
    ("dns", "dns"),
    ("dns_search", "dns_search"),
    ("dns_opt", "dns_option"),
    ("extra_hosts", "add_host"),
    ("pid", "pid"),
    ("uts", "uts"),
    ("userns_mode", "userns"),
    ("stop_signal", "stop_signal"),
    ("oom_score_adj", "oom_score_adj"),
    ("cpuset", "cpuset_cpus"),
    ("cpus", "cpus"),
    ("mem_limit", "memory"),
    ("mem_reservation", "memory_reservation"),
    ("pids_limit", "pids_limit"),
    ("deploy.resources.limits.cpus", "cpus"),
    ("deploy.resources.limits.memory", "memory"),
    ("deploy.resources.limits.pids", "pids_limit"),
    ("deploy.resources.reservations.cpus", "reserve_cpu"),
    ("deploy.resources.reservations.memory", "reserve_memory"),
];

/// The first parts of keys that the specification has. Those that are left over get a warning.
const KNOWN: &str = "annotations attach blkio_config build cgroup cgroup_parent cpu_count \
    cpu_percent cpu_period \
    cpu_quota cpu_rt_period cpu_rt_runtime cpu_shares credential_spec deploy develop \
    device_cgroup_rules domainname \
    driver driver_opts enable_ipv4 enable_ipv6 external_links healthcheck ipam ipc isolation \
    label_file logging \
    mac_address mem_swappiness memswap_limit models networks oom_kill_disable post_start \
    pre_stop provider \
    pull_policy pull_refresh_after runtime stdin_open storage_opt template_driver tty \
    use_api_socket";

/// The keys of a service or resource that are still to be translated, and the fields made so far.
pub(super) struct Keys<'a> {
    pub(super) project: &'a Project,
    path: String,
    left: Value,
    fields: Map<String, Value>,
    /// The key that each field came from.
    origins: BTreeMap<String, String>,
    warnings: Vec<String>,
}

impl<'a> Keys<'a> {
    pub(super) fn new(project: &'a Project, path: String, value: &Value) -> Self {
        Self {
            project,
            path,
            left: value.clone(),
            fields: Map::new(),
            origins: BTreeMap::new(),
            warnings: Vec::new(),
        }
    }

    /// Removes a value if it is acceptable; null otherwise.
    pub(super) fn take_if(&mut self, key: &str, is_acceptable: impl Fn(&Value) -> bool) -> Value {
        let value = self.left.pointer_mut(&format!("/{}", key.replace('.', "/")));
        value.filter(|it| is_acceptable(it)).map(Value::take).unwrap_or_default()
    }

    pub(super) fn take(&mut self, key: &str) -> Value {
        self.take_if(key, |_| true)
    }

    pub(super) fn text(&mut self, key: &str) -> Option<String> {
        text(&self.take_if(key, |it| text(it).is_ok())).ok().filter(|it| !it.is_empty())
    }

    /// The entries of a mapping that have a value.
    pub(super) fn texts(&mut self, key: &str) -> BTreeMap<String, String> {
        entries(&self.take(key))
            .filter_map(|(name, it)| Some((name.clone(), it.as_str()?.to_owned())))
            .collect()
    }

    pub(super) fn set(&mut self, key: &str, field: &str, value: Value) {
        if !value.is_null() && value != "" {
            self.fields.insert(field.to_owned(), value);
            self.origins.insert(field.to_owned(), key.to_owned());
        }
    }

    pub(super) fn push(&mut self, key: &str, field: &str, item: String) {
        let mut all = match self.fields.remove(field) {
            Some(Value::Array(all)) => all,
            other => Vec::from_iter(other),
        };
        all.push(item.into());
        self.set(key, field, all.into());
    }

    fn copy(&mut self, key: &str, field: &str) {
        let value = self.take(key);
        self.set(key, field, value);
    }

    fn copy_duration(&mut self, key: &str, field: &str) {
        let value = milliseconds(&self.take(key)).map(|it| format!("{it}ms"));
        self.set(key, field, json!(value));
    }

    fn locate(&self, key: &str, message: &str) -> String {
        self.project.document.locate(format!("{}.{key}", self.path).trim_end_matches('.'), message)
    }

    pub(super) fn warn(&mut self, key: &str, message: &str) {
        self.warnings.push(self.locate(key, message));
    }

    pub(super) fn fail(&self, key: &str, message: &str) -> Complaint {
        invalid(self.locate(key, message))
    }

    /// Warns of the keys of a list item that are not among `known`.
    pub(super) fn warn_of_others(&mut self, key: &str, item: &Value, known: &str) {
        let is_known = |name: &str| known.split(' ').any(|it| it == name) || name.starts_with("x-");
        for (name, _) in entries(item).filter(|(name, _)| !is_known(name)) {
            self.warn(&format!("{key}.{name}"), "this key is not supported, and has no effect");
        }
    }

    /// Reports what was not translated. Returns all warnings.
    pub(super) fn finish(mut self) -> Result<Vec<String>, Complaint> {
        let left = self.left.take();
        let mut pending: Vec<_> = entries(&left).map(|(key, it)| (key.clone(), it)).collect();
        while let Some((key, value)) = pending.pop() {
            let first = key.split('.').next().unwrap_or_default();
            match value {
                _ if value.is_null() || key.split('.').any(|it| it.starts_with("x-")) => {}
                _ if !KNOWN.split_whitespace().any(|it| it == first) => {
                    return Err(self.fail(&key, "unknown key, or a value of the wrong type"));
                }
                Value::Object(inner) => {
                    pending.extend(inner.iter().map(|(name, it)| (format!("{key}.{name}"), it)))
                }
                _ => self.warn(&key, "this key or value is not supported, and has no effect"),
            }
        }
        Ok(self.warnings)
    }
}

pub(super) fn job(
    keys: &mut Keys<'_>,
    service: &str,
    site: &Site<'_>,
) -> Result<StackJob, Complaint> {
    let (project, mut extension) = (keys.project, keys.take("x-starling"));
    let (name, is_process) = (project.job_name(service), extension["exec"] == true);
    let docker_access =
        extension.as_object_mut().and_then(|it| it.remove("docker-socket")).unwrap_or_default();
    let is_constrained = items(&keys.left["deploy"]["placement"]["constraints"]).next().is_some()
        || extension.get("constraint").is_some();
    // An empty search domain switches the node's domains off, which `.` does for the runtime.
    let domains = keys.left.get_mut("dns_search").and_then(Value::as_array_mut);
    domains.into_iter().flatten().filter(|it| **it == "").for_each(|it| *it = json!("."));
    SAME.iter().for_each(|(key, field)| keys.copy(key, field));
    let image = keys.text("image").unwrap_or_else(|| project.built_image(service));
    let policy = keys.take_if("pull_policy", |it| {
        ["always", "never", "missing", "build"].iter().any(|known| it == known)
    });
    let mut build = keys.left.get("build").is_some().then(|| project.build(keys, &image));
    let platform = keys.text("platform");
    build
        .iter_mut()
        .for_each(|it| (it.always, it.platform) = (policy == "build", platform.clone()));
    let replicas = lifecycle(keys, extension.get("cron").is_some())?;
    let mut is_pinned = false;
    if !is_process {
        keys.set("image", "image", json!(image));
        keys.set("platform", "platform", json!(platform));
        keys.set(
            "pull_policy",
            "pull",
            if build.is_some() || policy == "build" { Value::Null } else { policy },
        );
        is_pinned = network(keys, service, replicas)?;
    }
    process(keys, service);
    let (entrypoint, health) = (keys.take("entrypoint"), health(keys)?);
    let mounts = mounts::of(keys, service, site, &docker_access)?;
    // Constraints choose among nodes that all have a host path, but only one has the caller's files.
    let is_bound = mounts.local.iter().any(|it| it.how == mounts::LocalUse::Bound);
    is_pinned = (is_bound || ((is_pinned || mounts.is_pinned) && !is_constrained))
        && keys.fields.get("global").is_none();
    keys.set("", "name", json!(name));
    keys.set("", "namespace", json!(site.namespace));
    entries(&extension).for_each(|(field, value)| {
        keys.set(&format!("x-starling.{field}"), &field.replace('-', "_"), value.clone())
    });

    if let Some(node) = mounts.home.as_deref().or(is_pinned.then_some(site.node)) {
        keys.push("volumes", "constraint", format!("node.id=={node}"));
    }

    let request = JobRequest::from_fields(&keys.fields).map_err(|error| {
        keys.fail(keys.origins.get(&error.field).map_or("", String::as_str), &error.reason)
    })?;
    if let Some(field) = request.client_only_field() {
        return Err(keys.fail("x-starling", &format!("{field} is not supported here")));
    }
    let of_service = |it: Complaint| keys.fail("", &it.one_line());
    let mut spec = request.spec(&Outside::NONE, |_| Ok(())).map_err(of_service)?;

    for task in spec.tasks_mut().take(1) {
        task.health = task.health.take().or(health.clone());
        let words = entrypoint.as_array().map(|all| {
            all.iter()
                .filter_map(Value::as_str)
                .skip_while(|it| it.is_empty())
                .map(str::to_owned)
                .collect::<Vec<_>>()
        });
        match &mut task.run {
            Program::Container(it) => {
                (it.entrypoint, it.provided) = (words, mounts.provided.clone());
                it.mounts.extend(mounts.mounts.iter().cloned());
            }
            Program::Process { argv, .. } => _ = argv.splice(..0, words.unwrap_or_default()),
        }
    }
    (site.check)(&spec).map_err(of_service)?;
    Ok(StackJob {
        service: service.to_owned(),
        spec,
        dependencies: dependencies(keys)?,
        build,
        local: mounts.local,
        is_pinned,
    })
}

/// Returns its number of replicas. Without `deploy` or `restart`, a container
/// runs once, as under Docker.
fn lifecycle(keys: &mut Keys<'_>, is_scheduled: bool) -> Result<u64, Complaint> {
    let is_stack = ["replicas", "mode", "placement", "update_config", "restart_policy"]
        .iter()
        .any(|it| keys.left["deploy"].get(it).is_some());
    let replicas = ["scale", "deploy.replicas"].map(|it| keys.take_if(it, Value::is_u64).as_u64());
    let replicas = replicas[0].or(replicas[1]).unwrap_or(1);
    let mode = keys.take_if("deploy.mode", |it| {
        ["global", "replicated", "replicated-job"].iter().any(|known| it == known)
    });
    let attempts = keys.take("deploy.restart_policy.max_attempts").as_u64().unwrap_or(0);
    let given = keys.text("restart").map(|it| if it == "false" { "no".to_owned() } else { it });
    let restart = match (keys.text("deploy.restart_policy.condition").as_deref(), given) {
        (Some("none"), _) => "no".to_owned(),
        (Some("on-failure"), _) => format!("on-failure:{attempts}"),
        (Some("any"), _) => "always".to_owned(),
        (Some(_), _) => {
            return Err(keys.fail("deploy.restart_policy.condition", "use none, on-failure or any"));
        }
        (None, Some(given)) => given,
        (None, None) => {
            if is_stack && mode != "replicated-job" && !is_scheduled { "always" } else { "no" }
                .to_owned()
        }
    };
    let is_service = ["always", "unless-stopped"].contains(&restart.as_str())
        || mode == "global"
        || replicas == 0;
    if attempts > 0 && is_service {
        keys.warn("deploy.restart_policy.max_attempts", "a service is restarted without a limit");
    }
    match () {
        () if mode == "global" => keys.set("deploy.mode", "global", json!(true)),
        () if is_service && replicas != 1 => {
            keys.set("deploy.replicas", "replicas", json!(replicas))
        }
        () if replicas > 1 => keys.set("deploy.replicas", "array", json!(replicas)),
        () => {}
    }
    keys.set("restart", "restart", json!(if is_service { "always" } else { &restart }));
    if replicas == 1 && mode != "global" {
        keys.copy("stdin_open", "interactive");
        keys.copy("tty", "tty");
    }
    for constraint in
        items(&keys.take("deploy.placement.constraints")).filter_map(|it| text(it).ok())
    {
        if constraint.trim_start().starts_with("node.role") {
            keys.warn(
                "deploy.placement.constraints",
                "node.role has no effect: every node is manager and worker",
            );
        } else {
            keys.push("deploy.placement.constraints", "constraint", constraint);
        }
    }
    keys.copy("deploy.placement.max_replicas_per_node", "replicas_max_per_node");
    for preference in items(&keys.take("deploy.placement.preferences")) {
        keys.push(
            "deploy.placement.preferences",
            "placement_pref",
            format!("spread={}", preference["spread"].as_str().unwrap_or_default()),
        );
    }
    keys.copy("deploy.update_config.parallelism", "update_parallelism");
    keys.copy("deploy.update_config.order", "update_order");
    keys.copy_duration("deploy.update_config.monitor", "update_monitor");
    let action = keys.take_if("deploy.update_config.failure_action", |it| it != "continue");
    keys.set("deploy.update_config.failure_action", "update_failure_action", action);
    keys.take_if("deploy.endpoint_mode", |it| it == "vip");
    Ok(replicas)
}

/// Whether it must run on the node of the request for its ports to answer there.
fn network(keys: &mut Keys<'_>, service: &str, replicas: u64) -> Result<bool, Complaint> {
    let project = keys.project;
    let mode = keys.text("network_mode").filter(|it| it != "bridge" && it != "default");
    if mode.is_some() && entries(&keys.left["networks"]).next().is_some() {
        return Err(keys.fail("networks", "a service has either networks or a network_mode"));
    }
    let (container_name, ports) = (keys.text("container_name"), keys.take("ports"));
    keys.take("expose");
    keys.take("links");
    if let Some(mode) = mode {
        let shared =
            mode.strip_prefix("service:").map(|it| format!("container:{}", project.job_name(it)));
        if items(&ports).next().is_some() {
            keys.warn("ports", "ports have no effect with this network_mode");
        }
        keys.set("network_mode", "network", json!(shared.as_ref().unwrap_or(&mode)));
        return Ok(mode == "host");
    }
    let links = project
        .services()
        .flat_map(|(_, it)| items(&it["links"]))
        .filter_map(|it| it.as_str()?.split_once(':'));
    let linked = links.filter(|it| it.0 == service).map(|it| it.1.to_owned());
    linked
        .chain(container_name)
        .chain([service.to_owned()])
        .for_each(|it| keys.push("container_name", "network_alias", it));
    for (name, settings) in entries(&keys.take("networks")) {
        keys.push("networks", "network", project.resource_name("networks", name).to_owned());
        items(&settings["aliases"])
            .filter_map(|it| text(it).ok())
            .for_each(|it| keys.push("networks", "network_alias", it));
        keys.warn_of_others(&format!("networks.{name}"), settings, "aliases");
    }
    let is_single = replicas == 1 && keys.fields.get("global").is_none();
    keys.set("", "publish_not_ready", json!(is_single));
    let mut is_pinned = false;
    for port in items(&ports) {
        keys.warn_of_others(
            "ports",
            port,
            "mode target published protocol host_ip name app_protocol",
        );
        let (target, protocol) = (&port["target"], port["protocol"].as_str().unwrap_or_default());
        let address = port["host_ip"].as_str().filter(|it| !["", "0.0.0.0", "::"].contains(it));
        let range = port["published"].as_str().filter(|it| !["", "0"].contains(it));
        let published = range.map(|it| it.split('-').next().unwrap_or(it));
        let value = match (address, published) {
            (None, Some(published)) if port["mode"] != "host" => {
                format!("published={published},target={target},protocol={protocol}")
            }
            (address, published) => {
                is_pinned |= is_single;
                let address = address.map_or(String::new(), |it| {
                    if it.contains(':') { format!("[{it}]:") } else { format!("{it}:") }
                });
                format!("{address}{}:{target}/{protocol}", published.unwrap_or("0"))
            }
        };
        keys.push("ports", "publish", value);
    }
    Ok(is_pinned)
}

fn process(keys: &mut Keys<'_>, service: &str) {
    let env = keys.texts("environment");
    keys.set("environment", "env", json!(env));
    let mut labels = keys.texts("deploy.labels");
    labels.extend(keys.texts("labels"));
    labels.extend(
        [(PROJECT_LABEL, keys.project.name.as_str()), (SERVICE_LABEL, service)]
            .map(|(name, it)| (name.to_owned(), it.to_owned())),
    );
    keys.set("labels", "label", json!(labels));
    keys.copy_duration("stop_grace_period", "stop_timeout");
    keys.take("profiles");
    if keys.fields.contains_key("memory") {
        keys.copy("memswap_limit", "memory_swap");
    }
    let ipc = keys.take_if("ipc", |it| it == "host" || it == "private");
    keys.set("ipc", "ipc", ipc);
    for (name, limit) in entries(&keys.take("ulimits")) {
        let (soft, hard) = (limit.get("soft").unwrap_or(limit), limit.get("hard").unwrap_or(limit));
        keys.push("ulimits", "ulimit", format!("{name}={soft}:{hard}"));
    }
    for device in items(&keys.take("devices")) {
        let part = |key: &str| device[key].as_str();
        let (source, access) =
            (part("source").unwrap_or_default(), part("permissions").unwrap_or("rwm"));
        keys.push(
            "devices",
            "device",
            format!("{source}:{}:{access}", part("target").unwrap_or(source)),
        );
    }
    let is_gpu = |it: &Value| items(it).all(|it| items(&it["capabilities"]).any(|it| it == "gpu"));
    let (gpus, reserved) =
        (keys.take("gpus"), keys.take_if("deploy.resources.reservations.devices", is_gpu));
    for request in items(&gpus).chain(items(&reserved)) {
        let ids: Vec<_> = items(&request["device_ids"]).filter_map(|it| text(it).ok()).collect();
        let count =
            text(&request["count"]).ok().filter(|it| it != "-1").unwrap_or("all".to_owned());
        keys.set(
            "gpus",
            "gpus",
            json!(if ids.is_empty() { count } else { format!("\"device={}\"", ids.join(",")) }),
        );
    }
    if keys.left["logging"].get("driver").is_none_or(|it| it == "json-file" || it == "local") {
        keys.take("logging.driver");
        for option in ["max-size", "max-file"] {
            let value = keys.text(&format!("logging.options.{option}"));
            value
                .into_iter()
                .for_each(|it| keys.push("logging", "log_opt", format!("{option}={it}")));
        }
    }
}

/// As under Docker, a container that fails its check is marked and not restarted.
fn health(keys: &mut Keys<'_>) -> Result<Option<HealthSpec>, Complaint> {
    let words: Vec<_> = items(&keys.take("healthcheck.test"))
        .filter_map(Value::as_str)
        .map(str::to_owned)
        .collect();
    let test = match (keys.take("healthcheck.disable") == true, HealthTest::of_docker(&words)) {
        (true, _) => Some(HealthTest::None),
        (false, None) if !words.is_empty() => {
            return Err(keys.fail("healthcheck.test", "it starts with CMD, CMD-SHELL or NONE"));
        }
        (false, test) => test,
    };
    let mut time =
        |key: &str| milliseconds(&keys.take(&format!("healthcheck.{key}"))).filter(|it| *it > 0);
    let check = HealthCheck::new(test)
        .interval(time("interval"))
        .timeout(time("timeout"))
        .start_period(time("start_period"));
    let spec = check
        .failures(keys.take("healthcheck.retries").as_u64().filter(|count| *count > 0))
        .restarts(false)
        .build();
    Ok((keys.fields.contains_key("image") || spec.test.is_some()).then_some(spec))
}

fn dependencies(keys: &mut Keys<'_>) -> Result<BTreeMap<String, Condition>, Complaint> {
    let mut all = BTreeMap::new();
    for (other, how) in entries(&keys.take("depends_on")) {
        let condition = match how["condition"].as_str() {
            Some("service_started") => Condition::Started,
            Some("service_healthy") => Condition::Healthy,
            Some("service_completed_successfully") => Condition::Completed,
            _ => return Err(keys.fail(&format!("depends_on.{other}"), "unknown condition")),
        };
        keys.warn_of_others(&format!("depends_on.{other}"), how, "condition required restart");
        // `links` and `network_mode` imply this key, and then no file has it.
        let key = format!("depends_on.{other}.restart");
        if how["restart"] == true
            && keys.project.document.lines.contains_key(&format!("{}.{key}", keys.path))
        {
            keys.warn(&key, "a service is not restarted when its dependency is replaced");
        }
        all.extend(
            keys.project.services().any(|it| it.0 == other).then(|| (other.clone(), condition)),
        );
    }
    Ok(all)
}
