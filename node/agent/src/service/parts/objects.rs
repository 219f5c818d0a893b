//! The roles that operations on secrets, configs and registry credentials need.

use gossip_core::object::Kind;
use gossip_core::spec::JobSpec;
use starling_api::access::Role;
use starling_api::objects::{CreateObject, ObjectView, UpdateObject};
use starling_api::types::Accepted;
use starling_core::effect::Ack;
use starling_core::view::Listing;

use crate::access::Principal;
use crate::error::ServiceError;
use crate::service::Service;
use crate::usage::Ignoring;

impl Service {
    pub async fn list_objects(
        &self,
        principal: &Principal,
        kind: Kind,
    ) -> Result<Listing<ObjectView>, ServiceError> {
        principal.authorize(Role::Viewer, "list_objects")?;
        self.parts.objects.list_objects(principal, kind).await
    }

    pub async fn inspect_object(
        &self,
        principal: &Principal,
        kind: Kind,
        name: &str,
    ) -> Result<ObjectView, ServiceError> {
        principal.authorize(Role::Viewer, "inspect_object")?;
        self.parts.objects.inspect_object(principal, kind, name).await
    }

    pub async fn create_object(
        &self,
        principal: &Principal,
        kind: Kind,
        ack: Ack,
        request: CreateObject,
    ) -> Result<Accepted, ServiceError> {
        principal.authorize(Role::Deployer, "create_object")?;
        self.parts.objects.create_object(principal, kind, ack, request).await
    }

    pub async fn update_object(
        &self,
        principal: &Principal,
        kind: Kind,
        name: &str,
        ack: Ack,
        request: UpdateObject,
    ) -> Result<Accepted, ServiceError> {
        principal.authorize(Role::Deployer, "update_object")?;
        self.parts.objects.update_object(principal, kind, name, ack, request).await
    }

    pub async fn remove_object(
        &self,
        principal: &Principal,
        kind: Kind,
        name: &str,
        ignoring: Ignoring,
        ack: Ack,
    ) -> Result<Accepted, ServiceError> {
        principal.authorize(Role::Deployer, "remove_object")?;
        self.parts.objects.remove_object(principal, kind, name, ignoring, ack).await
    }

    pub async fn put_object(
        &self,
        principal: &Principal,
        kind: Kind,
        ack: Ack,
        request: &CreateObject,
        is_updated: impl Fn(&JobSpec) -> bool + Send + 'static,
    ) -> Result<(), ServiceError> {
        principal.authorize(Role::Deployer, "put_object")?;
        self.parts.objects.put_object(principal, kind, ack, request, is_updated).await
    }
}
