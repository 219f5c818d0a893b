//! What an operator keeps: a key, a grant, and where members were.
//!
//! One file, readable by its owner alone. The key is made here and never
//! leaves; what travels is its public half and the grant.

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;

use gossip_core::grant::Chain;
use gossip_core::id::{ClusterId, ContentHash};
use gossip_core::sign::Key;
use serde::{Deserialize, Serialize};
use starling_api::types::Complaint;

use super::endpoint::Endpoints;

/// The largest file that is looked at.
const FILE_BYTES_MAX: usize = 256 * 1024;

/// An operator's way into one cluster.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Login {
    /// The format's version.
    version: u32,
    /// Which cluster.
    pub(crate) cluster: ClusterId,
    /// The secret half, as a hash-shaped hex text.
    seed: ContentHash,
    /// Why the key may.
    pub(crate) chain: Chain,
    /// Where members take operators, as `host:port`. The one that answered last is first.
    pub(crate) addresses: Vec<String>,
}

impl Login {
    /// What a successful redemption leaves.
    pub(crate) fn new(cluster: ClusterId, key: &Key, chain: Chain, addresses: Vec<String>) -> Self {
        let seed = ContentHash::new(key.seed());
        Self { version: 1, cluster, seed, chain, addresses }
    }

    /// The operator's key.
    pub(crate) fn key(&self) -> Key {
        Key::from_seed(*self.seed.as_bytes())
    }
}

/// The file of one context.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(untagged, expecting = "the file is not a saved context")]
pub(crate) enum Context {
    Operator(Login),
    Endpoints { cluster: ClusterId, endpoints: Endpoints },
}

impl Context {
    pub(crate) fn cluster(&self) -> ClusterId {
        match self {
            Self::Operator(Login { cluster, .. }) | Self::Endpoints { cluster, .. } => *cluster,
        }
    }

    pub(crate) fn into_addresses(self) -> Vec<String> {
        match self {
            Self::Operator(login) => login.addresses,
            Self::Endpoints { endpoints, .. } => endpoints.urls,
        }
    }

    /// Reads what an earlier login left.
    pub(super) fn load(path: &Path) -> Result<Self, Complaint> {
        let failed = |why: String| {
            Complaint::new("not_logged_in", "this user is not logged in to a cluster")
                .because(format!("{}: {why}", path.display()))
                .hint("`starling invite --operator` on a member, then `starling login TOKEN` here")
        };
        let bytes =
            runtime::input::read_file(path, FILE_BYTES_MAX).map_err(|e| failed(e.to_string()))?;
        serde_json::from_slice(&bytes).map_err(|e| failed(e.to_string()))
    }

    /// Keeps it, whole or not at all.
    pub(super) fn save(&self, path: &Path) -> Result<(), Complaint> {
        let failed = |why: std::io::Error| {
            Complaint::new("not_saved", format!("cannot store the key in {}", path.display()))
                .because(why)
        };
        let dir = path.parent().unwrap_or(Path::new("/"));
        fs::create_dir_all(dir).map_err(failed)?;
        fs::set_permissions(dir, fs::Permissions::from_mode(0o700)).map_err(failed)?;
        let fresh = path.with_extension(format!("{}.new", std::process::id()));
        let _left_over = fs::remove_file(&fresh);
        let mut options = fs::OpenOptions::new();
        let mut file =
            options.write(true).create_new(true).mode(0o600).open(&fresh).map_err(failed)?;
        let json = serde_json::to_vec_pretty(self).map_err(|e| failed(e.into()))?;
        file.write_all(&json).and_then(|()| file.sync_all()).map_err(failed)?;
        fs::rename(&fresh, path).map_err(failed)
    }
}
