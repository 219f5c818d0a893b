//! Reads and changes Kubernetes objects. A write stores the object with its jobs and values in one
//! commit, and the cluster keeps those running.

mod accounts;
mod classes;
mod conflicts;
mod controller;
mod delete;
mod host_paths;
mod manifests;
mod orphans;
mod read;
mod reconcile;
mod stateful;
mod values;
mod watch;
mod workloads;
mod write;

use std::sync::Arc;

use serde_json::Value;
use starling_api::deploy::Done;
use starling_api::frameworks::document::Document;
use starling_api::frameworks::json::Bad;
use starling_api::frameworks::kubernetes::status::Snapshot;
use starling_api::frameworks::kubernetes::{Resource, meta, pod};
use starling_api::types::Complaint;

pub use self::accounts::Caller;
pub use self::watch::{Delta, ObjectWatch};
pub use crate::access::Account;
use crate::agent::Agent;
use crate::error::{ErrorKind, ServiceError};
use crate::images::ImageManager;
use crate::jobs::JobManager;
use crate::network::NetworkManager;
use crate::volumes::VolumeManager;

/// The operations on Kubernetes objects.
#[derive(Clone, Debug)]
pub(crate) struct Kubernetes {
    agent: Agent,
    images: ImageManager,
    jobs: JobManager,
    volumes: VolumeManager,
    network: NetworkManager,
    /// Held while objects are changed, so that each change sees the one before.
    manifests: Arc<tokio::sync::Mutex<()>>,
}

impl Kubernetes {
    pub(crate) fn new(
        agent: &Agent,
        images: &ImageManager,
        jobs: &JobManager,
        volumes: &VolumeManager,
        network: &NetworkManager,
    ) -> Self {
        Self {
            agent: agent.clone(),
            images: images.clone(),
            jobs: jobs.clone(),
            volumes: volumes.clone(),
            network: network.clone(),
            manifests: Arc::default(),
        }
    }
}

/// Names one object. That of a Namespace is in the namespace itself. Other objects of the whole
/// cluster have an empty one.
#[derive(Clone, Copy, Debug)]
pub struct Target<'a> {
    pub resource: Resource,
    pub namespace: &'a str,
    pub name: &'a str,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteMode {
    DryRun,
    Edit,
    /// As for a job file, tags and secrets are resolved again even if the object is unchanged.
    Deploy,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct DeleteOptions {
    pub is_dry_run: bool,
    /// Whether what the object owns stays.
    pub orphans: bool,
    /// Whether a pod loses its grace period.
    pub kills: bool,
    /// Whether a pod is gone without the confirmation of an unreachable node.
    pub is_forced: bool,
}

/// The result of a write.
#[derive(Debug)]
pub struct Written {
    pub object: Value,
    pub done: Done,
    pub warnings: Vec<String>,
}

impl From<Bad> for ServiceError {
    fn from(bad: Bad) -> Self {
        let kind = if matches!(bad, Bad::Malformed(_)) {
            ErrorKind::Malformed
        } else {
            ErrorKind::Invalid
        };
        Self::new(kind, Complaint::new("bad_object", bad.to_string()))
    }
}

impl<'a> Target<'a> {
    pub fn new(resource: Resource, namespace: &'a str, name: &'a str) -> Self {
        let namespace = match resource {
            Resource::Namespace => name,
            _ if resource.is_namespaced() => namespace,
            _ => "",
        };
        Self { resource, namespace, name }
    }

    /// As the audit log names it.
    fn path(self) -> String {
        format!("{}/{}/{}", self.namespace, self.resource.names().plural, self.name)
    }

    pub fn not_found(self) -> ServiceError {
        ServiceError::new(
            ErrorKind::NotFound,
            Complaint::new(
                "no_such_object",
                format!("{} {:?} not found", self.resource.names().plural, self.name),
            ),
        )
    }

    pub fn is(self, object: &Value) -> bool {
        // A client may have listed a pod just before its name lost the suffix.
        let was_named = self.resource == Resource::Pod && pod::suffixed_name(object) == self.name;
        (meta(object, "name") == self.name || was_named)
            && (!self.resource.is_namespaced() || meta(object, "namespace") == self.namespace)
    }

    fn document(self, snapshot: &Snapshot) -> Option<&Document> {
        snapshot.stored(self.resource).find(|it| self.is(&it.value))
    }
}

pub(crate) fn start(kubernetes: &Kubernetes) {
    let Kubernetes { agent, .. } = kubernetes;
    agent.tasks.spawn(
        agent.stop.clone().run_until_cancelled_owned(Box::pin(reconcile::run(kubernetes.clone()))),
    );
    agent.tasks.spawn(
        agent.stop.clone().run_until_cancelled_owned(Box::pin(controller::run(kubernetes.clone()))),
    );
}
