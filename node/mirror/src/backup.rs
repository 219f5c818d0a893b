//! The agent's side of a snapshot: it has the daemon take one, and mounts it. Every method blocks.

use std::fs::{self, File};
use std::io;
use std::path::PathBuf;
use std::sync::Mutex;
use std::time::Instant;

use crate::store::{create_directory, or_absent};
use crate::{Client, Store, locked, mounts};

/// Of a volume whose primary is this node. It has one at a time. Dropping it frees its space.
#[derive(Debug)]
pub struct Snapshot {
    client: Client,
    id: u64,
    /// Set once it is taken.
    device: Mutex<Option<PathBuf>>,
}

impl Snapshot {
    pub fn new(client: Client, id: u64) -> Self {
        Self { client, id, device: Mutex::default() }
    }

    /// Sends what the volume's tasks have written to its image. Fails with `TimedOut` at the deadline.
    pub fn write_back(&self, deadline: Instant) -> io::Result<()> {
        mounts::write_back_by(&self.client.store, self.id, deadline)
    }

    /// Takes the snapshot, in place of any earlier one.
    pub fn take(&self) -> io::Result<()> {
        discard(&self.client.store, self.id)?;
        create_directory(&self.client.store.snapshot_directory(self.id))?;
        *locked(&self.device) = Some(self.client.snapshot(self.id)?);
        Ok(())
    }

    /// The file that stands for its blocks. Writes change only the snapshot.
    pub(crate) fn device(&self) -> io::Result<PathBuf> {
        Ok(locked(&self.device).clone().ok_or(io::ErrorKind::NotFound)?)
    }

    /// Returns the directory with the volume's files.
    pub fn mount(&self) -> io::Result<File> {
        let point = mount_point(&self.client.store, self.id);
        mounts::attach(&self.device()?, &point, true)?;
        File::open(point.join("data"))
    }

    /// Call it after reading the files: a file system that has failed can hide some.
    pub fn check(&self) -> io::Result<()> {
        self.client.check_snapshot(self.id)
    }
}

impl Drop for Snapshot {
    fn drop(&mut self) {
        if let Err(error) = discard(&self.client.store, self.id) {
            tracing::warn!(%error, "cannot discard the snapshot of a replicated volume");
        }
    }
}

fn mount_point(store: &Store, id: u64) -> PathBuf {
    store.snapshot_directory(id).join("mount")
}

fn discard(store: &Store, id: u64) -> io::Result<()> {
    let directory = store.snapshot_directory(id);
    mounts::remove_devices(&directory);
    mounts::detach(&mount_point(store, id))?;
    or_absent(fs::remove_dir(directory))
}

/// Discards those that an agent has left behind.
pub fn discard_snapshots(store: &Store) -> io::Result<()> {
    store.snapshots().into_iter().try_for_each(|id| discard(store, id))
}
