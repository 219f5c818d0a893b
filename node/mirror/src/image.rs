//! One copy's blocks. It has one writer at a time: the primary's source, or one incoming stream.
//!
//! A resync arrives out of order. It is staged in a log and applied all at once, so the copy stays a
//! valid file system. One that is too large for that marks the copy as incomplete until it ends.

use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, Read as _};
use std::ops::Range;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, Weak};

use aws_lc_rs::digest::{SHA256, digest};
use rustix::fs::{Advice, FallocateFlags, SeekFrom};
use rustix::io::Errno;

use crate::frames::{Frame, Kind};
use crate::locked;
use crate::snapshot::Snapshot;
use crate::store::{fingerprint, or_absent, sync_directory};

pub(crate) const IMAGE: &str = "image";
const INCOMPLETE: &str = "incomplete";
const STAGING: &str = "resync.partial";
const STAGED: &str = "resync.log";
/// Copies with the same seal are equal. The first write removes it.
const SEAL: &str = "seal";

/// The unit that a resync sends.
pub(crate) const BLOCK_BYTES: usize = 4096;
/// The unit that it tracks and compares: one block for each bit of a `u64`.
pub(crate) const REGION_BYTES: u64 = 64 * BLOCK_BYTES as u64;
pub(crate) const HASH_BYTES: usize = 16;
/// The offset of ext4's superblock.
const SUPERBLOCK: u64 = 1024;
const EXT4_MAGIC: [u8; 2] = [0x53, 0xef];
/// Writes wait while the log is applied.
const STAGED_BYTES_MAX: u64 = 256 << 20;
/// An image leaves this much of its disk to the agent.
const RESERVE_BYTES: u64 = 64 << 20;

#[derive(Debug)]
pub(crate) struct Image {
    directory: PathBuf,
    file: File,
    fingerprint: u64,
    size: AtomicU64,
    access: Mutex<Access>,
    /// The kernel reports a failed write to only one of several concurrent syncs.
    has_failed: Mutex<bool>,
}

#[derive(Debug, Default)]
struct Access {
    writer: u64,
    is_sealed: bool,
    /// The log of a resync, and the length of its complete frames.
    log: Option<(File, u64)>,
    /// Known to be unwritten.
    hole: Range<u64>,
    snapshot: Weak<Snapshot>,
}

