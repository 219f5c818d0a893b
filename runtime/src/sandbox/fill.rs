//! What a volume has before anybody wrote to it: what the root has at its place.
//!
//!     empty ─▶ all of it in PART ─▶ moved up, name by name ─▶ the owner, PART goes
//!
//! So does Docker. An image whose user is not root would find a directory there that it
//! cannot write to, and what the image brings along would be hidden by nothing.
//!
//! The process does it, in the container's namespaces: owners are the container's, on the
//! volume as in the root. Whoever is killed meanwhile leaves `PART`, and the next goes on.
//!
//! Must never: change a volume in which anything lies already.

use std::fs::File;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;

use rustix::fs::{AtFlags, Dir, FlockOperation, Gid, Mode, OFlags, RenameFlags, Uid, flock};
use rustix::io::Errno;
use rustix::pipe::{PipeFlags, pipe_with};
use rustix::process::{WaitOptions, waitpid};

use super::report::Failure;
use crate::inside::Writer;
use crate::spare;
use crate::sys::{self, Fork};
use crate::unpack::{self, Bounds, DIRECTORY, Digest, Form, Options, Owners, remove_tree};

/// Where in a volume its first files lie until all are there.
const PART: &str = ".first-files-part";

/// Fills an empty volume with what is below `from`; `owners` are kept or all the caller's.
pub(super) fn fill(
    volume: BorrowedFd<'_>,
    from: BorrowedFd<'_>,
    owners: Owners,
) -> Result<(), Failure> {
    let volume = rustix::fs::openat(volume, c".", DIRECTORY, Mode::empty())?;
    // Another container may begin with the same volume; the lock goes with its process.
    flock(&volume, FlockOperation::LockExclusive)?;
    let (has_part, has_others) = (has_part(&volume)?, holds_any(&volume)?);
    if has_others && !has_part {
        return Ok(());
    }
    if !has_others {
        remove_tree(volume.as_fd(), PART.as_bytes())?;
        rustix::fs::mkdirat(&volume, PART, Mode::RWXU)?;
        copy(from, &part(&volume)?, owners)?;
        // Else a power cut could leave names without their bytes, and nobody would know.
        rustix::fs::syncfs(&volume)?;
    }
    move_up(&volume)
}

/// Whether anything lies in a directory beside `PART`: it looks no further than that.
fn holds_any(dir: &OwnedFd) -> Result<bool, Errno> {
    for found in Dir::read_from(dir)? {
        let found = found?;
        let name = found.file_name().to_bytes();
        if !matches!(name, b"." | b"..") && name != PART.as_bytes() {
            return Ok(true);
        }
    }
    Ok(false)
}

fn has_part(volume: &OwnedFd) -> Result<bool, Errno> {
    match rustix::fs::statat(volume, PART, AtFlags::SYMLINK_NOFOLLOW) {
        Err(Errno::NOENT) => Ok(false),
        found => found.map(|_| true),
    }
}

fn part(volume: &OwnedFd) -> Result<OwnedFd, Errno> {
    rustix::fs::openat(volume, PART, DIRECTORY | OFlags::NOFOLLOW, Mode::empty())
}

/// Copies all below a directory, and how that itself looks, as an archive that is written by a
/// child while it is unpacked here: each has its checks.
fn copy(from: BorrowedFd<'_>, to: &OwnedFd, owners: Owners) -> Result<(), Failure> {
    let (read, write) = pipe_with(PipeFlags::CLOEXEC)?;
    let child = match sys::fork()? {
        Fork::Child => {
            drop(read);
            let mut writer = Writer::new(File::from(write));
            let written = writer.directory(from, Path::new(".")).and_then(|()| writer.finish());
            sys::exit_now(i32::from(written.is_err()))
        }
        Fork::Parent(child) => child,
    };
    drop(write);
    let form = Form::Rootfs;
    let options = Options { bounds: Bounds::default(), form, owners, digest: Digest::Skip };
    let unpacked = unpack::unpack(File::from(read), to.as_fd(), &options);
    let ended = rustix::io::retry_on_intr(|| waitpid(Some(child), WaitOptions::empty()))?;
    unpacked.map_err(|error| Failure::because(error.to_string()))?;
    match ended.and_then(|(_, status)| status.exit_status()) {
        Some(0) => Ok(()),
        _ => Err(Failure::because("cannot read that path in the root file system")),
    }
}

fn move_up(volume: &OwnedFd) -> Result<(), Failure> {
    let part = part(volume)?;
    for name in spare::names(part.as_fd())? {
        let name = name.as_c_str();
        match rustix::fs::renameat_with(&part, name, volume, name, RenameFlags::NOREPLACE) {
            Ok(()) | Err(Errno::EXIST) => {}
            Err(error) => return Err(error.into()),
        }
    }
    let stat = rustix::fs::fstat(&part)?;
    let (uid, gid) = (Uid::from_raw(stat.st_uid), Gid::from_raw(stat.st_gid));
    rustix::fs::fchown(volume, Some(uid), Some(gid))?;
    rustix::fs::fchmod(volume, Mode::from_raw_mode(stat.st_mode & 0o7777))?;
    Ok(remove_tree(volume.as_fd(), PART.as_bytes())?)
}
