//! Docker containers. Each is a document and, once it has been started, a job.

mod console;
mod container;
mod files;
mod find;
mod labels;
mod names;
mod reaper;
mod remove;
mod start;
mod stop;
mod update;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use gossip_core::id::JobId;
use starling_api::types::Complaint;
use tokio::sync::OwnedMutexGuard;

pub use self::console::Console;
pub use self::container::{Container, Last};
pub use self::files::{Files, hold};
pub(crate) use self::find::with_job;
pub(crate) use self::reaper::run as reap;
pub use self::remove::RemoveOptions;
pub use self::stop::StopOptions;
use crate::access::Principal;
use crate::agent::Agent;
use crate::error::{ErrorKind, ServiceError};
use crate::images::ImageManager;
use crate::jobs::JobManager;

/// The lifecycle of containers, shared by all Docker sockets of this agent.
#[derive(Clone, Debug)]
pub(crate) struct Containers {
    agent: Agent,
    images: ImageManager,
    jobs: JobManager,
    hub: Arc<Hub>,
}

impl Containers {
    pub(crate) fn new(agent: &Agent, images: &ImageManager, jobs: &JobManager) -> Self {
        Self {
            agent: agent.clone(),
            images: images.clone(),
            jobs: jobs.clone(),
            hub: Arc::default(),
        }
    }
}

#[derive(Debug, Default)]
struct Hub {
    /// The job of each replica that was listed. A replica's id is a hash, so it leads to no job.
    replicas: Mutex<BTreeMap<String, JobId>>,
    consoles: console::Consoles,
    /// Held while a name or a port is checked and taken.
    names: tokio::sync::Mutex<()>,
}

/// A container that no other request to this agent changes until this is dropped.
#[derive(Debug)]
pub struct Locked {
    container: Container,
    console: Arc<Console>,
    _guard: OwnedMutexGuard<()>,
}

impl std::ops::Deref for Locked {
    type Target = Container;

    fn deref(&self) -> &Container {
        &self.container
    }
}

impl Containers {
    pub(crate) fn console_of(&self, container: &Container) -> Arc<Console> {
        self.hub.consoles.of(&container.id)
    }

    /// Waits for other changes of the container, and reads it again.
    pub(crate) async fn lock_container(
        &self,
        principal: &Principal,
        container: &Container,
    ) -> Result<Locked, ServiceError> {
        let console = self.console_of(container);
        let guard = Arc::clone(&console.lock).lock_owned().await;
        let container =
            self.reread(principal, container).await?.ok_or_else(|| not_found(&container.id))?;
        Ok(Locked { container, console, _guard: guard })
    }
}

// Docker's clients show these messages as they are, and some match on them.

fn error(kind: ErrorKind, message: impl Into<String>) -> ServiceError {
    ServiceError::new(kind, Complaint::new("container", message.into()))
}

fn conflict(message: String) -> ServiceError {
    error(ErrorKind::Conflict, message)
}

fn not_found(name: &str) -> ServiceError {
    error(ErrorKind::NotFound, format!("No such container: {name}"))
}
