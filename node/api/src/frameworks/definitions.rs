//! Copies a change of a job into the definition that it was made from. Pure.
//!
//! Kubernetes, Marathon and Swarm definitions are labels of the job, so a rollback restores them.
//! What a definition cannot express stays in the job alone; see [`rebase`](super::rebase).

use std::collections::BTreeMap;

use gossip_core::container::{ContainerSpec, MountSpec};
use gossip_core::spec::{JobSpec, OWNER_LABELS, Program, TaskSpec};
use serde_json::{Value, json};

use super::docker::{self, Record};
use super::json::entries;
use super::kubernetes::applied;
use super::marathon;

/// Updates the definitions of `new`, which replaces `old`. `target` is what a rollback returns to.
pub fn follow(old: &JobSpec, target: Option<&JobSpec>, new: &mut JobSpec) {
    // Only the owner sets these. A job file knows nothing of them, and a forged one would let its
    // author write to a document without that document's checks.
    let is_versioned = |name: &String| name.starts_with("starling.kubernetes.");
    let is_known = [old]
        .into_iter()
        .chain(target)
        .any(|known| known.labels.get(applied::SPEC_LABEL) == new.labels.get(applied::SPEC_LABEL));
    let is_copy = is_known && new.document_id() == old.document_id();
    let is_owners =
        |name: &String| OWNER_LABELS.contains(&name.as_str()) || (!is_copy && is_versioned(name));
    new.labels.retain(|name, _| !is_owners(name));
    new.labels.extend(old.labels.clone().into_iter().filter(|(name, _)| is_owners(name)));
    for label in [applied::SPEC_LABEL, marathon::DEFINITION_LABEL, docker::SPEC_LABEL] {
        let Some(text) = new.labels.get(label) else { continue };
        // The front end itself sends a definition that no earlier version has.
        let mut sources =
            target.filter(|target| target.runs_like(new)).into_iter().chain([old]).chain(target);
        let Some(source) = sources.find(|source| source.labels.get(label) == Some(text)) else {
            continue;
        };
        let Ok(mut definition) = serde_json::from_str::<Value>(text) else { continue };
        match label {
            applied::SPEC_LABEL => applied::follow(&mut definition, source, new),
            marathon::DEFINITION_LABEL => follow_main(&mut definition, (source, new), app),
            _ => copy_changes(&mut definition, &swarm_service(source), &swarm_service(new)),
        }
        new.labels.insert(label.to_owned(), definition.to_string());
    }
}

/// The same for the document of a container.
pub fn follow_container(record: &mut Record, old: &JobSpec, new: &JobSpec) {
    record.is_adapted = true;
    let baseline = record.baseline.get_or_insert_with(|| record.config.clone());
    for config in [baseline, &mut record.config] {
        follow_main(config, (old, new), container);
    }
    if let Some(task) = main_task(new) {
        show_in_container(record, task);
    }
}

/// Sets what identifies the program, whatever the document says.
pub fn show_in_container(record: &mut Record, task: &TaskSpec) {
    let mut fields = container(task);
    fields["HostConfig"] = json!({});
    json_patch::merge(&mut record.config, &fields);
    if let Some(id) = task.run.image().and_then(|image| image.id).map(|id| format!("sha256:{id}"))
        && id != record.image_id
    {
        (record.image_id, record.image_volumes) = (id, None);
    }
}

fn main_task(spec: &JobSpec) -> Option<&TaskSpec> {
    spec.groups.first()?.tasks.first()
}

fn follow_main(
    definition: &mut Value,
    (old, new): (&JobSpec, &JobSpec),
    fields: fn(&TaskSpec) -> Value,
) {
    if let Some((old, new)) = main_task(old).zip(main_task(new)) {
        copy_changes(definition, &fields(old), &fields(new));
    }
}

/// Sets the fields in which `new` differs from `old`. Null removes a field.
pub(super) fn copy_changes(definition: &mut Value, old: &Value, new: &Value) {
    fn patch(old: &Value, new: &Value) -> Value {
        if !new.is_object() {
            return new.clone();
        }
        let changed = entries(old)
            .chain(entries(new))
            .map(|(name, _)| name)
            .filter(|name| old[name] != new[name]);
        changed.map(|name| (name.clone(), patch(&old[name], &new[name]))).collect()
    }
    json_patch::merge(definition, &patch(old, new));
}

