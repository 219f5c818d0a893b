//! Translates Marathon's app definitions into services.
//!
//! The definition is kept in a label of the service, so it is replicated and versioned with it.

mod constraints;
mod container;
pub mod groups;

use std::num::NonZeroU32;

use gossip_core::health::{HealthSpec, HealthTest};
use gossip_core::id::ContentHash;
use gossip_core::moment::WallTime;
use gossip_core::pool;
use gossip_core::resources::Resources;
use gossip_core::slot::Generation;
use gossip_core::spec::{COUNT_MAX, JobKind, JobSpec, MarathonTask, TaskSpec};
use serde_json::{Value, json};
pub use starling_core::view::TaskView as Replica;

use super::AgentInfo;
use super::json::{Bad, Field, without_nulls};
use super::mesos::resources::MIB;
use super::workload::Workload;
use crate::frameworks::health_check::HealthCheck;

pub const ID_LABEL: &str = "marathon.id";
pub(super) const DEFINITION_LABEL: &str = "marathon.app";
/// When the API stored this version, in milliseconds since 1970.
pub const TIME_LABEL: &str = "marathon.time";

const ID_BYTES_MAX: usize = 255;
const NAME_BYTES_MAX: usize = 63;
/// How long a new replica without a health check must run before an update goes on.
const MONITOR_MS: u64 = 500;

const SUPPORTED: [&str; 21] = [
    "id",
    "cmd",
    "args",
    "user",
    "env",
    "instances",
    "cpus",
    "mem",
    "disk",
    "gpus",
    "constraints",
    "container",
    "networks",
    "healthChecks",
    "dependencies",
    "upgradeStrategy",
    "labels",
    "portDefinitions",
    "ports",
    "fetch",
    "taskKillGracePeriodSeconds",
];

/// What Marathon reports about an app. Clients send it back with their changes.
const REPORTED: [&str; 11] = [
    "version",
    "versionInfo",
    "tasks",
    "tasksStaged",
    "tasksRunning",
    "tasksHealthy",
    "tasksUnhealthy",
    "deployments",
    "lastTaskFailure",
    "taskStats",
    "readinessCheckResults",
];

/// An app and its state.
#[derive(Clone, Debug)]
pub struct App {
    pub job: gossip_core::id::JobId,
    pub submitted: WallTime,
    /// Oldest first, and never empty.
    pub versions: Vec<(Generation, JobSpec)>,
    pub tasks: Vec<Replica>,
    /// Whether every replica runs the newest version and is healthy.
    pub is_settled: bool,
}

