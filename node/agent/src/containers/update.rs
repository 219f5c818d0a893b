//! Changes the limits and the restart policy of a container without restarting it.

use gossip_core::spec::{JobKind, JobSpec, OnLoss};
use starling_api::Ack;
use starling_api::frameworks::docker::{Record, Update};
use starling_api::frameworks::inventory::TaskState;
use starling_core::view::JobState;

use super::{Container, Containers, Locked};
use crate::access::{Principal, forbidden};
use crate::error::ServiceError;
use crate::store::Commit;

/// The update of a container whose program has exited since, and whose job was not stopped or changed.
pub(super) fn due(container: &Container) -> Option<&Update> {
    let (update, job) = (container.record.as_ref()?.update.as_ref()?, container.job.as_ref()?);
    let task = &container.task.as_ref()?.view;
    let has_exited = task.ended
        || task.state == TaskState::Restarting
        || (task.state == TaskState::Running && (task.tender, task.restarts) != update.run);
    (has_exited
        && job.view.id == update.job
        && job.generation.counter == update.generation
        && job.view.state != JobState::Stopped
        && (update.exit_code.is_none() || job.view.state.is_live()))
    .then_some(update)
}

impl Containers {
    /// Stores a record with other limits or another restart policy, and returns its warnings.
    pub(crate) async fn reconfigure_container(
        &self,
        principal: &Principal,
        container: &Locked,
        mut record: Record,
    ) -> Result<Vec<String>, ServiceError> {
        let (mut spec, warnings) =
            self.plan_container(principal, (&record, &container.namespace)).await?;
        let (kind, running) =
            (spec.kind, container.task.as_ref().filter(|_| container.is_active()));
        if let Some(((run, old), new)) =
            running.zip(container.main_task()).zip(spec.tasks_mut().next())
        {
            let memory = |limit: Option<u64>| limit.unwrap_or(u64::MAX);
            if principal.namespace.is_some()
                && memory(new.limits.memory_bytes) > memory(old.limits.memory_bytes)
            {
                return Err(forbidden(
                    "a quota is checked at the start; stop the container to raise its memory"
                        .to_owned(),
                ));
            }
            let generation = container.job.as_ref().map_or(0, |job| job.generation.counter);
            let applied = record
                .update
                .as_ref()
                .filter(|update| update.generation == generation)
                .map_or(&old.limits, |update| &update.limits);
            if run.is_running() && new.limits != *applied {
                self.jobs.set_limits(principal, &run.reference(), new).await?;
            }
            record.update = Some(Update {
                job: run.view.job,
                generation,
                run: (run.view.tender, run.view.restarts),
                kind,
                restart: new.restart,
                limits: new.limits.clone(),
                exit_code: None,
            });
        }
        self.update_container(principal, container, &record, None).await.map(|()| warnings)
    }

    /// Keeps an updated restart policy from undoing a stop. The next start reads the configuration.
    pub(super) async fn cancel_update(
        &self,
        principal: &Principal,
        container: &Container,
    ) -> Result<(), ServiceError> {
        if container.record.as_ref().is_none_or(|record| record.update.is_none()) {
            return Ok(());
        }
        let locked = self.lock_container(principal, container).await?;
        self.agent.commit(principal, with_update(&locked, None)?, Ack::Local).await.map(drop)
    }

    /// Ends the old job, and starts another if the new policy says so.
    pub(super) async fn finish_update(
        &self,
        agent: &Principal,
        container: &Locked,
    ) -> Result<(), ServiceError> {
        let Some((update, job)) = due(container).zip(container.job.as_ref()) else { return Ok(()) };
        let has_failed = container.task.as_ref().is_some_and(|task| task.view.exit_code != Some(0));
        let (is_service, commit) = (update.kind == JobKind::Service, with_update(container, None)?);
        if !(is_service || (update.restart.is_some() && has_failed)) {
            let ended = Update { exit_code: Some(container.exit_code()), ..update.clone() };
            self.agent.commit(agent, with_update(container, Some(ended))?, Ack::Local).await?;
            return self.end_job(agent, job.view.id).await;
        }
        let is_stateless = is_service && !job.spec.groups.iter().any(|group| group.keeps_files());
        let on_loss = if is_stateless { OnLoss::Replace } else { OnLoss::Wait };
        let mut spec = JobSpec { kind: update.kind, on_loss, reruns: None, ..job.spec.as_asked() };
        spec.tasks_mut()
            .for_each(|task| (task.restart, task.limits) = (update.restart, update.limits.clone()));
        self.submit_next(agent, container, spec, commit).await.map(drop)
    }
}

fn with_update(container: &Container, update: Option<Update>) -> Result<Commit, ServiceError> {
    let mut commit = Commit::default();
    if let Some((record, document)) = container.record.as_deref().zip(container.document.as_ref()) {
        commit.replace(document, Some(&serde_json::json!(Record { update, ..record.clone() })))?;
    }
    Ok(commit)
}
