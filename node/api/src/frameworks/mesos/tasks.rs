//! Translates `TaskInfo` and `ExecutorInfo` into jobs.

use gossip_core::container::NetworkSpec;
use gossip_core::health::{HealthSpec, HealthTest};
use gossip_core::id::{JobId, NodeId};
use gossip_core::pool;
use gossip_core::resource_set::ResourceSet;
use gossip_core::spec::{
    FrameworkTask, FrameworkTaskKind, JobKind, JobSpec, OnLoss, Program, TaskSpec,
};
use serde_json::json;

use super::{check_id, resources};
use crate::frameworks::health_check::HealthCheck;
use crate::frameworks::json::{Bad, Field, without_nulls};
use crate::frameworks::workload::{Container, Workload, port_mappings};
use crate::frameworks::{Operation, Subscribed, Task, job_name};

/// Mesos's time between SIGTERM and SIGKILL.
const GRACE_MS: u64 = 3000;
const NAME_CHARS_MAX: usize = 255;

/// The framework that launches, and the node of its offers.
#[derive(Clone, Copy)]
pub(super) struct Target<'a>(pub(super) &'a Subscribed, pub(super) Option<NodeId>);

pub(super) fn launch(info: &Field<'_>, to: Target<'_>) -> Result<Operation, Bad> {
    let executor = info.get("executor")?;
    if executor.is_set() == info.get("command")?.is_set() {
        return Err(info.invalid("a task needs either a command or an executor"));
    }
    if !executor.is_set() {
        let tasks = vec![command_task(info, to, None)?];
        return Ok(Operation::Launch { executor: None, tasks, is_group: false });
    }
    let mut task = hosted_task(info, &executor, to)?;
    task.payload = Some(
        json!({ "type": "LAUNCH", "launch": { "task": without_nulls(info.value) } }).to_string(),
    );
    Ok(Operation::Launch {
        executor: Some(custom_executor(&executor, to)?),
        tasks: vec![task],
        is_group: false,
    })
}

