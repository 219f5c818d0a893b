//! Writes a mounted directory so that all its files change at once.
//!
//! The layout is the kubelet's, which programs that reload their files expect: each name is a link
//! into `..data`, which is a link to the present version.
//!
//! Invariant: a version is written outside the mounted directory, and then renamed into it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};

use gossip_core::codec;
use gossip_core::id::ContentHash;
use gossip_core::object::Blob;
use runtime::Mount;
use rustix::fs::{Gid, Uid};

/// The mode and content of each file, by its relative path.
pub(super) type Tree = BTreeMap<String, (u16, Blob)>;

const CURRENT: &str = "..data";

/// Unlike `create_dir_all`, it does not depend on the umask.
fn create_directory(path: &Path) -> io::Result<()> {
    if !path.exists() {
        path.parent().map_or(Ok(()), create_directory)?;
        fs::create_dir(path)?;
        fs::set_permissions(path, Permissions::from_mode(0o755))?;
    }
    Ok(())
}

fn write(top: &Path, tree: &Tree) -> io::Result<()> {
    if top.exists() {
        fs::remove_dir_all(top)?;
    }
    create_directory(top)?;
    for (path, (mode, Blob(content))) in tree {
        let path = top.join(path);
        path.parent().map_or(Ok(()), create_directory)?;
        fs::write(&path, content)?;
        fs::set_permissions(&path, Permissions::from_mode((*mode).into()))?;
    }
    Ok(())
}

/// Returns the path to mount. A `sub_path` is never updated.
pub(super) fn create(place: &Path, tree: &Tree, sub_path: Option<&str>) -> io::Result<PathBuf> {
    let Some(sub_path) = sub_path else {
        write(place, &Tree::new())?;
        return update(place, tree).map(|()| place.to_owned());
    };
    write(place, tree)?;
    let source: PathBuf = place.join(sub_path).components().collect();
    create_directory(&source).map(|()| source)
}

pub(super) fn update(place: &Path, tree: &Tree) -> io::Result<()> {
    let version = format!(
        "..{:.32}",
        ContentHash::of(&codec::to_cbor(tree).map_err(io::Error::other)?).to_string()
    );
    if !place.join(&version).exists() {
        let (fresh, owner) = (place.with_extension("new"), place.metadata()?);
        write(&fresh, tree)?;
        runtime::volume::ownership::give(
            &fs::File::open(&fresh)?.into(),
            Uid::from_raw(owner.uid()),
            Gid::from_raw(owner.gid()),
        )?;
        fs::rename(&fresh, place.join(&version))?;
    }
    if fs::read_link(place.join(CURRENT)).ok() != Some(PathBuf::from(&version)) {
        let link = place.join("..data_tmp");
        let _absent = fs::remove_file(&link);
        symlink(&version, &link)?;
        fs::rename(link, place.join(CURRENT))?;
    }
    let mut names: BTreeSet<_> =
        tree.keys().filter_map(|path| path.split('/').find(|name| *name != ".")).collect();
    for entry in fs::read_dir(place)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let is_stale = !names.remove(name.as_str()) && name != CURRENT && name != version;
        // Anything else is a mount point.
        if is_stale && (name.starts_with("..") || entry.file_type()?.is_symlink()) {
            fs::remove_dir_all(entry.path())?;
        }
    }
    names.into_iter().try_for_each(|name| symlink(Path::new(CURRENT).join(name), place.join(name)))
}

/// The runtime cannot create the targets of other mounts in a read-only directory.
pub(super) fn add_mount_points(source: &Path, target: &Path, mounts: &[Mount]) -> io::Result<()> {
    for mount in mounts.iter().filter(|mount| mount.target() != target) {
        let Some(below) = mount
            .target()
            .strip_prefix(target)
            .ok()
            .filter(|below| below.to_str().is_some_and(gossip_core::pod::is_contained))
        else {
            continue;
        };
        let point = source.join(below);
        if point.is_symlink() {
            fs::remove_file(&point)?;
        }
        if matches!(mount, Mount::Bind { source, .. } if source.is_file()) {
            point.parent().map_or(Ok(()), create_directory)?;
            fs::write(point, "")?;
        } else {
            create_directory(&point)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_update_replaces_all_files_and_keeps_mount_points() {
        let scratch = tempfile::tempdir().expect("a directory");
        let tree = |files: &[(&str, &str)]| {
            files
                .iter()
                .map(|(path, text)| ((*path).to_owned(), (0o640, Blob(text.as_bytes().to_vec()))))
                .collect()
        };
        let place = create(&scratch.path().join("0"), &tree(&[("a", "1"), ("b/c", "1")]), None)
            .expect("written");
        fs::create_dir(place.join("nested")).expect("a mount point");
        update(&place, &tree(&[("a", "2"), ("d", "3")])).expect("written");
        let read = |name| fs::read_to_string(place.join(name)).ok();
        assert_eq!(["a", "b/c", "d"].map(read), [Some("2".to_owned()), None, Some("3".to_owned())]);
        assert_eq!(fs::read_dir(&place).expect("readable").count(), 5);
    }
}
