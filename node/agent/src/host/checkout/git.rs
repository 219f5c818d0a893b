//! Asks the `git` program about a checkout. Blocks.
//!
//! Invariant: no command runs anything from the repository, so that may belong to another user.

use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use runtime::volume::edits::Commit;

const ANCESTORS_MAX: &str = "10000";

/// The top directory of the repository that has this path.
pub(super) fn top(path: &Path) -> Option<PathBuf> {
    let real = path.canonicalize().ok()?;
    real.ancestors().find(|above| above.join(".git").exists()).map(Path::to_owned)
}

pub(super) fn run(directory: &Path, arguments: &[&str]) -> io::Result<String> {
    let output = Command::new("git")
        .args(["-c", "safe.directory=*", "--literal-pathspecs", "-C"])
        .arg(directory)
        .args(arguments)
        .env_remove("GIT_DIR")
        .env_remove("GIT_WORK_TREE")
        // A partial clone would fetch what it lacks.
        .env("GIT_ALLOW_PROTOCOL", "")
        .stdin(Stdio::null())
        .output()
        .map_err(|error| io::Error::other(format!("cannot run git: {error}")))?;
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    match output.status.success() {
        true => Ok(text(&output.stdout)),
        false => Err(io::Error::other(format!("git: {}", text(&output.stderr).trim()))),
    }
}

/// The id of the commit that is checked out.
pub fn head(directory: &Path) -> Option<String> {
    top(directory)?;
    Some(run(directory, &["rev-parse", "--verify", "HEAD"]).ok()?.trim().to_owned())
}

/// What `HEAD` has at or below a path. `None` outside a repository, and before its first commit.
pub fn commit(path: &Path) -> io::Result<Option<Commit>> {
    if top(path).is_none() {
        return Ok(None);
    }
    let (directory, name) = match path.parent().zip(path.file_name()).filter(|_| !path.is_dir()) {
        Some((parent, name)) => (parent, name.to_string_lossy()),
        None => (path, ".".into()),
    };
    let ids = run(directory, &["rev-list", "-n", ANCESTORS_MAX, "--ignore-missing", "HEAD", "--"])?;
    let Some(head) = ids.lines().next() else { return Ok(None) };
    let prefix = |id: &str| u64::from_str_radix(&format!("{id:.16}"), 16).map_err(io::Error::other);
    let entries = run(directory, &["ls-tree", "-r", "-z", head, "--", &name])?;
    // An entry is `MODE TYPE ID`, a tab and the path.
    let file = |entry: &str| {
        let (object, name) = entry.split_once('\t')?;
        Some((directory.join(name), object.rsplit(' ').next()?.to_owned()))
    };
    Ok(Some(Commit {
        id: prefix(head)?,
        ancestors: ids.lines().map(prefix).collect::<Result<_, _>>()?,
        files: entries.split_terminator('\0').filter_map(file).collect(),
    }))
}
