//! Checks, repairs and grows a file system that is not mounted. Every function blocks.
//!
//! The programs that do it keep no journal. They therefore work on a snapshot, and the daemon gives
//! the volume all their writes at once after they have succeeded.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use rustix::fs::{SeekFrom, seek};

use crate::daemon::system::{System, block_on};
use crate::mounts::{failure, output, run};
use crate::storage::IMAGE;
use crate::store::{or_absent, sync_directory};
use crate::{Client, Snapshot, Store};

/// `e2fsck` exits with less than this if the file system is now consistent.
const UNCORRECTED: i32 = 4;
/// From this on, it could not do its work.
const FAILED: i32 = 8;
const KEPT: &str = "before-repair";
const UNFINISHED: &str = "before-repair.new";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// Makes the corrections that need no decision.
    Check,
    /// Extends the file system to the size of its image.
    Grow,
    /// Makes all corrections. It can put a copy of the image aside first.
    Repair { keeps_image: bool },
}

/// Returns whether it has changed anything. Damage that remains is `InvalidData`.
fn e2fsck(flags: &[&str], device: &Path) -> io::Result<bool> {
    let check = output("e2fsck", flags, &[device])?;
    match check.status.code() {
        Some(code) if code < UNCORRECTED => Ok(code != 0),
        Some(code) if code < FAILED => {
            Err(io::Error::new(io::ErrorKind::InvalidData, "its file system is damaged"))
        }
        _ => Err(failure("e2fsck", &check)),
    }
}

pub(crate) fn apply(client: &Client, id: u64, change: Change) -> io::Result<()> {
    let snapshot = Snapshot::new(client.clone(), id);
    snapshot.take()?;
    let device = snapshot.device()?;
    match change {
        Change::Check => _ = e2fsck(&["-fp"], &device)?,
        Change::Grow => {
            e2fsck(&["-fp"], &device)?;
            run("resize2fs", &[], &[&device])?;
        }
        Change::Repair { keeps_image } => {
            // One pass may uncover what only the next corrects.
            let is_corrected = e2fsck(&["-fy"], &device)?;
            if is_corrected {
                e2fsck(&["-fy"], &device)?;
            }
            // A repeated command must not replace the state from before the real repair.
            if keeps_image && (is_corrected || !kept_image(&client.store, id).exists()) {
                keep_image(&client.store, id)?;
            }
        }
    }
    client.commit_snapshot(id)
}

/// The image as it was before the last repair.
pub fn kept_image(store: &Store, id: u64) -> PathBuf {
    store.directory(id).join(KEPT)
}

/// Fails with `StorageFull` unless the disk has space for that copy.
pub fn check_space_to_keep(store: &Store, id: u64) -> io::Result<()> {
    let directory = store.directory(id);
    let (image, mut offset, mut bytes) = (fs::File::open(directory.join(IMAGE))?, 0, 0);
    while let Ok(start) = seek(&image, SeekFrom::Data(offset)) {
        offset = seek(&image, SeekFrom::Hole(start))?;
        bytes += offset - start;
    }
    block_on(System::directory(&directory)?.check_space(bytes))
}

fn keep_image(store: &Store, id: u64) -> io::Result<()> {
    let directory = store.directory(id);
    let [image, unfinished, kept] = [IMAGE, UNFINISHED, KEPT].map(|name| directory.join(name));
    let copied = run("cp", &["--sparse=always"], &[&image, &unfinished])
        .and_then(|_| fs::File::open(&unfinished)?.sync_all())
        .and_then(|()| fs::rename(&unfinished, kept));
    or_absent(fs::remove_file(unfinished))?;
    copied.map_err(|error| io::Error::other(format!("cannot keep the old state: {error}")))?;
    sync_directory(&directory)
}
