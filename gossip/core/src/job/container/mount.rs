//! What else of its node a container sees: directories, volumes, memory, devices.

use std::path::Path;

use serde::{Deserialize, Serialize};

use super::error::{BadContainer, absolute};

/// Each node has its own, or none.
pub const TIME_ZONE_FILES: [&str; 2] = ["/etc/localtime", "/etc/timezone"];

/// What is at or below these belongs to the kernel or to a system service. No application keeps data there.
const SYSTEM_TREES: [&str; 14] = [
    "/dev/log",
    "/etc/hostname",
    "/etc/machine-id",
    "/etc/os-release",
    "/lib/modules",
    "/proc",
    "/run/avahi-daemon",
    "/run/containerd",
    "/run/dbus",
    "/run/log",
    "/run/systemd",
    "/run/udev",
    "/sys",
    "/usr/lib/modules",
];

/// The same, for a container that only reads there.
const READ_ONLY_SYSTEM_TREES: [&str; 15] = [
    "/boot",
    "/dev/disk",
    "/etc/ca-certificates",
    "/etc/group",
    "/etc/hosts",
    "/etc/passwd",
    "/etc/pki/ca-trust",
    "/etc/pki/tls/certs",
    "/etc/resolv.conf",
    "/etc/ssl/certs",
    "/usr/share/ca-certificates",
    "/usr/src",
    "/var/lib/dbus",
    "/var/lib/docker",
    "/var/log/journal",
];

/// One node's device of these names is as good as another's.
const GENERIC_DEVICES: [&str; 14] = [
    "/dev/dri",
    "/dev/full",
    "/dev/fuse",
    "/dev/kmsg",
    "/dev/kvm",
    "/dev/net",
    "/dev/null",
    "/dev/ppp",
    "/dev/random",
    "/dev/uinput",
    "/dev/urandom",
    "/dev/vhost-net",
    "/dev/vhost-vsock",
    "/dev/zero",
];

fn is_below(path: &str, trees: &[&str]) -> bool {
    normalize_path(path) == path && trees.iter().any(|tree| Path::new(path).starts_with(tree))
}

/// Something else a container sees.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MountSpec {
    /// A file or directory of the node.
    Bind {
        /// On the node.
        source: String,
        /// In the container.
        target: String,
        /// Whether it may not be changed.
        #[serde(default)]
        read_only: bool,
        /// Further options.
        #[serde(default, skip_serializing_if = "MountOptions::is_default")]
        options: MountOptions,
    },
    /// A directory that the node keeps under this name, for whichever task names it.
    Volume {
        /// Its name. Empty for an anonymous volume, which belongs to one replica.
        name: String,
        /// In the container.
        target: String,
        /// Whether it may not be changed.
        #[serde(default)]
        read_only: bool,
        /// Further options.
        #[serde(default, skip_serializing_if = "MountOptions::is_default")]
        options: MountOptions,
    },
    /// A directory of a file server, which any node can mount.
    Share {
        share: super::Share,
        target: String,
        read_only: bool,
        #[serde(default, skip_serializing_if = "MountOptions::is_default")]
        options: MountOptions,
    },
    /// Memory as files.
    Tmpfs {
        /// In the container.
        target: String,
        /// Most that fits; half of the node's memory where none is given.
        #[serde(default)]
        bytes: Option<u64>,
        /// Permissions of its root; 1777 (octal) where none are given.
        #[serde(default)]
        mode: Option<u32>,
        /// Further options.
        #[serde(default, skip_serializing_if = "MountOptions::is_default")]
        options: MountOptions,
    },
}

/// Mount options. One that does not apply to its kind of mount is refused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct MountOptions {
    /// Bind: fail if the source is missing, instead of creating a directory.
    pub must_exist: bool,
    /// Bind: show what the node mounts below the source later.
    pub propagate: bool,
    /// Volume: do not copy the image's files into it when it is empty.
    pub no_copy: bool,
    /// Forbid running programs from it.
    pub no_exec: bool,
    /// Tmpfs: the owner of its root directory.
    pub uid: u32,
    /// Tmpfs: the group of its root directory.
    pub gid: u32,
}

impl MountOptions {
    /// Whether no option is set.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// The absolute path without `.`, `..` and extra slashes. Links are not resolved.
pub fn normalize_path(path: &str) -> String {
    let mut parts = Vec::new();
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." => _ = parts.pop(),
            name => parts.push(name),
        }
    }
    format!("/{}", parts.join("/"))
}

/// A device of the node that a container may use.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct DeviceSpec {
    /// On the node.
    pub source: String,
    /// In the container; the same where none is given.
    #[serde(default)]
    pub target: Option<String>,
    /// Whether it may not be written.
    #[serde(default)]
    pub read_only: bool,
}

