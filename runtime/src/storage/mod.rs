//! Container storage that outlives a task: writable layers and anonymous volumes.
//!
//! ```text
//! layers/OWNER-REPLICA/REVISION/root/{upper,work}
//! volumes/OWNER-NAME
//! ```
//!
//! Both parts of a name are 32 hex digits chosen by the caller, so a name is longer than those
//! that users give to volumes. Storage is deleted only when its owner is removed or, for a layer,
//! when another revision replaces it.

mod copies;
mod diff;
mod shift;

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

pub(crate) use self::copies::{Copies, Mutability, ShiftedCopy};
pub(crate) use self::diff::Diff;
pub use self::diff::DiffFormat;
use crate::call::Caller;
use crate::launch::TaskId;
use crate::order::{self, TASKS};
use crate::sandbox::CHANGES;
use crate::volume::VOLUMES;
use crate::{record, removal};

const LAYERS: &str = "layers";

/// The length of each part of a name.
const PART_BYTES: usize = 32;

/// A writable layer that successive tasks use, one at a time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Layer {
    /// `OWNER-REPLICA`.
    pub name: TaskId,
    /// A launch with another revision discards the layer and starts with an empty one.
    pub revision: TaskId,
    /// Ended tasks. The changes of the first that has some become this layer, if it is new.
    pub inherit: Vec<TaskId>,
}

impl Layer {
    /// Creates the layer or reuses it, with the host ids that start at `id_base`. Blocks.
    pub(crate) fn prepare(&self, caller: &Caller, id_base: Option<u32>) -> io::Result<()> {
        let replica = caller.path().join(LAYERS).join(self.name.as_str());
        let current = replica.join(self.revision.as_str());
        for old in entries(&replica)?.into_iter().filter(|it| *it != current) {
            discard(caller, &old)?;
        }
        DirBuilder::new().recursive(true).mode(0o700).create(&current)?;
        let changes = current.join(CHANGES);
        for task in self.inherit.iter().filter(|_| !changes.exists()) {
            let task = caller.path().join(TASKS).join(task.as_str());
            if !entries(&task.join(CHANGES).join("upper"))?.is_empty()
                && order::open_directory(&task).is_ok_and(|dir| record::is_over(dir.as_fd()))
            {
                or_missing(fs::rename(task.join(CHANGES), &changes))?;
            }
        }
        match id_base {
            Some(base) if changes.exists() => {
                entries(&changes)?.iter().try_for_each(|part| shift::shift_owners(part, base))
            }
            _ => Ok(()),
        }
    }

    /// Opens it, starting from a task's directory.
    pub(crate) fn open(&self, task: BorrowedFd<'_>) -> io::Result<OwnedFd> {
        order::open_below(task, &format!("../../{LAYERS}/{}/{}", self.name, self.revision))
    }
}

/// The owner in the name of a layer or an anonymous volume.
fn owner_of(name: &str) -> Option<&str> {
    let (owner, rest) = name.split_once('-')?;
    (owner.len() == PART_BYTES && rest.len() == PART_BYTES).then_some(owner)
}

/// The layers or anonymous volumes in `dir`, with their owners.
fn owned(dir: &Path) -> io::Result<impl Iterator<Item = (String, PathBuf)> + use<>> {
    let paths = entries(dir)?.into_iter();
    Ok(paths.filter_map(|path| Some((owner_of(path.file_name()?.to_str()?)?.to_owned(), path))))
}

fn all(runtime: &Path) -> io::Result<impl Iterator<Item = (String, PathBuf)>> {
    Ok(owned(&runtime.join(LAYERS))?.chain(owned(&runtime.join(VOLUMES))?))
}

/// The owners that have an anonymous volume. Blocks.
pub(crate) fn volume_owners(runtime: &Path) -> io::Result<BTreeSet<String>> {
    Ok(owned(&runtime.join(VOLUMES))?.map(|(owner, _)| owner).collect())
}

/// The owners that have a writable layer. Blocks.
pub(crate) fn layer_owners(runtime: &Path) -> io::Result<BTreeSet<String>> {
    Ok(owned(&runtime.join(LAYERS))?.map(|(owner, _)| owner).collect())
}

/// Deletes the writable layers of these owners, and none of their volumes. Blocks.
pub(crate) fn remove_layers(caller: &Caller, owners: &BTreeSet<String>) -> io::Result<()> {
    let mut theirs =
        owned(&caller.path().join(LAYERS))?.filter(|(owner, _)| owners.contains(owner));
    theirs.try_for_each(|(_, path)| discard(caller, &path))
}

/// The owners that have storage. Blocks.
pub(crate) fn owners(runtime: &Path) -> io::Result<BTreeSet<String>> {
    Ok(all(runtime)?.map(|(owner, _)| owner).collect())
}

/// Deletes the storage of these owners. Blocks.
pub(crate) fn remove(caller: &Caller, owners: &BTreeSet<String>) -> io::Result<()> {
    let mut theirs = all(caller.path())?.filter(|(owner, _)| owners.contains(owner));
    theirs.try_for_each(|(_, path)| discard(caller, &path))
}

/// The prefix of trees that are being deleted.
pub(crate) const DISCARDED: &str = ".old-storage-";

/// Deletes a tree, including files of a rootless container's subordinate ids.
pub(crate) fn discard(caller: &Caller, path: &Path) -> io::Result<()> {
    let tasks = caller.path().join(TASKS);
    let name = format!("{DISCARDED}{}", record::unix_ns());
    match fs::rename(path, tasks.join(&name)) {
        Ok(()) => removal::remove(caller, &order::open_directory(&tasks)?, &name),
        // Volumes may be on a disk of their own.
        Err(_) => or_missing(fs::remove_dir_all(path)),
    }
}

fn entries(dir: &Path) -> io::Result<Vec<PathBuf>> {
    or_missing(fs::read_dir(dir).and_then(|all| all.map(|it| Ok(it?.path())).collect()))
}

fn or_missing<T: Default>(result: io::Result<T>) -> io::Result<T> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(T::default()),
        other => other,
    }
}
