//! The roles that operations on containers need.

use std::collections::BTreeMap;
use std::sync::Arc;

use gossip_core::spec::JobSpec;
use serde_json::Value;
use starling_api::access::Role;
use starling_api::frameworks::docker::{Attachment, Record};

use crate::access::Principal;
use crate::containers::{Console, Container, Files, Locked, RemoveOptions, StopOptions};
use crate::error::ServiceError;
use crate::service::Service;

impl Service {
    pub async fn reconfigure_container(
        &self,
        principal: &Principal,
        container: &Locked,
        record: Record,
    ) -> Result<Vec<String>, ServiceError> {
        principal.authorize(Role::Deployer, "update_container")?;
        self.parts.containers.reconfigure_container(principal, container, record).await
    }

    pub fn console_of(&self, container: &Container) -> Arc<Console> {
        self.parts.containers.console_of(container)
    }

    pub async fn lock_container(
        &self,
        principal: &Principal,
        container: &Container,
    ) -> Result<Locked, ServiceError> {
        principal.authorize(Role::Viewer, "lock_container")?;
        self.parts.containers.lock_container(principal, container).await
    }

    pub async fn open_container_files(
        &self,
        principal: &Principal,
        container: &Container,
    ) -> Result<Files, ServiceError> {
        principal.authorize(Role::Deployer, "open_container_files")?;
        self.parts.containers.open_container_files(principal, container).await
    }

    pub async fn list_containers(
        &self,
        principal: &Principal,
        with_inactive: bool,
    ) -> Result<Vec<Container>, ServiceError> {
        principal.authorize(Role::Viewer, "list_containers")?;
        principal.redact(self.parts.containers.list_containers(principal, with_inactive).await)
    }

    pub async fn find_container(
        &self,
        principal: &Principal,
        name: &str,
    ) -> Result<Container, ServiceError> {
        principal.authorize(Role::Viewer, "find_container")?;
        principal.redact(self.parts.containers.find_container(principal, name).await)
    }

    pub async fn watch_container(
        &self,
        principal: &Principal,
        container: &Container,
        is_reached: impl FnMut(&Container) -> bool,
    ) -> Result<Option<Container>, ServiceError> {
        principal.authorize(Role::Viewer, "watch_container")?;
        principal
            .redact(self.parts.containers.watch_container(principal, container, is_reached).await)
    }

    pub async fn list_docker_labels(
        &self,
        principal: &Principal,
    ) -> Result<BTreeMap<String, Value>, ServiceError> {
        principal.authorize(Role::Viewer, "list_docker_labels")?;
        self.parts.containers.list_docker_labels(principal).await
    }

    pub async fn set_docker_labels(
        &self,
        principal: &Principal,
        kind: &str,
        name: &str,
        labels: &Value,
    ) -> Result<(), ServiceError> {
        principal.authorize(Role::Deployer, "set_docker_labels")?;
        self.parts.containers.set_docker_labels(principal, kind, name, labels).await
    }

    pub async fn create_container(
        &self,
        principal: &Principal,
        record: Record,
    ) -> Result<Vec<String>, ServiceError> {
        principal.authorize(Role::Deployer, "create_container")?;
        self.parts.containers.create_container(principal, record).await
    }

    pub async fn update_container(
        &self,
        principal: &Principal,
        container: &Locked,
        record: &Record,
        attachment: Option<Attachment>,
    ) -> Result<(), ServiceError> {
        principal.authorize(Role::Deployer, "update_container")?;
        self.parts.containers.update_container(principal, container, record, attachment).await
    }

    pub async fn plan_container(
        &self,
        principal: &Principal,
        planned: (&Record, &str),
    ) -> Result<(JobSpec, Vec<String>), ServiceError> {
        principal.authorize(Role::Viewer, "plan_container")?;
        self.parts.containers.plan_container(principal, planned).await
    }

    pub async fn remove_container(
        &self,
        principal: &Principal,
        container: &Container,
        options: RemoveOptions,
    ) -> Result<(), ServiceError> {
        principal.authorize(Role::Deployer, "remove_container")?;
        self.parts.containers.remove_confirmed(principal, container, options).await
    }

    pub async fn start_container(
        &self,
        principal: &Principal,
        container: &Container,
    ) -> Result<bool, ServiceError> {
        principal.authorize(Role::Deployer, "start_container")?;
        self.parts.containers.start_container(principal, container).await
    }

    pub async fn restart_container(
        &self,
        principal: &Principal,
        container: &Container,
        options: StopOptions,
        on_stop: impl FnOnce(),
    ) -> Result<(), ServiceError> {
        principal.authorize(Role::Deployer, "restart_container")?;
        self.parts.containers.restart_container(principal, container, options, on_stop).await
    }

    pub async fn stop_container(
        &self,
        principal: &Principal,
        container: &Container,
        options: StopOptions,
    ) -> Result<bool, ServiceError> {
        principal.authorize(Role::Deployer, "stop_container")?;
        let was_active =
            self.parts.containers.stop_container(principal, container, options).await?;
        self.parts.containers.confirm_ended(container).await.map(|()| was_active)
    }

    pub async fn kill_container(
        &self,
        principal: &Principal,
        container: &Container,
        signal: Option<i32>,
    ) -> Result<(), ServiceError> {
        principal.authorize(Role::Deployer, "kill_container")?;
        self.parts.containers.kill_confirmed(principal, container, signal).await
    }

    pub async fn pause_container(
        &self,
        principal: &Principal,
        container: &Container,
        pauses: bool,
    ) -> Result<(), ServiceError> {
        principal.authorize(Role::Deployer, "pause_container")?;
        self.parts.containers.pause_container(principal, container, pauses).await
    }
}
