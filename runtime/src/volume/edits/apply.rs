//! The volume's side of a delivery. All contents are on disk before the first file changes.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Seek as _};
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use rustix::fs::{AtFlags, FileType, Gid, Mode, OFlags, Stat, Uid};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use super::{Action, Edit, Edits, History, Version, deletion, hash, is_within, join, too_large};
use crate::volume::subtree::{self, Staging};
use crate::volume::{ownership, tree};

const LINK_BYTES_MAX: u64 = 4096;

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    pub written: usize,
    /// Those of them that had another content.
    pub replaced: Vec<String>,
    /// These would replace or add to what a task may have written. Nothing is written then.
    pub conflicts: Vec<String>,
    /// It is not known which side has changed these.
    pub differing: Vec<String>,
    pub deleted: Vec<String>,
    /// The directory of the volume that has the deleted files, unless tasks would see them there.
    pub trash: Option<String>,
    /// The checkout lacks these, but they stay.
    pub kept: Vec<String>,
}

impl Report {
    /// Each list is cut here.
    pub const NAMES_MAX: usize = 50;
}

pub(super) struct Live {
    pub(super) handle: OwnedFd,
    stat: Stat,
    pub(super) version: Version,
}

impl Live {
    pub(super) fn of(root: BorrowedFd<'_>, path: &str) -> io::Result<Option<Self>> {
        let handle = match subtree::open_at(root, path, OFlags::PATH | OFlags::NOFOLLOW) {
            Err(Errno::NOENT) => return Ok(None),
            handle => handle?,
        };
        let stat = rustix::fs::fstat(&handle)?;
        Ok(Some(Self { version: Version::read(&handle, &stat)?, handle, stat }))
    }
}

fn is_empty(directory: &OwnedFd) -> io::Result<bool> {
    Ok(tree::names(directory.as_fd())?.iter().all(|name| name == Staging::NAME.as_bytes()))
}

pub(super) fn exists(root: BorrowedFd<'_>, path: &str) -> bool {
    subtree::open_at(root, path, OFlags::PATH | OFlags::NOFOLLOW).is_ok()
}

