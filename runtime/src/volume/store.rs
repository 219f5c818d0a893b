//! Creates, opens and deletes volume directories. Every method blocks.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;

use rustix::fs::{
    AtFlags, FileType, MemfdFlags, Mode, OFlags, RenameFlags, StatxFlags, XattrFlags,
};
use rustix::io::Errno;

use super::{VOLUMES, tree};
use crate::order::open_below;
use crate::watch::Shared;
use crate::{plan, record, storage};

/// Only the host's root can read or change this attribute, so no task can.
pub(super) const LABEL: &str = "trusted.starling.volume";
const LABEL_BYTES_MAX: usize = 4096;

/// Starts the name of a directory that is being filled. No volume's name starts with a dot.
const STAGED: &str = ".staged-";
const SCRATCH: &str = ".scratch-";

/// With less free space than this, or than a hundredth of the disk, scratch files are in memory.
const SCRATCH_FREE_MIN: u64 = 256 << 20;

/// What identifies a volume's directory.
#[derive(Clone, Debug)]
pub struct Directory {
    /// Derived from its inode number and birth time. A rename keeps it, and a copy has another.
    pub fingerprint: u64,
    /// A copy has it too, if extended attributes were copied.
    pub label: Option<Vec<u8>>,
    pub is_mount_point: bool,
}

/// The volumes of one runtime.
#[derive(Clone, Debug)]
pub struct Store(pub(crate) Arc<Shared>);

impl Store {
    fn root(&self) -> io::Result<OwnedFd> {
        super::directory(&open_below(&self.0.tasks, "..")?)
    }

    /// The names of all volumes.
    pub fn names(&self) -> io::Result<BTreeSet<String>> {
        let names = tree::names(self.root()?.as_fd())?;
        let names = names.into_iter().filter_map(|name| String::from_utf8(name).ok());
        Ok(names.filter(|name| plan::is_volume_name(name)).collect())
    }

    /// `None` if no directory has this name.
    pub fn identify(&self, name: &str) -> io::Result<Option<Directory>> {
        let (root, mask) = (self.root()?, StatxFlags::TYPE | StatxFlags::INO | StatxFlags::BTIME);
        let stat = match rustix::fs::statx(&root, checked(name)?, AtFlags::SYMLINK_NOFOLLOW, mask) {
            Err(Errno::NOENT) => return Ok(None),
            stat => stat?,
        };
        let found = Directory {
            fingerprint: fingerprint(&stat),
            label: label(&root, name)?,
            is_mount_point: stat.stx_attributes.contains(rustix::fs::StatxAttributes::MOUNT_ROOT),
        };
        Ok(FileType::from_raw_mode(stat.stx_mode.into()).is_dir().then_some(found))
    }

    /// Fails without root, and on a file system without extended attributes.
    pub fn set_label(&self, name: &str, label: &[u8]) -> io::Result<()> {
        Ok(rustix::fs::fsetxattr(self.open(name)?, LABEL, label, XattrFlags::empty())?)
    }

    /// Whether [`Self::mark_labelled`] was called, and no copy of the store has dropped its labels.
    pub fn is_labelled(&self) -> io::Result<bool> {
        Ok(label(&self.root()?, ".")?.is_some())
    }

    pub fn mark_labelled(&self) -> io::Result<()> {
        Ok(rustix::fs::fsetxattr(self.root()?, LABEL, b"1", XattrFlags::empty())?)
    }

    /// Opens a volume.
    pub fn open(&self, name: &str) -> io::Result<OwnedFd> {
        let name = if super::is_mirror_name(name) { name } else { checked(name)? };
        tree::open_directory(self.root()?.as_fd(), name.as_bytes())
    }

    /// Opens a volume, and creates it if it is missing. A launch never does.
    pub fn create(&self, name: &str) -> io::Result<OwnedFd> {
        self.make(checked(name)?)
    }

    fn make(&self, name: &str) -> io::Result<OwnedFd> {
        let (root, mode) = (self.root()?, Mode::from_raw_mode(0o755));
        match rustix::fs::mkdirat(&root, name, mode) {
            Ok(()) => rustix::fs::chmodat(&root, name, mode, AtFlags::empty())?,
            Err(Errno::EXIST) => {}
            Err(error) => return Err(error.into()),
        }
        tree::open_directory(root.as_fd(), name.as_bytes())
    }

    /// Makes the creation of volumes durable.
    pub fn sync(&self) -> io::Result<()> {
        rustix::fs::fsync(self.root()?)?;
        Ok(rustix::fs::fsync(open_below(&self.0.tasks, "..")?)?)
    }

