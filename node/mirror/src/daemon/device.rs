//! Serves the primary's copy, or a snapshot of it, as one FUSE file, on which the agent puts a loop device.

use std::ffi::CString;
use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, UNIX_EPOCH};

use fuser::{
    Errno, FallocateFlags, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, INodeNo,
    InitFlags, KernelConfig, LockOwner, OpenFlags, ReplyAttr, ReplyData, ReplyEmpty, ReplyOpen,
    ReplyWrite, Request, Session, SessionACL, WriteFlags,
};
use rustix::fs::{AtFlags, CWD, Mode, OFlags, StatxFlags, openat, statx};
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, MountFlags, fsconfig_create, fsmount, fsopen,
};

use super::system::block_on;
use crate::Blocks;

/// The loop device has this many reads and writes in flight, and one flush.
const BACKGROUND_MAX: u16 = 3;
/// One stays free while I/O is held, because every `mount` asks each loop device's file for its status.
const THREADS: usize = BACKGROUND_MAX as usize + 2;
const WRITE_BYTES_MAX: u32 = 512 << 10;

/// How many seconds the requests of an export that has ended may still take.
const ABORT_AFTER: u32 = 3;

struct Device<B> {
    /// Each request holds a reference of its own.
    blocks: Arc<B>,
    /// Handles count up from 1.
    last_opened: AtomicU64,
    last_written: AtomicU64,
}

/// The file of fusectl that fails all requests of a mount.
fn abort_switch(path: &Path) -> io::Result<OwnedFd> {
    let connection = statx(CWD, path, AtFlags::STATX_DONT_SYNC, StatxFlags::empty())?.stx_dev_minor;
    let context = fsopen("fusectl", FsOpenFlags::FSOPEN_CLOEXEC)?;
    fsconfig_create(&context)?;
    let root = fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::empty())?;
    Ok(openat(
        root,
        format!("{connection}/abort"),
        OFlags::WRONLY | OFlags::CLOEXEC,
        Mode::empty(),
    )?)
}

/// A request may wait for a hung disk for good, or for memory that only its own end would free. The
/// tasks that wait for it could then never be killed.
fn abort_when_stuck(blocks: &Weak<impl Blocks>, switch: &OwnedFd) {
    let mut stuck_for = 0;
    while blocks.strong_count() > 0 && stuck_for < ABORT_AFTER {
        std::thread::sleep(Duration::from_secs(1));
        let is_stuck =
            blocks.strong_count() > 1 && blocks.upgrade().is_some_and(|blocks| blocks.has_ended());
        stuck_for = if is_stuck { stuck_for + 1 } else { 0 };
    }
    let _has_ended = rustix::io::write(switch, b"1");
}

pub(super) fn serve(blocks: impl Blocks, path: &Path) -> io::Result<()> {
    let fuse = File::options().read(true).write(true).open("/dev/fuse")?;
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
    let mut config = fuser::Config::default();
    config.n_threads = Some(THREADS);
    let blocks = Arc::new(blocks);
    let watched = Arc::downgrade(&blocks);
    match abort_switch(path) {
        Ok(switch) => drop(std::thread::spawn(move || abort_when_stuck(&watched, &switch))),
        Err(error) => tracing::warn!(%error, "a hung export cannot be aborted"),
    }
    let device = Device { blocks, last_opened: 0.into(), last_written: 0.into() };
    let session = Session::from_fd(device, fuse.into(), SessionACL::All, config)?;
    std::thread::spawn(move || {
        session.run().inspect_err(|error| tracing::debug!(%error, "an export has ended"))
    });
    Ok(())
}

impl<B: Blocks> Filesystem for Device<B> {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        let _unsupported = config.add_capabilities(InitFlags::FUSE_ASYNC_DIO);
        config.set_max_background(BACKGROUND_MAX).map_err(crate::frames::invalid)?;
        config.set_max_write(WRITE_BYTES_MAX).map(drop).map_err(crate::frames::invalid)
    }

    fn getattr(&self, _: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        let (size, time) = (self.blocks.size(), UNIX_EPOCH);
        reply.attr(
            &Duration::ZERO,
            &FileAttr {
                ino,
                size,
                blocks: size / 512,
                atime: time,
                mtime: time,
                ctime: time,
                crtime: time,
                kind: FileType::RegularFile,
                perm: 0o600,
                nlink: 1,
                uid: 0,
                gid: 0,
                rdev: 0,
                flags: 0,
                blksize: 4096,
            },
        );
    }

    fn open(&self, _: &Request, _: INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
        let handle = self.last_opened.fetch_add(1, Ordering::SeqCst) + 1;
        reply.opened(FileHandle(handle), FopenFlags::FOPEN_DIRECT_IO);
    }

    fn read(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let length = self.blocks.size().saturating_sub(offset).min(size.into()) as usize;
        match block_on(Arc::clone(&self.blocks).read(offset, length)) {
            Ok(bytes) => reply.data(&bytes),
            Err(_) => reply.error(Errno::EIO),
        }
    }

    fn write(
        &self,
        _: &Request,
        _: INodeNo,
        handle: FileHandle,
        offset: u64,
        bytes: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        self.last_written.fetch_max(handle.0, Ordering::SeqCst);
        match block_on(Arc::clone(&self.blocks).write(offset, bytes)) {
            Ok(()) => reply.written(bytes.len().try_into().unwrap_or(0)),
            Err(_) => reply.error(Errno::EIO),
        }
    }

    fn fsync(&self, _: &Request, _: INodeNo, handle: FileHandle, _: bool, reply: ReplyEmpty) {
        // The kernel syncs a new loop device's file under a lock that every `mount -o loop` needs.
        // That must not wait for a quorum, and the device has written nothing yet.
        if handle.0 > self.last_written.load(Ordering::SeqCst) {
            return reply.ok();
        }
        match block_on(Arc::clone(&self.blocks).flush()) {
            Ok(()) => reply.ok(),
            Err(_) => reply.error(Errno::EIO),
        }
    }

    /// The loop device turns discards and writes of zeros into this.
    fn fallocate(
        &self,
        _: &Request,
        _: INodeNo,
        handle: FileHandle,
        offset: u64,
        length: u64,
        mode: FallocateFlags,
        reply: ReplyEmpty,
    ) {
        let zeroing = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_ZERO_RANGE;
        if !mode.intersects(zeroing) {
            return reply.error(Errno::EOPNOTSUPP);
        }
        self.last_written.fetch_max(handle.0, Ordering::SeqCst);
        match block_on(Arc::clone(&self.blocks).discard(offset, length)) {
            Ok(()) => reply.ok(),
            Err(error) if error.kind() == io::ErrorKind::Unsupported => {
                reply.error(Errno::EOPNOTSUPP)
            }
            Err(_) => reply.error(Errno::EIO),
        }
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

        async fn read(&self, _: u64, length: usize) -> io::Result<Vec<u8>> {
            Ok(vec![0; length])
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
