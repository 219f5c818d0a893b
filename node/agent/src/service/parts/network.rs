//! The roles that operations on networks need.

use starling_api::access::Role;
use starling_api::network::{
    AddAddress, AddressView, ConfigureOverlay, CreateNetwork, IssuedCertificates, NetworkView,
    OverlayView, RetryCertificates, ServiceView,
};
use starling_api::types::Accepted;
use starling_core::effect::Ack;
use starling_core::view::Listing;

use crate::access::Principal;
use crate::error::ServiceError;
use crate::service::Service;

impl Service {
    pub async fn list_networks(
        &self,
        principal: &Principal,
    ) -> Result<Listing<NetworkView>, ServiceError> {
        principal.authorize(Role::Viewer, "list_networks")?;
        self.parts.network.list_networks(principal).await
    }

    pub async fn inspect_network(
        &self,
        principal: &Principal,
        name: &str,
    ) -> Result<NetworkView, ServiceError> {
        principal.authorize(Role::Viewer, "inspect_network")?;
        self.parts.network.inspect_network(principal, name).await
    }

    pub async fn create_network(
        &self,
        principal: &Principal,
        ack: Ack,
        request: CreateNetwork,
    ) -> Result<Accepted, ServiceError> {
        principal.authorize(Role::Deployer, "create_network")?;
        self.parts.network.create_network(principal, ack, request).await
    }

    pub async fn remove_network(
        &self,
        principal: &Principal,
        name: &str,
        ack: Ack,
    ) -> Result<Accepted, ServiceError> {
        principal.authorize(Role::Deployer, "remove_network")?;
        self.parts.network.remove_network(principal, name, ack).await
    }

    pub async fn list_services(
        &self,
        principal: &Principal,
    ) -> Result<Listing<ServiceView>, ServiceError> {
        principal.authorize(Role::Viewer, "list_services")?;
        self.parts.network.list_services(principal).await
    }

    pub async fn list_addresses(
        &self,
        principal: &Principal,
    ) -> Result<Listing<AddressView>, ServiceError> {
        principal.authorize(Role::Viewer, "list_addresses")?;
        self.parts.network.list_addresses().await
    }

    pub async fn add_address(
        &self,
        principal: &Principal,
        ack: Ack,
        request: AddAddress,
    ) -> Result<Accepted, ServiceError> {
        principal.authorize_cluster(Role::Admin, "add_address")?;
        self.parts.network.add_address(principal, ack, request).await
    }

    pub async fn remove_address(
        &self,
        principal: &Principal,
        address: &str,
        ack: Ack,
    ) -> Result<Accepted, ServiceError> {
        principal.authorize_cluster(Role::Admin, "remove_address")?;
        self.parts.network.remove_address(principal, address, ack).await
    }

    pub async fn retry_certificates(
        &self,
        principal: &Principal,
        request: RetryCertificates,
    ) -> Result<IssuedCertificates, ServiceError> {
        principal.authorize(Role::Deployer, "retry_certificates")?;
        self.parts.network.retry_certificates(principal, request).await
    }

    pub async fn inspect_overlay(
        &self,
        principal: &Principal,
    ) -> Result<OverlayView, ServiceError> {
        principal.authorize(Role::Viewer, "inspect_overlay")?;
        self.parts.network.inspect_overlay().await
    }

    pub async fn configure_overlay(
        &self,
        principal: &Principal,
        ack: Ack,
        request: ConfigureOverlay,
    ) -> Result<Accepted, ServiceError> {
        principal.authorize_cluster(Role::Admin, "configure_overlay")?;
        self.parts.network.configure_overlay(principal, ack, request).await
    }
}
