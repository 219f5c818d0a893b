//! Removes a container: its document and its jobs, in one commit.

use starling_api::Ack;
use starling_api::query::RemoveQuery;
use starling_core::effect::JobEdit;

use super::stop::{KILLED_WITHIN, SIGKILL};
use super::{Container, Containers, Locked, conflict};
use crate::access::Principal;
use crate::error::ServiceError;
use crate::jobs::{lifecycle, owners};
use crate::store::{Commit, Reader};

#[derive(Clone, Copy, Debug)]
pub struct RemoveOptions {
    /// Kill it if it runs.
    pub force: bool,
    /// Delete its anonymous volumes.
    pub volumes: bool,
}

impl Containers {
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
        self.signal_and_wait(principal, &container, SIGKILL, KILLED_WITHIN).await?;
        self.remove_locked(principal, &container, options.volumes || container.is_removed_at_exit())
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
                    if with_volumes || !job.spec.has_anonymous_volumes() {
                        owners::stage_removal(reader.core.state(), job.last, &mut commit);
                    } else {
                        commit.edit(JobEdit::Stop(job.last));
                    }
                }
                commit.operations.push(("remove_container", document.name.clone()));
                Ok::<_, ServiceError>(commit)
            };
            self.agent.commit(principal, self.agent.store.read(stage).await??, Ack::Local).await?;
        } else if let Some(job) = job {
            self.jobs
                .remove_job(principal, job.to_string(), RemoveQuery { wait_s: 0 }, Ack::Local)
                .await?;
        }
        if let Some(job) = job {
            lifecycle::left(&self.jobs, job, KILLED_WITHIN).await?;
        }
        container.console.started.send_replace(None);
        Ok(())
    }
}
