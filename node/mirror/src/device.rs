//! Serves the primary's copy as one FUSE file, on which the agent puts a loop device.
//!
//! Invariant: an export that has failed once fails for good. Its file system has lost a write.

use std::ffi::CString;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use fuser::{
    Errno, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, INodeNo, InitFlags,
    KernelConfig, LockOwner, OpenFlags, ReplyAttr, ReplyData, ReplyEmpty, ReplyOpen, ReplyWrite,
    Request, Session, SessionACL, WriteFlags,
};
use rustix::mount::MountFlags;

use crate::source::Source;
use crate::volume::Volume;

/// Reads go on while a flush waits.
const THREADS: usize = 3;
const WRITE_BYTES_MAX: u32 = 512 << 10;

struct Device {
    volume: Arc<Volume>,
    source: Arc<Source>,
    export: u64,
}

pub(crate) fn export(volume: &Arc<Volume>, path: &Path) -> io::Result<()> {
    let (source, export) = volume.begin_export()?;
    let device = Device { volume: Arc::clone(volume), source, export };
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
    let session = Session::from_fd(device, fuse.into(), SessionACL::All, config)?;
    std::thread::spawn(move || {
        session.run().inspect_err(|error| tracing::debug!(%error, "an export has ended"))
    });
    Ok(())
}

impl Drop for Device {
    fn drop(&mut self) {
        self.volume.end_export(self.export);
    }
}

impl Device {
    fn check(&self) -> io::Result<()> {
        self.volume.check_export(self.export)
    }

    fn fail(&self) -> Errno {
        self.volume.end_export(self.export);
        Errno::EIO
    }
}

impl Filesystem for Device {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        let _unsupported = config.add_capabilities(InitFlags::FUSE_ASYNC_DIO);
        config.set_max_write(WRITE_BYTES_MAX).map(drop).map_err(crate::frames::invalid)
    }

    fn getattr(&self, _: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        let (size, time) = (self.source.image().size(), UNIX_EPOCH);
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
        let image = self.source.image();
        let mut bytes = vec![0; image.size().saturating_sub(offset).min(size.into()) as usize];
        match self.volume.check(image.read(offset, &mut bytes)).and_then(|()| self.check()) {
            Ok(()) => reply.data(&bytes),
            Err(_) => reply.error(self.fail()),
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
        self.volume.note_write();
        match self.volume.check(self.source.write(offset, bytes, || self.check())) {
            Ok(()) => reply.written(bytes.len().try_into().unwrap_or(0)),
            Err(_) => reply.error(self.fail()),
        }
    }

    fn fsync(&self, _: &Request, _: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        let flush = self.check().and_then(|()| self.volume.begin_flush(&self.source));
        match flush.and_then(|flush| self.volume.await_flush(self.export, flush)) {
            Ok(()) => reply.ok(),
            Err(_) => reply.error(self.fail()),
        }
    }
}
