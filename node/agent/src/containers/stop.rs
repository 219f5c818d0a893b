//! Stops, kills and pauses containers.

use std::convert::Infallible;
use std::time::Duration;

use gossip_core::id::JobId;
use gossip_core::spec::{JobKind, TaskSpec};
use starling_api::Ack;
use starling_api::query::{SignalQuery, StopQuery};
use starling_core::view::{Ended, TaskState};
use tokio::time::timeout;

use super::{Container, Containers, conflict};
use crate::access::Principal;
use crate::error::{ErrorKind, ServiceError};
use crate::jobs::lifecycle::wait_until_stopped;

pub(super) const KILLED_WITHIN: Duration = Duration::from_secs(30);
pub(super) const KILL: (i32, Duration) = (SIGKILL, KILLED_WITHIN);
pub(super) const SIGKILL: i32 = 9;
const SIGTERM: i32 = 15;

/// What replaces the container's own settings.
#[derive(Clone, Copy, Debug)]
pub struct StopOptions {
    pub signal: Option<i32>,
    pub timeout: Option<Duration>,
}

/// Identifies the container's running process.
fn run_of(container: &Container) -> Option<(u64, u32)> {
    let task = container.task.as_ref().filter(|task| task.is_running())?;
    Some((task.view.tender, task.view.restarts))
}

impl Containers {
    /// Returns false if it was stopped already.
    pub(crate) async fn stop_container(
        &self,
        principal: &Principal,
        container: &Container,
        options: StopOptions,
    ) -> Result<bool, ServiceError> {
        let Some((spec, task)) =
            container.spec().zip(container.main_task()).filter(|_| container.is_active())
        else {
            return Ok(false);
        };
        let Some(job) = container.own_job()? else { return Ok(false) };
        self.cancel_update(principal, container).await?;
        // A job's own stop has its own timeout and signal, and does not record the exit code.
        let end = self.end_on_request(principal, job);
        if (spec.kind == JobKind::Batch && task.restart.is_none())
            || options.timeout.is_some()
            || options.signal.is_some()
        {
            // Docker's stop does not depend on a hook.
            let _logged = self.run_pre_stop(principal, container, None).await;
            let signal = options.signal.or(task.stop_signal_number()).unwrap_or(SIGTERM);
            let limit = options.timeout.unwrap_or(Duration::from_millis(task.stop_grace_ms));
            self.terminate_then(principal, container, (signal, limit), end).await?;
        } else {
            end.await?;
        }
        Ok(true)
    }

    /// Terminates the container's process, then awaits `end`, which must stop its job.
    ///
    /// Until its node learns of that stop, a restart policy can start another process. It is
    /// terminated too, or it would get the job's whole grace period.
    pub(super) async fn terminate_then(
        &self,
        principal: &Principal,
        container: &Container,
        (signal, limit): (i32, Duration),
        end: impl Future<Output = Result<(), ServiceError>>,
    ) -> Result<(), ServiceError> {
        self.terminate(principal, container, signal, limit).await?;
        let job_of = |container: &Container| container.job.as_ref().map(|job| job.view.id);
        let restarts = async {
            let mut last = container.clone();
            loop {
                let restarted = |now: &Container| {
                    job_of(now) == job_of(container)
                        && run_of(now).is_some_and(|run| Some(run) != run_of(&last))
                };
                last = self.watch_container(principal, container, restarted).await.ok()??;
                self.terminate(principal, &last, signal, limit).await.ok()?;
            }
        };
        tokio::select! {
            ended = end => ended,
            Some::<Infallible>(never) = restarts => match never {},
        }
    }

    /// Sends `signal`, and SIGKILL if the process still runs after `limit`.
    async fn terminate(
        &self,
        principal: &Principal,
        container: &Container,
        signal: i32,
        limit: Duration,
    ) -> Result<(), ServiceError> {
        if !self.signal_and_wait(principal, container, signal, limit).await? && signal != SIGKILL {
            self.signal_and_wait(principal, container, SIGKILL, KILLED_WITHIN).await?;
        }
        Ok(())
    }

    /// Fails if the container may still run on an unreachable node.
    pub(crate) async fn confirm_ended(&self, container: &Container) -> Result<(), ServiceError> {
        match container.own_job() {
            Ok(Some(job)) => self.jobs.confirm_job_ended(job).await,
            Ok(None) | Err(_) => Ok(()),
        }
    }

    /// Runs its `pre_stop` hooks, or those of `given`. Its stop then does not repeat them.
    pub(crate) async fn run_pre_stop(
        &self,
        principal: &Principal,
        container: &Container,
        given: Option<&TaskSpec>,
    ) -> Result<(), ServiceError> {
        if given.is_some_and(|spec| !spec.pre_stop().is_empty()) {
            // A node that learns of the stop later would not have these hooks.
            self.confirm_ended(container).await?;
        }
        let spec = given.or(container.main_task());
        let limit = Duration::from_millis(spec.map_or(0, TaskSpec::pre_stop_ms));
        let has_process = |state| matches!(state, TaskState::Running | TaskState::Paused);
        match &container.task {
            Some(task) if !limit.is_zero() && has_process(task.view.state) => {
                Box::pin(self.jobs.run_pre_stop(principal, &task.view, given, limit)).await
            }
            _ => Ok(()),
        }
    }

