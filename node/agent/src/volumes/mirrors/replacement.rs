//! Hands the volumes of an old mirror daemon to a new one on the same node.
//!
//! A daemon is replaced once it serves no volume, so all of them are unmounted together. Moving them
//! instead would pause a volume twice where two primaries are each other's replicas.

use tokio::sync::watch;

use crate::volumes::VolumeManager;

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

    /// If this is cancelled, the old daemon serves its volumes again.
    pub(crate) async fn replace_mirror_daemon(&self) {
        let mut daemon = self.mirrors.replacement.0.subscribe();
        _ = daemon.wait_for(|daemon| !matches!(daemon, Daemon::Old | Daemon::Unknown)).await;
        self.mirrors.refresh().await;
    }
}
