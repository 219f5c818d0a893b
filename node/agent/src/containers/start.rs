//! Starts containers. Each start is a new job that continues the one before.

use std::sync::Arc;
use std::time::Duration;

use gossip_core::id::JobId;
use gossip_core::spec::{GroupSpec, JobSpec};
use serde_json::json;
use starling_api::Ack;
use starling_api::frameworks::docker::Record;
use starling_api::frameworks::rebase::rebase;
use starling_api::query::Named;
use starling_api::types::Launched;
use starling_core::Core;
use starling_core::view::TaskState;
use tokio::time::Instant;

use super::{Container, Containers, Locked, StopOptions, conflict, error};
use crate::access::Principal;
use crate::error::{ErrorKind, ServiceError};
use crate::store::Commit;

/// How long a start waits for a node to take the container.
const PLACED_WITHIN: Duration = Duration::from_secs(10);

impl Containers {
    /// Returns once the program runs, or false if it was started already.
    pub(crate) async fn start_container(
        &self,
        principal: &Principal,
        container: &Container,
    ) -> Result<bool, ServiceError> {
        let locked = self.lock_container(principal, container).await?;
        if locked.is_active() {
            if let Some(job) = &locked.job {
                self.check_node(&locked, &job.spec).await?;
            }
            if let Some(task) =
                locked.task.as_ref().filter(|task| task.view.state == TaskState::Lost)
            {
                return Err(conflict(format!(
                    "container {} is on node {}, which is unreachable; start that node, or run \
                     `starling node rm` if it is gone",
                    locked.name, task.view.node_name
                )));
            }
            return Ok(false);
        }
        let console = Arc::clone(&locked.console);
        let _starting = console.starting.subscribe();
        let submitted = self.submit_start(principal, &locked).await;
        console.started.send_replace(submitted.as_ref().ok().copied());
        if submitted.is_err() && locked.job.is_none() && locked.is_removed_at_exit() {
            self.remove_locked(principal, &locked, true).await?;
        }
        drop(locked);
        self.wait_until_launched(principal, submitted?).await.map(|()| true)
    }

    /// Changes nothing if the container may still run on an unreachable node.
    pub(crate) async fn restart_container(
        &self,
        principal: &Principal,
        container: &Container,
        options: StopOptions,
        on_stop: impl FnOnce(),
    ) -> Result<(), ServiceError> {
        let console = self.console_of(container);
        let _starting = console.starting.subscribe();
        self.confirm_ended(container).await?;
        if container.is_removed_at_exit() {
            self.announce_restart(principal, container).await?;
        }
        if self.stop_container(principal, container, options).await? {
            on_stop();
        }
        // Its node was lost during the stop. The start is stored, so that it does not stay stopped.
        if let Err(error) = self.confirm_ended(container).await {
            let locked = self.lock_container(principal, container).await?;
            if !locked.is_active() {
                self.submit_start(principal, &locked).await?;
            }
            return Err(error);
        }
        self.start_container(principal, container).await.map(drop)
    }

    /// Fails if the container can run only on a node that was removed.
    async fn check_node(&self, container: &Container, spec: &JobSpec) -> Result<(), ServiceError> {
        let Some(node) = spec.groups.iter().find_map(GroupSpec::named_node) else { return Ok(()) };
        let removed =
            move |core: &Core, _| core.state().is_out(&node).then(|| core.node_name(&node));
        let Some(name) = self.agent.store.look(removed).await? else { return Ok(()) };
        let next = match spec.project_service() {
            Some((_, service)) => format!("run `docker compose up --force-recreate {service}`"),
            None => "remove it and create it again".to_owned(),
        };
        Err(conflict(format!(
            "container {} can run only on node {name}, which was removed from the cluster; {next}",
            container.name
        )))
    }

    /// The node that would remove the container at its exit may be another one.
    async fn announce_restart(
        &self,
        principal: &Principal,
        container: &Container,
    ) -> Result<(), ServiceError> {
        let (locked, mut commit) =
            (self.lock_container(principal, container).await?, Commit::default());
        let (Some(record), Some(document), Some(job)) =
            (&locked.record, &locked.document, &locked.job)
        else {
            return Ok(());
        };

        commit.replace(
            document,
            Some(&json!(Record { restarts: Some(job.view.id), ..Record::clone(record) })),
        )?;
        self.agent.commit(principal, commit, Ack::Majority).await.map(drop)
    }

    async fn submit_start(
        &self,
        principal: &Principal,
        container: &Locked,
    ) -> Result<JobId, ServiceError> {
        let Some((record, document)) = container.record.as_ref().zip(container.document.as_ref())
        else {
            return self.start_replicas(principal, container).await;
        };
        let (mut spec, mut commit) =
            (self.next_spec(principal, container, record).await?, Commit::default());
        self.check_node(container, &spec).await?;
        spec.tasks_mut()
            .for_each(|task| task.attached = container.console.started.receiver_count() > 0);
        // A value beats a deletion, so the container survives its concurrent removal on another node.
        if container.last.is_some() {
            let baseline = record.is_adapted.then(|| record.config.clone());
            commit.replace(
                document,
                Some(&json!(Record { baseline, update: None, ..Record::clone(record) })),
            )?;
        }
        self.submit_next(principal, container, spec, commit).await
    }

