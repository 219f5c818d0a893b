//! The pods of a workload, and the status of a pod and of each of its containers.

use std::collections::BTreeMap;

use gossip_core::fact::TaskEnd;
use gossip_core::health::HealthState;
use gossip_core::moment::WallTime;
use gossip_core::pod::{ContainerPhase, ContainerState, Exit};
use gossip_core::spec::JobKind;
use serde_json::{Value, json};
use starling_core::view::{EndCause, TaskState};

use super::{child, condition, revisions};
use crate::frameworks::inventory::{Instance, Workload};
use crate::frameworks::kubernetes::notes::template_hash;
use crate::frameworks::kubernetes::workloads::template;
use crate::frameworks::kubernetes::{TASK_ANNOTATION, applied, entries, items, meta, pod};
use crate::times::timestamp;

/// One pod for each task, named `OWNER-INDEX`. The oldest of a slot comes first.
pub(super) fn of_workload(owner: &Value, job: &Workload) -> Vec<Value> {
    let is_service = job.spec.kind == JobKind::Service;
    let tasks = job.tasks.iter().filter(|task| {
        !((is_service && task.view.ended) || (job.spec.global && task.view.node.is_none()))
    });
    let mut slots = BTreeMap::<_, Vec<&Instance>>::new();
    tasks.for_each(|task| slots.entry(task.view.slot.index).or_default().push(task));
    for slot in slots.values_mut() {
        // A lost pod is listed until it has a replacement.
        let last = slot.last().copied();
        slot.retain(|task| task.view.state != TaskState::Lost);
        slot.extend(last.filter(|_| slot.is_empty()));
    }
    let hash_of = |owner: &Value| (owner["kind"] == "Deployment").then(|| template_hash(owner));
    let (prefix, hash) = (pod::prefix(owner, &job.spec), hash_of(owner));
    let one = |task: &Instance| {
        let older = task.older.as_ref().map(|older| applied::of(owner, older));
        let (owner, hash) =
            (older.as_ref().unwrap_or(owner), older.as_ref().map_or(hash.clone(), hash_of));
        let is_released = is_service && task.older.as_deref().unwrap_or(&job.spec).pod().is_none();
        let uid = pod::uid(
            &task.view.slot,
            task.view.tender,
            if is_released { task.view.restarts } else { 0 },
        );
        let replica_set = hash.as_ref().map(|hash| revisions::identity(owner, hash));
        let created = if is_service { task.created } else { job.view.submitted };
        let mut metadata = child(
            replica_set.as_ref().unwrap_or(owner),
            &format!("{prefix}-{}", task.view.slot.index),
            &uid,
            Some(created),
        );
        for field in ["labels", "annotations"] {
            metadata[field] = entries(&template(owner)["metadata"][field])
                .map(|(key, value)| (key.clone(), value.clone()))
                .collect();
        }
        if let Some(hash) = hash {
            metadata["labels"][revisions::HASH_LABEL] = hash.into();
        }
        let object = json!({
            "apiVersion": "v1",
            "kind": "Pod",
            "metadata": metadata,
            "spec": template(owner)["spec"],
        });
        with_status(object, Some((job, task)), "")
    };
    slots.into_values().flatten().map(one).collect()
}

fn waiting(reason: &str, message: &str) -> Value {
    json!({ "waiting": { "reason": reason, "message": message } })
}

fn running(since: WallTime) -> Value {
    json!({ "running": { "startedAt": timestamp(since) } })
}

fn terminated(exit: Exit, at: WallTime, message: &str) -> Value {
    let (code, reason) = match exit {
        Exit::Code(0) => (0, "Completed"),
        Exit::Code(code) => (code, "Error"),
        Exit::OutOfMemory => (137, "OOMKilled"),
    };
    json!({
        "terminated": {
            "exitCode": code,
            "reason": reason,
            "message": message,
            "finishedAt": timestamp(at),
        },
    })
}

fn exit(code: i32, cause: Option<&EndCause>) -> Exit {
    if cause == Some(&EndCause::OutOfMemory) { Exit::OutOfMemory } else { Exit::Code(code) }
}

#[derive(Clone, Default)]
struct Container {
    state: Value,
    last: Option<Value>,
    restarts: u32,
    is_started: bool,
    is_ready: bool,
}

impl Container {
    fn new(state: Value) -> Self {
        Self { state, ..Self::default() }
    }

