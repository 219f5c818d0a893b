//! Derives the objects that clients see from the stored ones and the state of their jobs.

mod nodes;

use std::collections::BTreeMap;
use std::sync::Arc;

use gossip_core::id::ContentHash;
use gossip_core::moment::WallTime;
use serde_json::{Value, json};
use starling_core::view::volume_views::VolumeView;
use starling_core::view::{EndCause, JobState, NodeView, TaskState, TaskView};

use super::workloads::{JOB_NAME_LABEL, template, translate};
use super::{
    COMPLETIONS_ANNOTATION, Resource, TASK_ANNOTATION, applied, entries, items, meta, services,
    uid_of,
};
use crate::frameworks::document::Document;
use crate::frameworks::inventory::{Instance, Workload};
use crate::network::ServiceView;
use crate::times::timestamp;

/// A `resourceVersion` is the document's version times this, plus a hash of the whole object.
pub const VERSION_UNIT: u64 = 1_000_000_000;

/// One node's view of the cluster. A list needs only the parts that its resource depends on.
#[derive(Debug, Default)]
pub struct Snapshot {
    pub documents: Vec<Arc<Document>>,
    /// By the uid of their object, oldest first.
    pub workloads: BTreeMap<String, Vec<Workload>>,
    /// The ConfigMaps, Secrets and claims that workloads may refer to.
    pub dependencies: Vec<Arc<Document>>,
    pub nodes: Vec<NodeView>,
    pub volumes: Vec<VolumeView>,
    pub services: Vec<ServiceView>,
    pub floating: Vec<std::net::Ipv4Addr>,
}

impl Snapshot {
    /// The stored objects of one resource. Of two with one name, the newer counts.
    pub fn stored(&self, resource: Resource) -> impl Iterator<Item = &Document> {
        let mut all: Vec<_> = self
            .documents
            .iter()
            .map(Arc::as_ref)
            .filter(|it| it.resource() == Some(resource))
            .collect();
        all.sort_by_key(|it| (it.updated, &it.key));
        all.into_iter()
            .map(|it| ((&it.namespace, meta(&it.value, "name")), it))
            .collect::<BTreeMap<_, _>>()
            .into_values()
    }

    fn load_balancer(&self, is_public: bool) -> Value {
        let addresses: Vec<_> = self.floating.iter().map(|ip| json!({ "ip": ip })).collect();
        match is_public && !addresses.is_empty() {
            true => json!({ "loadBalancer": { "ingress": addresses } }),
            false => json!({ "loadBalancer": {} }),
        }
    }

    pub fn in_namespace(&self, namespace: &str) -> Vec<&Value> {
        self.dependencies
            .iter()
            .filter(|it| it.namespace == namespace)
            .map(|it| &it.value)
            .collect()
    }

    /// The jobs of an object, oldest first. A CronJob has its schedule and its runs.
    pub fn jobs_of<'a>(&'a self, object: &'a Value) -> impl Iterator<Item = &'a Workload> {
        self.workloads.get(meta(object, "uid")).into_iter().flatten()
    }

    pub fn job_of<'a>(&'a self, object: &'a Value) -> Option<&'a Workload> {
        self.jobs_of(object).filter(|it| it.spec.run_of.is_none()).last()
    }

    pub fn list(&self, resource: Resource) -> Vec<Value> {
        let mut all: Vec<_> =
            self.stored(resource).map(|it| self.with_status(resource, it)).collect();
        let owners = [Resource::Deployment, Resource::DaemonSet, Resource::Job]
            .into_iter()
            .flat_map(|it| self.stored(it));
        let derived: Vec<_> = match resource {
            Resource::Pod => {
                let own = owners.filter_map(|it| {
                    let job = self.job_of(&it.value)?;
                    Some((applied::of(&it.value, &job.spec), job))
                });
                own.chain(self.runs()).flat_map(|(owner, job)| pods_of(&owner, job)).collect()
            }
            Resource::Job => {
                self.runs().map(|(object, job)| with(object, job_status(job))).collect()
            }
            Resource::EndpointSlice => {
                let pods = self.list(Resource::Pod);
                self.stored(Resource::Service).map(|it| self.endpoints(it, &pods)).collect()
            }
            Resource::Node => self.nodes.iter().map(nodes::node).collect(),
            Resource::Namespace => {
                let used: std::collections::BTreeSet<_> = self
                    .documents
                    .iter()
                    .map(|it| it.namespace.as_str())
                    .chain(["default"])
                    .collect();
                let implied =
                    used.into_iter().filter(|name| all.iter().all(|it| meta(it, "name") != *name));
                implied
                    .map(|name| {
                        json!({
                            "apiVersion": "v1",
                            "kind": "Namespace",
                            "metadata": { "name": name, "uid": uid_of(name) },
                            "status": { "phase": "Active" },
                        })
                    })
                    .collect()
            }
            _ => Vec::new(),
        };
        all.extend(derived.into_iter().map(|it| versioned(it, 1)));
        all.sort_by(|a, b| {
            (meta(a, "namespace"), meta(a, "name")).cmp(&(meta(b, "namespace"), meta(b, "name")))
        });
        all
    }

