//! The roles that operations on volumes need.

use starling_api::access::Role;
use starling_api::volumes::checkpoints::{CheckpointList, CreateCheckpoint};
use starling_api::volumes::replication::{PromoteQuery, RepairQuery, ReplicationRequest};
use starling_api::volumes::{
    CopyQuery, CreateVolume, ExportVolumeQuery, ImportVolumeQuery, MoveVolume, PruneVolumesQuery,
    RemoveVolumeQuery, VolumeReport, VolumeView, VolumesQuery,
};
use starling_core::view::Listing;

use crate::access::Principal;
use crate::agent::stream::ByteStream;
use crate::error::ServiceError;
use crate::service::Service;

impl Service {
    pub async fn list_volumes(
        &self,
        principal: &Principal,
        query: VolumesQuery,
    ) -> Result<Listing<VolumeView>, ServiceError> {
        principal.authorize(Role::Viewer, "list_volumes")?;
        let mut listing = self.parts.volumes.list_volumes(principal, query).await?;
        self.parts.volumes.add_parts(&mut listing.items).await.map(|()| listing)
    }

    pub async fn inspect_volume(
        &self,
        principal: &Principal,
        name: &str,
    ) -> Result<VolumeView, ServiceError> {
        principal.authorize(Role::Viewer, "inspect_volume")?;
        match self.parts.volumes.part(principal, name).await? {
            Some(part) => part.inspect().await,
            None => self.parts.volumes.inspect_volume(principal, name).await,
        }
    }

    pub async fn create_volume(
        &self,
        principal: &Principal,
        request: CreateVolume,
    ) -> Result<VolumeReport, ServiceError> {
        principal.authorize(Role::Deployer, "create_volume")?;
        self.parts.projects.check_not_moved(principal, &request.name).await?;
        self.parts.volumes.create_volume(principal, request).await
    }

    pub async fn remove_volume(
        &self,
        principal: &Principal,
        name: &str,
        query: RemoveVolumeQuery,
    ) -> Result<VolumeReport, ServiceError> {
        principal.authorize(Role::Deployer, "remove_volume")?;
        match self.parts.volumes.part(principal, name).await? {
            Some(part) => part.remove(query).await,
            None => self.parts.volumes.remove_volume(principal, name, query).await,
        }
    }

    pub async fn prune_volumes(
        &self,
        principal: &Principal,
        query: PruneVolumesQuery,
    ) -> Result<VolumeReport, ServiceError> {
        principal.authorize(Role::Deployer, "prune_volumes")?;
        self.parts.volumes.prune_volumes(principal, query).await
    }

    pub async fn move_volume(
        &self,
        principal: &Principal,
        name: &str,
        request: MoveVolume,
    ) -> Result<VolumeView, ServiceError> {
        principal.authorize(Role::Deployer, "move_volume")?;
        self.parts.projects.check_not_moved(principal, name).await?;
        self.parts.volumes.move_volume(principal, name, request).await
    }

    pub async fn update_volume(
        &self,
        principal: &Principal,
        name: &str,
        request: ReplicationRequest,
    ) -> Result<VolumeReport, ServiceError> {
        principal.authorize(Role::Deployer, "update_volume")?;
        self.parts.projects.check_not_moved(principal, name).await?;
        self.parts.volumes.update_volume(principal, name, request).await
    }

    pub async fn promote_volume(
        &self,
        principal: &Principal,
        name: &str,
        query: PromoteQuery,
    ) -> Result<VolumeReport, ServiceError> {
        principal.authorize(Role::Deployer, "promote_volume")?;
        self.parts.projects.check_not_moved(principal, name).await?;
        self.parts.volumes.promote_volume(principal, name, query).await
    }

    pub async fn verify_volume(
        &self,
        principal: &Principal,
        name: &str,
    ) -> Result<VolumeReport, ServiceError> {
        principal.authorize(Role::Deployer, "verify_volume")?;
        self.parts.projects.check_not_moved(principal, name).await?;
        self.parts.volumes.verify_volume(principal, name).await
    }

    pub async fn repair_volume(
        &self,
        principal: &Principal,
        name: &str,
        query: RepairQuery,
    ) -> Result<VolumeReport, ServiceError> {
        principal.authorize(Role::Deployer, "repair_volume")?;
        self.parts.projects.check_not_moved(principal, name).await?;
        self.parts.volumes.repair_volume(principal, name, query).await
    }

    pub async fn list_checkpoints(
        &self,
        principal: &Principal,
        name: &str,
    ) -> Result<CheckpointList, ServiceError> {
        principal.authorize(Role::Viewer, "list_checkpoints")?;
        self.parts.projects.check_not_moved(principal, name).await?;
        self.parts.volumes.list_checkpoints(principal, name).await
    }

    pub async fn create_checkpoint(
        &self,
        principal: &Principal,
        name: &str,
        wanted: CreateCheckpoint,
    ) -> Result<CheckpointList, ServiceError> {
        principal.authorize(Role::Deployer, "create_checkpoint")?;
        self.parts.projects.check_not_moved(principal, name).await?;
        self.parts.volumes.create_checkpoint(principal, name, wanted).await
    }

    pub async fn remove_checkpoint(
        &self,
        principal: &Principal,
        name: &str,
        checkpoint: &str,
    ) -> Result<CheckpointList, ServiceError> {
        principal.authorize(Role::Deployer, "remove_checkpoint")?;
        self.parts.projects.check_not_moved(principal, name).await?;
        self.parts.volumes.remove_checkpoint(principal, name, checkpoint).await
    }

    pub async fn restore_checkpoint(
        &self,
        principal: &Principal,
        name: &str,
        checkpoint: &str,
    ) -> Result<CheckpointList, ServiceError> {
        principal.authorize(Role::Deployer, "restore_checkpoint")?;
        self.parts.projects.check_not_moved(principal, name).await?;
        self.parts.volumes.restore_checkpoint(principal, name, checkpoint).await
    }

    pub async fn abandon_volume(
        &self,
        principal: &Principal,
        name: &str,
        query: CopyQuery,
    ) -> Result<VolumeReport, ServiceError> {
        principal.authorize(Role::Deployer, "abandon_volume")?;
        self.parts.projects.check_not_moved(principal, name).await?;
        self.parts.volumes.abandon_volume(principal, name, query).await
    }

    pub async fn export_volume(
        &self,
        principal: &Principal,
        name: &str,
        query: ExportVolumeQuery,
    ) -> Result<ByteStream, ServiceError> {
        principal.authorize(Role::Deployer, "export_volume")?;
        match self.parts.volumes.part(principal, name).await? {
            Some(part) => part.export(query).await,
            None => self.parts.volumes.export_volume(principal, name, query).await,
        }
    }

    pub async fn import_volume(
        &self,
        principal: &Principal,
        name: &str,
        query: ImportVolumeQuery,
        archive: ByteStream,
    ) -> Result<VolumeReport, ServiceError> {
        match self.parts.volumes.part(principal, name).await? {
            Some(part) => part.import(query, archive).await,
            None => self.parts.volumes.import_volume(principal, name, query, archive).await,
        }
    }
}
