//! The real [`Host`]: a pool of threads, blocking files, and TCP with Noise.

use std::fs::{self, File};
use std::io;
use std::net::{SocketAddr, TcpStream};
use std::ops::Range;
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock, OnceLock};
use std::time::Duration;

use futures::future::BoxFuture;
use gossip_core::id::NodeId;
use mirror_core::Millis;
use rustix::fs::{Advice, AtFlags, FallocateFlags, MemfdFlags, Mode, OFlags, SeekFrom, StatxFlags};
use rustix::io::Errno;

use super::channel::Channel;
use super::executor;
use crate::host::{self, DiskSpace, FileSystem, Host, Metadata};
use crate::storage::blocks::{BLOCK_BYTES, ZEROS};
use crate::storage::disk::{Directory, Disk};
use crate::tiebreaker::Address;
use crate::{Config, store};

const CONNECT_WITHIN: Duration = Duration::from_secs(1);
/// The file system above caches the same blocks. A second cache would fill the host's reserve, and
/// make the daemon wait for the reclaim of pages that only it can write back.
const EVICT_EVERY_BYTES: usize = 4 << 20;
/// ext4 and XFS overwrite in place, and each sync flushes the whole device's cache.
const OVERWRITING: [rustix::fs::FsWord; 2] = [0xef53, 0x5846_5342];
const STATUS_FIELDS: StatxFlags = StatxFlags::INO
    .union(StatxFlags::BTIME)
    .union(StatxFlags::SIZE)
    .union(StatxFlags::BLOCKS)
    .union(StatxFlags::NLINK);

/// Its one thread only runs the timers.
static TIMERS: LazyLock<tokio::runtime::Runtime> = LazyLock::new(|| {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    builder.worker_threads(1).enable_time().build().expect("a runtime without I/O cannot fail")
});

pub(crate) fn block_on<T>(task: impl Future<Output = T>) -> T {
    TIMERS.block_on(task)
}

pub(super) fn sleep(time: Duration) -> tokio::time::Sleep {
    let _timers = TIMERS.enter();
    tokio::time::sleep(time)
}

pub(crate) struct System {
    root: File,
    /// The statistics of the device below the root.
    statistics: PathBuf,
    /// The agent, which only prepares files, has none.
    config: Option<Config>,
}

impl System {
    pub(crate) fn new(root: &Path, config: Option<Config>) -> io::Result<Self> {
        let root = File::open(root)?;
        let device = root.metadata()?.dev();
        let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
        Ok(Self { root, statistics: format!("/sys/dev/block/{major}:{minor}/stat").into(), config })
    }

    pub(crate) fn directory(path: &Path) -> io::Result<Directory> {
        Ok(Directory { disk: Disk::new(Arc::new(Self::new(path, None)?)), path: path.to_owned() })
    }
}

impl Host for System {
    fn now(&self) -> Millis {
        let time = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
        (time.tv_sec * 1000 + time.tv_nsec / 1_000_000).cast_unsigned()
    }

    fn unix_seconds(&self) -> u64 {
        std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()
    }

    fn random(&self) -> u64 {
        rand::random()
    }

    fn sleep(&self, time: Millis) -> BoxFuture<'static, ()> {
        Box::pin(sleep(Duration::from_millis(time)))
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        executor::spawn(task);
    }

    fn connect(
        &self,
        node: NodeId,
        address: SocketAddr,
    ) -> BoxFuture<'_, io::Result<host::Channel>> {
        Box::pin(async move {
            let config = self.config.as_ref().ok_or(io::ErrorKind::Unsupported)?;
            executor::share_work();
            let stream = TcpStream::connect_timeout(&address, CONNECT_WITHIN)?;
            Channel::connect(stream, config, &node).map(Into::into)
        })
    }

    fn open_store(&self, address: &Address) -> Box<dyn host::Objects> {
        crate::tiebreaker::connect(address)
    }
}

impl FileSystem for System {
    fn queue(&self) -> BoxFuture<'_, ()> {
        executor::share_work();
        Box::pin(async {})
    }

    fn completed_requests(&self) -> Option<u64> {
        let text = fs::read_to_string(&self.statistics).ok()?;
        // Reads, writes, discards and flushes. All are zero if the device keeps no statistics.
        let field = |index| text.split_whitespace().nth(index)?.parse::<u64>().ok();
        Some([0, 4, 11, 15].into_iter().filter_map(field).sum()).filter(|count| *count > 0)
    }

    fn space(&self) -> io::Result<DiskSpace> {
        let disk = rustix::fs::fstatvfs(&self.root)?;
        let [total, free] =
            [disk.f_blocks, disk.f_bavail].map(|blocks| blocks.saturating_mul(disk.f_frsize));
        Ok(DiskSpace { total, free })
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn host::File>> {
        let file =
            File::options().read(true).write(true).create(true).truncate(false).open(path)?;
        // The file system above reads ahead itself.
        rustix::fs::fadvise(&file, 0, None, Advice::Random)?;
        Ok(Box::new(SystemFile::new(file, false)))
    }

    fn open_in_memory(&self) -> io::Result<Box<dyn host::File>> {
        let file = rustix::fs::memfd_create("checksums", MemfdFlags::CLOEXEC)?.into();
        Ok(Box::new(SystemFile::new(file, true)))
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        path.try_exists()
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        store::or_absent(fs::remove_file(path))
    }

    fn create_directory(&self, path: &Path) -> io::Result<()> {
        store::create_directory(path)
    }

    fn sync_directory(&self, path: &Path) -> io::Result<()> {
        store::sync_directory(path)
    }
}

