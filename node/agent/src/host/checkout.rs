//! Describes a project's directory on this machine, and recognises it among the known ones. Blocks.
//!
//! Invariant: an equal name is never evidence, and neither is an equal path on another machine.

mod git;
mod invocation;
#[cfg(test)]
mod tests;

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use gossip_core::id::ContentHash;
use starling_api::file::FILE_BYTES_MAX;
use starling_api::file::checkout::Checkout;

pub use self::git::{commit, head};
pub use self::invocation::Invocation;

/// The link to the live release, as Capistrano, Deployer and Ansistrano name it.
pub const CURRENT: &str = "current";

/// `files` are its Compose files.
pub fn describe(machine: String, directory: &Path, files: &[PathBuf]) -> Checkout {
    let inode = directory.metadata().ok().map(|found| {
        let created = found.created().ok().and_then(|at| at.duration_since(UNIX_EPOCH).ok());
        format!("{}-{}", found.ino(), created.unwrap_or_default().as_nanos())
    });
    let read = |file: &PathBuf| {
        file.is_file().then(|| runtime::input::read_file(file, FILE_BYTES_MAX).ok())?
    };
    let contents: Option<Vec<_>> = files.iter().map(read).collect();
    Checkout {
        repository: repository(&machine, directory).map(|text| digest(text.as_bytes())),
        machine: Some(machine),
        directory: directory.to_owned(),
        link: None,
        inode,
        contents: contents.map(|all| digest(&all.concat())),
    }
}

/// Identifies a machine that is no node. Host names repeat, and so do the ids of cloned systems.
pub fn client_machine() -> String {
    let id = runtime::input::read_file(Path::new("/etc/machine-id"), 4096).unwrap_or_default();
    digest(&[rustix::system::uname().nodename().to_bytes(), &id].concat())
}

/// It stays the same through a move, but not through a copy or a new clone in the same place.
pub fn id(own: &Checkout) -> Option<u32> {
    let text = format!("{} {}", own.machine.as_ref()?, own.inode.as_ref()?);
    u32::from_str_radix(digest(text.as_bytes()).get(..8)?, 16).ok()
}

/// Whether there is evidence that `own`, which is on this machine, is a checkout of the same project.
pub fn recognises(own: &Checkout, known: &Checkout) -> bool {
    let is_local = || {
        own.directory == known.directory
            || (own.link.is_some() && own.link == known.link)
            || is_same_directory(&own.directory, &known.directory)
            || has_moved(own, known)
            || are_releases(&own.directory, &known.directory)
    };
    own.shares_repository(known)
        || (known.directory.is_absolute() && own.shares_machine(known) && is_local())
}

fn digest(bytes: &[u8]) -> String {
    format!("{:.32}", ContentHash::of(bytes).to_string())
}

fn is_same_directory(one: &Path, other: &Path) -> bool {
    one.canonicalize().is_ok_and(|one| other.canonicalize().is_ok_and(|other| one == other))
}

/// A directory that is gone may also have been deleted, or be on another machine.
fn has_moved(own: &Checkout, known: &Checkout) -> bool {
    let is_same = match known.inode {
        Some(_) => {
            own.inode == known.inode || (own.contents.is_some() && own.contents == known.contents)
        }
        None => own.machine == known.machine,
    };
    is_same && matches!(known.directory.try_exists(), Ok(false))
}

/// Whether the paths differ only in the name of a release, and a `current` link beside or above the
/// releases leads into one of them. A deployment may switch the link before or after its `up`.
fn are_releases(one: &Path, other: &Path) -> bool {
    let mut pairs = one.ancestors().zip(other.ancestors());
    let Some((own, known)) = pairs.find(|(own, known)| own.file_name() != known.file_name()) else {
        return false;
    };
    let Some(releases) = own.parent().filter(|parent| Some(*parent) == known.parent()) else {
        return false;
    };
    let links = releases.ancestors().take(2).map(|above| above.join(CURRENT));
    let real = |path: &Path| path.canonicalize().ok();
    links.filter(|link| link.is_symlink()).filter_map(|link| real(&link)).any(|live| {
        [own, known].into_iter().filter_map(real).any(|release| live.starts_with(release))
    })
}

/// Its remote, and its path in the repository.
fn repository(machine: &str, directory: &Path) -> Option<String> {
    let top = git::top(directory)?;
    let git = |arguments: &[&str]| Some(git::run(directory, arguments).ok()?.trim().to_owned());
    let url = |remote: &str| git(&["remote", "get-url", "--", remote]);
    let only = || url(&git(&["remote"]).filter(|names| names.lines().count() == 1)?);
    let remote = url("origin").or_else(only)?;
    Some(format!("{}\0{}", address(&remote, machine, &top), git(&["rev-parse", "--show-prefix"])?))
}

/// The host and the path of a remote, which are the same over SSH and HTTPS and for every user. One
/// without a host is on `machine`, and may be relative to `top`.
fn address(remote: &str, machine: &str, top: &Path) -> String {
    let url = url::Url::parse(remote).ok().filter(|_| remote.contains("://"));
    let local = gossip_core::container::normalize_path(&top.join(remote).to_string_lossy());
    let (host, path) = match (&url, remote.split_once(':')) {
        (Some(url), _) => (url.host_str().unwrap_or(machine), url.path()),
        (None, Some((login, path))) => (login.rsplit('@').next().unwrap_or(login), path),
        (None, None) => (machine, local.as_str()),
    };
    let path = path.trim_matches('/');
    format!("{}/{}", host.to_lowercase(), path.strip_suffix(".git").unwrap_or(path))
}