/// Whether a task may have written this directory, or one of its entries.
fn has_data(root: BorrowedFd<'_>, history: &History, directory: &str) -> io::Result<bool> {
    if history.current(directory).is_some_and(|old| old.may_be_data) {
        return Ok(true);
    }
    for name in tree::names(subtree::open_at(root, directory, OFlags::PATH)?.as_fd())? {
        let path = join(directory, &String::from_utf8_lossy(&name));
        let Ok(handle) = subtree::open_at(root, &path, OFlags::PATH | OFlags::NOFOLLOW) else {
            return Ok(true);
        };
        let stat = rustix::fs::fstat(&handle)?;
        let is_data = match history.current(&path) {
            _ if path == Staging::NAME => false,
            // A nested mount leaves an empty directory.
            None => !(subtree::kind(&handle)?.is_dir() && is_empty(&handle)?),
            Some(old) if old.may_be_data => true,
            Some(old) => {
                Version::read_since(Some(old.version), &handle, &stat)?.content()
                    != old.version.content()
            }
        };
        if is_data {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The directory that gains an entry for this new path, unless it is outside all mounts.
fn extended_directory<'a>(
    root: BorrowedFd<'_>,
    (history, edits): (&History, &Edits),
    path: &'a str,
) -> Option<&'a str> {
    let mut above = Path::new(path).ancestors().skip(1).filter_map(|above| above.to_str());
    let is_mounted = |directory: &&str| {
        history.received_at(directory).is_some()
            || edits.mounts.iter().any(|mount| is_within(directory, mount))
    };
    above.find(|above| exists(root, above)).filter(is_mounted)
}

/// Reads the output of [`Scan::write`](super::Scan::write), whose paths must start with `prefix`.
/// Without a prefix, tasks see the whole volume, so it cannot keep deleted files.
/// `reserve` gets the size of its list before that is decoded.
pub fn apply(
    root: BorrowedFd<'_>,
    history: &mut History,
    prefix: &str,
    is_check: bool,
    reserve: impl FnOnce(u64) -> io::Result<()>,
    input: impl Read,
) -> io::Result<Report> {
    let mut archive = tar::Archive::new(input);
    let mut entries = archive.entries()?.raw(true);
    let mut next = || entries.next().unwrap_or(Err(io::ErrorKind::UnexpectedEof.into()));
    let list = next()?;
    Edits::check_size(list.size())?;
    reserve(list.size())?;
    let edits = Edits::read(list, prefix)?;
    if !history.has_capacity_for(edits.files.keys()) {
        history.files.retain(|path, _| edits.files.contains_key(path) || exists(root, path));
        if !history.has_capacity_for(edits.files.keys()) {
            return Err(too_large("the volume would have received"));
        }
    }
    let only_records = edits.files.values().all(|edit| edit.action == Action::Record);
    if is_check || (only_records && edits.removed.is_empty()) {
        let report = compare(root, history, &edits)?;
        if !is_check {
            record(history, edits);
        }
        return Ok(report);
    }
    let _staging = Staging::new(root)?;
    let staged = subtree::open_at(root, Staging::NAME, OFlags::DIRECTORY)?;
    let numbered =
        || edits.files.iter().enumerate().map(|(at, (path, edit))| (at.to_string(), path, edit));
    let at =
        |path: &str, error: io::Error| io::Error::new(error.kind(), format!("{path}: {error}"));
    for (name, path, edit) in numbered().filter(|(.., edit)| edit.has_content()) {
        stage(&staged, &name, edit, next()?).map_err(|error| at(path, error))?;
    }
    rustix::fs::syncfs(&staged)?;
    let mut report = compare(root, history, &edits)?;
    if report.conflicts.is_empty() {
        for (name, path, edit) in numbered().filter(|(.., edit)| edit.action != Action::Record) {
            let has_new_mode = !matches!(edit.action, Action::Rewrite(_))
                && history.current(path).is_some_and(|old| old.version.mode != edit.version.mode);
            let target =
                Target { root, path, has_new_mode, is_mounted: edits.mounts.contains(path) };
            target.write(edit, (&staged, &name)).map_err(|error| at(path, error))?;
        }
        let trash = join(if prefix.is_empty() { Staging::NAME } else { "" }, deletion::TRASH);
        deletion::delete(root, history, &edits, &trash, &mut report)?;
        report.trash.take_if(|_| prefix.is_empty());
        rustix::fs::syncfs(&staged)?;
        record(history, edits);
    }
    Ok(report)
}

fn record(history: &mut History, Edits { at, mounts, mut files, held, checkout, .. }: Edits) {
    files.retain(|_, edit| !matches!(edit.action, Action::Rewrite(_)));
    for (path, committed) in held {
        history.files.entry(path).and_modify(|old| old.add_holder(checkout, committed));
    }
    history.unknown.retain(|top| {
        !mounts.iter().any(|mount| {
            files.contains_key(mount) && (is_within(top, mount) || is_within(mount, top))
        })
    });
    files.into_iter().for_each(|(path, edit)| history.record(path, edit, checkout, at));
}

fn compare(root: BorrowedFd<'_>, history: &History, edits: &Edits) -> io::Result<Report> {
    let (mut report, mut directories) = (Report::default(), BTreeMap::new());
    for (path, edit) in &edits.files {
        let (live, mut is_blocked) = match Live::of(root, path) {
            Err(error)
                if matches!(Errno::from_io_error(&error), Some(Errno::LOOP | Errno::NOTDIR)) =>
            {
                (None, true)
            }
            live => (live?, false),
        };
        let mut content = live.as_ref().map(|live| live.version.content());
        let delivered = history.current(path);
        let old = delivered.map(|old| old.version.content());
        if let Some(live) =
            live.filter(|live| live.version.kind().is_dir() != edit.version.kind().is_dir())
        {
            // A mount whose file was missing has left an empty directory.
            is_blocked = !live.version.kind().is_dir() || !is_empty(&live.handle)?;
            content = content.and(old);
        }
        let mut touches_data = || match delivered {
            _ if content != old => Ok(true),
            Some(delivered) => Ok(delivered.is_protected_from(edit.version)),
            None => extended_directory(root, (history, edits), path).map_or(Ok(false), |above| {
                if !directories.contains_key(above) {
                    directories.insert(above, has_data(root, history, above)?);
                }
                io::Result::Ok(directories[above])
            }),
        };
        match edit.action {
            _ if content == Some(edit.version.content()) && !is_blocked => {}
            Action::Record if old == Some(edit.version.content()) => {}
            Action::Record => report.differing.push(path.clone()),
            Action::Rewrite(read) if content != Some((FileType::RegularFile, read)) => {
                report.conflicts.push(path.clone())
            }
            _ if is_blocked || (edit.action == Action::Write && touches_data()?) => {
                report.conflicts.push(path.clone())
            }
            _ => {
                report.written += usize::from(edit.has_content());
                report.replaced.extend(
                    (content.is_some() && report.replaced.len() < Report::NAMES_MAX)
                        .then(|| path.clone()),
                );
            }
        }
    }
    let kept = edits.deleted.iter().filter(|path| exists(root, path));
    report.kept = kept.take(Report::NAMES_MAX).cloned().collect();
    report.conflicts.truncate(Report::NAMES_MAX);
    report.differing.truncate(Report::NAMES_MAX);
    Ok(report)
}

fn stage(directory: &OwnedFd, name: &str, edit: &Edit, mut content: impl Read) -> io::Result<()> {
    let found = if edit.version.kind().is_symlink() {
        let mut target = Vec::new();
        content.take(LINK_BYTES_MAX).read_to_end(&mut target)?;
        rustix::fs::symlinkat(&target[..], directory, name)?;
        hash(&target[..])?
    } else {
        let flags = OFlags::RDWR | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        let mut file =
            File::from(rustix::fs::openat(directory, name, flags, Mode::RUSR | Mode::WUSR)?);
        crate::volume::holes::copy(&mut content, file.as_fd())?;
        file.set_modified(
            UNIX_EPOCH + Duration::from_secs(edit.version.modified.try_into().unwrap_or(0)),
        )?;
        file.rewind()?;
        hash(file)?
    };
    (found == edit.version.hash)
        .then_some(())
        .ok_or_else(|| io::Error::other("it changed while it was sent"))
}

struct Target<'a> {
    root: BorrowedFd<'a>,
    path: &'a str,
    has_new_mode: bool,
    is_mounted: bool,
}

