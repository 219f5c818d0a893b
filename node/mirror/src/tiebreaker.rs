//! The store that votes for two nodes: its settings, its checks and whether it works now.
//!
//! `mirror-core` has the protocol. This node reads the store's marker regularly, and writes only for
//! a vote and for the daily check. An emptied store gets a new marker, and so a new incarnation.

mod register;
mod remote;
mod s3;
mod sftp;
mod store;

use std::io;
use std::sync::{Arc, Mutex};

use gossip_core::id::NodeId;
use mirror_core::{Incarnation, Millis, Question};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

pub(crate) use self::register::Register;
pub use self::remote::connect;
pub use self::store::Store;
use crate::host::Host;
use crate::locked;

const READ_EVERY: Millis = 5_000;
const RETRY_AFTER: Millis = 1_000;
/// The primary then takes the only vote, so that it survives the other node's loss.
const LOST_AFTER: Millis = 15_000;
const CHECK_EVERY: Millis = 24 * 3_600_000;
const CHECK_AGAIN_AFTER: Millis = 60_000;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    pub address: Address,
    /// Random. It names and authenticates the objects.
    pub secret: Secret<[u8; 32]>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Address {
    Sftp(SftpAddress),
    S3(Box<S3Address>),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SftpAddress {
    /// As `ssh` takes it.
    pub destination: String,
    pub directory: String,
    pub key: Option<Secret<String>>,
    pub known_hosts: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct S3Address {
    pub endpoint: String,
    pub bucket: String,
    pub directory: String,
    pub region: String,
    pub key_id: String,
    pub key: Secret<String>,
    pub token: Option<Secret<String>>,
    /// The daemon's environment takes precedence.
    #[serde(default)]
    pub proxies: runtime::http::Proxies,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Secret<T>(pub T);

impl<T> std::fmt::Debug for Secret<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Secret")
    }
}

pub(crate) struct Tiebreaker {
    host: Arc<dyn Host>,
    watch: Mutex<Option<Watch>>,
    changed: Notify,
}

struct Watch {
    store: Arc<Store>,
    incarnation: Option<Incarnation>,
    /// Since when it fails, and why.
    failure: Option<(Millis, String)>,
    /// `None` until it has passed a check.
    next_check: Option<Millis>,
}

impl Tiebreaker {
    pub(crate) fn start(host: Arc<dyn Host>) -> Arc<Self> {
        let this = Arc::new(Self { host, watch: Mutex::default(), changed: Notify::new() });
        this.host.spawn(Box::pin(Arc::clone(&this).run()));
        this
    }

    pub(crate) fn configure(&self, settings: Option<&Settings>) {
        let mut watch = locked(&self.watch);
        if watch.as_ref().map(|watch| &watch.store.settings) != settings {
            *watch = settings.map(|settings| Watch {
                store: Store::new(settings.clone(), |address| self.host.open_store(address)).into(),
                incarnation: None,
                failure: None,
                next_check: None,
            });
            self.changed.notify_one();
        }
    }

    /// Set while it works.
    pub(crate) fn incarnation(&self) -> Option<Incarnation> {
        locked(&self.watch).as_ref()?.incarnation
    }

    pub(crate) fn error(&self) -> Option<String> {
        let watch = locked(&self.watch);
        let failure = watch.as_ref().filter(|watch| watch.incarnation.is_none())?.failure.clone();
        failure.map(|(_, error)| error)
    }

    /// A failed vote may mean that the store no longer takes writes, which only a check shows.
    pub(crate) fn check_soon(&self) {
        locked(&self.watch)
            .iter_mut()
            .for_each(|watch| watch.next_check = watch.next_check.and(Some(0)));
    }

    /// `None` unless the store has passed its check.
    pub(crate) fn register(&self, volume: u64, question: &Question<NodeId>) -> Option<Register> {
        let watch = locked(&self.watch);
        let watch = watch.as_ref().filter(|watch| watch.next_check.is_some())?;
        Some(Register::new(Arc::clone(&watch.store), volume, question))
    }

    async fn run(self: Arc<Self>) {
        loop {
            let due = |watch: &Watch| {
                (Arc::clone(&watch.store), Some(self.host.now()) >= watch.next_check)
            };
            let Some((store, checks)) = locked(&self.watch).as_ref().map(due) else {
                self.changed.notified().await;
                continue;
            };
            let result = self.probe(&store, checks).await;
            let pause = locked(&self.watch)
                .as_mut()
                .filter(|watch| Arc::ptr_eq(&watch.store, &store))
                .map_or(0, |watch| watch.note(self.host.now(), checks, result));
            self.host.timeout(pause, self.changed.notified()).await;
        }
    }

    async fn probe(&self, store: &Store, checks: bool) -> io::Result<Incarnation> {
        if checks {
            store.check(self.host.random()).await?;
        }
        store.incarnation_or(self.host.random()).await
    }
}

impl Watch {
    /// Returns the pause before the next probe.
    fn note(&mut self, now: Millis, has_checked: bool, result: io::Result<Incarnation>) -> Millis {
        let error = match result {
            Ok(incarnation) => {
                if self.incarnation.replace(incarnation) != Some(incarnation) {
                    tracing::info!(incarnation, "the tie-breaker works");
                }
                self.failure = None;
                self.next_check = has_checked.then_some(now + CHECK_EVERY).or(self.next_check);
                return READ_EVERY;
            }
            Err(error) => error,
        };
        if self.failure.is_none() {
            tracing::warn!(%error, "the tie-breaker fails");
        }
        let since = self.failure.as_ref().map_or(now, |(since, _)| *since);
        self.failure = Some((since, error.to_string()));
        let is_unfit = error.kind() == io::ErrorKind::Unsupported;
        if is_unfit || now >= since + LOST_AFTER {
            // Another server may answer at its address later.
            (self.incarnation, self.next_check) = (None, None);
        }
        match self.incarnation {
            Some(_) => RETRY_AFTER,
            None if is_unfit => CHECK_AGAIN_AFTER,
            None => READ_EVERY,
        }
    }
}
