//! Walks a volume in name order, while a task may be changing it.
//!
//! Every access is relative to an open directory and follows no link, so the task cannot lead the
//! walk out of its volume. Memory grows with the largest directory and the number of hard links.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

use rustix::fs::{AtFlags, Dir, FileType, Mode, OFlags, Stat};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

/// The deepest directory. Each level holds a file descriptor.
pub(super) const DEPTH_MAX: usize = 255;

/// The kernel's limit for an extended attribute, and for the list of their names.
const XATTR_BYTES_MAX: usize = 64 << 10;

pub(crate) type Name = Vec<u8>;

/// Everything about an entry except a file's content.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Metadata {
    /// With the type bits.
    pub(crate) mode: u32,
    pub(crate) uid: u32,
    pub(crate) gid: u32,
    /// Zero unless it is a regular file.
    pub(super) size: u64,
    pub(super) modified: (i64, u32),
    pub(crate) device: u64,
    /// The target of a symbolic link.
    pub(super) target: Vec<u8>,
    pub(crate) xattrs: BTreeMap<Name, Vec<u8>>,
}

/// What the walk found, in depth-first order. The root is entered with an empty name.
pub(crate) enum Entry {
    Enter(Name, Metadata),
    Leave(Metadata),
    File(Name, Metadata, File, Stat),
    /// Another name of the file at this path.
    HardLink(Name, Vec<Name>),
    /// A symbolic link, pipe, socket or device.
    Special(Name, Metadata),
}

impl Metadata {
    pub(super) fn of(dir: BorrowedFd<'_>, name: &[u8], stat: &Stat) -> io::Result<Self> {
        let kind = FileType::from_raw_mode(stat.st_mode);
        let target = match kind {
            FileType::Symlink => rustix::fs::readlinkat(dir, name, Vec::new())?.into_bytes(),
            _ => Vec::new(),
        };
        Ok(Self { target, xattrs: xattrs(dir, name)?, ..Self::of_stat(stat) })
    }

    fn of_stat(stat: &Stat) -> Self {
        let kind = FileType::from_raw_mode(stat.st_mode);
        Self {
            mode: stat.st_mode,
            uid: stat.st_uid,
            gid: stat.st_gid,
            size: if kind.is_file() { stat.st_size.try_into().unwrap_or(0) } else { 0 },
            modified: (stat.st_mtime, stat.st_mtime_nsec.try_into().unwrap_or(0)),
            device: if kind.is_block_device() || kind.is_char_device() { stat.st_rdev } else { 0 },
            target: Vec::new(),
            xattrs: BTreeMap::new(),
        }
    }

    pub(crate) fn kind(&self) -> FileType {
        FileType::from_raw_mode(self.mode)
    }
}

/// A path for the system calls that take no directory handle.
pub(super) fn path_in(dir: BorrowedFd<'_>, name: &[u8]) -> PathBuf {
    PathBuf::from(format!("/proc/self/fd/{}", dir.as_raw_fd())).join(OsStr::from_bytes(name))
}

/// The extended attributes, except SELinux labels and volume labels, which each host assigns itself.
pub(super) fn xattrs(dir: BorrowedFd<'_>, name: &[u8]) -> io::Result<BTreeMap<Name, Vec<u8>>> {
    let path = path_in(dir, name);
    let mut all = BTreeMap::new();
    match rustix::fs::llistxattr_query(&path) {
        Ok(0) | Err(Errno::NOTSUP) => return Ok(all),
        result => result?,
    };
    let (mut list, mut value) = (vec![0_u8; XATTR_BYTES_MAX], vec![0_u8; XATTR_BYTES_MAX]);
    let length = rustix::fs::llistxattr(&path, &mut list[..])?;
    let keys = list[..length].split(|byte| *byte == 0);
    let skipped = [&b""[..], b"security.selinux", super::store::LABEL.as_bytes()];
    for key in keys.filter(|key| !skipped.contains(key)) {
        match rustix::fs::lgetxattr(&path, key, &mut value[..]) {
            Err(Errno::NODATA) => {}
            length => _ = all.insert(key.to_vec(), value[..length?].to_vec()),
        }
    }
    Ok(all)
}

pub(super) fn open_directory(dir: BorrowedFd<'_>, name: &[u8]) -> io::Result<OwnedFd> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    Ok(rustix::fs::openat(dir, name, flags, Mode::empty())?)
}

/// The sorted names in a directory.
pub(super) fn names(dir: BorrowedFd<'_>) -> io::Result<Vec<Name>> {
    let mut all = Vec::new();
    for entry in Dir::new(open_directory(dir, b".")?)? {
        let name = entry?.file_name().to_bytes().to_vec();
        if name != b"." && name != b".." {
            all.push(name);
        }
    }
    all.sort_unstable();
    Ok(all)
}

