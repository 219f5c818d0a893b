//! Brings images to this node when a task needs them: from members that have them, or from
//! the registry that the job's name leads to.
//!
//! ```text
//! launch ─┐                      ┌──▶ member ──config, layers──┐
//! launch ─┼─▶ one fetch an image ┤                             ├─▶ store ─▶ held
//! save   ─┘                      └──▶ registry ────────────────┘
//! ```
//!
//! However many want an image, it is fetched once at a time, and for as long as somebody of
//! them waits: the last one that leaves calls it off. How far each is can be read (`meter`).
//!
//! Must never: trust who sends. All that is kept has the digest that the job named.

pub mod build;
pub(crate) mod chunks;
mod documents;
pub(crate) mod download;
mod fetch;
pub(crate) mod fetching;
mod layer;
pub mod manage;
mod meter;
mod pipe;
pub mod sources;
pub(crate) mod standby;
mod stock;
pub(crate) mod stretches;
mod trust;
mod upkeep;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

use futures::FutureExt as _;
use futures::future::{BoxFuture, WeakShared};
use gossip_core::container::{ImageSpec, local_architecture};
use gossip_core::id::{ContentHash, NodeId};
use runtime::image::{Digest, Held, ImageError, Images, Reference};
use starling_api::text::chain;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};

use self::download::Shares;
use self::sources::Pulls;
use crate::agent::Agent;

pub(crate) use self::documents::{DOCUMENTS_BYTES_MAX, verified};
pub(crate) use self::meter::{Giver, Meter, Meters, Reading, WeakMeter};
pub(crate) use self::pipe::{Inlet, Outlet, pipe};
pub(crate) use self::stock::{offered_disk, tell as tell_stock};
pub(crate) use self::upkeep::{hold, is_short, keep, needed};

/// Archives that are read, written, pulled or pushed at a time for users: each takes a thread,
/// and a disk is no faster for more of them.
const TRANSFERS_MAX: usize = 8;

/// How often an image that was just brought may be gone before a task took it in hand.
const HOLD_TRIES: u32 = 3;

/// This node's images, and their transfers.
#[derive(Clone, Debug)]
pub(crate) struct ImageManager {
    agent: Agent,
    supply: Supply,
    shares: Shares,
}

impl ImageManager {
    pub(crate) fn new(agent: &Agent, shares: Shares) -> Self {
        Self { agent: agent.clone(), supply: Supply::new(), shares }
    }

    /// See [`Supply::bring`].
    pub(crate) async fn bring(&self, wanted: &Wanted) -> Result<Held, Missing> {
        self.supply.bring(self, wanted).await
    }

    pub(crate) fn shares(&self) -> &Shares {
        &self.shares
    }
}

/// An image that a job names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Wanted {
    /// The digest of its config.
    pub(crate) id: Digest,
    /// What whoever submitted the job calls it: a name, or digits of the id.
    pub(crate) name: String,
    /// The registry's digest for the name at submission.
    digest: Option<Digest>,
    /// The digest of its manifest.
    manifest: Option<Digest>,
    architecture: Option<String>,
    /// False under `--pull never`.
    may_pull: bool,
}

impl Wanted {
    /// An image of which no registry digest is known.
    pub(crate) fn new(id: Digest, name: String) -> Self {
        Self { id, name, digest: None, manifest: None, architecture: None, may_pull: true }
    }

    /// The image that this node runs for a job; `None` if the job is not pinned.
    pub(crate) fn of(image: &ImageSpec) -> Option<Self> {
        let digest = |hash: ContentHash| Digest::new(*hash.as_bytes());
        let pin = image.pin_for(local_architecture());
        Some(Self {
            may_pull: image.pull != gossip_core::container::Pull::Never,
            id: digest(image.local_id()?),
            name: image.name.clone(),
            digest: image.current_pins().and_then(|pins| pins.digest).map(digest),
            manifest: pin.and_then(|(_, pin)| pin.manifest).map(digest),
            architecture: pin.map(|(architecture, _)| architecture.clone()),
        })
    }

    /// Its name, where it is one.
    fn reference(&self) -> Option<Reference> {
        self.name.parse().ok()
    }
}

/// Why an image cannot be had here: a reason a line.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Missing {
    pub(crate) why: Vec<String>,
    /// Whether some member that may have it was not heard: it may be had later.
    pub(crate) for_now: bool,
    /// Whether it is for want of room on this node's disk.
    pub(crate) is_full: bool,
}

impl Missing {
    /// The same with another's reasons before its own.
    fn behind(self, first: &Self) -> Self {
        let why = first.why.iter().cloned().chain(self.why).collect();
        Self { why, ..self }
    }
}

