//! The roles that operations on Kubernetes objects need.

use serde_json::Value;
use starling_api::access::Role;
use starling_api::deploy::Done;
use starling_api::frameworks::kubernetes::Resource;
use starling_api::frameworks::kubernetes::machinery::managed::Manager;
use starling_api::frameworks::kubernetes::rbac::{Request, Rule};
use starling_api::frameworks::kubernetes::status::node_change;

use crate::access::Principal;
use crate::error::ServiceError;
use crate::kubernetes::{Account, Caller, DeleteOptions, ObjectWatch, Target, WriteMode, Written};
use crate::service::Service;

impl Service {
    pub async fn write_kubernetes(
        &self,
        principal: &Principal,
        target: Target<'_>,
        mode: WriteMode,
        manager: Option<Manager>,
        change: impl FnOnce(Option<&Value>) -> Result<Value, ServiceError> + Send,
    ) -> Result<Written, ServiceError> {
        principal.authorize(
            if mode == WriteMode::DryRun { Role::Viewer } else { Role::Deployer },
            "write_kubernetes",
        )?;
        if target.resource == Resource::Node {
            let old = self.get_kubernetes(principal, target).await?;
            let object = change(Some(&old))?;
            if mode != WriteMode::DryRun {
                self.update_node(principal, target.name.to_owned(), node_change(&old, &object)?)
                    .await?;
            }
            return Ok(Written { object, done: Done::Updated, warnings: Vec::new() });
        }
        self.parts
            .kubernetes
            .write_kubernetes(principal, target, mode, manager.as_ref(), Box::new(change))
            .await
    }

    pub async fn authenticate_pod(&self, token: &str) -> Result<Option<Account>, ServiceError> {
        self.parts.kubernetes.authenticate(token).await
    }

    /// Returns the principal for this request alone.
    pub async fn authorize_kubernetes(
        &self,
        caller: &Caller,
        request: Request,
    ) -> Result<Principal, ServiceError> {
        self.parts.kubernetes.authorize(caller, request).await
    }

    pub async fn kubernetes_rules(
        &self,
        caller: &Caller,
        namespace: &str,
    ) -> Result<Vec<Rule>, ServiceError> {
        self.parts.kubernetes.rules(caller, namespace).await
    }

    pub async fn evict_pod(
        &self,
        principal: &Principal,
        target: Target<'_>,
        dry_run: bool,
    ) -> Result<(), ServiceError> {
        principal.authorize(Role::Deployer, "evict_pod")?;
        self.parts.kubernetes.evict_pod(principal, target, dry_run).await
    }

    pub async fn delete_kubernetes(
        &self,
        principal: &Principal,
        target: Target<'_>,
        options: DeleteOptions,
    ) -> Result<(Value, Vec<String>), ServiceError> {
        principal.authorize(Role::Deployer, "delete_kubernetes")?;
        self.parts.kubernetes.delete_kubernetes(principal, target, options).await
    }

    pub async fn list_kubernetes(
        &self,
        principal: &Principal,
        resource: Resource,
        namespace: Option<&str>,
    ) -> Result<Vec<Value>, ServiceError> {
        principal.authorize(Role::Viewer, "list_kubernetes")?;
        self.parts.kubernetes.list_kubernetes(principal, resource, namespace).await
    }

    pub async fn get_kubernetes(
        &self,
        principal: &Principal,
        target: Target<'_>,
    ) -> Result<Value, ServiceError> {
        principal.authorize(Role::Viewer, "get_kubernetes")?;
        self.parts.kubernetes.get_kubernetes(principal, target).await
    }

    pub async fn watch_kubernetes(
        &self,
        principal: &Principal,
        resource: Resource,
        namespace: Option<&str>,
        name: Option<&str>,
    ) -> Result<(Vec<Value>, ObjectWatch), ServiceError> {
        principal.authorize(Role::Viewer, "watch_kubernetes")?;
        self.parts.kubernetes.watch_kubernetes(principal, resource, namespace, name).await
    }
}
