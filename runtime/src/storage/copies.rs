//! Copies of image layers with shifted owners, for kernels whose overlayfs refuses idmapped layers.
//!
//! All containers of such a host share one id range, as under Docker's `userns-remap`, so each
//! layer is copied once. A copy is never removed while a task uses it.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use super::{entries, or_missing, shift};
use crate::image::Digest;

/// In a copy's directory: the files.
const TREE: &str = "tree";

/// In the same place: a link to the original. It is written last and marks the copy as complete.
const SOURCE: &str = "source";

/// The files of a copy, which is kept while this exists.
pub(crate) type ShiftedCopy = Arc<PathBuf>;

/// Whether an original can change between launches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mutability {
    Fixed,
    Changing,
}

#[derive(Debug)]
pub(crate) struct Copies {
    dir: PathBuf,
    used: Mutex<BTreeMap<PathBuf, Weak<PathBuf>>>,
    /// Held while copies are made or removed.
    changing: Mutex<()>,
}

impl Copies {
    pub(crate) fn new(runtime: &Path) -> Self {
        Self { dir: runtime.join("shifted"), used: Mutex::default(), changing: Mutex::default() }
    }

    /// A copy of `source` with the ids that start at `base`. Blocks.
    pub(crate) fn get(
        &self,
        source: &Path,
        kind: Mutability,
        base: u32,
    ) -> io::Result<ShiftedCopy> {
        let mut changed = (0, 0);
        if kind == Mutability::Changing {
            shift::walk(source, |_, it| {
                changed = changed.max((it.ctime(), it.ctime_nsec()));
                Ok(())
            })?;
        }
        let key = format!("{} {} {changed:?} {base}", source.display(), source.metadata()?.ino());
        let dir =
            self.dir.join(data_encoding::HEXLOWER.encode(Digest::of(key.as_bytes()).as_bytes()));
        let _one = self.changing.lock().unwrap_or_else(PoisonError::into_inner);
        if !dir.join(SOURCE).exists() {
            self.remove_unused(|original| original == source || !original.exists())?;
            copy(source, &dir, base)?;
        }
        Ok(self.hold(dir.join(TREE)))
    }

    /// Marks a copy as used.
    pub(crate) fn hold(&self, tree: PathBuf) -> ShiftedCopy {
        let mut used = self.used.lock().unwrap_or_else(PoisonError::into_inner);
        let held = used.get(&tree).and_then(Weak::upgrade).unwrap_or_else(|| tree.clone().into());
        used.insert(tree, Arc::downgrade(&held));
        held
    }

    /// Removes the unused copies of layers that no longer exist. Blocks.
    pub(crate) fn sweep(&self) -> io::Result<()> {
        let _one = self.changing.lock().unwrap_or_else(PoisonError::into_inner);
        self.remove_unused(|original| !original.exists())
    }

    fn remove_unused(&self, is_stale: impl Fn(&Path) -> bool) -> io::Result<()> {
        let mut used = self.used.lock().unwrap_or_else(PoisonError::into_inner);
        used.retain(|_, held| held.strong_count() > 0);
        for dir in entries(&self.dir)? {
            let original = fs::read_link(dir.join(SOURCE)).ok();
            if !used.contains_key(&dir.join(TREE)) && original.is_none_or(|it| is_stale(&it)) {
                or_missing(fs::remove_file(dir.join(SOURCE)))?;
                fs::remove_dir_all(dir)?;
            }
        }
        Ok(())
    }
}

fn copy(source: &Path, dir: &Path, base: u32) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    let tree = dir.join(TREE);
    // GNU cp keeps whiteouts, extended attributes, hard links and holes, and clones where it can.
    let copied =
        Command::new("cp").args(["-axT", "--reflink=auto"]).args([source, &tree]).output()?;
    if !copied.status.success() {
        or_missing(fs::remove_dir_all(dir))?;
        let errors = String::from_utf8_lossy(&copied.stderr);
        return Err(io::Error::other(errors.lines().next().unwrap_or("cp failed").to_owned()));
    }
    shift::shift_owners(&tree, base)?;
    rustix::fs::syncfs(File::open(dir)?)?;
    symlink(source, dir.join(SOURCE))
}