impl Image {
    pub(crate) fn open(directory: &Path) -> io::Result<Option<Arc<Self>>> {
        let file = match File::options().read(true).write(true).open(directory.join(IMAGE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            file => file?,
        };
        // After a failed write, the cache may show what the disk lacks.
        file.sync_data()?;
        rustix::fs::fadvise(&file, 0, None, Advice::DontNeed)?;
        // The file system above reads ahead itself.
        rustix::fs::fadvise(&file, 0, None, Advice::Random)?;
        let access = Access { is_sealed: directory.join(SEAL).try_exists()?, ..Access::default() };
        let image = Arc::new(Self {
            directory: directory.to_owned(),
            fingerprint: fingerprint(&file)?,
            size: file.metadata()?.len().into(),
            file,
            access: access.into(),
            has_failed: false.into(),
        });
        image.acquire().map(|_| Some(image))
    }

    /// An incomplete image of zeros.
    pub(crate) fn create(directory: &Path, size: u64) -> io::Result<Arc<Self>> {
        Self::delete(directory)?;
        File::create(directory.join(INCOMPLETE))?;
        File::create_new(directory.join(IMAGE))?;
        let image = Self::open(directory)?.ok_or(io::ErrorKind::NotFound)?;
        image.allocate(size).or_else(|error| Self::delete(directory).and(Err(error)))?;
        sync_directory(directory).map(|()| image)
    }

    pub(crate) fn delete(directory: &Path) -> io::Result<()> {
        [IMAGE, SEAL, STAGED, STAGING]
            .into_iter()
            .try_for_each(|name| or_absent(fs::remove_file(directory.join(name))))
    }

    /// Reserves the blocks, so that a full disk fails no write.
    pub(crate) fn allocate(&self, size: u64) -> io::Result<()> {
        let (needed, free) = (size.saturating_sub(self.size()), self.free_bytes()?);
        if needed > free {
            let [needed, free] = [needed, free].map(gossip_core::resources::show_bytes);
            return Err(io::Error::new(
                io::ErrorKind::StorageFull,
                format!("the copy needs {needed} more, and the disk has {free} free"),
            ));
        }
        match rustix::fs::fallocate(&self.file, FallocateFlags::KEEP_SIZE, 0, size) {
            Err(Errno::NOTSUP) => {}
            result => result?,
        }
        self.file.set_len(size.max(self.size()))?;
        self.sync()?;
        self.size.fetch_max(size, Ordering::SeqCst);
        Ok(())
    }

    pub(crate) fn free_bytes(&self) -> io::Result<u64> {
        let disk = rustix::fs::fstatvfs(&self.file)?;
        Ok(disk.f_bavail.saturating_mul(disk.f_frsize).saturating_sub(RESERVE_BYTES))
    }

    pub(crate) fn size(&self) -> u64 {
        self.size.load(Ordering::SeqCst)
    }

    pub(crate) fn region_count(&self) -> u64 {
        self.size() / REGION_BYTES
    }

    pub(crate) fn fingerprint(&self) -> u64 {
        self.fingerprint
    }

    pub(crate) fn is_incomplete(&self) -> bool {
        self.directory.join(INCOMPLETE).exists()
    }

    /// Whether another program has deleted or truncated it.
    pub(crate) fn is_damaged(&self) -> io::Result<bool> {
        let (size, found) = (self.size(), self.file.metadata()?);
        Ok(found.nlink() == 0 || found.len() < size)
    }

    /// Whether it has a superblock, and all the blocks that this counts.
    pub(crate) fn has_file_system(&self) -> io::Result<bool> {
        if self.size() < BLOCK_BYTES as u64 {
            return Ok(false);
        }
        Ok(file_system_bytes(&self.file)?.is_some_and(|bytes| bytes <= self.size()))
    }

    pub(crate) fn seal(&self) -> Option<u64> {
        let text = fs::read_to_string(self.directory.join(SEAL)).ok()?;
        text.strip_prefix(&self.modified().ok()?)?.parse().ok()
    }

    fn modified(&self) -> io::Result<String> {
        self.file.metadata().map(|found| format!("{}.{} ", found.mtime(), found.mtime_nsec()))
    }

    /// The superblock's mount time, mount count and recovery flag. Mounting the image changes them.
    pub(crate) fn mount_mark(&self) -> io::Result<Vec<u8>> {
        let mut fields = [0; 0x64];
        self.read(SUPERBLOCK, &mut fields)?;
        Ok([&fields[0x2c..0x30], &fields[0x34..0x36], &fields[0x60..]].concat())
    }

    pub(crate) fn read(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.file.read_exact_at(buffer, offset)
    }

    pub(crate) fn sync(&self) -> io::Result<()> {
        let mut has_failed = locked(&self.has_failed);
        if *has_failed {
            return Err(Errno::IO.into());
        }
        self.file.sync_data().inspect_err(|_| *has_failed = true)
    }

    /// Makes the next read of a region come from the disk.
    pub(crate) fn evict(&self, region: u64) {
        let _only_advice = rustix::fs::fadvise(
            &self.file,
            region.saturating_mul(REGION_BYTES),
            REGION_BYTES.try_into().ok(),
            Advice::DontNeed,
        );
    }

    /// Reads a region. One that was never written is empty.
    pub(crate) fn region(&self, region: u64) -> io::Result<Vec<u8>> {
        let (start, mut access) = (region.saturating_mul(REGION_BYTES), locked(&self.access));
        if !access.hole.contains(&start) {
            access.hole = match rustix::fs::seek(&self.file, SeekFrom::Data(start)) {
                Err(Errno::NXIO) => start..self.size(),
                data => start..data?,
            };
        }
        let mut bytes = vec![
            0;
            if access.hole.end.saturating_sub(start) < REGION_BYTES {
                REGION_BYTES as usize
            } else {
                0
            }
        ];
        drop(access);
        self.read(start, &mut bytes).map(|()| bytes)
    }

    /// A hash for each block of a region. That of a block of zeros is zeros, or absent.
    pub(crate) fn hashes(&self, region: u64) -> io::Result<Vec<u8>> {
        let mut all = Vec::new();
        for (index, block) in self
            .region(region)?
            .chunks(BLOCK_BYTES)
            .enumerate()
            .filter(|(_, block)| **block != [0; BLOCK_BYTES])
        {
            all.resize(index * HASH_BYTES, 0);
            all.extend_from_slice(&digest(&SHA256, block).as_ref()[..HASH_BYTES]);
        }
        Ok(all)
    }

    /// Fences the previous writer. Its resync is completed if it was committed, and dropped otherwise.
    pub(crate) fn acquire(self: &Arc<Self>) -> io::Result<Writer> {
        let mut access = locked(&self.access);
        (access.writer, access.log) = (access.writer + 1, None);
        or_absent(fs::remove_file(self.directory.join(STAGING)))?;
        or_absent(self.apply(&mut access, STAGED, u64::MAX))?;
        Ok(Writer { image: Arc::clone(self), number: access.writer })
    }

    /// Ends any earlier snapshot.
    pub(crate) fn snapshot(self: &Arc<Self>) -> io::Result<Arc<Snapshot>> {
        let copies = tempfile::tempfile_in(&self.directory)?;
        let snapshot = Arc::new(Snapshot::new(Arc::clone(self), copies));
        let old = std::mem::replace(&mut locked(&self.access).snapshot, Arc::downgrade(&snapshot));
        if let Some(old) = old.upgrade() {
            old.fail("a newer snapshot has replaced it");
        }
        Ok(snapshot)
    }

    pub(crate) fn fence(&self) {
        locked(&self.access).writer += 1;
    }

    /// Ends the current stream, and removes the seal that it may have set.
    pub(crate) fn invalidate(&self) -> io::Result<()> {
        self.fence();
        self.unseal(&mut locked(&self.access))
    }

    fn unseal(&self, access: &mut Access) -> io::Result<()> {
        if access.is_sealed {
            self.remove(SEAL)?;
        }
        access.is_sealed = false;
        Ok(())
    }

    fn write(&self, access: &mut Access, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.unseal(access)?;
        access.hole = 0..0;
        if let Some(snapshot) = access.snapshot.upgrade() {
            snapshot.preserve(offset, bytes.len());
        }
        self.file.write_all_at(bytes, offset)
    }

    fn apply(&self, access: &mut Access, log: &str, length: u64) -> io::Result<()> {
        let (mut input, mut buffer) =
            (BufReader::new(File::open(self.directory.join(log))?.take(length)), Vec::new());
        while !input.fill_buf()?.is_empty() {
            let frame = Frame::read(&mut input, &mut buffer)?;
            self.write(access, frame.number, frame.bytes)?;
        }
        self.sync()?;
        self.remove(log)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        or_absent(fs::remove_file(self.directory.join(name)))?;
        sync_directory(&self.directory)
    }
}

/// The right to change an image. Once fenced, its methods fail with `ConnectionAborted`.
#[derive(Debug)]
pub(crate) struct Writer {
    pub(crate) image: Arc<Image>,
    number: u64,
}

impl Writer {
    fn access(&self) -> io::Result<MutexGuard<'_, Access>> {
        Some(locked(&self.image.access))
            .filter(|access| access.writer == self.number)
            .ok_or_else(fenced)
    }

