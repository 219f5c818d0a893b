//! Runs restic 0.14 or later. Credentials reach it by its environment and by files in memory.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::BorrowedFd;
use std::process::Stdio;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use gossip_core::id::NodeId;
use gossip_core::resources::show_bytes;
use runtime::ssh::{Login, path_of};
use serde::{Deserialize, Serialize};
use starling_api::types::Complaint;
use starling_api::volumes::backups::{Backend, Repository};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader};
use tokio::process::Command;
use tokio::time::{Instant, timeout};

use super::operation::Progress;
use super::relay::Relay;
use super::restic_errors::{Errors, Fault, STALLED};
use super::stall::{REMOTE_STALLED_AFTER, STALLED_AFTER, stalled};
use super::{cause, failed};
use crate::agent::Agent;
use crate::error::ServiceError;
use crate::host::usage::Space;
use crate::volumes::fill::RESERVE_BYTES;

/// restic would retry an unreachable server for a quarter of an hour.
const OPEN_WITHIN: Duration = Duration::from_secs(45);
const LIST_WITHIN: Duration = Duration::from_secs(300);
const RUN_WITHIN: Duration = Duration::from_secs(72 * 3600);
const EXIT_WITHIN: Duration = Duration::from_secs(5);
const PROGRESS_EVERY: Duration = Duration::from_secs(3);
const OUTPUT_BYTES_MAX: u64 = 1 << 30;

/// A repository, and the node that has it if it is a path.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Site {
    pub(super) repository: Repository,
    pub(super) node: Option<NodeId>,
}

pub(super) struct Restic {
    node: String,
    env: BTreeMap<String, String>,
    options: Vec<String>,
    login: Option<Login>,
    stalled_after: Duration,
    _relay: Option<Relay>,
}

/// A line of `--json` output, or the last one of a backup.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Message {
    percent_done: f64,
    total_bytes: u64,
    snapshot_id: String,
    files_unmodified: u64,
}

/// How one command has ended.
pub(super) struct Ended {
    /// Without the progress lines.
    output: Vec<u8>,
    pub(super) errors: Errors,
    pub(super) fault: Option<Fault>,
}

pub(super) struct Saved {
    /// The start of its id.
    pub(super) snapshot: String,
    /// How many files it has taken from its parent without reading them.
    pub(super) skipped: u64,
    /// Set if it could not read some files.
    pub(super) gap: Option<ServiceError>,
}

impl Saved {
    pub(super) fn complete(self) -> Result<String, ServiceError> {
        self.gap.map_or(Ok(self.snapshot), Err)
    }
}

impl Restic {
    pub(super) async fn new(
        agent: &Agent,
        Site { repository, node }: &Site,
    ) -> Result<Self, ServiceError> {
        let backend = repository.backend().map_err(ServiceError::invalid)?;
        let relay = match node.filter(|node| *node != agent.facts.node) {
            Some(node) => Some(Relay::open(agent, node, &repository.location).await?),
            None if backend == Backend::Path => {
                super::check_permit(agent, &repository.location).map(|()| None)?
            }
            None => None,
        };
        let own = [
            (
                "RESTIC_REPOSITORY",
                relay.as_ref().map_or(&repository.location, |relay| &relay.location).clone(),
            ),
            ("RESTIC_PASSWORD", repository.password.clone()),
            (
                "RESTIC_CACHE_DIR",
                agent.runtime.directory().join("restic-cache").to_string_lossy().into_owned(),
            ),
            ("RESTIC_PROGRESS_FPS", "1".to_owned()),
        ];
        let inherited = mirror::INHERITED
            .into_iter()
            .filter_map(|name| Some((name, std::env::var(name).ok()?)));
        let env = inherited
            .chain(own)
            .map(|(name, value)| (name.to_owned(), value))
            .chain(crate::objects::defaults::own_proxies(agent).await?.variables())
            .chain(repository.env.clone())
            .collect();
        let is_local = backend == Backend::Path && relay.is_none();
        let mut restic = Self {
            node: agent.facts.name.clone(),
            env,
            options: Vec::new(),
            login: None,
            stalled_after: if is_local { STALLED_AFTER } else { REMOTE_STALLED_AFTER },
            _relay: relay,
        };
        if let Backend::Sftp { destination, .. } = backend {
            let (key, known_hosts) = (&repository.ssh_key, &repository.ssh_known_hosts);
            let login = Login::new(key.as_deref(), known_hosts.as_deref()).map_err(failed)?;
            let ssh = "ssh -oConnectTimeout=20 -oServerAliveInterval=20";
            let command = format!("{ssh} {} {destination} -s sftp", login.options.join(" "));
            restic.options = vec!["--option".to_owned(), format!("sftp.command={command}")];
            restic.login = Some(login);
        }
        // restic would retry each write to its cache for a minute.
        let is_full =
            Space::under(agent.runtime.directory()).is_some_and(|space| space.free < RESERVE_BYTES);
        restic.options.extend(is_full.then(|| "--no-cache".to_owned()));
        Ok(restic)
    }

