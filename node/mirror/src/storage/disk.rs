//! Runs every disk operation of a node, and so can tell a hung disk from a slow one.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use mirror_core::Millis;

use super::spare::Spare;
use crate::host::{self, Host, Metadata};
use crate::locked;

/// An operation has waited this long, and the device has completed no request meanwhile.
const HUNG_AFTER: Millis = 20_000;
/// The same where the device is unknown, as on Btrfs and ZFS. Only the daemon's syncs count then.
const HUNG_UNOBSERVED_AFTER: Millis = 30_000;
/// An operation has waited this long, although the device serves others.
const STARVED_AFTER: Millis = 120_000;
/// Copies leave this much of their disk to the agent.
pub(crate) const RESERVE_BYTES: u64 = 64 << 20;

pub(crate) struct Disk {
    pub(crate) host: Arc<dyn Host>,
    activity: Mutex<Activity>,
    spare: Spare,
}

#[derive(Default)]
struct Activity {
    /// When each unfinished operation began.
    running: BTreeMap<u64, Millis>,
    next: u64,
    syncs: u64,
    /// The device's count of requests, and since when it has stood there.
    completed: (u64, Millis),
}

impl Disk {
    pub(crate) fn new(host: Arc<dyn Host>) -> Arc<Self> {
        Arc::new(Self { host, activity: Mutex::default(), spare: Spare::default() })
    }

    async fn run<T>(&self, operation: impl FnOnce() -> T) -> T {
        let number = {
            let activity = &mut *locked(&self.activity);
            activity.next += 1;
            activity.running.insert(activity.next, self.host.now());
            activity.next
        };
        self.host.queue().await;
        let result = operation();
        locked(&self.activity).running.remove(&number);
        result
    }

    /// See [`Spare::balance`].
    pub(crate) async fn balance(&self, root: &Path, owed: Option<u64>) -> io::Result<i64> {
        self.run(|| self.spare.balance(&*self.host, root, owed)).await
    }

    /// Call it several times a second.
    pub(crate) fn is_hung(&self) -> bool {
        let (mut activity, now) = (locked(&self.activity), self.host.now());
        let Some(began) = activity.running.values().next().copied() else { return false };
        let (count, limit) = match self.host.completed_requests() {
            Some(count) => (count, HUNG_AFTER),
            None => (activity.syncs, HUNG_UNOBSERVED_AFTER),
        };
        if count != activity.completed.0 {
            activity.completed = (count, now);
        }
        now >= began.max(activity.completed.1) + limit || now >= began + STARVED_AFTER
    }
}

/// The directory of one volume.
#[derive(Clone)]
pub(crate) struct Directory {
    pub(crate) disk: Arc<Disk>,
    pub(crate) path: PathBuf,
}

impl Directory {
    pub(crate) fn host(&self) -> &dyn Host {
        &*self.disk.host
    }

    pub(crate) async fn create(&self) -> io::Result<()> {
        self.disk.run(|| self.host().create_directory(&self.path)).await
    }

    /// Creates the file if it is absent.
    pub(crate) async fn open(&self, name: &str) -> io::Result<File> {
        let file = self.disk.run(|| self.host().open(&self.path.join(name))).await?;
        Ok(File { disk: Arc::clone(&self.disk), file: file.into() })
    }

    /// Opens a file of an earlier process. After a failed write, the cache may show what the disk lacks.
    pub(crate) async fn reopen(&self, name: &str) -> io::Result<File> {
        let file = self.open(name).await?;
        file.sync().await?;
        file.run(|file| file.metadata().map(|found| file.evict(0..found.length))).await?;
        Ok(file)
    }

    pub(crate) fn open_in_memory(&self) -> io::Result<File> {
        Ok(File { disk: Arc::clone(&self.disk), file: self.host().open_in_memory()?.into() })
    }

    pub(crate) async fn exists(&self, name: &str) -> io::Result<bool> {
        self.disk.run(|| self.host().exists(&self.path.join(name))).await
    }

    pub(crate) async fn sync(&self) -> io::Result<()> {
        self.disk.run(|| self.host().sync_directory(&self.path)).await
    }

    /// Creates an empty file durably.
    pub(crate) async fn mark(&self, name: &str) -> io::Result<()> {
        self.open(name).await?;
        self.sync().await
    }

    /// Removes files durably.
    pub(crate) async fn remove(&self, names: &[&str]) -> io::Result<()> {
        for name in names {
            self.disk.run(|| self.host().remove(&self.path.join(name))).await?;
        }
        self.sync().await
    }

    pub(super) async fn all_free_bytes(&self) -> io::Result<u64> {
        self.disk.run(|| self.host().space().map(|space| space.free)).await
    }

    /// Without the agent's reserve.
    pub(crate) async fn free_bytes(&self) -> io::Result<u64> {
        Ok(self.all_free_bytes().await?.saturating_sub(RESERVE_BYTES))
    }

    /// Fails unless a copy may take this many more bytes.
    pub(crate) async fn check_space(&self, needed: u64) -> io::Result<()> {
        let (needed, free) = (gossip_core::mirror::disk_bytes(needed), self.free_bytes().await?);
        if needed <= free {
            return Ok(());
        }
        let [needed, free] = [needed, free].map(gossip_core::resources::show_bytes);
        let cause = format!("the copy needs {needed} more, and the disk has {free} free");
        Err(io::Error::new(io::ErrorKind::StorageFull, cause))
    }
}

#[derive(Clone)]
pub(crate) struct File {
    disk: Arc<Disk>,
    file: Arc<dyn host::File>,
}

impl File {
    pub(crate) async fn run<T>(&self, operation: impl FnOnce(&dyn host::File) -> T) -> T {
        self.disk.run(|| operation(&*self.file)).await
    }

    pub(crate) async fn metadata(&self) -> io::Result<Metadata> {
        self.run(|file| file.metadata()).await
    }

    pub(crate) async fn read(&self, range: std::ops::Range<u64>) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; (range.end - range.start) as usize];
        self.run(|file| file.read(range.start, &mut bytes)).await.map(|()| bytes)
    }

    pub(crate) async fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.change(|file| file.write(offset, bytes)).await
    }

    /// Repeats a write that finds the disk full, for as long as the spare file has space for it.
    pub(crate) async fn change(
        &self,
        write: impl Fn(&dyn host::File) -> io::Result<()>,
    ) -> io::Result<()> {
        let makes_space = |error: &io::Error| {
            error.kind() == io::ErrorKind::StorageFull
                && self.disk.spare.release(self.disk.host.now())
        };
        self.run(|file| {
            loop {
                match write(file) {
                    Err(error) if makes_space(&error) => {}
                    result => return result,
                }
            }
        })
        .await
    }

    pub(crate) async fn sync(&self) -> io::Result<()> {
        self.run(|file| file.sync()).await.map(|()| locked(&self.disk.activity).syncs += 1)
    }

    /// Reserves the blocks, so that a full disk fails no write.
    pub(crate) async fn allocate(&self, length: u64) -> io::Result<()> {
        self.run(|file| file.reserve(0..length).and_then(|()| file.set_length(length))).await?;
        self.sync().await
    }
}
