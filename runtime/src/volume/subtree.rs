//! Copies a file or a directory out of a tree, and puts one into a tree. Everything blocks.
//!
//! Invariant: no link is followed, so a task that writes the tree cannot redirect an access.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;

use rustix::fs::{FileType, Mode, OFlags, RenameFlags, ResolveFlags, fstat};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use super::tree::{self, Entry, Metadata};
use super::{Archiver, ownership};

/// The name of a single file in its archive.
const FILE_NAME: &str = "content";
/// The least that a file takes: a block and an inode.
pub const ENTRY_BYTES: u64 = 4096 + 256;

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Size {
    /// The space that a copy needs.
    pub bytes: u64,
    pub entries: usize,
    pub is_file: bool,
}

/// The empty path is the root.
pub(crate) fn open_at(root: BorrowedFd<'_>, path: &str, flags: OFlags) -> Result<OwnedFd, Errno> {
    let (path, inside) = (
        if path.is_empty() { "." } else { path },
        ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS,
    );
    rustix::fs::openat2(root, path, flags | OFlags::CLOEXEC, Mode::empty(), inside)
}

pub(super) fn kind(entry: impl AsFd) -> io::Result<FileType> {
    Ok(FileType::from_raw_mode(fstat(entry)?.st_mode))
}

/// Opens a path handle, once its type is known. Opening a device could have effects.
pub(super) fn reopen(handle: &OwnedFd, flags: OFlags) -> io::Result<File> {
    let path = format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(handle));
    Ok(rustix::fs::open(path, flags | OFlags::CLOEXEC, Mode::empty())?.into())
}

/// `None` if it is missing.
pub fn open(root: BorrowedFd<'_>, path: &str) -> io::Result<Option<File>> {
    let handle = match open_at(root, path, OFlags::PATH) {
        Err(Errno::NOENT) => return Ok(None),
        handle => handle?,
    };
    match kind(&handle)? {
        FileType::Directory | FileType::RegularFile => reopen(&handle, OFlags::RDONLY).map(Some),
        _ => Err(io::Error::other(format!("{path} is neither a file nor a directory"))),
    }
}

pub(super) fn split(path: &str) -> (&str, &str) {
    path.rsplit_once('/').unwrap_or(("", path))
}

/// Creates the directories above a path. Returns the last of them, and the path's name.
pub(super) fn parent<'a>(root: BorrowedFd<'_>, path: &'a str) -> io::Result<(OwnedFd, &'a str)> {
    let (above, name) = split(path);
    ownership::create_below(&root.try_clone_to_owned()?, above)?;
    Ok((open_at(root, above, OFlags::DIRECTORY)?, name))
}

/// A file's length without its holes.
fn stored_bytes(stat: &rustix::fs::Stat) -> u64 {
    stat.st_size.min(stat.st_blocks.saturating_mul(512)).cast_unsigned()
}

pub fn measure(root: BorrowedFd<'_>, path: &str) -> io::Result<Option<Size>> {
    let Some(top) = open(root, path)? else { return Ok(None) };
    if kind(&top)?.is_file() {
        return Ok(Some(Size { bytes: stored_bytes(&fstat(&top)?), entries: 1, is_file: true }));
    }
    let mut size = Size::default();
    tree::walk(top.as_fd(), &mut |entry| {
        let bytes = match entry {
            Entry::File(.., stat) => stored_bytes(&stat),
            Entry::Enter(..) | Entry::Special(..) => 0,
            Entry::Leave(_) | Entry::HardLink(..) => return Ok(()),
        };
        (size.bytes, size.entries) =
            (size.bytes.saturating_add(bytes.max(ENTRY_BYTES)), size.entries + 1);
        Ok(())
    })?;
    Ok(Some(size))
}

/// Writes a tar archive.
pub fn export(root: BorrowedFd<'_>, path: &str, output: impl Write) -> io::Result<()> {
    let top = open(root, path)?.ok_or(io::ErrorKind::NotFound)?;
    if kind(&top)?.is_dir() {
        return super::export(top.as_fd(), output);
    }
    let ((above, name), stat, mut archive) =
        (parent(root, path)?, fstat(&top)?, Archiver::new(output));
    let metadata = Metadata::of(above.as_fd(), name.as_bytes(), &stat)?;
    archive.add(Entry::File(FILE_NAME.into(), metadata, top, stat))?;
    archive.finish()
}

