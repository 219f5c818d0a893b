//! Backups hold every secret and volume, so only admins of the whole cluster may use them.

use starling_api::access::Role;
use starling_api::types::Accepted;
use starling_api::volumes::backups::{
    BackupList, BackupQuery, BackupReport, BackupSettingsView, BackupStatus, ConfigureBackups,
    PromoteRequest, PruneRequest, ReplaceRequest, RestoreRequest,
};

use crate::access::Principal;
use crate::agent::stream::ByteStream;
use crate::error::ServiceError;
use crate::service::Service;

impl Service {
    pub async fn configure_backups(
        &self,
        principal: &Principal,
        request: ConfigureBackups,
    ) -> Result<Accepted, ServiceError> {
        principal.authorize_cluster(Role::Admin, "configure_backups")?;
        self.parts.backups.configure(principal, request).await
    }

    pub async fn disable_backups(&self, principal: &Principal) -> Result<Accepted, ServiceError> {
        principal.authorize_cluster(Role::Admin, "disable_backups")?;
        self.parts.backups.disable(principal).await
    }

    /// It holds no secret, so viewers may read it.
    pub async fn backup_status(&self, principal: &Principal) -> Result<BackupStatus, ServiceError> {
        principal.authorize_cluster(Role::Viewer, "backup_status")?;
        Ok(self
            .parts
            .agent
            .store
            .look(|core, now| crate::backups::status::view(core, now.wall))
            .await?)
    }

    pub async fn run_backup(&self, principal: &Principal) -> Result<ByteStream, ServiceError> {
        principal.authorize_cluster(Role::Admin, "run_backup")?;
        self.parts.backups.run(principal).await
    }

    pub async fn list_backups(
        &self,
        principal: &Principal,
        request: BackupQuery,
    ) -> Result<BackupList, ServiceError> {
        principal.authorize_cluster(Role::Admin, "list_backups")?;
        self.parts.backups.list(principal, request).await
    }

    pub async fn inspect_backup(
        &self,
        principal: &Principal,
        request: BackupQuery,
    ) -> Result<BackupReport, ServiceError> {
        principal.authorize_cluster(Role::Admin, "inspect_backup")?;
        self.parts.backups.inspect(principal, request).await
    }

    pub async fn verify_backup(
        &self,
        principal: &Principal,
        request: BackupQuery,
    ) -> Result<ByteStream, ServiceError> {
        principal.authorize_cluster(Role::Admin, "verify_backup")?;
        self.parts.backups.verify(principal, request).await
    }

    pub async fn backup_settings(
        &self,
        principal: &Principal,
    ) -> Result<BackupSettingsView, ServiceError> {
        principal.authorize_cluster(Role::Admin, "backup_settings")?;
        self.parts.backups.settings().await
    }

    pub async fn prune_backups(
        &self,
        principal: &Principal,
        request: PruneRequest,
    ) -> Result<ByteStream, ServiceError> {
        principal.authorize_cluster(Role::Admin, "prune_backups")?;
        self.parts.backups.prune(principal, request).await
    }

    pub async fn promote_drill(
        &self,
        principal: &Principal,
        request: PromoteRequest,
    ) -> Result<Accepted, ServiceError> {
        principal.authorize_cluster(Role::Admin, "promote_drill")?;
        self.parts.backups.promote(principal, request).await
    }

    pub fn replace_node(
        &self,
        principal: &Principal,
        old: String,
        request: ReplaceRequest,
    ) -> Result<ByteStream, ServiceError> {
        principal.authorize_cluster(Role::Admin, "replace_node")?;
        Ok(self.parts.backups.replace_node(principal, old, request))
    }

    pub async fn restore_backup(
        &self,
        principal: &Principal,
        request: RestoreRequest,
    ) -> Result<ByteStream, ServiceError> {
        principal.authorize_cluster(Role::Admin, "restore_backup")?;
        if let Some(volume) = &request.volume {
            let name = volume.new_name.as_ref().unwrap_or(&volume.name);
            let part =
                volume.path.as_ref().filter(|_| volume.new_name.is_none() && name.starts_with('/'));
            let target = part.map_or(name.clone(), |part| {
                gossip_core::container::normalize_path(&format!("{name}/{part}"))
            });
            if volume.new_name.is_some() || name.starts_with('/') {
                self.parts.projects.check_not_moved(principal, &target).await?;
            }
        }
        self.parts.backups.restore(principal, request).await
    }
}
