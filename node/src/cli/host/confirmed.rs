//! After `starling upgrade`, the installed program passes each command to the confirmed binary.

use std::ffi::OsString;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::fs::Mode;
use starling_agent::upgrades::{Installation, build};

use super::paths::{Places, Surroundings};
use crate::cli::version::COMMIT;

/// The subcommand and `--data`. The line cannot be parsed, because it may have flags of the newer build.
fn scan(words: &[OsString]) -> (Option<&str>, Option<PathBuf>) {
    let (mut words, mut command, mut data) =
        (words.iter().skip(1).take_while(|word| *word != "--"), None, None);
    while let Some(word) = words.next() {
        match word.to_str().unwrap_or_default() {
            "--data" => data = data.or(words.next().map(PathBuf::from)),
            "--socket" | "--peer" | "--context" => _ = words.next(),
            flag if flag.starts_with('-') => {
                data = data.or(flag.strip_prefix("--data=").map(PathBuf::from))
            }
            word => command = command.or(Some(word)),
        }
    }
    // It may be an argument of the task.
    let has_task = matches!(command, Some("run" | "exec" | "compose"));
    let data = data.filter(|path| !has_task || path.join(starling_agent::IDENTITY_FILE).exists());
    (command, data.or_else(|| std::env::var_os("STARLING_DATA").map(PathBuf::from)))
}

/// Whether no other user could have put it there.
fn is_trusted(program: &Path) -> bool {
    let owners = [0, rustix::process::geteuid().as_raw()];
    let is_open = |mode: Mode| mode.contains(Mode::WOTH) && !mode.contains(Mode::SVTX);
    program.ancestors().all(|path| {
        path.symlink_metadata().is_ok_and(|found| {
            owners.contains(&found.uid()) && !is_open(Mode::from_raw_mode(found.mode()))
        })
    })
}

/// Returns if this program is the one to run.
pub(crate) fn exec(words: &[OsString]) -> Option<()> {
    let (command, data) = scan(words);
    // An agent trusts its data directory anyway.
    let is_agent = matches!(command, Some("up" | "join" | "agent" | "agent-start"));
    let socket = (is_agent || data.is_some()).then_some(Path::new("/"));
    let places = Places::choose(data.as_deref(), socket, &Surroundings::here()).ok()?;
    let installation = Installation::new(&places.data_to_ask().canonicalize().ok()?);
    let program =
        installation.successor(&build(COMMIT)).filter(|program| is_agent || is_trusted(program))?;
    let is_whole = if is_agent { installation.is_whole() } else { installation.seems_whole() };
    let error = match is_whole {
        true => Command::new(&program).args(words.get(1..)?).exec(),
        false => std::io::Error::other("it is damaged"),
    };

    eprintln!("warning: cannot run {}: {error}; using the installed program", program.display());
    None
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use super::*;

    #[test]
    fn arguments_are_not_taken_for_the_command() {
        let words = [
            "starling",
            "--context",
            "agent",
            "--json",
            "logs",
            "agent",
            "--data=/d",
            "--",
            "--data",
            "/e",
        ]
        .map(OsString::from);
        assert_eq!(scan(&words), (Some("logs"), Some("/d".into())));
    }

    #[test]
    fn a_link_or_a_directory_that_anyone_can_change_is_not_trusted() {
        let directory = tempfile::tempdir().expect("a directory");
        let (program, link) = (directory.path().join("starling"), directory.path().join("link"));
        std::fs::write(&program, "").and_then(|()| symlink(&program, &link)).expect("created");
        assert!(is_trusted(&program) && !is_trusted(&link));
        std::fs::set_permissions(&directory, std::fs::Permissions::from_mode(0o777)).expect("set");
        assert!(!is_trusted(&program));
    }
}
