//! Delivers the edits of a checkout to a volume that tasks also write. Everything blocks.
//!
//! The [`History`] has each file as it was last delivered. A file is sent if the checkout's differs from
//! that, and is written or deleted only if the volume's does not.
//!
//! Invariant: only an overwrite replaces a file that a task may have written, or adds to its directory.

mod apply;
mod checkout;
mod deletion;
mod list;
mod scan;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read};
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use aws_lc_rs::digest::{Context, Digest, SHA256};
use rustix::fs::{FileType, OFlags, Stat};
use serde::{Deserialize, Serialize};

pub use self::apply::{Report, apply};
pub use self::checkout::{Checkout, Commit};
pub use self::deletion::TRASH_DAYS;
pub use self::list::reencode_list;
use self::list::{Action, Edit, Edits};
pub use self::scan::Scan;
use super::{subtree, tree};

/// The history does not list the files of a larger copy.
const CAPTURED_MAX: usize = 100_000;
/// For one delivery, and for a history. Both are held in memory.
const FILES_MAX: usize = 250_000;
const PATH_BYTES_MAX: usize = 32 << 20;
const FORMER_MAX: usize = 8;
const HOLDERS_MAX: usize = 4;
const ALWAYS_READ_BYTES: u64 = 64 << 10;

fn too_large(what: &str) -> io::Error {
    let why =
        format!("{what} more than {FILES_MAX} files, or {} MiB of names", PATH_BYTES_MAX >> 20);
    io::Error::new(io::ErrorKind::FileTooLarge, why)
}

/// One state of a file, a directory or a link.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Version {
    hash: u64,
    /// With the type bits.
    mode: u32,
    size: u64,
    modified: i64,
}

impl Version {
    /// `handle` is a path handle.
    fn read(handle: &OwnedFd, stat: &Stat) -> io::Result<Self> {
        let hash = match FileType::from_raw_mode(stat.st_mode) {
            FileType::RegularFile => hash(subtree::reopen(handle, OFlags::RDONLY)?)?,
            FileType::Symlink => hash(rustix::fs::readlinkat(handle, "", Vec::new())?.as_bytes())?,
            _ => 0,
        };
        Ok(Self {
            hash,
            mode: stat.st_mode,
            size: stat.st_size.cast_unsigned(),
            modified: stat.st_mtime,
        })
    }

    /// The same, but a large file that looks like the `known` version is not read again.
    fn read_since(known: Option<Self>, handle: &OwnedFd, stat: &Stat) -> io::Result<Self> {
        let is_same = |old: &Self| {
            old.size > ALWAYS_READ_BYTES
                && (old.mode, old.size, old.modified)
                    == (stat.st_mode, stat.st_size.cast_unsigned(), stat.st_mtime)
        };
        known.filter(is_same).map_or_else(|| Self::read(handle, stat), Ok)
    }

    fn kind(self) -> FileType {
        FileType::from_raw_mode(self.mode)
    }

    fn content(self) -> (FileType, u64) {
        (self.kind(), self.hash)
    }
}

fn digest(mut context: Context, mut content: impl Read) -> io::Result<Digest> {
    let mut buffer = vec![0; 64 << 10];
    while let length @ 1.. = content.read(&mut buffer)? {
        context.update(&buffer[..length]);
    }
    Ok(context.finish())
}

fn hash(content: impl Read) -> io::Result<u64> {
    let digest = digest(Context::new(&SHA256), content)?;
    Ok(u64::from_be_bytes(digest.as_ref().first_chunk().copied().unwrap_or_default()))
}

fn now_ms() -> i64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default()
        .as_millis()
        .try_into()
        .unwrap_or(0)
}

fn join(directory: &str, name: &str) -> String {
    if directory.is_empty() { name.to_owned() } else { format!("{directory}/{name}") }
}

fn is_within(path: &str, top: &str) -> bool {
    Path::new(path).starts_with(top)
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Delivered {
    version: Version,
    /// In milliseconds, by the checkout's clock.
    at: i64,
    /// The hashes of earlier versions, newest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    former: Vec<u64>,
    /// It was copied from a directory in use, so a task may have written it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    may_be_data: bool,
    /// Another checkout has been compared with that copy, and `version` is that checkout's.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_compared: bool,
    /// The ids of checkouts that have had this version, newest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    holders: Vec<u32>,
    /// A Git commit that has the file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    committed: Option<u64>,
    /// Its only holder has deleted it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_deleted: bool,
}

impl Delivered {
    fn new(version: Version, at: i64, may_be_data: bool) -> Self {
        let (former, holders, committed, is_compared, is_deleted) = Default::default();
        Self { version, at, former, may_be_data, is_compared, holders, committed, is_deleted }
    }

    fn add_holder(&mut self, checkout: Option<u32>, committed: Option<u64>) {
        let others = self.holders.iter().copied().filter(|other| Some(*other) != checkout);
        self.holders = checkout.into_iter().chain(others).take(HOLDERS_MAX).collect();
        self.committed = committed;
    }

    /// Whether only an overwrite may replace it by this version. One that is older than the first which
    /// the volume got comes from a backup.
    fn is_protected_from(&self, new: Version) -> bool {
        self.may_be_data || (self.former.is_empty() && new.modified < self.version.modified)
    }
}

/// What a volume has received. Its paths are relative to the volume.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct History {
    files: BTreeMap<String, Delivered>,
    /// The next delivery only records the checkout's files below these.
    unknown: BTreeSet<String>,
    /// These have too many files to list. An edit there is a file that has changed since `copied_at`.
    untracked: BTreeSet<String>,
    /// For each untracked path, in milliseconds.
    copied_at: BTreeMap<String, i64>,
}

