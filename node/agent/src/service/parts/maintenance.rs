//! The tie-breaker, rolling reboots and the stop of the whole cluster.

use starling_api::access::Role;
use starling_api::types::Accepted;
use starling_api::types::maintenance::{
    ClusterStopped, RebootRequest, RebootView, SetTiebreaker, TiebreakerView,
};

use crate::access::Principal;
use crate::backups::refuse_in_drill;
use crate::error::ServiceError;
use crate::maintenance;
use crate::service::Service;

impl Service {
    pub async fn tiebreaker_status(
        &self,
        principal: &Principal,
    ) -> Result<TiebreakerView, ServiceError> {
        principal.authorize_cluster(Role::Viewer, "tiebreaker_status")?;
        Ok(self.parts.volumes.tiebreaker_status().await?)
    }

    pub async fn set_tiebreaker(
        &self,
        principal: &Principal,
        request: SetTiebreaker,
    ) -> Result<Accepted, ServiceError> {
        principal.authorize_cluster(Role::Admin, "set_tiebreaker")?;
        refuse_in_drill(&self.parts.agent, "writes nothing to a store").await?;
        let backups = self.parts.backups.repository().await;
        self.parts.volumes.set_tiebreaker(principal, request, backups).await
    }

    pub async fn remove_tiebreaker(&self, principal: &Principal) -> Result<Accepted, ServiceError> {
        principal.authorize_cluster(Role::Admin, "remove_tiebreaker")?;
        self.parts.volumes.remove_tiebreaker(principal).await
    }

    pub async fn reboot_status(&self, principal: &Principal) -> Result<RebootView, ServiceError> {
        principal.authorize_cluster(Role::Viewer, "reboot_status")?;
        Ok(self.parts.agent.store.look(|core, now| maintenance::view(core, now.wall)).await?)
    }

    pub async fn start_reboot(
        &self,
        principal: &Principal,
        request: RebootRequest,
    ) -> Result<RebootView, ServiceError> {
        principal.authorize_cluster(Role::Admin, "start_reboot")?;
        maintenance::start_reboot(&self.parts.agent, principal, request).await
    }

    pub async fn cancel_reboot(&self, principal: &Principal) -> Result<Accepted, ServiceError> {
        principal.authorize_cluster(Role::Admin, "cancel_reboot")?;
        maintenance::cancel_reboot(&self.parts.agent, principal).await
    }

    pub async fn stop_cluster(
        &self,
        principal: &Principal,
    ) -> Result<ClusterStopped, ServiceError> {
        principal.authorize_cluster(Role::Admin, "stop_cluster")?;
        self.parts.agent.audit(principal, "stop_cluster", "nodes");
        maintenance::stop_cluster(&self.parts.agent, principal).await
    }
}
