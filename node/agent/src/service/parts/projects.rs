//! The roles that operations on whole files need.

use gossip_core::id::NodeId;
use starling_api::access::Role;
use starling_api::deploy::{ApplyReport, ApplyRequest};
use starling_api::file::project::follow::{Follow, FollowRequest};
use starling_api::file::project::status::ProjectsQuery;
use starling_api::file::project::{
    ActionReport, ActionRequest, ProjectList, ProjectSummary, ProjectView, UpEvent, UpRequest,
};
use starling_api::file::revision::{
    DeployedConfig, ProjectFile, RevisionList, RevisionQuery, RollbackRequest,
};
use starling_api::file::storage::Reservation;
use starling_api::frameworks::docker::Record;
use starling_api::types::impact::{Impact, ImpactQuery};
use starling_api::volumes::VolumeReport;
use starling_core::effect::Ack;
use tokio::sync::mpsc;

use crate::access::Principal;
use crate::agent::stream::ByteStream;
use crate::backups::status as backup_status;
use crate::error::ServiceError;
use crate::projects::revisions::follow;
use crate::projects::revisions::resume;
use crate::service::Service;
use crate::volumes::subtrees::Operation;

impl Service {
    /// It calls `on_parsed` before it may wait for a registry.
    pub async fn diff(
        &self,
        principal: &Principal,
        request: ApplyRequest,
        on_parsed: impl FnOnce(),
    ) -> Result<ApplyReport, ServiceError> {
        principal.authorize(Role::Viewer, "diff")?;
        Box::pin(self.parts.projects.diff(principal, request, on_parsed)).await
    }

    pub async fn check_apply(
        &self,
        principal: &Principal,
        request: ApplyRequest,
    ) -> Result<ApplyReport, ServiceError> {
        principal.authorize(Role::Viewer, "check_apply")?;
        self.parts.projects.check_apply(principal, request).await
    }

    /// It calls `on_parsed` before it waits for a registry or for services.
    pub async fn apply(
        &self,
        principal: &Principal,
        ack: Ack,
        request: ApplyRequest,
        on_parsed: impl Fn(),
    ) -> Result<ApplyReport, ServiceError> {
        principal.authorize(Role::Deployer, "apply")?;
        self.parts.projects.apply(principal, ack, request, on_parsed).await
    }

    pub async fn list_projects(
        &self,
        principal: &Principal,
        ProjectsQuery { status }: ProjectsQuery,
    ) -> Result<ProjectList, ServiceError> {
        principal.authorize(Role::Viewer, "list_projects")?;
        self.parts.projects.list_projects(principal, status.then_some(backup_status::view)).await
    }

    pub async fn project_status(
        &self,
        principal: &Principal,
        name: &str,
    ) -> Result<ProjectSummary, ServiceError> {
        principal.authorize(Role::Viewer, "project_status")?;
        self.parts.projects.project_status(principal, name, backup_status::view).await
    }

    /// It has the values of variables, which viewers do not get.
    pub async fn project_file(
        &self,
        principal: &Principal,
        name: &str,
        query: RevisionQuery,
    ) -> Result<ProjectFile, ServiceError> {
        principal.authorize(Role::Deployer, "project_file")?;
        self.parts.projects.project_file(principal, name, query).await
    }

    pub async fn inspect_project(
        &self,
        principal: &Principal,
        name: &str,
    ) -> Result<ProjectView, ServiceError> {
        principal.authorize(Role::Viewer, "inspect_project")?;
        principal.redact(self.parts.projects.inspect_project(principal, name).await)
    }

    pub(crate) fn resume_projects(&self) {
        let (agent, projects) = (&self.parts.agent, &self.parts.projects);
        let stop = || agent.stop.clone();
        agent
            .tasks
            .spawn(stop().run_until_cancelled_owned(Box::pin(resume::migrate_conversions(
                projects.clone(),
            ))));
        agent
            .tasks
            .spawn(stop().run_until_cancelled_owned(Box::pin(resume::run(projects.clone()))));
        let sources = follow::run(projects.clone(), self.parts.launcher.clone());
        agent.tasks.spawn(stop().run_until_cancelled_owned(Box::pin(sources)));
    }

    pub async fn project_history(
        &self,
        principal: &Principal,
        name: &str,
    ) -> Result<RevisionList, ServiceError> {
        principal.authorize(Role::Viewer, "project_history")?;
        self.parts.projects.project_history(principal, name).await
    }

    /// It has the values of variables, which viewers do not get.
    pub async fn deployed_config(
        &self,
        principal: &Principal,
        name: &str,
    ) -> Result<DeployedConfig, ServiceError> {
        principal.authorize(Role::Deployer, "deployed_config")?;
        self.parts.projects.deployed_config(principal, name).await
    }

    pub async fn roll_back_project(
        &self,
        principal: &Principal,
        name: &str,
        (ack, is_check): (Ack, bool),
        request: RollbackRequest,
    ) -> Result<mpsc::Receiver<UpEvent>, ServiceError> {
        principal.authorize(Role::Deployer, "roll_back_project")?;
        Box::pin(self.parts.projects.roll_back(principal, name, (ack, is_check), request)).await
    }

