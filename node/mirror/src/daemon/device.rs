//! Serves the primary's copy, or a snapshot of it, as one FUSE file, on which the agent puts a loop device.

use std::ffi::CString;
use std::fs::File;
use std::io::{self, IoSlice};
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::task::Poll;
use std::time::Duration;

use futures::poll;
use rustix::fs::{AtFlags, CWD, FallocateFlags, Mode, OFlags, StatxFlags, openat, statx};
use rustix::io::Errno;
use rustix::mount::MountFlags;

use super::executor::{self, Watched};
use super::fuse::{self, Operation};
use super::system::sleep;
use crate::storage::buffer::Buffer;
use crate::{Blocks, mounts};

/// The loop device has this many reads and writes in flight, and one flush.
const IN_FLIGHT: u16 = 8;
/// One stays free while I/O is held, because every `mount` asks each loop device's file for its status.
const WORKERS: u16 = IN_FLIGHT + 2;

/// How many seconds the requests of an export that has ended may still take.
const ABORT_AFTER: u32 = 3;

struct Device<B> {
    blocks: B,
    connection: Watched<File>,
    /// The requests that are being served.
    running: AtomicUsize,
    /// Handles count up from 1.
    last_opened: AtomicU64,
    last_written: AtomicU64,
}

/// The file of fusectl that fails all requests of a mount.
fn abort_switch(path: &Path) -> io::Result<OwnedFd> {
    let connection = statx(CWD, path, AtFlags::STATX_DONT_SYNC, StatxFlags::empty())?.stx_dev_minor;
    let (root, flags) = (mounts::kernel_files("fusectl")?, OFlags::WRONLY | OFlags::CLOEXEC);
    Ok(openat(root, format!("{connection}/abort"), flags, Mode::empty())?)
}

/// A request may wait for a hung disk for good, or for memory that only its own end would free. The
/// tasks that wait for it could then never be killed.
async fn abort_when_stuck(device: Weak<Device<impl Blocks>>, switch: OwnedFd) {
    let mut stuck_for = 0;
    while stuck_for < ABORT_AFTER {
        sleep(Duration::from_secs(1)).await;
        let Some(device) = device.upgrade() else { break };
        // A write that is blocked in the disk has called no other worker.
        device.connection.arm();
        let is_stuck = device.running.load(Ordering::SeqCst) > 0 && device.blocks.has_ended();
        stuck_for = if is_stuck { stuck_for + 1 } else { 0 };
    }
    let _has_ended = rustix::io::write(switch, b"1");
}

pub(super) fn serve(blocks: impl Blocks, path: &Path) -> io::Result<()> {
    let nonblocking = OFlags::NONBLOCK.bits().cast_signed();
    let fuse =
        File::options().read(true).write(true).custom_flags(nonblocking).open("/dev/fuse")?;
    File::create_new(path)?;
    let options = CString::new(format!(
        "fd={},rootmode=100600,user_id=0,group_id=0,allow_other,default_permissions",
        fuse.as_raw_fd()
    ))?;
    rustix::mount::mount(
        "starling",
        path,
        "fuse.starling",
        MountFlags::NOSUID | MountFlags::NODEV,
        &*options,
    )?;
    let (connection, (running, last_opened, last_written)) =
        (Watched::new(fuse)?, Default::default());
    let device = Arc::new(Device { blocks, connection, running, last_opened, last_written });
    match abort_switch(path) {
        Ok(switch) => executor::spawn(abort_when_stuck(Arc::downgrade(&device), switch)),
        Err(error) => tracing::warn!(%error, "a hung export cannot be aborted"),
    }
    (0..WORKERS).for_each(|_| executor::spawn(Arc::clone(&device).work()));
    Ok(())
}

impl<B: Blocks> Device<B> {
    /// Ends when the file is unmounted and closed.
    async fn work(self: Arc<Self>) {
        loop {
            executor::share_work();
            let mut buffer = Buffer::new();
            match rustix::io::read(&self.connection.inner, &mut buffer[..]) {
                Ok(length) => {
                    self.running.fetch_add(1, Ordering::SeqCst);
                    self.answer(&mut buffer, length).await;
                    self.running.fetch_sub(1, Ordering::SeqCst);
                }
                Err(Errno::AGAIN) => {
                    drop(buffer);
                    self.connection.readable().await;
                }
                Err(Errno::INTR | Errno::NOENT) => {}
                Err(_) => return self.connection.arm(),
            }
        }
    }

