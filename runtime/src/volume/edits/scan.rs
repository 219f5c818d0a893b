//! The checkout's side of a delivery.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{FileType, Mode, OFlags};

use super::checkout::{Checkout, Mounted};
use super::{
    Action, Edit, Edits, FILES_MAX, History, Version, hash, is_within, join, now_ms, too_large,
};
use crate::volume::archive::{Exact, empty_header};
use crate::volume::outdated;
use crate::volume::subtree::{ENTRY_BYTES, split};

const DELETED_MAX: usize = 100;

/// How a checkout differs from what a volume has received.
#[derive(Debug, Default)]
pub struct Scan {
    edits: Edits,
    sources: BTreeMap<String, PathBuf>,
    is_home: bool,
    /// What is not delivered, by reason.
    pub skipped: BTreeMap<&'static str, Vec<PathBuf>>,
    /// The mounted directories from which it would delete everything. That needs an overwrite, because a
    /// disk may be absent, or the user may have freed space.
    pub emptied: Vec<PathBuf>,
}

impl Scan {
    /// `mounts` has the checkout's path for each path of the volume. Files at or below those to
    /// `overwrite` are sent in any case.
    pub fn new(
        history: &History,
        mounts: &BTreeMap<String, PathBuf>,
        overwrite: &[PathBuf],
        checkout: &Checkout,
    ) -> io::Result<Self> {
        let edits = Edits {
            at: now_ms(),
            mounts: mounts.keys().cloned().collect(),
            checkout: checkout.id,
            ..Edits::default()
        };
        let mut scan = Self { edits, is_home: checkout.is_home, ..Self::default() };
        for (top, source) in mounts {
            scan.mount(history, checkout.mounted(source), (top, source), overwrite)?;
        }
        Ok(scan)
    }

    /// Replaces a live file by a draft, unless it has changed since it was `read`. `is_mounted` is set if a
    /// container mounts the file itself.
    pub fn of_draft(path: &str, read: &[u8], draft: &Path, is_mounted: bool) -> io::Result<Self> {
        let handle = File::open(draft)?.into();
        let version = Version::read(&handle, &rustix::fs::fstat(&handle)?)?;
        let edit =
            Edit { version, owner: (0, 0), action: Action::Rewrite(hash(read)?), committed: None };
        let edits = Edits {
            mounts: is_mounted.then(|| path.to_owned()).into_iter().collect(),
            files: [(path.to_owned(), edit)].into(),
            ..Edits::default()
        };
        Ok(Self { edits, sources: [(path.to_owned(), draft.to_owned())].into(), ..Self::default() })
    }

    fn skip(&mut self, why: &'static str, source: &Path) {
        self.skipped.entry(why).or_default().push(source.to_owned());
    }

    fn mount(
        &mut self,
        history: &History,
        own: Mounted<'_>,
        (top, mounted): (&str, &Path),
        overwrite: &[PathBuf],
    ) -> io::Result<()> {
        let is_first = history.received_at(top).is_none() && !history.is_unknown(top);
        let (mut left, mut seen, mut listed) =
            (vec![(top.to_owned(), mounted.to_owned())], BTreeSet::new(), BTreeSet::new());
        let mut is_emptied = false;
        while let Some((path, source)) = left.pop() {
            seen.extend(history.files.get_key_value(&path).map(|(known, _)| known));
            if path != top && self.edits.mounts.contains(&path) {
                continue;
            }
            let is_forced = overwrite.iter().any(|forced| source.starts_with(forced));
            let children = self.entry(history, own, (&path, &source), is_forced);
            if self.edits.files.len() > FILES_MAX {
                return Err(too_large(&format!("with {}, the edits are", mounted.display())));
            }
            match children {
                Ok(None) => {}
                Ok(Some(names)) => {
                    left.extend(names.iter().map(|name| (join(&path, name), source.join(name))));
                    is_emptied |= path == top && names.is_empty() && !is_forced;
                    listed.insert(path);
                }
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                // A service must not start on a part of its data.
                Err(error) if is_first || is_forced => {
                    return Err(io::Error::other(format!("{}: {error}", source.display())));
                }
                Err(_) if history.received_at(&path).is_some_and(|at| changed_at(&source) < at) => {
                }
                Err(_) => self.skip("it cannot be read", &source),
            }
        }
        let has_note = mounted.join(outdated::NOTE).exists();
        // A directory comes before its entries.
        let mut absent = BTreeSet::new();
        for (path, old) in history.files.iter().filter(|(path, _)| !seen.contains(*path)) {
            let is_outermost = listed.contains(split(path).0);
            let has_mount = || self.edits.mounts.iter().any(|mount| is_within(mount, path));
            if old.is_deleted || !(is_outermost || absent.contains(split(path).0)) || has_mount() {
                continue;
            }
            absent.insert(path.as_str());
            let source = mounted.join(Path::new(path).strip_prefix(top).unwrap_or(path.as_ref()));
            if own.has_deleted(old, &source) {
                if is_emptied {
                    self.emptied.push(mounted.to_owned());
                    break;
                }
                self.edits.removed.insert(path.clone());
            } else if is_outermost
                && !(is_emptied || has_note && old.may_be_data)
                && self.edits.deleted.len() < DELETED_MAX
            {
                self.edits.deleted.insert(path.clone());
            }
        }
        Ok(())
    }

