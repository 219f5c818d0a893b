//! Submits job requests, and scales, restarts, rolls back and dispatches existing jobs.

use starling_api::actions::{DispatchRequest, JobAction, ScaleRequest};
use starling_api::file::build::self_contained;
use starling_api::submit::SubmitRequest;
use starling_api::types::{Accepted, Submission};
use starling_core::effect::Ack;

use super::lifecycle::wait_until_stopped;
use super::{Completion, JobManager};
use crate::access::Principal;
use crate::error::ServiceError;
use crate::host::launch::request::check_flags;

impl JobManager {
    /// Builds a job from its request and submits it.
    pub(crate) async fn submit(
        &self,
        principal: &Principal,
        ack: Ack,
        request: SubmitRequest,
    ) -> Result<(Completion, Accepted), ServiceError> {
        let job = self_contained(request.job, check_flags).map_err(ServiceError::invalid)?;
        self.submit_spec(principal, ack, Submission::new(job.spec, request.key)).await
    }

    /// Sets the number of replicas of a service. Zero returns once all have ended, like a stop.
    pub(crate) async fn scale(
        &self,
        principal: &Principal,
        job: String,
        ack: Ack,
        request: ScaleRequest,
    ) -> Result<(Completion, Accepted), ServiceError> {
        let (completion, accepted) =
            self.act(principal, job, ack, JobAction::Scale(request.replicas)).await?;
        if request.replicas == 0 {
            wait_until_stopped(self, accepted.job).await?;
            self.confirm_job_ended(accepted.job).await?;
        }
        Ok((completion, accepted))
    }

    /// Replaces every replica of a service in a rolling update.
    pub(crate) async fn restart(
        &self,
        principal: &Principal,
        job: String,
        ack: Ack,
    ) -> Result<(Completion, Accepted), ServiceError> {
        self.act(principal, job, ack, JobAction::Restart).await
    }

    /// Holds the current update and later ones.
    pub(crate) async fn pause_rollout(
        &self,
        principal: &Principal,
        job: String,
        ack: Ack,
    ) -> Result<(Completion, Accepted), ServiceError> {
        self.act(principal, job, ack, JobAction::Pause).await
    }

    /// Lets a paused or canary update continue.
    pub(crate) async fn resume_rollout(
        &self,
        principal: &Principal,
        job: String,
        ack: Ack,
    ) -> Result<(Completion, Accepted), ServiceError> {
        self.act(principal, job, ack, JobAction::Resume).await
    }

    /// Returns a service to its previous spec.
    pub(crate) async fn rollback(
        &self,
        principal: &Principal,
        job: String,
        ack: Ack,
    ) -> Result<(Completion, Accepted), ServiceError> {
        self.act(principal, job, ack, JobAction::Rollback).await
    }

    /// Runs a batch job once more, as a new job.
    pub(crate) async fn dispatch(
        &self,
        principal: &Principal,
        job: String,
        ack: Ack,
        request: DispatchRequest,
    ) -> Result<(Completion, Accepted), ServiceError> {
        let template = self.inspect_job(principal, job).await?;
        let mut submission = request.submission(&template).map_err(ServiceError::conflict)?;
        let job = template.view.id;
        let inherit = move |core: &starling_core::Core, _| {
            super::host_paths::inherit(core, job, &mut submission.spec);
            submission
        };
        let submission = self.agent.store.look(inherit).await?;
        let is_granted =
            submission.spec.groups.iter().any(|group| {
                group.host_grant.is_some_and(|grant| grant.node == self.agent.facts.node)
            });
        let caller = if is_granted { principal.clone() } else { principal.relayed() };
        self.submit_spec(&caller, ack, submission).await
    }

    async fn act(
        &self,
        principal: &Principal,
        job: String,
        ack: Ack,
        action: JobAction,
    ) -> Result<(Completion, Accepted), ServiceError> {
        let detail = self.inspect_job(principal, job).await?;
        let change = action.change(&detail).map_err(ServiceError::conflict)?;
        self.update_job(&principal.relayed(), detail.view.id.to_string(), ack, change).await
    }
}