/// Resolves an id, which may be relative, against a group.
pub fn absolute_id(id: &str, group: &str) -> Result<String, Bad> {
    let base = if id.starts_with('/') { "" } else { group };
    let mut parts = Vec::new();
    for part in base.split('/').chain(id.split('/')) {
        let is_plain = part.bytes().all(|it| matches!(it, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.'));
        match part {
            "" | "." => {}
            ".." => _ = parts.pop(),
            _ if is_plain && !part.starts_with(['-', '.']) => parts.push(part),
            _ => {
                return Err(Bad::Invalid(
                    "id: use lowercase letters, digits, - and . between slashes".to_owned(),
                ));
            }
        }
    }
    let id = format!("/{}", parts.join("/"));
    if id.len() > ID_BYTES_MAX {
        return Err(Bad::Invalid(format!("id: it has more than {ID_BYTES_MAX} bytes")));
    }
    Ok(id)
}

pub fn parent(id: &str) -> &str {
    id.rsplit_once('/').map(|it| it.0).filter(|it| !it.is_empty()).unwrap_or("/")
}

/// The name of an app's service: `/shop/web` is `shop_web`.
pub fn job_name(id: &str) -> String {
    let name = id.trim_start_matches('/').replace('/', "_");
    if name.len() <= NAME_BYTES_MAX && !name.contains('.') {
        return name;
    }
    let short: String = name.replace('.', "-").chars().take(40).collect();
    format!("{short}-{}", ContentHash::of(id.as_bytes()).short())
}

/// A restarted replica is a new task.
pub fn task_id(app: &str, tender: u64, index: u32, restarts: u32) -> String {
    format!("{}.{tender:016x}-{index}-{restarts}", app.trim_start_matches('/').replace('/', "_"))
}

/// The definition that a service was made from, with its current number of replicas.
pub fn definition(spec: &JobSpec) -> Option<Value> {
    let mut fields: serde_json::Map<_, _> =
        serde_json::from_str(spec.labels.get(DEFINITION_LABEL)?).ok()?;
    fields.insert("instances".to_owned(), spec.groups.first()?.count.into());
    Some(fields.into())
}

/// Applies the fields of a partial update.
pub fn merged(mut old: Value, change: &Value) -> Value {
    let change = without_nulls(change);
    if let Some((old, change)) = old.as_object_mut().zip(change.as_object()) {
        let alternatives = [("cmd", "args"), ("ports", "portDefinitions"), ("uris", "fetch")];
        for (one, other) in alternatives.into_iter().flat_map(|(a, b)| [(a, b), (b, a)]) {
            if change.get(one).is_some_and(|it| !Field::root(it).is_empty()) {
                old.remove(other);
            }
        }
        old.extend(change.clone());
    }
    old
}

/// Whether a job file is an app definition.
pub fn is_app(document: &Value) -> bool {
    document["id"].is_string()
}

/// Drops what Marathon reports or has as a default, and rewrites deprecated fields.
fn normalized(definition: &Value) -> Result<Value, Bad> {
    let mut fields = without_nulls(definition).as_object().cloned().unwrap_or_default();
    let defaults = json!({
        "backoffSeconds": [1, 1.0], "backoffFactor": [1.15], "maxLaunchDelaySeconds": [300, 3600],
        "acceptedResourceRoles": [["*"]], "killSelection": ["YOUNGEST_FIRST"], "role": ["*"],
        "unreachableStrategy": [{ "inactiveAfterSeconds": 0, "expungeAfterSeconds": 0 }],
    });
    let is_default =
        |name: &str, value: &Value| defaults[name].as_array().is_some_and(|it| it.contains(value));
    fields.retain(|name, value| !REPORTED.contains(&name.as_str()) && !is_default(name, value));
    let uris = fields.remove("uris").unwrap_or_default();
    if fields.get("fetch").is_none_or(|it| Field::root(it).is_empty()) {
        let uris = Field::root(&uris).items().into_iter().map(|it| json!({ "uri": it.value }));
        fields.insert("fetch".to_owned(), uris.collect());
    }
    Field::root(&fields.clone().into()).allow(&SUPPORTED)?;
    fields.retain(|name, _| SUPPORTED.contains(&name.as_str()));
    Ok(fields.into())
}

/// `agents` resolves constraints on host names. Dependencies are left to `groups::order`.
pub fn service(definition: &Value, group: &str, agents: &[AgentInfo]) -> Result<JobSpec, Bad> {
    let mut stored = normalized(definition)?;
    let app = Field::root(&stored);
    let id = absolute_id(app.require("id")?.as_text()?, group)?;
    if id == "/" {
        return Err(app.get("id")?.invalid("an app needs a name"));
    }
    let count = app.integer("instances")?.unwrap_or(1);
    if count > COUNT_MAX {
        return Err(app.get("instances")?.invalid(format!("the limit is {COUNT_MAX}")));
    }
    let mut spec = JobSpec::of_task(job_name(&id), JobKind::Service, count, task(&app, &id)?);
    spec.groups.iter_mut().try_for_each(|group| constraints::apply(&app, group, agents))?;
    upgrade_strategy(&app, &mut spec, count)?;
    let dependencies = app.texts("dependencies")?;
    let dependencies: Vec<_> =
        dependencies.iter().map(|it| absolute_id(it, parent(&id))).collect::<Result<_, _>>()?;
    spec.after = dependencies.iter().map(|it| job_name(it)).collect();
    spec.labels = strings(&app.get("labels")?)?;
    spec.labels.remove(TIME_LABEL);
    (stored["id"], stored["dependencies"]) = (id.clone().into(), dependencies.into());
    stored.as_object_mut().map(|it| it.remove("instances"));
    spec.labels
        .extend([(ID_LABEL.to_owned(), id), (DEFINITION_LABEL.to_owned(), stored.to_string())]);
    spec.check().map_err(|bad| Bad::Invalid(bad.to_string()))?;
    Ok(spec)
}

fn strings(table: &Field<'_>) -> Result<std::collections::BTreeMap<String, String>, Bad> {
    table.get("")?;
    let names = table.value.as_object().into_iter().flat_map(|it| it.keys());
    names.map(|name| Ok((name.clone(), table.get(name)?.as_text()?.to_owned()))).collect()
}

fn task(app: &Field<'_>, id: &str) -> Result<TaskSpec, Bad> {
    let mut it = Workload::default();
    let (container, ports) = container::read(app)?;
    it.container = container;
    it.user = app.text("user")?.map(str::to_owned);
    it.env = strings(&app.get("env")?)?;
    it.env.insert("MARATHON_APP_ID".to_owned(), id.to_owned());
    let mut args = app.texts("args")?;
    match app.text("cmd")?.filter(|it| !it.is_empty()) {
        Some(_) if !args.is_empty() => {
            return Err(app.get("args")?.invalid("set either cmd or args"));
        }
        Some(line) => it.run_in_shell(line),
        None if it.container.is_some() => it.arguments = args,
        None if args.is_empty() => {
            return Err(app.get("cmd")?.invalid("an app needs cmd, args or a container"));
        }
        None => (it.program, it.arguments) = (Some(args.remove(0)), args),
    }
    for uri in app.list("fetch")? {
        it.download(&uri, uri.require("uri")?.as_text()?, uri.text("destPath")?)?;
    }
    let mut task = it.task(&app.get("container")?)?;
    task.resources = Resources {
        cpu_milli: app.amount("cpus", 1000)?.unwrap_or(1000),
        memory_bytes: app.amount("mem", MIB)?.unwrap_or(128 * MIB),
        gpus: app.integer("gpus")?.unwrap_or(0),
    };
    task.limits.memory_bytes = Some(task.resources.memory_bytes).filter(|it| *it > 0);
    let chosen = if task.ports().is_empty() { ports.len() as u64 } else { 0 };
    let amounts =
        [(pool::disk(0).0, app.amount("disk", MIB)?.unwrap_or(0)), (pool::ports().0, chosen)];
    task.amounts.extend(amounts.into_iter().filter(|it| it.1 > 0));
    if chosen > pool::ITEMS_MAX {
        return Err(app
            .get("portDefinitions")?
            .invalid(format!("the limit is {}", pool::ITEMS_MAX)));
    }
    task.stop_grace_ms = app.amount("taskKillGracePeriodSeconds", 1000)?.unwrap_or(3000);
    let mut marathon = MarathonTask { ports, checked_port: None };
    task.health = health_check(app, &task, &mut marathon)?;
    task.marathon = Some(Box::new(marathon));
    Ok(task)
}

fn health_check(
    app: &Field<'_>,
    task: &TaskSpec,
    own: &mut MarathonTask,
) -> Result<Option<HealthSpec>, Bad> {
    let check = match app.list("healthChecks")?.as_slice() {
        [] => {
            return Ok(task.run.image().map(|_| HealthCheck::disabled()));
        }
        [only] => only.clone(),
        [_, second, ..] => return Err(second.invalid("an app has at most one health check")),
    };
    check.allow(&[
        "protocol",
        "path",
        "port",
        "portIndex",
        "command",
        "gracePeriodSeconds",
        "intervalSeconds",
        "timeoutSeconds",
        "maxConsecutiveFailures",
        "delaySeconds",
        "ipProtocol",
    ])?;
    let mut port = || {
        if let Some(port) = check.integer("port")? {
            return Ok(port);
        }
        let index = check.integer("portIndex")?.unwrap_or(0);
        if index >= own.ports.len() {
            return Err(check.get("portIndex")?.invalid("the app has no such port"));
        }
        // The check runs inside the task's network. Any number stands for a port that the node
        // chooses.
        own.checked_port = task.ports().is_empty().then_some(index);
        Ok(task.ports().get(index).map_or(1, |it| it.container))
    };
    let test = match check.text("protocol")?.unwrap_or("HTTP").trim_start_matches("MESOS_") {
        "HTTP" => HealthTest::Port {
            port: port()?,
            path: Some(check.text("path")?.unwrap_or("/").to_owned()),
        },
        "TCP" => HealthTest::Port { port: port()?, path: None },
        "COMMAND" => HealthTest::Shell(check.id("command")?.to_owned()),
        other => {
            return Err(check
                .invalid(format!("protocol {other} is not supported; use HTTP, TCP or COMMAND")));
        }
    };
    let ms = |name, default: u64| Ok::<_, Bad>(check.amount(name, 1000)?.unwrap_or(default * 1000));
    let failures = check.integer("maxConsecutiveFailures")?.unwrap_or(3_u32);
    let check = HealthCheck::new(test)
        .interval(ms("intervalSeconds", 60)?)
        .timeout(ms("timeoutSeconds", 20)?)
        .start_period(ms("gracePeriodSeconds", 300)?.max(ms("delaySeconds", 0)?))
        .failures(u64::from(failures.max(1)))
        .restarts(failures > 0);
    Ok(Some(check.build()))
}

fn upgrade_strategy(app: &Field<'_>, spec: &mut JobSpec, count: u32) -> Result<(), Bad> {
    let strategy = app.get("upgradeStrategy")?;
    let names = ["minimumHealthCapacity", "maximumOverCapacity"];
    strategy.allow(&names)?;
    let part = |name| match strategy.amount(name, 1000)?.unwrap_or(1000) {
        thousandths @ 0..=1000 => Ok(count * thousandths as u32),
        _ => Err(strategy.get(name)?.invalid("use a number from 0 to 1")),
    };
    let (down, surge) = (count - part(names[0])?.div_ceil(1000), part(names[1])? / 1000);
    // A second replica beside the old one could lack its port, its place or its image's volumes.
    let is_bound = spec.groups.iter().any(|group| {
        let is_bound = |it: &TaskSpec| {
            it.ports().iter().any(|it| it.host != 0)
                || (it.run.image().is_some() && !strategy.is_set())
        };
        group.max_per_node.is_some() || group.tasks.iter().any(is_bound)
    });
    let surge = if is_bound || !spec.may_run_twice() { 0 } else { surge.max((down == 0).into()) };
    spec.update.starts_first = surge > 0;
    spec.update.parallelism = (surge + down).max(1);
    spec.update.unavailable = NonZeroU32::new(down).filter(|_| surge > 0);
    spec.update.monitor_ms = MONITOR_MS;
    Ok(())
}
