//! Adds to a commit what makes the job of a workload match its object.

use gossip_core::container::{MountSpec, Share};
use gossip_core::id::JobId;
use gossip_core::spec::{JobKind, JobSpec, Program};
use serde_json::Value;
use starling_api::access::Role;
use starling_api::frameworks::document::Document;
use starling_api::frameworks::inventory;
use starling_api::frameworks::kubernetes::admission::with_defaults;
use starling_api::frameworks::kubernetes::pod::PULL_SECRETS_LABEL;
use starling_api::frameworks::kubernetes::workloads::{TEMPLATE_LABEL, translate};
use starling_api::frameworks::kubernetes::{Resource, applied, is_value_name, meta};
use starling_api::frameworks::rebase::{REPLACED_WHOLE, rebase, unpin_images, unpin_values};
use starling_api::types::Change;
use starling_core::view::JobState;

use super::Kubernetes;
use super::read::{documents, snapshot_of, sources};
use crate::access::Principal;
use crate::error::ServiceError;
use crate::jobs::find;
use crate::jobs::stage::Author;
use crate::store::{Commit, Reader};

/// What a job gets from its object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Refresh {
    /// Only the object's metadata has changed, so a stopped job stays stopped.
    Metadata,
    /// What differs from the job's version of the object.
    Changes,
    /// Also the present values of ConfigMaps and Secrets. A stopped job stays stopped.
    Values,
    /// Also the images that its tags name now.
    Everything,
}

#[derive(Clone, Copy)]
pub(super) struct Workload<'a> {
    pub(super) resource: Resource,
    pub(super) object: &'a Value,
    pub(super) stored: Option<&'a Document>,
    pub(super) job: Option<&'a inventory::Workload>,
    pub(super) dependencies: &'a [&'a Value],
}

/// Whether the spec of these objects is immutable.
pub(super) fn is_final(resource: Resource) -> bool {
    matches!(resource, Resource::Pod | Resource::Job)
}

/// `current` with the changes of its object. If its template needs something that is missing,
/// only the replica count and the schedule change, and the flag is set.
fn next_spec(
    workload: Workload<'_>,
    current: &JobSpec,
    refresh: Refresh,
    notices: &mut Vec<String>,
) -> Result<(JobSpec, bool), ServiceError> {
    let Workload { resource, object, stored, dependencies, .. } = workload;
    let new = translate(resource, &with_defaults(resource, object), dependencies)?;
    let before = applied::of(stored.map_or(object, |stored| &stored.value), current);
    // A job that 0.1.0 stored has no pod. The new translation replaces it whole.
    let old = translate(resource, &with_defaults(resource, &before), dependencies)
        .ok()
        .filter(|_| current.pod().is_some());
    // `kubectl rollout restart` changes only an annotation of the template.
    let is_restart = old.as_ref().map_or(current, |old| &old.spec).labels.get(TEMPLATE_LABEL)
        != new.spec.labels.get(TEMPLATE_LABEL);
    let replaces = is_restart
        || old
            .as_ref()
            .is_none_or(|old| !old.spec.runs_like(&new.spec) || old.missing != new.missing);
    // A replica would create the volume of a deleted claim again.
    let is_idle = current.groups.iter().all(|group| group.count == 0);
    if is_idle && new.missing.is_some() && new.spec.groups.iter().any(|group| group.count > 0) {
        return Ok((current.as_asked(), true));
    }
    if new.missing.is_some() && replaces {
        let mut spec = JobSpec { schedule: new.spec.schedule, ..current.as_asked() };
        spec.groups
            .iter_mut()
            .zip(&new.spec.groups)
            .for_each(|(group, new)| group.count = new.count);
        return Ok((spec, true));
    }
    notices.extend(old.is_none().then(|| REPLACED_WHOLE.to_owned()));
    let mut spec =
        old.map_or_else(|| Ok(new.spec.clone()), |old| rebase(&old.spec, &new.spec, current))?;
    if new.missing.is_none() {
        follow_dependencies(&mut spec, &new.spec);
    }
    spec.update.anew =
        current.update.anew.wrapping_add(u32::from(is_restart && spec.kind == JobKind::Service));
    if is_restart {
        spec.update.canaries = new.spec.update.canaries;
    }
    // The label lacks a schedule that was set while the template waited.
    spec.schedule.clone_from(&new.spec.schedule);
    if replaces || refresh == Refresh::Everything {
        unpin_images(&mut spec, &new.spec);
    }
    if new.missing.is_none()
        && (replaces || matches!(refresh, Refresh::Values | Refresh::Everything))
    {
        for (task, new) in
            spec.tasks_mut().zip(new.spec.groups.into_iter().flat_map(|group| group.tasks))
        {
            task.object_refs.retain(|reference| !is_value_name(&reference.source));
            task.object_refs.splice(..0, new.object_refs);
            task.env = new.env;
            if replaces {
                task.pod = new.pod;
            }
            if let (Program::Container(own), Program::Container(new)) = (&mut task.run, new.run) {
                (own.entrypoint, own.argv) = (new.entrypoint, new.argv);
            }
        }
        unpin_values(&mut spec);
    }
    Ok((spec, false))
}

