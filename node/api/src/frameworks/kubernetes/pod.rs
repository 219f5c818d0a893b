//! Translates a pod's spec into a job. The first container is the main task, the others are its
//! sidecars, and init containers run before it.

use gossip_core::spec::SIDECARS_MAX;
use gossip_core::spec::{JobSpec, Program, TaskSpec};
use serde::Serialize;
use serde_json::{Map, Value, json};

use super::container::Container;
use super::services::PORT_LABEL;
use super::workloads::Translated;
use super::{entries, items, meta};
use crate::frameworks::json::{Bad, Field};
use crate::job::{JobRequest, Outside};

const FIELDS: [&str; 25] = [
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

    /// Another object of the namespace. If it is absent and not optional, the pod waits for it.
    pub(super) fn find(&mut self, kind: &str, name: &str, is_optional: bool) -> Option<&'a Value> {
        let found =
            self.others.iter().find(|it| it["kind"] == kind && meta(it, "name") == name).copied();
        if found.is_none() && !is_optional {
            self.lacks(format!("{kind} {name:?} not found"));
        }
        found
    }

    pub(super) fn lacks(&mut self, what: String) {
        self.missing.get_or_insert(what);
    }
}

pub(super) fn translate(mut it: Translation<'_>, pod: &Field<'_>) -> Result<Translated, Bad> {
    pod.allow(&FIELDS)?;
    placement(&mut it, pod)?;
    let (regular, first) = (pod.require("containers")?.items(), pod.list("initContainers")?);
    if regular.len() + first.len() > SIDECARS_MAX + 1 {
        return Err(pod.invalid(format!("a pod has at most {} containers", SIDECARS_MAX + 1)));
    }
    let ports = regular.iter().flat_map(|it| items(&it.value["ports"]));
    let published = ports
        .clone()
        .filter(|it| it["hostPort"].as_u64() > Some(0) && pod.value["hostNetwork"] != true);
    let published = published.map(|it| {
        format!(
            "{}:{}/{}",
            it["hostPort"],
            it["containerPort"],
            it["protocol"].as_str().unwrap_or("tcp").to_lowercase()
        )
    });
    it.set("publish", published.collect::<Vec<_>>());
    let mut job: Option<JobSpec> = None;
    for (at, field) in regular.iter().chain(&first).enumerate() {
        let is_init = at >= regular.len() && field.text("restartPolicy")? != Some("Always");
        let mut container = Container::read(&mut it, pod, field, at == 0)?;
        if at == 0 {
            // Two replicas must not write to one volume, so one that has a claim stops first.
            match it.rolling.filter(|it| *it != (0, 0)) {
                Some((surge, unavailable))
                    if container.has_volume() || it.fields["publish"] != json!([]) =>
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
            let task = TaskSpec { name: field.require("name")?.as_text()?.to_owned(), ..task };
            job.groups.iter_mut().for_each(|group| group.tasks.push(task.clone()));
        }
    }
    let mut spec =
        job.filter(|_| !regular.is_empty()).ok_or_else(|| pod.invalid("it needs a container"))?;
    spec.labels.extend(ports.filter_map(|it| {
        Some((format!("{PORT_LABEL}{}", it["name"].as_str()?), it["containerPort"].to_string()))
    }));
    spec.check().map_err(|bad| pod.invalid(bad))?;
    Ok(Translated { spec, missing: it.missing, warnings: it.warnings })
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
    it.warn_of(pod, &["subdomain"])?;
    let notes = [
        (
            "dnsPolicy",
            pod.text("dnsPolicy")?.is_some_and(|it| !it.starts_with("ClusterFirst")),
            "names are always resolved as with ClusterFirst",
        ),
        (
            "imagePullSecrets",
            !pod.get("imagePullSecrets")?.is_empty(),
            "this field has no effect; use `starling registry login`",
        ),
        (
            "serviceAccountName",
            pod.text("serviceAccountName")?.is_some_and(|it| it != "default"),
            "there are no service accounts; pass a token in a Secret",
        ),
        (
            "priority",
            pod.value["priority"].as_i64().is_some_and(|it| it != 0),
            "this field has no effect",
        ),
        (
            "automountServiceAccountToken",
            pod.value["automountServiceAccountToken"] == true,
            "there are no service accounts; pass a token in a Secret",
        ),
        (
            "containers",
            pod.value["containers"].get(1).is_some()
                && pod.text("restartPolicy")?.is_some_and(|it| it != "Always"),
            "the pod ends with its first container, and the others are restarted until then",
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
            Ok(format!("{task}/{other}"))
        }
        Some(other) => {
            Err(Bad::Malformed(format!("container {other} is not valid for pod {name}")))
        }
    }
}
