//! Runs restic 0.14 or later. Credentials reach it by its environment and by files in memory.

use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::io::{self, Write as _};
use std::os::fd::{AsFd as _, AsRawFd as _, BorrowedFd};
use std::process::Stdio;
use std::time::Duration;

use gossip_core::id::NodeId;
use gossip_core::resources::show_bytes;
use serde::{Deserialize, Serialize};
use starling_api::types::Complaint;
use starling_api::volumes::backups::{Backend, Repository};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader};
use tokio::process::Command;
use tokio::time::{Instant, timeout};

use super::operation::Progress;
use super::relay::Relay;
use super::{cause, failed};
use crate::agent::Agent;
use crate::error::ServiceError;

const INHERITED: [&str; 11] = [
    "PATH",
    "HOME",
    "TMPDIR",
    "HTTP_PROXY",
    "HTTPS_PROXY",
    "NO_PROXY",
    "http_proxy",
    "https_proxy",
    "no_proxy",
    "SSL_CERT_FILE",
    "SSL_CERT_DIR",
];
/// restic would retry an unreachable server for a quarter of an hour.
const OPEN_WITHIN: Duration = Duration::from_secs(45);
const LIST_WITHIN: Duration = Duration::from_secs(300);
const RUN_WITHIN: Duration = Duration::from_secs(72 * 3600);
const PROGRESS_EVERY: Duration = Duration::from_secs(3);
const OUTPUT_BYTES_MAX: u64 = 1 << 30;
const ERROR_LINES: usize = 4;

/// A repository, and the node that has it if it is a path.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Site {
    pub(super) repository: Repository,
    pub(super) node: Option<NodeId>,
}

pub(super) struct Restic {
    node: String,
    env: BTreeMap<String, String>,
    options: Vec<String>,
    ssh_files: Vec<File>,
    _relay: Option<Relay>,
}

/// A line of `--json` output, or the last one of a backup.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Message {
    percent_done: f64,
    total_bytes: u64,
    snapshot_id: String,
}

/// How another process reaches an open file of the agent.
pub(super) fn path_of(file: BorrowedFd<'_>) -> String {
    format!("/proc/{}/fd/{}", std::process::id(), file.as_raw_fd())
}

