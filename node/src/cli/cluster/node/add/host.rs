//! The steps that `node add` runs as root on one host. Secrets travel on standard input only.

use std::io::IsTerminal;
use std::process::Output as Ran;
use std::time::{Duration, Instant};

use gossip_core::resources::show_bytes;
use runtime::doctor::State;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use starling_api::remote::{BuildId, FileKind, SshAddress};
use starling_api::types::{Complaint, Failure, Status};
use tokio::io::{AsyncRead, AsyncReadExt, empty};
use tokio_util::io::InspectReader;

use super::release::Release;
use crate::cli::output::Output;
use crate::cli::release::Package;
use crate::client::ssh::{Ssh, in_shell, last_errors};

const INSTALLER: &str = include_str!("../../../../../packaging/install.sh");
const STARLING: &str = "echo; echo >&2; starling --context=local --json";

const COMMAND_WITHIN: Duration = Duration::from_secs(600);
const UPLOAD_WITHIN: Duration = Duration::from_secs(7200);
const PROGRESS_EVERY: Duration = Duration::from_secs(5);

/// Prints one fact on each line. A 64-bit kernel may run a 32-bit system.
const INSPECT: &str = r#"fact() { name=$1; shift; printf '\n%s=%s\n' "$name" "$("$@" 2>/dev/null)"; }
fact machine uname -sm; fact bits getconf LONG_BIT; fact hostname uname -n
fact boot cat /proc/sys/kernel/random/boot_id; fact namespace readlink /proc/self/ns/net
fact dpkg dpkg-query --show libc6; fact program command -v starling
fact package dpkg-query --show '--showformat=${db:Status-Status}' starling
data=${STARLING_DATA:-/var/lib/starling}
fact identity ls "$data/identity.key"; fact name grep -wm1 name "$data/settings.json"
fact build starling version --json; fact status starling --context=local --json status"#;

/// Takes the installer, and a file's name and hash. An interrupted upload may have left a copy.
const UPLOAD: &str = r#"set -e; mkdir -p /var/cache; rm -rf /var/cache/starling-upload.*
stage=/var/cache/starling-upload.$$; mkdir -m 700 "$stage"; trap 'rm -rf "$stage"' EXIT
cat >"$stage/$2"; sh -c "$1" install.sh --file "$stage/$2" --sha256 "$3""#;

enum Sudo {
    Unneeded,
    WithoutPassword,
    Password(String),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Checks {
    Host,
    Ports,
}

impl Checks {
    pub(super) fn code(self) -> &'static str {
        match self {
            Self::Host => "checks_failed",
            Self::Ports => "port_closed",
        }
    }
}

#[derive(Deserialize)]
struct Report {
    findings: Vec<Finding>,
}

#[derive(Deserialize)]
struct Finding {
    name: String,
    state: State,
    what: String,
    fix: Option<String>,
}

pub(super) struct Host {
    ssh: Ssh,
    sudo: Sudo,
    out: Output,
    /// The output of [`INSPECT`].
    facts: String,
    /// `None` if it needs no installation.
    package: Option<Package>,
    /// That of its running agent.
    pub(super) status: Option<Status>,
}

/// The login shell may print other lines before it.
fn document<T: DeserializeOwned>(printed: &[u8]) -> Option<T> {
    printed.rsplit(|byte| *byte == b'\n').find_map(|line| serde_json::from_slice(line).ok())
}

impl Host {
    /// Changes nothing on the host.
    pub(super) async fn inspect(ssh: Ssh, out: Output) -> Result<Self, Complaint> {
        let mut host = Self {
            ssh,
            sudo: Sudo::Unneeded,
            out,
            facts: String::new(),
            package: None,
            status: None,
        };
        host.note("connecting");
        host.become_root().await?;
        let ran = host.run(INSPECT, empty(), COMMAND_WITHIN).await?;
        if !ran.status.success() {
            return Err(Complaint::new("bad_answer", "cannot inspect the host")
                .because(last_errors(&ran))
                .hint("check the user's login shell"));
        }
        host.facts = String::from_utf8_lossy(&ran.stdout).into_owned();
        host.status = document(host.fact("status").as_bytes());
        Ok(host)
    }

    pub(super) fn address(&self) -> &SshAddress {
        &self.ssh.address
    }

    pub(super) fn note(&self, text: &str) {
        self.out.note(&format!("{}: {text}", self.address()));
    }

