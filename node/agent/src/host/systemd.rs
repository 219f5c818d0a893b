//! Talks to systemd: `systemctl` calls with a time limit, and sd_notify(3) messages.

use std::io::{self, BufRead as _, BufReader};
use std::os::fd::OwnedFd;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use sd_notify::NotifyState;
use starling_api::types::Complaint;
use tokio::process::Command;

const QUERY_TIMEOUT: Duration = Duration::from_secs(20);

/// Longer than the unit's own start and stop timeouts.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(420);

/// Whether the host was booted with systemd; see sd_booted(3).
pub fn is_booted() -> bool {
    Path::new("/run/systemd/system").is_dir()
}

/// Runs a `systemctl` command and waits for its job.
pub async fn systemctl(args: &[&str]) -> Result<(), Complaint> {
    run(args, COMMAND_TIMEOUT).await.map(drop)
}

/// A property of a unit, or of the manager if no unit is given.
pub async fn property(unit: Option<&str>, name: &str) -> Result<String, Complaint> {
    let mut args = vec!["show", "--value", "--property", name];
    args.extend(unit);
    run(&args, QUERY_TIMEOUT).await
}

async fn run(args: &[&str], timeout: Duration) -> Result<String, Complaint> {
    let failed = |why: String| {
        Complaint::new("systemd", format!("`systemctl {}` failed", args.join(" ")))
            .because(why)
            .hint("journalctl -u starling   shows the service's log")
    };
    let mut command = Command::new("systemctl");
    command.args(args).env_remove("NOTIFY_SOCKET").stdin(Stdio::null()).kill_on_drop(true);
    let output = tokio::time::timeout(timeout, command.output())
        .await
        .map_err(|_elapsed| failed(format!("it timed out after {} s", timeout.as_secs())))?
        .map_err(|error| failed(error.to_string()))?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().replace('\n', " ");
    if output.status.success() {
        Ok(text(&output.stdout))
    } else {
        Err(failed(text(&output.stderr)))
    }
}

/// Whether the host is powering off or rebooting.
pub(crate) async fn is_shutting_down() -> bool {
    if !is_booted() {
        return false;
    }
    match property(None, "SystemState").await {
        Ok(state) => state == "stopping",
        Err(error) => {
            tracing::warn!(why = ?error.why, "cannot read the system state; leaving tasks running");
            false
        }
    }
}

/// Whether the shutdown in progress is a reboot.
pub(crate) async fn is_rebooting() -> bool {
    property(Some("reboot.target"), "Job").await.is_ok_and(|job| !job.is_empty())
}

/// Under a `Type=notify` unit, returns a pipe that forwards the agent's ready line to systemd.
pub fn readiness_pipe() -> io::Result<Option<OwnedFd>> {
    if std::env::var_os("NOTIFY_SOCKET").is_none() {
        return Ok(None);
    }
    let (reader, writer) = io::pipe()?;
    // The thread ends when the agent writes its one line or drops the pipe.
    std::thread::Builder::new().name("sd-notify".to_owned()).spawn(move || {
        let line = BufReader::new(reader).lines().next().and_then(Result::ok).unwrap_or_default();
        if serde_json::from_str::<serde_json::Value>(&line).is_ok_and(|it| it["ready"] == true) {
            notify(NotifyState::Ready);
        }
    })?;
    Ok(Some(writer.into()))
}

/// Asks systemd to wait this long, at most 71 minutes, before it kills the stopping agent.
pub(crate) fn extend_stop_timeout(by: Duration) {
    notify(NotifyState::ExtendTimeoutUsec(u32::try_from(by.as_micros()).unwrap_or(u32::MAX)));
}

fn notify(state: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(&[state]) {
        tracing::warn!(%error, "cannot notify systemd");
    }
}
