//! Grows the project volumes that are mounted on this node before they fill.

use std::collections::BTreeMap;
use std::time::Duration;

use gossip_core::container::ProjectVolume;
use starling_api::volumes::replication::ReplicationRequest;
use starling_core::Core;
use tokio::time::Instant;

use super::{VolumeManager, summary};
use crate::error::Gone;

const GROW_FROM_PERCENT: u64 = 70;
/// The size doubles, or grows by these fractions where the disks are short of space.
const STEPS: [u64; 3] = [1, 4, 16];
const RETRY_AFTER: Duration = Duration::from_secs(30);

pub(super) async fn run(manager: VolumeManager) -> Result<(), Gone> {
    let mut failed = BTreeMap::new();
    loop {
        manager.mirrors.next_pass().await;
        failed.retain(|_, at: &mut Instant| at.elapsed() < RETRY_AFTER);
        let is_due = |id: &u64, percent| percent >= GROW_FROM_PERCENT && !failed.contains_key(id);
        for (id, _) in Vec::from_iter(
            manager.mirrors.mounted().filter(|(id, space)| is_due(id, space.percent_used)),
        ) {
            let grown = move |core: &Core, _| {
                let mirror = core
                    .state()
                    .mirror(id)
                    .filter(|mirror| mirror.name.ends_with(ProjectVolume::SUFFIX))?;
                let size = core
                    .volume_copies()
                    .get(&gossip_core::mirror::directory(id))?
                    .mirror
                    .as_ref()?
                    .size;
                (size >= mirror.replication.size && mirror.replication.copies > 1)
                    .then(|| (format!("{}/{}", mirror.namespace, mirror.name), size))
            };
            if let Some((name, size)) = manager.agent.store.look(grown).await?
                && !grow(&manager, &name, size).await
            {
                failed.insert(id, Instant::now());
            }
        }
    }
}

async fn grow(manager: &VolumeManager, name: &str, size: u64) -> bool {
    for step in STEPS {
        let request =
            ReplicationRequest { size: Some(size + size / step), ..ReplicationRequest::default() };
        match manager.update_volume(&manager.agent.own_principal(), name, request).await {
            Ok(_) => return true,
            // `volume_filling` reports it.
            Err(error) => tracing::debug!(name, error = summary(error), "cannot grow the volume"),
        }
    }
    false
}
