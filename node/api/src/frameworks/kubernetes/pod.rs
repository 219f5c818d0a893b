//! Translates a pod's spec into a job. The first container is the main task.

mod affinity;

use gossip_core::object::Kind;
use gossip_core::pod::affinity::{HOSTNAME, Relation};
use gossip_core::pod::{Content, Role, SANDBOX, Source};
use gossip_core::slot::SlotId;
use gossip_core::spec::{
    JobSpec, Program, SIDECARS_MAX, SPEC_BYTES_MAX, TaskSpec, is_sidecar_name,
};
use serde::Serialize;
use serde_json::{Map, Value, json};

use super::container::Container;
use super::notes::Notes;
use super::services::{PORT_LABEL, SUBDOMAIN_LABEL};
use super::workloads::{Translated, template};
use super::{Resource, entries, is_terminating, items, labels, meta, storage, uid_of};
use crate::frameworks::json::{Bad, Field};
use crate::job::{JobRequest, Outside};

/// The label of a job that lists the Secrets with its registry credentials, separated by commas.
pub const PULL_SECRETS_LABEL: &str = "starling.kubernetes.pull-secrets";

/// References can repeat a value any number of times. No job with this much is valid.
const EXPANDED_BYTES_MAX: usize = 4 * SPEC_BYTES_MAX;

const FIELDS: [&str; 30] = [
    "affinity",
    "topologySpreadConstraints",
    "shareProcessNamespace",
    "priorityClassName",
    "dnsConfig",
    "containers",
    "initContainers",
    "volumes",
    "restartPolicy",
    "terminationGracePeriodSeconds",
    "activeDeadlineSeconds",
    "hostname",
    "hostNetwork",
    "hostPID",
    "hostIPC",
    "hostAliases",
    "nodeName",
    "nodeSelector",
    "securityContext",
    "dnsPolicy",
    "imagePullSecrets",
    "serviceAccount",
    "serviceAccountName",
    "automountServiceAccountToken",
    "enableServiceLinks",
    "tolerations",
    "schedulerName",
    "priority",
    "preemptionPolicy",
    "subdomain",
];

/// What is known while one object is translated.
#[derive(Debug)]
pub struct Translation<'a> {
    pub(super) object: &'a Value,
    others: &'a [&'a Value],
    /// The fields of the main task's `JobRequest` that come from outside its container.
    fields: Map<String, Value>,
    /// How many replicas an update may add, and take away.
    pub(super) rolling: Option<(u16, u16)>,
    pub(super) overlaps: bool,
    expanded_bytes: usize,
    missing: Option<String>,
    warnings: Vec<String>,
}

impl<'a> Translation<'a> {
    pub(super) fn new(object: &'a Value, others: &'a [&'a Value]) -> Self {
        Self {
            object,
            others,
            fields: Map::new(),
            rolling: None,
            overlaps: false,
            expanded_bytes: 0,
            missing: None,
            warnings: Vec::new(),
        }
    }

    pub(super) fn set(&mut self, field: &str, value: impl Serialize) {
        self.fields
            .extend(Some(json!(value)).filter(|it| !it.is_null()).map(|it| (field.to_owned(), it)));
    }

    pub(super) fn warn(&mut self, field: &Field<'_>, why: &str) {
        self.warnings.push(field.invalid(why).to_string());
    }

    pub(super) fn warn_of(&mut self, parent: &Field<'_>, names: &[&str]) -> Result<(), Bad> {
        for name in names {
            if let Some(field) = Some(parent.get(name)?).filter(|it| !it.is_empty()) {
                self.warn(&field, "this field has no effect");
            }
        }
        Ok(())
    }

    pub(super) fn count(&mut self, bytes: usize) -> Result<(), Bad> {
        self.expanded_bytes = self.expanded_bytes.saturating_add(bytes);
        if self.expanded_bytes > EXPANDED_BYTES_MAX {
            return Err(Bad::Invalid(
                "the variables, arguments and files of a pod expand to more than 1 MiB".to_owned(),
            ));
        }
        Ok(())
    }

    /// Makes the pod wait unless this object exists.
    pub(super) fn require(&mut self, resource: Resource, name: &str) {
        if find(self.others, resource, name).is_none() {
            self.missing
                .get_or_insert_with(|| format!("{} {name:?} not found", resource.names().kind));
        }
    }

    /// Also one that is being deleted.
    fn find_claim(&self, name: &str) -> Option<&'a Value> {
        self.others.iter().copied().find(|other| {
            other["kind"] == Resource::Claim.names().kind && meta(other, "name") == name
        })
    }

