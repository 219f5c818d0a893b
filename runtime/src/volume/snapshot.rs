//! Copies a directory on one host, with as little work as possible while its tasks are paused.
//!
//! Contents go into a flat pool, where each file has its source's change time as its modification
//! time. The pass during the pause copies only what changed, and lists the entries. The tree is built
//! afterwards. On btrfs and XFS the copies share their blocks with the source.
//!
//! With a [`Baseline`], a file that has not changed since becomes a placeholder: it has its size and its
//! metadata, but no content. That serves a reader that saved the source after the baseline was taken, and
//! that skips a file whose size and modification time it knows.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, Read as _, Seek as _, Write as _};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::PathBuf;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use rustix::fs::{CWD, SeekFrom, Stat, Timespec, Timestamps, UTIME_OMIT};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use super::Baseline;
use super::frames::Frame;
use super::receive::{Receiver, set_metadata};
use super::send::{STAMP_MARGIN_S, TMPFS_MAGIC};
use super::tree::{self, Entry, Metadata};

/// The deadline is checked after each piece.
const PIECE_BYTES: u64 = 16 << 20;
const LIST: &str = "entries";
/// Placeholders leave this many inodes to the tasks.
const RESERVE_INODES: u64 = 1024;

/// Every method blocks. Dropping it deletes the pool.
#[derive(Debug)]
pub struct Snapshot {
    source: OwnedFd,
    pool: PathBuf,
    /// The copy fails rather than leave less of the pool's disk free.
    reserve_bytes: u64,
    baseline: Baseline,
}

/// What a capture has left to the reader's earlier copy.
#[derive(Clone, Copy, Debug, Default)]
pub struct Placeholders {
    /// Each name of a file counts.
    pub count: u64,
    /// Whether the source's change times still tell which files of that earlier copy are outdated.
    pub is_reusable: bool,
}

impl Snapshot {
    /// `pool` is a new directory on the file system of the target.
    pub fn new(source: OwnedFd, pool: PathBuf, reserve_bytes: u64) -> io::Result<Self> {
        fs::DirBuilder::new().mode(0o700).create(&pool)?;
        Ok(Self { source, pool, reserve_bytes, baseline: Baseline::default() })
    }

    pub fn set_baseline(&mut self, baseline: Baseline) {
        self.baseline = baseline;
    }

    fn walk(
        &self,
        visit: &mut dyn FnMut(&[tree::Name], Entry) -> io::Result<()>,
    ) -> io::Result<()> {
        tree::walk_with_paths(
            self.source(),
            &|path, stat| self.baseline.has_simple(path, stat),
            visit,
        )
    }