pub fn remove(root: BorrowedFd<'_>, path: &str) -> io::Result<()> {
    let (above, name) = split(path);
    let removed =
        open_at(root, above, OFlags::DIRECTORY).map_err(io::Error::from).and_then(|above| {
            let path = tree::path_in(above.as_fd(), name.as_bytes());
            if path.symlink_metadata()?.is_dir() {
                fs::remove_dir_all(path)
            } else {
                fs::remove_file(path)
            }
        });
    removed
        .or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

/// Replaces nothing. A missing source is no error.
pub(super) fn rename(root: BorrowedFd<'_>, from: &str, to: &str) -> io::Result<()> {
    if open_at(root, from, OFlags::PATH | OFlags::NOFOLLOW)
        .is_err_and(|error| error == Errno::NOENT)
    {
        return Ok(());
    }
    let ((source, old), (target, new)) = (parent(root, from)?, parent(root, to)?);
    Ok(rustix::fs::renameat_with(source, old, target, new, RenameFlags::NOREPLACE)?)
}

/// Replaces the root's content, which is only this directory and those above it, by that of the directory.
pub fn hoist(root: BorrowedFd<'_>, path: &str) -> io::Result<()> {
    let (inner, outer) = (open_at(root, path, OFlags::DIRECTORY)?, path.split('/').next());
    let metadata = super::RootMetadata::of(inner.as_fd())?;
    // The directory may have an entry with the name of the outermost.
    rename(root, outer.unwrap_or(path), Staging::NAME)?;
    for name in tree::names(inner.as_fd())? {
        rustix::fs::renameat_with(&inner, &name[..], root, &name[..], RenameFlags::NOREPLACE)?;
    }
    remove(root, Staging::NAME)?;
    metadata.apply(root)
}

/// New content that waits in the tree's root. Dropping it deletes it. A tree has one at a time.
#[derive(Debug)]
pub struct Staging {
    root: OwnedFd,
    content: String,
}

impl Staging {
    /// The names of its own directories start with this.
    pub const RESERVED: &str = ".starling";
    pub(super) const NAME: &str = ".starling-staging";

    pub fn new(root: BorrowedFd<'_>) -> io::Result<Self> {
        remove(root, Self::NAME)?;
        rustix::fs::mkdirat(root, Self::NAME, Mode::RWXU)?;
        Ok(Self { root: root.try_clone_to_owned()?, content: format!("{}/tree", Self::NAME) })
    }

    /// Reads the output of [`export`].
    pub fn unpack(&mut self, archive: impl Read, is_file: bool) -> io::Result<()> {
        super::import(self.directory()?.as_fd(), archive)?;
        if is_file {
            self.content = format!("{}/{FILE_NAME}", self.content);
        }
        Ok(())
    }

    /// The empty directory that becomes the content.
    pub fn directory(&mut self) -> io::Result<OwnedFd> {
        ownership::create_below(&self.root, &self.content)?;
        Ok(open_at(self.root.as_fd(), &self.content, OFlags::DIRECTORY)?)
    }

    /// Moves what is at `path` to `aside`, and the content there, if any. The `kept` paths stay.
    pub fn install(self, path: &str, aside: &str, kept: &BTreeSet<String>) -> io::Result<()> {
        replace(self.root.as_fd(), [&self.content, path, aside].map(str::to_owned), kept)?;
        Ok(rustix::fs::syncfs(&self.root)?)
    }

    /// Replaces what is at `path` by the content, if any, in one step. The old data is deleted.
    pub fn exchange(self, path: &str) -> io::Result<()> {
        let root = self.root.as_fd();
        let exists = |path| open_at(root, path, OFlags::PATH | OFlags::NOFOLLOW).is_ok();
        match (exists(&self.content), exists(path)) {
            (true, true) => {
                let ((from, new), (to, name)) = (parent(root, &self.content)?, parent(root, path)?);
                rustix::fs::renameat_with(from, new, to, name, RenameFlags::EXCHANGE)?;
            }
            (true, false) => rename(root, &self.content, path)?,
            (false, _) => rename(root, path, &self.content)?,
        }
        Ok(rustix::fs::syncfs(root)?)
    }

    /// Replaces the entries of the root itself, except the `kept` names and earlier copies.
    pub fn install_entries(self, aside: &str, kept: &[&str]) -> io::Result<()> {
        let root = self.root.as_fd();
        rustix::fs::mkdirat(root, aside, Mode::RWXU)?;
        let (old, new) = (
            open_at(root, aside, OFlags::DIRECTORY)?,
            open_at(root, &self.content, OFlags::DIRECTORY)?,
        );
        super::RootMetadata::of(root)?.apply(old.as_fd())?;
        let metadata = super::RootMetadata::of(new.as_fd())?;
        for (from, to) in [(root, old.as_fd()), (new.as_fd(), root)] {
            for name in tree::names(from)? {
                if !name.starts_with(Self::RESERVED.as_bytes())
                    && !kept.iter().any(|own| own.as_bytes() == name)
                {
                    rustix::fs::renameat_with(
                        from,
                        &name[..],
                        to,
                        &name[..],
                        RenameFlags::NOREPLACE,
                    )?;
                }
            }
        }
        metadata.apply(root)?;
        Ok(rustix::fs::syncfs(root)?)
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        let _removed_next_time = remove(self.root.as_fd(), Self::NAME);
    }
}

fn replace(root: BorrowedFd<'_>, paths: [String; 3], kept: &BTreeSet<String>) -> io::Result<()> {
    let [new, path, aside] = &paths;
    if !kept.iter().any(|inner| Path::new(inner).starts_with(path)) {
        return rename(root, path, aside).and_then(|()| rename(root, new, path));
    }
    let Some(directory) = open(root, new)?.filter(|_| !kept.contains(path)) else { return Ok(()) };
    for name in tree::names(directory.as_fd())? {
        let name = String::from_utf8(name).map_err(io::Error::other)?;
        replace(root, paths.each_ref().map(|above| format!("{above}/{name}")), kept)?;
    }
    let metadata = super::RootMetadata::of(directory.as_fd())?;
    open(root, path)?.map_or(Ok(()), |live| metadata.apply(live.as_fd()))
}
