//! From a name to what there is to fetch: the manifest for this machine, and its config.
//!
//! Both are read whole, so both have bounds, whatever their length is said to be. What a
//! digest names is checked against it before anything in it is believed.

use std::collections::{BTreeMap, BTreeSet};

use hyper::Method;
use hyper::header::{ACCEPT, CONTENT_TYPE, HeaderName};

use super::session::{Answer, Ask, Session};
use super::{PinnedImage, RegistryError};
use crate::image::source::NODE_ARCHITECTURES;
use crate::image::{
    ACCEPTED, CONFIG_BYTES, Descriptor, Digest, Document, INDEX_DEPTH, ImageConfig, ImageError,
    Images, Index, MANIFEST_BYTES, Manifest, Platform, Reference, SourceDocuments,
};

/// What a registry says that a manifest's digest is.
const CONTENT_DIGEST: HeaderName = HeaderName::from_static("docker-content-digest");

/// What a name stands for on one kind of machine.
#[derive(Debug)]
pub(super) struct Found {
    pub(super) manifest: Manifest,
    pub(super) manifest_bytes: Vec<u8>,
    pub(super) config: ImageConfig,
    pub(super) config_bytes: Vec<u8>,
    pub(super) source: Option<SourceDocuments>,
}

/// Stored indexes and manifests that need not be fetched again.
type Cache = BTreeMap<Digest, Vec<u8>>;

/// What to look up.
pub(super) struct Lookup<'a> {
    pub(super) reference: &'a Reference,
    pub(super) platform: &'a Platform,
    pub(super) architectures: Option<&'a BTreeSet<String>>,
    pub(super) pinned: Option<PinnedImage>,
    pub(super) images: &'a Images,
}

