//! Keeps a second copy of each service's images and shipped files, so that failover needs
//! neither a registry nor the failed node.

use std::collections::BTreeMap;
use std::time::Duration;

use gossip_core::container::ImageSpec;
use starling_core::Core;
use tokio::time::{Instant, sleep};

use super::{ImageManager, Wanted, stock};

/// The least time between two checks. Short-lived services are never copied.
const INTERVAL: Duration = Duration::from_secs(3);

/// How soon an image is tried again, and one that garbage collection removed is noticed.
const RETRY_AFTER: Duration = Duration::from_secs(60);

/// A standby copy leaves 5% of the disk free, or this much.
const RESERVE_BYTES_MAX: u64 = 2 << 30;

/// Runs until the agent stops.
pub(crate) async fn run(manager: ImageManager) {
    // A database's image must not wait for the large image of another service.
    tokio::join!(
        keep_fetched(&manager, Core::volume_standby_images),
        keep_fetched(&manager, Core::standby_images),
    );
}

fn has_space_for(manager: &ImageManager, image: &ImageSpec) -> bool {
    // It is on the disk twice while it is unpacked.
    let needed = image.bytes.unwrap_or(0).saturating_mul(2);
    stock::disk(&manager.agent.facts.data).is_none_or(|disk| {
        disk.free.saturating_sub(needed) > (disk.all / 20).min(RESERVE_BYTES_MAX)
    })
}

async fn keep_fetched(manager: &ImageManager, missing: fn(&Core) -> Vec<ImageSpec>) {
    let mut changes = manager.agent.store.changes();
    let mut tried = BTreeMap::new();
    let wanted = move |core: &Core, _| missing(core);
    let forever = async {
        let mut before: Vec<ImageSpec> = Vec::new();
        while let Ok(images) = manager.agent.store.look(wanted).await {
            tried.retain(|_, at: &mut Instant| at.elapsed() < RETRY_AFTER);
            for image in images.iter().filter(|it| before.contains(it)) {
                if has_space_for(manager, image) && !tried.contains_key(&image.local_id()) {
                    tried.insert(image.local_id(), Instant::now());
                    fetch_ahead(manager, image).await;
                }
            }
            before = images;
            sleep(INTERVAL).await;
            if before.is_empty() {
                let _idle = tokio::time::timeout(RETRY_AFTER, changes.changed()).await;
            }
        }
    };
    manager.agent.stop.run_until_cancelled(forever).await;
}

/// How often the image of an update is asked for while members are silent that may have it.
/// Each takes half a minute, in which the older copy serves.
const AHEAD_TRIES: u32 = 10;

/// Prefetches an image before an update stops the old replica. Returns whether it is present.
pub(crate) async fn fetch_ahead(manager: &ImageManager, image: &ImageSpec) -> bool {
    let Some(wanted) = Wanted::of(image) else { return false };
    for _ in 0..AHEAD_TRIES {
        let Err(missing) = manager.supply.bring(manager, &wanted).await else { return true };
        let why = missing.why.join("; ");
        tracing::warn!(image = image.name, why, "cannot prefetch the image");
        // Retry temporary failures: the source may return, and no other node can fetch it sooner.
        if !missing.for_now {
            break;
        }
    }
    false
}
