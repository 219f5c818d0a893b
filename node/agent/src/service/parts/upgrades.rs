//! Upgrades of the whole cluster.

use starling_api::access::Role;
use starling_api::types::Accepted;
use starling_api::types::upgrade::{UpgradeHealth, UpgradePreview, UpgradeRequest, UpgradeView};

use crate::access::Principal;
use crate::agent::stream::ByteStream;
use crate::error::ServiceError;
use crate::service::Service;

impl Service {
    pub async fn upgrade_status(&self, principal: &Principal) -> Result<UpgradeView, ServiceError> {
        principal.authorize_cluster(Role::Viewer, "upgrade_status")?;
        Ok(self.parts.upgrades.status().await?)
    }

    pub async fn upgrade_health(
        &self,
        principal: &Principal,
    ) -> Result<UpgradeHealth, ServiceError> {
        principal.authorize_cluster(Role::Admin, "upgrade_health")?;
        Ok(self.parts.upgrades.health().await?)
    }

    pub async fn start_upgrade(
        &self,
        principal: &Principal,
        request: UpgradeRequest,
    ) -> Result<UpgradePreview, ServiceError> {
        principal.authorize_cluster(Role::Admin, "start_upgrade")?;
        self.parts.upgrades.start(principal, request).await
    }

    pub async fn upload_release(
        &self,
        principal: &Principal,
        sha256: &str,
        bytes: ByteStream,
    ) -> Result<(), ServiceError> {
        principal.authorize_cluster(Role::Admin, "upload_release")?;
        self.parts.upgrades.upload(sha256, bytes).await
    }

    pub async fn finalize_upgrade(&self, principal: &Principal) -> Result<Accepted, ServiceError> {
        principal.authorize_cluster(Role::Admin, "finalize_upgrade")?;
        self.parts.upgrades.finalize(principal).await
    }
}