    pub(super) fn export_of(&self, claim: &str) -> Option<storage::Export> {
        Notes::of(self.find_claim(claim)?).share
    }

    /// Makes the pod wait until a claim can be used.
    pub(super) fn require_claim(&mut self, name: &str) {
        self.require(Resource::Claim, name);
        if let Some(claim) = self.find_claim(name).filter(|claim| storage::awaits_volume(claim)) {
            let why = match Notes::of(claim).awaits_class {
                true => format!("the claim {name:?} is pending: {}", storage::missing_class(claim)),
                false => format!("the claim {name:?} has no PersistentVolume yet"),
            };
            self.missing.get_or_insert(why);
        }
    }

    /// The names in the pod's `imagePullSecrets`, or else in its account's.
    fn pull_secrets(&self) -> Option<String> {
        let sources = [&template(self.object)["spec"]].into_iter().chain(find(
            self.others,
            Resource::ServiceAccount,
            self.account(),
        ));
        let names = |source: &Value| {
            Vec::from_iter(
                items(&source["imagePullSecrets"]).filter_map(|secret| secret["name"].as_str()),
            )
            .join(",")
        };
        sources.map(names).find(|names| !names.is_empty())
    }

    /// Reads a reference to a ConfigMap or Secret.
    pub(super) fn source(&mut self, kind: Kind, reference: &Field<'_>) -> Result<Source, Bad> {
        let name = reference
            .text("secretName")?
            .map_or_else(|| reference.require("name")?.as_text(), Ok)?;
        let source =
            Source { kind, name: name.to_owned(), optional: reference.value["optional"] == true };
        if !source.optional {
            self.require(resource_of(&source), name);
        }
        Ok(source)
    }

    pub(super) fn key(&mut self, source: &Source, key: &str) -> Content {
        let (resource, name) = (resource_of(source), &source.name);
        if !source.optional
            && !find(self.others, resource, name).into_iter().flat_map(keys).any(|own| own == key)
        {
            self.missing.get_or_insert_with(|| {
                format!("{} {name:?} has no key {key:?}", resource.names().kind)
            });
        }
        Content::Key(source.clone(), key.to_owned())
    }

    pub(super) fn account(&self) -> &'a str {
        template(self.object)["spec"]["serviceAccountName"].as_str().unwrap_or("default")
    }

    pub(super) fn mounts_token(&self) -> bool {
        let mut settings = [&template(self.object)["spec"]].into_iter().chain(find(
            self.others,
            Resource::ServiceAccount,
            self.account(),
        ));
        settings.find_map(|object| object["automountServiceAccountToken"].as_bool()).unwrap_or(true)
    }
}

fn find<'a>(others: &[&'a Value], resource: Resource, name: &str) -> Option<&'a Value> {
    others
        .iter()
        .copied()
        .find(|other| other["kind"] == resource.names().kind && meta(other, "name") == name)
        .filter(|other| !is_terminating(other))
}

fn keys(object: &Value) -> impl Iterator<Item = &String> {
    entries(&object["data"]).chain(entries(&object["binaryData"])).map(|(key, _)| key)
}

pub fn resource_of(source: &Source) -> Resource {
    if source.kind == Kind::Secret { Resource::Secret } else { Resource::ConfigMap }
}

/// The name of the task of any container but the first. Tasks have shorter names than containers.
pub fn task_name(container: &str) -> String {
    if is_sidecar_name(container) && container != SANDBOX {
        container.to_owned()
    } else {
        format!("{container:.15}-{:.8}", uid_of(container))
    }
}

