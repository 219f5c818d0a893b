//! All that a [`Node`](crate::Node) needs of its machine, so that a simulation can run the same code.
//!
//! In the daemon, disk calls and sends block the task's thread. A timeout therefore interrupts only the
//! wait for input or for another task.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::ops::Range;
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;

use futures::future::{BoxFuture, Either, select};
use gossip_core::id::NodeId;
use mirror_core::Millis;

use crate::tiebreaker::Address;

pub trait Host: FileSystem {
    fn now(&self) -> Millis;
    fn unix_seconds(&self) -> u64;
    fn random(&self) -> u64;
    fn sleep(&self, time: Millis) -> BoxFuture<'static, ()>;
    fn spawn(&self, task: BoxFuture<'static, ()>);
    /// The connection is authenticated and encrypted.
    fn connect(&self, node: NodeId, address: SocketAddr) -> BoxFuture<'_, io::Result<Channel>>;
    /// It connects when it is used, and again after a failure.
    fn open_store(&self, address: &Address) -> Box<dyn Objects>;
}

/// One connection to the tie-breaker's store. No call waits forever.
pub trait Objects: Send + Sync {
    /// The store's addresses. Fails with `Unsupported` if one belongs to this machine.
    fn locate(&self) -> BoxFuture<'_, io::Result<Vec<IpAddr>>>;
    fn read(&self, name: String) -> BoxFuture<'_, io::Result<Option<Vec<u8>>>>;
    /// Stores the whole object durably, or returns false if the name is taken.
    fn create(&self, name: String, bytes: Vec<u8>) -> BoxFuture<'_, io::Result<bool>>;
    fn remove(&self, name: String) -> BoxFuture<'_, io::Result<()>>;
}

impl dyn Host {
    pub(crate) async fn timeout<F: Future>(&self, time: Millis, wait: F) -> Option<F::Output> {
        match select(pin!(wait), self.sleep(time)).await {
            Either::Left((output, _)) => Some(output),
            Either::Right(_) => None,
        }
    }
}

pub trait FileSystem: Send + Sync + 'static {
    /// Precedes every operation. A simulated disk takes its time here.
    fn queue(&self) -> BoxFuture<'_, ()>;
    /// The number of requests that the device has completed, if that is known.
    fn completed_requests(&self) -> Option<u64>;
    fn space(&self) -> io::Result<DiskSpace>;
    /// Creates the file if it is absent.
    fn open(&self, path: &Path) -> io::Result<Box<dyn File>>;
    fn open_in_memory(&self) -> io::Result<Box<dyn File>>;
    fn exists(&self, path: &Path) -> io::Result<bool>;
    /// Succeeds if it is absent.
    fn remove(&self, path: &Path) -> io::Result<()>;
    fn create_directory(&self, path: &Path) -> io::Result<()>;
    fn sync_directory(&self, path: &Path) -> io::Result<()>;
}

/// In bytes.
#[derive(Clone, Copy, Debug)]
pub struct DiskSpace {
    pub total: u64,
    pub free: u64,
}

#[derive(Clone, Copy, Debug)]
pub struct Metadata {
    pub length: u64,
    /// The bytes that it takes on the disk.
    pub allocated: u64,
    /// A file keeps it through a rename. A copy or a restored file has another.
    pub fingerprint: u64,
    pub is_deleted: bool,
}

pub trait File: Send + Sync {
    fn metadata(&self) -> io::Result<Metadata>;
    fn read(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()>;
    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;
    /// Like `read`, but bypasses the page cache where the request's alignment allows that.
    fn read_direct(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.read(offset, buffer)
    }
    /// Like `write`, in the same way.
    fn write_direct(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.write(offset, bytes)
    }
    /// Sends its writes to the disk without waiting for them.
    fn start_write_back(&self) {}
    /// Its writes must only overwrite. The next sync of any file on this disk then makes them durable.
    fn write_back(&self) -> io::Result<()>;
    fn sync(&self) -> io::Result<()>;
    fn set_length(&self, length: u64) -> io::Result<()>;
    /// Reserves disk space where the file system can, without changing the length.
    fn reserve(&self, range: Range<u64>) -> io::Result<()>;
    /// The range reads as zeros afterwards, and keeps its reservation.
    fn zero(&self, range: Range<u64>) -> io::Result<()>;
    /// The range reads as zeros afterwards, and returns its space.
    fn punch(&self, range: Range<u64>) -> io::Result<()>;
    /// Makes the next read come from the disk.
    fn evict(&self, range: Range<u64>);
    /// The first offset from this one on that is not in a hole, or `u64::MAX`.
    fn next_data(&self, offset: u64) -> u64;
}

pub struct Channel {
    pub socket: Arc<dyn Socket>,
    pub input: Box<dyn Input>,
    pub output: Box<dyn Output>,
}

impl std::fmt::Debug for Channel {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Channel").finish_non_exhaustive()
    }
}

pub trait Socket: Send + Sync {
    /// Wakes every task that waits for it.
    fn close(&self);
    fn set_read_timeout(&self, time: Millis) -> io::Result<()>;
    /// The connection fails if the peer's host acknowledges no data for this long.
    fn set_delivery_timeout(&self, time: Millis) -> io::Result<()>;
}

pub trait Input: Send {
    /// Fills the buffer.
    fn receive<'a>(&'a mut self, buffer: &'a mut [u8]) -> BoxFuture<'a, io::Result<()>>;
}

/// A failure closes the connection, so the peer never sees a gap.
pub trait Output: Send {
    /// Without `flushes`, the bytes may wait for later ones.
    fn send<'a>(&'a mut self, parts: [&'a [u8]; 2], flushes: bool)
    -> BoxFuture<'a, io::Result<()>>;
}

impl<R: io::Read + Send> Input for R {
    fn receive<'a>(&'a mut self, buffer: &'a mut [u8]) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(async move { self.read_exact(buffer) })
    }
}

impl<W: io::Write + Send> Output for W {
    fn send<'a>(
        &'a mut self,
        parts: [&'a [u8]; 2],
        flushes: bool,
    ) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(async move {
            parts.iter().try_for_each(|part| self.write_all(part))?;
            if flushes { self.flush() } else { Ok(()) }
        })
    }
}