    /// The EndpointSlice of a Service.
    fn endpoints(&self, document: &Document, pods: &[Value]) -> Value {
        let (service, name) = (&document.value, meta(&document.value, "name"));
        let wanted = services::Endpoint::of(service);
        let job = self.workloads.values().flatten().find(|job| wanted.selects(&job.spec));
        let port = |it: services::Port| json!({ "name": it.name.unwrap_or_default(), "port": it.target, "protocol": if it.udp { "UDP" } else { "TCP" } });
        let ports = wanted.ports(job.map(|it| &it.spec.labels)).into_iter().map(port);
        let is_selected = |pod: &&Value| {
            let mut selector = entries(&service["spec"]["selector"]);
            job.is_some()
                && meta(pod, "namespace") == document.namespace
                && pod["status"]["podIP"].is_string()
                && selector.all(|(key, it)| pod["metadata"]["labels"][key] == *it)
        };
        let endpoint = |pod: &Value| {
            let is_ready =
                items(&pod["status"]["conditions"]).any(|it| *it == condition("Ready", true));
            json!({
                "addresses": [pod["status"]["podIP"]],
                "conditions": { "ready": is_ready },
                "targetRef": { "kind": "Pod", "name": meta(pod, "name") },
            })
        };
        let identity = format!("{} endpoints", meta(service, "uid"));
        let mut metadata = child(service, name, &identity, document.updated);
        metadata["labels"] = json!({ "kubernetes.io/service-name": name });
        json!({
            "apiVersion": "discovery.k8s.io/v1",
            "kind": "EndpointSlice",
            "metadata": metadata,
            "addressType": "IPv4",
            "ports": ports.collect::<Vec<_>>(),
            "endpoints": pods.iter().filter(is_selected).map(endpoint).collect::<Vec<_>>(),
        })
    }

    /// The Jobs that CronJobs have started.
    fn runs(&self) -> impl Iterator<Item = (Value, &Workload)> {
        self.stored(Resource::CronJob).flat_map(|document| {
            let parent = &document.value;
            self.jobs_of(parent).filter_map(move |job| {
                let name = format!(
                    "{}-{}",
                    meta(parent, "name"),
                    job.spec.run_of.as_ref()?.due.0 / 60_000
                );
                let mut spec =
                    applied::of(parent, &job.spec)["spec"]["jobTemplate"]["spec"].clone();
                json_patch::merge(
                    &mut spec,
                    &json!({
                        "selector": { "matchLabels": { JOB_NAME_LABEL: name } },
                        "template": {
                            "metadata": { "labels": { JOB_NAME_LABEL: name, "job-name": name } },
                        },
                    }),
                );
                let metadata = child(parent, &name, &job.view.id.to_string(), job.view.submitted);
                Some((
                    json!({
                        "apiVersion": "batch/v1",
                        "kind": "Job",
                        "metadata": metadata,
                        "spec": spec,
                    }),
                    job,
                ))
            })
        })
    }

