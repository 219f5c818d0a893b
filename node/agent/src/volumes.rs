//! Manages volumes: the commands of users, moves between nodes, and this node's directories.
//!
//! The card says what should be on disk, and the background tasks make it so. Every step can
//! therefore be repeated after a crash. Nothing here deletes a copy unless the user asked for it
//! or a verified copy has replaced it.

mod commands;
pub(crate) mod directories;
pub(crate) mod fill;
mod holder;
mod housekeeping;
mod identity;
mod lookup;
pub(crate) mod mirrors;
pub(crate) mod parts;
pub(crate) mod problems;
pub(crate) mod removal;
pub(crate) mod subtrees;
mod transfer;
mod unused;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use gossip_core::volume::{Copies, VolumeCopy};
use starling_api::types::Complaint;
use starling_core::Core;
use starling_core::effect::{Ack, Ask, Reply, VolumeChange};
use tokio_util::sync::CancellationToken;

pub(crate) use self::holder::routes;
pub(crate) use self::mirrors::Primary;
pub(crate) use self::mirrors::elastic::is_supported as supports_elastic;
use crate::agent::Agent;
use crate::error::{ErrorKind, ServiceError, refusal};
use crate::images::ImageManager;

/// How often a transfer checks whether its copy is still locked.
const LOCK_INTERVAL: Duration = Duration::from_millis(20);

/// The cluster's volumes, and this node's copies of them.
#[derive(Clone, Debug)]
pub(crate) struct VolumeManager {
    agent: Agent,
    images: ImageManager,
    busy_copies: BusyCopies,
    mirrors: Arc<mirrors::Mirrors>,
    subtree_locks: BusyCopies,
}

/// A namespace and a name.
pub(crate) type Name = (String, String);

impl VolumeManager {
    pub(crate) fn new(agent: &Agent, images: &ImageManager) -> Self {
        Self {
            agent: agent.clone(),
            images: images.clone(),
            busy_copies: BusyCopies::default(),
            subtree_locks: BusyCopies::default(),
            mirrors: mirrors::Mirrors::new(agent).into(),
        }
    }

    fn lock_copy(&self, id: u64) -> Result<CopyLock, ServiceError> {
        self.busy_copies.lock(id).ok_or_else(|| {
            disk_error(self, &io::Error::other("an import or a conversion is using it"))
        })
    }
}

/// Starts the background tasks.
pub(crate) fn start(manager: &VolumeManager) {
    manager.agent.tasks.spawn(directories::run(manager.clone()));
    manager.agent.tasks.spawn(housekeeping::run(manager.clone()));
    manager.agent.tasks.spawn(transfer::run(manager.clone()));
    manager.agent.tasks.spawn(
        manager
            .agent
            .stop
            .clone()
            .run_until_cancelled_owned(mirrors::elastic::run(manager.clone())),
    );
    manager
        .agent
        .tasks
        .spawn(manager.agent.stop.clone().run_until_cancelled_owned(mirrors::run(manager.clone())));
}

/// The volume directories on this host, for the core to adopt those that have no record.
pub(crate) async fn found(
    runtime: &runtime::Runtime,
    holder: identity::Holder,
) -> io::Result<Copies> {
    let store = runtime.volume_store();
    blocking(move || {
        if let Err(error) = store.clear_scratch() {
            tracing::warn!(%error, "cannot delete a temporary copy of a volume");
        }
        identity::found(&store, holder)
    })
    .await
}

/// The ids of the copies that are being received or imported.
#[derive(Clone, Debug, Default)]
pub(crate) struct BusyCopies {
    ids: Arc<Mutex<BTreeSet<u64>>>,
    /// Held while an import records its copy and has not locked it yet.
    starting: Arc<tokio::sync::Mutex<()>>,
    /// Held from the check of a directory until its result is recorded.
    checking: Arc<tokio::sync::Mutex<()>>,
    /// The latest transfer of each copy.
    transfers: Arc<Mutex<BTreeMap<u64, Weak<CancellationToken>>>>,
}

/// Exclusive access to an incoming copy.
struct CopyLock(BusyCopies, u64);

impl BusyCopies {
    fn lock(&self, id: u64) -> Option<CopyLock> {
        let is_free = self.ids.lock().unwrap_or_else(PoisonError::into_inner).insert(id);
        is_free.then(|| CopyLock(self.clone(), id))
    }

    async fn wait_for_lock(&self, id: u64) -> CopyLock {
        loop {
            if let Some(lock) = self.lock(id) {
                return lock;
            }
            tokio::time::sleep(LOCK_INTERVAL).await;
        }
    }

    /// Cancels the copy's previous transfer: a source that lost power never closes its stream.
    /// The next transfer cancels the returned token.
    fn begin_transfer(&self, id: u64) -> Arc<CancellationToken> {
        let token = Arc::new(CancellationToken::new());
        let mut all = self.transfers.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|_, it| it.strong_count() > 0);
        if let Some(previous) = all.insert(id, Arc::downgrade(&token)).and_then(|it| it.upgrade()) {
            previous.cancel();
        }
        token
    }
}

impl Drop for CopyLock {
    fn drop(&mut self) {
        self.0.ids.lock().unwrap_or_else(PoisonError::into_inner).remove(&self.1);
    }
}

/// Changes this node's copies, and returns once that is on disk.
pub(crate) async fn change(
    manager: &VolumeManager,
    change: VolumeChange,
) -> Result<(), ServiceError> {
    match manager.agent.store.ask(Ask::Volumes(change), Ack::Local).await? {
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

fn no_copy() -> ServiceError {
    let complaint = Complaint::new("no_such_volume", "the node no longer has this volume");
    ServiceError::new(ErrorKind::NotFound, complaint)
}

fn bad_archive(error: &io::Error) -> ServiceError {
    let complaint = Complaint::new("bad_archive", "cannot import the volume")
        .because(error)
        .hint("pass a tar archive, such as the output of `starling volume export`");
    ServiceError::invalid(complaint)
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await?
}

async fn on_disk<T: Send + 'static>(
    manager: &VolumeManager,
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, ServiceError> {
    blocking(work).await.map_err(|error| disk_error(manager, &error))
}

pub(crate) fn disk_error(manager: &VolumeManager, error: &io::Error) -> ServiceError {
    let complaint = Complaint::new("volume", "cannot read or write the volume");
    ServiceError::conflict(complaint.because(format!("on {}: {error}", manager.agent.facts.name)))
}

/// An error as one line, for a record or a log.
pub(crate) fn summary(error: ServiceError) -> String {
    let complaint = error.complaint();
    crate::host::launch::naming::short(
        &complaint.why.into_iter().next().unwrap_or(complaint.message),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transfer_cancels_only_the_previous_one_of_its_copy() {
        let busy = BusyCopies::default();
        let transfers = [1, 2, 1].map(|id| busy.begin_transfer(id));
        assert_eq!(transfers.map(|it| it.is_cancelled()), [true, false, false]);
    }
}
