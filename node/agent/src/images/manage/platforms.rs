//! The platforms that a job's image is pinned for.
//!
//! A registry's index decides which images belong together. Images that were loaded from
//! archives have no index, and belong together if members hold them under the same name.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use gossip_core::container::{ImagePin, ImagePins, architecture_of, local_architecture};
use gossip_core::id::ContentHash;
use runtime::image::{Digest, ImageInfo, ImageSource, PinnedImage, Platform, Reference};
use starling_api::types::Complaint;

use crate::error::{ErrorKind, ServiceError};
use crate::images::ImageManager;
use crate::images::sources::{PullRequest, Tagging, pull_manifests};

/// How long a submission waits for the manifest of a new member's architecture.
const MANIFESTS_WITHIN: Duration = Duration::from_secs(10);

/// Where a job may run.
#[derive(Clone, Debug)]
pub(super) struct Targets {
    /// The value of `--platform`, validated.
    platform: Option<String>,
    /// The architectures of the members.
    members: BTreeSet<&'static str>,
}

impl Targets {
    pub(super) async fn new(
        manager: &ImageManager,
        platform: Option<String>,
    ) -> Result<Self, ServiceError> {
        if let Some(bad) = platform.as_deref().filter(|it| architecture_of(it).is_none()) {
            let complaint = Complaint::new("bad_request", "the platform is not supported")
                .because(format!("{bad:?} is not a Linux platform"))
                .hint("use a value such as linux/arm64");
            return Err(ServiceError::new(ErrorKind::Malformed, complaint));
        }
        let nodes = manager.agent.store.look(|core, now| core.node_views(now.moment)).await?;
        let platforms = nodes.into_iter().filter_map(|node| node.details?.platform);
        Ok(Self { platform, members: platforms.filter_map(|it| architecture_of(&it)).collect() })
    }

    /// The architecture that `--platform` names.
    pub(super) fn requested(&self) -> Option<&'static str> {
        self.platform.as_deref().and_then(architecture_of)
    }

    /// Whether there is an image for the requested architecture, or else for every member.
    pub(super) fn are_covered_by(&self, pins: &ImagePins) -> bool {
        match self.requested() {
            Some(requested) => pins.images.contains_key(requested),
            None => self.members.iter().all(|it| pins.native(it).is_some()),
        }
    }

    /// A member's architecture that the index has an image for, but that is not pinned.
    pub(super) fn unpinned(&self, source: &ImageSource, pins: &ImagePins) -> Option<&'static str> {
        self.members.iter().copied().find(|member| {
            self.requested().is_none_or(|requested| requested == *member)
                && source.available.contains(*member)
                && !pins.images.contains_key(*member)
        })
    }

    /// A warning if no member runs any of the images without an emulator.
    pub(super) fn warning(&self, name: &str, pins: &ImagePins) -> Option<String> {
        self.members.iter().all(|it| pins.native(it).is_none()).then(|| {
            format!(
                "{name} is for {}, and no node has that platform; add such a node or an emulator \
                 (qemu-user-static), or look for other platforms with --pull always",
                pins.platforms()
            )
        })
    }

    /// A pull for the requested platform, or else for this node's, or else for any member's.
    pub(super) fn pull_request(&self, name: Reference, tagging: Tagging) -> PullRequest {
        let here = local_architecture();
        let first = self.platform.as_deref().unwrap_or(here);
        let mut platforms = vec![first.to_owned()];
        // Some indexes have no baseline image, only one for newer processors.
        let exact = Platform::here();
        if first.trim_start_matches("linux/") == here && !exact.variant().is_empty() {
            platforms.push(exact.to_string());
        }
        if self.platform.is_none() {
            let others = self.members.iter().copied().filter(|it| *it != here);
            platforms.extend(others.map(str::to_owned));
        }
        PullRequest { name, platforms, pinned: None, tagging, secrets: Default::default() }
    }
}

pub(super) fn hash(digest: Digest) -> ContentHash {
    ContentHash::new(*digest.as_bytes())
}

/// Pins one image for one architecture, whatever its config says.
pub(super) fn forced(architecture: &str, id: ContentHash) -> ImagePins {
    let images = [(architecture.to_owned(), ImagePin { id, manifest: None })].into();
    ImagePins { digest: None, images }
}

/// Pins an image and the others of its index. `None` if its platform is unknown.
pub(super) fn pins_of(info: &ImageInfo, name: Option<&Reference>) -> Option<ImagePins> {
    let source = name.and_then(|name| info.source(name));
    let listed = source.into_iter().flat_map(|source| &source.architectures);
    let mut architectures: Vec<_> = listed.filter_map(|listed| architecture_of(listed)).collect();
    if architectures.is_empty() {
        architectures.push(architecture_of(&info.platform)?);
    }
    let mut images = source.map(sibling_pins).unwrap_or_default();
    let manifest = source.map(|source| source.manifest).or(info.manifest).map(hash);
    for architecture in architectures {
        images.insert(architecture.to_owned(), ImagePin { id: hash(info.id), manifest });
    }
    Some(ImagePins { digest: source.map(|source| hash(source.digest)), images })
}

fn sibling_pins(source: &ImageSource) -> BTreeMap<String, ImagePin> {
    let pins = source.siblings.iter().filter_map(|(architecture, sibling)| {
        let pin = ImagePin { id: hash(sibling.id), manifest: Some(hash(sibling.manifest)) };
        Some((architecture_of(architecture)?.to_owned(), pin))
    });
    pins.collect()
}

/// Adds the pins for members that joined after the image `id` was pulled. They come from the same
/// index, even if the tag has moved.
pub(super) async fn complete(
    manager: &ImageManager,
    id: Digest,
    source: &ImageSource,
    pins: &mut ImagePins,
) {
    let Some(architecture) = source.architectures.first() else { return };
    let pinned = PinnedImage { id, digest: Some(source.digest), manifest: Some(source.manifest) };
    let fetching = pull_manifests(manager, &source.name, architecture, id, Some(pinned));
    match tokio::time::timeout(MANIFESTS_WITHIN, fetching).await {
        Ok(Ok(Some(fetched))) if fetched.digest == source.digest => {
            pins.images.extend(sibling_pins(&fetched))
        }
        outcome => tracing::warn!(image = %source.name, ?outcome, "cannot fetch the pinned index"),
    }
}

/// Whether the tag that an image came from names something else by now.
pub(super) async fn has_moved(
    manager: &ImageManager,
    id: Digest,
    source: &ImageSource,
) -> Result<bool, String> {
    let architecture = source.architectures.first().map_or(local_architecture(), String::as_str);
    let fetching = Box::pin(pull_manifests(manager, &source.name, architecture, id, None));
    match tokio::time::timeout(MANIFESTS_WITHIN, fetching).await {
        Ok(Ok(fetched)) => Ok(fetched.is_none_or(|fetched| fetched.digest != source.digest)),
        Ok(Err(error)) => Err(starling_api::text::chain(&error)),
        Err(_late) => Err(format!("no answer within {} s", MANIFESTS_WITHIN.as_secs())),
    }
}