    pub fn with_status(&self, resource: Resource, document: &Document) -> Value {
        let job = self.job_of(&document.value);
        let mut object = applied::shown(&document.value, job.map(|job| &job.spec));
        let (name, namespace) = (meta(&document.value, "name"), document.namespace.as_str());
        let no_job = || {
            let missing = translate(resource, &document.value, &self.in_namespace(namespace))
                .ok()
                .and_then(|it| it.missing);
            missing.unwrap_or_else(|| {
                "its job is not known on this node; if it was removed, apply the object again"
                    .to_owned()
            })
        };
        let status = match (resource, job) {
            (Resource::Pod, job) => {
                let task = job.and_then(|it| it.tasks.last());
                return versioned(
                    pod(
                        object,
                        job.zip(task),
                        &if job.is_none() { no_job() } else { String::new() },
                    ),
                    document.version.counter,
                );
            }
            (Resource::Deployment | Resource::DaemonSet, Some(job)) => {
                let mut status = rollout(&object, job);
                if applied::is_waiting(&document.value) {
                    status["observedGeneration"] = object["metadata"]["generation"]
                        .as_u64()
                        .map(|number| number.saturating_sub(1))
                        .into();
                }
                status
            }
            (Resource::Job, Some(job)) => {
                restored_status(&object, job).unwrap_or_else(|| job_status(job))
            }
            (Resource::CronJob, Some(_)) => {
                json!({
                    "lastScheduleTime": self.jobs_of(&object)
                        .filter_map(|it| Some(it.spec.run_of.as_ref()?.due))
                        .max()
                        .map(timestamp),
                })
            }
            (Resource::Deployment | Resource::DaemonSet | Resource::Job, None) => {
                json!({
                    "conditions": [
                        {
                            "type": "Progressing",
                            "status": "False",
                            "reason": "Waiting",
                            "message": no_job(),
                        },
                    ],
                })
            }
            (Resource::Claim, _) => {
                let volume =
                    self.volumes.iter().find(|it| it.name == name && it.namespace == namespace);
                let phase = match volume.map_or(&[][..], |volume| &volume.copies) {
                    [] => "Pending",
                    all if all
                        .iter()
                        .any(|copy| copy.state == crate::volumes::CopyRole::Missing) =>
                    {
                        "Lost"
                    }
                    _ => "Bound",
                };
                json!({
                    "phase": phase,
                    "accessModes": object["spec"]["accessModes"],
                })
            }
            (Resource::Service, _) => {
                if let Some(found) = self
                    .services
                    .iter()
                    .find(|it| it.selects && it.name == name && it.namespace == namespace)
                    .filter(|_| object["spec"]["clusterIP"] != "None")
                {
                    (object["spec"]["clusterIP"], object["spec"]["clusterIPs"]) =
                        (json!(found.address), json!([found.address]));
                }
                self.load_balancer(object["spec"]["type"] == "LoadBalancer")
            }
            (Resource::Ingress, _) if !self.floating.is_empty() => self.load_balancer(true),
            (Resource::Namespace, _) => json!({ "phase": "Active" }),
            _ => Value::Null,
        };
        versioned(with(object, status), document.version.counter)
    }
}

fn with(mut object: Value, status: Value) -> Value {
    json_patch::merge(&mut object, &json!({ "status": status }));
    object
}

fn versioned(mut object: Value, version: u64) -> Value {
    let hash = ContentHash::of(object.to_string().as_bytes())
        .as_bytes()
        .first_chunk()
        .copied()
        .map_or(0, u64::from_be_bytes);
    object["metadata"]["resourceVersion"] =
        version.saturating_mul(VERSION_UNIT).saturating_add(hash % VERSION_UNIT).to_string().into();
    object
}

fn child(owner: &Value, name: &str, identity: &str, created: WallTime) -> Value {
    let reference = json!({
        "apiVersion": owner["apiVersion"],
        "kind": owner["kind"],
        "name": meta(owner, "name"),
        "uid": meta(owner, "uid"),
        "controller": true,
    });
    json!({
        "name": name,
        "namespace": meta(owner, "namespace"),
        "uid": uid_of(identity),
        "creationTimestamp": timestamp(created),
        "ownerReferences": [reference],
    })
}

fn condition(kind: &str, holds: bool) -> Value {
    json!({ "type": kind, "status": if holds { "True" } else { "False" } })
}

