//! Makes the job that the start of a stored container submits. Pure.

use gossip_core::container::{NetworkSpec, Pull, check_dns_name};
use gossip_core::spec::{CONTAINER_LABEL, JobKind, JobSpec, OnLoss, Program};

use super::translate::{TranslateError, Translation};
use super::{Record, text};
use crate::file::project::NUMBER_LABEL;
use crate::types::Complaint;

/// What the job of a container must know of other jobs.
#[derive(Debug, Default)]
pub struct JobNames {
    /// The name of its own job.
    pub own: Option<String>,
    /// That of the job whose network it shares.
    pub network_owner: Option<String>,
}

/// The job of a container, and the warnings about its configuration. `check` validates the spec.
pub fn translate(
    record: &Record,
    namespace: &str,
    names: &JobNames,
    check: fn(&JobSpec) -> Result<(), Complaint>,
) -> Result<(JobSpec, Vec<String>), TranslateError> {
    let mut config = record.config.clone();
    record.inherited.apply(&mut config);
    let platform = config.as_object_mut().and_then(|it| it.remove("Platform"));
    if let Some(owner) = text(&config["HostConfig"]["NetworkMode"]).strip_prefix("container:") {
        let name = names
            .network_owner
            .as_ref()
            .ok_or_else(|| TranslateError::invalid(format!("No such container: {owner}")))?;
        config["HostConfig"]["NetworkMode"] = format!("container:{name}").into();
    }
    let mut it = Translation::new(&config);
    it.inherited.clone_from(&record.inherited);
    it.set("name", names.own.clone().unwrap_or_else(|| format!("{:.12}", record.id)).into());
    it.set("namespace", namespace.into());
    it.set("platform", platform.unwrap_or_default());
    // Docker publishes a container whatever its health, and never runs it a second time elsewhere.
    it.set("publish_not_ready", true.into());
    [&record.name[..], &record.id[..12]]
        .into_iter()
        .filter(|it| check_dns_name(it).is_ok())
        .for_each(|name| it.push("network_alias", name.to_owned()));
    let mut spec = it.finish(Some(&record.node), check)?;
    spec.labels.insert(CONTAINER_LABEL.to_owned(), record.id.clone());
    for group in spec.groups.iter_mut().filter(|_| record.prefers_node) {
        group.prefers = record.node.parse().ok();
    }
    // Docker Compose has a container for each replica.
    spec.heals = spec.labels.get(NUMBER_LABEL).is_some_and(|number| number != "1");
    if spec.kind == JobKind::Batch {
        let has_policy = spec.tasks_mut().any(|it| it.restart.is_some());
        spec.on_loss = OnLoss::Wait;
        spec.reruns = (!has_policy).then_some(0);
    }
    for task in spec.tasks_mut() {
        if let Program::Container(it) = &mut task.run
            && it.network == NetworkSpec::Bridge
        {
            it.hostname.get_or_insert_with(|| record.id[..12].to_owned());
        }
        if let Some(image) = task.run.image_mut().filter(|_| !record.image_id.is_empty()) {
            image.pull = Pull::Never;
        }
    }
    Ok((spec, it.warnings))
}
