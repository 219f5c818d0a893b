//! Connects the requests that a client makes for one run of a container: attach, wait and start.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use gossip_core::id::JobId;
use starling_api::session::Frame;
use tokio::sync::{mpsc, watch};

#[derive(Debug, Default)]
pub struct Console {
    /// Changes at each start: its job, or none if it failed or the container was removed.
    /// Its receivers are the attached clients.
    pub started: watch::Sender<Option<JobId>>,
    /// The exit code, kept for those who wait when the container is removed.
    pub(super) exit: watch::Sender<Option<i32>>,
    /// Leads to the container's input while a client is attached to it.
    pub input: watch::Sender<Option<mpsc::Sender<Frame>>>,
    /// Its receivers are the starts and restarts under way, during which `--rm` must not remove it.
    pub(super) starting: watch::Sender<()>,
    /// Held while the container is changed, and while its files are used without it.
    pub(super) lock: Arc<tokio::sync::Mutex<()>>,
}

impl Console {
    /// The exit code of a container that was removed.
    pub fn exit_code(&self) -> Option<i32> {
        *self.exit.borrow()
    }
}

/// By container id. A console lasts as long as a request holds it.
#[derive(Debug, Default)]
pub(super) struct Consoles(Mutex<BTreeMap<String, Weak<Console>>>);

impl Consoles {
    pub(super) fn of(&self, id: &str) -> Arc<Console> {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|_, it| it.strong_count() > 0);
        let console = all.get(id).and_then(Weak::upgrade).unwrap_or_default();
        all.insert(id.to_owned(), Arc::downgrade(&console));
        console
    }
}