/// One pod for each replica, named `OWNER-INDEX`.
fn pods_of(owner: &Value, job: &Workload) -> Vec<Value> {
    let is_service = job.spec.kind == gossip_core::spec::JobKind::Service;
    let tasks = job.tasks.iter().filter(|it| {
        !((is_service && it.view.ended) || (job.spec.global && it.view.node.is_none()))
    });
    let newest: BTreeMap<_, _> = tasks.map(|it| (it.view.slot.index, it)).collect();
    let one = |(index, task): (u32, &Instance)| {
        let older = task.older.as_ref().map(|older| applied::of(owner, older));
        let owner = older.as_ref().unwrap_or(owner);
        let identity = format!(
            "{} {index} {} {}",
            job.view.id,
            task.view.tender,
            if is_service { task.view.restarts } else { 0 }
        );
        let mut metadata = child(
            owner,
            &format!("{}-{index}", meta(owner, "name")),
            &identity,
            if is_service { task.view.since } else { job.view.submitted },
        );
        for field in ["labels", "annotations"] {
            metadata[field] = entries(&template(owner)["metadata"][field])
                .map(|(key, it)| (key.clone(), it.clone()))
                .collect();
        }
        pod(
            json!({
                "apiVersion": "v1",
                "kind": "Pod",
                "metadata": metadata,
                "spec": template(owner)["spec"],
            }),
            Some((job, task)),
            "",
        )
    };
    newest.into_iter().map(one).collect()
}

/// Adds the status of its task to a pod. `why` says why it has none.
fn pod(mut object: Value, placed: Option<(&Workload, &Instance)>, why: &str) -> Value {
    let waiting = |reason: &str, message: &str| {
        json!({
            "waiting": { "reason": reason, "message": message },
        })
    };
    let (phase, state) = match placed {
        None => ("Pending", waiting("CreateContainerConfigError", why)),
        Some((job, Instance { view, .. })) => {
            let ended = |code: i32, reason: &str| {
                json!({
                    "terminated": {
                        "exitCode": code,
                        "reason": reason,
                        "message": view.detail,
                        "finishedAt": timestamp(view.since),
                    },
                })
            };
            match (view.state, view.exit_code.filter(|_| view.ended)) {
                (TaskState::Lost, _) if job.spec.reruns == Some(0) => {
                    ("Failed", ended(137, "NodeLost"))
                }
                (TaskState::Lost, None) => ("Unknown", waiting("NodeLost", &view.detail)),
                (_, Some(0)) => ("Succeeded", ended(0, "Completed")),
                (_, Some(code)) => (
                    "Failed",
                    ended(
                        code,
                        if view.cause == Some(EndCause::OutOfMemory) {
                            "OOMKilled"
                        } else {
                            "Error"
                        },
                    ),
                ),
                (TaskState::Pending, _) => ("Pending", waiting("Pending", &view.detail)),
                (TaskState::Starting, _) => ("Pending", waiting("ContainerCreating", &view.detail)),
                (TaskState::Restarting, _) if view.awaits_share => {
                    ("Pending", waiting("ContainerCreating", &view.detail))
                }
                (TaskState::Restarting, _) => {
                    ("Running", waiting("CrashLoopBackOff", &view.detail))
                }
                _ => ("Running", json!({ "running": { "startedAt": timestamp(view.since) } })),
            }
        }
    };
    let (task, is_running) = (placed.map(|it| it.1), state.get("running").is_some());
    let failed_init = task.and_then(|it| failed_init(&object, &it.view));
    let (is_ready, has_started) =
        (is_running && task.is_some_and(|it| it.is_ready), is_running || phase == "Succeeded");
    let status = |container: &Value, state: &Value| {
        json!({
            "name": container["name"],
            "image": container["image"],
            "imageID": "",
            "ready": is_ready,
            "started": state.get("running").is_some(),
            "restartCount": task.map_or(0, |it| it.view.restarts),
            "state": state,
        })
    };
    let done = json!({ "terminated": { "exitCode": 0, "reason": "Completed" } });
    let blocked = waiting("PodInitializing", "");
    let has_started = has_started
        || (failed_init.is_none() && task.is_some_and(|it| it.view.exit_code.is_some()));
    let init = items(&object["spec"]["initContainers"]).enumerate().map(|(at, it)| {
        let is_sidecar = it["restartPolicy"] == "Always";
        let own = match failed_init {
            Some(failed) if at == failed => &state,
            Some(failed) if at < failed && !is_sidecar => &done,
            _ if !has_started => &blocked,
            _ if is_sidecar => &state,
            _ => &done,
        };
        status(it, own)
    });
    let main = if failed_init.is_some() { &blocked } else { &state };
    let node = task.filter(|it| it.view.node.is_some()).map(|it| &it.view.node_name);
    let address = task.and_then(|it| it.address);
    let patch = json!({
        "metadata": {
            "annotations": task.map(|it| json!({ TASK_ANNOTATION: placement(it) }))
                .unwrap_or(json!({})),
        },
        "spec": {
            "nodeName": node.map(|it| json!(it)).or(object["spec"].get("nodeName").cloned()),
        },
        "status": {
            "phase": phase,
            "conditions": [
                condition("PodScheduled", node.is_some()),
                condition("Initialized", has_started),
                condition("ContainersReady", is_ready),
                condition("Ready", is_ready),
            ],
            "podIP": address,
            "podIPs": address.map(|it| [json!({ "ip": it })]),
            "startTime": placed.map(|it| timestamp(it.0.view.submitted)),
            "initContainerStatuses": init.collect::<Vec<_>>(),
            "containerStatuses": items(&object["spec"]["containers"])
                .map(|it| status(it, main))
                .collect::<Vec<_>>(),
        },
    });
    json_patch::merge(&mut object, &patch);
    object
}