    pub async fn confirm_delivery(
        &self,
        principal: &Principal,
        name: &str,
        rollout: u32,
    ) -> Result<(), ServiceError> {
        principal.authorize(Role::Deployer, "confirm_delivery")?;
        self.parts.projects.confirm_delivery(principal, name, rollout).await
    }

    /// A repository needs an admin.
    pub async fn follow_sources(
        &self,
        principal: &Principal,
        name: &str,
        request: FollowRequest,
    ) -> Result<Follow, ServiceError> {
        principal.authorize(Role::Deployer, "follow_sources")?;
        Box::pin(self.parts.projects.follow(principal, name, request)).await
    }

    /// Returns what the project has followed.
    pub async fn stop_following(
        &self,
        principal: &Principal,
        name: &str,
    ) -> Result<Follow, ServiceError> {
        principal.authorize(Role::Deployer, "stop_following")?;
        Box::pin(self.parts.projects.stop_following(principal, name)).await
    }

    pub async fn impact(
        &self,
        principal: &Principal,
        query: ImpactQuery,
    ) -> Result<Impact, ServiceError> {
        principal.authorize(Role::Viewer, "impact")?;
        self.parts.projects.impact(principal, query, backup_status::view).await
    }

    pub async fn reserve_project_volume(
        &self,
        principal: &Principal,
        name: &str,
        wanted: Reservation,
    ) -> Result<VolumeReport, ServiceError> {
        principal.authorize(Role::Deployer, "reserve_project_volume")?;
        self.parts.projects.reserve_project_volume(principal, name, wanted).await
    }

    /// What a volume has received from checkouts, as JSON.
    pub async fn list_edits(
        &self,
        principal: &Principal,
        volume: &str,
    ) -> Result<ByteStream, ServiceError> {
        principal.authorize(Role::Deployer, "list_edits")?;
        self.parts.volumes.tree(principal, volume).await?.run(Operation::History).await
    }

    pub async fn read_volume_file(
        &self,
        principal: &Principal,
        volume: &str,
        path: String,
    ) -> Result<ByteStream, ServiceError> {
        principal.authorize(Role::Deployer, "read_volume_file")?;
        self.parts.projects.check_not_moved(principal, volume).await?;
        self.parts.volumes.tree(principal, volume).await?.run(Operation::Read(path)).await
    }

    /// Returns a report, as JSON.
    pub async fn deliver_edits(
        &self,
        principal: &Principal,
        volume: &str,
        is_check: bool,
        archive: ByteStream,
    ) -> Result<ByteStream, ServiceError> {
        principal.authorize(Role::Deployer, "deliver_edits")?;
        let report = self
            .parts
            .volumes
            .tree(principal, volume)
            .await?
            .send(Operation::Deliver { is_check }, archive)
            .await?;
        if !is_check {
            self.parts.agent.audit(principal, "deliver_edits", volume);
        }
        Ok(report)
    }

    pub async fn project_home(
        &self,
        principal: &Principal,
        name: &str,
    ) -> Result<NodeId, ServiceError> {
        principal.authorize(Role::Viewer, "project_home")?;
        self.parts.projects.project_home(principal, name).await
    }

    pub async fn project_up(
        &self,
        principal: &Principal,
        name: &str,
        (ack, is_check): (Ack, bool),
        request: UpRequest,
    ) -> Result<mpsc::Receiver<UpEvent>, ServiceError> {
        principal.authorize(Role::Deployer, "project_up")?;
        Box::pin(self.parts.projects.project_up(principal, name, (ack, is_check), request)).await
    }

    pub async fn project_action(
        &self,
        principal: &Principal,
        name: &str,
        request: ActionRequest,
    ) -> Result<ActionReport, ServiceError> {
        principal.authorize(Role::Deployer, "project_action")?;
        self.parts.projects.project_action(principal, name, request).await
    }

    /// Fails for a local Docker Compose whose directory only has this project's name.
    pub async fn check_compose_client(
        &self,
        principal: &Principal,
        project: &str,
    ) -> Result<(), ServiceError> {
        principal.authorize(Role::Viewer, "check_compose_client")?;
        self.parts.projects.check_compose_client(principal, project).await
    }

    /// Fails for a remote Docker Compose that may mean another project with this name.
    pub async fn check_compose_deletion(
        &self,
        principal: &Principal,
        project: &str,
    ) -> Result<(), ServiceError> {
        principal.authorize(Role::Deployer, "check_compose_deletion")?;
        self.parts.projects.check_compose_deletion(principal, project).await
    }

    pub async fn place_container(
        &self,
        principal: &Principal,
        record: &mut Record,
    ) -> Result<(), ServiceError> {
        principal.authorize(Role::Deployer, "place_container")?;
        self.parts.projects.place_container(principal, record).await
    }
}