pub(super) fn memory_file(content: &[u8]) -> io::Result<File> {
    let mut file = File::from(rustix::fs::memfd_create("backup", rustix::fs::MemfdFlags::CLOEXEC)?);
    rustix::fs::fchmod(&file, rustix::fs::Mode::RUSR)?;
    file.write_all(content).and_then(|()| io::Seek::rewind(&mut file)).map(|()| file)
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
        let inherited =
            INHERITED.into_iter().filter_map(|name| Some((name, std::env::var(name).ok()?)));
        let env = inherited
            .chain(own)
            .map(|(name, value)| (name.to_owned(), value))
            .chain(repository.env.clone())
            .collect();
        let mut restic = Self {
            node: agent.facts.name.clone(),
            env,
            options: Vec::new(),
            ssh_files: Vec::new(),
            _relay: relay,
        };
        if let Backend::Sftp(destination) = backend {
            let mut command =
                "sftp.command=ssh -oBatchMode=yes -oConnectTimeout=20 -oServerAliveInterval=20"
                    .to_owned();
            for (option, text) in [
                ("IdentityFile", &repository.ssh_key),
                ("UserKnownHostsFile", &repository.ssh_known_hosts),
            ] {
                let Some(text) = text else { continue };
                let file = memory_file(format!("{text}\n").as_bytes()).map_err(failed)?;
                command = format!("{command} -o{option}={}", path_of(file.as_fd()));
                restic.ssh_files.push(file);
            }
            restic.options = vec![
                "--option".to_owned(),
                format!("{command} -oUpdateHostKeys=no {destination} -s sftp"),
            ];
        }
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
        self.run_within(self.command(arguments), LIST_WITHIN, ("", &Progress::NONE)).await
    }

    async fn run_within(
        &self,
        mut command: Command,
        limit: Duration,
        (label, progress): (&str, &Progress),
    ) -> Result<Vec<u8>, ServiceError> {
        let mut child = command.spawn().map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => ServiceError::conflict(Complaint::new("no_restic", format!("restic is not installed on {}", self.node)).hint("install restic 0.14 or later on every node, such as with `apt install restic`")),
            _ => failed(format!("cannot start restic on {}: {error}", self.node)),
        })?;
        // It holds this side's copies of the pipes.
        drop(command);
        let (stdout, stderr, mut errors, mut output) =
            (child.stdout.take(), child.stderr.take(), VecDeque::new(), Vec::new());
        let (status, began) = (tokio::sync::watch::Sender::new(Message::default()), Instant::now());
        let read_output = async {
            let mut lines = BufReader::new(stdout?.take(OUTPUT_BYTES_MAX)).split(b'\n');
            while let Some(line) = lines.next_segment().await.ok()? {
                match line.starts_with(br#"{"message_type":"status""#) {
                    true => {
                        _ = status.send_replace(serde_json::from_slice(&line).unwrap_or_default())
                    }
                    false => output.extend([line, vec![b'\n']].concat()),
                }
            }
            Some(())
        };
        let read_errors = async {
            let mut lines = BufReader::new(stderr?).split(b'\n');
            while let Some(line) = lines.next_segment().await.ok()? {
                errors.extend(error_text(&String::from_utf8_lossy(&line)));
                errors.drain(..errors.len().saturating_sub(ERROR_LINES));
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
            (ended, ..) = futures::future::join3(child.wait(), read_output, read_errors) => Some(ended.map_err(failed)?),
            _ = timeout(limit, report) => None,
        };
        match ended {
            Some(status) if status.success() => return Ok(output),
            Some(status) if errors.is_empty() => errors.push_back(status.to_string()),
            Some(_) => {}
            None => errors.push_front(format!("no result after {} s", limit.as_secs())),
        }
        Err(failed(format!("restic on {}: {}", self.node, Vec::from(errors).join(" ")))
            .hint("check the repository's location and credentials, and the free space there and on the node"))
    }

    pub(super) async fn check_access(&self) -> Result<(), ServiceError> {
        self.quickly(&["cat", "config", "--no-lock"]).await
    }

    /// Removes the locks of processes that have died.
    pub(super) async fn unlock(&self) -> Result<(), ServiceError> {
        self.quickly(&["unlock"]).await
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

    /// Runs a [`Self::backup`], and returns the start of its snapshot's id.
    pub(super) async fn save(
        &self,
        command: Command,
        label: &str,
        progress: &Progress,
    ) -> Result<String, ServiceError> {
        let output = self.run(command, label, progress).await?;
        let messages = output
            .split(|byte| *byte == b'\n')
            .filter_map(|line| serde_json::from_slice::<Message>(line).ok());
        messages
            .map(|message| message.snapshot_id)
            .find(|id| !id.is_empty())
            .ok_or_else(|| failed("restic named no snapshot"))
    }

    pub(super) async fn restore(
        &self,
        snapshot: &str,
        target: BorrowedFd<'_>,
        label: &str,
        progress: &Progress,
    ) -> Result<(), ServiceError> {
        let has_sparse = String::from_utf8_lossy(&self.query(&["restore", "--help"]).await?)
            .contains("--sparse");
        let mut command = self.command(&["restore", "--json", "--no-lock", "--target", "."]);
        command
            .args(has_sparse.then_some("--sparse"))
            .args(["--", snapshot])
            .current_dir(path_of(target));
        self.run(command, label, progress).await.map(drop)
    }
}

/// Leaves out the lines of Go's stack traces, which have no space or start with a tab.
fn error_text(line: &str) -> Option<String> {
    let message = serde_json::from_str::<serde_json::Value>(line)
        .ok()
        .and_then(|json| Some(json["message"].as_str()?.replace('\n', " ")));
    message
        .or_else(|| (line.contains(' ') && !line.starts_with('\t')).then(|| line.to_owned()))
        .map(|text| text.chars().take(300).collect())
}