    pub(super) fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new("restic");
        command.args(&self.options).args(arguments).env_clear().envs(&self.env).current_dir("/");
        command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true);
        command
    }

    /// Returns its output without the progress lines.
    pub(super) async fn run(
        &self,
        command: Command,
        label: &str,
        progress: &Progress,
    ) -> Result<Vec<u8>, ServiceError> {
        self.run_within(command, RUN_WITHIN, (label, progress)).await
    }

    pub(super) async fn query(&self, arguments: &[&str]) -> Result<Vec<u8>, ServiceError> {
        self.output_of(self.try_query(arguments).await?)
    }

    pub(super) async fn try_query(&self, arguments: &[&str]) -> Result<Ended, ServiceError> {
        self.execute(self.command(arguments), LIST_WITHIN, ("", &Progress::NONE)).await
    }

    /// For a command whose failure is a result too.
    pub(super) async fn attempt(
        &self,
        command: Command,
        label: &str,
        progress: &Progress,
    ) -> Result<Ended, ServiceError> {
        self.execute(command, RUN_WITHIN, (label, progress)).await
    }

    pub(super) fn output_of(&self, ended: Ended) -> Result<Vec<u8>, ServiceError> {
        ended.fault.map_or(Ok(ended.output), |fault| Err(ended.errors.error(fault, &self.node)))
    }

    /// The ids of the repository's files of one kind.
    pub(super) async fn list(&self, kind: &str) -> Result<Vec<String>, ServiceError> {
        let output = self
            .run_within(
                self.command(&["list", kind, "--no-lock"]),
                if kind == "locks" { OPEN_WITHIN } else { LIST_WITHIN },
                ("", &Progress::NONE),
            )
            .await?;
        Ok(String::from_utf8_lossy(&output)
            .lines()
            .filter(|line| super::restic_errors::is_id(line))
            .map(str::to_owned)
            .collect())
    }

    /// Whether the help of a command has this word.
    pub(super) async fn supports(&self, command: &str, word: &str) -> bool {
        self.query(&[command, "--help"])
            .await
            .is_ok_and(|help| String::from_utf8_lossy(&help).contains(word))
    }

    async fn run_within(
        &self,
        command: Command,
        limit: Duration,
        report: (&str, &Progress),
    ) -> Result<Vec<u8>, ServiceError> {
        self.output_of(self.execute(command, limit, report).await?)
    }

    async fn execute(
        &self,
        mut command: Command,
        limit: Duration,
        (label, progress): (&str, &Progress),
    ) -> Result<Ended, ServiceError> {
        let mut child = command.spawn().map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => ServiceError::conflict(Complaint::new("no_restic", format!("restic is not installed on {}", self.node)).hint("install restic 0.14 or later on every node, such as with `apt install restic`")),
            _ => failed(format!("cannot start restic on {}: {error}", self.node)),
        })?;
        // It holds this side's copies of the pipes.
        drop(command);
        let (stdout, stderr, mut errors, mut output) =
            (child.stdout.take(), child.stderr.take(), Errors::default(), Vec::new());
        let (status, began) = (tokio::sync::watch::Sender::new(Message::default()), Instant::now());
        let (pid, status_bytes, idle) = (child.id(), AtomicU64::new(0), self.stalled_after);
        let read_output = async {
            let mut lines = BufReader::new(stdout?.take(OUTPUT_BYTES_MAX)).split(b'\n');
            while let Some(line) = lines.next_segment().await.ok()? {
                match line.starts_with(br#"{"message_type":"status""#) {
                    true => {
                        status_bytes.fetch_add(line.len() as u64 + 1, Ordering::Relaxed);
                        status.send_replace(serde_json::from_slice(&line).unwrap_or_default());
                    }
                    false => output.extend([line, vec![b'\n']].concat()),
                }
            }
            Some(())
        };
        let read_errors = async {
            let mut lines = BufReader::new(stderr?).split(b'\n');
            while let Some(line) = lines.next_segment().await.ok()? {
                errors.add(&String::from_utf8_lossy(&line));
            }
            Some(())
        };
        let report = async {
            progress.say(label.to_owned());
            loop {
                tokio::time::sleep(PROGRESS_EVERY).await;
                progress.say(match *status.borrow() {
                    Message { total_bytes: 0, .. } => {
                        format!("{label}: running for {} s", began.elapsed().as_secs())
                    }
                    Message { percent_done, total_bytes, .. } => format!(
                        "{label}: {:.0}% of {}",
                        percent_done * 100.0,
                        show_bytes(total_bytes)
                    ),
                });
            }
        };
        let ended = tokio::select! {
            (ended, ..) = futures::future::join3(child.wait(), read_output, read_errors) => Ok(ended.map_err(failed)?),
            _ = timeout(limit, report) => Err(format!("no result after {} s", limit.as_secs())),
            () = stalled(pid, &status_bytes, idle) => Err(format!("{STALLED} {} s", idle.as_secs())),
        };
        match &ended {
            Ok(status) if errors.text().is_empty() => errors.add(&status.to_string()),
            Ok(_) => {}
            Err(why) => {
                // Its lock counts as stale only once the process is gone. A hung disk may delay that.
                let _unkillable = timeout(EXIT_WITHIN, child.kill()).await;
                errors.add(why);
            }
        }
        let code = ended.ok().and_then(|status| status.code());
        Ok(Ended { output, fault: errors.fault(code), errors })
    }

    pub(super) async fn check_access(&self) -> Result<(), ServiceError> {
        self.quickly(&["cat", "config", "--no-lock"]).await
    }

    async fn quickly(&self, arguments: &[&str]) -> Result<(), ServiceError> {
        self.run_within(self.command(arguments), OPEN_WITHIN, ("", &Progress::NONE)).await.map(drop)
    }

    /// `init` never changes a repository that exists.
    pub(super) async fn initialize(&self) -> Result<(), ServiceError> {
        let Err(not_created) = self.quickly(&["init"]).await else { return Ok(()) };
        self.check_access().await.map_err(|error| {
            if error.code() == "no_restic" {
                error
            } else {
                error.because(format!("nor can it be created: {}", cause(not_created)))
            }
        })
    }

    pub(super) fn backup(&self, tags: &[String]) -> Command {
        let mut command = self.command(&["backup", "--json"]);
        command
            .arg(format!("--host={}", self.node))
            .args(tags.iter().map(|tag| format!("--tag={tag}")));
        command
    }

    /// Runs a [`Self::backup`].
    pub(super) async fn save(
        &self,
        command: Command,
        label: &str,
        progress: &Progress,
    ) -> Result<Saved, ServiceError> {
        let mut ended = self.attempt(command, label, progress).await?;
        let gap = ended
            .fault
            .take_if(|fault| *fault == Fault::Incomplete)
            .map(|fault| ended.errors.error(fault, &self.node));
        let output = self.output_of(ended)?;
        let mut messages = output
            .split(|byte| *byte == b'\n')
            .filter_map(|line| serde_json::from_slice::<Message>(line).ok());
        let last = messages
            .find(|message| !message.snapshot_id.is_empty())
            .ok_or_else(|| failed("restic named no snapshot"))?;
        Ok(Saved { snapshot: last.snapshot_id, skipped: last.files_unmodified, gap })
    }

    /// `only` is a relative path in the snapshot.
    pub(super) async fn restore(
        &self,
        (snapshot, only): (&str, Option<&str>),
        target: BorrowedFd<'_>,
        label: &str,
        progress: &Progress,
    ) -> Result<(), ServiceError> {
        let has_sparse = self.supports("restore", "--sparse").await;
        let literal = |c: char| "\\*?[".contains(c).then_some('\\').into_iter().chain([c]);
        let include = only.map(|path| {
            format!("--include=/{}", String::from_iter(path.chars().flat_map(literal)))
        });
        let mut command = self.command(&["restore", "--json", "--no-lock", "--target", "."]);
        command
            .args(has_sparse.then_some("--sparse"))
            .args(include)
            .args(["--", snapshot])
            .current_dir(path_of(target));
        self.run(command, label, progress).await.map(drop)
    }
}
