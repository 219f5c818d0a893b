//! Serves the primary's copy, or a snapshot of it, as one FUSE file, on which the agent puts a loop device.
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

use crate::snapshot::Snapshot;
use crate::source::Source;
use crate::volume::Volume;

/// Reads go on while a flush waits.
const THREADS: usize = 3;
const WRITE_BYTES_MAX: u32 = 512 << 10;

/// What a FUSE file stands for.
pub(crate) trait Blocks: Send + Sync + 'static {
    fn size(&self) -> u64;
    fn read(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()>;
    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;
    fn flush(&self) -> io::Result<()>;
    /// Makes every later operation fail.
    fn fail(&self, cause: &io::Error);
}

struct Export {
    volume: Arc<Volume>,
    source: Arc<Source>,
    number: u64,
}

impl Export {
    fn check(&self) -> io::Result<()> {
        self.volume.check_export(self.number)
    }
}

impl Drop for Export {
    fn drop(&mut self) {
        self.volume.end_export(self.number);
    }
}

impl Blocks for Export {
    fn size(&self) -> u64 {
        self.source.image().size()
    }

    fn read(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.volume.check(self.source.image().read(offset, buffer))?;
        self.check()
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.volume.note_write();
        self.volume.check(self.source.write(offset, bytes, || self.check()))
    }

    fn flush(&self) -> io::Result<()> {
        self.check()?;
        self.volume.await_flush(self.number, self.volume.begin_flush(&self.source)?)
    }

    fn fail(&self, _: &io::Error) {
        self.volume.end_export(self.number);
    }
}

impl Blocks for Snapshot {
    fn size(&self) -> u64 {
        self.size()
    }

    fn read(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.read(offset, buffer)
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.write(offset, bytes)
    }

    /// A snapshot does not outlive the daemon.
    fn flush(&self) -> io::Result<()> {
        Ok(())
    }

    fn fail(&self, cause: &io::Error) {
        self.fail(cause);
    }
}

struct Device(Arc<dyn Blocks>);

pub(crate) fn export(volume: &Arc<Volume>, path: &Path) -> io::Result<()> {
    let (source, number) = volume.begin_export()?;
    serve(Arc::new(Export { volume: Arc::clone(volume), source, number }), path)
}

pub(crate) fn serve(blocks: Arc<dyn Blocks>, path: &Path) -> io::Result<()> {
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

impl Device {
    fn fail(&self, cause: &io::Error) -> Errno {
        self.0.fail(cause);
        Errno::EIO
    }
}

impl Filesystem for Device {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        let _unsupported = config.add_capabilities(InitFlags::FUSE_ASYNC_DIO);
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
        let mut bytes = vec![0; self.0.size().saturating_sub(offset).min(size.into()) as usize];
        match self.0.read(offset, &mut bytes) {
            Ok(()) => reply.data(&bytes),
            Err(error) => reply.error(self.fail(&error)),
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
        match self.0.write(offset, bytes) {
            Ok(()) => reply.written(bytes.len().try_into().unwrap_or(0)),
            Err(error) => reply.error(self.fail(&error)),
        }
    }

    fn fsync(&self, _: &Request, _: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        match self.0.flush() {
            Ok(()) => reply.ok(),
            Err(error) => reply.error(self.fail(&error)),
        }
    }
}