    pub(crate) fn check(&self) -> io::Result<()> {
        self.access().map(drop)
    }

    pub(crate) fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let (image, mut access) = (&self.image, self.access()?);
        if offset.saturating_add(bytes.len() as u64) > image.size() {
            return Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                "a write is beyond the end of the volume",
            ));
        }
        if let Some((mut log, length)) = access.log.take() {
            let frame = Frame { kind: Kind::Write, number: offset, bytes };
            if length < STAGED_BYTES_MAX && image.free_bytes()? > 0 && frame.write(&mut log).is_ok()
            {
                access.log = Some((log, length + frame.length()));
                return Ok(());
            }
            fs::hard_link(image.directory.join(STAGING), image.directory.join(INCOMPLETE))?;
            sync_directory(&image.directory)?;
            image.apply(&mut access, STAGING, length)?;
            log.set_len(0)?;
        }
        image.write(&mut access, offset, bytes)
    }

    /// Stages the writes until [`Self::commit`].
    pub(crate) fn begin_resync(&self) -> io::Result<()> {
        let mut access = self.access()?;
        if !self.image.is_incomplete() {
            access.log = Some((File::create(self.image.directory.join(STAGING))?, 0));
        }
        Ok(())
    }

    pub(crate) fn commit(&self) -> io::Result<()> {
        let (image, mut access) = (&self.image, self.access()?);
        let Some((log, length)) = access.log.take() else {
            return image.sync().and_then(|()| image.remove(INCOMPLETE));
        };
        log.sync_data()?;
        fs::rename(image.directory.join(STAGING), image.directory.join(STAGED))?;
        sync_directory(&image.directory)?;
        image.apply(&mut access, STAGED, length)
    }

    pub(crate) fn set_seal(&self, seal: u64) -> io::Result<()> {
        let (image, mut access) = (&self.image, self.access()?);
        image.sync()?;
        access.is_sealed = true;
        let _compared_whole_instead =
            fs::write(image.directory.join(SEAL), format!("{}{seal}", image.modified()?));
        Ok(())
    }
}