impl From<&ImageError> for Missing {
    fn from(error: &ImageError) -> Self {
        Self { why: vec![chain(error)], for_now: false, is_full: error.is_full() }
    }
}

type Fetching = BoxFuture<'static, Result<(), Missing>>;

/// All that is being brought.
#[derive(Clone, Debug)]
pub(crate) struct Supply(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    underway: Mutex<BTreeMap<Digest, WeakShared<Fetching>>>,
    transfers: Arc<Semaphore>,
    pulls: Pulls,
    meters: Meters,
    changed: Notify,
    liars: Mutex<trust::Liars>,
}

impl Supply {
    pub(crate) fn new() -> Self {
        let transfers = Arc::new(Semaphore::new(TRANSFERS_MAX));
        let (underway, pulls, meters, changed, liars) = Default::default();
        Self(Arc::new(Inner { underway, transfers, pulls, meters, changed, liars }))
    }

    /// A member sent something else than it should.
    fn distrust(&self, node: NodeId) {
        let mut liars = self.0.liars.lock().unwrap_or_else(PoisonError::into_inner);
        liars.add(node, Instant::now());
    }

    /// Without those that lied lately, if anybody else is left.
    fn trusted<T>(&self, holders: Vec<T>, node: impl Fn(&T) -> NodeId) -> Vec<T> {
        let liars = self.0.liars.lock().unwrap_or_else(PoisonError::into_inner);
        liars.left_out(holders, node, Instant::now())
    }

    /// Something came, or went.
    pub(crate) fn touch(&self) {
        self.0.changed.notify_one();
    }

    /// Pulls from registries.
    pub(crate) fn pulls(&self) -> &Pulls {
        &self.0.pulls
    }

    /// How far all is that is on its way here.
    pub(crate) fn meters(&self) -> &Meters {
        &self.0.meters
    }

    /// A turn to move an archive for a user, once fewer than too many are moved.
    pub(crate) async fn turn(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.0.transfers).acquire_owned().await.ok()
    }

    /// Takes an image in hand that is here, or is here when this returns. Dropped before, it
    /// is called off unless others wait for it too.
    pub(crate) async fn bring(
        &self,
        manager: &ImageManager,
        wanted: &Wanted,
    ) -> Result<Held, Missing> {
        let mut gone = Missing::default();
        for _ in 0..HOLD_TRIES {
            // In memory alone: a start from an image that is here waits for no thread.
            let is_damaged = match manager.agent.runtime.images().hold(&wanted.id) {
                Ok(held) => return Ok(held),
                Err(error @ (ImageError::Unknown { .. } | ImageError::Damaged { .. })) => {
                    let is_damaged = matches!(error, ImageError::Damaged { .. });
                    gone = (&error).into();
                    is_damaged
                }
                Err(error) => return Err((&error).into()),
            };
            let fetched = self.fetched(manager, wanted).await;
            // Why it is not enough that it is here.
            fetched.map_err(|missing| if is_damaged { missing.behind(&gone) } else { missing })?;
        }
        Err(gone)
    }

    async fn fetched(&self, manager: &ImageManager, wanted: &Wanted) -> Result<(), Missing> {
        let fetching = {
            let mut underway = self.0.underway.lock().unwrap_or_else(PoisonError::into_inner);
            underway.retain(|_, fetching| fetching.upgrade().is_some());
            match underway.get(&wanted.id).and_then(WeakShared::upgrade) {
                Some(fetching) => fetching,
                None => {
                    let (manager, wanted) = (manager.clone(), wanted.clone());
                    let id = wanted.id;
                    let fetch: Fetching =
                        async move { fetch::fetch(&manager, &wanted).await }.boxed();
                    let fetching = fetch.shared();
                    underway.extend(fetching.downgrade().map(|weak| (id, weak)));
                    fetching
                }
            }
        };
        fetching.await
    }
}

/// Changes the store.
pub(crate) async fn change_store<T: Send + 'static>(
    manager: &ImageManager,
    work: impl FnOnce(&Images) -> Result<T, ImageError> + Send + 'static,
) -> Result<T, ImageError> {
    let done = in_store(manager, work).await;
    manager.supply.touch();
    done
}

/// Asks the store something that may touch the disk.
pub(crate) async fn in_store<T: Send + 'static>(
    manager: &ImageManager,
    work: impl FnOnce(&Images) -> Result<T, ImageError> + Send + 'static,
) -> Result<T, ImageError> {
    let images = manager.agent.runtime.images().clone();
    let done = manager.agent.tasks.spawn_blocking(move || work(&images)).await;
    done.unwrap_or_else(|died| {
        let source = std::io::Error::other(died);
        Err(ImageError::Read { what: "the images of this node".to_owned(), source })
    })
}
