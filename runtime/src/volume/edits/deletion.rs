//! Deletes from a volume what a checkout has deleted.
//!
//! Invariant: a file goes only if it is as it was delivered, and a directory only as a whole.

use std::collections::BTreeSet;
use std::io;
use std::os::fd::{AsFd as _, BorrowedFd};

use super::apply::{Live, Report, exists};
use super::{Edits, History, is_within, join, now_ms};
use crate::volume::subtree::{self, split};
use crate::volume::tree;

/// It has a directory for each deletion, named by its time in milliseconds.
pub(super) const TRASH: &str = "deleted";
pub const TRASH_DAYS: i64 = 30;

/// Removes the deletions that are too old, and returns the path for a new one.
fn rotate(root: BorrowedFd<'_>, trash: &str) -> io::Result<String> {
    let names = subtree::open(root, trash)?.map(|directory| tree::names(directory.as_fd()));
    let names = names.transpose()?.into_iter().flatten().flat_map(String::from_utf8);
    let (times, now) = (BTreeSet::<i64>::from_iter(names.flat_map(|name| name.parse())), now_ms());
    for time in times.range(..now - TRASH_DAYS * 86_400_000) {
        subtree::remove(root, &join(trash, &time.to_string()))?;
    }
    let unused = (now..).find(|time| !times.contains(time)).unwrap_or(now);
    Ok(join(trash, &unused.to_string()))
}

/// Moves the files into a new directory of `trash`.
pub(super) fn delete(
    root: BorrowedFd<'_>,
    history: &mut History,
    edits: &Edits,
    trash: &str,
    report: &mut Report,
) -> io::Result<()> {
    let mut gone = BTreeSet::new();
    for top in edits.removed.iter().filter(|path| !edits.removed.contains(split(path).0)) {
        if !exists(root, top) {
            gone.insert(top.as_str());
        } else if is_as_delivered(root, history, edits, top)? {
            let directory = report.trash.take().map_or_else(|| rotate(root, trash), Ok)?;
            subtree::rename(root, top, &join(report.trash.insert(directory), top))?;
            report.deleted.extend((report.deleted.len() < Report::NAMES_MAX).then(|| top.clone()));
            gone.insert(top);
        } else if report.kept.len() < Report::NAMES_MAX {
            report.kept.push(top.clone());
        }
    }
    for path in &edits.removed {
        let mut above = std::path::Path::new(path).ancestors().filter_map(|above| above.to_str());
        if let Some(old) =
            history.files.get_mut(path).filter(|_| above.any(|top| gone.contains(top)))
        {
            (old.is_deleted, old.at, old.holders) =
                (true, edits.at, Vec::from_iter(edits.checkout));
        }
    }
    Ok(())
}

fn is_as_delivered(
    root: BorrowedFd<'_>,
    history: &History,
    edits: &Edits,
    top: &str,
) -> io::Result<bool> {
    let mut left = vec![top.to_owned()];
    while let Some(path) = left.pop() {
        let Some(old) = history.current(&path).filter(|_| edits.removed.contains(&path)) else {
            return Ok(false);
        };
        let live = Live::of(root, &path)?;
        let Some(live) = live.filter(|live| live.version.content() == old.version.content()) else {
            return Ok(false);
        };
        if live.version.kind().is_dir() {
            let names = tree::names(live.handle.as_fd())?;
            left.extend(names.iter().map(|name| join(&path, &String::from_utf8_lossy(name))));
        }
    }
    Ok(!edits.mounts.iter().any(|mount| is_within(mount, top)))
}
