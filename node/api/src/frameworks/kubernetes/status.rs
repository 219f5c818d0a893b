//! Derives the objects that clients see from the stored ones and the state of their jobs.

mod endpoints;
mod events;
mod implied;
mod nodes;
mod pods;
mod revisions;

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use gossip_core::id::ContentHash;
use gossip_core::moment::WallTime;
use serde_json::{Value, json};
use starling_core::view::volume_views::VolumeView;
use starling_core::view::{JobState, NodeView, TaskState};

pub use self::events::event;
pub use self::nodes::node_change;
pub use self::pods::placement;

use super::notes::{Notes, REVISION};
use super::stateful::{self, Members};
use super::workloads::{JOB_NAME_LABEL, translate};
use super::{
    COMPLETIONS_ANNOTATION, Resource, annotate, applied, budgets, items, labels, meta, pod,
    storage, uid_of,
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
    /// Deleted jobs whose pods still run, with the objects that they had.
    pub deleted: Vec<(Arc<Document>, Workload)>,
    pub nodes: Vec<NodeView>,
    pub volumes: Vec<VolumeView>,
    pub services: Vec<ServiceView>,
    pub floating: Vec<std::net::Ipv4Addr>,
    pub now: WallTime,
    /// The namespace that was read, if it was only one.
    pub namespace: Option<String>,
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

    /// A `service` with pods is certain to answer only on their nodes and on entry nodes.
    fn load_balancer(&self, is_public: bool, service: Option<&ServiceView>) -> Value {
        let pods = service.map_or(&[][..], |service| &service.endpoints);
        let answers = |node: &NodeView| {
            pods.is_empty()
                || gossip_core::overlay::is_entry_node(&node.labels)
                || pods.iter().any(|pod| pod.node == node.name)
        };
        let nodes = self
            .nodes
            .iter()
            .filter(|node| self.floating.is_empty() && node.is_reachable() && answers(node))
            .filter_map(nodes::address);
        let addresses: Vec<_> = self
            .floating
            .iter()
            .map(|ip| (*ip).into())
            .chain(nodes)
            .map(|ip: std::net::IpAddr| json!({ "ip": ip }))
            .collect();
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
        let pods = LazyCell::new(|| self.list(Resource::Pod));
        let listed = self
            .stored(resource)
            .filter(|document| resource != Resource::Pod && !Notes::is_orphaned(&document.value));
        let mut all: Vec<_> =
            listed.map(|document| self.shown(resource, document, &pods)).collect();
        let own_pods = |document: &Document| {
            self.job_of(&document.value)
                .map(|job| pods::of_workload(&applied::of(&document.value, &job.spec), job))
                .unwrap_or_default()
        };
        let wanted = |document: &Document| {
            applied::shown(&document.value, self.job_of(&document.value).map(|job| &job.spec))
        };
        let of = |resources: &'static [Resource]| {
            resources.iter().flat_map(|resource| self.stored(*resource))
        };
        let derived: Vec<_> = match resource {
            Resource::Pod => {
                all = self.pods();
                Vec::new()
            }
            Resource::Job => self
                .runs()
                .map(|(object, job)| with(object.clone(), job_status(&object, job)))
                .collect(),
            Resource::Endpoints | Resource::EndpointSlice => of(&[Resource::Service])
                .map(|service| endpoints::of(resource, &service.value, &pods))
                .collect(),
            Resource::ReplicaSet => of(&[Resource::Deployment])
                .flat_map(|owner| revisions::replica_sets(&wanted(owner), &own_pods(owner)))
                .collect(),
            Resource::ControllerRevision => of(&[Resource::StatefulSet, Resource::DaemonSet])
                .flat_map(|owner| revisions::controller_revisions(&wanted(owner)))
                .collect(),
            Resource::Event => {
                [Resource::Pod, Resource::Deployment, Resource::DaemonSet, Resource::Job]
                    .into_iter()
                    .flat_map(|about| self.list(about))
                    .flat_map(|object| events::of(&object))
                    .chain(
                        self.stored(Resource::Claim)
                            .filter_map(|claim| events::of_claim(&claim.value)),
                    )
                    .collect()
            }
            Resource::Node => self.nodes.iter().map(nodes::node).collect(),
            _ => implied::of(self, resource)
                .into_iter()
                .filter(|implied| {
                    all.iter().all(|stored| {
                        ["name", "namespace"]
                            .iter()
                            .any(|field| meta(stored, field) != meta(implied, field))
                    })
                })
                .collect(),
        };
        all.extend(derived.into_iter().map(|object| versioned(object, 1)));
        all.sort_by(|a, b| {
            (meta(a, "namespace"), meta(a, "name")).cmp(&(meta(b, "namespace"), meta(b, "name")))
        });
        all
    }

    /// A pod keeps its name until it has ended. Meanwhile its successor's name has a suffix.
    fn pods(&self) -> Vec<Value> {
        let deleted = self.deleted.iter().map(|(owner, job)| (&**owner, job));
        let owners = [Resource::Deployment, Resource::DaemonSet, Resource::Job]
            .into_iter()
            .flat_map(|resource| self.stored(resource));
        let present = owners.filter_map(|owner| Some((owner, self.job_of(&owner.value)?)));
        let runs = self
            .stored(Resource::CronJob)
            .flat_map(|owner| self.jobs_of(&owner.value).map(move |job| (owner, job)));
        let stored = self.stored(Resource::Pod).map(|pod| self.with_status(Resource::Pod, pod));
        let (mut all, mut names) = (Vec::from_iter(stored), BTreeSet::new());
        for (owner, job) in deleted.chain(present).chain(runs) {
            let own = match owner.resource() {
                Some(Resource::Pod) => {
                    let mut pod = applied::shown(&owner.value, Some(&job.spec));
                    Notes::hide(&mut pod);
                    if meta(&pod, "creationTimestamp").is_empty() {
                        pod["metadata"]["creationTimestamp"] = timestamp(job.view.submitted).into();
                    }
                    Vec::from_iter(
                        job.tasks.last().map(|task| pods::with_status(pod, Some((job, task)), "")),
                    )
                }
                Some(Resource::CronJob) => run_of(&owner.value, job)
                    .map(|run| pods::of_workload(&run, job))
                    .unwrap_or_default(),
                _ => pods::of_workload(&applied::of(&owner.value, &job.spec), job),
            };
            // Another node may have accepted a new Pod of that name.
            let is_replaced = owner.resource() == Some(Resource::Pod)
                && self.documents.iter().any(|other| {
                    other.name == owner.name && other.full_name() == owner.full_name()
                });
            for mut pod in own {
                if is_replaced || !names.insert((owner.full_name(), meta(&pod, "name").to_owned()))
                {
                    pod["metadata"]["name"] = pod::suffixed_name(&pod).into();
                }
                all.push(versioned(self.with_host(pod), 1));
            }
        }
        all
    }

    /// Adds the address of its node, which is also that of a pod in the host's network.
    fn with_host(&self, mut pod: Value) -> Value {
        if let Some(ip) = self
            .nodes
            .iter()
            .find(|node| pod["spec"]["nodeName"] == node.name)
            .and_then(nodes::address)
        {
            pod["status"]["hostIP"] = json!(ip);
            if pod["spec"]["hostNetwork"] == true {
                pod["status"]["podIP"] = json!(ip);
            }
        }
        pod
    }

    fn budget_status(&self, object: &Value, pods: &[Value]) -> Value {
        let budget = budgets::of(object);
        let selects = |owner: &Value, pod: &Value| {
            meta(owner, "namespace") == meta(object, "namespace")
                && budget.as_ref().is_some_and(|budget| budget.selector.matches(&labels(pod)))
        };
        let mut own: Vec<_> = pods.iter().filter(|pod| selects(pod, pod)).collect();
        // A pod and its successor count as one.
        own.sort_by_key(|pod| (pods::slot(pod), !is_ready(pod)));
        own.dedup_by_key(|pod| pods::slot(pod));
        // A StatefulSet has no object for a pod that it is about to replace.
        let sets = self
            .stored(Resource::StatefulSet)
            .map(|set| &set.value)
            .filter(|set| selects(set, &set["spec"]["template"]));
        let wanted = sets.flat_map(stateful::ordinals).count()
            + own.iter().filter(|pod| stateful::owner_of(pod).is_none()).count();
        let (expected, healthy) =
            (wanted.max(own.len()) as u32, own.iter().filter(|pod| is_ready(pod)).count() as u32);
        let desired = budget.map_or(0, |budget| budget.desired(expected));
        json!({
            "observedGeneration": object["metadata"]["generation"],
            "expectedPods": expected,
            "currentHealthy": healthy,
            "desiredHealthy": desired,
            "disruptionsAllowed": healthy.saturating_sub(desired),
        })
    }

    /// The Jobs that CronJobs have started.
    fn runs(&self) -> impl Iterator<Item = (Value, &Workload)> {
        self.stored(Resource::CronJob).flat_map(|document| {
            self.jobs_of(&document.value)
                .filter_map(|job| Some((run_of(&document.value, job)?, job)))
        })
    }

    pub fn with_status(&self, resource: Resource, document: &Document) -> Value {
        self.shown(resource, document, &LazyCell::new(|| self.list(Resource::Pod)))
    }

    fn shown(
        &self,
        resource: Resource,
        document: &Document,
        pods: &dyn std::ops::Deref<Target = Vec<Value>>,
    ) -> Value {
        let job = self.job_of(&document.value);
        let mut object = applied::shown(&document.value, job.map(|job| &job.spec));
        Notes::hide(&mut object);
        if resource == Resource::Deployment {
            annotate(
                &mut object,
                REVISION,
                Some(Notes::of(&document.value).revision().to_string()),
            );
        }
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
                    self.with_host(pods::with_status(
                        object,
                        job.zip(task),
                        &if job.is_none() { no_job() } else { String::new() },
                    )),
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
                    status["conditions"] = json!([waiting(&no_job())]);
                }
                status
            }
            (Resource::Job, Some(job)) => {
                restored_status(&object, job).unwrap_or_else(|| job_status(&object, job))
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
                let mut status = json!({ "conditions": [waiting(&no_job())] });
                // Clients require these fields.
                for count in [
                    "currentNumberScheduled",
                    "desiredNumberScheduled",
                    "numberMisscheduled",
                    "numberReady",
                ]
                .into_iter()
                .filter(|_| resource == Resource::DaemonSet)
                {
                    status[count] = 0.into();
                }
                status
            }
            (Resource::Claim, _) => {
                let volume =
                    self.volumes.iter().find(|it| it.name == name && it.namespace == namespace);
                let phase = match volume.map_or(&[][..], |volume| &volume.copies) {
                    _ if Notes::of(&document.value).share.is_some() => "Bound",
                    _ if storage::awaits_volume(&document.value) => "Pending",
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
                    "capacity": (phase == "Bound").then_some(&object["spec"]["resources"]["requests"]),
                })
            }
            (Resource::PersistentVolume, _) => {
                let claims = self.stored(Resource::Claim).map(|claim| &claim.value);
                json!({ "phase": storage::phase(&object, claims) })
            }
            (Resource::Service, _) => {
                let service = self
                    .services
                    .iter()
                    .find(|it| it.selects && it.name == name && it.namespace == namespace);
                if let Some(found) = service.filter(|_| {
                    object["spec"]["clusterIP"] != "None"
                        && object["spec"]["type"] != "ExternalName"
                }) {
                    (object["spec"]["clusterIP"], object["spec"]["clusterIPs"]) =
                        (json!(found.address), json!([found.address]));
                }
                self.load_balancer(object["spec"]["type"] == "LoadBalancer", service)
            }
            (Resource::StatefulSet, _) => Members::of(&document.value, pods, self.now).status(),
            (Resource::DisruptionBudget, _) => self.budget_status(&object, pods),
            (Resource::Ingress, _) => self.load_balancer(true, None),
            (Resource::Namespace, _) => json!({ "phase": "Active" }),
            _ => Value::Null,
        };
        versioned(with(object, status), document.version.counter)
    }
}

