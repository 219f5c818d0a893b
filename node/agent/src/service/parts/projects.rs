//! The roles that operations on whole files need.

use starling_api::access::Role;
use starling_api::deploy::{ApplyReport, ApplyRequest};
use starling_core::effect::Ack;

use crate::access::Principal;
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
    ) -> Result<ApplyReport, ServiceError> {
        principal.authorize(Role::Deployer, "apply")?;
        self.parts.projects.apply(principal, ack, request).await
    }
}