/// The size in an image's superblock, if it has one.
pub(crate) fn file_system_bytes(image: &File) -> io::Result<Option<u64>> {
    let (mut blocks, mut magic) = ([0; 4], [0; 2]);
    image.read_exact_at(&mut blocks, SUPERBLOCK + 4)?;
    image.read_exact_at(&mut magic, SUPERBLOCK + 0x38)?;
    Ok((magic == EXT4_MAGIC).then(|| u64::from(u32::from_le_bytes(blocks)) * BLOCK_BYTES as u64))
}

pub(crate) fn fenced() -> io::Error {
    io::Error::new(io::ErrorKind::ConnectionAborted, "the volume has another primary or connection")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn first_bytes(directory: &Path) -> io::Result<[u8; 3]> {
        let mut bytes = [0; 3];
        Image::open(directory)?.expect("an image").read(0, &mut bytes).map(|()| bytes)
    }

    #[test]
    fn an_interrupted_resync_is_applied_whole_or_not_at_all() -> io::Result<()> {
        for (is_committed, expected) in [(false, b"old"), (true, b"new")] {
            let directory = tempfile::tempdir()?;
            let writer = Image::create(directory.path(), REGION_BYTES)?.acquire()?;
            writer.write(0, b"old").and_then(|()| writer.commit())?;
            writer.begin_resync().and_then(|()| writer.write(0, b"new"))?;
            if is_committed {
                fs::rename(directory.path().join(STAGING), directory.path().join(STAGED))?;
            }
            assert_eq!(first_bytes(directory.path())?, *expected);
            assert!(!writer.image.is_incomplete());
        }
        Ok(())
    }

    #[test]
    fn a_resync_beyond_the_log_marks_the_copy_until_it_ends() -> io::Result<()> {
        let directory = tempfile::tempdir()?;
        let writer = Image::create(directory.path(), REGION_BYTES)?.acquire()?;
        writer.commit().and_then(|()| writer.begin_resync())?;
        writer.write(0, b"ab")?;
        writer.access()?.log.as_mut().expect("a log").1 = STAGED_BYTES_MAX;
        writer.write(1, b"cd")?;
        assert!(writer.image.is_incomplete());
        writer.commit()?;
        assert_eq!(
            (first_bytes(directory.path())?, writer.image.is_incomplete()),
            (*b"acd", false)
        );
        Ok(())
    }

    #[test]
    fn a_new_writer_fences_the_old_one_and_its_first_write_breaks_the_seal() -> io::Result<()> {
        let directory = tempfile::tempdir()?;
        let image = Image::create(directory.path(), 2 * REGION_BYTES)?;
        let old = image.acquire()?;
        old.set_seal(7)?;
        let new = image.acquire()?;
        assert!(old.write(0, b"old").is_err());
        assert_eq!((image.seal(), image.hashes(0)?), (Some(7), Vec::new()));
        new.write(REGION_BYTES + 4096, b"new")?;
        assert_eq!((image.seal(), image.hashes(1)?.len()), (None, 2 * HASH_BYTES));
        Ok(())
    }
}