impl DeviceSpec {
    /// Whether the device of that name on another node would do.
    pub fn is_generic(&self) -> bool {
        is_below(&self.source, &GENERIC_DEVICES)
    }
}

impl MountSpec {
    /// Where it is in the container: of two at one place the first would never be seen.
    pub fn target(&self) -> &str {
        match self {
            Self::Bind { target, .. }
            | Self::Volume { target, .. }
            | Self::Share { target, .. }
            | Self::Tmpfs { target, .. } => target,
        }
    }

    /// Whether what is written there is still there for the next container on its node.
    pub fn is_kept(&self) -> bool {
        matches!(self, Self::Bind { read_only: false, .. } | Self::Volume { read_only: false, .. })
    }

    /// Its options.
    pub fn options(&self) -> MountOptions {
        match self {
            Self::Bind { options, .. }
            | Self::Volume { options, .. }
            | Self::Share { options, .. }
            | Self::Tmpfs { options, .. } => *options,
        }
    }

    /// Whether it binds a path that ties the container to no node.
    pub fn is_on_every_node(&self) -> bool {
        let Self::Bind { source, read_only, .. } = self else { return false };
        let is_time_zone =
            TIME_ZONE_FILES.contains(&source.as_str()) || source.starts_with("/usr/share/zoneinfo");
        source == "/dev/null" || (*read_only && is_time_zone)
    }

    /// Whether it binds a part of the operating system, for which that of another node would do.
    pub fn is_system_path(&self) -> bool {
        let Self::Bind { source, read_only, .. } = self else { return false };
        let in_run = source.strip_prefix("/var").filter(|rest| Path::new(rest).starts_with("/run"));
        let path = in_run.unwrap_or(source);
        let is_readable =
            ["/", "/var/log"].contains(&path) || is_below(path, &READ_ONLY_SYSTEM_TREES);
        path == "/run"
            || is_below(path, &SYSTEM_TREES)
            || is_below(path, &GENERIC_DEVICES)
            || (*read_only && is_readable)
    }

    /// Whether it is a volume without a name.
    pub fn is_anonymous(&self) -> bool {
        matches!(self, Self::Volume { name, .. } if name.is_empty())
    }

    fn check_options(&self) -> Result<(), BadContainer> {
        let MountOptions { must_exist, propagate, no_copy, uid, gid, no_exec: _ } = self.options();
        let (option, kind) = match self {
            Self::Volume { .. } | Self::Tmpfs { .. } if propagate => ("propagation", "bind"),
            Self::Volume { .. } | Self::Tmpfs { .. } if must_exist => ("must_exist", "bind"),
            Self::Bind { .. } | Self::Tmpfs { .. } if no_copy => ("nocopy", "volume"),
            Self::Bind { .. } | Self::Volume { .. } if (uid, gid) != (0, 0) => {
                ("an owner", "tmpfs")
            }
            _ => return Ok(()),
        };
        Err(BadContainer::MountOption { option, kind })
    }

    pub(crate) fn check(&self) -> Result<(), BadContainer> {
        self.check_options()?;
        match self {
            Self::Bind { source, target, .. } => {
                absolute("mounts", source).and_then(|()| absolute("mounts", target))
            }
            Self::Volume { name, target, .. } => {
                let sound = name.len() <= 64
                    && !name.starts_with('.')
                    && name.bytes().all(|b| b.is_ascii_alphanumeric() || b"._-".contains(&b));
                if !sound {
                    return Err(BadContainer::Volume { name: name.clone() });
                }
                absolute("mounts", target)
            }
            Self::Share { share, target, .. } => {
                share.server().map_err(BadContainer::Share).and_then(|_| absolute("mounts", target))
            }
            Self::Tmpfs { target, .. } => absolute("mounts", target),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn system_paths_hold_no_data_and_no_physical_device() {
        let is_system = |source: &str, read_only| {
            let (source, target) = (source.to_owned(), "/mnt".to_owned());
            MountSpec::Bind { source, target, read_only, options: MountOptions::default() }
                .is_system_path()
        };
        for path in [
            "/lib/modules",
            "/var/run",
            "/var/run/dbus/system_bus_socket",
            "/sys/fs",
            "/dev/net/tun",
        ] {
            assert!(is_system(path, false), "{path}");
        }
        for path in ["/", "/var/log", "/var/lib/docker/containers", "/etc/passwd"] {
            assert!(is_system(path, true) && !is_system(path, false), "{path}");
        }
        for path in
            ["/dev", "/dev/ttyUSB0", "/run/media/disk", "/sysroot", "/var/log/nginx", "/sys/../srv"]
        {
            assert!(!is_system(path, true), "{path}");
        }
    }
}
