//! Takes this node out of its replicated volumes when it shuts down with its tasks.
//!
//! The node unmounts its own volumes before it waits for any other, so two nodes never wait for
//! each other.

use std::pin::pin;
use std::time::{Duration, Instant};

use futures::future::join_all;
use mirror::{Client, Presence, Status, mounts};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::{INTERVAL, UNMOUNT_WITHIN, discard_snapshots, holds_flushes};
use crate::host::systemd;
use crate::volumes::{VolumeManager, blocking};

/// The hosts of a site get their signals at slightly different times. A primary that gets its own
/// within this time keeps its replicas in sync, and its voters.
const SIGNAL_SPREAD: Duration = Duration::from_secs(3);
/// How long this node waits for its own write-back, and then for primaries whose tasks are stopping.
const WAIT_MAX: Duration = Duration::from_secs(300);

/// A shutdown that has begun.
#[derive(Debug)]
pub(super) struct Closing {
    began: Instant,
    /// Ends the announcements that keep the other nodes up.
    unmounted: CancellationToken,
}

/// `None` if no daemon answers.
async fn announce(client: &Client, presence: Presence) -> Option<Status> {
    let client = client.clone();
    blocking(move || client.announce(presence)).await.ok()
}

fn closing<'a>(manager: &'a VolumeManager, client: &Client) -> &'a Closing {
    manager.mirrors.shutdown.get_or_init(|| {
        let (client, unmounted) = (client.clone(), manager.agent.stop.child_token());
        manager.agent.tasks.spawn(unmounted.clone().run_until_cancelled_owned(async move {
            loop {
                announce(&client, Presence::Closing).await;
                tokio::time::sleep(INTERVAL).await;
            }
        }));
        Closing { began: Instant::now(), unmounted }
    })
}

/// Keeps the other nodes of its volumes up. Call it before the tasks are stopped.
pub(crate) fn begin(manager: &VolumeManager) {
    if let Ok(client) = &manager.mirrors.client {
        closing(manager, client);
    }
}

/// Unmounts the volumes, hands them over and stops the daemon. The tasks must have stopped.
pub(crate) async fn finish(manager: &VolumeManager) {
    manager.mirrors.closing.cancel();
    let Ok(client) = manager.mirrors.client.clone() else { return };
    discard_snapshots(client.store.clone()).await;
    let unmounts = join_all(client.store.ids().into_iter().map(|id| unmount(&client, id)));
    if timeout(WAIT_MAX, unmounts).await.is_err() {
        tracing::warn!("shutting down although a replicated volume is still being written back");
    }
    let Closing { began, unmounted } = closing(manager, &client);
    unmounted.cancel();
    if timeout(WAIT_MAX, await_release(&client, *began)).await.is_err() {
        tracing::warn!("shutting down although the primary of a volume still needs this node");
    }
    if let Err(error) = blocking(move || client.quit(true)).await {
        tracing::warn!(%error, "cannot stop the mirror daemon");
    }
}

/// Waits for the write-back, unless the volume cannot flush. The daemon's exit then ends it.
async fn unmount(client: &Client, id: u64) {
    let store = client.store.clone();
    let mut unmounted = pin!(blocking(move || mounts::unmount(&store, id)));
    loop {
        systemd::extend_stop_timeout(3 * UNMOUNT_WITHIN);
        if timeout(UNMOUNT_WITHIN, &mut unmounted).await.is_ok() {
            return;
        }
        let status = announce(client, Presence::Closing).await;
        if status.is_none_or(|status| status.volumes.get(&id).is_none_or(holds_flushes)) {
            return;
        }
    }
}

async fn await_release(client: &Client, began: Instant) {
    for attempt in 0.. {
        let is_early = began.elapsed() < SIGNAL_SPREAD;
        let presence = if is_early { Presence::Closing } else { Presence::Leaving };
        let volumes = announce(client, presence).await.map(|status| status.volumes);
        if !volumes.unwrap_or_default().values().any(|own| own.is_needed && own.error.is_none()) {
            return;
        }
        if attempt == 0 {
            tracing::info!("waiting for the primaries of this node's replicated volumes");
        }
        systemd::extend_stop_timeout(3 * UNMOUNT_WITHIN);
        tokio::time::sleep(INTERVAL).await;
    }
}