/// What the names of a job's pods start with. For a run of a CronJob, it is the name of its Job.
pub(super) fn prefix(owner: &Value, job: &JobSpec) -> String {
    match job.run_of {
        Some(run) if owner["kind"] == "CronJob" => {
            format!("{}-{}", meta(owner, "name"), run.due.0 / 60_000)
        }
        _ => Notes::of(owner).job_name.unwrap_or_else(|| meta(owner, "name").to_owned()),
    }
}

/// The name of a workload's pod.
pub fn name(owner: Option<&Value>, job: &JobSpec, index: u32) -> String {
    format!("{}-{index}", owner.map_or_else(|| job.name.clone(), |owner| prefix(owner, job)))
}

/// The name under which a pod is listed while its predecessor runs.
pub fn suffixed_name(pod: &Value) -> String {
    format!("{}x{:.5}", meta(pod, "name"), meta(pod, "uid"))
}

/// The uid of a workload's pod. Under released agents, each restart made a new pod.
pub fn uid(slot: &SlotId, tender: u64, restarts: u32) -> String {
    uid_of(&format!("{} {} {tender} {restarts}", slot.job, slot.index))
}

/// A container cannot configure the network of a sandbox. If the first one needs to, it holds the
/// network itself, and the others are native sidecars.
fn has_sandbox(context: &mut Translation<'_>, containers: &[&Field<'_>]) -> Result<bool, Bad> {
    let mut has_sandbox = containers.len() > 1;
    for (at, container) in containers.iter().enumerate().filter(|_| containers.len() > 1) {
        let added = container.get("securityContext")?.get("capabilities")?.get("add")?;
        if items(added.value)
            .filter_map(Value::as_str)
            .any(|name| ["NET_ADMIN", "NET_RAW", "ALL"].iter().any(|own| name.ends_with(own)))
        {
            has_sandbox &= at > 0;
            let effect = if at == 0 {
                "with network capabilities, the other containers start and end with this one, \
                 and are not probed"
            } else {
                "only the first container can configure the pod's network"
            };
            context.warn(&added, effect);
        }
    }
    Ok(has_sandbox)
}

