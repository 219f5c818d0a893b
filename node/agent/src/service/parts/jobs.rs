//! The roles that operations on jobs and tasks need.

use gossip_core::spec::JobSpec;
use serde_json::Value;
use starling_api::access::Role;
use starling_api::actions::{DispatchRequest, ScaleRequest};
use starling_api::forecast::{Forecast, Proposal};
use starling_api::frameworks::inventory::Workload;
use starling_api::query::{ListQuery, RemoveQuery, SignalQuery, StopQuery, WaitQuery};
use starling_api::submit::SubmitRequest;
use starling_api::types::{Accepted, Change, JobDetail, Launched, Side, Submission, Why};
use starling_core::effect::Ack;
use starling_core::view::{JobView, Listing, TaskView};

use crate::access::Principal;
use crate::error::ServiceError;
use crate::jobs::Completion;
use crate::service::Service;

impl Service {
    pub async fn check_job(
        &self,
        principal: &Principal,
        spec: &mut JobSpec,
    ) -> Result<(), ServiceError> {
        principal.authorize(Role::Deployer, "check_job")?;
        self.parts.agent.check_job(principal, spec).await
    }

    pub async fn submit_spec(
        &self,
        principal: &Principal,
        ack: Ack,
        submission: Submission,
    ) -> Result<(Completion, Accepted), ServiceError> {
        principal.authorize(Role::Deployer, "submit_spec")?;
        self.parts.jobs.submit_spec(principal, ack, submission).await
    }

    pub async fn update_job(
        &self,
        principal: &Principal,
        text: String,
        ack: Ack,
        change: Change,
    ) -> Result<(Completion, Accepted), ServiceError> {
        principal.authorize(Role::Deployer, "update_job")?;
        self.parts.jobs.public(self.parts.jobs.update_job(principal, text, ack, change).await).await
    }

    pub async fn list_jobs(
        &self,
        principal: &Principal,
        query: ListQuery,
    ) -> Result<Listing<JobView>, ServiceError> {
        principal.authorize(Role::Viewer, "list_jobs")?;
        principal
            .redact(self.parts.jobs.public(self.parts.jobs.list_jobs(principal, query).await).await)
    }

    pub async fn list_workloads(
        &self,
        principal: &Principal,
        is_wanted: impl Fn(&JobSpec) -> bool + Send + 'static,
    ) -> Result<Vec<Workload>, ServiceError> {
        principal.authorize(Role::Viewer, "list_workloads")?;
        principal.redact(self.parts.jobs.list_workloads(principal, is_wanted).await)
    }

    pub async fn inspect_job(
        &self,
        principal: &Principal,
        text: String,
    ) -> Result<JobDetail, ServiceError> {
        principal.authorize(Role::Viewer, "inspect_job")?;
        principal.redact(
            self.parts.jobs.public(self.parts.jobs.inspect_job(principal, text).await).await,
        )
    }

    /// Fails if a task of the job may still run on an unreachable node.
    pub async fn confirm_job_ended(
        &self,
        principal: &Principal,
        job: &Workload,
    ) -> Result<(), ServiceError> {
        principal.authorize(Role::Viewer, "inspect_job")?;
        self.parts.jobs.confirm_job_ended(job.view.id).await
    }

    pub async fn wait_for_job(
        &self,
        principal: &Principal,
        text: String,
        query: WaitQuery,
    ) -> Result<JobView, ServiceError> {
        principal.authorize(Role::Viewer, "wait_for_job")?;
        principal.redact(
            self.parts
                .jobs
                .public(self.parts.jobs.wait_for_job(principal, text, query).await)
                .await,
        )
    }

    pub async fn list_tasks(
        &self,
        principal: &Principal,
        query: ListQuery,
        most: usize,
    ) -> Result<Listing<TaskView>, ServiceError> {
        principal.authorize(Role::Viewer, "list_tasks")?;
        principal.redact(
            self.parts.jobs.public(self.parts.jobs.list_tasks(principal, query, most).await).await,
        )
    }

    pub async fn submit(
        &self,
        principal: &Principal,
        ack: Ack,
        request: SubmitRequest,
    ) -> Result<(Completion, Accepted), ServiceError> {
        principal.authorize(Role::Deployer, "submit")?;
        self.parts.jobs.submit(principal, ack, request).await
    }

    pub async fn scale(
        &self,
        principal: &Principal,
        job: String,
        ack: Ack,
        request: ScaleRequest,
    ) -> Result<(Completion, Accepted), ServiceError> {
        principal.authorize(Role::Deployer, "update_job")?;
        self.parts.jobs.public(self.parts.jobs.scale(principal, job, ack, request).await).await
    }

    pub async fn restart(
        &self,
        principal: &Principal,
        job: String,
        ack: Ack,
    ) -> Result<(Completion, Accepted), ServiceError> {
        principal.authorize(Role::Deployer, "update_job")?;
        self.parts.jobs.public(self.parts.jobs.restart(principal, job, ack).await).await
    }

