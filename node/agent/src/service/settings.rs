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
use crate::network::check_listeners;
use crate::objects::defaults;
use crate::store::{Commit, Retries};

impl Service {
    pub async fn cluster_settings(&self, principal: &Principal) -> Result<Settings, ServiceError> {
        principal.authorize_cluster(Role::Viewer, "cluster_settings")?;
        let agent = &self.parts.agent;
        let own = agent.store.look(|core, _| core.state().cluster_settings()).await?;
        Ok(Settings { nodes: defaults::read(agent).await?.shown(), ..own.into() })
    }

    pub async fn configure_cluster(
        &self,
        principal: &Principal,
        change: Settings,
    ) -> Result<Accepted, ServiceError> {
        principal.authorize_cluster(Role::Admin, "configure_cluster")?;
        let (agent, mut retries) = (&self.parts.agent, Retries::default());
        let stored = |core: &Core, _| {
            (core.state().cluster_settings(), core.state().version_of(&ClusterSettings::object()))
        };
        let accepted = loop {
            let (mut commit, (old, expected)) =
                (Commit::default(), agent.store.look(stored).await?);
            let new = change.over(old).map_err(ServiceError::invalid)?;
            let mut is_staged = false;
            if let Some(nodes) = change.nodes.clone() {
                let opened = Vec::from_iter(nodes.opened().map(|(_, own)| own.port()));
                is_staged = defaults::stage(agent, nodes, &mut commit).await?;
                agent.store.read(move |reader| check_listeners(reader, &opened)).await??;
            }
            if new != old || !is_staged {
                commit.put(ClusterSettings::object(), expected, Some(new))?;
            }
            let result = agent.commit(principal, commit, Ack::Replicated).await;
            if !retries.again(&result).await {
                break result?;
            }
        };
        agent.audit(principal, "configure_cluster", "settings");
        Ok(accepted)
    }
}
