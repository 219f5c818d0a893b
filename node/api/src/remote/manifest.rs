//! The manifest of a release. The caller verifies its signature first.

use serde::Deserialize;

/// What `starling version --json` prints.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct BuildId {
    pub version: String,
    pub commit: String,
}

/// `manifest.json` of a release.
#[derive(Debug, Deserialize)]
pub struct Manifest {
    #[serde(flatten)]
    pub build: BuildId,
    pub files: Vec<ReleaseFile>,
}

#[derive(Debug, Deserialize)]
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
}

impl Manifest {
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
