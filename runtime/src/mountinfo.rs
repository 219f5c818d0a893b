//! The mount table, with the escapes in its paths decoded. procfs-core leaves them in place.

use std::{fs, io};

pub use procfs_core::process::{MountInfo, MountOptFields};

/// The mounts of this process, in the order of mounting. Bytes that are not UTF-8 are replaced.
pub fn read() -> io::Result<Vec<MountInfo>> {
    let bytes = fs::read("/proc/self/mountinfo")?;
    let invalid = || io::Error::new(io::ErrorKind::InvalidData, "unreadable /proc/self/mountinfo");
    let text = String::from_utf8_lossy(&bytes);
    text.lines().map(|line| parse_line(line).ok_or_else(invalid)).collect()
}

/// One line of a mount table.
pub fn parse_line(line: &str) -> Option<MountInfo> {
    let mut mount = MountInfo::from_line(line).ok()?;
    mount.root = unescape(&mount.root);
    mount.mount_point = unescape(mount.mount_point.to_str()?).into();
    Some(mount)
}

/// The backslash comes last, so that its result is not decoded again.
fn unescape(path: &str) -> String {
    path.replace(r"\040", " ").replace(r"\011", "\t").replace(r"\012", "\n").replace(r"\134", r"\")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escapes_are_decoded_once() {
        let line = r"30 1 8:1 /a\040b /c\011\012\134040 rw - ext4 /dev/sda1 rw";
        let mount = parse_line(line).expect("a mount");
        assert_eq!(mount.root, "/a b");
        assert_eq!(mount.mount_point.to_str(), Some("/c\t\n\\040"));
        assert!(!read().expect("this host's mounts").is_empty());
    }
}
