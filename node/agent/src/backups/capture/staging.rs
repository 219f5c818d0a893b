//! The temporary copies of the directories and files that are captured together. Every method blocks.

use std::fs::{self, File};
use std::io::{self, Seek as _};
use std::os::fd::AsFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::time::Instant;

use runtime::volume::{Snapshot, Store};

use crate::backups::manifest::FILE;
use crate::volumes::fill::RESERVE_BYTES;

/// Dropping it deletes the copies.
pub(super) struct Staging {
    store: Store,
    root: PathBuf,
    /// Each with the directory of its copy.
    parts: Vec<(Part, PathBuf)>,
}

enum Part {
    Directory(Snapshot),
    File(File),
}

impl Staging {
    pub(super) fn prepare(store: Store, sources: &[File]) -> io::Result<Self> {
        let mut staging = Self { root: store.scratch_path(), store, parts: Vec::new() };
        for (index, source) in sources.iter().enumerate() {
            let (source, target) = (source.try_clone()?, staging.root.join(index.to_string()));
            fs::create_dir_all(&target)?;
            let part = match source.metadata()?.is_dir() {
                true => Part::Directory(Snapshot::new(
                    source.into(),
                    target.with_extension("pool"),
                    RESERVE_BYTES,
                )?),
                false => Part::File(source),
            };
            if let Part::Directory(snapshot) = &part {
                snapshot.prepare()?;
            }
            staging.parts.push((part, target));
        }
        Ok(staging)
    }

    pub(super) fn capture(&self, deadline: Option<Instant>) -> io::Result<()> {
        self.parts.iter().try_for_each(|(part, target)| match part {
            Part::Directory(snapshot) => snapshot.capture(deadline),
            Part::File(file) => copy(file, File::create(target.join(FILE))?),
        })
    }

    /// Returns the directories of the copies.
    pub(super) fn finish(&self) -> io::Result<Vec<File>> {
        let finish = |(part, target): &(Part, PathBuf)| {
            let target = File::open(target)?;
            if let Part::Directory(snapshot) = part {
                snapshot.finish(target.as_fd())?;
            }
            Ok(target)
        };
        self.parts.iter().map(finish).collect()
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        if let Err(error) = self.store.discard_scratch(&self.root) {
            tracing::warn!(%error, "cannot delete the temporary copy for a backup");
        }
    }
}

fn copy(mut source: &File, mut target: File) -> io::Result<()> {
    let (found, disk) = (source.metadata()?, rustix::fs::fstatvfs(&target)?);
    if disk.f_bavail.saturating_mul(disk.f_frsize) < RESERVE_BYTES + found.len() {
        return Err(io::ErrorKind::StorageFull.into());
    }
    source.rewind()?;
    io::copy(&mut source, &mut target)?;
    std::os::unix::fs::fchown(&target, Some(found.uid()), Some(found.gid()))?;
    target.set_permissions(found.permissions())?;
    target.set_modified(found.modified()?)
}