    /// The exit code of a signalled process looks like a failure. Stopping its job records that the
    /// end was requested, so that it is not listed as a problem.
    pub(crate) async fn end_on_request(
        &self,
        principal: &Principal,
        job: JobId,
    ) -> Result<(), ServiceError> {
        self.end_job(principal, job).await?;
        let has_failed = move |core: &starling_core::Core, _| {
            core.state().job(&job).is_some_and(|intent| intent.is_live())
                // A stop would remove it before its output is read.
                && core.state().spec_of(&job).is_some_and(|(_, spec)| !spec.remove)
                && core.job_view(&job).is_some_and(|view| view.failed > 0)
        };
        if self.agent.store.look(has_failed).await? {
            let stop = self.jobs.stop_job(
                principal,
                StopQuery { wait: Some(false) },
                job.to_string(),
                Ack::Local,
            );
            // It may have been removed by now.
            let _ended_anyway = stop.await;
        }
        Ok(())
    }

    /// Sends a signal, by default SIGKILL.
    pub(crate) async fn kill_container(
        &self,
        principal: &Principal,
        container: &Container,
        signal: Option<i32>,
    ) -> Result<(), ServiceError> {
        let signal = signal.unwrap_or(SIGKILL);
        if signal != SIGKILL {
            return self
                .signal_and_wait(principal, container, signal, Duration::ZERO)
                .await
                .map(drop);
        }
        self.cancel_update(principal, container).await?;
        // Docker does not apply a restart policy to a container that was killed.
        match &container.job {
            Some(job)
                if container.record.is_some()
                    || (container.is_project_replica() && container.is_whole_job()) =>
            {
                let end = self.end_on_request(principal, job.view.id);
                self.terminate_then(principal, container, KILL, end).await
            }
            _ => self.terminate(principal, container, SIGKILL, KILLED_WITHIN).await,
        }
    }

    /// Like `kill_container`, but a kill fails while the container may still run.
    pub(crate) async fn kill_confirmed(
        &self,
        principal: &Principal,
        container: &Container,
        signal: Option<i32>,
    ) -> Result<(), ServiceError> {
        self.kill_container(principal, container, signal).await?;
        if signal.is_none_or(|signal| signal == SIGKILL) && container.is_whole_job() {
            self.confirm_ended(container).await?;
        }
        Ok(())
    }

    pub(crate) async fn pause_container(
        &self,
        principal: &Principal,
        container: &Container,
        pauses: bool,
    ) -> Result<(), ServiceError> {
        let (task, (verb, state)) = (
            container.running_task()?,
            if pauses { ("pause", "already") } else { ("resume", "not") },
        );
        if pauses == (container.state() == "paused") {
            return Err(conflict(format!("container {} is {state} paused", container.id)));
        }
        self.jobs.control_task(principal, (task, verb.to_owned()), SignalQuery::default()).await?;
        let _late = timeout(
            KILLED_WITHIN,
            self.watch_container(principal, container, |now| now.state() != container.state()),
        )
        .await;
        Ok(())
    }

    /// Returns whether the process ended in time.
    async fn signal_and_wait(
        &self,
        principal: &Principal,
        container: &Container,
        signal: i32,
        limit: Duration,
    ) -> Result<bool, ServiceError> {
        let Ok(task) = container.running_task() else { return Ok(true) };
        match self
            .jobs
            .control_task(
                principal,
                (task, "signal".to_owned()),
                SignalQuery { signal: Some(signal), main: true },
            )
            .await
        {
            Err(error) if error.kind() == ErrorKind::Conflict => return Ok(true),
            sent => _ = sent?,
        }
        Ok(timeout(
            limit,
            self.watch_container(principal, container, |now| run_of(now) != run_of(container)),
        )
        .await
        .is_ok())
    }

    /// Stops a job and waits for its tasks, unless it has ended by itself.
    pub(crate) async fn end_job(
        &self,
        principal: &Principal,
        job: JobId,
    ) -> Result<(), ServiceError> {
        if !self
            .agent
            .store
            .look(move |core, _| {
                core.is_over(&job) && core.task_views(&job, Ended::Hidden).is_empty()
            })
            .await?
        {
            self.jobs
                .stop_job(principal, StopQuery { wait: Some(false) }, job.to_string(), Ack::Local)
                .await?;
            wait_until_stopped(&self.jobs, job).await?;
        }
        Ok(())
    }
}
