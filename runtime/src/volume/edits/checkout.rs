//! Decides whether a file that a checkout lacks was deleted there.
//!
//! Invariant: absence alone is no evidence. An old checkout lacks new files, and a new clone lacks those
//! that Git does not track.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use aws_lc_rs::digest::{Context, SHA1_FOR_LEGACY_USE_ONLY, SHA256};

use super::{Delivered, digest};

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
    /// The first 64 bits of its id.
    pub id: u64,
    /// The same for it and its recent ancestors.
    pub ancestors: BTreeSet<u64>,
    /// The object id of each file.
    pub files: BTreeMap<PathBuf, String>,
}

impl Commit {
    /// Whether it has this file, or a file in this directory.
    pub fn has(&self, path: &Path) -> bool {
        self.files.range(path.to_owned()..).next().is_some_and(|(file, _)| file.starts_with(path))
    }

    fn is_modified(&self, path: &Path) -> bool {
        let is_sha256 = |id: &str| id.len() == 2 * SHA256.output_len;
        self.files
            .get(path)
            .is_some_and(|id| !blob_id(path, is_sha256(id)).is_ok_and(|own| own == *id))
    }
}

/// Git's id of a file or a link. `git diff` would run the repository's filters.
pub(super) fn blob_id(path: &Path, is_sha256: bool) -> io::Result<String> {
    let found = path.symlink_metadata()?;
    let content: Box<dyn Read> = match found.file_type() {
        kind if kind.is_file() => Box::new(File::open(path)?),
        _ => Box::new(io::Cursor::new(path.read_link()?.into_os_string().into_encoded_bytes())),
    };
    let mut context = Context::new(if is_sha256 { &SHA256 } else { &SHA1_FOR_LEGACY_USE_ONLY });
    context.update(format!("blob {}\0", found.len()).as_bytes());
    Ok(data_encoding::HEXLOWER.encode(digest(context, content)?.as_ref()))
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
    /// The commit that has the file. It must have the same content if a task may have written that.
    pub(super) fn committed(self, old: Option<&Delivered>, source: &Path) -> Option<u64> {
        let may_be_data = old.is_some_and(|old| old.may_be_data && !old.is_deleted);
        let commit = self.commit.filter(|commit| commit.has(source))?;
        (!may_be_data || !commit.is_modified(source)).then_some(commit.id)
    }

    pub(super) fn holds(self, old: &Delivered) -> bool {
        self.id.is_some_and(|id| old.holders.contains(&id))
    }

    fn descends_from(self, id: u64) -> bool {
        self.commit.is_some_and(|commit| commit.ancestors.contains(&id))
    }

    /// Whether the record of a file that it has would not let it delete that later. Clones of one
    /// repository need no entry each.
    pub(super) fn is_unrecorded(self, old: &Delivered, committed: Option<u64>) -> bool {
        match (old.committed, committed) {
            (None, None) => !old.may_be_data && self.id.is_some() && !self.holds(old),
            (Some(known), Some(_)) => !self.descends_from(known),
            _ => true,
        }
    }

    /// For a file that it lacks. One that may be a task's data counts only if Git has its content.
    pub(super) fn has_deleted(self, old: &Delivered, source: &Path) -> bool {
        let Some(known) = old.committed else { return self.holds(old) && !old.may_be_data };
        self.holds(old)
            || (self.descends_from(known) && self.commit.is_some_and(|own| !own.has(source)))
    }
}
