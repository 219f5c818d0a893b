//! What `node add` knows of one host, and how it installs and runs Starling there.

use std::net::IpAddr;
use std::process::Output as Ran;
use std::time::{Duration, Instant};

use gossip_core::resources::show_bytes;
use serde::de::DeserializeOwned;
use starling_api::remote::{BuildId, FileKind, SshAddress};
use starling_api::types::{Complaint, Failure, Status};
use tokio::io::empty;
use tokio_util::io::InspectReader;

use super::packages;
use super::plan::Plan;
use super::release::Release;
use super::shell::{COMMAND_WITHIN, Shell};
use crate::cli::output::Output;
use crate::cli::release::Package;
use crate::client::ssh::{Destination, Ssh, last_errors};

const INSTALLER: &str = include_str!("../../../../../packaging/install.sh");
const STARLING: &str = "starling --context=local --json";
/// A host has the file here between its check and its installation.
const STAGE: &str = "/var/cache/starling-upload";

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

pub(super) struct Host {
    pub(super) shell: Shell,
    out: Output,
    /// The output of [`INSPECT`].
    facts: String,
    /// `None` if it needs no installation.
    pub(super) package: Option<Package>,
    /// The directory of its upload.
    stage: String,
    destination: Option<Destination>,
    pub(super) plan: Plan,
    /// That of its running agent.
    pub(super) status: Option<Status>,
}

/// A command may print other lines before it.
fn document<T: DeserializeOwned>(printed: &[u8]) -> Option<T> {
    printed.rsplit(|byte| *byte == b'\n').find_map(|line| serde_json::from_slice(line).ok())
}

impl Host {
    /// Changes nothing on the host.
    pub(super) async fn inspect(ssh: Ssh, out: Output) -> Result<Self, Complaint> {
        out.note(&format!("{}: connecting", ssh.address));
        let (destination, shell) = (ssh.destination().await, Shell::open(ssh).await?);
        let script = format!(
            "{INSPECT}\nprograms() {{ {}; }}; fact programs programs",
            packages::find_script()
        );
        let ran = shell.run(&script, empty(), COMMAND_WITHIN).await?;
        if !ran.status.success() {
            return Err(Complaint::new("bad_answer", "cannot inspect the host")
                .because(last_errors(&ran))
                .hint("check the user's login shell"));
        }
        let mut host = Self {
            shell,
            out,
            facts: String::from_utf8_lossy(&ran.stdout).into_owned(),
            package: None,
            stage: format!("{STAGE}.{:08x}", rand::random::<u32>()),
            destination,
            plan: Plan::default(),
            status: None,
        };
        host.status = document(host.fact("status").as_bytes());
        Ok(host)
    }

    pub(super) fn address(&self) -> &SshAddress {
        &self.shell.ssh.address
    }

    pub(super) fn note(&self, text: &str) {
        self.out.note(&format!("{}: {text}", self.address()));
    }

    pub(super) fn warn(&self, text: &str) {
        self.out.warn(&format!("{}: warning: {text}", self.address()));
    }

    /// The output of [`packages::find_script`].
    pub(super) fn programs(&self) -> &str {
        self.fact("programs")
    }

    /// The DNS name by which this machine reaches it.
    pub(super) fn dns_name(&self) -> Option<&str> {
        let direct = self.destination.as_ref().filter(|own| !own.is_proxied)?;
        direct.host.parse::<IpAddr>().is_err().then_some(&direct.host)
    }

    /// The address that SSH has used, if NAT maps it to another and keeps the port.
    pub(super) async fn mapped_address(&self) -> Option<IpAddr> {
        let (Destination { host, port, .. }, own) =
            self.destination.as_ref().zip(self.shell.local_end)?;
        let used = match host.parse::<IpAddr>() {
            Ok(ip) => vec![ip],
            Err(_) => tokio::net::lookup_host((self.dns_name()?, 0))
                .await
                .ok()?
                .map(|own| own.ip())
                .collect(),
        };
        let is_mapped = *port == own.port() && !used.contains(&own.ip()) && !own.ip().is_loopback();
        used.into_iter().find(|ip| is_mapped && !ip.is_loopback() && ip.is_ipv4() == own.is_ipv4())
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
        let kind = if takes_deb { FileKind::Deb } else { FileKind::Archive };
        let can_unpack = ["tar", "gzip"].iter().all(|name| packages::has(self.programs(), name));
        self.package = Some(match can_unpack {
            true => release.package(architecture, kind)?,
            // dpkg needs tar too.
            false => release.program(architecture)?,
        });
        Ok(())
    }

