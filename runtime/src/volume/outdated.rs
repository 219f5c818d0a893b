//! Moves a directory's data out of the way once a volume has replaced it, so that a script that still
//! reads it fails. Blocks.
//!
//! Invariant: nothing is deleted or replaced, and no link is followed.

use std::fs::File;
use std::io::{self, Write as _};
use std::os::fd::{AsFd as _, BorrowedFd};

use rustix::fs::{Mode, OFlags, ResolveFlags};
use rustix::io::Errno;

use super::subtree::{self, open_at};
use super::{RootMetadata, ownership, tree};

/// The directories with outdated data start with this.
const DIRECTORY: &str = ".starling.old";
/// The file that stays in a directory which cannot be moved as a whole.
pub(super) const NOTE: &str = "MOVED-BY-STARLING.txt";

pub(super) fn is_own(name: &str) -> bool {
    name == NOTE || name.starts_with(DIRECTORY)
}

/// Moves the entry `name` of `root`, except the paths for which `is_kept` holds and their directories.
/// Returns its new path, unless nothing had to move. All paths are relative to `root`.
pub fn set_aside(
    root: BorrowedFd<'_>,
    name: &str,
    is_kept: impl Fn(&str) -> bool,
    note: &str,
) -> io::Result<Option<String>> {
    if subtree::open(root, name)?.is_none() {
        return Ok(None);
    }
    let is_mount_point = rustix::fs::openat2(
        root,
        name,
        OFlags::PATH | OFlags::CLOEXEC,
        Mode::empty(),
        ResolveFlags::NO_XDEV,
    )
    .is_err_and(|error| error == Errno::XDEV);
    let (mut left, mut directories, mut moved) = (vec![name.to_owned()], Vec::new(), Vec::new());
    while let Some(path) = left.pop() {
        if !(is_kept(&path) || is_mount_point && path == name) {
            moved.push(path);
            continue;
        }
        let handle = open_at(root, &path, OFlags::PATH | OFlags::NOFOLLOW)?;
        if subtree::kind(&handle)?.is_dir() {
            for entry in tree::names(handle.as_fd())? {
                let entry = String::from_utf8(entry).map_err(io::Error::other)?;
                let stays = is_own(&entry) || [".git", "lost+found"].contains(&entry.as_str());
                left.extend((!stays).then(|| format!("{path}/{entry}")));
            }
            directories.push(path);
        }
    }
    if moved.is_empty() {
        return Ok(None);
    }
    let above = if is_mount_point { name } else { "." };
    let suffixes = [String::new()].into_iter().chain((2..1000).map(|number| number.to_string()));
    let aside = suffixes
        .map(|suffix| format!("{above}/{DIRECTORY}{suffix}"))
        .find(|aside| {
            open_at(root, &format!("{aside}/{name}"), OFlags::PATH).err() == Some(Errno::NOENT)
        })
        .ok_or_else(|| io::Error::other("it has too many outdated copies"))?;
    create_like(root, &aside, above)?;
    write(root, &format!("{aside}/.gitignore"), "*\n")?;
    for directory in &directories {
        create_like(root, &format!("{aside}/{directory}"), directory)?;
    }
    for path in &moved {
        subtree::rename(root, path, &format!("{aside}/{path}"))?;
    }
    if !directories.is_empty() {
        write(root, &format!("{name}/{NOTE}"), note)?;
    }
    Ok(Some(format!("{}/{name}", aside.trim_start_matches("./"))))
}

/// Creates a directory that the same users may read as `model`.
fn create_like(root: BorrowedFd<'_>, path: &str, model: &str) -> io::Result<()> {
    if open_at(root, path, OFlags::PATH).is_ok() {
        return Ok(());
    }
    let metadata = RootMetadata::of(open_at(root, model, OFlags::DIRECTORY)?.as_fd())?;
    ownership::create_below(&root.try_clone_to_owned()?, path)?;
    metadata.apply(open_at(root, path, OFlags::DIRECTORY)?.as_fd())
}

/// Does nothing if the file exists.
fn write(root: BorrowedFd<'_>, path: &str, text: &str) -> io::Result<()> {
    let (parent, name) = subtree::parent(root, path)?;
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
    match rustix::fs::openat(parent, name, flags, Mode::empty()).map(File::from) {
        Err(Errno::EXIST) => Ok(()),
        file => {
            let mut file = file?;
            rustix::fs::fchmod(&file, Mode::from_raw_mode(0o644))?;
            file.write_all(text.as_bytes())
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use super::*;

    #[test]
    fn everything_but_the_kept_files_moves_and_nothing_is_replaced() -> io::Result<()> {
        let directory = tempfile::tempdir()?;
        let (root, path) =
            (File::open(directory.path())?, |name: &str| directory.path().join(name));
        let run = |kept: &str| {
            set_aside(
                root.as_fd(),
                "data",
                |own| std::path::Path::new(kept).starts_with(own),
                "note",
            )
        };
        let fill = |text: &str| {
            fs::create_dir_all(path("data/sub"))?;
            ["data/rows", "data/sub/rows", "data/sub/seed"]
                .into_iter()
                .try_for_each(|name| fs::write(path(name), text))
        };
        assert_eq!(run("")?, None);

        fill("first")?;
        assert_eq!(run("")?.as_deref(), Some(".starling.old/data"));
        assert!(!path("data").exists());

        fill("second")?;
        fs::set_permissions(path("data"), fs::Permissions::from_mode(0o700))?;
        assert_eq!(run("data/sub/seed")?.as_deref(), Some(".starling.old2/data"));
        assert_eq!(run("data/sub/seed")?, None);
        for (name, text) in [
            (".starling.old/data/rows", Some("first")),
            (".starling.old2/data/rows", Some("second")),
            (".starling.old2/data/sub/rows", Some("second")),
            ("data/rows", None),
            ("data/sub/rows", None),
            ("data/sub/seed", Some("second")),
            (&format!("data/{NOTE}"), Some("note")),
        ] {
            assert_eq!(fs::read_to_string(path(name)).ok().as_deref(), text, "{name}");
        }
        assert_eq!(path(".starling.old2/data").metadata()?.permissions().mode() & 0o777, 0o700);
        Ok(())
    }

    #[test]
    fn a_link_redirects_nothing() -> io::Result<()> {
        let (directory, outside) = (tempfile::tempdir()?, tempfile::tempdir()?);
        fs::write(directory.path().join("data"), "")?;
        symlink(outside.path(), directory.path().join(DIRECTORY))?;
        let aside = set_aside(File::open(directory.path())?.as_fd(), "data", |_| false, "")?;
        assert_eq!(aside.as_deref(), Some(".starling.old2/data"));
        assert_eq!(outside.path().read_dir()?.count(), 0);
        Ok(())
    }
}