/// The Job of one run of a CronJob.
fn run_of(parent: &Value, job: &Workload) -> Option<Value> {
    let name = job.spec.run_of.map(|_| pod::prefix(parent, &job.spec))?;
    let mut spec = applied::of(parent, &job.spec)["spec"]["jobTemplate"]["spec"].clone();
    let generated = json!({
        "selector": { "matchLabels": { JOB_NAME_LABEL: name } },
        "template": { "metadata": { "labels": { JOB_NAME_LABEL: name, "job-name": name } } },
    });
    json_patch::merge(&mut spec, &generated);
    let metadata =
        child(parent, &name, &uid_of(&job.view.id.to_string()), Some(job.view.submitted));
    Some(json!({ "apiVersion": "batch/v1", "kind": "Job", "metadata": metadata, "spec": spec }))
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

pub(super) fn owner_reference(owner: &Value) -> Value {
    json!({
        "apiVersion": owner["apiVersion"],
        "kind": owner["kind"],
        "name": meta(owner, "name"),
        "uid": meta(owner, "uid"),
        "controller": true,
    })
}

/// The metadata of a derived object. By default it is as old as its owner.
fn child(owner: &Value, name: &str, uid: &str, created: Option<WallTime>) -> Value {
    let created = created.map_or_else(|| meta(owner, "creationTimestamp").to_owned(), timestamp);
    json!({
        "name": name,
        "namespace": meta(owner, "namespace"),
        "uid": uid,
        "creationTimestamp": created,
        "ownerReferences": [owner_reference(owner)],
    })
}

pub fn is_ready(pod: &Value) -> bool {
    items(&pod["status"]["conditions"])
        .any(|condition| condition["type"] == "Ready" && condition["status"] == "True")
}

fn waiting(why: &str) -> Value {
    json!({ "type": "Progressing", "status": "False", "reason": "Waiting", "message": why })
}

fn condition(kind: &str, holds: bool) -> Value {
    json!({ "type": kind, "status": if holds { "True" } else { "False" } })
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
    let is_done = [all, updated, ready] == [job.view.wanted as usize; 3];
    let progress = if is_done { "NewReplicaSetAvailable" } else { "ReplicaSetUpdated" };
    let mut progressing = condition("Progressing", stuck.is_none());
    json_patch::merge(
        &mut progressing,
        &json!({
            "reason": stuck.map_or(progress, |_| "ProgressDeadlineExceeded"),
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

/// When a Job with this spec is stopped.
pub fn deadline(spec: &Value, job: &Workload) -> Option<WallTime> {
    Some(WallTime(
        job.view
            .submitted
            .0
            .saturating_add(spec["activeDeadlineSeconds"].as_u64()?.saturating_mul(1000)),
    ))
}

fn job_status(object: &Value, job: &Workload) -> Value {
    let (view, last) = (&job.view, job.tasks.iter().map(|it| it.view.since).max());
    let end = match view.state {
        JobState::Succeeded => Some("Complete"),
        JobState::Failed | JobState::Stopped => Some("Failed"),
        JobState::Pending | JobState::Running | JobState::Scheduled => None,
    };
    let mut conditions = Vec::from_iter(end.map(|kind| condition(kind, true)));
    if let (Some("Failed"), [failed]) = (end, &mut conditions[..]) {
        let (reason, message) = match (deadline(&object["spec"], job), view.state) {
            (Some(end), state) if state == JobState::Stopped || last >= Some(end) => {
                ("DeadlineExceeded", "The Job did not finish before its deadline")
            }
            (_, JobState::Stopped) => ("Stopped", "The job was stopped"),
            _ => ("BackoffLimitExceeded", "A pod failed too often"),
        };
        (failed["reason"], failed["message"]) = (reason.into(), message.into());
    }
    json!({
        "startTime": timestamp(view.submitted),
        "completionTime": last.filter(|_| end == Some("Complete")).map(timestamp),
        "active": view.running,
        "succeeded": view.succeeded,
        "failed": view.failed,
        "conditions": conditions,
    })
}