/// Calls `visit` for each entry. Entries that vanish or change their type meanwhile are skipped.
pub(crate) fn walk(
    root: BorrowedFd<'_>,
    visit: &mut dyn FnMut(Entry) -> io::Result<()>,
) -> io::Result<()> {
    walk_with_paths(root, &|_, _| false, &mut |_, entry| visit(entry))
}

type Visit<'a> = &'a mut dyn FnMut(&[Name], Entry) -> io::Result<()>;

/// The same with each entry's path. A file that `is_known` is not opened, and is visited as a special one
/// without extended attributes.
pub(super) fn walk_with_paths(
    root: BorrowedFd<'_>,
    is_known: &dyn Fn(&[Name], &Stat) -> bool,
    visit: Visit<'_>,
) -> io::Result<()> {
    let metadata = Metadata::of(root, b".", &rustix::fs::fstat(root)?)?;
    Walk { visit, is_known, path: Vec::new(), links: BTreeMap::new() }.directory(
        root,
        Name::new(),
        metadata,
    )
}

struct Walk<'a> {
    visit: Visit<'a>,
    is_known: &'a dyn Fn(&[Name], &Stat) -> bool,
    path: Vec<Name>,
    /// The first path of each file that has several, by device and inode.
    links: BTreeMap<(u64, u64), Vec<Name>>,
}

impl Walk<'_> {
    fn directory(&mut self, dir: BorrowedFd<'_>, name: Name, metadata: Metadata) -> io::Result<()> {
        if self.path.len() >= DEPTH_MAX {
            return Err(io::Error::other(format!("directories nest deeper than {DEPTH_MAX}")));
        }
        (self.visit)(&self.path, Entry::Enter(name, metadata.clone()))?;
        let children = names(dir).or_else(|it| if is_race(&it) { Ok(Vec::new()) } else { Err(it) });
        for name in children? {
            self.path.push(name.clone());
            match open(dir, &name, |stat| (self.is_known)(&self.path, stat)) {
                Ok((stat, metadata, fd)) => self.entry(name, stat, metadata, fd)?,
                Err(error) if is_race(&error) => {}
                Err(error) => {
                    let path = String::from_utf8_lossy(&self.path.join(&b'/')).into_owned();
                    return Err(io::Error::new(
                        error.kind(),
                        format!("cannot read {path}: {error}"),
                    ));
                }
            }
            self.path.pop();
        }
        (self.visit)(&self.path, Entry::Leave(metadata))
    }

    fn entry(
        &mut self,
        name: Name,
        stat: Stat,
        metadata: Metadata,
        fd: Option<OwnedFd>,
    ) -> io::Result<()> {
        let Some(fd) = fd else { return (self.visit)(&self.path, Entry::Special(name, metadata)) };
        if metadata.kind().is_dir() {
            return self.directory(fd.as_fd(), name, metadata);
        }
        if stat.st_nlink > 1 {
            let first = self.links.entry((stat.st_dev, stat.st_ino));
            let first = first.or_insert_with(|| self.path.clone());
            if *first != self.path {
                return (self.visit)(&self.path, Entry::HardLink(name, first.clone()));
            }
        }
        (self.visit)(&self.path, Entry::File(name, metadata, fd.into(), stat))
    }
}

fn is_race(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::NOENT | Errno::LOOP | Errno::NOTDIR))
}

/// Opens directories and regular files only.
fn open(
    dir: BorrowedFd<'_>,
    name: &[u8],
    is_known: impl Fn(&Stat) -> bool,
) -> io::Result<(Stat, Metadata, Option<OwnedFd>)> {
    let stat = rustix::fs::statat(dir, name, AtFlags::SYMLINK_NOFOLLOW)?;
    let kind = FileType::from_raw_mode(stat.st_mode);
    if kind.is_file() && is_known(&stat) {
        return Ok((stat, Metadata::of_stat(&stat), None));
    }
    if !kind.is_dir() && !kind.is_file() {
        return Ok((stat, Metadata::of(dir, name, &stat)?, None));
    }
    let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
    let fd = rustix::fs::openat(dir, name, flags, Mode::empty())?;
    let stat = rustix::fs::fstat(&fd)?;
    if FileType::from_raw_mode(stat.st_mode) != kind {
        return Err(Errno::NOENT.into());
    }
    Ok((stat, Metadata::of(dir, name, &stat)?, Some(fd)))
}

/// The bytes that a volume's files occupy on disk.
pub fn disk_usage(root: BorrowedFd<'_>) -> io::Result<u64> {
    let mut bytes = 0_u64;
    walk(root, &mut |entry| {
        if let Entry::File(.., stat) = entry {
            bytes += u64::try_from(stat.st_blocks).unwrap_or(0) * 512;
        }
        Ok(())
    })?;
    Ok(bytes)
}
