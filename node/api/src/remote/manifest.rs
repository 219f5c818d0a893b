//! The manifest of a release, and its signature.

use gossip_core::upgrade::{BuildId, SignedManifest};
use minisign_verify::{PublicKey, Signature};
use serde::Deserialize;

/// Takes a minisign public key, or the text of its file.
pub fn parse_key(text: &str) -> Option<String> {
    let key = text.split_whitespace().last()?;
    PublicKey::from_base64(key).ok().map(|_| key.to_owned())
}

/// Builds of one version have no order. An invalid version is older than any valid one.
pub fn is_older(build: &BuildId, other: &BuildId) -> bool {
    semver::Version::parse(&build.version).ok() < semver::Version::parse(&other.version).ok()
}

/// `manifest.json` of a release.
#[derive(Debug, Deserialize)]
pub struct Manifest {
    #[serde(flatten)]
    pub build: BuildId,
    pub files: Vec<ReleaseFile>,
}

#[derive(Clone, Debug, Deserialize)]
pub struct ReleaseFile {
    pub name: String,
    pub kind: FileKind,
    pub architecture: Option<String>,
    pub size: u64,
    pub sha256: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum FileKind {
    Archive,
    Deb,
    #[serde(other)]
    Other,
}

#[derive(Debug, thiserror::Error)]
pub enum BadManifest {
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error("it has format {0}, which needs the client of that release")]
    Format(u32),
    #[error("{0:?} is not a plain file name")]
    Name(String),
    #[error("the manifest has no valid signature of a trusted key")]
    Signature,
}

impl Manifest {
    pub const BYTES_MAX: u64 = 64 << 10;

    pub fn verify(signed: &SignedManifest, keys: &[String]) -> Result<Self, BadManifest> {
        let bytes = signed.manifest.as_bytes();
        let verify = |key: &String| {
            PublicKey::from_base64(key)?.verify(
                bytes,
                &Signature::decode(&signed.signature)?,
                false,
            )
        };
        if keys.iter().any(|key| verify(key).is_ok()) {
            Self::parse(bytes)
        } else {
            Err(BadManifest::Signature)
        }
    }

    pub fn file(&self, kind: FileKind, architecture: &str) -> Option<&ReleaseFile> {
        self.files
            .iter()
            .find(|file| file.kind == kind && file.architecture.as_deref() == Some(architecture))
    }

    pub fn parse(bytes: &[u8]) -> Result<Self, BadManifest> {
        #[derive(Deserialize)]
        struct Header {
            format: u32,
        }
        let manifest: Self = match serde_json::from_slice(bytes)? {
            Header { format: 1 } => serde_json::from_slice(bytes)?,
            Header { format } => return Err(BadManifest::Format(format)),
        };
        let is_plain = |name: &str| {
            name.starts_with(|c: char| c.is_ascii_alphabetic())
                && name.chars().all(|c| c.is_ascii_alphanumeric() || "._-+~".contains(c))
        };
        match manifest.files.iter().find(|file| !is_plain(&file.name)) {
            Some(file) => Err(BadManifest::Name(file.name.clone())),
            None => Ok(manifest),
        }
    }
}
