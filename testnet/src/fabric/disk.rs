//! A host's own disk: an ext4 in a file, which fills up, stalls, fails and loses power.
//!
//! To fail it, its file system is shut down where it stands, without a last write. What is in the
//! file then is what a power cut leaves: all that was synced, and any part of the rest.
//!
//! Must never do any of this to the machine's own file system, which is what lies at the mount
//! point while nothing is mounted.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use crate::program::run_to_end;
use crate::sys::{self, DiskOrder};

/// Room for some images; the file is sparse.
const BYTES: u64 = 2 << 30;

/// The least that a file takes.
const BLOCK_BYTES: u64 = 4096;

/// What takes all room while it is full.
const BALLAST: &str = "ballast";

/// A disk, by its mount point; its file lies beside that.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Disk(PathBuf);

impl Disk {
    pub fn at(point: PathBuf) -> Self {
        Self(point)
    }

    pub fn point(&self) -> &Path {
        &self.0
    }

    /// Makes an empty one, and mounts it.
    pub fn make(&self) -> io::Result<()> {
        fs::create_dir(&self.0)?;
        File::create_new(self.file())?.set_len(BYTES)?;
        let how = ["-q", "-t", "ext4", "-m", "0", "-J", "size=16"];
        run_to_end(Command::new("mke2fs").args(how).arg(self.file()))?;
        self.mount()
    }

    /// Takes every block that is free. It ends a stall, which it would wait for.
    pub fn fill(&self) -> io::Result<()> {
        self.root()?;
        self.thaw();
        let ballast = File::options().create(true).append(true).open(self.0.join(BALLAST))?;
        let mut piece = BYTES;
        while piece >= BLOCK_BYTES {
            match fallocate(&ballast, FallocateFlags::empty(), ballast.metadata()?.len(), piece) {
                Err(Errno::NOSPC) => piece /= 2,
                taken => taken?,
            }
        }
        Ok(())
    }

    /// Whoever writes waits from now on, and cannot even be killed.
    pub fn stall(&self) -> io::Result<()> {
        self.thaw();
        sys::order_disk(&self.root()?, DiskOrder::Freeze)
    }

    /// Ends a stall, if there is one.
    pub fn thaw(&self) {
        let _not_stalled = self.root().and_then(|root| sys::order_disk(&root, DiskOrder::Thaw));
    }

    /// Ends a stall and a lack of room.
    pub fn mend(&self) -> io::Result<()> {
        self.thaw();
        // One that failed says so.
        self.root()?.sync_all()?;
        match fs::remove_file(self.0.join(BALLAST)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    /// Nothing reaches it any more, and whoever tries gets EIO, until [`Disk::power_on`].
    pub fn fail(&self) -> io::Result<()> {
        self.thaw();
        sys::order_disk(&self.root()?, DiskOrder::ShutDown)
    }

    /// Mounts what had reached a failed disk.
    pub fn power_on(&self) -> io::Result<()> {
        sys::detach_mount(&self.0)?;
        // Some mount namespace may hold on to the failed one, which the same file would be again.
        let copy = self.0.with_extension("copy");
        run_to_end(Command::new("cp").arg("--sparse=always").arg(self.file()).arg(&copy))?;
        fs::rename(copy, self.file())?;
        self.mount()
    }

    fn mount(&self) -> io::Result<()> {
        let how = ["-o", "loop,noinit_itable"];
        run_to_end(Command::new("mount").args(how).arg(self.file()).arg(&self.0))
    }

    fn file(&self) -> PathBuf {
        self.0.with_extension("ext4")
    }

    fn root(&self) -> io::Result<File> {
        let root = File::open(&self.0)?;
        let above = fs::metadata(self.0.parent().unwrap_or(&self.0))?;
        if root.metadata()?.dev() == above.dev() {
            return Err(io::Error::other(format!("{} is not mounted", self.0.display())));
        }
        Ok(root)
    }
}