fn variables(task: &TaskSpec) -> Vec<String> {
    task.env.iter().map(|(name, value)| format!("{name}={value}")).collect()
}

fn nano_cpus(milli: u64) -> u64 {
    milli.saturating_mul(1_000_000)
}

fn container(task: &TaskSpec) -> Value {
    let Some(own) = task.run.container() else { return json!({}) };
    json!({
        "Image": own.image().map(|image| &image.name),
        "Entrypoint": own.entrypoint,
        "Cmd": own.argv,
        "Env": variables(task),
        "User": own.user.as_deref().unwrap_or_default(),
        "WorkingDir": own.directory.as_deref().unwrap_or_default(),
        "HostConfig": {
            "PortBindings": port_bindings(own),
            "Memory": task.limits.memory_bytes.unwrap_or(0),
            "NanoCpus": task.limits.cpu_milli.map_or(0, nano_cpus),
        },
    })
}

fn port_bindings(container: &ContainerSpec) -> BTreeMap<String, Vec<Value>> {
    let mut all = BTreeMap::<_, Vec<_>>::new();
    for port in container.ports.iter().flat_map(|range| range.singles()) {
        let (protocol, ip) = (
            if port.udp { "udp" } else { "tcp" },
            port.host_ip.map(|ip| ip.to_string()).unwrap_or_default(),
        );
        all.entry(format!("{}/{protocol}", port.container))
            .or_default()
            .push(json!({ "HostIp": ip, "HostPort": port.host.to_string() }));
    }
    all
}

fn swarm_mount(mount: &MountSpec) -> Value {
    let (kind, source, read_only) = match mount {
        MountSpec::Bind { source, read_only, .. } => ("bind", source.as_str(), *read_only),
        MountSpec::Volume { name, read_only, .. } => ("volume", name.as_str(), *read_only),
        MountSpec::Share { share, read_only, .. } => ("volume", share.device.as_str(), *read_only),
        MountSpec::Tmpfs { .. } => ("tmpfs", "", false),
    };
    json!({ "Type": kind, "Source": source, "Target": mount.target(), "ReadOnly": read_only })
}

fn swarm_service(job: &JobSpec) -> Value {
    let mut template = main_task(job).map_or(json!({}), swarm_task);
    let constraints = job.groups.iter().flat_map(|group| &group.constraints);
    template["Placement"]["Constraints"] = constraints.map(ToString::to_string).collect();
    json!({ "TaskTemplate": template })
}

/// The fields of a Swarm `TaskTemplate` that every job has.
fn swarm_task(task: &TaskSpec) -> Value {
    let Some(own) = task.run.container() else { return json!({}) };
    json!({
        "ContainerSpec": {
            "Image": own.image().map(|image| &image.name),
            "Command": own.entrypoint,
            "Args": own.argv,
            "Env": variables(task),
            "User": own.user,
            "Dir": own.directory,
            "Mounts": own.mounts.iter().map(swarm_mount).collect::<Vec<_>>(),
        },
        "Resources": {
            "Limits": {
                "MemoryBytes": task.limits.memory_bytes,
                "NanoCPUs": task.limits.cpu_milli.map(nano_cpus),
            },
        },
    })
}

fn app(task: &TaskSpec) -> Value {
    let (entrypoint, arguments, user) = match &task.run {
        Program::Container(own) => {
            (own.entrypoint.as_deref().unwrap_or_default(), &own.argv, &own.user)
        }
        Program::Process { argv, user, .. } => (&[][..], argv, user),
    };
    let words: Vec<_> = entrypoint.iter().chain(arguments).map(String::as_str).collect();
    let line = if let ["/bin/sh", "-c", line] = words[..] { Some(line) } else { None };
    let image = task.run.container().and_then(|own| own.image());
    json!({
        "cmd": line,
        "args": line.is_none().then_some(&words),
        "user": user,
        "env": task.env,
        "cpus": task.resources.cpu_milli as f64 / 1000.0,
        "mem": task.limits.memory_bytes.unwrap_or(task.resources.memory_bytes) >> 20,
        "container": image.map(|image| json!({ "docker": { "image": image.name } })),
    })
}
