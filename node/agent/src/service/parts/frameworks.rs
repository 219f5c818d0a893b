//! The roles that operations on frameworks need.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use gossip_core::id::JobId;
use starling_api::Ack;
use starling_api::access::Role;
use starling_api::frameworks::marathon::groups::Groups;
use starling_api::frameworks::marathon::{App, Deletion, Replica};
use starling_api::frameworks::{
    AgentInfo, ContainerUsage, ExecutorCall, FrameworkInfo, FrameworkTaskView, FrameworkView,
    HostView, ReservationView, SandboxReply, SandboxRequest, Snapshot, SnapshotScope, Weight,
};
use starling_api::types::Accepted;
use starling_core::view::Listing;

use crate::access::Principal;
use crate::error::ServiceError;
use crate::frameworks::{Executor, ExecutorStream, Gateway, NotSubscribed, Subscription};
use crate::service::Service;

impl Service {
    pub async fn list_apps(
        &self,
        principal: &Principal,
        only: Option<BTreeSet<JobId>>,
    ) -> Result<Vec<App>, ServiceError> {
        principal.authorize(Role::Viewer, "list_apps")?;
        principal.redact(self.parts.frameworks.list_apps(principal, only).await)
    }

    pub async fn list_deletions(
        &self,
        principal: &Principal,
    ) -> Result<Vec<Deletion>, ServiceError> {
        principal.authorize(Role::Viewer, "list_apps")?;
        self.parts.frameworks.list_deletions(principal).await
    }

    pub async fn restart_app_task(
        &self,
        principal: &Principal,
        task: &Replica,
    ) -> Result<(), ServiceError> {
        principal.authorize(Role::Deployer, "restart_task")?;
        self.parts.jobs.restart_task(principal, task).await
    }

    pub async fn list_groups(&self, principal: &Principal) -> Result<Groups, ServiceError> {
        principal.authorize(Role::Viewer, "list_groups")?;
        self.parts.frameworks.list_groups(principal).await
    }

    pub async fn set_group(
        &self,
        principal: &Principal,
        id: &str,
        dependencies: Option<Vec<String>>,
    ) -> Result<(), ServiceError> {
        principal.authorize(Role::Deployer, "set_group")?;
        self.parts.frameworks.set_group(principal, id, dependencies).await
    }

    pub async fn identify_executor(
        &self,

        peer: SocketAddr,
    ) -> Result<Option<Executor>, ServiceError> {
        self.parts.frameworks.identify_executor(peer).await
    }

    pub async fn call_as_executor(
        &self,
        job: JobId,
        calls: Vec<ExecutorCall>,
    ) -> Result<Option<ExecutorStream>, ServiceError> {
        self.parts.frameworks.call_as_executor(job, calls).await
    }

    pub async fn read_sandbox(
        &self,
        principal: &Principal,
        job: JobId,
        request: SandboxRequest,
    ) -> Result<SandboxReply, ServiceError> {
        principal.authorize(Role::Viewer, "read_sandbox")?;
        self.parts.frameworks.read_sandbox(principal, job, request).await
    }

    pub async fn subscribe(
        &self,
        principal: &Principal,
        info: FrameworkInfo,
    ) -> Result<Subscription, ServiceError> {
        principal.authorize(Role::Deployer, "subscribe")?;
        self.parts.frameworks.subscribe(principal, info).await
    }

    pub async fn gateway(
        &self,
        principal: &Principal,
        id: &str,
    ) -> Result<Result<Arc<Gateway>, NotSubscribed>, ServiceError> {
        principal.authorize(Role::Deployer, "call_as_framework")?;
        self.parts.frameworks.gateway(principal, id).await
    }

    pub async fn remove_framework(
        &self,
        principal: &Principal,
        id: &str,
        ack: Ack,
    ) -> Result<Accepted, ServiceError> {
        principal.authorize_cluster(Role::Admin, "remove_framework")?;
        self.parts.frameworks.remove_framework(principal, id, ack).await
    }

    pub async fn list_frameworks(
        &self,
        principal: &Principal,
    ) -> Result<Listing<FrameworkView>, ServiceError> {
        principal.authorize(Role::Viewer, "list_frameworks")?;
        self.parts.frameworks.list_frameworks(principal).await
    }

    pub async fn list_framework_tasks(
        &self,
        principal: &Principal,
    ) -> Result<Vec<FrameworkTaskView>, ServiceError> {
        principal.authorize(Role::Viewer, "list_framework_tasks")?;
        self.parts.frameworks.list_framework_tasks(principal).await
    }

    pub async fn framework_snapshot(
        &self,
        principal: &Principal,
        scope: SnapshotScope,
    ) -> Result<Snapshot, ServiceError> {
        principal.authorize(Role::Viewer, "framework_snapshot")?;
        principal.redact(self.parts.frameworks.snapshot(principal, scope).await)
    }

    pub async fn list_framework_containers(
        &self,
        principal: &Principal,
    ) -> Result<Vec<ContainerUsage>, ServiceError> {
        principal.authorize(Role::Viewer, "list_framework_containers")?;
        self.parts.frameworks.list_containers(principal).await
    }

    pub fn describe_host(&self, principal: &Principal) -> Result<HostView, ServiceError> {
        principal.authorize(Role::Viewer, "describe_host")?;
        Ok(self.parts.frameworks.describe_host())
    }

    pub async fn list_agents(&self, principal: &Principal) -> Result<Vec<AgentInfo>, ServiceError> {
        principal.authorize(Role::Viewer, "list_agents")?;
        self.parts.frameworks.list_agents().await
    }

    pub async fn list_reservations(
        &self,
        principal: &Principal,
    ) -> Result<Listing<ReservationView>, ServiceError> {
        principal.authorize(Role::Viewer, "list_reservations")?;
        self.parts.frameworks.list_reservations(principal).await
    }

    pub async fn remove_reservation(
        &self,
        principal: &Principal,
        id: &str,
        force: bool,
    ) -> Result<ReservationView, ServiceError> {
        principal.authorize_cluster(Role::Admin, "remove_reservation")?;
        self.parts.frameworks.remove_reservation(principal, id, force).await
    }

    pub async fn list_weights(
        &self,
        principal: &Principal,
    ) -> Result<Listing<Weight>, ServiceError> {
        principal.authorize(Role::Viewer, "list_weights")?;
        self.parts.frameworks.list_weights().await
    }

    pub async fn set_weight(
        &self,
        principal: &Principal,
        it: Weight,
        ack: Ack,
    ) -> Result<Accepted, ServiceError> {
        principal.authorize_cluster(Role::Admin, "set_weight")?;
        self.parts.frameworks.set_weight(principal, it, ack).await
    }
}
