//! Ray and HyperQueue, which are asked in Python: `peer.py` is told how many tasks to run, and
//! answers how long that took by its own clock.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Child, Command};
use std::time::Duration;

use crate::bench::{PATIENCE, run_to_end};

pub(super) const PACKAGES: [&str; 1] = ["python3-venv"];

/// Makes an environment that has both.
pub(super) fn install(environment: &Path) -> io::Result<()> {
    eprintln!("installing Ray and HyperQueue");
    run_to_end(Command::new("python3").args(["-m", "venv"]).arg(environment))?;
    run_to_end(Command::new(environment.join("bin/pip")).args(["install", "ray", "hyperqueue"]))
}

#[derive(Debug)]
pub(super) struct Python {
    child: Child,
    line: BufReader<UnixStream>,
}

impl Python {
    /// Starts the peer that `peer.py` calls so.
    pub(super) fn start(
        environment: &Path,
        peer: &str,
        dir: &Path,
        noop: &Path,
    ) -> io::Result<Self> {
        let (ours, theirs) = UnixStream::pair()?;
        ours.set_read_timeout(Some(PATIENCE))?;
        let log = File::create(dir.join(format!("{peer}.log")))?;
        let child = Command::new(environment.join("bin/python"))
            .args(["-c", include_str!("peer.py"), peer])
            .arg(noop)
            .current_dir(dir)
            .env("TMPDIR", dir)
            .stdin(OwnedFd::from(theirs))
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()?;
        let mut python = Self { child, line: BufReader::new(ours) };
        python.run(1).map(|_first| python)
    }

    /// From the submission of so many tasks to the result of the last.
    pub(super) fn run(&mut self, tasks: u32) -> io::Result<Duration> {
        writeln!(self.line.get_mut(), "{tasks}")?;
        let mut answer = String::new();
        self.line.read_line(&mut answer)?;
        let took = answer.trim().parse().map(Duration::from_nanos);
        took.map_err(|_words| io::Error::other(format!("it ended: {}", answer.trim())))
    }
}

impl Drop for Python {
    fn drop(&mut self) {
        // What it started ends with the island.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
