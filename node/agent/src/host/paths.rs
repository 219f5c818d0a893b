//! The paths that every host has.

use std::path::Path;

/// Every host has its own, and no application keeps data there.
pub(crate) const PROVIDED: [&str; 14] = [
    "/boot",
    "/dev",
    "/etc/hosts",
    "/etc/localtime",
    "/etc/machine-id",
    "/etc/resolv.conf",
    "/etc/timezone",
    "/lib/modules",
    "/proc",
    "/run",
    "/sys",
    "/var/lib/docker",
    "/var/log",
    "/var/run",
];

pub(crate) fn is_provided(path: &str) -> bool {
    path == "/tmp" || PROVIDED.iter().any(|own| Path::new(path).starts_with(own))
}
