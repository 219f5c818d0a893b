//! Decides whether a file that a checkout lacks was deleted there.
//!
//! Invariant: absence alone is no evidence. An old checkout lacks new files, and a new clone lacks those
//! that Git does not track.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use super::Delivered;

/// The directory from which a delivery comes.
#[derive(Clone, Debug, Default)]
pub struct Checkout {
    /// It stays the same through a move, but not through a copy.
    pub id: Option<u32>,
    /// Whether the volume was filled from it.
    pub is_home: bool,
    /// For each mounted path that is in a Git repository.
    pub commits: BTreeMap<PathBuf, Commit>,
}

/// What Git's `HEAD` has at or below one path.
#[derive(Clone, Debug, Default)]
pub struct Commit {
    /// In seconds.
    pub time: i64,
    pub files: BTreeSet<PathBuf>,
}

impl Commit {
    /// Whether it has this file, or a file in this directory.
    pub fn has(&self, path: &Path) -> bool {
        self.files.range(path.to_owned()..).next().is_some_and(|file| file.starts_with(path))
    }
}

/// One mounted path of a checkout.
#[derive(Clone, Copy, Debug)]
pub(super) struct Mounted<'a> {
    id: Option<u32>,
    commit: Option<&'a Commit>,
}

impl Checkout {
    pub(super) fn mounted(&self, path: &Path) -> Mounted<'_> {
        Mounted { id: self.id, commit: self.commits.get(path) }
    }
}

impl Mounted<'_> {
    pub(super) fn committed(self, source: &Path) -> Option<i64> {
        self.commit.filter(|commit| commit.has(source)).map(|commit| commit.time)
    }

    pub(super) fn holds(self, old: &Delivered) -> bool {
        self.id.is_some_and(|id| old.holders.contains(&id))
    }

    /// Whether the record of a file that it has would not let it delete that later. Clones of one
    /// repository need no entry each.
    pub(super) fn is_unrecorded(self, old: &Delivered, source: &Path) -> bool {
        let is_tracked = self.committed(source).is_some();
        is_tracked != old.committed.is_some()
            || (!is_tracked && !old.may_be_data && self.id.is_some() && !self.holds(old))
    }

    /// For a file that it lacks. One that may be a task's data counts only if Git tracks it.
    pub(super) fn has_deleted(self, old: &Delivered, source: &Path) -> bool {
        let Some(since) = old.committed else { return self.holds(old) && !old.may_be_data };
        self.holds(old) || self.commit.is_some_and(|own| own.time > since || own.has(source))
    }
}
