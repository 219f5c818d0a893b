//! What a privileged container gets of the host: every device and a writable `/sys`.
//!
//! Runs with the host's ids, before the host's root is left. The nodes are copies, so the
//! container can never change the owner or mode of the host's own.

use std::io;
use std::os::fd::BorrowedFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, FileType, Gid, Mode, Uid, chownat, mkdirat, mknodat};
use rustix::io::Errno;
use rustix::mount::MountAttrFlags;

use crate::sys::mount::{Reach, change_attributes};

pub(super) fn expose(dev: BorrowedFd<'_>, sys: BorrowedFd<'_>) -> io::Result<()> {
    change_attributes(sys, (0, MountAttrFlags::MOUNT_ATTR_RDONLY.bits().into()), Reach::All)?;
    change_attributes(dev, (0, MountAttrFlags::MOUNT_ATTR_NODEV.bits().into()), Reach::This)?;
    let host = Path::new("/dev");
    let file_system = host.metadata()?.dev();
    let mut pending = vec![PathBuf::new()];
    while let Some(dir) = pending.pop() {
        // Devices come and go meanwhile.
        for entry in host.join(&dir).read_dir().into_iter().flatten().flatten() {
            let Ok(found) = entry.metadata() else { continue };
            let (path, mode) = (dir.join(entry.file_name()), Mode::from_raw_mode(found.mode()));
            let made = match FileType::from_raw_mode(found.mode()) {
                // The console is the container's own terminal.
                _ if path == Path::new("console") => continue,
                FileType::Directory if found.dev() == file_system => {
                    mkdirat(dev, &path, mode).map(|()| pending.push(path.clone()))
                }
                kind @ (FileType::CharacterDevice | FileType::BlockDevice) => {
                    mknodat(dev, &path, kind, mode, found.rdev())
                }
                _ => continue,
            };
            if made != Err(Errno::EXIST) {
                made?;
                let (uid, gid) = (Uid::from_raw(found.uid()), Gid::from_raw(found.gid()));
                chownat(dev, &path, Some(uid), Some(gid), AtFlags::SYMLINK_NOFOLLOW)?;
            }
        }
    }
    Ok(())
}