impl Target<'_> {
    /// A file keeps the owner and the mode that a task gave it.
    fn write(&self, edit: &Edit, (staged, name): (&OwnedFd, &str)) -> io::Result<()> {
        let (mut live, kind) = (Live::of(self.root, self.path)?, edit.version.kind());
        if kind.is_dir() {
            ownership::create_below(&self.root.try_clone_to_owned()?, self.path)?;
            if let Some(live) = live.as_ref().filter(|_| self.has_new_mode) {
                return ownership::set_mode(&live.handle, edit.version.mode);
            }
            let created =
                live.is_none().then(|| subtree::open_at(self.root, self.path, OFlags::PATH));
            return created.map_or(Ok(()), |directory| {
                set_access(&directory?, edit.owner, edit.version.mode)
            });
        }
        let (parent, own_name) = subtree::parent(self.root, self.path)?;
        if live
            .take_if(|live| live.version.kind() != kind)
            .is_some_and(|live| live.version.kind().is_dir())
        {
            rustix::fs::unlinkat(&parent, own_name, AtFlags::REMOVEDIR)?;
        }
        let owner = live.as_ref().map_or(edit.owner, |live| (live.stat.st_uid, live.stat.st_gid));
        let mode = live
            .as_ref()
            .filter(|_| !self.has_new_mode)
            .map_or(edit.version.mode, |live| live.version.mode);
        match live {
            Some(live) if live.version.hash == edit.version.hash => {
                set_access(&live.handle, owner, mode)
            }
            // A container that mounts the file itself would keep the old inode.
            Some(live) if self.is_mounted && kind.is_file() => {
                let mut file = subtree::reopen(&live.handle, OFlags::WRONLY)?;
                let length = io::copy(
                    &mut subtree::open(staged.as_fd(), name)?.ok_or(io::ErrorKind::NotFound)?,
                    &mut file,
                )?;
                file.set_len(length)?;
                set_access(&live.handle, owner, mode)
            }
            _ => {
                set_access(
                    &subtree::open_at(staged.as_fd(), name, OFlags::PATH | OFlags::NOFOLLOW)?,
                    owner,
                    mode,
                )?;
                Ok(rustix::fs::renameat(staged, name, parent, own_name)?)
            }
        }
    }
}

fn set_access(handle: &OwnedFd, (uid, gid): (u32, u32), mode: u32) -> io::Result<()> {
    if rustix::process::geteuid().is_root() && uid.max(gid) < u32::MAX {
        rustix::fs::chownat(
            handle,
            "",
            Some(Uid::from_raw(uid)),
            Some(Gid::from_raw(gid)),
            AtFlags::EMPTY_PATH,
        )?;
    }
    if subtree::kind(handle)?.is_symlink() { Ok(()) } else { ownership::set_mode(handle, mode) }
}
