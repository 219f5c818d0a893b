//! The files of this node's replicated volumes. Every method blocks.
//!
//! ```text
//! mirrors/ID/state       votes and the newest record
//! mirrors/ID/image       the copy: an ext4 file system, with the volume's files in `data`
//! mirrors/ID/checksums   one for each block, with the latest in `intent`
//! mirrors/ID/staging-*   a resync that has not ended
//! mirrors/ID/checkpoint-N the blocks that have changed since a checkpoint
//! mirrors/spare          space that is held for the sparse copies
//! mirrors/ID.new/        a volume that the cluster does not know yet
//! mirrors/ID.snapshot/   a mounted snapshot, while a backup reads it
//! volumes/.mirror-ID     where the primary mounts it
//! ```

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use gossip_core::id::NodeId;

use crate::daemon::system::{System, block_on};
use crate::host::{DiskSpace, FileSystem as _};
use crate::mounts;
use crate::storage::layers::create_image;
use crate::storage::{CHECKSUMS, IMAGE};

/// Starts the names of exported files.
pub(crate) const DEVICE: &str = "device-";
const DRAFT: &str = ".new";
const SNAPSHOT: &str = ".snapshot";

#[derive(Clone, Debug)]
pub struct Store {
    runtime: PathBuf,
}

impl Store {
    pub fn new(runtime: &Path) -> Self {
        Self { runtime: runtime.to_owned() }
    }

    pub(crate) fn runtime(&self) -> &Path {
        &self.runtime
    }

    pub(crate) fn root(&self) -> PathBuf {
        self.runtime.join("mirrors")
    }

    pub(crate) fn directory(&self, id: u64) -> PathBuf {
        self.root().join(format!("{id:016x}"))
    }

    fn draft_directory(&self, id: u64) -> PathBuf {
        self.root().join(format!("{id:016x}{DRAFT}"))
    }

    pub(crate) fn snapshot_directory(&self, id: u64) -> PathBuf {
        self.root().join(format!("{id:016x}{SNAPSHOT}"))
    }

    pub(crate) fn mount_point(&self, id: u64) -> PathBuf {
        self.runtime.join(format!("volumes/.mirror-{id:016x}"))
    }

    /// The main processes of the tasks that have it mounted.
    pub(crate) fn users(&self, id: u64) -> io::Result<Vec<i32>> {
        runtime::volume::users(&self.runtime, &self.mount_point(id))
    }

    pub(crate) fn create(&self) -> io::Result<()> {
        create_directory(&self.root())
    }

    /// The socket's own path may be too long for an address.
    pub(crate) fn with_socket<T>(
        &self,
        action: impl FnOnce(String) -> io::Result<T>,
    ) -> io::Result<T> {
        let root = File::open(self.root())?;
        action(format!("/proc/self/fd/{}/daemon.sock", root.as_raw_fd()))
    }

    fn list(&self, suffix: &str) -> BTreeSet<u64> {
        let entries = fs::read_dir(self.root()).into_iter().flatten().flatten();
        entries
            .filter_map(|entry| {
                u64::from_str_radix(entry.file_name().to_str()?.strip_suffix(suffix)?, 16).ok()
            })
            .collect()
    }

    /// The volumes of which this node has a copy or votes.
    pub fn ids(&self) -> BTreeSet<u64> {
        self.list("")
    }

    /// Whether a daemon from before the previous release serves a volume. It keeps no checksums.
    pub fn has_outdated_daemon(&self) -> bool {
        let lacks_checksums = |id| !self.directory(id).join(CHECKSUMS).exists();
        self.ids().into_iter().any(|id| mounts::is_mounted(self, id) && lacks_checksums(id))
    }

    pub fn drafts(&self) -> BTreeSet<u64> {
        self.list(DRAFT)
    }

    pub(crate) fn snapshots(&self) -> BTreeSet<u64> {
        self.list(SNAPSHOT)
    }

    /// The size of the file system that holds the copies, and its free space.
    pub fn space(&self) -> io::Result<DiskSpace> {
        System::new(&self.runtime, None)?.space()
    }

    /// Creates and mounts an empty file system. With a limit for its data, it is sparse.
    pub fn draft(&self, id: u64, size: u64, limit: Option<u64>) -> io::Result<Draft> {
        let is_sparse = limit.is_some();
        let draft = Draft { directory: self.draft_directory(id) };
        self.create()?;
        create_directory(&draft.directory)?;
        let directory = System::directory(&draft.directory)?;
        block_on(create_image(&directory, size, is_sparse))?;
        mounts::format(&draft.directory.join(IMAGE), is_sparse)?;
        mounts::attach(&draft.directory.join(IMAGE), &draft.root(), false)?;
        if let Some(limit) = limit {
            // What follows is not watched, so it must not come near the end of the disk.
            let free = block_on(directory.free_bytes())?;
            mounts::limit(&draft.root(), limit.min(free - free / 32))?;
        }
        fs::create_dir(draft.data())?;
        fs::set_permissions(draft.data(), fs::Permissions::from_mode(0o755))?;
        Ok(draft)
    }

    /// Hands a finished draft to the daemon.
    pub fn publish(&self, id: u64) -> io::Result<()> {
        fs::rename(self.draft_directory(id), self.directory(id))?;
        sync_directory(&self.root())
    }

    pub fn discard_draft(&self, id: u64) -> io::Result<()> {
        let draft = Draft { directory: self.draft_directory(id) };
        mounts::detach(&draft.root())?;
        or_absent(fs::remove_dir_all(draft.directory))
    }
}

/// The first copy of a new volume, mounted so that it can be filled.
#[derive(Debug)]
pub struct Draft {
    directory: PathBuf,
}

impl Draft {
    /// Tasks do not see what is beside [`Self::data`].
    pub fn root(&self) -> PathBuf {
        self.directory.join("mount")
    }

    pub fn data(&self) -> PathBuf {
        self.root().join("data")
    }

    /// Unmounts it, and records this node as its primary.
    pub fn finish(self, node: NodeId, min_copies: u8) -> io::Result<()> {
        rustix::fs::syncfs(File::open(self.root())?)?;
        mounts::detach(&self.root())?;
        mounts::await_release(&self.directory.join(IMAGE))?;
        let host = std::sync::Arc::new(System::new(&self.directory, None)?);
        block_on(crate::create_first_state(host, self.directory, node, min_copies))
    }
}

pub(crate) fn create_directory(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    path.parent().map_or(Ok(()), sync_directory)
}

pub(crate) fn sync_directory(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

pub(crate) fn or_absent(result: io::Result<()>) -> io::Result<()> {
    result.err().filter(|error| error.kind() != io::ErrorKind::NotFound).map_or(Ok(()), Err)
}
