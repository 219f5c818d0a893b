//! The temporary copies of the data that is captured together. Every method blocks.

use std::fs::{self, File};
use std::io::{self, Seek as _};
use std::os::fd::AsFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use runtime::volume::{Baseline, Placeholders, Snapshot, Store};

use crate::backups::manifest::FILE;
use crate::volumes::fill::RESERVE_BYTES;
use crate::volumes::mirrors::Replicated;

/// How long a replicated volume may take to store what its tasks have in memory.
const WRITE_BACK_WITHIN: Duration = Duration::from_secs(600);
/// How often it is checked meanwhile whether its writes have become held.
const LOOK_EVERY: Duration = Duration::from_secs(30);

/// Data that its tasks may be changing.
pub(super) enum Original {
    /// A directory or a file.
    Plain(Arc<File>),
    Replicated(Box<Replicated>),
}

impl Original {
    pub(super) fn directory(&self) -> Option<Arc<File>> {
        let Self::Plain(file) = self else { return None };
        file.metadata().is_ok_and(|found| found.is_dir()).then(|| Arc::clone(file))
    }

    pub(super) fn is_held(&self) -> bool {
        matches!(self, Self::Replicated(volume) if volume.is_held)
    }
}

/// Dropping it deletes the copies.
pub(super) struct Staging {
    store: Store,
    root: PathBuf,
    parts: Vec<Part>,
    /// Of each part, after the last capture.
    placeholders: Mutex<Vec<Placeholders>>,
}

/// A path is the directory of the copy.
enum Part {
    Directory(Snapshot, PathBuf),
    File(File, PathBuf),
    Blocks(Box<Replicated>),
}

impl Staging {
    pub(super) fn prepare(store: Store, originals: Vec<(Original, Baseline)>) -> io::Result<Self> {
        let mut staging = Self {
            root: store.scratch_path(),
            store,
            parts: Vec::new(),
            placeholders: Mutex::default(),
        };
        for (index, original) in originals.into_iter().enumerate() {
            staging.parts.push(Part::prepare(original, staging.root.join(index.to_string()))?);
        }
        Ok(staging)
    }

    pub(super) fn capture(&self, deadline: Option<Instant>) -> io::Result<()> {
        let all = self.parts.iter().map(|part| {
            match part {
                Part::Directory(snapshot, _) => return snapshot.capture(deadline),
                Part::File(file, target) => copy(file, File::create(target.join(FILE))?)?,
                Part::Blocks(volume) => {
                    write_back(volume, deadline)?;
                    volume.snapshot.take()?
                }
            }
            Ok(Placeholders::default())
        });
        *self.placeholders.lock().unwrap_or_else(PoisonError::into_inner) =
            all.collect::<io::Result<_>>().map_err(with_fix)?;
        Ok(())
    }

    pub(super) fn placeholders(&self) -> Vec<Placeholders> {
        self.placeholders.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns the directories of the copies.
    pub(super) fn finish(&self) -> io::Result<Vec<File>> {
        let finish = |part: &Part| match part {
            Part::Directory(snapshot, target) => {
                let target = File::open(target)?;
                snapshot.finish(target.as_fd()).map(|()| target)
            }
            Part::File(_, target) => File::open(target),
            Part::Blocks(volume) => volume.snapshot.mount(),
        };
        self.parts.iter().map(finish).collect()
    }

    /// Fails if a copy was lost while it was read.
    pub(super) fn check(&self) -> io::Result<()> {
        self.parts.iter().try_for_each(|part| match part {
            Part::Blocks(volume) => volume.snapshot.check(),
            Part::Directory(..) | Part::File(..) => Ok(()),
        })
    }
}

impl Part {
    /// Does all that needs no pause.
    fn prepare((original, baseline): (Original, Baseline), target: PathBuf) -> io::Result<Self> {
        let source = match original {
            Original::Plain(source) => source.try_clone()?,
            Original::Replicated(volume) => {
                return write_back(&volume, None).map(|()| Self::Blocks(volume));
            }
        };
        fs::create_dir_all(&target)?;
        if !source.metadata()?.is_dir() {
            return Ok(Self::File(source, target));
        }
        let mut snapshot =
            Snapshot::new(source.into(), target.with_extension("pool"), RESERVE_BYTES)?;
        snapshot.set_baseline(baseline);
        snapshot.prepare().map_err(with_fix).map(|()| Self::Directory(snapshot, target))
    }
}

fn with_fix(error: io::Error) -> io::Error {
    match error.kind() {
        kind @ io::ErrorKind::StorageFull => io::Error::new(
            kind,
            format!(
                "{} the node's free space ({error}); free some, or replicate the volume",
                super::TOO_SLOW
            ),
        ),
        _ => error,
    }
}

fn write_back(volume: &Replicated, deadline: Option<Instant>) -> io::Result<()> {
    if volume.is_held {
        return Ok(());
    }
    let deadline = deadline.unwrap_or_else(|| Instant::now() + WRITE_BACK_WITHIN);
    loop {
        match volume.snapshot.write_back(deadline.min(Instant::now() + LOOK_EVERY)) {
            Err(error)
                if error.kind() == io::ErrorKind::TimedOut
                    && Instant::now() < deadline
                    && !volume.is_held_now() => {}
            result => return result,
        }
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
