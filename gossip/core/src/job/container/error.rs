//! Why a container cannot be, by the field that is wrong.

use super::PARTS_MAX;
use crate::job::dns::BadNames;

/// Why a container cannot be.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadContainer {
    #[error("container.mounts: {0}")]
    Share(&'static str),
    /// A path that does not begin at a root.
    #[error("{field}: {path:?} is not an absolute path")]
    Path {
        /// Which field.
        field: &'static str,
        /// What it says.
        path: String,
    },
    /// A C string ends there.
    #[error("{field}: must not contain a NUL byte")]
    Nul {
        /// Which field.
        field: &'static str,
    },
    /// Nothing there.
    #[error("{field}: must not be empty")]
    Empty {
        /// Which field.
        field: &'static str,
    },
    /// More than can be set up.
    #[error("{field}: {count} entries given; at most {PARTS_MAX} are allowed")]
    Many {
        /// Which field.
        field: &'static str,
        /// How many there are.
        count: usize,
    },
    /// Zero leads nowhere.
    #[error("ports: {host}:{container} uses port 0; use 1 to 65535")]
    Port {
        /// The node's.
        host: u16,
        /// The container's.
        container: u16,
    },
    /// Ports of the node lead through the bridge only.
    #[error("ports: publishing a port requires the network `bridge`")]
    Unreachable,
    /// An invalid network, alias, ingress port or route.
    #[error("networking: {0}")]
    Networking(String),
    /// Names that lead nowhere.
    #[error(transparent)]
    Names(#[from] BadNames),
    /// Not what images are called.
    #[error("image: {name:?} is not a valid image name")]
    Image {
        /// The name.
        name: String,
    },
    /// Not a Linux platform.
    #[error("image: {platform:?} is not a supported platform; write it like linux/arm64")]
    Platform {
        /// As it was given.
        platform: String,
    },
    /// An option on the wrong kind of mount.
    #[error("mounts: {option} applies only to {kind} mounts")]
    MountOption {
        /// The option.
        option: &'static str,
        /// The kind of mount that accepts it.
        kind: &'static str,
    },
    /// A volume's name is a file name.
    #[error(
        "mounts: {name:?} is not a valid volume name; use 1 to 64 characters from A-Z a-z 0-9 . _ \
         - and no leading dot"
    )]
    Volume {
        /// The name.
        name: String,
    },
}

impl BadContainer {
    /// The field that the message begins with.
    pub(crate) fn field(&self) -> &'static str {
        match self {
            Self::Path { field, .. }
            | Self::Nul { field }
            | Self::Empty { field }
            | Self::Many { field, .. }
            | Self::Names(BadNames::Word { field, .. } | BadNames::Many { field, .. }) => field,
            Self::Names(BadNames::NoNode) => "names.hosts",
            Self::Image { .. } | Self::Platform { .. } => "image",
            Self::MountOption { .. } | Self::Volume { .. } => "mounts",
            Self::Networking(_) => "networking",
            Self::Port { .. } | Self::Unreachable => "ports",
            Self::Share(_) => "container.mounts",
        }
    }
}

pub(super) fn plain(field: &'static str, text: &str) -> Result<(), BadContainer> {
    if text.is_empty() {
        return Err(BadContainer::Empty { field });
    }
    if text.contains('\0') { Err(BadContainer::Nul { field }) } else { Ok(()) }
}

pub(super) fn absolute(field: &'static str, path: &str) -> Result<(), BadContainer> {
    plain(field, path)?;
    if path.starts_with('/') {
        return Ok(());
    }
    Err(BadContainer::Path { field, path: path.to_owned() })
}