impl Lookup<'_> {
    /// Looks up the pinned digests first, and the name if the registry has none of them.
    pub(super) async fn find(&self, session: &Session) -> Result<Found, ImageError> {
        let root = self.pinned.and_then(|it| it.digest);
        let own = self.pinned.and_then(|it| it.manifest).filter(|it| Some(*it) != root);
        for digest in [root, own] {
            if digest.is_none() {
                continue;
            }
            match self.descend(session, digest, &Cache::new()).await {
                Err(ImageError::Registry(RegistryError::NotFound { .. })) => {}
                // One platform's manifest does not show what the name resolved to.
                Ok(found) if digest != root => return Ok(Found { source: None, ..found }),
                done => return done,
            }
        }
        match self.unchanged(session).await? {
            Some((digest, cache)) => self.descend(session, Some(digest), &cache).await,
            None => self.descend(session, self.reference.digest().copied(), &Cache::new()).await,
        }
    }

    /// The stored documents of the tag, if a HEAD request shows that it has not moved. Docker
    /// Hub's rate limit counts only GET requests.
    async fn unchanged(&self, session: &Session) -> Result<Option<(Digest, Cache)>, ImageError> {
        let tag = self.reference.tag().filter(|_| self.reference.digest().is_none());
        let Some((tag, info)) = tag.zip(self.images.named(self.reference)) else { return Ok(None) };
        let Some(known) = info.source(self.reference) else { return Ok(None) };
        let ask = Ask::new(Method::HEAD, session.at(&format!("manifests/{tag}")));
        let answer = match session.follow(&ask.with(ACCEPT, ACCEPTED.join(", "))).await {
            Ok(answer) if answer.status.is_success() => answer,
            Err(error @ RegistryError::TimedOut { .. }) => return Err(error.into()),
            // The GET that follows retries, and its response explains a refusal.
            _ => return Ok(None),
        };
        let current = answer.header(&CONTENT_DIGEST).and_then(|it| it.parse::<Digest>().ok());
        if current != Some(known.digest) {
            return Ok(None);
        }
        let stored = self.images.source_documents(&info.id);
        Ok(Some((known.digest, stored.iter().flat_map(SourceDocuments::by_digest).collect())))
    }

    /// Follows indexes from `digest`, or from the tag, down to a manifest.
    async fn descend(
        &self,
        session: &Session,
        mut digest: Option<Digest>,
        cache: &Cache,
    ) -> Result<Found, ImageError> {
        let mut documents = Vec::new();
        let mut parent = None;
        for _ in 0..=INDEX_DEPTH {
            let (bytes, declared) = manifest(session, self.reference, digest, cache).await?;
            documents.push(bytes.clone());
            let manifest = match Document::parse(&bytes, declared.as_deref())? {
                Document::Manifest(manifest) => manifest,
                Document::Index(index) => {
                    digest = Some(self.choose(&index)?);
                    parent = Some(index);
                    continue;
                }
            };
            if self.pinned.is_some_and(|pinned| pinned.id != manifest.config.digest) {
                let (name, found) = (self.reference.familiar(), manifest.config.digest.short());
                return Err(RegistryError::TagMoved { name, found }.into());
            }
            let config_bytes = config(session, &manifest.config, self.images).await?;
            let config = ImageConfig::parse(&config_bytes)?;
            let is_listed = self.is_listed(parent.as_ref(), Digest::of(&bytes));
            check(&manifest, &config, self.platform, is_listed)?;
            if let Some(index) = &parent {
                let stored = self.images.source_documents(&manifest.config.digest);
                let mut known = cache.clone();
                known.extend(stored.iter().flat_map(SourceDocuments::by_digest));
                documents.extend(self.siblings(session, index, &known).await);
            }
            let source = SourceDocuments::new(self.reference, documents);
            return Ok(Found { manifest, manifest_bytes: bytes, config, config_bytes, source });
        }
        Err(document("the image's manifest", "its indexes are nested too deeply"))
    }

    /// Whether the index, or the job's pin, assigns this manifest to the wanted architecture.
    fn is_listed(&self, index: Option<&Index>, manifest: Digest) -> bool {
        let entries = index.into_iter().flat_map(|index| &index.entries);
        let mut platforms = entries
            .filter(|entry| entry.digest == manifest)
            .filter_map(|entry| entry.platform.as_ref());
        platforms.any(|platform| platform.architecture() == self.platform.architecture())
            || self.pinned.is_some_and(|pinned| pinned.manifest == Some(manifest))
    }

    fn choose(&self, index: &Index) -> Result<Digest, ImageError> {
        match self.pinned.and_then(|pinned| pinned.manifest) {
            Some(pinned) if index.entries.iter().any(|entry| entry.digest == pinned) => Ok(pinned),
            _ => Ok(index.choose(self.platform)?.digest),
        }
    }

    /// The manifests for nodes of other architectures. A partial mirror may lack them; such
    /// nodes then decline the job.
    async fn siblings(&self, session: &Session, index: &Index, cache: &Cache) -> Vec<Vec<u8>> {
        let mut found = Vec::new();
        for architecture in NODE_ARCHITECTURES {
            let Ok(entry) = index.choose(&Platform::new("linux", architecture, "")) else {
                continue;
            };
            if architecture == self.platform.architecture() || entry.platform.is_none() {
                continue;
            }
            // A stored manifest costs no request, and dropping it would change the pins of jobs.
            let is_wanted = self.architectures.is_none_or(|wanted| wanted.contains(architecture));
            if !is_wanted && !cache.contains_key(&entry.digest) {
                continue;
            }
            let fetched = manifest(session, self.reference, Some(entry.digest), cache).await;
            match fetched.and_then(|(bytes, _)| Document::parse(&bytes, None).map(|_| bytes)) {
                Ok(bytes) => found.push(bytes),
                Err(error) => tracing::warn!(architecture, %error, "cannot fetch a manifest"),
            }
        }
        found
    }
}

