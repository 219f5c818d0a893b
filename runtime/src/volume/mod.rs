//! Volumes: named directories that the runtime keeps beyond the tasks that use them.
//!
//! They lie in `volumes/` of the runtime's directory, which nobody but root (or the
//! runtime's own user) may enter: files in them belong on disk to the ids that they
//! have inside of containers, so a set-user-id program in one is root's.

mod archive;
mod baseline;
mod chunks;
pub mod edits;
mod frames;
pub(crate) mod holes;
pub mod outdated;
pub mod ownership;
mod receive;
mod send;
mod snapshot;
mod store;
pub mod subtree;
mod users;

/// Whether it names a volume, or a path inside one.
pub(crate) fn is_mountable(name: &str) -> bool {
    let depth = if name.starts_with(".mirror-") { 1 } else { 0 };
    let (volume, inside) =
        name.split_at(name.match_indices('/').nth(depth).map_or(name.len(), |(at, _)| at));
    (crate::plan::is_volume_name(volume) || is_mirror_name(volume))
        && inside
            .split('/')
            .skip(1)
            .all(|name| !["", ".", ".."].contains(&name) && !name.contains('\0'))
}
/// Whether it names the files of a replicated volume, which exist only while that is mounted.
pub(crate) fn is_mirror_name(name: &str) -> bool {
    name.strip_prefix(".mirror-")
        .and_then(|rest| rest.strip_suffix("/data"))
        .is_some_and(crate::plan::is_volume_name)
}

#[cfg(test)]
mod tests;
pub(crate) mod tree;

pub(crate) use self::archive::Archiver;
pub use self::archive::{export, import};
pub use self::baseline::Baseline;
pub use self::frames::reencode_frame;
pub use self::receive::receive;
pub use self::send::Sender;
pub use self::snapshot::{Placeholders, RootMetadata, Snapshot};
pub use self::store::{Directory, Store, fingerprint};
pub use self::tree::disk_usage;
pub use self::users::users;

use std::collections::BTreeSet;
use std::io;
use std::os::fd::{AsFd as _, OwnedFd};

use rustix::fs::{Dir, Mode};
use rustix::io::Errno;

use crate::order::open_below;
use crate::spare;

pub(crate) const VOLUMES: &str = "volumes";

/// The directory of all volumes of a runtime, made if it is not there yet.
pub(crate) fn directory(runtime: &OwnedFd) -> io::Result<OwnedFd> {
    match rustix::fs::mkdirat(runtime, VOLUMES, Mode::RWXU) {
        Ok(()) | Err(Errno::EXIST) => open_below(runtime, VOLUMES),
        Err(error) => Err(error.into()),
    }
}

/// The names of those in which something lies, of the runtime that has these tasks. Blocks.
pub(crate) fn filled(tasks: &OwnedFd) -> io::Result<BTreeSet<String>> {
    let all = match open_below(&open_below(tasks, "..")?, VOLUMES) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(BTreeSet::new()),
        all => all?,
    };
    // Each lists itself and its parent. One that cannot be looked into was made so by a task.
    let is_empty = |name: &str| {
        let entries = open_below(&all, name).ok().and_then(|dir| Dir::new(dir).ok());
        entries.is_some_and(|mut it| it.nth(2).is_none())
    };
    let names = spare::names(all.as_fd())?.into_iter().filter_map(|it| it.into_string().ok());
    Ok(names.filter(|name| !is_empty(name)).collect())
}
