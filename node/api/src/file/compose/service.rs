//! Translates one Compose service into a job, through the fields of `JobRequest`.

mod devices;

use std::collections::BTreeMap;

use gossip_core::container::{ContainerSpec, Pull};
use gossip_core::health::{HealthSpec, HealthTest};
use gossip_core::spec::{
    FAILOVER_LABEL, JobKind, JobSpec, OnLoss, PROJECT_LABEL, Program, SERVICE_LABEL,
};
use serde_json::{Value, json};

use super::canonical::{milliseconds, text};
use super::keys::Keys;
use super::mounts::Mounts;
use super::placement::{self, Spread, Tie};
use super::{Site, StackJob, entries, hooks, items, networks, objects, protection};
use crate::file::project::{Condition, DEPENDS_ON_LABEL, ProjectJob, inherited_volumes};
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

pub(super) fn job(
    keys: &mut Keys<'_>,
    service: &str,
    site: &Site<'_>,
) -> Result<StackJob, Complaint> {
    let (deployed, endpoints) =
        (ProjectJob::current(site.deployed, service), networks::endpoints(keys));
    // A job that is deployed already must not change, or it would run again.
    let forbids_retries = keys.left["deploy"]["restart_policy"]["condition"] == "none"
        && deployed.is_none_or(|old| old.spec.runs_once());
    let may_rerun =
        (keys.left["deploy"]["mode"] == "replicated-job" || site.copies > 1) && !forbids_retries;
    let asks_to_heal = ["replicas", "placement"]
        .iter()
        .any(|key| !keys.left["deploy"][key].is_null() || !keys.left["x-starling"][key].is_null())
        || !keys.left["scale"].is_null();
    let (project, mut extension) = (keys.project, keys.take("x-starling"));
    let (name, is_process) = (project.job_name(service), extension["exec"] == true);
    let docker_access =
        extension.as_object_mut().and_then(|it| it.remove("docker-socket")).unwrap_or_default();
    // An empty search domain switches the node's domains off, which `.` does for the runtime.
    let domains = keys.left.get_mut("dns_search").and_then(Value::as_array_mut);
    domains.into_iter().flatten().filter(|it| **it == "").for_each(|it| *it = json!("."));
    SAME.iter().for_each(|(key, field)| keys.copy(key, field));
    let image = keys.text("image").unwrap_or_else(|| project.built_image(service));
    let policy = keys.take_if("pull_policy", |it| {
        ["always", "never", "missing", "build"].iter().any(|known| it == known)
    });
    let is_periodic = |policy: &str| {
        ["daily", "weekly", "refresh"].contains(&policy) || policy.starts_with("every_")
    };
    let refreshes =
        !keys.take_if("pull_policy", |it| it.as_str().is_some_and(is_periodic)).is_null();
    keys.take_if("pull_refresh_after", |_| refreshes);
    let mut build = keys.left.get("build").is_some().then(|| project.build(keys, &image));
    let platform = keys.text("platform");
    build
        .iter_mut()
        .for_each(|it| (it.always, it.platform) = (policy == "build", platform.clone()));
    let replicas = lifecycle(keys, extension.get("cron").is_some())?;
    let mut tie = Tie::None;
    if !is_process {
        keys.set("image", "image", json!(image));
        keys.set("platform", "platform", json!(platform));
        keys.set(
            "pull_policy",
            "pull",
            if build.is_some() || policy == "build" { Value::Null } else { policy },
        );
        tie = networks::translate(keys, (site, service), replicas)?;
    }
    process(keys, service);
    devices::translate(keys)?;
    let (entrypoint, health) = (keys.take("entrypoint"), health(keys)?);
    protection::limits(keys)?;
    protection::check_service(keys)?;
    protection::unsupported::check_service(keys)?;
    let hooks = hooks::translate(keys)?;
    objects::translate(keys, site, deployed);
    let shares = keys.take_if("cpu_shares", Value::is_u64).as_u64();
    keys.set("", "name", json!(name));
    keys.set("", "namespace", json!(site.namespace));
    entries(&extension).for_each(|(field, value)| {
        keys.set(&format!("x-starling.{field}"), &field.replace('-', "_"), value.clone())
    });

    let spread = Spread::of(&keys.fields);
    let mut mounts = Mounts::of(keys, (site, deployed), &docker_access, asks_to_heal)?;
    let is_pinned = mounts.settle(site, spread, tie.max(Tie::of(&keys.fields)));
    let request = JobRequest::from_fields(&keys.fields).map_err(|error| {
        keys.fail(keys.origins.get(&error.field).map_or("", String::as_str), &error.reason)
    })?;
    if let Some(field) = request.client_only_field() {
        return Err(keys.fail("x-starling", &format!("{field} is not supported here")));
    }
    let of_service = |it: Complaint| keys.fail("", &it.one_line());
    let resources = request.resources.clone();
    let mut spec = request.spec(&Outside::NONE, |_| Ok(())).map_err(of_service)?;

    for task in spec.tasks_mut().take(1) {
        task.health = task.health.take().or(health.clone());
        task.hooks.clone_from(&hooks);
        if let Some(image) = task.run.image_mut().filter(|_| refreshes && build.is_none()) {
            image.pull = Pull::Newer;
        }
        let words = entrypoint.as_array().map(|all| {
            all.iter()
                .filter_map(Value::as_str)
                .skip_while(|it| it.is_empty())
                .map(str::to_owned)
                .collect::<Vec<_>>()
        });
        match &mut task.run {
            Program::Container(it) => {
                it.entrypoint = words;
                mounts.add_to(it, &crate::file::storage::volume_name(&project.name));
                networks::add_endpoints(keys, &endpoints, &mut it.networking)?;
                if let Some(old) = deployed.filter(|_| replicas == 1) {
                    inherit_volumes(&old.spec, it);
                }
            }
            Program::Process { argv, .. } => _ = argv.splice(..0, words.unwrap_or_default()),
        }
    }
    let mut job = StackJob {
        service: service.to_owned(),
        spec,
        dependencies: dependencies(keys)?,
        build,
        local: mounts.local,
        parts: mounts.parts,
        unreplicated: mounts.unreplicated,
        is_pinned,
    };
    job.spec.tasks_mut().for_each(|task| resources.claim_as_docker(shares, task));
    placement::place(&mut job, spread, site);
    job.spec.heals |= asks_to_heal && job.spec.kind == JobKind::Service && spread == Spread::No;
    job.spec
        .labels
        .extend((site.copies > 1).then(|| (FAILOVER_LABEL.to_owned(), "true".to_owned())));
    if !may_rerun
        && !["on_loss", "rerun", "reschedule", "heal"]
            .iter()
            .any(|field| keys.fields.contains_key(*field))
    {
        run_once(&mut job.spec);
    }
    let order: Vec<_> = job
        .dependencies
        .iter()
        .map(|(other, condition)| format!("{other}:{}:false", condition.as_compose()))
        .collect();
    job.spec
        .labels
        .extend((!order.is_empty()).then(|| (DEPENDS_ON_LABEL.to_owned(), order.join(","))));
    (site.check)(&job.spec).map(|()| job).map_err(|complaint| keys.fail("", &complaint.one_line()))
}

