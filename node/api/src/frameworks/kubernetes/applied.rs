//! The spec of a workload as its job has it. Another front end, a rollback or a conflict may have
//! changed the job since the object was written.

use gossip_core::spec::{JobKind, JobSpec, LABELS_MAX, TaskSpec};
use serde_json::{Value, json};

use super::{Resource, items};
use crate::frameworks::definitions::copy_changes;

/// The label of a job that holds its object's `spec`, without `replicas` and `paused`.
pub const SPEC_LABEL: &str = "starling.kubernetes.spec";
/// A larger spec is not copied, because the job might then exceed its own limit.
const LABEL_BYTES_MAX: usize = 32 * 1024;
/// Marks a stored object whose job waits for a ConfigMap, a Secret or a claim.
const WAITING: &str = "starling/waiting";

pub fn is_waiting(object: &Value) -> bool {
    object["metadata"]["annotations"].get(WAITING).is_some()
}

pub fn set_waiting(object: &mut Value, waits: bool) {
    if waits != is_waiting(object) {
        super::annotate(object, WAITING, waits.then(|| "true".to_owned()));
    }
}

/// Marks a waiting object as written by a token of one namespace.
pub fn confine(object: &mut Value) {
    json_patch::merge(object, &json!({ "metadata": { "annotations": { WAITING: "confined" } } }));
}

pub fn is_confined(object: &Value) -> bool {
    object["metadata"]["annotations"][WAITING] == "confined"
}

/// Records the object's spec in a job that can be updated.
pub fn label(job: &mut JobSpec, object: &Value) {
    let mut spec = object["spec"].clone();
    json_patch::merge(&mut spec, &json!({ "replicas": null, "paused": null }));
    let text = spec.to_string();
    job.labels.remove(SPEC_LABEL);
    if (job.kind == JobKind::Service || job.schedule.is_some())
        && text.len() <= LABEL_BYTES_MAX
        && job.labels.len() < LABELS_MAX
    {
        job.labels.insert(SPEC_LABEL.to_owned(), text);
    }
}

/// The object with the spec of this version of its job.
pub fn of(stored: &Value, job: &JobSpec) -> Value {
    let mut object = stored.clone();
    if let Some(spec) = job
        .labels
        .get(SPEC_LABEL)
        .and_then(|text| serde_json::from_str::<Value>(text).ok())
        .filter(Value::is_object)
    {
        object["spec"] = spec;
    }
    // Released agents change a job without its label.
    for_containers(&mut object["spec"], job, show_program);
    if stored["kind"] == "Deployment" {
        let paused = job.update.canaries == Some(0);
        let paused = (paused || stored["spec"]["paused"] == false).then_some(paused);
        json_patch::merge(
            &mut object["spec"],
            &json!({ "replicas": job.groups.first().map(|group| group.count), "paused": paused }),
        );
    }
    object
}

/// Stands in for the deleted object of a job, whose pods must still be listed.
pub fn reconstruct(job: &JobSpec) -> Value {
    let resource = match job.kind {
        _ if !job.labels.contains_key(super::workloads::TEMPLATE_LABEL) => Resource::Pod,
        JobKind::Batch => Resource::Job,
        JobKind::Service if job.global => Resource::DaemonSet,
        JobKind::Service => Resource::Deployment,
    };
    let mut labels = job.labels.clone();
    labels.retain(|name, _| !name.starts_with("starling."));
    let containers = Value::from_iter(tasks(job).map(|task| json!({ "name": task.name })));
    let mut object =
        json!({ "metadata": { "labels": labels }, "spec": { "containers": containers } });
    if resource != Resource::Pod {
        object = json!({ "spec": { "template": object } });
    }

    let identity = json!({
        "apiVersion": resource.names().api_version,
        "kind": resource.names().kind,
        "metadata": { "name": job.name, "namespace": job.namespace, "uid": job.document_id() },
    });
    json_patch::merge(&mut object, &identity);
    object
}

/// The object as clients see it. One that waits keeps the spec that its job is to get.
pub fn shown(stored: &Value, job: Option<&JobSpec>) -> Value {
    let mut object =
        job.filter(|_| !is_waiting(stored)).map_or_else(|| stored.clone(), |job| of(stored, job));
    set_waiting(&mut object, false);
    object
}