/// Names this task alone, and not those that have its slot before or after it.
fn placement(task: &Instance) -> String {
    match task.view.node {
        Some(_) => format!("{}@{:x}", task.reference(), task.view.tender),
        None => task.reference(),
    }
}

/// The position of the init container that kept the task from starting.
fn failed_init(pod: &Value, task: &TaskView) -> Option<usize> {
    let EndCause::InitContainerFailed { container } = task.cause.as_ref()? else { return None };
    items(&pod["spec"]["initContainers"]).position(|init| init["name"] == *container)
}

fn rollout(object: &Value, job: &Workload) -> Value {
    // As in Kubernetes, replicas that a scale-down is ending do not count.
    let is_kept = |it: &&Instance| job.spec.global || it.view.slot.index <= job.view.wanted;
    let live = || {
        job.tasks.iter().filter(is_kept).filter(|it| {
            !it.view.ended && it.view.node.is_some() && it.view.state != TaskState::Lost
        })
    };
    let (all, updated, ready) = (
        live().count(),
        live().filter(|it| !it.view.older).count(),
        live().filter(|it| it.is_ready).count(),
    );
    let generation = &object["metadata"]["generation"];
    if job.spec.global {
        return json!({
            "observedGeneration": generation,
            "desiredNumberScheduled": all.max(job.view.wanted as usize),
            "currentNumberScheduled": all,
            "numberMisscheduled": 0,
            "updatedNumberScheduled": updated,
            "numberReady": ready,
            "numberAvailable": ready,
        });
    }
    let stuck = job.view.updating.as_ref().filter(|it| it.stuck);
    let mut progressing = condition("Progressing", stuck.is_none());
    json_patch::merge(
        &mut progressing,
        &json!({
            "reason": stuck.map(|_| "ProgressDeadlineExceeded"),
            "message": stuck.map(|it| &it.waits_for),
        }),
    );
    json!({
        "observedGeneration": generation,
        "replicas": all,
        "updatedReplicas": updated,
        "readyReplicas": ready,
        "availableReplicas": ready,
        "unavailableReplicas": (job.view.wanted as usize).saturating_sub(ready),
        "conditions": [condition("Available", ready >= job.view.wanted as usize), progressing],
    })
}

fn restored_status(object: &Value, job: &Workload) -> Option<Value> {
    let completions = object["metadata"]["annotations"][COMPLETIONS_ANNOTATION].as_str()?;
    let succeeded: u32 =
        completions.parse().ok().filter(|_| job.view.state == JobState::Stopped)?;
    Some(json!({ "succeeded": succeeded, "conditions": [condition("Complete", true)] }))
}

fn job_status(job: &Workload) -> Value {
    let (view, last) = (&job.view, job.tasks.iter().map(|it| it.view.since).max());
    let end = match view.state {
        JobState::Succeeded => Some("Complete"),
        JobState::Failed | JobState::Stopped => Some("Failed"),
        JobState::Pending | JobState::Running | JobState::Scheduled => None,
    };
    json!({
        "startTime": timestamp(view.submitted),
        "completionTime": last.filter(|_| end == Some("Complete")).map(timestamp),
        "active": view.running,
        "succeeded": view.succeeded,
        "failed": view.failed,
        "conditions": Vec::from_iter(end.map(|it| condition(it, true))),
    })
}