pub(super) fn launch_group(
    executor: &Field<'_>,
    infos: &[Field<'_>],
    to: Target<'_>,
) -> Result<Operation, Bad> {
    let id = executor.id("executor_id")?;
    check_id(executor, id)?;
    if !executor.get("command")?.is_set() {
        executor.refuse(&["container"])?;
        let tasks =
            infos.iter().map(|it| command_task(it, to, Some(id))).collect::<Result<_, _>>()?;
        return Ok(Operation::Launch { executor: None, tasks, is_group: true });
    }
    let mut tasks: Vec<_> =
        infos.iter().map(|it| hosted_task(it, executor, to)).collect::<Result<_, _>>()?;
    let group =
        json!({ "tasks": infos.iter().map(|it| without_nulls(it.value)).collect::<Vec<_>>() });
    if let Some(first) = tasks.first_mut() {
        first.payload = Some(
            json!({ "type": "LAUNCH_GROUP", "launch_group": { "task_group": group } }).to_string(),
        );
    }
    Ok(Operation::Launch { executor: Some(custom_executor(executor, to)?), tasks, is_group: true })
}

/// Checks what all tasks have, and returns it as a command task.
fn identify(info: &Field<'_>, Target(framework, node): Target<'_>) -> Result<FrameworkTask, Bad> {
    let (id, name, agent) =
        (info.id("task_id")?, info.require("name")?.as_text()?, info.id("agent_id")?);
    let resources = resources::decode(info.list("resources")?, &framework.namespace)?;
    check_id(&info.get("task_id")?, id)?;
    if node.is_some_and(|node| node.to_string() != agent) {
        return Err(info.get("agent_id")?.invalid("it is not the agent of the offer"));
    }
    if resources.is_empty() {
        return Err(info.invalid("a task must use some resources"));
    }
    Ok(describe(framework, (id, name), resources))
}

fn describe(
    framework: &Subscribed,
    (id, name): (&str, &str),
    resources: ResourceSet,
) -> FrameworkTask {
    FrameworkTask {
        framework: framework.id.clone(),
        // The node fills in the offer's role.
        role: String::new(),
        id: id.to_owned(),
        name: name.chars().take(NAME_CHARS_MAX).collect(),
        executor: id.to_owned(),
        kind: FrameworkTaskKind::Command,
        resources,
        reports_killing: framework.info.has("TASK_KILLING_STATE"),
    }
}

fn command_task(info: &Field<'_>, to: Target<'_>, group: Option<&str>) -> Result<Task, Bad> {
    let mut own = identify(info, to)?;
    if let Some(executor) = group {
        (own.executor, own.kind) = (executor.to_owned(), FrameworkTaskKind::Grouped);
    }
    info.refuse(&["check", "limits"])?;
    let mut task = workload(info, &own, to)?.task(info)?;
    task.env.entry("MESOS_TASK_ID".to_owned()).or_insert_with(|| own.id.clone());
    task.limits.memory_bytes =
        Some(own.resources.total().resources.memory_bytes).filter(|it| *it > 0);
    task.stop_grace_ms = grace_ms(info)?.unwrap_or(GRACE_MS);
    task.time_limit_ms = duration_ms(&info.get("max_completion_time")?)?.map(|it| it.max(1));
    // Mesos does not run an image's own health check.
    let none = HealthCheck::disabled();
    task.health = health_check(&info.get("health_check")?)?.or(task.run.image().map(|_| none));
    job(info, to, own, task)
}

fn hosted_task(info: &Field<'_>, executor: &Field<'_>, to: Target<'_>) -> Result<Task, Bad> {
    let executor = executor.id("executor_id")?.to_owned();
    // It is shown as the task's command. The node fills in the executor's job.
    let shown = Program::process(vec!["executor".to_owned(), executor.clone()], None);
    let kind = FrameworkTaskKind::Hosted(JobId::new([0; 16]));
    job(info, to, FrameworkTask { executor, kind, ..identify(info, to)? }, TaskSpec::of(shown))
}

fn custom_executor(info: &Field<'_>, to: Target<'_>) -> Result<Box<Task>, Bad> {
    let (framework, id) = (to.0, info.id("executor_id")?);
    check_id(&info.get("executor_id")?, id)?;
    if !info.get("command")?.is_set() {
        return Err(info.invalid("a custom executor needs a command"));
    }
    let resources = resources::decode(info.list("resources")?, &framework.namespace)?;
    let name = info.text("name")?.unwrap_or(id);
    let own = FrameworkTask {
        kind: FrameworkTaskKind::Executor,
        ..describe(framework, (id, name), resources)
    };
    let mut task = workload(info, &own, to)?.task(info)?;
    if task.run.container().is_some_and(|it| it.network != NetworkSpec::Host) {
        return Err(info.invalid("a custom executor's container needs the HOST network"));
    }
    // Clients take any value as true.
    if Field::root(&framework.info.original).flag("checkpoint")? == Some(true) {
        let times = [
            ("CHECKPOINT", "1"),
            ("RECOVERY_TIMEOUT", "15mins"),
            ("SUBSCRIPTION_BACKOFF_MAX", "2secs"),
        ];
        task.env.extend(times.map(|(name, value)| (format!("MESOS_{name}"), value.to_owned())));
    }
    task.stop_grace_ms = GRACE_MS;
    let (mut executor_info, mut framework_info) =
        (without_nulls(info.value), framework.info.original.clone());
    executor_info["framework_id"] = json!({ "value": framework.id });
    framework_info["id"] = json!({ "value": framework.id });
    let payload = json!({ "executor_info": executor_info, "framework_info": framework_info });
    Ok(Box::new(Task { payload: Some(payload.to_string()), ..job(info, to, own, task)? }))
}

fn job(
    info: &Field<'_>,
    Target(framework, node): Target<'_>,
    own: FrameworkTask,
    mut task: TaskSpec,
) -> Result<Task, Bad> {
    let total = own.resources.total();
    task.resources = total.resources;
    task.amounts.extend((total.disk_bytes > 0).then(|| (pool::disk(0).0, total.disk_bytes)));
    if let Some(port) =
        task.ports().iter().find(|port| !total.ports.iter().any(|it| it == port.host))
    {
        return Err(info.invalid(format!("host port {} is not among its resources", port.host)));
    }
    let mut labels =
        vec![("mesos.framework", own.framework.clone()), ("mesos.executor", own.executor.clone())];
    labels
        .extend((own.kind != FrameworkTaskKind::Executor).then(|| ("mesos.task", own.id.clone())));
    let name = job_name(&own.framework, &own.id);
    task.framework = Some(Box::new(own));
    let mut spec = JobSpec::of_task(name, JobKind::Batch, 1, task);
    for label in info.get("labels")?.list("labels")? {
        let (key, value) = (label.require("key")?.as_text()?, label.text("value")?);
        if gossip_core::spec::OWNER_LABELS.contains(&key) {
            return Err(label.invalid("this label is reserved; remove it"));
        }
        spec.labels.insert(key.to_owned(), value.unwrap_or_default().to_owned());
    }
    spec.labels.extend(labels.into_iter().map(|(name, value)| (name.to_owned(), value)));
    spec.namespace.clone_from(&framework.namespace);
    // The framework decides whether a lost task runs again.
    (spec.on_loss, spec.reruns) = (OnLoss::Wait, Some(0));
    let here = node.and_then(|node| format!("node.id=={node}").parse().ok());
    spec.groups.iter_mut().for_each(|group| group.constraints.extend(here.clone()));
    Ok(Task { job: JobId::new(rand::random()), spec, payload: None })
}

fn workload(
    info: &Field<'_>,
    own: &FrameworkTask,
    Target(_, node): Target<'_>,
) -> Result<Workload, Bad> {
    let (command, container_info) = (info.get("command")?, info.get("container")?);
    let mut it = Workload::default();
    it.container = container(&container_info)?;
    it.user = command.text("user")?.map(str::to_owned);
    let value = command.text("value")?;
    if command.flag("shell")?.unwrap_or(true) {
        it.run_in_shell(value.ok_or_else(|| command.invalid("a shell command needs a value"))?);
    } else {
        // Except for Docker, the first argument is the program's own name.
        let has_name = value.is_some() && container_info.text("type")? != Some("DOCKER");
        it.program = value.map(str::to_owned);
        it.arguments = command.texts("arguments")?.into_iter().skip(has_name.into()).collect();
    }
    for variable in command.get("environment")?.list("variables")? {
        variable.refuse(&["secret"])?;
        let (name, value) = (variable.require("name")?.as_text()?, variable.text("value")?);
        it.env.insert(name.to_owned(), value.unwrap_or_default().to_owned());
    }
    for uri in command.list("uris")? {
        it.download(&uri, uri.require("value")?.as_text()?, uri.text("output_file")?)?;
    }
    for (reservation, _) in own.resources.parts() {
        let Some((it_of, node)) = reservation.zip(node) else { continue };
        let Some(volume) = &it_of.volume else { continue };
        let container = it
            .container
            .as_mut()
            .ok_or_else(|| info.invalid("a persistent volume needs a container image"))?;
        container.mount(
            &resources::volume_name(&node, &it_of.role, volume),
            &volume.container_path,
            false,
        );
    }
    Ok(it)
}

fn container(info: &Field<'_>) -> Result<Option<Container>, Bad> {
    info.refuse(&["linux_info", "rlimit_info", "tty_info"])?;
    let (docker, image) = (info.get("docker")?, info.get("mesos")?.get("image")?);
    image.refuse(&["appc"])?;
    image.get("docker")?.refuse(&["credential", "config"])?;
    let is_docker = info.text("type")? == Some("DOCKER");
    let name = match is_docker {
        true => Some(docker.require("image")?.as_text()?),
        false if !docker.get("image")?.is_empty() => {
            return Err(docker.get("image")?.invalid("it needs the container type DOCKER"));
        }
        false => image.get("docker")?.text("name")?,
    };
    let mut mappings = docker.list("port_mappings")?;
    let mut is_joined = false;
    for network in info.list("network_infos")? {
        network.refuse(&["groups"])?;
        is_joined |= network.text("name")?.is_some();
        mappings.extend(network.list("port_mappings")?);
    }
    let Some(name) = name else {
        info.refuse(&["volumes", "hostname"])?;
        // Mesos too ignores the port mappings of a task on the host's network.
        return if is_joined { Err(info.invalid("a network needs an image")) } else { Ok(None) };
    };
    let always_pulls =
        docker.flag("force_pull_image")? == Some(true) || image.flag("cached")? == Some(false);
    let mut it = Container::of_docker(&docker, always_pulls)?;
    it.image = name.to_owned();
    it.hostname = info.text("hostname")?.map(str::to_owned);
    it.network = match docker.text("network")? {
        Some("USER") => {
            return Err(docker.get("network")?.invalid("USER is not supported; use BRIDGE"));
        }
        Some("BRIDGE") => NetworkSpec::Bridge,
        Some("NONE") => NetworkSpec::None,
        _ if is_joined => NetworkSpec::Bridge,
        _ => NetworkSpec::Host,
    };
    for mapping in mappings.iter().filter(|_| it.network == NetworkSpec::Bridge) {
        let ports = mapping.integer("host_port")?.zip(mapping.integer("container_port")?);
        let (host, container) = ports.ok_or_else(|| mapping.malformed("it needs both ports"))?;
        it.ports.extend(port_mappings(mapping, host, container)?);
    }
    for volume in info.list("volumes")? {
        volume.refuse(&["image"])?;
        let source = volume.get("source")?;
        source.allow(&["type", "host_path", "docker_volume"])?;
        let path = volume.text("host_path")?.or(source.get("host_path")?.text("path")?);
        let source = path.or(source.get("docker_volume")?.text("name")?);
        let source = source.ok_or_else(|| volume.invalid("it needs a host_path"))?;
        it.mount(
            source,
            volume.require("container_path")?.as_text()?,
            volume.text("mode")? == Some("RO"),
        );
    }
    Ok(Some(it))
}

fn health_check(check: &Field<'_>) -> Result<Option<HealthSpec>, Bad> {
    if !check.is_set() {
        return Ok(None);
    }
    let (http, tcp, command) = (check.get("http")?, check.get("tcp")?, check.get("command")?);
    let port = |of: &Field<'_>| of.integer("port")?.ok_or_else(|| of.malformed("it needs a port"));
    let test = if http.is_set() {
        if http.text("scheme")?.is_some_and(|it| it != "http") {
            return Err(http.get("scheme")?.invalid("only http is supported"));
        }
        HealthTest::Port {
            port: port(&http)?,
            path: Some(http.text("path")?.unwrap_or("/").to_owned()),
        }
    } else if tcp.is_set() {
        HealthTest::Port { port: port(&tcp)?, path: None }
    } else {
        command.refuse(&["environment", "uris", "user"])?;
        let value = command
            .text("value")?
            .ok_or_else(|| check.invalid("it needs http, tcp or a command"))?
            .to_owned();
        match command.flag("shell")?.unwrap_or(true) {
            true => HealthTest::Shell(value),
            false => HealthTest::Command(
                [value]
                    .into_iter()
                    .chain(command.texts("arguments")?.into_iter().skip(1))
                    .collect(),
            ),
        }
    };
    let ms = |name, default: u64| Ok::<_, Bad>(check.amount(name, 1000)?.unwrap_or(default * 1000));
    let check = HealthCheck::new(test)
        .interval(ms("interval_seconds", 10)?)
        .timeout(ms("timeout_seconds", 20)?)
        .start_period(ms("delay_seconds", 15)?.max(ms("grace_period_seconds", 10)?))
        .failures(check.integer::<u64>("consecutive_failures")?.unwrap_or(3));
    Ok(Some(check.build()))
}

pub(super) fn grace_ms(it: &Field<'_>) -> Result<Option<u64>, Bad> {
    let grace = duration_ms(&it.get("kill_policy")?.get("grace_period")?)?;
    Ok(grace.map(|it| it.min(gossip_core::spec::STOP_GRACE_MS_MAX)))
}

fn duration_ms(duration: &Field<'_>) -> Result<Option<u64>, Bad> {
    Ok(duration.integer::<u64>("nanoseconds")?.map(|it| it / 1_000_000))
}