    /// The pod's phase and its first container, by its task alone.
    fn first(job: &Workload, task: &Instance) -> (&'static str, Self) {
        let view = &task.view;
        let ended = |code| terminated(exit(code, view.cause.as_ref()), view.since, &view.detail);
        let (phase, state) = match (view.state, view.exit_code.filter(|_| view.ended)) {
            (TaskState::Lost, _) if job.spec.reruns == Some(0) => {
                let mut state = ended(137);
                state["terminated"]["reason"] = "NodeLost".into();
                ("Failed", state)
            }
            (TaskState::Lost, None) => ("Unknown", waiting("NodeLost", &view.detail)),
            (_, Some(code)) => (if code == 0 { "Succeeded" } else { "Failed" }, ended(code)),
            (TaskState::Pending, _) => ("Pending", waiting("Pending", &view.detail)),
            (TaskState::Starting, _) => ("Pending", waiting("ContainerCreating", &view.detail)),
            (TaskState::Restarting, _) if view.awaits_share => {
                ("Pending", waiting("ContainerCreating", &view.detail))
            }
            (TaskState::Restarting, _) if view.cause == Some(EndCause::NotStarted) => {
                ("Pending", waiting("CreateContainerConfigError", &view.detail))
            }
            (TaskState::Restarting, _) => ("Running", waiting("CrashLoopBackOff", &view.detail)),
            _ => ("Running", running(view.since)),
        };
        let (is_running, readiness) =
            (state.get("running").is_some(), task.readiness.as_ref().map(|check| check.state));
        let is_delayed = readiness == Some(HealthState::Starting)
            && job.spec.pod().is_some_and(|pod| pod.delays_start());
        let passes = readiness.is_none_or(|state| state == HealthState::Healthy);
        let last = view
            .last_end
            .as_ref()
            .filter(|last| !matches!(last.cause, EndCause::InitContainerFailed { .. }));
        let first = Self {
            state,
            last: last.map(|last| {
                terminated(exit(last.exit_code, Some(&last.cause)), last.at, &last.detail)
            }),
            restarts: view.restarts,
            is_started: is_running && !is_delayed,
            is_ready: is_running && if task.containers.is_empty() { task.is_ready } else { passes },
        };
        (phase, first)
    }

    fn reported(report: &ContainerState, is_over: bool) -> Self {
        let message = report
            .evicted_for
            .map(|shortage| TaskEnd::evicted(shortage).to_string())
            .unwrap_or_default();
        let last = report.last_exit.map(|exit| terminated(exit, report.since, &message));
        let (state, last) = match (report.phase, last) {
            (phase, Some(end)) if is_over || phase == ContainerPhase::Ended => (end, None),
            (ContainerPhase::Waiting | ContainerPhase::Ended, None) => {
                (waiting("PodInitializing", ""), None)
            }
            (ContainerPhase::Waiting, last) => (waiting("CrashLoopBackOff", ""), last),
            (_, last) => (running(report.since), last),
        };
        let is_ready = report.phase == ContainerPhase::Ready;
        Self {
            state,
            last,
            restarts: report.restarts,
            is_started: is_ready || report.phase == ContainerPhase::Started,
            is_ready,
        }
    }

    fn has_succeeded(&self) -> bool {
        self.state["terminated"]["exitCode"] == 0
    }

    fn status(&self, spec: &Value) -> Value {
        json!({
            "name": spec["name"],
            "image": spec["image"],
            "imageID": "",
            "ready": self.is_ready,
            "started": self.is_started,
            "restartCount": self.restarts,
            "state": self.state,
            "lastState": self.last.clone().unwrap_or(json!({})),
        })
    }
}

/// The regular and then the init containers, and whether the pod is initialized.
fn containers(
    spec: &Value,
    task: Option<&Instance>,
    mut first: Container,
) -> (Vec<Container>, bool) {
    let (regular, init) =
        (items(&spec["containers"]).count(), Vec::from_iter(items(&spec["initContainers"])));
    let (blocked, is_sidecar) = (Container::new(waiting("PodInitializing", "")), |at: usize| {
        init[at]["restartPolicy"] == "Always"
    });
    let failed = task.and_then(|task| match task.view.cause.as_ref()? {
        EndCause::InitContainerFailed { container } => init.iter().position(|own| {
            own["name"].as_str().is_some_and(|name| pod::task_name(name) == *container)
        }),
        _ => None,
    });
    let has_run = first.state.get("running").is_some()
        || (failed.is_none() && task.is_some_and(|task| task.view.exit_code.is_some()));
    let Some(task) = task.filter(|task| {
        regular > 0
            && task.containers.len() == regular + init.len()
            && task.view.state != TaskState::Lost
    }) else {
        // Without a sandbox, all containers start and end with the first.
        let done =
            Container::new(json!({ "terminated": { "exitCode": 0, "reason": "Completed" } }));
        let others = (0..init.len()).map(|at| match failed {
            Some(failed) if at == failed => &first,
            Some(failed) if at < failed && !is_sidecar(at) => &done,
            _ if !has_run => &blocked,
            _ if is_sidecar(at) => &first,
            _ => &done,
        });
        let all = std::iter::repeat_n(if failed.is_some() { &blocked } else { &first }, regular)
            .chain(others);
        return (all.cloned().collect(), has_run || init.is_empty());
    };
    let mut all: Vec<_> =
        task.containers.iter().map(|report| Container::reported(report, task.view.ended)).collect();
    for (_, container) in all[regular..].iter_mut().enumerate().filter(|(at, _)| !is_sidecar(*at)) {
        container.is_ready = container.has_succeeded();
        // The task counts a failed init container as a restart of its own.
        first.restarts = first.restarts.saturating_sub(container.restarts);
    }
    let is_initialized = all[regular..].iter().enumerate().all(|(at, container)| {
        if is_sidecar(at) { has_run || container.is_started } else { container.is_ready }
    });
    match task.containers[0].phase {
        ContainerPhase::Ended => all[0].restarts = first.restarts,
        _ if is_initialized => all[0] = first,
        _ => all[0] = Container::new(waiting("PodInitializing", &task.view.detail)),
    }
    (all, is_initialized)
}

