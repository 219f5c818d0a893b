//! Finds the programs that the agent runs, and checks the version of restic.

use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

const RESTIC_MIN: (u32, u32) = (0, 14);
const ANSWER_WITHIN: Duration = Duration::from_secs(20);

/// What a user should do about a restic that is missing or too old.
pub const RESTIC_FIX: &str =
    "install restic 0.14 or later, from the distribution or from restic.net";

/// Looks in this process's `PATH`.
pub fn find(program: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).map(|directory| directory.join(program)).find(|own| own.is_file())
}

/// Takes the output of `restic version`, and returns that version if it is too old.
fn too_old(output: &str) -> Option<&str> {
    let version = output.strip_prefix("restic ")?.split_whitespace().next()?;
    let mut numbers = version.split(['.', '-']).map(|number| number.parse::<u32>().ok());
    ((numbers.next()??, numbers.next()??) < RESTIC_MIN).then_some(version)
}

/// What is wrong with the installed restic, as in "has ...".
pub async fn restic_defect() -> Option<String> {
    let mut command = tokio::process::Command::new("restic");
    let output = command.arg("version").stdin(Stdio::null()).kill_on_drop(true).output();
    match tokio::time::timeout(ANSWER_WITHIN, output).await.ok()? {
        Ok(output) if output.status.success() => too_old(&String::from_utf8_lossy(&output.stdout))
            .map(|version| format!("restic {version}, which is too old for backups")),
        Ok(output) => Some(format!("a restic that does not run ({})", output.status)),
        Err(error) => Some(format!("a restic that does not start ({error})")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_version_before_the_minimum_is_too_old() {
        for (output, old) in [
            ("restic 0.12.1 compiled with go1.18.1 on linux/amd64\n", Some("0.12.1")),
            ("restic 0.9.6 compiled with go1.12.12 on linux/amd64\n", Some("0.9.6")),
            ("restic 0.14.0 compiled with go1.19.8 on linux/amd64\n", None),
            ("restic 0.18.1-dev (compiled manually)\n", None),
            ("restic 1.0.0\n", None),
            ("", None),
        ] {
            assert_eq!(too_old(output), old, "{output}");
        }
    }
}