pub(super) fn translate(mut it: Translation<'_>, pod: &Field<'_>) -> Result<Translated, Bad> {
    pod.allow(&FIELDS)?;
    placement(&mut it, pod)?;
    let (regular, first) = (pod.require("containers")?.items(), pod.list("initContainers")?);
    if regular.len() + first.len() > SIDECARS_MAX + 1 {
        return Err(pod.invalid(format!("a pod has at most {} containers", SIDECARS_MAX + 1)));
    }
    let ports = regular.iter().chain(&first).flat_map(|it| items(&it.value["ports"]));
    let published = ports
        .clone()
        .filter(|it| it["hostPort"].as_u64() > Some(0) && pod.value["hostNetwork"] != true);
    let published = published.map(|it| {
        let address = it["hostIP"]
            .as_str()
            .map(|ip| if ip.contains(':') { format!("[{ip}]:") } else { format!("{ip}:") });
        format!(
            "{}{}:{}/{}",
            address.unwrap_or_default(),
            it["hostPort"],
            it["containerPort"],
            it["protocol"].as_str().unwrap_or("tcp").to_lowercase()
        )
    });
    it.set("publish", published.collect::<Vec<_>>());
    let mut job: Option<JobSpec> = None;
    let has_sandbox = has_sandbox(&mut it, &Vec::from_iter(regular.iter().chain(&first)))?;
    for (at, field) in regular.iter().chain(&first).enumerate() {
        let is_init = at >= regular.len() && field.text("restartPolicy")? != Some("Always");
        let mut container = Container::read(&mut it, pod, field)?;
        container.pod.has_sandbox = has_sandbox;
        if at < regular.len() {
            it.warn_of(field, &["restartPolicy"])?;
        }
        container.pod.role = if at < regular.len() {
            Role::Regular
        } else if is_init {
            Role::Init
        } else {
            Role::Sidecar
        };
        if at == 0 {
            (container.pod.affinity, container.pod.overlaps) =
                (affinity::read(&mut it, pod)?, it.overlaps);
            container.pod.full_name =
                pod.text("hostname")?.zip(pod.text("subdomain")?).map(|(host, subdomain)| {
                    format!("{host}.{subdomain}.{}.svc.cluster.local", meta(it.object, "namespace"))
                });
            // Two replicas must not write to one volume, so one that has a claim stops first.
            match it.rolling.filter(|it| *it != (0, 0)) {
                Some((surge, unavailable))
                    if has_data(pod) || it.fields["publish"] != json!([]) =>
                {
                    it.set("update_parallelism", surge.max(unavailable))
                }
                Some((surge, unavailable)) => it.fields.extend([
                    ("update_max_surge".to_owned(), surge.into()),
                    ("update_max_unavailable".to_owned(), unavailable.into()),
                ]),
                None => {}
            }
            container.fields.extend(it.fields.clone());
        } else {
            container.fields.insert("name".to_owned(), "sidecar".into());
            container.fields.extend(
                it.fields.get("time_limit").map(|limit| ("time_limit".to_owned(), limit.clone())),
            );
        }
        let request = JobRequest::from_fields(&container.fields)
            .map_err(|error| field.invalid(format!("{}: {}", error.field, error.reason)))?;
        let mut spec =
            request.spec(&Outside::NONE, |_| Ok(())).map_err(|it| field.invalid(it.one_line()))?;
        spec.tasks_mut().for_each(|task| container.finish(task));
        let Some(job) = &mut job else {
            job = Some(spec);
            continue;
        };
        for mut task in spec.groups.into_iter().flat_map(|it| it.tasks) {
            if let (Program::Container(own), true) = (&mut task.run, is_init) {
                // It runs alone, within what is reserved for the others.
                (own.runs_first, task.resources) =
                    (true, gossip_core::resources::Resources::new(1, 1 << 20));
            }
            let task = TaskSpec {
                name: task_name(field.require("name")?.as_text()?),
                health: None,
                ..task
            };
            job.groups.iter_mut().for_each(|group| group.tasks.push(task.clone()));
        }
    }
    let mut spec =
        job.filter(|_| !regular.is_empty()).ok_or_else(|| pod.invalid("it needs a container"))?;
    spec.labels.extend(ports.filter_map(|it| {
        Some((format!("{PORT_LABEL}{}", it["name"].as_str()?), it["containerPort"].to_string()))
    }));
    spec.labels
        .extend(pod.text("subdomain")?.map(|name| (SUBDOMAIN_LABEL.to_owned(), name.to_owned())));
    spec.labels.extend(it.pull_secrets().map(|names| (PULL_SECRETS_LABEL.to_owned(), names)));
    // A probe shows when a new pod works, so it need not be observed.
    if spec.pod().is_some_and(|main| main.delays_readiness())
        && !it.fields.contains_key("update_monitor")
    {
        spec.update.monitor_ms = 0;
    }
    spread_replicas(&mut spec, &labels(template(it.object)));
    spec.check().map_err(|bad| pod.invalid(bad))?;
    Ok(Translated { spec, missing: it.missing, warnings: it.warnings })
}

/// Replicas that are placed in one auction do not see each other, so native rules keep them apart.
fn spread_replicas(job: &mut JobSpec, labels: &gossip_core::labels::Labels) {
    for group in job.groups.iter_mut().filter(|_| !job.global) {
        let terms = group.pod().map(|pod| pod.affinity.pods.clone()).unwrap_or_default();
        for term in terms
            .iter()
            .filter(|term| term.relation != Relation::Near && term.selector.matches(labels))
        {
            if term.topology != HOSTNAME {
                group.spread.extend(format!("node.labels.{}", term.topology).parse());
            } else if (term.relation, term.weight) == (Relation::Apart, None) {
                group.max_per_node = Some(std::num::NonZeroU32::MIN);
            }
        }
    }
}

