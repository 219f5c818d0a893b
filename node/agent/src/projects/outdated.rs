//! Moves the outdated data of a converted project out of its directories. Blocks.
//!
//! Invariant: the project's source stays: what Git tracks, and any directory that `up` reads.

use std::io;
use std::os::fd::BorrowedFd;
use std::path::{Path, PathBuf};

use runtime::volume::outdated;
use starling_api::file::project::Home;

use super::definitions;
use crate::host::checkout::commit;
use crate::host::grants::resolve;

/// `parent` is the directory that has `path`, after links are resolved. Returns a notice for the user.
pub fn set_aside(parent: BorrowedFd<'_>, path: &Path, home: &Home, volume: &str) -> Option<String> {
    let shown = path.display();
    match move_data(parent, path, home, volume) {
        Ok(aside) => aside.map(|aside| {
            format!(
                "{shown} is now in the volume {volume}, and `starling compose edit` changes its files; you can delete the outdated {}",
                aside.display()
            )
        }),
        Err(error) => Some(format!(
            "{shown} stays, but its data is outdated, so do not back it up or run Docker on it: {error}"
        )),
    }
}

fn move_data(
    parent: BorrowedFd<'_>,
    path: &Path,
    home: &Home,
    volume: &str,
) -> io::Result<Option<PathBuf>> {
    let real = resolve(path);
    let (Some(above), Some(name)) = (real.parent(), real.file_name()) else { return Ok(None) };
    let directory = home.directory.as_deref().unwrap_or(above);
    let is_read = definitions::find(directory, &home.files, |_| true)
        .iter()
        .any(|file| resolve(file.as_ref()).starts_with(&real));
    if is_read || ["Dockerfile", "Containerfile"].iter().any(|file| real.join(file).exists()) {
        return Err(io::Error::other("`up` reads files from it"));
    }
    // Converting back needs the link's target.
    let is_link = path.is_symlink();
    if is_link && real.is_file() {
        return Err(io::Error::other("it is a symbolic link"));
    }
    let tracked = commit(&real)?.unwrap_or_default();
    let note = format!(
        "The live data of this directory is in the Starling volume {volume}.\n\
         Save it with `starling backup` or `starling volume export {volume}`.\n"
    );
    let is_kept = |inner: &str| (is_link && name == inner) || tracked.has(&above.join(inner));
    let aside = outdated::set_aside(parent, &name.to_string_lossy(), is_kept, &note)?;
    Ok(aside.map(|aside| above.join(aside)))
}
