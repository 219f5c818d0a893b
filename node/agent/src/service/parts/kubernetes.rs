//! The roles that operations on Kubernetes objects need.

use serde_json::Value;
use starling_api::access::Role;
use starling_api::frameworks::kubernetes::Resource;

use crate::access::Principal;
use crate::error::ServiceError;
use crate::kubernetes::{ObjectWatch, Target, WriteMode, Written};
use crate::service::Service;

impl Service {
    pub async fn write_kubernetes(
        &self,
        principal: &Principal,
        target: Target<'_>,
        mode: WriteMode,
        change: impl FnOnce(Option<&Value>) -> Result<Value, ServiceError>,
    ) -> Result<Written, ServiceError> {
        principal.authorize(
            if mode == WriteMode::DryRun { Role::Viewer } else { Role::Deployer },
            "write_kubernetes",
        )?;
        self.parts.kubernetes.write_kubernetes(principal, target, mode, change).await
    }

    pub async fn delete_kubernetes(
        &self,
        principal: &Principal,
        target: Target<'_>,
        dry_run: bool,
    ) -> Result<(Value, Vec<String>), ServiceError> {
        principal.authorize(Role::Deployer, "delete_kubernetes")?;
        self.parts.kubernetes.delete_kubernetes(principal, target, dry_run).await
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
