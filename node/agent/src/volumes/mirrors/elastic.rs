//! Makes project volumes elastic: their file system has the size of the disk, and their copies are sparse.

use gossip_core::container::ProjectVolume;
use gossip_core::fact::ELASTIC_LEVEL;
use gossip_core::mirror::Replication;
use gossip_core::upgrade::MIRROR_DAEMON;
use starling_api::volumes::replication::{SIZE_MAX, SIZE_STEP};
use starling_core::Core;

use super::convert;
use crate::error::Gone;
use crate::volumes::{VolumeManager, summary};

/// A file system follows a disk that has become larger once it is this full. That may restart its tasks.
const GROW_FROM_PERCENT: u64 = 70;

/// Whether all agents and mirror daemons know sparse copies.
pub(crate) fn is_supported(core: &Core) -> bool {
    core.state().nodes().all(|(_, card)| {
        card.level >= ELASTIC_LEVEL
            && !card.software.iter().any(|own| own.old_daemons.contains(MIRROR_DAEMON))
    })
}

pub(super) fn applies_to(core: &Core, name: &str) -> bool {
    name.ends_with(ProjectVolume::SUFFIX) && is_supported(core)
}

/// The settings of an elastic volume on a disk of this size.
pub(super) fn on_disk(replication: Replication, disk: u64) -> Replication {
    Replication {
        size: disk.next_multiple_of(SIZE_STEP).min(SIZE_MAX),
        is_elastic: true,
        ..replication
    }
}

/// Converts and enlarges the project volumes that are mounted on this node.
pub(crate) async fn run(manager: VolumeManager) -> Result<(), Gone> {
    let Ok(client) = &manager.mirrors.client else { return Ok(()) };
    loop {
        manager.mirrors.next_pass().await;
        let mounted = Vec::from_iter(manager.mirrors.mounted());
        if mounted.is_empty() {
            continue;
        }
        let Ok(disk) = client.store.space() else { continue };
        let due = move |core: &Core, _| {
            let due = mounted.into_iter().filter_map(|(id, space)| {
                let mirror = core.state().mirror(id).filter(|own| own.replication.copies > 1)?;
                let (old, new) = (mirror.replication, on_disk(mirror.replication, disk.total));
                let is_small = space.used >= old.size / 100 * GROW_FROM_PERCENT
                    && new.size > old.size + old.size / 8;
                let is_due = match old.is_elastic {
                    true => is_small && is_supported(core),
                    false => applies_to(core, &mirror.name),
                };
                is_due.then_some((id, new.size))
            });
            Vec::from_iter(due)
        };
        for (id, size) in manager.agent.store.look(due).await? {
            let edit = convert::edit(&manager, id, move |_, mirror| {
                mirror.replication.size = mirror.replication.size.max(size);
                mirror.replication.is_elastic = true;
            });
            if let Err(error) = edit.await {
                tracing::debug!(id, error = summary(error), "cannot enlarge a project volume");
            }
        }
    }
}
