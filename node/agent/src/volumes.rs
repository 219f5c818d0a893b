//! Manages volumes: the commands of users, moves between nodes, and this node's directories.
//!
//! The card says what should be on disk, and the background tasks make it so. Every step can
//! therefore be repeated after a crash. Nothing here deletes a copy unless the user asked for it
//! or a verified copy has replaced it.

mod commands;
mod holder;
mod housekeeping;
mod transfer;

use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};

use gossip_core::id::NodeId;
use gossip_core::volume::{self, Copies, VolumeCopy};
use starling_api::types::Complaint;
use starling_core::Core;
use starling_core::effect::{Ack, Ask, Reply, VolumeChange};

pub(crate) use self::holder::routes;
use crate::event_loop::handle::wall_now;
use crate::service::Service;
use crate::service::error::{ErrorKind, ServiceError, refusal};

/// Starts the background tasks.
pub(crate) fn start(service: &Service) {
    service.tasks.spawn(housekeeping::run(service.clone()));
    service.tasks.spawn(transfer::run(service.clone()));
}

/// The volume directories on this host, for the core to adopt those that have no record.
pub(crate) async fn found(runtime: &runtime::Runtime, me: NodeId) -> io::Result<Copies> {
    let store = runtime.volume_store();
    let copy = |directory: String| {
        let copy = VolumeCopy::new(&me, &directory, wall_now());
        let name = volume::parse_directory(&directory).0.to_owned();
        (directory, VolumeCopy { name, ..copy })
    };
    Ok(blocking(move || store.named()).await?.into_iter().map(copy).collect())
}

/// The ids of the copies that are being received or imported.
#[derive(Clone, Debug, Default)]
pub(crate) struct BusyCopies {
    ids: Arc<Mutex<BTreeSet<u64>>>,
    /// Held while an import records its copy and has not locked it yet.
    starting: Arc<tokio::sync::Mutex<()>>,
}

/// Exclusive access to an incoming copy.
struct CopyLock(BusyCopies, u64);

impl BusyCopies {
    fn lock(&self, id: u64) -> Option<CopyLock> {
        let is_free = self.ids.lock().unwrap_or_else(PoisonError::into_inner).insert(id);
        is_free.then(|| CopyLock(self.clone(), id))
    }
}

impl Drop for CopyLock {
    fn drop(&mut self) {
        self.0.ids.lock().unwrap_or_else(PoisonError::into_inner).remove(&self.1);
    }
}

/// Changes this node's copies, and returns once that is on disk.
pub(crate) async fn change(service: &Service, change: VolumeChange) -> Result<(), ServiceError> {
    match service.agent.ask(Ask::Volumes(change), Ack::Local).await? {
        Reply::Described => Ok(()),
        Reply::NotDescribed { reason } => Err(ServiceError::conflict(
            Complaint::new("volume", "cannot change the volume")
                .because(reason)
                .hint("`starling volume ls` shows its state"),
        )),
        other => Err(refusal(&other)),
    }
}

/// This node's copies as its journal has them.
fn durable_copies(core: &Core) -> impl Iterator<Item = (&String, &VolumeCopy)> {
    core.state().node(&core.me()).into_iter().flat_map(|card| &card.volumes)
}

/// The directory of one of this node's copies.
async fn directory(service: &Service, id: u64) -> Result<String, ServiceError> {
    let find = move |core: &Core, _| {
        core.volume_copies().iter().find(|(_, it)| it.id == id).map(|(name, _)| name.clone())
    };
    service.agent.look(find).await?.ok_or_else(|| {
        let complaint = Complaint::new("no_such_volume", "the node no longer has this volume");
        ServiceError::new(ErrorKind::NotFound, complaint)
    })
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await?
}

fn disk_error(error: &io::Error) -> ServiceError {
    let complaint = Complaint::new("volume", "cannot read or write the volume").because(error);
    ServiceError::conflict(complaint)
}

/// An error as one line, for a record or a log.
fn summary(error: ServiceError) -> String {
    let complaint = error.complaint();
    crate::tasks::naming::short(&complaint.why.into_iter().next().unwrap_or(complaint.message))
}
