//! Gives a volume of this node new content, from an archive or a backup. Tasks see all of it or none.

use std::io::Read;
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};

use gossip_core::mirror::Replication;
use gossip_core::volume::VolumeCopy;
use serde::{Deserialize, Serialize};
use starling_core::effect::VolumeChange;

use super::mirrors::convert::{self, Content};
use super::{CopyLock, Name, VolumeManager, bad_archive, change, directories};
use crate::error::{Gone, ServiceError};

/// A temporary copy leaves this much of the disk to the tasks and the journal.
pub(crate) const RESERVE_BYTES: u64 = 128 << 20;

/// Writes files into an empty directory and syncs them. It may block.
pub(crate) type Fill = Box<dyn FnOnce(BorrowedFd<'_>) -> Result<(), ServiceError> + Send>;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Target {
    Plain(Box<VolumeCopy>),
    Replicated(Name, Replication),
    /// A copy or a mirror. Without `replace`, only missing data is replaced.
    Existing {
        id: u64,
        replace: bool,
    },
}

pub(super) fn from_archive(archive: impl Read + Send + 'static) -> Fill {
    Box::new(|root| runtime::volume::import(root, archive).map_err(|error| bad_archive(&error)))
}

pub(super) async fn run(files: Fill, root: OwnedFd) -> Result<(), ServiceError> {
    tokio::task::spawn_blocking(move || files(root.as_fd())).await.map_err(|_cancelled| Gone)?
}

/// Records an incoming copy. Housekeeping deletes it if its lock is dropped before it is accepted.
pub(super) async fn begin(
    manager: &VolumeManager,
    copy: VolumeCopy,
) -> Result<(CopyLock, OwnedFd), ServiceError> {
    let (id, lock) = (copy.id, manager.lock_copy(copy.id)?);
    change(manager, VolumeChange::Receive(copy.into(), manager.agent.facts.node)).await?;
    Ok((lock, directories::open(manager, id).await?))
}

/// Returns the notices for the user.
pub(crate) async fn fill(
    manager: &VolumeManager,
    target: Target,
    files: Fill,
) -> Result<Vec<String>, ServiceError> {
    match target {
        Target::Plain(copy) => {
            let (id, (_lock, root)) = (copy.id, begin(manager, *copy).await?);
            let result = run(files, root).await;
            change(
                manager,
                if result.is_ok() { VolumeChange::Accept(id) } else { VolumeChange::Remove(id) },
            )
            .await
            .and(result)?;
        }
        Target::Replicated(name, replication) => {
            convert::build(manager, name, replication, Content::New(files)).await?
        }
        Target::Existing { id, replace } => {
            match manager.agent.store.look(move |core, _| core.state().mirror(id).cloned()).await? {
                Some(old) if replace => {
                    convert::build(
                        manager,
                        (old.namespace, old.name),
                        old.replication,
                        Content::Replacing(id, files),
                    )
                    .await?
                }
                _ => return directories::refill(manager, (id, replace), files).await,
            }
        }
    }
    Ok(Vec::new())
}

/// Records a copy whose data is missing, so that its tasks wait instead of starting empty.
pub(crate) async fn record_missing(
    manager: &VolumeManager,
    copy: VolumeCopy,
) -> Result<(), ServiceError> {
    let (id, _incoming) = (copy.id, begin(manager, copy).await?);
    let (directory, store) =
        (directories::check(manager, id).await?.directory, manager.agent.runtime.volume_store());
    super::on_disk(manager, move || store.remove(&directory)).await?;
    directories::check(manager, id).await?;
    change(manager, VolumeChange::Accept(id)).await
}