/// Adds the status of its task to a pod. `why` says why it has none.
pub(super) fn with_status(
    mut object: Value,
    placed: Option<(&Workload, &Instance)>,
    why: &str,
) -> Value {
    let (phase, first) = match placed {
        Some((job, task)) => Container::first(job, task),
        None => ("Pending", Container::new(waiting("CreateContainerConfigError", why))),
    };
    let (task, spec) = (placed.map(|(_, task)| task), &object["spec"]);
    let is_ready = first.is_ready && task.is_some_and(|task| task.is_ready);
    let (all, is_initialized) = containers(spec, task, first);
    let specs = items(&spec["containers"]).chain(items(&spec["initContainers"]));
    let statuses: Vec<_> =
        all.iter().zip(specs).map(|(container, spec)| container.status(spec)).collect();
    let (regular, init) = statuses.split_at(items(&spec["containers"]).count());
    let node =
        task.filter(|task| task.view.node.is_some()).map(|task| task.view.node_name.as_str());
    let (mut scheduled, mut ready) =
        (condition("PodScheduled", node.is_some()), condition("Ready", is_ready));
    if let Some(task) = task.filter(|_| node.is_none()) {
        scheduled["reason"] = "Unschedulable".into();
        scheduled["message"] = match task.view.detail.as_str() {
            "" => {
                format!("no node has accepted the pod; run `starling why {}`", task.view.job_name)
                    .into()
            }
            detail => detail.into(),
        };
    }
    if let Some(check) = task
        .and_then(|task| task.readiness.as_ref())
        .filter(|check| !check.output.is_empty() && !is_ready)
    {
        ready["message"] = format!("Readiness probe failed: {}", check.output).into();
    }
    let address = task.and_then(|task| task.address);
    let annotations = task.map_or(json!({}), |task| json!({ TASK_ANNOTATION: placement(task) }));
    let grace = spec["terminationGracePeriodSeconds"].as_u64().unwrap_or(0);
    let deadline = task
        .and_then(|task| task.terminating)
        .map(|since| WallTime(since.0.saturating_add(grace.saturating_mul(1000))));
    let patch = json!({
        "metadata": {
            "annotations": annotations,
            "deletionTimestamp": deadline.map(timestamp),
            "deletionGracePeriodSeconds": deadline.map(|_| grace),
        },
        "spec": { "nodeName": node.or(spec["nodeName"].as_str()) },
        "status": {
            "phase": if phase == "Running" && !is_initialized { "Pending" } else { phase },
            "conditions": [
                scheduled,
                condition("Initialized", is_initialized),
                condition("ContainersReady", is_ready),
                ready,
            ],
            "podIP": address,
            "podIPs": address.map(|ip| [json!({ "ip": ip })]),
            "startTime": placed.map(|(job, _)| timestamp(job.view.submitted)),
            "initContainerStatuses": init,
            "containerStatuses": regular,
        },
    });
    json_patch::merge(&mut object, &patch);
    object
}

/// What a pod shares with its successor.
pub(super) fn slot(pod: &Value) -> &str {
    let task = pod["metadata"]["annotations"][TASK_ANNOTATION].as_str();
    task.and_then(|task| task.split('@').next()).unwrap_or(meta(pod, "uid"))
}

/// Names this task alone, and not those that have its slot before or after it.
pub fn placement(task: &Instance) -> String {
    match task.view.node {
        Some(_) => format!("{}@{:x}", task.reference(), task.view.tender),
        None => task.reference(),
    }
}