/// Copies what differs between two versions of a job into an object's `spec`.
pub fn follow(spec: &mut Value, old: &JobSpec, new: &JobSpec) {
    for_containers(spec, new, |container, task| {
        let Some(before) = tasks(old).find(|before| before.name == task.name) else { return };
        copy_changes(container, &fields(before), &fields(task));
        // A volume without a claim cannot be expressed, but the claim that it replaced is not shown.
        if let Some(shown) = container.get_mut("volumeMounts").and_then(Value::as_array_mut) {
            let [was, is] =
                [before, task].map(|task| task.run.container().map_or(&[][..], |own| &own.mounts));
            shown.retain(|shown| {
                was.iter().all(|mount| shown["mountPath"] != mount.target() || is.contains(mount))
            });
        }
        if before.env == task.env {
            return;
        }
        let is_changed = |name: &str| before.env.get(name) != task.env.get(name);
        let kept = items(&container["env"])
            .filter(|variable| !variable["name"].as_str().is_some_and(is_changed));
        let changed = task.env.iter().filter(|(name, _)| is_changed(name));
        container["env"] = kept
            .cloned()
            .chain(
                changed.map(|(name, value)| json!({ "name": name, "value": escaped(value, task) })),
            )
            .collect();
    });
    if let Some((before, now)) = old.schedule.as_ref().zip(new.schedule.as_ref()) {
        let times = |schedule: &gossip_core::schedule::Schedule| json!({ "suspend": schedule.is_never(), "timeZone": schedule.time_zone });
        copy_changes(spec, &times(before), &times(now));
        if !now.is_never() && before.cron != now.cron {
            spec["schedule"] = now.cron.clone().into();
        }
    }
}

fn tasks(job: &JobSpec) -> impl Iterator<Item = &TaskSpec> {
    job.groups.iter().flat_map(|group| &group.tasks)
}

/// The first container is the main task, and the others have tasks of their names.
fn for_containers(spec: &mut Value, job: &JobSpec, mut visit: impl FnMut(&mut Value, &TaskSpec)) {
    for pod in ["/jobTemplate/spec/template/spec", "/template/spec", ""] {
        for list in ["containers", "initContainers"] {
            let all = spec.pointer_mut(&format!("{pod}/{list}")).and_then(Value::as_array_mut);
            for (at, container) in
                all.into_iter().flatten().filter(|item| item.is_object()).enumerate()
            {
                let task = if (list, at) == ("containers", 0) {
                    tasks(job).next()
                } else {
                    tasks(job).skip(1).find(|task| {
                        container["name"]
                            .as_str()
                            .is_some_and(|name| super::pod::task_name(name) == task.name)
                    })
                };
                if let Some(task) = task {
                    visit(container, task);
                }
            }
        }
    }
}

/// Sets the image, and the command and the variables unless they refer to others.
fn show_program(container: &mut Value, task: &TaskSpec) {
    let (actual, is_literal) =
        (fields(task), |word: &Value| word.as_str().is_some_and(|text| !text.contains('$')));
    for name in ["command", "args"] {
        if items(&container[name]).all(is_literal)
            && items(&container[name]).ne(items(&actual[name]))
        {
            json_patch::merge(container, &json!({ name: actual[name] }));
        }
    }
    let mut variables: Vec<_> = items(&container["env"]).cloned().collect();
    variables.retain(|variable| {
        !variable["value"].is_string()
            || variable["name"].as_str().is_some_and(|name| {
                task.env.contains_key(name)
                    || task.pod.as_ref().is_some_and(|pod| pod.defines(name))
            })
    });
    for (name, value) in &task.env {
        let now = json!({ "name": name, "value": escaped(value, task) });
        match variables.iter_mut().rfind(|variable| variable["name"] == *name) {
            Some(variable) if is_literal(&variable["value"]) => *variable = now,
            None if container["envFrom"].is_null() || task.pod.is_some() => variables.push(now),
            _ => {}
        }
    }
    if !variables.is_empty() || container["env"].is_array() {
        container["env"] = variables.into();
    }
    if actual["image"].is_string() {
        container["image"] = actual["image"].clone();
    }
}

/// Protects a text from the expansion of `$(NAME)` and `$$`.
fn escaped(text: &str, task: &TaskSpec) -> String {
    let expands =
        text.contains("$$") || task.env.keys().any(|name| text.contains(&format!("$({name})")));
    if expands { text.replace('$', "$$") } else { text.to_owned() }
}

fn fields(task: &TaskSpec) -> Value {
    let Some(own) = task.run.container() else { return json!({}) };
    let words = |all: &[String]| {
        (!all.is_empty()).then(|| all.iter().map(|word| escaped(word, task)).collect::<Vec<_>>())
    };
    let amounts = |cpu: Option<u64>, memory: Option<u64>| json!({ "cpu": cpu.map(|milli| format!("{milli}m")), "memory": memory.map(|bytes| bytes.to_string()) });
    json!({
        "image": own.image().map(|image| &image.name),
        "command": own.entrypoint.as_deref().and_then(words),
        "args": words(&own.argv),
        "workingDir": own.directory,
        "resources": {
            "limits": amounts(task.limits.cpu_milli, task.limits.memory_bytes),
            "requests": amounts(Some(task.resources.cpu_milli), Some(task.resources.memory_bytes)),
        },
    })
}