/// A manifest or index, and what type it is said to be: that with this digest, or else that
/// with the reference's tag.
async fn manifest(
    session: &Session,
    reference: &Reference,
    digest: Option<Digest>,
    cache: &Cache,
) -> Result<(Vec<u8>, Option<String>), ImageError> {
    if let Some(bytes) = digest.and_then(|digest| cache.get(&digest)) {
        return Ok((bytes.clone(), None));
    }
    let tag = || reference.tag().unwrap_or("latest").to_owned();
    let wanted = digest.map_or_else(tag, |digest| digest.to_string());
    let ask = Ask::new(Method::GET, session.at(&format!("manifests/{wanted}")));
    let ask = ask.with(ACCEPT, ACCEPTED.join(", "));
    let answer = session.persist(&ask, &wanted).await?;
    let declared = answer.header(&CONTENT_TYPE).map(str::to_owned);
    if declared.as_deref().is_some_and(|declared| declared.starts_with("text/html")) {
        let why = "it returned a web page instead of a manifest".to_owned();
        return Err(RegistryError::NotARegistry { host: session.host.clone(), why }.into());
    }
    let promised = answer.header(&CONTENT_DIGEST).and_then(|digest| digest.parse().ok());
    let bytes = whole(answer, "a manifest", MANIFEST_BYTES).await?;
    let found = Digest::of(&bytes);
    match digest.or(promised) {
        Some(wanted) if wanted != found => Err(ImageError::Mismatch {
            what: format!("the manifest of {reference}"),
            wanted,
            found,
        }),
        _ => Ok((bytes, declared)),
    }
}

/// A config; from here, if the image is here.
async fn config(
    session: &Session,
    of: &Descriptor,
    images: &Images,
) -> Result<Vec<u8>, ImageError> {
    if let Ok(bytes) = images.config_bytes(&of.digest) {
        return Ok(bytes);
    }
    let ask = Ask::new(Method::GET, session.at(&format!("blobs/{}", of.digest)));
    let answer = session.persist(&ask, &of.digest.to_string()).await?;
    let max = usize::try_from(of.size).unwrap_or(CONFIG_BYTES).min(CONFIG_BYTES);
    let bytes = whole(answer, "the image's config", max).await?;
    let found = Digest::of(&bytes);
    if found != of.digest {
        let what = "the image's config".to_owned();
        return Err(ImageError::Mismatch { what, wanted: of.digest, found });
    }
    Ok(bytes)
}

async fn whole(answer: Answer, what: &'static str, max: usize) -> Result<Vec<u8>, RegistryError> {
    if answer.body.length().is_some_and(|length| length > max as u64) {
        let host = answer.url.server.authority();
        return Err(RegistryError::TooLong { host, what, max: max as u64 });
    }
    answer.body.whole(what, max).await
}

/// What the digests cannot show: that the two belong together, and to this machine.
fn check(
    manifest: &Manifest,
    config: &ImageConfig,
    here: &Platform,
    is_listed: bool,
) -> Result<(), ImageError> {
    let (given, named) = (manifest.layers.len(), config.layers.len());
    if given != named {
        let why = format!("it names {named} layers, and the manifest has {given}");
        return Err(document("the image's config", &why));
    }
    let made_for = Platform::new(&config.os, &config.architecture, &config.variant);
    let same = |ours: &str, theirs: &str| theirs.is_empty() || ours == theirs;
    let is_native = same(here.architecture(), made_for.architecture());
    if !(same(here.os(), made_for.os()) && (is_native || is_listed)) {
        let has = vec![made_for.to_string()];
        return Err(ImageError::Platform { wanted: here.to_string(), has });
    }
    if !is_native {
        // Cross-compiled images often keep the builder's architecture in their config.
        tracing::warn!(config = %made_for, wanted = %here, "the image's config contradicts its index");
    }
    Ok(())
}

fn document(what: &str, why: &str) -> ImageError {
    ImageError::Document { what: what.to_owned(), why: why.to_owned() }
}
