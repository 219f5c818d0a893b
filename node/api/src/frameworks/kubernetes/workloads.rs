//! Translates Pods, Deployments, DaemonSets, Jobs and CronJobs into jobs.

use gossip_core::schedule::{NEVER, Schedule};
use gossip_core::slot::check_job_name;
use gossip_core::spec::{CONTAINER_LABEL, JobSpec};
use serde_json::Value;

use super::notes::Notes;
use super::pod::{self, Translation};
use super::{HEALS_ANNOTATION, Resource, UID_LABEL, items, labels, meta, shortened, stateful};
use crate::frameworks::json::{Bad, Field};

/// The label that `kubectl logs job/NAME` selects by.
pub(super) const JOB_NAME_LABEL: &str = "batch.kubernetes.io/job-name";

/// The label of a job that holds a hash of its template's metadata.
pub const TEMPLATE_LABEL: &str = "starling.kubernetes.template";

/// The job of an object, and what the object lacks.
#[derive(Debug)]
pub struct Translated {
    pub spec: JobSpec,
    /// A ConfigMap, Secret or claim that it needs and that does not exist. It must not start yet.
    pub missing: Option<String>,
    pub warnings: Vec<String>,
}

/// The pod template of a workload. A Pod is its own.
pub fn template(object: &Value) -> &Value {
    ["/spec/jobTemplate/spec/template", "/spec/template"]
        .iter()
        .find_map(|it| object.pointer(it))
        .unwrap_or(object)
}

/// The `hostPath` volumes of a pod or a template.
pub fn host_paths(pod: &Value) -> impl Iterator<Item = &Value> {
    super::items(&pod["spec"]["volumes"]).filter_map(|volume| volume.get("hostPath"))
}

/// The name of an object's job.
pub fn job_name(object: &Value) -> String {
    let name = Notes::of(object).job_name.unwrap_or_else(|| meta(object, "name").to_owned());
    if check_job_name(&name).is_ok() { name } else { shortened(&name) }
}

/// `others` are the objects of its namespace. A StatefulSet gives the job of its first pod.
pub fn translate(resource: Resource, object: &Value, others: &[&Value]) -> Result<Translated, Bad> {
    if resource == Resource::StatefulSet {
        return translate(Resource::Pod, &stateful::sample(object), others);
    }
    let root = Field::root(object);
    let (mut it, spec) = (Translation::new(object, others), root.require("spec")?);
    it.set("name", job_name(object));
    it.set("namespace", meta(object, "namespace"));
    let template = match resource {
        Resource::Deployment | Resource::DaemonSet => service(&mut it, &spec, resource)?,
        Resource::Job => {
            it.set("rerun", (spec.value["backoffLimit"] == 0).then_some("never"));
            batch(&mut it, &spec)?
        }
        Resource::CronJob => {
            spec.allow(&[
                "schedule",
                "timeZone",
                "suspend",
                "concurrencyPolicy",
                "jobTemplate",
                "successfulJobsHistoryLimit",
                "failedJobsHistoryLimit",
                "startingDeadlineSeconds",
            ])?;
            it.warn_of(&spec.get("jobTemplate")?.get("metadata")?, &["labels", "annotations"])?;
            for name in ["successfulJobsHistoryLimit", "failedJobsHistoryLimit"] {
                if spec.value[name].as_i64().is_some_and(|limit| !(1..=10).contains(&limit)) {
                    it.warn(&spec.get(name)?, "the latest run is always kept, and at most ten are");
                }
            }
            it.overlaps = spec.value["concurrencyPolicy"] == "Allow";
            let field = spec.require("schedule")?;
            let schedule = field.as_text()?;
            // The job of a suspended CronJob has another schedule.
            Schedule::new(schedule.to_owned(), None).check().map_err(|why| field.invalid(why))?;
            it.set("cron", if spec.flag("suspend")? == Some(true) { NEVER } else { schedule });
            it.set("time_zone", spec.text("timeZone")?);
            batch(&mut it, &spec.require("jobTemplate")?.require("spec")?)?
        }
        _ => {
            // Two pods must not have one identity. The rules for volumes already ensure that.
            if object["metadata"]["annotations"][HEALS_ANNOTATION] != "true"
                && items(&spec.value["volumes"])
                    .filter_map(|volume| volume["persistentVolumeClaim"]["claimName"].as_str())
                    .all(|claim| it.export_of(claim).is_some())
            {
                it.set("on_loss", "wait");
            }
            match spec.text("restartPolicy")?.unwrap_or("Always") {
                "Always" => it.set("replicas", 1),
                // The client that created the pod replaces it if its node is lost.
                "Never" => it.set("rerun", "never"),
                "OnFailure" => it.set("restart", "on-failure"),
                _ => {
                    return Err(spec
                        .get("restartPolicy")?
                        .invalid("use Always, OnFailure or Never"));
                }
            }
            root
        }
    };
    let mut done = pod::translate(it, &template.require("spec")?)?;
    let created = host_paths(template.value).filter(|path| path["type"] == "DirectoryOrCreate");
    let created = created.filter_map(|path| path["path"].as_str());
    let created = Vec::from_iter(created.map(gossip_core::container::normalize_path));
    done.spec.groups.iter_mut().for_each(|group| group.sources_to_create.extend(created.clone()));
    done.spec.labels.extend(labels(template.value));
    done.spec.labels.insert(UID_LABEL.to_owned(), meta(object, "uid").to_owned());
    if let Some(revision) = stateful::revision_id(object) {
        done.spec.labels.insert(stateful::REVISION_ID_LABEL.to_owned(), revision);
    }
    if resource != Resource::Pod {
        done.spec.labels.insert(
            TEMPLATE_LABEL.to_owned(),
            super::uid_of(&template.value["metadata"].to_string()),
        );
    }
    if resource == Resource::CronJob {
        done.spec.replaces_runs = spec.value["concurrencyPolicy"] == "Replace";
        done.spec.start_deadline_s = spec.value["startingDeadlineSeconds"].as_u64();
    }
    done.spec.update.canaries = (spec.flag("paused")? == Some(true)).then_some(0);
    if done.spec.labels.contains_key(CONTAINER_LABEL) {
        return Err(Bad::Invalid(format!("the label {CONTAINER_LABEL} is reserved; remove it")));
    }
    super::applied::label(&mut done.spec, object);
    Ok(done)
}