/// As under Docker, a container without a restart policy does not start again after a power cut.
fn run_once(spec: &mut JobSpec) {
    if spec.kind == JobKind::Batch
        && spec.schedule.is_none()
        && spec.tasks_mut().all(|task| task.restart.is_none())
    {
        (spec.on_loss, spec.reruns) = (OnLoss::Wait, Some(0));
    }
}

/// Gives a container the anonymous volumes that its predecessor mounts by name.
pub fn inherit_volumes(old: &JobSpec, new: &mut ContainerSpec) {
    for volume in inherited_volumes(old) {
        new.mounts.retain(|mount| !(mount.is_anonymous() && mount.target() == volume.target()));
        if !new.has_mount_at(volume.target()) {
            new.mounts.push(volume.clone());
        }
    }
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
    if mode == "global" && keys.left["deploy"]["restart_policy"]["condition"] == "none" {
        let why = "a global service is always restarted; use `mode: replicated-job`, or keep the command running";
        return Err(keys.fail("deploy.restart_policy.condition", why));
    }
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
    if !keys.take_if("deploy.endpoint_mode", |mode| mode == "dnsrr").is_null() {
        keys.warn(
            "deploy.endpoint_mode",
            "dnsrr has no effect; resolve tasks.SERVICE for the replicas' addresses",
        );
    }
    Ok(replicas)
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
    if keys.left["logging"]["driver"] == "none" {
        keys.copy("logging.driver", "log_driver");
    } else if keys.left["logging"].get("driver").is_none_or(|it| it == "json-file" || it == "local")
    {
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
        .start_period(time("start_period"))
        .start_interval(time("start_interval"));
    let spec = check
        .failures(keys.take("healthcheck.retries").as_u64().filter(|count| *count > 0))
        .restarts(false)
        .build();
    Ok((keys.fields.contains_key("image") || spec.test.is_some()).then_some(spec))
}

fn dependencies(keys: &mut Keys<'_>) -> Result<BTreeMap<String, Condition>, Complaint> {
    let mut all = BTreeMap::new();
    for (other, how) in entries(&keys.take("depends_on")) {
        let condition = how["condition"].as_str().and_then(Condition::of_compose);
        let condition = condition
            .ok_or_else(|| keys.fail(&format!("depends_on.{other}"), "unknown condition"))?;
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
