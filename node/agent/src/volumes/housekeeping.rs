//! Completes what this node's copies are waiting for: deletions, and the end of moves.

use std::collections::BTreeSet;
use std::time::Duration;

use gossip_core::volume::{CopyState, VolumeCopy};
use starling_core::Core;
use starling_core::effect::VolumeChange;

use super::{VolumeManager, blocking, change, directories, disk_error, durable_copies, summary};
use crate::error::ServiceError;

/// The least time between two checks. It adds to the downtime of a move.
const INTERVAL: Duration = Duration::from_millis(50);

/// The pause after a failure.
const RETRY_AFTER: Duration = Duration::from_secs(5);

enum Chore {
    Delete(String),
    Change(VolumeChange),
}

fn chore(core: &Core, directory: &str, copy: &VolumeCopy) -> Option<Chore> {
    let twin = |node| core.state().node(node)?.volumes.values().find(|it| it.id == copy.id);
    let remove = Chore::Change(VolumeChange::Remove(copy.id));
    match &copy.state {
        CopyState::Deleting if !copy.unconfirmed.is_empty() => None,
        // Whatever is in the place of a missing copy is not this volume's to delete.
        CopyState::Deleting if copy.missing.is_some() => {
            Some(Chore::Change(VolumeChange::Forget(BTreeSet::from([copy.id]))))
        }
        CopyState::Deleting => Some(Chore::Delete(directory.to_owned())),
        // The import was interrupted, or else it would hold the lock.
        CopyState::Incoming(from) if *from == core.me() => Some(remove),
        CopyState::Incoming(from) => {
            let source = twin(from).filter(|source| source.moves >= copy.moves)?;
            if source.state == CopyState::HandedOver(core.me()) {
                return Some(Chore::Change(VolumeChange::Accept(copy.id)));
            }
            (source.state.target() != Some(core.me())).then_some(remove)
        }
        CopyState::HandedOver(to) => {
            let mut later = core.state().nodes().filter_map(|(node, _)| twin(node));
            if later.any(|it| it.epoch > copy.epoch && it.is_usable()) {
                return Some(remove);
            }
            let (ids, error) = (BTreeSet::from([copy.id]), "the target was removed".to_owned());
            let fail = VolumeChange::Fail { ids, error, retry: false };
            core.state().is_out(to).then_some(Chore::Change(fail))
        }
        // It was converted, and the result has been mounted.
        CopyState::Current => {
            let mirror = core.state().mirrors().find(|mirror| mirror.replaces == Some(copy.id))?;
            let mut all = core.state().nodes().flat_map(|(_, card)| card.volumes.values());
            all.any(|other| other.id == mirror.id && other.is_usable()).then_some(remove)
        }
        _ => None,
    }
}

/// Runs until the agent stops.
pub(super) async fn run(manager: VolumeManager) {
    let mut changes = manager.agent.store.changes();
    let due = |core: &Core, _| -> Vec<u64> {
        let all = durable_copies(core).filter(|(name, copy)| chore(core, name, copy).is_some());
        all.map(|(_, copy)| copy.id).collect()
    };
    let forever = async {
        while let Ok(ids) = manager.agent.store.look(due).await {
            let mut pause = INTERVAL;
            for id in &ids {
                if let Err(error) = perform(&manager, *id).await {
                    tracing::warn!(error = summary(error), "cannot update a volume");
                    pause = RETRY_AFTER;
                }
            }
            tokio::time::sleep(pause).await;
            if ids.is_empty() && changes.changed().await.is_err() {
                return;
            }
        }
    };
    manager.agent.stop.run_until_cancelled(forever).await;
}

/// Decides again under the lock, because a transfer may have changed the copy.
async fn perform(manager: &VolumeManager, id: u64) -> Result<(), ServiceError> {
    drop(manager.busy_copies.starting.lock().await);
    let Some(_lock) = manager.busy_copies.lock(id) else { return Ok(()) };
    let decide = move |core: &Core, _| {
        let (directory, copy) = core.volume_copies().iter().find(|(_, it)| it.id == id)?;
        chore(core, directory, copy)
    };
    match manager.agent.store.look(decide).await? {
        Some(Chore::Delete(directory)) => {
            let store = manager.agent.runtime.volume_store();
            blocking(move || store.remove(&directory))
                .await
                .map_err(|it| disk_error(manager, &it))?;
            change(manager, VolumeChange::Forget(BTreeSet::from([id]))).await
        }
        // The source deletes its data once this copy is accepted, unless it is marked as missing.
        Some(Chore::Change(accept @ VolumeChange::Accept(_))) => {
            directories::check(manager, id).await?;
            change(manager, accept).await
        }
        Some(Chore::Change(next)) => change(manager, next).await,
        None => Ok(()),
    }
}