    /// Writes take turns anyway, so another worker is called only if this one has to wait.
    async fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut write = pin!(self.blocks.write(offset, bytes));
        if let Poll::Ready(result) = poll!(&mut write) {
            return result;
        }
        self.connection.arm();
        write.await
    }

    fn reply(&self, number: u64, reply: Result<&[u8], Errno>) {
        let header = fuse::header(number, reply);
        let parts = [&header, reply.unwrap_or_default()].map(IoSlice::new);
        let _was_aborted = rustix::io::writev(&self.connection.inner, &parts);
    }

    /// The request is at the start of the buffer.
    async fn answer(&self, buffer: &mut Buffer, length: usize) {
        let Some((number, operation)) = fuse::parse(&buffer[..length]) else {
            return tracing::warn!("the kernel has sent an invalid FUSE request");
        };
        if !matches!(operation, Operation::Write { .. }) {
            self.connection.arm();
        }
        let failed = |_: io::Error| Errno::IO;
        let reply = match operation {
            Operation::Init { flags } => Ok(fuse::init_reply(flags, IN_FLIGHT)),
            Operation::GetAttributes => Ok(fuse::attributes_reply(self.blocks.size())),
            Operation::Statistics => Ok(fuse::statistics_reply()),
            Operation::Open => {
                Ok(fuse::open_reply(self.last_opened.fetch_add(1, Ordering::SeqCst) + 1))
            }
            Operation::Read { offset, length } => {
                let length = self.blocks.size().saturating_sub(offset).min(length as u64);
                let bytes = &mut buffer[..length as usize];
                let result = self.blocks.read(offset, bytes).await;
                return self.reply(number, result.map(|()| &*bytes).map_err(failed));
            }
            Operation::Write { handle, offset, bytes } => {
                self.last_written.fetch_max(handle, Ordering::SeqCst);
                let result = self.write(offset, bytes).await;
                result.map(|()| fuse::write_reply(bytes.len())).map_err(failed)
            }
            // The kernel syncs a new loop device's file under a lock that every `mount -o loop` needs.
            // That must not wait for a quorum, and the device has written nothing yet.
            Operation::Sync { handle } if handle > self.last_written.load(Ordering::SeqCst) => {
                Ok(Vec::new())
            }
            Operation::Sync { .. } => {
                self.blocks.flush().await.map(|()| Vec::new()).map_err(failed)
            }
            Operation::Allocate { handle, offset, length, mode } => {
                self.discard(handle, offset, length, mode).await.map(|()| Vec::new())
            }
            Operation::Release => Ok(Vec::new()),
            Operation::Forget => return,
            Operation::Unsupported => Err(Errno::NOSYS),
        };
        self.reply(number, reply.as_deref().map_err(|error| *error));
    }

    /// The loop device turns discards and writes of zeros into `fallocate`.
    async fn discard(&self, handle: u64, offset: u64, length: u64, mode: u32) -> Result<(), Errno> {
        let zeroing = FallocateFlags::PUNCH_HOLE | FallocateFlags::ZERO_RANGE;
        if !FallocateFlags::from_bits_retain(mode).intersects(zeroing) {
            return Err(Errno::OPNOTSUPP);
        }
        self.last_written.fetch_max(handle, Ordering::SeqCst);
        self.blocks.discard(offset, length).await.map_err(|error| match error.kind() {
            io::ErrorKind::Unsupported => Errno::OPNOTSUPP,
            _ => Errno::IO,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt as _;

    use super::*;

    /// Every flush fails, which shows that it was asked for.
    struct Unflushable;

    impl Blocks for Unflushable {
        fn size(&self) -> u64 {
            1 << 20
        }

        async fn read(&self, _: u64, buffer: &mut [u8]) -> io::Result<()> {
            buffer.fill(0);
            Ok(())
        }

        async fn write(&self, _: u64, _: &[u8]) -> io::Result<()> {
            Ok(())
        }

        async fn discard(&self, _: u64, _: u64) -> io::Result<()> {
            Ok(())
        }

        async fn flush(&self) -> io::Result<()> {
            Err(io::ErrorKind::TimedOut.into())
        }
    }

    #[test]
    fn only_a_handle_that_has_written_waits_for_a_flush() -> io::Result<()> {
        if let Some(obstacle) = crate::mounts::obstacle() {
            eprintln!("SKIPPED: no loop devices for us: {obstacle}");
            return Ok(());
        }
        let directory = tempfile::tempdir()?;
        let path = directory.path().join("device");
        serve(Unflushable, &path)?;
        let [first, second] = [(); 2].map(|()| File::options().write(true).open(&path));
        rustix::mount::unmount(&path, rustix::mount::UnmountFlags::DETACH)?;
        let (first, second) = (first?, second?);
        first.write_all_at(b"row", 0)?;
        assert!(first.sync_all().is_err() && second.sync_all().is_ok());
        rustix::fs::fallocate(&second, rustix::fs::FallocateFlags::ZERO_RANGE, 0, 4096)?;
        assert!(first.sync_all().is_err() && second.sync_all().is_err());
        Ok(())
    }
}