fn service<'a>(
    it: &mut Translation<'_>,
    spec: &Field<'a>,
    resource: Resource,
) -> Result<Field<'a>, Bad> {
    spec.allow(&[
        "replicas",
        "selector",
        "template",
        "strategy",
        "updateStrategy",
        "minReadySeconds",
        "paused",
        "revisionHistoryLimit",
        "progressDeadlineSeconds",
    ])?;
    if spec.value["progressDeadlineSeconds"] != 600 {
        it.warn_of(spec, &["progressDeadlineSeconds"])?;
    }
    let template = spec.require("template")?;
    it.set(
        "update_monitor",
        spec.integer::<u32>("minReadySeconds")?.filter(|it| *it > 0).map(|it| format!("{it}s")),
    );
    let replicas = spec.integer::<u32>("replicas")?.unwrap_or(1);
    let strategy =
        spec.get(if resource == Resource::DaemonSet { "updateStrategy" } else { "strategy" })?;
    let amount = |name: &str, round: fn(f64) -> f64| {
        let field = strategy.get("rollingUpdate")?.get(name)?;
        let share = field
            .value
            .as_str()
            .and_then(|it| it.strip_suffix('%')?.parse::<f64>().ok())
            .map(|it| round(it * f64::from(replicas) / 100.0));
        field
            .value
            .as_f64()
            .or(share)
            .filter(|it| *it >= 0.0)
            .map(|it| it as u16)
            .or((!field.is_set()).then_some(0))
            .ok_or_else(|| field.invalid("use a number or a percentage"))
    };
    match (resource, strategy.text("type")?.unwrap_or("RollingUpdate")) {
        (Resource::DaemonSet, "RollingUpdate") => {
            if amount("maxSurge", f64::ceil)? > 0 {
                it.warn_of(&strategy.get("rollingUpdate")?, &["maxSurge"])?;
            }
            it.set("global", true);
            if strategy.value["rollingUpdate"]["maxUnavailable"].is_string() {
                it.warn(
                    &strategy.get("rollingUpdate")?.get("maxUnavailable")?,
                    "a percentage counts as one node; use a number",
                );
            }
            it.set("update_parallelism", amount("maxUnavailable", f64::ceil)?.max(1));
        }
        (Resource::Deployment, "Recreate") => {
            it.set("replicas", replicas);
            it.set("update_parallelism", 0);
        }
        (Resource::Deployment, "RollingUpdate") => {
            it.set("replicas", replicas);
            it.rolling =
                Some((amount("maxSurge", f64::ceil)?, amount("maxUnavailable", f64::floor)?));
        }
        _ => return Err(strategy.get("type")?.invalid("this value is not supported")),
    }
    Ok(template)
}

fn batch<'a>(it: &mut Translation<'_>, spec: &Field<'a>) -> Result<Field<'a>, Bad> {
    spec.allow(&[
        "template",
        "selector",
        "completions",
        "parallelism",
        "backoffLimit",
        "activeDeadlineSeconds",
        "completionMode",
        "ttlSecondsAfterFinished",
        "podReplacementPolicy",
        "manualSelector",
    ])?;
    if spec.text("completionMode")?.is_some_and(|it| it != "NonIndexed") {
        return Err(spec
            .get("completionMode")?
            .invalid("only NonIndexed is supported; each task has STARLING_INDEX, from 1"));
    }
    let (template, parallelism) =
        (spec.require("template")?, spec.integer::<u32>("parallelism")?.unwrap_or(1));
    if !matches!(template.require("spec")?.text("restartPolicy")?, Some("Never" | "OnFailure")) {
        return Err(template
            .get("spec")?
            .get("restartPolicy")?
            .invalid("it must be Never or OnFailure"));
    }
    let count = spec.integer::<u32>("completions")?.unwrap_or(parallelism);
    it.set("array", (count != 1).then_some(count));
    it.set("max_concurrent", (parallelism < count).then_some(parallelism));
    it.set(
        "restart",
        Some(spec.integer::<u32>("backoffLimit")?.unwrap_or(6))
            .filter(|it| *it > 0)
            .map(|it| format!("on-failure:{it}")),
    );
    it.set("time_limit", spec.integer::<u32>("activeDeadlineSeconds")?.map(|it| format!("{it}s")));
    Ok(template)
}