    pub async fn pause_rollout(
        &self,
        principal: &Principal,
        job: String,
        ack: Ack,
    ) -> Result<(Completion, Accepted), ServiceError> {
        principal.authorize(Role::Deployer, "update_job")?;
        self.parts.jobs.public(self.parts.jobs.pause_rollout(principal, job, ack).await).await
    }

    pub async fn resume_rollout(
        &self,
        principal: &Principal,
        job: String,
        ack: Ack,
    ) -> Result<(Completion, Accepted), ServiceError> {
        principal.authorize(Role::Deployer, "update_job")?;
        self.parts.jobs.public(self.parts.jobs.resume_rollout(principal, job, ack).await).await
    }

    pub async fn rollback(
        &self,
        principal: &Principal,
        job: String,
        ack: Ack,
        version: Option<u64>,
    ) -> Result<(Completion, Accepted), ServiceError> {
        principal.authorize(Role::Deployer, "update_job")?;
        let accepted = match version {
            Some(version) => self.parts.jobs.rollback_to(principal, job, ack, version).await,
            None => self.parts.jobs.rollback(principal, job, ack).await,
        };
        self.parts.jobs.public(accepted).await
    }

    pub async fn job_history(
        &self,
        principal: &Principal,
        job: String,
    ) -> Result<Listing<starling_api::types::JobVersion>, ServiceError> {
        principal.authorize(Role::Viewer, "job_history")?;
        principal.redact(self.parts.jobs.history(principal, job).await)
    }

    pub async fn dispatch(
        &self,
        principal: &Principal,
        job: String,
        ack: Ack,
        request: DispatchRequest,
    ) -> Result<(Completion, Accepted), ServiceError> {
        principal.authorize(Role::Deployer, "dispatch")?;
        self.parts.jobs.dispatch(principal, job, ack, request).await
    }

    pub async fn list_conflicts(
        &self,
        principal: &Principal,
    ) -> Result<Listing<Side>, ServiceError> {
        principal.authorize_cluster(Role::Viewer, "list_conflicts")?;
        self.parts.jobs.list_conflicts().await
    }

    pub async fn plan_job(
        &self,
        principal: &Principal,
        proposal: Proposal,
    ) -> Result<Forecast, ServiceError> {
        principal.authorize(Role::Viewer, "plan_job")?;
        self.parts.jobs.plan_job(principal, proposal).await
    }

    pub async fn stop_job(
        &self,
        principal: &Principal,
        request: StopQuery,
        text: String,
        ack: Ack,
    ) -> Result<(Completion, Accepted), ServiceError> {
        principal.authorize(Role::Deployer, "stop_job")?;
        let text = self.parts.jobs.newest(text).await?;
        self.parts.jobs.public(self.parts.jobs.stop_job(principal, request, text, ack).await).await
    }

    pub async fn start_job(
        &self,
        principal: &Principal,
        text: String,
        ack: Ack,
    ) -> Result<(Completion, Accepted), ServiceError> {
        principal.authorize(Role::Deployer, "start_job")?;
        self.parts.jobs.public(self.parts.jobs.start_job(principal, text, ack).await).await
    }

    pub async fn wait_for_launch(
        &self,
        principal: &Principal,
        text: String,
    ) -> Result<Launched, ServiceError> {
        principal.authorize(Role::Viewer, "wait_for_launch")?;
        self.parts.jobs.wait_for_launch(principal, text).await
    }

    pub async fn remove_job(
        &self,
        principal: &Principal,
        text: String,
        request: RemoveQuery,
        ack: Ack,
    ) -> Result<(Completion, Accepted), ServiceError> {
        principal.authorize(Role::Deployer, "remove_job")?;
        let text = self.parts.jobs.newest(text).await?;
        self.parts.jobs.remove_job(principal, text, request, ack).await
    }

    pub async fn inspect_task(
        &self,
        principal: &Principal,
        target: (String, String),
    ) -> Result<Value, ServiceError> {
        principal.authorize(Role::Viewer, "inspect_task")?;
        principal.redact(self.parts.jobs.inspect_task(principal, target).await)
    }

    pub async fn control_task(
        &self,
        principal: &Principal,
        target: (String, String),
        wish: SignalQuery,
    ) -> Result<Value, ServiceError> {
        principal.authorize(Role::Deployer, "control_task")?;
        self.parts.jobs.control_task(principal, target, wish).await
    }

    pub async fn explain_job(
        &self,
        principal: &Principal,
        text: String,
    ) -> Result<Why, ServiceError> {
        principal.authorize(Role::Viewer, "explain_job")?;
        principal.redact(
            self.parts.jobs.public(self.parts.jobs.explain_job(principal, text).await).await,
        )
    }
}
