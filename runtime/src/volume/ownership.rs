//! Changes the owners of a tree, and creates directories in it, while containers may change it.
//!
//! Invariant: no link is followed, so nothing outside the tree changes.

use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};

use rustix::fs::{AtFlags, Dir, FileType, Gid, Mode, OFlags, Stat, Uid, chownat, fstat, openat};
use rustix::io::Errno;

const HANDLE: OFlags = OFlags::PATH.union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);

/// Each level holds two descriptors.
const DEPTH_MAX: usize = 256;

/// What a group needs of a directory, with the set-group-id bit.
const SHARED_DIRECTORY: u32 = 0o2770;

fn kind(stat: &Stat) -> FileType {
    FileType::from_raw_mode(stat.st_mode)
}

/// Visits a directory after its content.
fn walk(
    top: &OwnedFd,
    depth: usize,
    visit: &impl Fn(&OwnedFd, &Stat) -> io::Result<()>,
) -> io::Result<()> {
    let stat = fstat(top)?;
    if kind(&stat) == FileType::Directory {
        if depth > DEPTH_MAX {
            return Err(io::Error::other(format!("it is over {DEPTH_MAX} directories deep")));
        }
        for entry in Dir::new(openat(top, c".", OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty())?)?
        {
            let entry = entry?;
            if !matches!(entry.file_name().to_bytes(), b"." | b"..") {
                match openat(top, entry.file_name(), HANDLE, Mode::empty()) {
                    Err(Errno::NOENT) => {}
                    child => walk(&child?, depth + 1, visit)?,
                }
            }
        }
    }
    visit(top, &stat)
}

/// `fchmod` refuses a path descriptor.
pub(super) fn set_mode(file: &OwnedFd, mode: u32) -> io::Result<()> {
    Ok(rustix::fs::chmod(
        format!("/proc/self/fd/{}", file.as_raw_fd()),
        Mode::from_raw_mode(mode & 0o7777),
    )?)
}

pub fn give(top: &OwnedFd, uid: Uid, gid: Gid) -> io::Result<()> {
    walk(top, 0, &|file, _| Ok(chownat(file, "", Some(uid), Some(gid), AtFlags::EMPTY_PATH)?))
}

/// Whether [`share`] has finished on this tree.
pub fn is_shared(top: &OwnedFd, gid: Gid) -> io::Result<bool> {
    let stat = fstat(top)?;
    Ok(stat.st_gid == gid.as_raw() && stat.st_mode & SHARED_DIRECTORY == SHARED_DIRECTORY)
}

/// Lets a group read and write everything, and own new files.
pub fn share(top: &OwnedFd, gid: Gid) -> io::Result<()> {
    walk(top, 0, &|file, stat| {
        chownat(file, "", None, Some(gid), AtFlags::EMPTY_PATH)?;
        match kind(stat) {
            FileType::Directory => set_mode(file, stat.st_mode | SHARED_DIRECTORY),
            FileType::RegularFile => set_mode(file, (stat.st_mode | 0o660) & !0o2000),
            _ => Ok(()),
        }
    })
}

/// Creates the missing parts of a relative path as directories with the mode of `top`.
pub fn create_below(top: &OwnedFd, path: &str) -> io::Result<()> {
    let (mode, mut parent) = (fstat(top)?.st_mode, top.try_clone()?);
    for name in path.split('/').filter(|name| !["", "."].contains(name)) {
        let created = rustix::fs::mkdirat(&parent, name, Mode::RWXU);
        parent = openat(&parent, name, HANDLE, Mode::empty())
            .map_err(|error| created.err().unwrap_or(error))?;
        if name == ".." || kind(&fstat(&parent)?) == FileType::Symlink {
            return Err(io::Error::other(format!("{name:?} may lead out of the volume")));
        }
        if created.is_ok() {
            set_mode(&parent, mode)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{MetadataExt as _, symlink};

    use super::*;

    #[test]
    fn links_lead_nowhere() {
        let [volume, outside] = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
        let mode = |path: &std::path::Path| path.metadata().expect("it exists").mode();
        let (top, before) =
            (fs::File::open(&volume).expect("it opens").into(), mode(outside.path()));
        symlink(&outside, volume.path().join("link")).expect("a link");
        create_below(&top, "a/b").expect("a plain path");
        assert!(["link", "link/a", "../a"].iter().all(|path| create_below(&top, path).is_err()));
        share(&top, rustix::process::getegid()).expect("the own group");
        assert_eq!(mode(&volume.path().join("a/b")) & SHARED_DIRECTORY, SHARED_DIRECTORY);
        assert_eq!(
            (mode(outside.path()), fs::read_dir(&outside).expect("readable").count()),
            (before, 0)
        );
    }
}
