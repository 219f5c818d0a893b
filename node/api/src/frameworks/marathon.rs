//! Translates Marathon's app definitions into services.
//!
//! The definition is kept in a label of the service, so it is replicated and versioned with it.

mod checks;
mod constraints;
mod container;
pub mod groups;
pub mod service_ports;
mod task;
pub mod variables;

use std::num::NonZeroU32;

use gossip_core::id::ContentHash;
use gossip_core::moment::WallTime;
use gossip_core::slot::Generation;
use gossip_core::spec::{COUNT_MAX, JobKind, JobSpec, OnLoss, TaskSpec};
use serde_json::{Value, json};
pub use starling_core::view::TaskView as Replica;

use super::AgentInfo;
use super::json::{Bad, Field, without_nulls};

pub const ID_LABEL: &str = "marathon.id";
pub(super) const DEFINITION_LABEL: &str = "marathon.app";
/// When the API stored this version, in milliseconds since 1970.
pub const TIME_LABEL: &str = "marathon.time";

const ID_BYTES_MAX: usize = 255;
const NAME_BYTES_MAX: usize = 63;
/// How long a new replica without a health check must run before an update goes on.
const MONITOR_MS: u64 = 500;

const WARNINGS_MAX: usize = 32;

const FIELDS: [&str; 38] = [
    "acceptedResourceRoles",
    "backoffFactor",
    "backoffSeconds",
    "check",
    "executor",
    "executorResources",
    "ipAddress",
    "killSelection",
    "maxLaunchDelaySeconds",
    "readinessChecks",
    "requirePorts",
    "residency",
    "resourceLimits",
    "role",
    "secrets",
    "tty",
    "unreachableStrategy",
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
const REPORTED: [&str; 12] = [
    "tasksStats",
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
    /// By tender and replica number.
    pub launches: std::collections::BTreeMap<(u64, u32), Launched>,
    /// Replicas that could not start on their nodes.
    pub given_back: Vec<Replica>,
}

/// A deleted app with a task that may still run.
#[derive(Clone, Debug)]
pub struct Deletion {
    pub job: gossip_core::id::JobId,
    pub app: String,
    /// The one after the app's last.
    pub generation: Generation,
    pub version: String,
    /// Whether such a task is on an unreachable node.
    pub is_unreachable: bool,
}

/// What a replica was started with.
#[derive(Clone, Debug)]
pub struct Launched {
    pub version: String,
    pub host_ports: Vec<u16>,
    pub address: Option<std::net::Ipv4Addr>,
    /// If it has readiness checks.
    pub is_ready: Option<bool>,
}

/// The fields of a definition that do not have their effect here, each with the reason.
#[derive(Debug, Default)]
struct Warnings(Vec<String>);

impl Warnings {
    fn add(&mut self, field: &Field<'_>, why: &str) {
        if self.0.len() < WARNINGS_MAX {
            self.0.push(field.invalid(why).to_string());
        }
    }

    /// Warns of those that are set.
    fn no_effect(&mut self, parent: &Field<'_>, names: &[&str], why: &str) -> Result<(), Bad> {
        for name in names {
            let field = parent.get(name)?;
            if !field.is_empty() {
                self.add(&field, &format!("it has no effect; {why}"));
            }
        }
        Ok(())
    }
}

/// When a task that failed starts again.
pub fn next_start(task: Option<&TaskSpec>, end: &starling_core::view::LastEnd) -> WallTime {
    let pause = starling_core::worker::allocation::pause_of(task, end.streak.saturating_sub(1));
    WallTime(end.at.0.saturating_add(pause.as_millis() as u64))
}

pub fn timestamp(at: WallTime) -> String {
    let at = i64::try_from(at.0).ok().and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
    format!("{:.3}", at.unwrap_or_default())
}

/// A version is named by its time. Adding the counter keeps changes made with the CLI apart.
pub fn version_name(submitted: WallTime, generation: Generation, spec: &JobSpec) -> String {
    let stored = spec.labels.get(TIME_LABEL).and_then(|ms| ms.parse().ok());
    timestamp(WallTime(stored.unwrap_or(submitted.0).saturating_add(generation.counter)))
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

/// The defaults that are shown, but not stored.
pub fn defaults() -> Value {
    json!({
        "backoffSeconds": 1,
        "backoffFactor": 1.15,
        "maxLaunchDelaySeconds": 3600,
        "executor": "",
        "killSelection": "YOUNGEST_FIRST",
        "requirePorts": false,
        "unreachableStrategy": { "inactiveAfterSeconds": 0, "expungeAfterSeconds": 0 },
    })
}

/// Drops what Marathon reports or has as a default, and rewrites deprecated fields.
fn normalized(definition: &Value) -> Result<Value, Bad> {
    let mut fields = without_nulls(definition).as_object().cloned().unwrap_or_default();
    let defaults = defaults();
    let is_default = |name: &str, value: &Value| defaults[name] == *value;
    fields.retain(|name, value| !REPORTED.contains(&name.as_str()) && !is_default(name, value));
    // The definition is stored unencrypted.
    if let Some(Value::Object(credential)) =
        fields.get_mut("container").and_then(|own| own.pointer_mut("/docker/credential"))
    {
        credential.remove("secret");
    }
    let uris = fields.remove("uris").unwrap_or_default();
    if fields.get("fetch").is_none_or(|it| Field::root(it).is_empty()) {
        let uris = Field::root(&uris).items().into_iter().map(|it| json!({ "uri": it.value }));
        fields.insert("fetch".to_owned(), uris.collect());
    }
    Field::root(&fields.clone().into()).allow(&FIELDS)?;
    fields.retain(|name, _| FIELDS.contains(&name.as_str()));
    Ok(fields.into())
}

/// `agents` resolves constraints on host names. Dependencies are left to `groups::order`.
pub fn service(definition: &Value, group: &str, agents: &[AgentInfo]) -> Result<JobSpec, Bad> {
    translate(definition, group, Some(agents), &mut Warnings::default())
}

/// Names the fields of a service's definition that do not have their effect.
pub fn warnings(spec: &JobSpec) -> Vec<String> {
    let mut warnings = Warnings::default();
    if let Some(definition) = definition(spec) {
        let _checked_before = translate(&definition, "/", None, &mut warnings);
    }
    warnings.0
}

fn translate(
    definition: &Value,
    group: &str,
    agents: Option<&[AgentInfo]>,
    warnings: &mut Warnings,
) -> Result<JobSpec, Bad> {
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
    let mut spec =
        JobSpec::of_task(job_name(&id), JobKind::Service, count, task::read(&app, &id, warnings)?);
    spec.groups
        .iter_mut()
        .try_for_each(|group| constraints::apply(&app, group, agents, warnings))?;
    scheduling(&app, &mut spec, warnings)?;
    upgrade_strategy(&app, &mut spec, count)?;
    let dependencies = app.texts("dependencies")?;
    let dependencies: Vec<_> =
        dependencies.iter().map(|it| absolute_id(it, parent(&id))).collect::<Result<_, _>>()?;
    spec.after = dependencies.iter().map(|it| job_name(it)).collect();
    spec.labels = strings(&app.get("labels")?)?;
    spec.labels.remove(TIME_LABEL);
    spec.labels.remove(service_ports::LABEL);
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

fn scheduling(app: &Field<'_>, spec: &mut JobSpec, warnings: &mut Warnings) -> Result<(), Bad> {
    for name in ["acceptedResourceRoles", "role"] {
        if app.texts(name)?.iter().any(|role| role != "*") {
            warnings.no_effect(
                app,
                &[name],
                "apps use unreserved resources, so choose nodes with constraints",
            )?;
        }
    }
    if !matches!(
        app.text("killSelection")?,
        None | Some("" | "YoungestFirst" | "OLDEST_FIRST" | "OldestFirst")
    ) {
        return Err(app.get("killSelection")?.invalid("use YOUNGEST_FIRST or OLDEST_FIRST"));
    }
    let strategy = app.get("unreachableStrategy")?;
    if strategy.value == "disabled" {
        spec.on_loss = OnLoss::Wait;
    } else if strategy
        .amount("inactiveAfterSeconds", 1)?
        .max(strategy.amount("expungeAfterSeconds", 1)?)
        > Some(0)
    {
        warnings.add(
            &strategy,
            "its times have no effect; a task is replaced as soon as its node is lost",
        );
    }
    let waits = spec.groups.iter().any(|group| group.writes_volumes());
    if !waits
        || app
            .get("residency")?
            .text("taskLostBehavior")?
            .is_some_and(|rule| rule != "WAIT_FOREVER")
    {
        warnings.no_effect(app, &["residency"], "a task waits for its node if it has a volume")?;
    }
    Ok(())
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
                || it.fixed_app_ports().next().is_some()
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
