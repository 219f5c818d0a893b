//! The upper and work directories of a container's overlay.

use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use rustix::fs::{AtFlags, Gid, OFlags, Uid};
use rustix::io::Errno;

use super::outside::{below, make_directory};
use super::report::Failure;
use crate::launch::User;
use crate::unpack::remove_tree;

/// Where changes to the root go, below the task's directory.
pub(crate) const CHANGES: &str = "root";
/// What overlayfs wants in `root/`.
const PARTS: [(&str, u32); 2] = [("upper", 0o755), ("work", 0o700)];

/// What the kernel leaves below `root/` of a volatile mount, the innermost first.
const LEFT: [(&str, AtFlags); 4] = [
    ("work/work/incompat/volatile/dirty", AtFlags::empty()),
    ("work/work/incompat/volatile", AtFlags::REMOVEDIR),
    ("work/work/incompat", AtFlags::REMOVEDIR),
    ("work/work", AtFlags::REMOVEDIR),
];

/// Makes `root/` of a task's directory, with what overlayfs wants in it: ahead of the
/// launch, since new directories are what takes longest on a disk.
pub(crate) fn make_changes(dir: BorrowedFd<'_>) -> Result<OwnedFd, Errno> {
    make_directory(dir, CHANGES, 0o711)?;
    let root = below(dir, CHANGES, OFlags::RDONLY | OFlags::DIRECTORY)?;
    PARTS
        .iter()
        .try_for_each(|(name, mode)| make_directory(root.as_fd(), name, *mode).map(drop))?;
    Ok(root)
}

/// Removes what that made and nobody used.
pub(crate) fn unmake_changes(dir: BorrowedFd<'_>) {
    let Ok(root) = below(dir, CHANGES, OFlags::RDONLY | OFlags::DIRECTORY) else { return };
    for (name, _) in PARTS {
        let _ = rustix::fs::unlinkat(&root, name, AtFlags::REMOVEDIR);
    }
    let _ = rustix::fs::unlinkat(dir, CHANGES, AtFlags::REMOVEDIR);
}

/// Makes the `root/` of a task that is removed fit for another; false if it has changes.
///
/// What took the changes goes even when empty: a container may have handed a way into
/// it to another that lives.
pub(crate) fn forget_changes(dir: BorrowedFd<'_>) -> std::io::Result<bool> {
    let root = below(dir, CHANGES, OFlags::RDONLY | OFlags::DIRECTORY)?;
    let [(upper, _), (work, _)] = PARTS;
    match rustix::fs::unlinkat(&root, upper, AtFlags::REMOVEDIR) {
        Ok(()) | Err(Errno::NOENT) => {}
        Err(_) => return Ok(false),
    }
    // The kernel makes its own below, and refuses what a volatile mount left: most often that
    // is all there is.
    if LEFT.iter().all(|(path, flags)| rustix::fs::unlinkat(&root, *path, *flags).is_ok()) {
        return Ok(true);
    }
    match below(root.as_fd(), work, OFlags::RDONLY | OFlags::DIRECTORY) {
        Ok(work) => remove_tree(work.as_fd(), b"work")?,
        Err(Errno::NOENT) => {}
        Err(error) => return Err(error.into()),
    }
    Ok(true)
}

/// Makes `root/` the task's that begins.
pub(super) fn prepare_changes(dir: BorrowedFd<'_>, owner: User) -> Result<(), Failure> {
    let (uid, gid) = (Uid::from_raw(owner.uid), Gid::from_raw(owner.gid));
    let give = |root: &OwnedFd| {
        PARTS.iter().try_for_each(|(name, _)| {
            let flags = AtFlags::SYMLINK_NOFOLLOW;
            rustix::fs::chownat(root, *name, Some(uid), Some(gid), flags)
        })
    };
    // Most often it was made ahead.
    let made = below(dir, CHANGES, OFlags::RDONLY | OFlags::DIRECTORY);
    let root = match made.and_then(|root| give(&root).map(|()| root)) {
        Err(Errno::NOENT) => {
            let root = make_changes(dir)?;
            give(&root)?;
            root
        }
        root => root?,
    };
    // A volatile mount leaves its mark, and the next one would refuse it.
    if rustix::fs::unlinkat(&root, "work/work/incompat/volatile/dirty", AtFlags::empty()).is_ok() {
        let _ = rustix::fs::unlinkat(&root, "work/work/incompat/volatile", AtFlags::REMOVEDIR);
    }
    Ok(())
}
