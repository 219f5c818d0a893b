//! The disk under the journal: its file, and a reserve beside it for when the disk is full.
//!
//!     write ─▶ no room? ─▶ a piece of the reserve is given up ─▶ written after all
//!                                └─ none is left ─▶ an error; nothing was synced
//!
//! A write that finds no room harms nothing, because what was committed is never
//! written over: the store is opened again and the commit made anew. A sync that
//! fails is another matter. Nobody knows then what is on the disk, whatever the
//! error is called, and so it is never taken for a lack of room.
//!
//! The agent's lock keeps others out, so the file itself is not locked.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use redb::{BackendError, StorageBackend};
use rustix::fs::FallocateFlags;
use rustix::io::Errno;

/// What is set aside: the ends of tens of thousands of tasks, or one commit of the largest.
pub(crate) const RESERVE_BYTES: u64 = 8 << 20;

/// What is given up at a time, so that little of it is lost to others who fill the disk.
const PIECE_BYTES: u64 = 1 << 20;

/// The reserve's file within the data directory.
const FILE: &str = "journal.reserve";

/// Room that nobody else on this disk can take.
#[derive(Debug)]
pub(crate) struct Reserve {
    file: File,
    left: AtomicU64,
    /// Since the last look: a write found no room and no reserve.
    ran_out: AtomicBool,
    /// Since the last look: a sync failed.
    unsynced: AtomicBool,
}

impl Reserve {
    /// The reserve in a data directory, as whole as the disk allows.
    pub(crate) fn open(data: &Path) -> io::Result<Self> {
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(false).mode(0o600);
        let file = options.open(data.join(FILE))?;
        let (left, ran_out, unsynced) = Default::default();
        let reserve = Self { file, left, ran_out, unsynced };
        reserve.fill();
        // Of a file that was copied some parts may be missing, and were not to be had.
        reserve.file.set_len(reserve.left())?;
        Ok(reserve)
    }

    pub(crate) fn left(&self) -> u64 {
        self.left.load(Ordering::Acquire)
    }

    /// Bytes that the disk has free beside it; none where that cannot be seen.
    pub(crate) fn free(&self) -> u64 {
        rustix::fs::fstatvfs(&self.file).map_or(0, |it| it.f_bavail.saturating_mul(it.f_frsize))
    }

    /// Sets aside again what was given up, as far as there is room; answers what there is.
    pub(crate) fn fill(&self) -> u64 {
        let mut left = self.left();
        while left < RESERVE_BYTES {
            if let Err(error) = self.take(left) {
                if !is_full(&error) {
                    tracing::warn!(%error, "no room can be set aside for the journal");
                }
                break;
            }
            left += PIECE_BYTES;
        }
        self.left.store(left, Ordering::Release);
        left
    }

    fn take(&self, at: u64) -> io::Result<()> {
        match rustix::fs::fallocate(&self.file, FallocateFlags::empty(), at, PIECE_BYTES) {
            Err(Errno::OPNOTSUPP) => {
                let zeros = vec![0; usize::try_from(PIECE_BYTES).unwrap_or_default()];
                self.file.write_all_at(&zeros, at)
            }
            done => Ok(done?),
        }
    }

    /// Gives a piece up, for who needs it now; `false` where none is left.
    fn give(&self) -> bool {
        let Some(left) = self.left().checked_sub(PIECE_BYTES) else { return false };
        self.left.store(left, Ordering::Release);
        self.file.set_len(left).is_ok()
    }

    /// Whether nothing worse happened since the last look than that there was no room.
    pub(crate) fn ran_out(&self) -> bool {
        let ran_out = self.ran_out.swap(false, Ordering::AcqRel);
        ran_out & !self.unsynced.swap(false, Ordering::AcqRel)
    }
}

/// The journal's file, with that reserve behind it.
#[derive(Debug)]
pub(crate) struct Disk {
    file: File,
    reserve: Arc<Reserve>,
}

impl Disk {
    pub(crate) fn open(path: &Path, reserve: Arc<Reserve>) -> io::Result<Self> {
        let file = OpenOptions::new().read(true).write(true).open(path)?;
        Ok(Self { file, reserve })
    }

    fn with_reserve(&self, attempt: impl Fn() -> io::Result<()>) -> io::Result<()> {
        loop {
            match attempt() {
                Err(error) if is_full(&error) => {
                    if !self.reserve.give() {
                        self.reserve.ran_out.store(true, Ordering::Release);
                        return Err(error);
                    }
                }
                done => return done,
            }
        }
    }
}

impl StorageBackend for Disk {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.file.metadata()?.len())
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        Ok(self.file.read_exact_at(out, offset)?)
    }

    fn set_len(&self, length: u64) -> Result<(), BackendError> {
        Ok(self.with_reserve(|| self.file.set_len(length))?)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        let synced = self.file.sync_data();
        if synced.is_err() {
            self.reserve.unsynced.store(true, Ordering::Release);
        }
        Ok(synced?)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        Ok(self.with_reserve(|| self.file.write_all_at(data, offset))?)
    }
}

/// Whether an error says that the disk, or this user's part of it, is full.
pub(crate) fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reserve_is_given_up_piece_by_piece_and_set_aside_again() {
        use std::os::unix::fs::MetadataExt as _;
        let dir = tempfile::tempdir().expect("a directory");
        let reserve = Reserve::open(dir.path()).expect("a reserve");
        let size = || {
            let found = reserve.file.metadata().expect("it is there");
            (found.len(), found.blocks() * 512)
        };
        assert_eq!((reserve.left(), size().0), (RESERVE_BYTES, RESERVE_BYTES));
        assert!(size().1 >= RESERVE_BYTES, "no more than a length was set aside: {:?}", size());
        let pieces = RESERVE_BYTES / PIECE_BYTES;
        for given in 1..=pieces {
            assert!(reserve.give());
            assert_eq!(size().0, RESERVE_BYTES - given * PIECE_BYTES);
        }
        assert!(!reserve.give(), "it is used up");
        assert_eq!((reserve.fill(), size().0), (RESERVE_BYTES, RESERVE_BYTES));
    }

    /// What is on disk is not known after a failed sync, whatever went before.
    #[test]
    fn only_a_lack_of_room_without_a_failed_sync_is_one() {
        let dir = tempfile::tempdir().expect("a directory");
        let reserve = Reserve::open(dir.path()).expect("a reserve");
        let table =
            [(false, false, false), (true, false, true), (false, true, false), (true, true, false)];
        for (ran_out, unsynced, is_it) in table {
            reserve.ran_out.store(ran_out, Ordering::Release);
            reserve.unsynced.store(unsynced, Ordering::Release);
            assert_eq!(reserve.ran_out(), is_it, "{ran_out} {unsynced}");
            assert!(!reserve.ran_out(), "it was looked at");
        }
    }
}
