//! The paths that every host has, and what is at a path of this one.

use std::path::Path;
use std::{fs, io};

use serde::{Deserialize, Serialize};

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

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Location {
    /// Whether other machines may have the same files.
    pub(crate) is_shared: bool,
    pub(crate) has_data: bool,
}

impl Location {
    /// Blocks.
    pub(crate) fn of(path: &Path) -> io::Result<Self> {
        // NFS, CIFS, SMB2, Ceph, 9p and FUSE.
        const SHARED: [i128; 6] =
            [0x6969, 0xff53_4d42, 0xfe53_4d42, 0x00c3_6400, 0x0102_1997, 0x6573_5546];
        let nearest =
            path.ancestors().find(|above| above.exists()).ok_or(io::ErrorKind::NotFound)?;
        Ok(Self {
            is_shared: SHARED.contains(&rustix::fs::statfs(nearest)?.f_type.into()),
            has_data: path.is_file()
                || fs::read_dir(path).is_ok_and(|mut entries| entries.next().is_some()),
        })
    }
}
