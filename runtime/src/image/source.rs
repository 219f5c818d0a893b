//! Where in a registry an image came from: its index and the manifests below that.
//!
//! The documents are kept byte for byte. Any node can therefore verify, without the registry,
//! that a digest names an image, and which images it names on other architectures.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Descriptor, Digest, Document, INDEX_DEPTH, Index, Platform, Reference};

/// The architectures that agents run on. A pull fetches the manifests of these at most,
/// because Docker Hub counts each one against its rate limit.
pub(super) const NODE_ARCHITECTURES: [&str; 2] = ["amd64", "arm64"];

/// The most documents that one pull can collect.
const DOCUMENTS_MAX: usize = INDEX_DEPTH + 1 + NODE_ARCHITECTURES.len();

/// The documents that a registry served for one name. Unverified.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceDocuments {
    /// The name that was pulled or pushed.
    pub name: Reference,
    /// The index or manifest that the name resolved to, then documents below it.
    pub documents: Vec<String>,
}

/// What [`SourceDocuments`] prove about one image.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageSource {
    /// The name that was pulled or pushed.
    pub name: Reference,
    /// The digest of the index or manifest that the name resolved to.
    pub digest: Digest,
    /// The digest of this image's manifest.
    pub manifest: Digest,
    /// The architectures that the index lists this image for. They override its config.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub architectures: BTreeSet<String>,
    /// Other images of the same index, by architecture.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub siblings: BTreeMap<String, Sibling>,
    /// The node architectures that the index has an image for, fetched or not.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub available: BTreeSet<String>,
}

/// Another image of the same index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sibling {
    /// The digest of its config.
    pub id: Digest,
    /// The digest of its manifest.
    pub manifest: Digest,
}

impl SourceDocuments {
    /// Returns `None` if a document is not UTF-8, which JSON must be.
    pub(super) fn new(name: &Reference, documents: Vec<Vec<u8>>) -> Option<Self> {
        let documents = documents.into_iter().map(|bytes| String::from_utf8(bytes).ok());
        Some(Self { name: name.clone(), documents: documents.collect::<Option<_>>()? })
    }

    /// Follows the digests from the first document. Returns `None` unless they lead to `id`.
    pub fn verify(&self, id: &Digest) -> Option<ImageSource> {
        let digest = Digest::of(self.documents.first()?.as_bytes());
        let is_misnamed = self.name.digest().is_some_and(|named| *named != digest);
        if is_misnamed || self.documents.len() > DOCUMENTS_MAX {
            return None;
        }
        let mut unvisited = self.by_digest();
        let mut pending: Vec<(Digest, Option<Platform>)> = vec![(digest, None)];
        let (mut own, mut siblings) = (None, BTreeMap::new());
        let (mut entries, mut own_manifests) = (Vec::<Descriptor>::new(), BTreeSet::new());
        while let Some((next, platform)) = pending.pop() {
            let Some(bytes) = unvisited.remove(&next) else { continue };
            match Document::parse(&bytes, None).ok()? {
                Document::Index(index) => {
                    entries.extend_from_slice(&index.entries);
                    pending.extend(index.entries.into_iter().map(|it| (it.digest, it.platform)));
                }
                Document::Manifest(manifest) if manifest.config.digest == *id => {
                    own = Some(next);
                    own_manifests.insert(next);
                }
                Document::Manifest(manifest) => {
                    let sibling = Sibling { id: manifest.config.digest, manifest: next };
                    let linux = platform.filter(|it| it.os() == "linux");
                    siblings.extend(linux.map(|it| (it.architecture().to_owned(), sibling)));
                }
            }
        }
        let architectures = entries
            .iter()
            .filter(|entry| own_manifests.contains(&entry.digest))
            .filter_map(|entry| entry.platform.as_ref())
            .filter(|platform| platform.os() == "linux")
            .map(|platform| platform.architecture().to_owned())
            .collect();
        let index = Index { entries };
        let available = NODE_ARCHITECTURES
            .into_iter()
            .filter(|architecture| {
                let entry = index.choose(&Platform::new("linux", architecture, ""));
                entry.is_ok_and(|entry| entry.platform.is_some())
            })
            .map(str::to_owned)
            .collect();
        Some(ImageSource {
            name: self.name.clone(),
            digest,
            manifest: own?,
            architectures,
            siblings,
            available,
        })
    }

    pub(super) fn by_digest(&self) -> BTreeMap<Digest, Vec<u8>> {
        let documents = self.documents.iter().map(String::as_bytes);
        documents.map(|bytes| (Digest::of(bytes), bytes.to_vec())).collect()
    }
}

impl ImageSource {
    /// Whether a name refers to this source. A digest decides by itself.
    pub fn matches(&self, name: &Reference) -> bool {
        name.digest().map_or(self.name == *name, |digest| self.digest == *digest)
    }
}
