//! What a volume and one of its links share.

use std::sync::{Arc, Mutex};

use mirror_core::Millis;

use crate::host::Socket;
use crate::{LinkStatus, locked};

/// A replica's pongs come once a second.
const SILENT_FOR: Millis = 3_500;

#[derive(Default)]
pub(crate) struct Handle(pub(super) Mutex<Shared>);

#[derive(Default)]
pub(super) struct Shared {
    pub(super) status: LinkStatus,
    pub(super) session: Option<Session>,
    /// Counts the requests to verify.
    pub(super) verifications: u64,
    /// Counts the replica's requests to be compared again.
    pub(super) rechecks: u64,
}

pub(super) struct Session {
    pub(super) socket: Arc<dyn Socket>,
    pub(super) heard: Millis,
    pub(super) process: Option<u64>,
    /// Whether the machine knows of it.
    pub(super) is_attached: bool,
    /// The most space that the replica can give a sparse copy.
    pub(super) limit: Option<u64>,
}

impl Handle {
    pub(crate) fn status(&self) -> LinkStatus {
        locked(&self.0).status.clone()
    }

    pub(crate) fn request_verification(&self) {
        let mut shared = locked(&self.0);
        (shared.status.is_verifying, shared.status.conflicts) = (true, 0);
        shared.verifications += 1;
    }

    pub(crate) fn is_attached(&self) -> bool {
        locked(&self.0).session.as_ref().is_some_and(|session| session.is_attached)
    }

    pub(crate) fn limit(&self) -> Option<u64> {
        locked(&self.0).session.as_ref()?.limit
    }

    fn disconnect_if(&self, condition: impl FnOnce(&mut Session) -> bool) {
        locked(&self.0)
            .session
            .take_if(condition)
            .iter()
            .for_each(|session| session.socket.close());
    }

    pub(crate) fn disconnect(&self) {
        self.disconnect_if(|_| true);
    }

    pub(crate) fn check_silence(&self, now: Millis) {
        self.disconnect_if(|session| now >= session.heard + SILENT_FOR);
    }

    /// An idle stream would not notice that the replica has restarted.
    pub(crate) fn hear(&self, now: Millis, process: Option<u64>) {
        self.disconnect_if(|session| {
            session.heard = now;
            process.is_some_and(|process| *session.process.get_or_insert(process) != process)
        });
    }

    pub(super) fn set_percent(&self, percent: Option<u8>) {
        let status = &mut locked(&self.0).status;
        (status.percent, status.error) = (percent, None);
    }
}
