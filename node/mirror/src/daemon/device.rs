//! Serves the primary's copy, or a snapshot of it, as one FUSE file, on which the agent puts a loop device.

use std::ffi::CString;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use fuser::{
    Errno, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, INodeNo, InitFlags,
    KernelConfig, LockOwner, OpenFlags, ReplyAttr, ReplyData, ReplyEmpty, ReplyOpen, ReplyWrite,
    Request, Session, SessionACL, WriteFlags,
};
use rustix::fs::FallocateFlags;
use rustix::mount::MountFlags;

use super::system::block_on;
use crate::Blocks;

/// The loop device has this many reads and writes in flight, and one flush.
const BACKGROUND_MAX: u16 = 3;
/// One stays free while I/O is held, because every `mount` asks each loop device's file for its status.
const THREADS: usize = BACKGROUND_MAX as usize + 2;
const WRITE_BYTES_MAX: u32 = 512 << 10;

struct Device<B>(B);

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
    let session = Session::from_fd(Device(blocks), fuse.into(), SessionACL::All, config)?;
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
        let (size, time) = (self.0.size(), UNIX_EPOCH);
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
        reply.opened(FileHandle(0), FopenFlags::FOPEN_DIRECT_IO);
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
        let length = self.0.size().saturating_sub(offset).min(size.into()) as usize;
        match block_on(self.0.read(offset, length)) {
            Ok(bytes) => reply.data(&bytes),
            Err(_) => reply.error(Errno::EIO),
        }
    }

    fn write(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        bytes: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        match block_on(self.0.write(offset, bytes)) {
            Ok(()) => reply.written(bytes.len().try_into().unwrap_or(0)),
            Err(_) => reply.error(Errno::EIO),
        }
    }

    fn fsync(&self, _: &Request, _: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        match block_on(self.0.flush()) {
            Ok(()) => reply.ok(),
            Err(_) => reply.error(Errno::EIO),
        }
    }

    /// The loop device turns discards and writes of zeros into this.
    fn fallocate(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        length: u64,
        mode: i32,
        reply: ReplyEmpty,
    ) {
        let zeroing = FallocateFlags::PUNCH_HOLE | FallocateFlags::ZERO_RANGE;
        if mode.cast_unsigned() & zeroing.bits() == 0 {
            return reply.error(Errno::EOPNOTSUPP);
        }
        match block_on(self.0.discard(offset, length)) {
            Ok(()) => reply.ok(),
            Err(error) if error.kind() == io::ErrorKind::Unsupported => {
                reply.error(Errno::EOPNOTSUPP)
            }
            Err(_) => reply.error(Errno::EIO),
        }
    }
}
