//! Delivers the edits of a checkout to a volume that tasks also write. Everything blocks.
//!
//! The [`History`] has each file as it was last delivered. A file is sent if the checkout's differs from
//! that, and is written only if the volume's does not. Nothing is ever deleted.

mod apply;
mod scan;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read};
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use aws_lc_rs::digest::{Context, SHA256};
use rustix::fs::{FileType, OFlags, Stat};
use serde::{Deserialize, Serialize};

pub use self::apply::{Report, apply};
pub use self::scan::Scan;
use super::{subtree, tree};

/// For one mount.
pub const FILES_MAX: usize = 100_000;
const LIST_BYTES_MAX: u64 = 64 << 20;
const FORMER_MAX: usize = 8;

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

    fn kind(self) -> FileType {
        FileType::from_raw_mode(self.mode)
    }

    fn content(self) -> (FileType, u64) {
        (self.kind(), self.hash)
    }
}

fn hash(mut content: impl Read) -> io::Result<u64> {
    let (mut context, mut buffer) = (Context::new(&SHA256), vec![0; 64 << 10]);
    while let length @ 1.. = content.read(&mut buffer)? {
        context.update(&buffer[..length]);
    }
    Ok(u64::from_be_bytes(context.finish().as_ref().first_chunk().copied().unwrap_or_default()))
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
}

/// What a volume has received. Its paths are relative to the volume.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct History {
    files: BTreeMap<String, Delivered>,
    /// The next delivery only records the checkout's files below these.
    unknown: BTreeSet<String>,
    /// These have too many files.
    untracked: BTreeSet<String>,
}

impl History {
    fn clear(&mut self, is_cleared: impl Fn(&str) -> bool) {
        self.files.retain(|path, _| !is_cleared(path));
        self.unknown.retain(|path| !is_cleared(path));
        self.untracked.retain(|path| !is_cleared(path));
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
            Some(size) if size.entries > FILES_MAX => _ = self.untracked.insert(top.to_owned()),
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
            self.files.insert(
                path,
                Delivered {
                    version,
                    at,
                    former: Vec::new(),
                    may_be_data: author != Some(stat.st_uid),
                },
            );
        }
        Ok(())
    }

    fn record(&mut self, path: String, version: Version, at: i64) {
        let old = self.files.remove(&path).into_iter();
        let former = old.flat_map(|old| [old.version.hash].into_iter().chain(old.former));
        let former = former.filter(|hash| *hash != version.hash).take(FORMER_MAX).collect();
        self.files.insert(path, Delivered { version, at, former, may_be_data: false });
    }
}

/// The first entry of a delivery's tar archive. The contents of its files and links follow in order.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Edits {
    at: i64,
    /// The paths that containers mount.
    mounts: BTreeSet<String>,
    files: BTreeMap<String, Edit>,
    /// Some of the paths that the checkout no longer has.
    deleted: Vec<String>,
}

impl Edits {
    fn read(input: impl Read, prefix: &str) -> io::Result<Self> {
        let edits: Self = serde_json::from_reader(io::BufReader::new(input.take(LIST_BYTES_MAX)))?;
        let is_plain = |path: &str| {
            path.is_empty() || path.split('/').all(|name| !["", ".", ".."].contains(&name))
        };
        match edits.files.keys().find(|path| !path.starts_with(prefix) || !is_plain(path)) {
            Some(path) => Err(io::Error::other(format!("{path:.200} is no path of a checkout"))),
            None => Ok(edits),
        }
    }
}

/// Decodes the list of a delivery and encodes it again, for the fuzzer.
pub fn reencode_list(bytes: &[u8]) -> io::Result<Vec<u8>> {
    Ok(serde_json::to_vec(&Edits::read(bytes, "")?)?)
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Edit {
    version: Version,
    owner: (u32, u32),
    action: Action,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Action {
    Record,
    Write,
    /// Even if a task has changed it.
    Overwrite,
}

impl Edit {
    fn has_content(&self) -> bool {
        self.action != Action::Record && !self.version.kind().is_dir()
    }
}
