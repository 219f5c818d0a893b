//! Reads and changes the settings of the whole cluster.

use gossip_core::settings::ClusterSettings;
use starling_api::access::Role;
use starling_api::types::Accepted;
use starling_api::types::settings::Settings;
use starling_core::Core;
use starling_core::effect::Ack;

use super::Service;
use crate::access::Principal;
use crate::error::ServiceError;
use crate::objects::values;

impl Service {
    pub async fn cluster_settings(&self, principal: &Principal) -> Result<Settings, ServiceError> {
        principal.authorize_cluster(Role::Viewer, "cluster_settings")?;
        Ok(self.parts.agent.store.look(|core, _| core.state().cluster_settings().into()).await?)
    }

    pub async fn configure_cluster(
        &self,
        principal: &Principal,
        change: Settings,
    ) -> Result<Accepted, ServiceError> {
        principal.authorize_cluster(Role::Admin, "configure_cluster")?;
        let agent = &self.parts.agent;
        let next = move |core: &Core| {
            change.over(core.state().cluster_settings()).map(Some).map_err(ServiceError::invalid)
        };
        let accepted =
            values::update(agent, principal, ClusterSettings::object(), Ack::Replicated, next)
                .await?;
        agent.audit(principal, "configure_cluster", "settings");
        Ok(accepted)
    }
}
