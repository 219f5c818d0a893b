//! Pulls that are under way: however many wait for the same one, it is made once, and for as
//! long as somebody of them waits.
//!
//! ```text
//! image pull ─┐
//! submission ─┼─▶ one pull a name ─▶ registry ─▶ store
//! launch ─────┘      └─ the last one that leaves ends it
//! ```
//!
//! Must never: go on for nobody. It runs only while it is waited for.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};

use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared, WeakShared};
use gossip_core::container::architecture_of;
use runtime::image::{
    self, Digest, ImageError, ImageInfo, ImageSource, Origin, PinnedImage, Platform, PullOptions,
    Reference, RegistryError,
};

use super::PullSecrets;
use crate::images::{Giver, ImageManager, Meter, WeakMeter};

/// What came of a pull, for all who waited for it.
pub(crate) type Pulled = Result<ImageInfo, Arc<ImageError>>;

type Pulling = BoxFuture<'static, Pulled>;

/// What to pull. Equal requests share one pull.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PullRequest {
    pub(crate) name: Reference,
    /// Acceptable platforms as `[linux/]ARCH[/VARIANT]`, best first. Empty means this node's.
    pub(crate) platforms: Vec<String>,
    /// Set if a task needs the image.
    pub(crate) pinned: Option<PinnedImage>,
    pub(crate) tagging: Tagging,
    pub(crate) secrets: PullSecrets,
}

/// What a pull does with its tag.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Tagging {
    /// The image gets it, and stays until it is removed.
    Permanent,
    /// The image gets it, and stays while jobs need it. A permanent tag takes precedence.
    Cached,
    Untagged,
}

/// All that are under way.
#[derive(Clone, Debug, Default)]
pub(crate) struct Pulls(Arc<Mutex<BTreeMap<PullRequest, Underway>>>);

#[derive(Debug)]
struct Underway {
    pulling: WeakShared<Pulling>,
    meter: WeakMeter,
}

/// One of them, in the hands of somebody who waits for it.
#[derive(Clone, Debug)]
pub(crate) struct Pull {
    pulling: Shared<Pulling>,
    /// How far it is.
    pub(crate) meter: Meter,
}

impl Pull {
    /// Waits for its end. Dropped before, it is called off unless others wait for it too.
    pub(crate) async fn done(self) -> Pulled {
        self.pulling.await
    }
}

/// Joins the pull of an image from its registry into this node's store, or begins it.
pub(crate) fn pull(manager: &ImageManager, request: PullRequest) -> Pull {
    let mut all = manager.supply.pulls().0.lock().unwrap_or_else(PoisonError::into_inner);
    all.retain(|_, underway| underway.pulling.upgrade().is_some());
    if let Some(underway) = all.get(&request)
        && let Some(pulling) = underway.pulling.upgrade()
        && let Some(meter) = underway.meter.upgrade()
    {
        return Pull { pulling, meter };
    }
    let meter = manager.supply.meters().begin(None, &request.name.familiar());
    let begun: Pulling = make(manager.clone(), request.clone(), meter.clone()).boxed();
    let pulling = begun.shared();
    if let Some(weak) = pulling.downgrade() {
        all.insert(request, Underway { pulling: weak, meter: meter.downgrade() });
    }
    Pull { pulling, meter }
}

async fn make(manager: ImageManager, request: PullRequest, meter: Meter) -> Pulled {
    let PullRequest { name, platforms, pinned, tagging, secrets } = request;
    let origin = if tagging == Tagging::Permanent { Origin::Asked } else { Origin::Needed };
    let sets_tag = tagging != Tagging::Untagged;
    let mut logins = super::logins(&manager, secrets, name.host()).await?;
    let registry = logins.next().unwrap_or_default();
    let mut options = PullOptions { registry, origin, pinned, sets_tag, ..Default::default() };
    options.architectures = member_architectures(&manager).await;
    meter.from(Giver::Host(name.host().to_owned()));
    let watcher = Arc::new(move |progress| {
        meter.tell(progress);
        // Nobody is asked whether to go on: without anybody who waits this future is gone.
        true
    });
    let mut platforms = platforms.into_iter();
    options.platform = platforms.next().and_then(|text| parse_platform(&text));
    let pulled = loop {
        match image::pull(manager.agent.runtime.images(), &name, &options, watcher.clone()).await {
            Err(ImageError::Platform { .. }) if !platforms.as_slice().is_empty() => {
                options.platform = platforms.next().and_then(|text| parse_platform(&text));
            }
            Err(ImageError::Registry(error)) if is_denial(&error) && logins.len() > 0 => {
                options.registry = logins.next().unwrap_or_default();
            }
            pulled => break pulled,
        }
    };
    manager.supply.touch();
    Ok(pulled?)
}

/// Some registries hide a private repository.
fn is_denial(error: &RegistryError) -> bool {
    error.wants_credentials() || matches!(error, RegistryError::NoRepository { .. })
}

/// Fetches the members' manifests for the image `id`: from its pinned index, or else by its tag.
pub(crate) async fn pull_manifests(
    manager: &ImageManager,
    name: &Reference,
    architecture: &str,
    id: Digest,
    pinned: Option<PinnedImage>,
) -> Result<Option<ImageSource>, ImageError> {
    let secrets = PullSecrets::of_image(&manager.agent, id).await;
    let mut logins = super::logins(manager, secrets, name.host()).await?;
    let mut options = PullOptions {
        architectures: member_architectures(manager).await,
        platform: parse_platform(architecture),
        pinned,
        ..Default::default()
    };
    loop {
        options.registry = logins.next().unwrap_or_default();
        match image::pull_manifests(manager.agent.runtime.images(), name, &options).await {
            Err(ImageError::Registry(error)) if is_denial(&error) && logins.len() > 0 => {}
            result => return result,
        }
    }
}

/// `None` if a member has not reported its platform, for example because it is unreachable.
async fn member_architectures(manager: &ImageManager) -> Option<BTreeSet<String>> {
    let nodes = manager.agent.store.look(|core, now| core.node_views(now.moment)).await.ok()?;
    nodes
        .into_iter()
        .map(|node| architecture_of(&node.details?.platform?).map(str::to_owned))
        .collect()
}

/// Without a variant this is the baseline, which every node of the architecture can run.
fn parse_platform(text: &str) -> Option<Platform> {
    Platform::said(&format!("linux/{}", text.trim_start_matches("linux/")))
}