    fn fact(&self, name: &str) -> &str {
        self.facts
            .lines()
            .rev()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix('='))
            .unwrap_or_default()
    }

    /// `None` if its node has a name already.
    pub(super) fn hostname(&self) -> Option<&str> {
        (self.status.is_none() && self.fact("name").is_empty()).then(|| self.fact("hostname"))
    }

    /// That of its node, also while its agent is down.
    pub(super) fn name(&self) -> Option<&str> {
        let stored = || self.fact("name").split('"').nth(3);
        self.status.as_ref().map(|status| status.name.as_str()).or_else(stored)
    }

    /// Whether both addresses lead to one host.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        ["boot", "namespace"]
            .iter()
            .all(|name| !self.fact(name).is_empty() && self.fact(name) == other.fact(name))
    }

    /// Whether an agent has run here.
    pub(super) fn is_member(&self) -> bool {
        self.status.is_some() || !self.fact("identity").is_empty()
    }

    /// Returns the command's output, also if it failed.
    async fn run(
        &self,
        script: &str,
        input: impl AsyncRead + Unpin,
        limit: Duration,
    ) -> Result<Ran, Complaint> {
        let (sudo, password) = match &self.sudo {
            Sudo::Unneeded => ("", String::new()),
            Sudo::WithoutPassword => ("sudo -n -H ", String::new()),
            // With -k, sudo always reads the line, so that the script never does.
            Sudo::Password(password) => ("sudo -k -S -H -p '' ", format!("{password}\n")),
        };
        let mut child = self.ssh.spawn(&format!("{sudo}{}", in_shell(script)))?;
        let stdin = child.stdin.take();
        let send = async {
            let _reported_by_the_command =
                tokio::io::copy(&mut password.as_bytes().chain(input), &mut stdin?).await;
            None::<()>
        };
        let failed = |why: String| {
            Complaint::new("timeout", "a command on the host did not finish")
                .because(why)
                .hint("check its disk and its link, and repeat the command")
        };
        let wait = tokio::time::timeout(limit, child.wait_with_output());
        let ran = tokio::select! {
            ran = wait => ran.map_err(|_late| failed(format!("the limit is {} s", limit.as_secs())))?,
            never = async { send.await; std::future::pending().await } => never,
        };
        let ran = ran.map_err(|error| failed(error.to_string()))?;
        self.ssh.check(&ran).map(|()| ran)
    }

    async fn become_root(&mut self) -> Result<(), Complaint> {
        const NOT_FOUND: Option<i32> = Some(127);
        let mut prompts = 0..3;
        loop {
            let ran = self.run("[ $(id -u) = 0 ]", empty(), COMMAND_WITHIN).await?;
            let refused = |why: String| {
                Complaint::new("sudo_refused", "cannot become root").because(why)
                .hint("log in as root, or allow this user to use sudo without `requiretty`; a password is asked for only on a terminal")
            };
            self.sudo = match self.sudo {
                _ if ran.status.success() => return Ok(()),
                Sudo::Unneeded => Sudo::WithoutPassword,
                Sudo::WithoutPassword | Sudo::Password(_)
                    if std::io::stdin().is_terminal()
                        && ran.status.code() != NOT_FOUND
                        && !last_errors(&ran).contains("tty")
                        && prompts.next().is_some() =>
                {
                    let typed = rpassword::prompt_password(format!(
                        "sudo password for {}: ",
                        self.address()
                    ));
                    Sudo::Password(typed.map_err(|error| refused(error.to_string()))?)
                }
                _ => return Err(refused(last_errors(&ran))),
            };
        }
    }

    /// A node keeps its program: it may belong to another cluster, and this is no upgrade.
    pub(super) fn choose_package(&mut self, release: &mut Release) -> Result<(), Complaint> {
        let installed: Option<BuildId> = document(self.fact("build").as_bytes());
        let is_interrupted =
            ["half-installed", "unpacked", "half-configured"].contains(&self.fact("package"));
        if (installed.as_ref() == Some(&release.build) && !is_interrupted)
            || (self.is_member() && !self.fact("build").is_empty())
        {
            self.note("Starling is already installed");
            return Ok(());
        }
        let architecture = match (self.fact("machine"), self.fact("bits")) {
            ("Linux x86_64", "64" | "") => "amd64",
            ("Linux aarch64", "64" | "") => "arm64",
            (machine, bits) => {
                return Err(Complaint::new(
                    "wrong_architecture",
                    "Starling does not run on this host",
                )
                .because(format!(
                    "it is {machine}{}",
                    if bits == "32" { " with a 32-bit system" } else { "" }
                ))
                .hint("install a 64-bit Linux for x86-64 or arm64 on it"));
            }
        };
        // A program in /usr/local would hide the package's.
        let takes_deb =
            !self.fact("dpkg").is_empty() && !self.fact("program").starts_with("/usr/local/");
        self.package = Some(
            release
                .package(architecture, if takes_deb { FileKind::Deb } else { FileKind::Archive })?,
        );
        Ok(())
    }

    pub(super) async fn install(&self) -> Result<(), Complaint> {
        let Some(Package { name, path, size, sha256 }) = &self.package else { return Ok(()) };
        let failed = |why: String| {
            Complaint::new("install_failed", format!("cannot install {name}")).because(why)
            .hint("fix that on the host, and repeat the command; it needs free space in /var/cache and /usr")
        };
        self.note(&format!("installing {name} ({})", show_bytes(size.next_multiple_of(1 << 20))));
        let file = tokio::fs::File::open(path).await.map_err(|error| failed(error.to_string()))?;
        let (mut sent, mut reported) = (0, Instant::now());
        let file =
            InspectReader::new(tokio::io::BufReader::with_capacity(1 << 20, file), |bytes| {
                sent += bytes.len() as u64;
                if reported.elapsed() > PROGRESS_EVERY {
                    reported = Instant::now();
                    self.note(&format!("uploaded {}%", sent * 100 / size.max(&1)));
                }
            });
        let script = format!("set -- {}; {UPLOAD}", shell_words::join([INSTALLER, name, sha256]));
        let ran = self.run(&script, file, UPLOAD_WITHIN).await?;
        if ran.status.success() { Ok(()) } else { Err(failed(last_errors(&ran))) }
    }

    /// Runs a command of the installed program, and returns its document or its error.
    pub(super) async fn starling<T: DeserializeOwned>(
        &self,
        command: &str,
        flags: &[String],
        input: &str,
    ) -> Result<T, Complaint> {
        let script = format!("{STARLING} {command} {}", shell_words::join(flags));
        let ran = self.run(&script, input.as_bytes(), COMMAND_WITHIN).await?;
        let answer = document(&ran.stdout).ok_or_else(|| match document(&ran.stderr) {
            Some(Failure { error }) => error,
            None => Complaint::new("bad_answer", format!("`starling {command}` failed"))
                .because(last_errors(&ran))
                .hint("run it on the host as root"),
        })?;
        // Such as that the agent will not start at boot.
        let notes = String::from_utf8_lossy(&ran.stderr);
        notes
            .lines()
            .filter(|line| !line.starts_with("next:") && !line.is_empty())
            .for_each(|line| self.note(line));
        Ok(answer)
    }

    pub(super) async fn doctor(&self, checks: Checks, flags: &[String]) -> Result<(), Complaint> {
        let (command, doing, message) = match checks {
            Checks::Host => ("doctor", "checking the host", "the host failed `starling doctor`"),
            Checks::Ports => {
                ("doctor --peers", "testing the ports", "the host has joined, but ports are closed")
            }
        };
        self.note(doing);
        let report: Report = match self.starling(command, &[], "").await {
            Err(error) if error.code == "usage" => {
                self.note("warning: its release cannot do that");
                return Ok(());
            }
            report => report?,
        };
        let mut failed = Complaint::new(checks.code(), message)
            .hint("fix that and repeat the command, or accept it with --ignore-checks");
        for Finding { name, state, what, fix } in report.findings {
            let text = format!("{name}: {what}; fix: {}", fix.unwrap_or_default());
            match state {
                State::Ok => {}
                // It has checked the default ports, and the agent reports those that it cannot bind.
                _ if checks == Checks::Host
                    && name == "ports"
                    && flags.iter().any(|flag| {
                        flag.starts_with("--listen") || flag.starts_with("--operator-listen")
                    }) => {}
                State::Warn => self.note(&format!("warning: {text}")),
                State::Fail => failed = failed.because(text),
            }
        }
        if failed.why.is_empty() { Ok(()) } else { Err(failed) }
    }
}