    /// Returns the names in a directory.
    fn entry(
        &mut self,
        history: &History,
        own: Mounted<'_>,
        (path, source): (&str, &Path),
        is_forced: bool,
    ) -> io::Result<Option<Vec<String>>> {
        // A mount follows a link, as it does on the host.
        let links =
            if self.edits.mounts.contains(path) { OFlags::empty() } else { OFlags::NOFOLLOW };
        let handle =
            rustix::fs::open(source, OFlags::PATH | OFlags::CLOEXEC | links, Mode::empty())?;
        let (stat, old) =
            (rustix::fs::fstat(&handle)?, history.files.get(path).filter(|_| !is_forced));
        let is_unlisted = old.is_none() && !is_forced;
        if is_unlisted && history.received_at(path).is_some_and(|at| changed_at(source) < at) {
            return self.names(source, FileType::from_raw_mode(stat.st_mode));
        }
        let version = Version::read_since(old.map(|old| old.version), &handle, &stat)?;
        let is_executable = |version: Version| version.mode & 0o100 != 0;
        let action = match old {
            _ if !matches!(
                version.kind(),
                FileType::RegularFile | FileType::Directory | FileType::Symlink
            ) =>
            {
                None
            }
            _ if is_forced => Some(Action::Overwrite),
            None if history.is_unknown(path) => Some(Action::Record),
            Some(old) if old.is_deleted && changed_at(source) < old.at && !own.holds(old) => {
                self.skip("another checkout has deleted it; --overwrite delivers it", source);
                None
            }
            Some(old) if old.is_deleted => Some(Action::Write),
            // A new clone may have the seed of a file that a task has rewritten since.
            Some(old) if old.may_be_data && !old.is_compared && !self.is_home => {
                Some(Action::Record)
            }
            // Another checkout may only have another umask.
            Some(old)
                if self.is_home
                    && version.kind().is_dir()
                    && old.version.mode != version.mode
                    && changed_at(source) >= old.at =>
            {
                Some(Action::Write)
            }
            Some(old)
                if old.version.content() == version.content()
                    && is_executable(old.version) == is_executable(version) =>
            {
                let committed = own.committed(Some(old), source);
                if own.is_unrecorded(old, committed) {
                    self.edits.held.insert(path.to_owned(), committed);
                }
                None
            }
            Some(old)
                if changed_at(source) < old.at
                    && (old.former.contains(&version.hash)
                        || version.modified < old.version.modified) =>
            {
                self.skip(
                    "another checkout has delivered a newer version; --overwrite replaces that",
                    source,
                );
                None
            }
            _ => Some(Action::Write),
        };
        if let Some(action) = action {
            let (owner, committed) = ((stat.st_uid, stat.st_gid), own.committed(old, source));
            self.edits.files.insert(path.to_owned(), Edit { version, owner, action, committed });
            self.sources.insert(path.to_owned(), source.to_owned());
        }
        self.names(source, version.kind())
    }

    fn names(&mut self, source: &Path, kind: FileType) -> io::Result<Option<Vec<String>>> {
        if !kind.is_dir() {
            return Ok(None);
        }
        let mut names = Vec::new();
        for entry in source.read_dir()? {
            match entry?.file_name().into_string() {
                Ok(name) if outdated::is_own(&name) => {}
                Ok(name) => names.push(name),
                Err(name) => self.skip("its name is not UTF-8", &source.join(name)),
            }
        }
        Ok(Some(names))
    }

    pub fn is_empty(&self) -> bool {
        let Edits { files, deleted, removed, held, .. } = &self.edits;
        files.is_empty() && deleted.is_empty() && removed.is_empty() && held.is_empty()
    }

    /// Whether the checkout has deleted a file since it was delivered.
    pub fn removes_files(&self) -> bool {
        !self.edits.removed.is_empty()
    }

    /// The space that it needs in the volume.
    pub fn bytes(&self) -> u64 {
        self.edits
            .files
            .values()
            .filter(|edit| edit.has_content())
            .map(|edit| edit.version.size.max(ENTRY_BYTES))
            .sum()
    }

    /// A check needs no contents.
    pub fn write(&self, is_check: bool, output: impl Write) -> io::Result<()> {
        let mut archive = tar::Builder::new(output);
        let mut add = |size: u64, content: &mut dyn Read| {
            let mut header = empty_header(tar::EntryType::Regular);
            header.set_size(size);
            archive.append_data(&mut header, "edit", content)
        };
        let list = serde_json::to_vec(&self.edits)?;
        Edits::check_size(list.len() as u64)?;
        add(list.len() as u64, &mut &list[..])?;
        for (path, Edit { version, .. }) in
            self.edits.files.iter().filter(|(_, edit)| !is_check && edit.has_content())
        {
            if version.kind().is_symlink() {
                let target = self.sources[path].read_link()?.into_os_string().into_encoded_bytes();
                add(target.len() as u64, &mut &target[..])?;
            } else {
                add(version.size, &mut Exact(File::open(&self.sources[path])?.take(version.size)))?;
            }
        }
        archive.into_inner()?.flush()
    }
}

fn changed_at(source: &Path) -> i64 {
    let time = |found: std::fs::Metadata| found.ctime() * 1000 + found.ctime_nsec() / 1_000_000;
    [source.symlink_metadata(), source.metadata()]
        .into_iter()
        .flatten()
        .map(time)
        .max()
        .unwrap_or(0)
}