    /// Whether the volume exists and contains more than a new file system does.
    pub fn has_files(&self, name: &str) -> io::Result<bool> {
        match self.open(name) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            // A rootless container has taken it over.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(true),
            opened => Ok(tree::names(opened?.as_fd())?.iter().any(|name| name != b"lost+found")),
        }
    }

    /// Creates an empty directory that can later replace the volume.
    pub fn stage(&self, name: &str, label: &[u8]) -> io::Result<OwnedFd> {
        if self.identify(name)?.is_some_and(|found| found.is_mount_point) {
            return Err(io::Error::other(
                "its directory is a mount point; stop its jobs and unpack the archive there with tar",
            ));
        }
        self.discard_staged(name)?;
        let staged = self.make(&format!("{STAGED}{name}"))?;
        let _unsupported = rustix::fs::fsetxattr(&staged, LABEL, label, XattrFlags::empty());
        Ok(staged)
    }

    /// Atomically swaps the staged directory with the volume, which need not exist.
    pub fn swap_staged(&self, name: &str) -> io::Result<()> {
        let (root, staged) = (self.root()?, format!("{STAGED}{}", checked(name)?));
        match rustix::fs::renameat_with(&root, &staged, &root, name, RenameFlags::EXCHANGE) {
            Err(Errno::NOENT) => rustix::fs::renameat(&root, &staged, &root, name)?,
            swapped => swapped?,
        }
        self.sync()
    }

    pub fn discard_staged(&self, name: &str) -> io::Result<()> {
        let path = self.0.caller.path().join(VOLUMES).join(format!("{STAGED}{}", checked(name)?));
        storage::discard(&self.0.caller, &path)
    }

    /// Gives a directory a new name, which is returned. Nothing takes it for a volume again.
    pub fn set_aside(&self, name: &str) -> io::Result<String> {
        let (root, aside) = (self.root()?, format!(".found-{name}-{}", record::unix_ns()));
        rustix::fs::renameat(&root, checked(name)?, &root, &aside)?;
        Ok(aside)
    }

    /// Deletes a volume. A missing one is no error.
    pub fn remove(&self, name: &str) -> io::Result<()> {
        let path = self.0.caller.path().join(VOLUMES).join(checked(name)?);
        storage::discard(&self.0.caller, &path)?;
        // A directory that returned after a power cut would be adopted as a volume.
        Ok(rustix::fs::fsync(self.root()?)?)
    }

    /// An unused path on the volumes' disk. [`Self::clear_scratch`] deletes what a crash leaves there.
    pub fn scratch_path(&self) -> std::path::PathBuf {
        self.0.caller.path().join(VOLUMES).join(format!("{SCRATCH}{}", record::unix_ns()))
    }

    pub fn discard_scratch(&self, path: &std::path::Path) -> io::Result<()> {
        storage::discard(&self.0.caller, path)
    }

    pub fn clear_scratch(&self) -> io::Result<()> {
        let names = tree::names(self.root()?.as_fd())?
            .into_iter()
            .filter_map(|name| String::from_utf8(name).ok());
        names.filter(|name| name.starts_with(SCRATCH)).try_for_each(|name| {
            self.discard_scratch(&self.0.caller.path().join(VOLUMES).join(name))
        })
    }

    /// A file without a name, on the volumes' disk unless that is nearly full.
    pub fn scratch_file(&self) -> io::Result<File> {
        let (root, name) = (self.root()?, format!("{SCRATCH}{}", record::unix_ns()));
        let disk = rustix::fs::fstatvfs(&root)?;
        if disk.f_bavail < (disk.f_blocks / 100).max(SCRATCH_FREE_MIN / disk.f_frsize.max(1))
            || (disk.f_files > 0 && disk.f_favail < 16)
        {
            return Ok(rustix::fs::memfd_create(name, MemfdFlags::CLOEXEC)?.into());
        }
        let flags = OFlags::CREATE | OFlags::EXCL | OFlags::RDWR | OFlags::CLOEXEC;
        let file = rustix::fs::openat(&root, &name, flags, Mode::RUSR | Mode::WUSR)?;
        rustix::fs::unlinkat(&root, &name, AtFlags::empty())?;
        Ok(file.into())
    }
}

fn label(root: &OwnedFd, name: &str) -> io::Result<Option<Vec<u8>>> {
    let (path, mut value) = (tree::path_in(root.as_fd(), name.as_bytes()), [0; LABEL_BYTES_MAX]);
    match rustix::fs::lgetxattr(path, LABEL, &mut value[..]) {
        Err(Errno::NODATA | Errno::NOTSUP | Errno::PERM | Errno::RANGE | Errno::NOENT) => Ok(None),
        length => Ok(Some(value[..length?].to_vec())),
    }
}

fn checked(name: &str) -> io::Result<&str> {
    let invalid = || io::Error::new(io::ErrorKind::InvalidInput, "invalid volume name");
    plan::is_volume_name(name).then_some(name).ok_or_else(invalid)
}

/// See [`Directory::fingerprint`].
pub fn fingerprint(stat: &rustix::fs::Statx) -> u64 {
    let born = (stat.stx_btime.tv_sec.cast_unsigned() << 30) | u64::from(stat.stx_btime.tv_nsec);
    born ^ stat.stx_ino.reverse_bits()
}
