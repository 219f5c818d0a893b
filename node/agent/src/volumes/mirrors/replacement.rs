//! Hands the volumes of an old mirror daemon to a new one on the same node.
//!
//! A daemon is replaced once it serves no volume, so all of them are unmounted together. Moving them
//! instead would pause a volume twice where two primaries are each other's replicas.

use std::time::Duration;

use starling_core::Core;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::agent::stop_order::longest_stop;
use crate::volumes::VolumeManager;

/// Beyond the grace periods of the tasks.
const UNMOUNT_WITHIN: Duration = Duration::from_secs(60);
const MOUNT_WITHIN: Duration = Duration::from_secs(120);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Daemon {
    /// It has not answered.
    #[default]
    Unknown,
    Unneeded,
    Current,
    Old,
    /// It is old, and serves a task that would not start again.
    Pinned,
}

impl Daemon {
    pub(crate) fn is_old(self) -> bool {
        matches!(self, Self::Old | Self::Pinned)
    }
}

#[derive(Debug, Default)]
pub(super) struct Replacement(
    /// It has a receiver while a replacement is wanted.
    watch::Sender<Daemon>,
);

impl Replacement {
    pub(super) fn note(&self, daemon: Daemon) {
        self.0.send_replace(daemon);
    }

    pub(super) fn is_due(&self) -> bool {
        !self.0.is_closed() && *self.0.borrow() == Daemon::Old
    }
}

impl VolumeManager {
    pub(crate) fn mirror_daemon(&self) -> Daemon {
        *self.mirrors.replacement.0.borrow()
    }

    /// Whether the daemon answers, has opened its volumes, and hears a peer of one of them.
    pub(crate) fn mirror_daemon_works(&self) -> bool {
        let (statuses, me) = (self.mirrors.status.borrow(), self.agent.facts.node);
        let own = || {
            statuses.values().filter(|status| {
                status.record.as_ref().is_some_and(|record| record.holders.contains(&me))
            })
        };
        self.mirror_daemon() != Daemon::Unknown
            && statuses.values().all(|status| status.error.is_none())
            && (own().count() == 0
                || own()
                    .flat_map(|status| status.silence.values())
                    .any(|silence| *silence < super::local::SILENT_MS))
    }

    /// Returns once the volumes are mounted again. If it fails or is cancelled before they are all unmounted,
    /// the old daemon goes on.
    pub(crate) async fn replace_mirror_daemon(&self) -> Result<(), axum::BoxError> {
        let mounted = Vec::from_iter(self.mirrors.mounted().map(|(id, _)| id));
        let limit = UNMOUNT_WITHIN + self.agent.store.look(|core, _| longest_stop(core)).await?;
        let mut daemon = self.mirrors.replacement.0.subscribe();
        _ = timeout(
            limit,
            daemon.wait_for(|daemon| !matches!(daemon, Daemon::Old | Daemon::Unknown)),
        )
        .await
        .or(Err("its replicated volumes could not be unmounted"))?;
        let are_served = move |core: &Core, _| {
            mounted.iter().filter(|id| core.state().mirror(**id).is_some()).all(|id| {
                let mut copies = core
                    .state()
                    .nodes()
                    .filter_map(|(_, card)| card.volumes.get(&gossip_core::mirror::directory(*id)));
                copies.any(|copy| copy.is_usable())
            })
        };
        let served = async {
            while !self.agent.store.look(are_served.clone()).await? {
                self.mirrors.refresh().await;
            }
            Ok(())
        };
        timeout(MOUNT_WITHIN, served)
            .await
            .or(Err("its replicated volumes were not mounted again"))?
    }
}