/// Takes over what both translations have from other objects, which may have changed since the job
/// was made: the account's pull secrets, and whether a claim is a share.
fn follow_dependencies(spec: &mut JobSpec, new: &JobSpec) {
    spec.labels.remove(PULL_SECRETS_LABEL);
    spec.labels.extend(
        new.labels
            .get(PULL_SECRETS_LABEL)
            .map(|names| (PULL_SECRETS_LABEL.to_owned(), names.clone())),
    );
    for (task, new) in spec.tasks_mut().zip(new.groups.iter().flat_map(|group| &group.tasks)) {
        let Program::Container(container) = &mut task.run else { continue };
        for mount in &mut container.mounts {
            let wanted = new.mounts().iter().find(|other| {
                other.target() == mount.target() && share_of(other) != share_of(mount)
            });
            if let Some(wanted) = wanted {
                mount.clone_from(wanted);
            }
        }
    }
}

pub(super) fn share_of(mount: &MountSpec) -> Option<&Share> {
    if let MountSpec::Share { share, .. } = mount { Some(share) } else { None }
}

impl Kubernetes {
    /// Submits, starts or updates the job. Returns whether it must wait for a dependency instead.
    pub(super) async fn stage_workload(
        &self,
        principal: &Principal,
        workload: Workload<'_>,
        refresh: Refresh,
        commit: &mut Commit,
    ) -> Result<bool, ServiceError> {
        let Workload { resource, object, stored, job, dependencies } = workload;
        let was_waiting = stored.is_some_and(|stored| applied::is_waiting(&stored.value));
        let Some(job) = job else {
            if refresh == Refresh::Metadata {
                return Ok(was_waiting);
            }
            let mut new = translate(resource, object, dependencies)?;
            if new.missing.is_none() {
                super::stateful::reuse_images(self, principal, &mut new.spec).await?;
                super::host_paths::set_source_node(&self.agent, object, &mut new.spec).await?;
                // Nodes that start the same waiting object submit the same job.
                let key = format!(
                    "{} {}",
                    meta(object, "uid"),
                    stored.map_or(0, |stored| stored.version.counter)
                );
                let job = JobId::derive(&self.agent.facts.cluster, "kubernetes", &key);
                self.jobs
                    .stage_submit(principal, (job, new.spec), stored.is_none(), commit)
                    .await?;
            }
            return Ok(new.missing.is_some());
        };
        let is_stopped = job.view.state == JobState::Stopped;
        if is_final(resource) {
            return Ok(false);
        }
        if is_stopped && matches!(refresh, Refresh::Metadata | Refresh::Values) {
            return Ok(was_waiting);
        }
        let (spec, waits) = next_spec(
            workload,
            &job.spec,
            if is_stopped && refresh == Refresh::Changes { Refresh::Values } else { refresh },
            &mut commit.notices,
        )?;
        if is_stopped && waits {
            return Ok(true);
        }
        if is_stopped {
            self.jobs.stage_start(principal, (job.last, spec), commit).await?;
        } else {
            let id = find::job(&self.jobs, (principal, Role::Deployer), &job.view.id.to_string())
                .await?;
            self.jobs
                .stage_update(
                    principal,
                    (id, Change { spec, over: job.generation }),
                    Author::Owner,
                    commit,
                )
                .await?;
        }
        Ok(waits)
    }