impl History {
    fn clear(&mut self, is_cleared: impl Fn(&str) -> bool) {
        self.files.retain(|path, _| !is_cleared(path));
        self.unknown.retain(|path| !is_cleared(path));
        self.untracked.retain(|path| !is_cleared(path));
        self.copied_at.retain(|path, _| !is_cleared(path));
    }

    /// Supplies the time of each copy for which a stored history has none.
    pub fn complete(&mut self, saved_at_ms: i64) {
        for top in &self.untracked {
            self.copied_at.entry(top.clone()).or_insert(saved_at_ms);
        }
    }

    /// The record of a file, unless a checkout has deleted that.
    fn current(&self, path: &str) -> Option<&Delivered> {
        self.files.get(path).filter(|old| !old.is_deleted)
    }

    /// When the volume last got this path.
    fn received_at(&self, path: &str) -> Option<i64> {
        let copied = || self.copied_at.iter().rfind(|(top, _)| is_within(path, top));
        self.files.get(path).map(|old| old.at).or_else(|| Some(*copied()?.1))
    }

    fn has_capacity_for<'a>(&'a self, paths: impl Iterator<Item = &'a String>) -> bool {
        let all = self.files.keys().chain(paths.filter(|path| !self.files.contains_key(*path)));
        let (count, bytes) =
            all.fold((0, 0), |(count, bytes), path| (count + 1, bytes + path.len()));
        count == self.files.len() || (count <= FILES_MAX && bytes <= PATH_BYTES_MAX)
    }

    /// Notes that it is not known which of the files below `top` came from a checkout.
    pub fn forget(&mut self, top: &str) {
        self.clear(|path| is_within(path, top));
        self.unknown.insert(top.to_owned());
    }

    fn is_unknown(&self, path: &str) -> bool {
        self.unknown.iter().any(|top| is_within(path, top))
    }

    /// Records that `top` is a new copy of the checkout's path, except for the `kept` paths.
    /// No task has written the files that `author` owns.
    pub fn capture(
        &mut self,
        root: BorrowedFd<'_>,
        top: &str,
        kept: &BTreeSet<String>,
        author: Option<u32>,
    ) -> io::Result<()> {
        self.clear(|path| is_within(path, top) && !kept.iter().any(|inner| is_within(path, inner)));
        let (at, mut left) = (now_ms(), Vec::new());
        match subtree::measure(root, top)? {
            Some(size)
                if size.entries > CAPTURED_MAX || size.entries + self.files.len() > FILES_MAX =>
            {
                self.untracked.insert(top.to_owned());
                self.copied_at.insert(top.to_owned(), at);
            }
            size => left.extend(size.map(|_| top.to_owned())),
        }
        while let Some(path) = left.pop() {
            let handle = subtree::open_at(root, &path, OFlags::PATH | OFlags::NOFOLLOW)?;
            let stat = rustix::fs::fstat(&handle)?;
            let version = Version::read(&handle, &stat)?;
            if version.kind().is_dir() {
                let names = tree::names(handle.as_fd())?.into_iter().flat_map(String::from_utf8);
                left.extend(
                    names.map(|name| join(&path, &name)).filter(|inner| !kept.contains(inner)),
                );
            }
            self.files.insert(path, Delivered::new(version, at, author != Some(stat.st_uid)));
        }
        Ok(())
    }

    fn record(&mut self, path: String, edit: Edit, checkout: Option<u32>, at: i64) {
        let (old, Edit { version, action, committed, .. }) = (self.files.remove(&path), edit);
        let may_be_data = action != Action::Overwrite
            && old.as_ref().is_some_and(|old| old.may_be_data && !old.is_deleted);
        let former =
            old.into_iter().flat_map(|old| [old.version.hash].into_iter().chain(old.former));
        let former = former.filter(|hash| *hash != version.hash).take(FORMER_MAX).collect();
        let mut new = Delivered {
            former,
            is_compared: may_be_data,
            ..Delivered::new(version, at, may_be_data)
        };
        new.add_holder(checkout, committed);
        self.files.insert(path, new);
    }
}
