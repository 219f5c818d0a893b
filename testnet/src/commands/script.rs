//! Commands that are Python scripts in `testnet/scripts`, because they mostly drive other programs.

use std::os::unix::process::CommandExt;
use std::process::Command;

use testnet::complaint::Complaint;

use super::{Report, up, workspace};

#[derive(clap::Args, Clone, Debug)]
pub(crate) struct Script {
    /// Passed to the script; see --help
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    arguments: Vec<String>,
}

/// Replaces this process with the script. Builds Starling first unless a binary is named.
pub(crate) fn run(name: &str, script: &Script) -> Result<Report, Complaint> {
    let mut command = Command::new("python3");
    command.args(["-B", "-m", &format!("scripts.{name}")]).args(&script.arguments);
    let needs_no_build =
        |word: &String| word.starts_with("--starling") || word == "--help" || word == "-h";
    if !script.arguments.iter().any(needs_no_build) {
        command.arg("--starling").arg(up::starling(None)?);
    }
    let error = command.env("PYTHONPATH", workspace().join("testnet")).exec();
    Err(Complaint::caused("cannot run python3", &error, "install Python 3.11 or later"))
}
