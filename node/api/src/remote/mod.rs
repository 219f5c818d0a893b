//! What a client reads to reach and install other hosts.

mod address;
mod manifest;

pub use self::address::{BadSshAddress, SshAddress};
pub use self::manifest::{BadManifest, FileKind, Manifest, ReleaseFile, is_older, parse_key};
pub use gossip_core::upgrade::BuildId;

/// A local client whose socket has an abstract name with this prefix relays a remote user.
pub const RELAY_PREFIX: &str = "starling-relay-";
