//! Docker containers. Each is a document and, once it has been started, a job.

mod container;
mod find;

use std::collections::BTreeMap;
use std::sync::Mutex;

use gossip_core::id::JobId;
use starling_api::types::Complaint;

pub use self::container::{Container, Last};
use crate::service::error::{ErrorKind, ServiceError};

#[derive(Debug, Default)]
pub(crate) struct Hub {
    /// The job of each replica that was listed. A replica's id is a hash, so it leads to no job.
    replicas: Mutex<BTreeMap<String, JobId>>,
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
