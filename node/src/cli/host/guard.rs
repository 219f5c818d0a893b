//! Guards the trial of a new binary.
//!
//! ```text
//! agent ──┬─ exec ──▶ candidate: the same process, so its supervisor notices nothing
//!         └─ spawn ─▶ guard: polls the candidate, then confirms it, or kills it and starts the old agent
//! ```
//!
//! The guard runs the confirmed binary, and only it can record the candidate as confirmed.

use std::convert::Infallible;
use std::ffi::OsString;
use std::io::{self, Write as _};
use std::os::unix::net::UnixStream;
use std::os::unix::process::{CommandExt as _, parent_id};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Signal, getppid, kill_process};
use serde::{Deserialize, Serialize};
use starling_agent::event_loop::Options;
use starling_agent::host::systemd::systemctl;
use starling_agent::upgrades::{GUARD_PID, Installation, Restart, Trial, build};
use starling_api::types::Complaint;
use starling_api::types::upgrade::UpgradeHealth;
use tokio::time::{sleep, timeout};

use super::{daemon, listeners, service};
use crate::cli::errors::Failed;
use crate::cli::version::COMMIT;
use crate::client::Client;
use crate::client::door::Door;

const POLL: Duration = Duration::from_millis(250);
const ANSWER_WITHIN: Duration = Duration::from_secs(5);
/// Peers wait twice as long for an agent that has gone down. A longer trial allows a slower start.
const UNHEALTHY_MAX: Duration = Duration::from_secs(30);
/// How long an init system gets to start the agent again.
const SUPERVISOR_WITHIN: Duration = Duration::from_secs(10);

/// How this agent was started.
#[derive(Serialize, Deserialize)]
pub(super) struct Invocation {
    pid: u32,
    data: PathBuf,
    socket: PathBuf,
    flags: Vec<OsString>,
    is_daemon: bool,
}

fn cannot_restart(error: impl ToString) -> Complaint {
    Complaint::new("start", "the agent cannot restart").because(error).hint("run `starling up`")
}

impl Invocation {
    pub(super) fn of(options: &Options) -> Self {
        let pid = std::process::id();
        Self {
            pid,
            data: options.data.clone(),
            socket: options.socket.clone(),
            flags: daemon::flags(options),
            is_daemon: listeners::is_daemon(pid),
        }
    }

    fn agent(&self, program: &Path) -> Command {
        let mut command = daemon::command(program);
        command
            .args(if self.is_daemon {
                &["agent-start", "--purpose=resume"][..]
            } else {
                &["agent"]
            })
            .args(&self.flags)
            .env_remove(GUARD_PID)
            .stdin(Stdio::null());
        command
    }

    /// Replaces this process. It returns only if no binary can run.
    pub(super) fn restart(&self, Restart { confirmed, trial }: Restart) -> Complaint {
        let confirmed = Installation::new(&self.data).program(&confirmed);
        if let Some(trial) = trial {
            let Err(error) = self.begin(&confirmed, &trial);
            self.record_failure(&trial, &format!("cannot be started: {error}"));
        }
        cannot_restart(self.agent(&confirmed).exec())
    }

    fn begin(&self, confirmed: &Path, trial: &Trial) -> io::Result<Infallible> {
        let mut guard = Command::new(confirmed)
            .arg("--data")
            .arg(&self.data)
            .arg("upgrade-guard")
            .stdin(Stdio::piped())
            .spawn()?;
        guard
            .stdin
            .take()
            .map(|mut stdin| stdin.write_all(&serde_json::to_vec(&(self, trial))?))
            .transpose()?;
        let error = self
            .agent(&Installation::new(&self.data).program(&trial.candidate))
            .env(GUARD_PID, guard.id().to_string())
            .exec();
        guard.kill().and_then(|()| guard.wait()).and(Err(error))
    }

    fn record_failure(&self, trial: &Trial, what: &str) {
        let why = format!("{} {what}", trial.candidate);
        let _disk_full =
            writeln!(io::stderr(), "upgrade guard: {why}; returning to {}", build(COMMIT));
        let _has_a_general_reason =
            Installation::new(&self.data).update(|record| record.failure = Some(why));
    }

    async fn check(&self, trial: &Trial) -> Result<(), String> {
        let mut client = Client::new(Door::Unix(self.socket.clone()));
        let answer = timeout(ANSWER_WITHIN, client.get("/v1/upgrade/health")).await;
        let health: UpgradeHealth =
            answer.ok().and_then(|answer| answer.ok()?.parse().ok()).ok_or("did not answer")?;
        let failed =
            Vec::from_iter(health.failing.difference(&trial.tolerated).map(String::as_str));
        if failed.is_empty() {
            Ok(())
        } else {
            Err(format!("failed these checks: {}", failed.join(", ")))
        }
    }

    /// Returns once the candidate has been healthy, or unhealthy, for long enough in total.
    async fn watch(&self, trial: &Trial) -> Result<(), String> {
        let (mut healthy, mut unhealthy) = (Duration::ZERO, Duration::ZERO);
        while healthy < trial.duration {
            let began = Instant::now();
            sleep(POLL).await;
            match self.check(trial).await {
                _ if parent_id() != self.pid => return Err("exited during its trial".to_owned()),
                Ok(()) => healthy += began.elapsed(),
                Err(why)
                    if unhealthy + began.elapsed()
                        >= (trial.duration / 2).clamp(UNHEALTHY_MAX, 4 * UNHEALTHY_MAX) =>
                {
                    return Err(why);
                }
                Err(_) => unhealthy += began.elapsed(),
            }
        }
        Ok(())
    }

    async fn roll_back(&self) -> Result<(), Complaint> {
        while let Some(candidate) = getppid().filter(|_| parent_id() == self.pid) {
            let _gone = kill_process(candidate, Signal::KILL);
            sleep(POLL).await;
        }
        if !self.is_daemon {
            if service::check_supported(&self.data, &self.socket).is_ok()
                && service::is_enabled().await
            {
                return systemctl(&["start", service::UNIT]).await;
            }
            sleep(SUPERVISOR_WITHIN).await;
        }
        if UnixStream::connect(&self.socket).is_ok() {
            return Ok(());
        }
        Err(cannot_restart(
            self.agent(&Installation::new(&self.data).program(&build(COMMIT))).exec(),
        ))
    }
}

/// `starling upgrade-guard`.
pub(crate) async fn run() -> Result<u8, Failed> {
    let (invocation, trial): (Invocation, Trial) =
        serde_json::from_reader(io::stdin()).map_err(cannot_restart)?;
    let confirm = |()| {
        Installation::new(&invocation.data)
            .update(|record| {
                let replaced = record.confirmed.replace(trial.candidate.clone());
                record.previous =
                    record.previous.take().or(replaced).filter(|oldest| *oldest != trial.candidate);
                record.failure = None;
            })
            .map_err(|error| format!("could not be confirmed: {error}"))
    };
    if let Err(what) = invocation.watch(&trial).await.and_then(confirm) {
        invocation.record_failure(&trial, &what);
        invocation.roll_back().await?;
    }
    Ok(0)
}
