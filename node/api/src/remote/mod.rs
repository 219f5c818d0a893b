//! What a client reads to reach and install other hosts.

mod address;
mod manifest;

pub use self::address::{BadSshAddress, SshAddress};
pub use self::manifest::{BadManifest, BuildId, FileKind, Manifest, ReleaseFile};

/// A local client whose socket has an abstract name with this prefix relays a remote user.
pub const RELAY_PREFIX: &str = "starling-relay-";