    /// Brings the job of a stored object up to date, and notes if it no longer waits.
    pub(super) async fn stage_stored(
        &self,
        principal: &Principal,
        workload: Workload<'_>,
        refresh: Refresh,
        commit: &mut Commit,
    ) -> Result<(), ServiceError> {
        // What a limited token wrote starts with its rights, also if an admin ends the wait.
        let confined = workload.stored.filter(|stored| applied::is_confined(&stored.value));
        let author =
            confined.map(|stored| Principal::deployer(&principal.name, Some(&stored.namespace)));
        let waits = self
            .stage_workload(author.as_ref().unwrap_or(principal), workload, refresh, commit)
            .await?;
        match workload.stored {
            Some(stored)
                if !waits && (applied::is_waiting(&stored.value) || workload.job.is_none()) =>
            {
                commit.replace(stored, Some(workload.object))
            }
            _ => Ok(()),
        }
    }

    /// Starts or updates the workloads that mention a ConfigMap, Secret or claim, as `changed` has
    /// it. Their failures become notices.
    pub(super) async fn stage_users(
        &self,
        principal: &Principal,
        changed: &Value,
        commit: &mut Commit,
    ) -> Result<(), ServiceError> {
        let (namespace, name) =
            (meta(changed, "namespace").to_owned(), meta(changed, "name").to_owned());
        let others = self.dependencies(&namespace).await?;
        // A translation takes the first object of a name.
        let dependencies: Vec<_> =
            [changed].into_iter().chain(others.iter().map(|other| &other.value)).collect();
        let users = move |reader: Reader<'_>| {
            let mut all = documents(reader, sources(Resource::Pod), Some(&namespace));
            all.retain(|document| {
                mentions(&document.value["spec"], &name)
                    && reader.removed_job_of(document).is_none()
            });
            snapshot_of(reader, all)
        };
        let users = self.agent.store.read(users).await?;
        for resource in sources(Resource::Pod) {
            for stored in users.stored(resource).collect::<Vec<_>>() {
                let job = users.job_of(&stored.value);
                // Its node reads the new values.
                if job.is_some_and(|job| job.spec.pod().is_some())
                    && !applied::is_waiting(&stored.value)
                {
                    continue;
                }
                let object = &applied::shown(&stored.value, job.map(|job| &job.spec));
                let workload = Workload {
                    resource,
                    object,
                    stored: Some(stored),
                    job,
                    dependencies: &dependencies,
                };
                if changed["kind"] == "ConfigMap"
                    && !is_final(resource)
                    && !applied::is_waiting(&stored.value)
                    && job.is_some_and(|job| job.view.state == JobState::Stopped)
                {
                    // Its spec has copies of the old values. It is reconciled when it is started.
                    let mut marked = object.clone();
                    applied::set_waiting(&mut marked, true);
                    commit.replace(stored, Some(&marked))?;
                    continue;
                }
                let result = self.stage_stored(principal, workload, Refresh::Values, commit).await;
                commit.spare(
                    job.filter(|_| result.is_err() || is_final(resource)).map(|job| job.view.id),
                );
                commit.notices.extend(result.err().map(|error| {
                    format!("{} {}: {}", resource.names().kind, stored.name, error.one_line())
                }));
            }
        }
        Ok(())
    }
}

pub(super) fn mentions(value: &Value, name: &str) -> bool {
    match value {
        Value::Array(all) => all.iter().any(|item| mentions(item, name)),
        Value::Object(all) => all.values().any(|item| mentions(item, name)),
        other => other == name,
    }
}
