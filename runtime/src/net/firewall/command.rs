//! Runs a firewall's own command, for firewalls that netlink cannot change.

use std::fs::File;
use std::io::{self, Read as _, Seek as _};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use rustix::fs::{MemfdFlags, memfd_create};

const TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(2);
const OUTPUT_BYTES_MAX: u64 = 1 << 20;
/// Searched after the agent's `PATH`, which may lack the `sbin` directories.
const SYSTEM_PATH: &str = "/usr/sbin:/usr/bin:/sbin:/bin";

/// Runs a program with space-separated arguments. Returns its output, or why it failed.
pub(super) fn run(program: &str, arguments: &str) -> Result<String, String> {
    capture(program, arguments).map_err(|error| format!("`{program} {arguments}` failed: {error}"))
}

fn capture(program: &str, arguments: &str) -> io::Result<String> {
    // Unlike a pipe, a file needs no reader while the program runs.
    let mut output = File::from(memfd_create("firewall-output", MemfdFlags::CLOEXEC)?);
    let path = match std::env::var("PATH") {
        Ok(path) if !path.is_empty() => format!("{path}:{SYSTEM_PATH}"),
        _ => SYSTEM_PATH.to_owned(),
    };
    let mut child = Command::new(program)
        .args(arguments.split(' '))
        .env("PATH", path)
        .stdin(Stdio::null())
        .stdout(output.try_clone()?)
        .stderr(output.try_clone()?)
        .spawn()?;
    let deadline = Instant::now() + TIMEOUT;
    let status = loop {
        if let Some(status) = child.try_wait()? {
            break status;
        }
        if Instant::now() >= deadline {
            child.kill()?;
            child.wait()?;
            return Err(io::Error::other(format!("timed out after {} s", TIMEOUT.as_secs())));
        }
        std::thread::sleep(POLL_INTERVAL);
    };
    let mut bytes = Vec::new();
    output.rewind()?;
    output.take(OUTPUT_BYTES_MAX).read_to_end(&mut bytes)?;
    let text = String::from_utf8_lossy(&bytes).into_owned();
    if status.success() {
        return Ok(text);
    }
    Err(io::Error::other(format!("{status}: {}", text.lines().next().unwrap_or_default())))
}
