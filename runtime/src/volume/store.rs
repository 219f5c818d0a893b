//! Creates, opens and deletes volume directories. Every method blocks.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;

use rustix::fs::{AtFlags, Mode, OFlags};
use rustix::io::Errno;

use super::{VOLUMES, tree};
use crate::order::open_below;
use crate::watch::Shared;
use crate::{plan, record, storage};

/// The volumes of one runtime.
#[derive(Clone, Debug)]
pub struct Store(pub(crate) Arc<Shared>);

impl Store {
    fn root(&self) -> io::Result<OwnedFd> {
        super::directory(&open_below(&self.0.tasks, "..")?)
    }

    /// The directories that have a name which a user could have chosen.
    pub fn named(&self) -> io::Result<BTreeSet<String>> {
        let names = tree::names(self.root()?.as_fd())?;
        let names = names.into_iter().filter_map(|name| String::from_utf8(name).ok());
        let is_named = |name: &String| {
            plan::is_volume_name(name)
                && storage::owner_of(name).is_none()
                && self.open(name).is_ok()
        };
        Ok(names.filter(is_named).collect())
    }

    /// Opens a volume.
    pub fn open(&self, name: &str) -> io::Result<OwnedFd> {
        tree::open_directory(self.root()?.as_fd(), checked(name)?.as_bytes())
    }

    /// Opens a volume, and creates it if it is missing.
    pub fn create(&self, name: &str) -> io::Result<OwnedFd> {
        let (root, mode) = (self.root()?, Mode::from_raw_mode(0o755));
        match rustix::fs::mkdirat(&root, checked(name)?, mode) {
            Ok(()) => rustix::fs::chmodat(&root, name, mode, AtFlags::empty())?,
            Err(Errno::EXIST) => {}
            Err(error) => return Err(error.into()),
        }
        self.open(name)
    }

    /// Whether the volume exists and contains anything.
    pub fn has_files(&self, name: &str) -> io::Result<bool> {
        match self.open(name) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            opened => Ok(!tree::names(opened?.as_fd())?.is_empty()),
        }
    }

    /// Deletes a volume. A missing one is no error.
    pub fn remove(&self, name: &str) -> io::Result<()> {
        let path = self.0.caller.path().join(VOLUMES).join(checked(name)?);
        storage::discard(&self.0.caller, &path)?;
        // A directory that returned after a power cut would be adopted as a volume.
        Ok(rustix::fs::fsync(self.root()?)?)
    }

    /// A file without a name, on the volumes' disk.
    pub fn scratch_file(&self) -> io::Result<File> {
        let (root, name) = (self.root()?, format!(".scratch-{}", record::unix_ns()));
        let flags = OFlags::CREATE | OFlags::EXCL | OFlags::RDWR | OFlags::CLOEXEC;
        let file = rustix::fs::openat(&root, &name, flags, Mode::RUSR | Mode::WUSR)?;
        rustix::fs::unlinkat(&root, &name, AtFlags::empty())?;
        Ok(file.into())
    }
}

fn checked(name: &str) -> io::Result<&str> {
    let invalid = || io::Error::new(io::ErrorKind::InvalidInput, "invalid volume name");
    plan::is_volume_name(name).then_some(name).ok_or_else(invalid)
}
