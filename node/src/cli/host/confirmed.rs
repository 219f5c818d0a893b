//! After `starling upgrade`, the installed program passes each command to the confirmed binary.

use std::ffi::OsString;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use starling_agent::upgrades::{Installation, build};

use super::paths::{Places, Surroundings};
use crate::cli::version::COMMIT;

/// The command line cannot be parsed, because it may have flags of the newer build.
fn named_data(words: &[OsString]) -> Option<PathBuf> {
    let mut words = words.iter().take_while(|word| *word != "--");
    while let Some(word) = words.next() {
        if word == "--data" {
            return words.next().map(PathBuf::from);
        } else if let Some(path) = word.to_str().and_then(|word| word.strip_prefix("--data=")) {
            return Some(path.into());
        }
    }
    std::env::var_os("STARLING_DATA").map(PathBuf::from)
}

/// Whether no other user could have put it there.
fn is_trusted(program: &Path) -> bool {
    let owners = [0, rustix::process::geteuid().as_raw()];
    program.ancestors().all(|path| path.metadata().is_ok_and(|found| owners.contains(&found.uid())))
}

/// Returns if this program is the one to run.
pub(crate) fn exec(words: &[OsString]) -> Option<()> {
    // An agent trusts its data directory anyway.
    let is_agent =
        words.iter().any(|word| word == "agent" || word == "agent-start" || word == "--foreground");
    let socket = is_agent.then_some(Path::new("/"));
    let places =
        Places::choose(named_data(words).as_deref(), socket, &Surroundings::here()).ok()?;
    let program = Installation::new(places.data_to_ask()).successor(&build(COMMIT))?;
    let error = match program.canonicalize() {
        Ok(program) if is_agent || is_trusted(&program) => {
            Command::new(program).args(words.get(1..)?).exec()
        }
        Ok(_) => return None,
        Err(error) => error,
    };
    eprintln!("warning: cannot run {}: {error}; using the installed program", program.display());
    None
}
