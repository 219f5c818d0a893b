//! The roles that operations on whole files need.

use gossip_core::id::NodeId;
use starling_api::access::Role;
use starling_api::deploy::{ApplyReport, ApplyRequest};
use starling_api::file::project::{
    ActionReport, ActionRequest, ProjectList, ProjectView, UpEvent, UpRequest,
};
use starling_api::frameworks::docker::Record;
use starling_core::effect::Ack;
use tokio::sync::mpsc;

use crate::access::Principal;
use crate::containers::Translate;
use crate::error::ServiceError;
use crate::service::Service;

impl Service {
    pub async fn diff(
        &self,
        principal: &Principal,
        request: ApplyRequest,
    ) -> Result<ApplyReport, ServiceError> {
        principal.authorize(Role::Viewer, "diff")?;
        self.parts.projects.diff(principal, request).await
    }

    pub async fn check_apply(
        &self,
        principal: &Principal,
        request: ApplyRequest,
    ) -> Result<ApplyReport, ServiceError> {
        principal.authorize(Role::Viewer, "check_apply")?;
        self.parts.projects.check_apply(principal, request).await
    }

    pub async fn apply(
        &self,
        principal: &Principal,
        ack: Ack,
        request: ApplyRequest,
        translate: Translate,
    ) -> Result<ApplyReport, ServiceError> {
        principal.authorize(Role::Deployer, "apply")?;
        self.parts.projects.apply(principal, ack, request, translate).await
    }

    pub async fn list_projects(&self, principal: &Principal) -> Result<ProjectList, ServiceError> {
        principal.authorize(Role::Viewer, "list_projects")?;
        self.parts.projects.list_projects(principal).await
    }

    pub async fn inspect_project(
        &self,
        principal: &Principal,
        name: &str,
    ) -> Result<ProjectView, ServiceError> {
        principal.authorize(Role::Viewer, "inspect_project")?;
        self.parts.projects.inspect_project(principal, name).await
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
        ack: Ack,
        request: UpRequest,
        translate: Translate,
    ) -> Result<mpsc::Receiver<UpEvent>, ServiceError> {
        principal.authorize(Role::Deployer, "project_up")?;
        self.parts.projects.project_up(principal, name, ack, request, translate).await
    }

    pub async fn project_action(
        &self,
        principal: &Principal,
        name: &str,
        request: ActionRequest,
        translate: Translate,
    ) -> Result<ActionReport, ServiceError> {
        principal.authorize(Role::Deployer, "project_action")?;
        self.parts.projects.project_action(principal, name, request, translate).await
    }

    pub async fn place_container(
        &self,
        principal: &Principal,
        record: &mut Record,
        translate: Translate,
    ) -> Result<(), ServiceError> {
        principal.authorize(Role::Deployer, "place_container")?;
        self.parts.projects.place_container(principal, record, translate).await
    }
}
