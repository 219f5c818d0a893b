//! The files of a directory at one moment, to tell later which of them have not changed.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::os::fd::BorrowedFd;
use std::time::{Duration, SystemTime};

use rustix::fs::Stat;

use super::send::STAMP_MARGIN_S;
use super::snapshot::settled_before;
use super::tree::{self, Entry, Name};

/// It is worth waiting for this much data that was written a moment ago, such as a dump.
const AWAITED_BYTES: u64 = 16 << 20;
/// Or for any, if that may save this many placeholders.
const AWAITED_FILES: usize = 1000;

/// Takes about 20 bytes for each file. Every method blocks.
#[derive(Debug, Default)]
pub struct Baseline {
    /// Later change times are too recent to trust. `None` if the file system's cannot be trusted at all.
    settled: Option<i64>,
    hasher: RandomState,
    /// Whether each file has one name and no extended attributes.
    files: HashMap<u64, bool>,
    recent_bytes: u64,
    recent_files: usize,
    /// What all files take on their disk.
    pub bytes: u64,
}

impl Baseline {
    pub fn take(root: BorrowedFd<'_>) -> io::Result<Self> {
        let first = Self::scan(root)?;
        if first.recent_bytes < AWAITED_BYTES
            && (first.recent_files == 0 || first.recent_files + first.files.len() < AWAITED_FILES)
        {
            return Ok(first);
        }
        drop(first);
        std::thread::sleep(Duration::from_secs(STAMP_MARGIN_S.unsigned_abs() + 1));
        Self::scan(root)
    }

    fn scan(root: BorrowedFd<'_>) -> io::Result<Self> {
        let mut baseline =
            Self { settled: settled_before(root, SystemTime::now())?, ..Self::default() };
        let Some(settled) = baseline.settled else { return Ok(baseline) };
        // A write to a mapped page updates the file's times only if the page was clean.
        rustix::fs::syncfs(root)?;
        tree::walk_with_paths(root, &|_, _| false, &mut |path, entry| {
            if let Entry::File(.., stat) = &entry {
                baseline.bytes += 512 * stat.st_blocks.unsigned_abs();
            }
            match entry {
                Entry::File(_, metadata, _, stat) if stat.st_ctime < settled => {
                    let is_simple = stat.st_nlink == 1 && metadata.xattrs.is_empty();
                    baseline.files.insert(baseline.stamp(path, &stat), is_simple);
                }
                Entry::File(_, metadata, ..) => {
                    baseline.recent_files += 1;
                    baseline.recent_bytes = baseline.recent_bytes.saturating_add(metadata.size)
                }
                _ => {}
            }
            Ok(())
        })?;
        Ok(baseline)
    }

    pub fn is_empty(&self) -> bool {
        self.files.is_empty()
    }

    /// Whether no file or directory has changed since shortly before it was taken.
    pub fn is_current(&self, root: BorrowedFd<'_>) -> io::Result<bool> {
        let Some(settled) = self.settled.filter(|_| self.recent_files == 0) else {
            return Ok(false);
        };
        let (mut is_same, mut files) = (true, 0);
        tree::walk_with_paths(
            root,
            &|path, stat| self.has_simple(path, stat),
            &mut |path, entry| {
                match entry {
                    Entry::Enter(_, metadata) => is_same &= metadata.modified.0 < settled,
                    Entry::File(.., stat) if self.has(path, &stat) => files += 1,
                    Entry::File(..) => is_same = false,
                    Entry::Special(_, metadata) if metadata.kind().is_file() => files += 1,
                    _ => {}
                }
                Ok(())
            },
        )?;
        // A file system that has failed can hide files from a walk.
        rustix::fs::syncfs(root)?;
        Ok(is_same && files == self.files.len())
    }

    pub(super) fn has(&self, path: &[Name], stat: &Stat) -> bool {
        self.files.contains_key(&self.stamp(path, stat))
    }

    pub(super) fn has_simple(&self, path: &[Name], stat: &Stat) -> bool {
        self.files.get(&self.stamp(path, stat)) == Some(&true)
    }

    fn stamp(&self, path: &[Name], stat: &Stat) -> u64 {
        let times = (stat.st_ctime, stat.st_ctime_nsec, stat.st_mtime, stat.st_mtime_nsec);
        self.hasher.hash_one((path, stat.st_ino, stat.st_size, times))
    }
}
