//! Keeps a second copy of each service's images and shipped files, so that failover needs
//! neither a registry nor the failed node.

use std::collections::BTreeMap;
use std::time::Duration;

use gossip_core::container::ImageSpec;
use starling_core::Core;
use tokio::time::{Instant, sleep};

use super::upkeep;
use crate::service::Service;
use crate::tasks::machine;

/// The least time between two checks. Short-lived services are never copied.
const INTERVAL: Duration = Duration::from_secs(3);

/// How soon an image is tried again, and one that garbage collection removed is noticed.
const RETRY_AFTER: Duration = Duration::from_secs(60);

/// Runs until the agent stops.
pub(crate) async fn run(service: Service) {
    let mut changes = service.store.changes();
    let mut tried = BTreeMap::new();
    let wanted = |core: &Core, _| core.standby_images();
    let forever = async {
        let mut before: Vec<ImageSpec> = Vec::new();
        while let Ok(images) = service.store.look(wanted).await {
            tried.retain(|_, at: &mut Instant| at.elapsed() < RETRY_AFTER);
            for image in images.iter().filter(|it| before.contains(it)) {
                if !upkeep::is_short(&service.facts.data) && !tried.contains_key(&image.local_id())
                {
                    tried.insert(image.local_id(), Instant::now());
                    machine::fetch_ahead(&service, image).await;
                }
            }
            before = images;
            sleep(INTERVAL).await;
            if before.is_empty() {
                let _idle = tokio::time::timeout(RETRY_AFTER, changes.changed()).await;
            }
        }
    };
    service.stop.run_until_cancelled(forever).await;
}