struct SystemFile {
    file: File,
    is_in_memory: bool,
    direct: OnceLock<Option<File>>,
    written: AtomicUsize,
}

impl SystemFile {
    fn new(file: File, is_in_memory: bool) -> Self {
        Self { file, is_in_memory, direct: OnceLock::new(), written: AtomicUsize::new(0) }
    }

    fn open_direct(&self) -> Option<File> {
        rustix::fs::fstatfs(&self.file).ok().filter(|found| OVERWRITING.contains(&found.f_type))?;
        let path = format!("/proc/self/fd/{}", self.file.as_raw_fd());
        let flags = OFlags::RDWR | OFlags::DIRECT | OFlags::CLOEXEC;
        rustix::fs::open(path, flags, Mode::empty()).ok().map(File::from)
    }

    /// The file without the page cache, if it can serve this request.
    fn direct(&self, offset: u64, bytes: &[u8]) -> Option<&File> {
        let is_aligned =
            (offset as usize | bytes.as_ptr().addr() | bytes.len()).is_multiple_of(BLOCK_BYTES);
        self.direct.get_or_init(|| self.open_direct()).as_ref().filter(|_| is_aligned)
    }

    fn clear(&self, flags: FallocateFlags, range: Range<u64>) -> io::Result<()> {
        match self.fallocate(flags, &range) {
            Err(Errno::NOTSUP | Errno::NOSPC) => range
                .step_by(BLOCK_BYTES)
                .try_for_each(|offset| host::File::write(self, offset, &ZEROS)),
            result => Ok(result?),
        }
    }

    fn fallocate(&self, flags: FallocateFlags, range: &Range<u64>) -> Result<(), Errno> {
        if range.is_empty() {
            return Ok(());
        }
        let flags = flags | FallocateFlags::KEEP_SIZE;
        rustix::fs::fallocate(&self.file, flags, range.start, range.end - range.start)
    }
}

impl host::File for SystemFile {
    fn metadata(&self) -> io::Result<Metadata> {
        let stat = rustix::fs::statx(&self.file, "", AtFlags::EMPTY_PATH, STATUS_FIELDS)?;
        Ok(Metadata {
            length: stat.stx_size,
            allocated: stat.stx_blocks * 512,
            fingerprint: runtime::volume::fingerprint(&stat),
            is_deleted: stat.stx_nlink == 0,
        })
    }

    fn read(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.file.read_exact_at(buffer, offset)
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let before = self.written.fetch_add(bytes.len(), Ordering::Relaxed);
        if before % EVICT_EVERY_BYTES + bytes.len() >= EVICT_EVERY_BYTES {
            let _only_advice = rustix::fs::fadvise(&self.file, 0, None, Advice::DontNeed);
        }
        self.file.write_all_at(bytes, offset)
    }

    fn read_direct(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.direct(offset, buffer).unwrap_or(&self.file).read_exact_at(buffer, offset)
    }

    fn write_direct(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        match self.direct(offset, bytes) {
            Some(direct) => direct.write_all_at(bytes, offset),
            None => self.write(offset, bytes),
        }
    }

    fn start_write_back(&self) {
        let _reported_by_the_sync = runtime::write_back(self.file.as_fd(), false);
    }

    fn write_back(&self) -> io::Result<()> {
        match self.direct.get_or_init(|| self.open_direct()) {
            Some(_) => runtime::write_back(self.file.as_fd(), true),
            None => self.sync(),
        }
    }

    fn sync(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn set_length(&self, length: u64) -> io::Result<()> {
        self.file.set_len(length)
    }

    fn reserve(&self, range: Range<u64>) -> io::Result<()> {
        if self.is_in_memory {
            return Ok(());
        }
        match self.fallocate(FallocateFlags::empty(), &range) {
            Err(Errno::NOTSUP) => Ok(()),
            result => Ok(result?),
        }
    }

    fn zero(&self, range: Range<u64>) -> io::Result<()> {
        self.clear(FallocateFlags::ZERO_RANGE, range)
    }

    fn punch(&self, range: Range<u64>) -> io::Result<()> {
        self.clear(FallocateFlags::PUNCH_HOLE, range)
    }

    fn evict(&self, range: Range<u64>) {
        let length = (range.end - range.start).try_into().ok();
        let _only_advice = rustix::fs::fadvise(&self.file, range.start, length, Advice::DontNeed);
    }

    fn next_data(&self, offset: u64) -> u64 {
        match rustix::fs::seek(&self.file, SeekFrom::Data(offset)) {
            Err(Errno::NXIO) => u64::MAX,
            found => found.unwrap_or(offset),
        }
    }
}
