//! The private tmpfs directory that holds the values of this node's tasks.
//!
//! Must never write a value to another kind of file system, or where another user could read it.

use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use gossip_core::id::ContentHash;
use runtime::TaskId;
use rustix::process::geteuid;

/// `TMPFS_MAGIC` of `linux/magic.h`.
const TMPFS_MAGIC: u64 = 0x0102_1994;

/// Where the agent with this data directory stages values.
pub(crate) fn root(data: &Path) -> io::Result<PathBuf> {
    let preferred = if geteuid().is_root() {
        Some(PathBuf::from("/run"))
    } else {
        std::env::var_os("XDG_RUNTIME_DIR").map(PathBuf::from)
    };
    let is_usable = |dir: &PathBuf| {
        rustix::fs::statfs(dir).is_ok_and(|it| it.f_type as u64 == TMPFS_MAGIC)
            && rustix::fs::access(dir, rustix::fs::Access::WRITE_OK).is_ok()
    };
    let base = preferred.into_iter().chain([PathBuf::from("/dev/shm")]).find(is_usable);
    let base = base.ok_or_else(|| io::Error::other("no writable tmpfs; mount one at /dev/shm"))?;
    let agent = ContentHash::of(data.canonicalize()?.as_os_str().as_encoded_bytes()).short();
    Ok(base.canonicalize()?.join(format!("starling-secrets-{agent}")))
}

/// Any user can create entries in `/dev/shm`.
pub(crate) fn check_private(root: &Path) -> io::Result<()> {
    let found = fs::symlink_metadata(root)?;
    if found.is_dir() && found.uid() == geteuid().as_raw() && found.mode() & 0o777 == 0o700 {
        return Ok(());
    }
    Err(io::Error::other(format!("{} is not private to the agent; remove it", root.display())))
}

/// Replaces the files of a task, and returns the path of each value.
pub(crate) fn write(root: &Path, task: &TaskId, values: &[Vec<u8>]) -> io::Result<Vec<PathBuf>> {
    DirBuilder::new().recursive(true).mode(0o700).create(root)?;
    check_private(root)?;
    remove(root, task)?;
    let dir = root.join(task.as_str());
    fs::create_dir(&dir)?;
    let mut paths = Vec::new();
    for (index, value) in values.iter().enumerate() {
        let path = dir.join(index.to_string());
        fs::write(&path, value)?;
        fs::set_permissions(&path, Permissions::from_mode(0o444))?;
        paths.push(path);
    }
    Ok(paths)
}

/// The tasks that have files.
pub(super) fn tasks(root: &Path) -> Vec<TaskId> {
    let Ok(entries) = check_private(root).and_then(|()| root.read_dir()) else { return Vec::new() };
    entries.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect()
}

pub(super) fn remove(root: &Path, task: &TaskId) -> io::Result<()> {
    match fs::remove_dir_all(root.join(task.as_str())) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_is_written_through_a_link_or_into_a_readable_directory() {
        let dir = tempfile::tempdir().expect("a directory");
        let [own, link] = ["own", "link"].map(|name| dir.path().join(name));
        let task: TaskId = "a".parse().expect("an id");
        let paths = write(&own, &task, &[vec![1]]).expect("written");
        std::os::unix::fs::symlink(&own, &link).expect("a link");
        assert!(write(&link, &task, &[vec![2]]).is_err());
        fs::set_permissions(&own, Permissions::from_mode(0o755)).expect("set");
        assert!(write(&own, &task, &[vec![3]]).is_err());
        assert_eq!(fs::read(&paths[0]).expect("read"), [1]);
    }
}