    fn installer(&self, Package { name, sha256, .. }: &Package) -> String {
        let file = format!("{}/{name}", self.stage);
        shell_words::join([
            "sh",
            "-c",
            INSTALLER,
            "install.sh",
            "--file",
            &file,
            "--sha256",
            sha256,
        ])
    }

    /// Puts the package into a temporary directory. An interrupted command may have left another.
    pub(super) async fn upload(&self) -> Result<(), Complaint> {
        let Some(package @ Package { name, path, size, .. }) = &self.package else { return Ok(()) };
        self.note(&format!("uploading {name} ({})", show_bytes(size.next_multiple_of(1 << 20))));
        let file =
            tokio::fs::File::open(path).await.map_err(|error| not_installed(package, error))?;
        let (mut sent, mut reported) = (0, Instant::now());
        let file =
            InspectReader::new(tokio::io::BufReader::with_capacity(1 << 20, file), |bytes| {
                sent += bytes.len() as u64;
                if reported.elapsed() > PROGRESS_EVERY {
                    reported = Instant::now();
                    self.note(&format!("uploaded {}%", sent * 100 / size.max(&1)));
                }
            });
        let (stage, name) = (&self.stage, shell_words::quote(name));
        let script = format!(
            "mkdir -p /var/cache && rm -rf {STAGE}.* && mkdir -m 700 {stage} && cat >{stage}/{name}"
        );
        let ran = self.shell.run(&script, file, UPLOAD_WITHIN).await?;
        if ran.status.success() { Ok(()) } else { Err(not_installed(package, last_errors(&ran))) }
    }

    /// The next command removes what this leaves.
    pub(super) async fn discard_upload(&self) {
        if self.package.is_some() {
            let _unreachable = self.run(&format!("rm -rf {}", self.stage)).await;
        }
    }

    pub(super) async fn install(&self) -> Result<(), Complaint> {
        let Some(package) = &self.package else { return Ok(()) };
        self.note(&format!("installing {}", package.name));
        let ran = self
            .run(&format!("trap 'rm -rf {}' EXIT; {}", self.stage, self.installer(package)))
            .await?;
        if ran.status.success() { Ok(()) } else { Err(not_installed(package, last_errors(&ran))) }
    }

    pub(super) async fn run(&self, script: &str) -> Result<Ran, Complaint> {
        self.shell.run(script, empty(), COMMAND_WITHIN).await
    }

    /// Runs `doctor` of the uploaded program if there is one, after this line of the shell.
    pub(super) async fn doctor<T: DeserializeOwned>(&self, exports: &str) -> Result<T, Complaint> {
        let Some(package) = &self.package else {
            return self
                .answer("doctor", &self.run(&format!("{exports}; {STARLING} doctor")).await?);
        };
        let ran = self.run(&format!("{exports}; {} --check", self.installer(package))).await?;
        document(&ran.stdout).ok_or_else(|| not_installed(package, last_errors(&ran)))
    }

    /// Runs a command of the installed program, and returns its document or its error.
    pub(super) async fn starling<T: DeserializeOwned>(
        &self,
        command: &str,
        flags: &[String],
        input: &str,
    ) -> Result<T, Complaint> {
        let script = format!("echo >&2; {STARLING} {command} {}", shell_words::join(flags));
        self.answer(command, &self.shell.run(&script, input.as_bytes(), COMMAND_WITHIN).await?)
    }

    fn answer<T: DeserializeOwned>(&self, command: &str, ran: &Ran) -> Result<T, Complaint> {
        let answer = document(&ran.stdout).ok_or_else(|| match document(&ran.stderr) {
            Some(Failure { error }) => error,
            None => Complaint::new("bad_answer", format!("`starling {command}` failed"))
                .because(last_errors(ran))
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
}

fn not_installed(package: &Package, why: impl ToString) -> Complaint {
    Complaint::new("install_failed", format!("cannot install {}", package.name)).because(why).hint(
        "fix that on the host, and repeat the command; it needs free space in /var/cache and /usr",
    )
}