    pub fn source(&self) -> BorrowedFd<'_> {
        self.source.as_fd()
    }

    /// Copies the files that are not being written just now.
    pub fn prepare(&self) -> io::Result<()> {
        let Some(settled) = settled_before(self.source.as_fd(), SystemTime::now())? else {
            return Ok(());
        };
        // A write to a mapped page updates the file's times only if the page was clean.
        rustix::fs::syncfs(&self.source)?;
        self.walk(&mut |path, entry| match entry {
            Entry::File(_, _, file, stat)
                if stat.st_ctime < settled && !self.baseline.has(path, &stat) =>
            {
                self.copy(&file, &stat, None)?
                    .map_or(Ok(()), |copy| copy.set_modified(changed(&stat)))
            }
            _ => Ok(()),
        })
    }

    /// Nothing may write to the source meanwhile. Fails with `TimedOut` at the deadline.
    pub fn capture(&self, deadline: Option<Instant>) -> io::Result<Placeholders> {
        let mut list = BufWriter::new(File::create(self.pool.join(LIST))?);
        let (mut left, mut linked) =
            (Placeholders { count: 0, is_reusable: true }, BTreeSet::new());
        self.walk(&mut |path, mut entry| {
            check(deadline)?;
            let frame = match &mut entry {
                Entry::Special(name, metadata) if metadata.kind().is_file() => {
                    left.count += 1;
                    Frame::File {
                        name: name.clone(),
                        metadata: metadata.clone(),
                        stamp: None,
                        patch: false,
                    }
                }
                Entry::File(.., stat) if self.baseline.has(path, stat) => {
                    left.count += 1;
                    linked.extend((stat.st_nlink > 1).then(|| path.to_vec()));
                    Frame::of(&entry, None, false)
                }
                Entry::File(_, metadata, file, stat) => {
                    self.copy(file, stat, deadline)?;
                    // It may have changed after the reader saved it, with the same times: by a mapped page,
                    // or within one clock tick. The reader must skip neither this copy nor, next time, the source.
                    if !self.baseline.is_empty() {
                        metadata.modified.1 ^= 1;
                        left.is_reusable &= renew_change_time(file, stat).is_ok();
                    }
                    let stamp = (stat.st_ino, stat.st_dev.cast_signed(), 0);
                    Frame::of(&entry, Some(stamp), true)
                }
                Entry::HardLink(_, first) if linked.contains(first) => {
                    left.count += 1;
                    Frame::of(&entry, None, false)
                }
                _ => Frame::of(&entry, None, false),
            };
            frame.write(&mut list)
        })?;
        let disk = rustix::fs::statvfs(&self.pool)?;
        if left.count > 0 && disk.f_files > 0 && disk.f_favail < left.count + RESERVE_INODES {
            return Err(io::Error::new(
                io::ErrorKind::StorageFull,
                "the node's disk has fewer free inodes than the data has files",
            ));
        }
        Frame::End(None).write(&mut list)?;
        list.flush().map(|()| left)
    }

    /// Builds what was captured in an empty directory. It is not synced.
    pub fn finish(&self, target: BorrowedFd<'_>) -> io::Result<()> {
        // A file system that has failed can hide files from a walk.
        match rustix::fs::fsync(&self.source) {
            Err(Errno::INVAL) => {}
            synced => synced?,
        }
        let (mut list, mut receiver) =
            (BufReader::new(File::open(self.pool.join(LIST))?), Receiver::new(target));
        loop {
            let frame = Frame::read(&mut list)?;
            match &frame {
                Frame::End(_) => return Ok(()),
                Frame::File { name, stamp: Some((inode, device, _)), .. } => {
                    rustix::fs::renameat(
                        CWD,
                        self.pooled(device.cast_unsigned(), *inode),
                        receiver.directory(),
                        &name[..],
                    )?;
                }
                _ => {}
            }
            receiver.entry(frame)?;
        }
    }

    fn pooled(&self, device: u64, inode: u64) -> PathBuf {
        self.pool.join(format!("{device}-{inode}"))
    }

    /// Returns the copy, unless [`Self::prepare`] has made one that is still current.
    fn copy(
        &self,
        mut source: &File,
        stat: &Stat,
        deadline: Option<Instant>,
    ) -> io::Result<Option<File>> {
        let (path, size) = (self.pooled(stat.st_dev, stat.st_ino), stat.st_size.cast_unsigned());
        match path.metadata() {
            Ok(old) if old.size() == size && old.modified()? == changed(stat) => return Ok(None),
            // ext4 would flush a file that is truncated and written again.
            Ok(_) => fs::remove_file(&path)?,
            Err(_) => {}
        }
        let (mut target, mut offset) = (File::create_new(&path)?, 0);
        if size > 0 && rustix::fs::ioctl_ficlone(&target, source).is_ok() {
            offset = size;
        }
        while offset < size {
            check(deadline)?;
            let data = rustix::fs::seek(source, SeekFrom::Data(offset))
                .and_then(|start| Ok((start, rustix::fs::seek(source, SeekFrom::Hole(start))?)));
            let (start, end) = match data {
                Err(Errno::NXIO) => break,
                data => data?,
            };
            let (length, disk) =
                ((end - start).clamp(1, PIECE_BYTES), rustix::fs::fstatvfs(&target)?);
            if disk.f_bavail.saturating_mul(disk.f_frsize) < self.reserve_bytes + length {
                return Err(io::Error::new(
                    io::ErrorKind::StorageFull,
                    "there is no space for a copy of the data",
                ));
            }
            source.seek(io::SeekFrom::Start(start))?;
            target.seek(io::SeekFrom::Start(start))?;
            io::copy(&mut source.take(length), &mut target)?;
            offset = start + length;
        }
        target.set_len(size)?;
        target.set_modified(UNIX_EPOCH).map(|()| Some(target))
    }
}

impl Drop for Snapshot {
    fn drop(&mut self) {
        let _removed_with_its_parent = fs::remove_dir_all(&self.pool);
    }
}

fn renew_change_time(file: &File, stat: &Stat) -> io::Result<()> {
    let last_access =
        Timespec { tv_sec: stat.st_atime, tv_nsec: stat.st_atime_nsec.try_into().unwrap_or(0) };
    let last_modification = Timespec { tv_sec: 0, tv_nsec: UTIME_OMIT };
    Ok(rustix::fs::futimens(file, &Timestamps { last_access, last_modification })?)
}

fn changed(stat: &Stat) -> SystemTime {
    UNIX_EPOCH
        + Duration::new(
            stat.st_ctime.try_into().unwrap_or(0),
            stat.st_ctime_nsec.try_into().unwrap_or(0),
        )
}

fn check(deadline: Option<Instant>) -> io::Result<()> {
    deadline
        .filter(|deadline| *deadline <= Instant::now())
        .map_or(Ok(()), |_| Err(io::ErrorKind::TimedOut.into()))
}

/// Change times before this second show that a file has not changed since `time`.
pub(super) fn settled_before(root: BorrowedFd<'_>, time: SystemTime) -> io::Result<Option<i64>> {
    let seconds = time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs().cast_signed();
    Ok((rustix::fs::fstatfs(root)?.f_type != TMPFS_MAGIC).then_some(seconds - STAMP_MARGIN_S))
}

