//! Removes a container: its document and its jobs, in one commit.

use starling_api::Ack;
use starling_api::file::project::holds_volumes;
use starling_api::frameworks::inventory::Workload;
use starling_api::query::RemoveQuery;
use starling_core::effect::JobEdit;

use super::stop::{KILL, KILLED_WITHIN, SIGKILL};
use super::{Container, Containers, Locked, StopOptions, conflict};
use crate::access::Principal;
use crate::error::ServiceError;
use crate::jobs::{lifecycle, owners};
use crate::store::layouts::ProjectName;
use crate::store::{Commit, Reader};

#[derive(Clone, Copy, Debug)]
pub struct RemoveOptions {
    /// Kill it if it runs.
    pub force: bool,
    /// Delete its anonymous volumes.
    pub volumes: bool,
}

impl Containers {
    /// A container that may still run on an unreachable node is only stopped. As under Docker it stays
    /// listed, because `docker rm -f` reports a missing container as removed.
    pub(crate) async fn remove_confirmed(
        &self,
        principal: &Principal,
        container: &Container,
        options: RemoveOptions,
    ) -> Result<(), ServiceError> {
        if let Err(error) = self.confirm_ended(container).await {
            if options.force {
                let kill = StopOptions { signal: Some(SIGKILL), timeout: None };
                self.stop_container(principal, container, kill).await?;
            }
            return Err(error);
        }
        self.remove_container(principal, container, options).await?;
        self.confirm_ended(container).await
    }

    pub(crate) async fn remove_container(
        &self,
        principal: &Principal,
        container: &Container,
        options: RemoveOptions,
    ) -> Result<(), ServiceError> {
        let container = self.lock_container(principal, container).await?;
        container.own_job()?;
        if container.is_active() && !options.force {
            return Err(conflict(format!(
                "cannot remove container \"/{}\": container is running: stop the container before \
                 removing or force remove",
                container.name
            )));
        }
        let volumes = options.volumes || container.is_removed_at_exit();
        let remove = self.remove_locked(principal, &container, volumes);
        self.terminate_then(principal, &container, KILL, remove).await
    }

    /// Removes one replica of a Compose service, or all. The job goes with the last one, unless it must
    /// keep anonymous volumes.
    pub(crate) async fn remove_replicas(
        &self,
        principal: &Principal,
        job: &Workload,
        only: Option<u32>,
        with_volumes: bool,
    ) -> Result<(), ServiceError> {
        let (id, name) = (job.view.id, job.spec.project().unwrap_or_default().to_owned());
        let project = ProjectName { namespace: job.spec.namespace.clone(), name };
        let count = job.spec.groups.first().map_or(1, |group| group.count.max(1));
        if only.is_none() {
            self.end_job(principal, id).await?;
        }
        let (_alone, key) = (self.hub.names.lock().await, project.clone());
        let read = move |reader: Reader<'_>| {
            let record = key.record(reader);
            let mut removed = record.removed.clone();
            removed.retain(|(job, _)| reader.get(job).is_some_and(|newest| newest.view.id == *job));
            (removed, record.home.clone())
        };
        let (mut removed, home) = self.agent.store.read(read).await?;
        // Only the job knows where a released agent bound its directories.
        let holds_paths = job.spec.groups.first().zip(home).is_some_and(|(group, home)| {
            group.writes_host_paths()
                && group.pinned_node().is_some_and(|node| node != home.node || home.is_inferred())
        });
        let ended = job.tasks.iter().map(|task| task.view.slot.index);
        removed.extend(
            only.map_or_else(|| (1..=count).chain(ended).collect(), |index| vec![index])
                .into_iter()
                .map(|index| (id, index)),
        );
        if (1..=count).all(|index| removed.contains(&(id, index)))
            && (with_volumes || !(holds_paths || holds_volumes(&job.spec)))
        {
            return self
                .jobs
                .remove_job(
                    principal,
                    id.to_string(),
                    RemoveQuery { wait_s: Some(0), volumes: with_volumes },
                    Ack::Local,
                )
                .await
                .map(drop);
        }
        self.agent.admission(principal, move |rules| rules.existing_job(&id)).await??;
        self.agent
            .change_project(principal, &project, |record| record.removed.clone_from(&removed))
            .await
    }

    pub(super) async fn remove_locked(
        &self,
        principal: &Principal,
        container: &Locked,
        with_volumes: bool,
    ) -> Result<(), ServiceError> {
        if let Some(job) = container.last.as_ref().map(|last| last.writer.last) {
            self.agent.admission(principal, move |rules| rules.existing_job(&job)).await??;
        }
        container.console.exit.send_replace(Some(if container.is_active() {
            128 + SIGKILL
        } else {
            container.exit_code()
        }));
        let job = container.own_job()?;
        if let Some(document) = container.document.clone() {
            let stage = move |reader: Reader<'_>| {
                let mut commit = Commit::default();
                owners::stage_deletion(reader, &document, &mut commit)?;
                for job in reader.owned_by(&document) {
                    // Removing a job deletes its anonymous volumes. A stopped one keeps them.
                    if with_volumes
                        || !(job.spec.has_anonymous_volumes()
                            || (job.spec.project().is_some() && holds_volumes(&job.spec)))
                    {
                        owners::stage_removal(reader.core.state(), job.last, &mut commit);
                    } else {
                        commit.edit(JobEdit::Stop(job.last));
                    }
                }
                commit.operations.push(("remove_container", document.name.clone()));
                Ok::<_, ServiceError>(commit)
            };
            self.agent.commit(principal, self.agent.store.read(stage).await??, Ack::Local).await?;
        } else if let Some((job, task)) = container
            .job
            .as_ref()
            .zip(container.task.as_ref())
            .filter(|_| container.is_project_replica())
        {
            if container.is_active() {
                self.end_job(principal, job.view.id).await?;
            }
            self.remove_replicas(principal, job, Some(task.view.slot.index), with_volumes).await?;
            container.console.started.send_replace(None);
            return Ok(());
        } else if let Some(job) = job {
            self.jobs
                .remove_job(
                    principal,
                    job.to_string(),
                    RemoveQuery { wait_s: Some(0), volumes: with_volumes },
                    Ack::Local,
                )
                .await?;
        }
        if let Some(job) = job {
            lifecycle::left(&self.jobs, job, KILLED_WITHIN).await?;
        }
        container.console.started.send_replace(None);
        Ok(())
    }
}
