//! Moves the owners of a tree into another container id range.
//!
//! Ranges start at multiples of [`IDS`], so an id's offset is known without knowing its old range,
//! and an interrupted shift can be repeated. Must never run on a tree that a task can change.

use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::Path;

use rustix::fs::{XattrFlags, lgetxattr, lsetxattr};

use crate::container::IDS;

const CAPABILITY: &str = "security.capability";

/// Gives every file the ids of the range that starts at `base`.
pub(super) fn shift_owners(root: &Path, base: u32) -> io::Result<()> {
    // The root is changed last, so it shows whether the tree is done.
    if root.symlink_metadata()?.uid() / IDS == base / IDS {
        return Ok(());
    }
    walk(root, |path, found| shift(path, found, base))
}

/// Visits everything below `root` on its file system, then `root`. Follows no links.
pub(super) fn walk(
    root: &Path,
    mut visit: impl FnMut(&Path, &Metadata) -> io::Result<()>,
) -> io::Result<()> {
    let top = root.symlink_metadata()?;
    let mut pending = vec![root.to_owned()];
    while let Some(dir) = pending.pop() {
        for entry in fs::read_dir(dir)? {
            let entry = entry?;
            let (path, found) = (entry.path(), entry.metadata()?);
            visit(&path, &found)?;
            if found.is_dir() && found.dev() == top.dev() {
                pending.push(path);
            }
        }
    }
    visit(root, &top)
}

/// Changes the owner and restores what `chown` clears: setuid bits and file capabilities.
fn shift(path: &Path, found: &Metadata, base: u32) -> io::Result<()> {
    let mut capability = [0_u8; 24];
    let has_capability = found.is_file() && lgetxattr(path, CAPABILITY, &mut capability).is_ok();
    lchown(path, Some(base + found.uid() % IDS), Some(base + found.gid() % IDS))?;
    if found.is_file() && found.mode() & 0o6000 != 0 {
        fs::set_permissions(path, found.permissions())?;
    }
    if has_capability {
        // `struct vfs_ns_cap_data`: revision 3 ends with the root of the user namespace.
        capability[3] = 3;
        capability[20..].copy_from_slice(&base.to_le_bytes());
        lsetxattr(path, CAPABILITY, &capability, XattrFlags::empty())?;
    }
    Ok(())
}