/// The owner, mode, time and attributes of a directory itself, which restic does not store.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RootMetadata {
    mode: u32,
    uid: u32,
    gid: u32,
    modified: (i64, u32),
    /// A map would need text as its keys in JSON.
    xattrs: Vec<(Vec<u8>, Vec<u8>)>,
}

impl RootMetadata {
    pub fn of(directory: BorrowedFd<'_>) -> io::Result<Self> {
        let Metadata { mode, uid, gid, modified, xattrs, .. } =
            Metadata::of(directory, b".", &rustix::fs::fstat(directory)?)?;
        Ok(Self { mode, uid, gid, modified, xattrs: xattrs.into_iter().collect() })
    }

    pub fn apply(&self, directory: BorrowedFd<'_>) -> io::Result<()> {
        let Self { mode, uid, gid, modified, xattrs } = self.clone();
        let xattrs = xattrs.into_iter().collect();
        let metadata =
            Metadata { mode, uid, gid, modified, xattrs, size: 0, device: 0, target: Vec::new() };
        set_metadata(directory, b".", &metadata)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt as _;

    use super::*;

    #[test]
    fn only_what_changed_since_the_baseline_is_copied() -> io::Result<()> {
        // Change times are not trusted on tmpfs.
        let directory = || tempfile::tempdir_in("/var/tmp");
        let (source, scratch, target) = (directory()?, directory()?, directory()?);
        let (path, root) = (|name: &str| source.path().join(name), File::open(source.path())?);
        fs::create_dir(path("before"))?;
        ["kept", "linked", "backdated", "before/moved"]
            .into_iter()
            .try_for_each(|name| fs::write(path(name), "old"))?;
        fs::hard_link(path("linked"), path("link"))?;
        std::thread::sleep(Duration::from_secs(2));
        let baseline = Baseline::take(root.as_fd())?;
        assert!(baseline.is_current(root.as_fd())?);

        let modified = path("backdated").metadata()?.modified()?;
        fs::write(path("backdated"), "new")?;
        File::open(path("backdated"))?.set_modified(modified)?;
        assert!(!baseline.is_current(root.as_fd())?);
        fs::rename(path("before"), path("after"))?;
        let moved = path("after/moved").metadata()?;
        let mut snapshot = Snapshot::new(root.into(), scratch.path().join("pool"), 0)?;
        snapshot.set_baseline(baseline);
        snapshot.prepare()?;
        assert_eq!(snapshot.capture(None)?.count, 3);
        snapshot.finish(File::open(target.path())?.as_fd())?;

        let copy = |name: &str| target.path().join(name);
        for name in ["kept", "link", "linked"] {
            assert_eq!(fs::read(copy(name))?, [0; 3]);
            assert_eq!(copy(name).metadata()?.modified()?, path(name).metadata()?.modified()?);
        }
        assert_eq!(
            (fs::read(copy("backdated"))?, fs::read(copy("after/moved"))?),
            (b"new".into(), b"old".into())
        );
        assert_ne!(copy("backdated").metadata()?.modified()?, modified);
        let renewed = path("after/moved").metadata()?;
        assert!(renewed.ctime() > moved.ctime() && renewed.modified()? == moved.modified()?);
        Ok(())
    }

    #[test]
    fn the_copy_is_the_tree_at_the_capture() -> io::Result<()> {
        let (source, scratch, target) =
            (tempfile::tempdir()?, tempfile::tempdir()?, tempfile::tempdir()?);
        let (path, root) = (|name: &str| source.path().join(name), File::open(source.path())?);
        ["kept", "changed", "deleted"]
            .into_iter()
            .try_for_each(|name| fs::write(path(name), "old"))?;
        File::create(path("sparse"))?.write_all_at(b"end", 8 << 20)?;
        fs::hard_link(path("kept"), path("link"))?;
        std::thread::sleep(Duration::from_secs(2));
        let snapshot = Snapshot::new(root.try_clone()?.into(), scratch.path().join("pool"), 0)?;
        snapshot.prepare()?;
        fs::write(path("changed"), "new")?;
        fs::remove_file(path("deleted"))?;
        assert_eq!(
            snapshot.capture(Some(Instant::now())).map(drop).map_err(|error| error.kind()),
            Err(io::ErrorKind::TimedOut)
        );
        snapshot.capture(None)?;
        let (mut expected, mut found) = (Vec::new(), Vec::new());
        crate::volume::export(root.as_fd(), &mut expected)?;
        fs::write(path("kept"), "late")?;
        snapshot.finish(File::open(target.path())?.as_fd())?;
        crate::volume::export(File::open(target.path())?.as_fd(), &mut found)?;
        assert!(found == expected);
        assert!(target.path().join("sparse").metadata()?.blocks() < 100);
        Ok(())
    }
}