    /// Starts the job of a replica. Docker Compose scales a service down by removing its last replicas.
    async fn start_replicas(
        &self,
        principal: &Principal,
        container: &Locked,
    ) -> Result<JobId, ServiceError> {
        let last = container.own_job()?;
        if let Some((last, job)) = last
            .zip(container.job.clone())
            .filter(|(_, job)| container.is_project_replica() && !job.view.state.is_live())
        {
            let mut spec = job.spec.as_asked();
            let highest = move |reader: crate::store::Reader<'_>| {
                let (removed, count) = (
                    reader.project(&job.spec.namespace, job.spec.project()?).removed.clone(),
                    job.spec.groups.first()?.count,
                );
                (1..=count)
                    .rfind(|index| !removed.contains(&(job.view.id, *index)))
                    .filter(|left| *left < count)
            };
            if let Some(count) = self.agent.store.read(highest).await? {
                spec.groups.iter_mut().for_each(|group| group.count = count);
                return Ok(self
                    .jobs
                    .continue_job(&principal.relayed(), last, spec, Ack::Local)
                    .await?
                    .1
                    .job);
            }
        }
        Ok(self
            .jobs
            .start_job(principal, last.map(|job| job.to_string()).unwrap_or_default(), Ack::Local)
            .await?
            .1
            .job)
    }

    /// The job that a start submits. It keeps what selects the writable layer.
    pub(super) async fn next_spec(
        &self,
        principal: &Principal,
        container: &Container,
        record: &Record,
    ) -> Result<JobSpec, ServiceError> {
        let (mut spec, _) = self.plan_container(principal, (record, &container.namespace)).await?;
        let before = container.last.as_ref().map(|last| &last.writer);
        if let Some((before, config)) =
            before.filter(|_| record.is_adapted).zip(record.baseline.clone())
        {
            let (old, _) = self
                .plan_container(
                    principal,
                    (&Record { config, ..record.clone() }, &container.namespace),
                )
                .await?;
            spec = rebase(&old, &spec, &before.spec)?;
            spec.groups.iter_mut().for_each(|group| group.count = group.count.max(1));
        }
        spec.update.anew = before.map_or(0, |job| job.spec.update.anew);
        // The container keeps its image when the name is given to another.
        for image in spec.tasks_mut().filter_map(|task| task.run.image_mut()) {
            if let Some(pinned) = before.and_then(|job| job.container()?.image()) {
                image.clone_from(pinned);
            } else if !record.image_id.is_empty() {
                let present = self.images.inspect_image(Named { name: image.name.clone() }).await;
                if !present.is_ok_and(|found| found.image.id.to_string() == record.image_id) {
                    image.name.clone_from(&record.image_id);
                }
            }
        }
        Ok(spec)
    }

    pub(super) async fn submit_next(
        &self,
        principal: &Principal,
        container: &Locked,
        spec: JobSpec,
        mut commit: Commit,
    ) -> Result<JobId, ServiceError> {
        // Starting what someone else created is no request for its host paths.
        let relayed = container
            .record
            .as_ref()
            .filter(|record| !record.is_local)
            .map(|_| principal.relayed());
        let principal = relayed.as_ref().unwrap_or(principal);
        match container.own_job()? {
            Some(job) => {
                self.end_job(principal, job).await?;
                self.jobs.stage_start(principal, (job, spec), &mut commit).await?;
            }
            None => {
                let job = JobId::derive(&self.agent.facts.cluster, &principal.name, &container.id);
                self.jobs.stage_submit(principal, (job, spec), true, &mut commit).await?;
            }
        }
        Ok(self.agent.commit(principal, commit, Ack::Local).await?.job)
    }

    /// A job that cannot start is stopped.
    pub(super) async fn wait_until_launched(
        &self,
        principal: &Principal,
        job: JobId,
    ) -> Result<(), ServiceError> {
        let deadline = Instant::now() + PLACED_WITHIN;
        let failure = loop {
            match self.jobs.wait_for_launch(principal, job.to_string()).await? {
                Launched::Started => return Ok(()),
                Launched::Starting { .. } => {}
                Launched::Pending if Instant::now() < deadline => {}
                Launched::Pending => {
                    let why = self.jobs.explain_job(principal, job.to_string()).await?;
                    let waits = why.tasks.iter().map(|task| task.detail.clone());
                    let refusals = why.opinions.iter().filter(|node| !node.would_bid);
                    let reasons: Vec<_> = waits
                        .filter(|reason| !reason.is_empty())
                        .chain(refusals.map(|node| format!("{}: {}", node.name, node.reason)))
                        .collect();
                    break error(
                        ErrorKind::Unavailable,
                        format!("no node can run the container: {}", reasons.join("; ")),
                    );
                }
                // The client chooses its exit code by these words.
                Launched::Failed { exit_code: 127, reason, .. } => {
                    break error(
                        ErrorKind::Invalid,
                        format!("executable file not found: {reason}"),
                    );
                }
                Launched::Failed { exit_code: 126, reason, .. } => {
                    break error(ErrorKind::Invalid, format!("permission denied: {reason}"));
                }
                Launched::Failed { reason, .. } => break error(ErrorKind::Internal, reason),
            }
        };
        self.end_job(principal, job).await.and(Err(failure))
    }
}