/// Whether any of its containers mounts a claim, or writes to a host path.
fn has_data(pod: &Field<'_>) -> bool {
    let containers = items(&pod.value["containers"]).chain(items(&pod.value["initContainers"]));
    containers.flat_map(|container| items(&container["volumeMounts"])).any(|mount| {
        items(&pod.value["volumes"]).filter(|volume| volume["name"] == mount["name"]).any(
            |volume| {
                volume["persistentVolumeClaim"].is_object()
                    || (volume["hostPath"].is_object() && mount["readOnly"] != true)
            },
        )
    })
}

fn placement(it: &mut Translation<'_>, pod: &Field<'_>) -> Result<(), Bad> {
    let mut constraints = Vec::from_iter(
        pod.text("nodeName")?.filter(|it| !it.is_empty()).map(|it| format!("node.hostname=={it}")),
    );
    for (key, value) in entries(&pod.value["nodeSelector"]) {
        let about = match key.as_str() {
            "kubernetes.io/hostname" => "node.hostname".to_owned(),
            "kubernetes.io/os" => "node.platform.os".to_owned(),
            "kubernetes.io/arch" => "node.platform.arch".to_owned(),
            label => format!("node.labels.{label}"),
        };
        constraints.push(format!("{about}=={}", value.as_str().unwrap_or_default()));
    }
    it.set("constraint", constraints);
    it.set(
        "hostname",
        pod.text("hostname")?.or((it.object["kind"] == "Pod")
            .then(|| meta(it.object, "name"))
            .filter(|it| it.len() <= 63 && pod.value["hostNetwork"] != true)),
    );
    it.set("network", (pod.flag("hostNetwork")? == Some(true)).then_some("host"));
    it.set("time_limit", pod.integer::<u32>("activeDeadlineSeconds")?.map(|it| format!("{it}s")));
    let hosts = items(&pod.value["hostAliases"]).flat_map(|alias| {
        items(&alias["hostnames"])
            .filter_map(|name| Some(format!("{}:{}", name.as_str()?, alias["ip"].as_str()?)))
    });
    it.set("add_host", hosts.collect::<Vec<_>>());
    it.warn_of(pod, &["shareProcessNamespace", "priorityClassName", "dnsConfig"])?;
    let notes = [
        (
            "dnsPolicy",
            pod.text("dnsPolicy")?.is_some_and(|it| !it.starts_with("ClusterFirst")),
            "names are always resolved as with ClusterFirst",
        ),
        (
            "serviceAccountName",
            it.account() != "default"
                && find(it.others, Resource::ServiceAccount, it.account()).is_none(),
            "the pod has no access to the API until this account exists",
        ),
        ("preemptionPolicy", pod.value["preemptionPolicy"] == "Never", "this field has no effect"),
        (
            "priority",
            pod.value["priority"].as_i64().is_some_and(|it| it != 0),
            "this field has no effect",
        ),
        (
            "schedulerName",
            pod.text("schedulerName")?.is_some_and(|it| it != "default-scheduler"),
            "pods are always placed by bidding",
        ),
    ];
    for (name, _, why) in notes.into_iter().filter(|it| it.1) {
        it.warn(&pod.get(name)?, why);
    }
    Ok(())
}

/// The name of the task of one of a pod's containers, or of its first.
pub fn task_of(pod: &Value, container: Option<&str>) -> Result<String, Bad> {
    let (name, spec) = (meta(pod, "name"), &pod["spec"]);
    let task = pod["metadata"]["annotations"][super::TASK_ANNOTATION]
        .as_str()
        .ok_or_else(|| Bad::Malformed(format!("pod {name} is waiting to start")))?;
    match container.filter(|it| !it.is_empty() && spec["containers"][0]["name"] != *it) {
        None => Ok(task.to_owned()),
        Some(other)
            if items(&spec["containers"])
                .chain(items(&spec["initContainers"]))
                .any(|it| it["name"] == other) =>
        {
            Ok(format!("{task}/{}", task_name(other)))
        }
        Some(other) => {
            Err(Bad::Malformed(format!("container {other} is not valid for pod {name}")))
        }
    }
}
