//! Runs commands on another host through the system's `ssh`, with the user's own configuration.
//!
//! Must never weaken the checking of host keys.

use std::path::{PathBuf, absolute};
use std::process::{Output, Stdio};

use clap::Args;
use starling_api::remote::SshAddress;
use starling_api::types::Complaint;
use tempfile::TempDir;
use tokio::process::{Child, Command};

/// The exit code of `ssh` when it fails itself.
const SSH_FAILED: i32 = 255;
const ERROR_LINES_MAX: usize = 12;

/// A dead link is noticed after 20 s. All commands share a connection, so a password is typed once.
const DEFAULTS: [&str; 7] = [
    "-oConnectTimeout=15",
    "-oServerAliveInterval=5",
    "-oServerAliveCountMax=3",
    "-oControlMaster=auto",
    "-oControlPersist=60",
    "-oRemoteCommand=none",
    "-T",
];

#[derive(Args, Clone, Debug)]
pub(crate) struct SshArgs {
    /// A private key for ssh
    #[arg(short, long, value_name = "FILE", help_heading = "SSH")]
    identity: Option<PathBuf>,
    /// A configuration file for ssh [default: ~/.ssh/config]
    #[arg(short = 'F', long, value_name = "FILE", help_heading = "SSH")]
    ssh_config: Option<PathBuf>,
    /// An option for ssh, such as ProxyJump=gateway
    #[arg(short = 'o', long, value_name = "NAME=VALUE", help_heading = "SSH")]
    ssh_option: Vec<String>,
}

impl SshArgs {
    /// The arguments for `ssh`. They hold in any working directory.
    pub(crate) fn flags(self) -> Vec<String> {
        let files = [("-i", self.identity), ("-F", self.ssh_config)].into_iter();
        let files = files.filter_map(|(flag, path)| {
            Some([flag.to_owned(), absolute(path?).ok()?.display().to_string()])
        });
        files
            .chain(self.ssh_option.into_iter().map(|option| ["-o".to_owned(), option]))
            .flatten()
            .collect()
    }
}

/// One host. Dropping this closes the connection.
#[derive(Debug)]
pub(crate) struct Ssh {
    pub(crate) address: SshAddress,
    flags: Vec<String>,
    /// Has the control socket. Without it, each command connects by itself.
    control: Option<TempDir>,
}

/// One line from which `printf` makes the script again.
pub(crate) fn escaped(script: &str) -> String {
    // csh and fish read some of these even inside quotes.
    let escape = |c: char| {
        if "\n!'\"\\$`%".contains(c) { format!("\\{:03o}", u32::from(c)) } else { c.into() }
    };
    script.chars().map(escape).collect()
}

/// A command line that runs the script in `sh`, whatever the login shell or sudo's path is.
pub(crate) fn in_shell(script: &str) -> String {
    let script = escaped(script);
    format!("sh -c 'PATH=$PATH:/usr/local/bin:/usr/sbin:/sbin; eval \"$(printf \"{script}\")\"'")
}

/// Where `ssh` connects to, after its configuration.
#[derive(Debug)]
pub(crate) struct Destination {
    pub(crate) host: String,
    pub(crate) port: u16,
    /// Whether another host or a program makes the connection, and so resolves the name.
    pub(crate) is_proxied: bool,
}

impl Ssh {
    pub(crate) fn new(address: SshAddress, flags: &[String]) -> Self {
        // `TMPDIR` may be too long for the path of a socket.
        let control = TempDir::with_prefix_in("starling-ssh-", "/tmp").ok();
        Self { address, flags: flags.to_vec(), control }
    }

    fn command(&self, extra: &[&str]) -> Command {
        let mut command = Command::new("ssh");
        let control = self.control.as_ref().map_or("none".into(), |dir| dir.path().join("control"));
        // The first value of an option counts.
        command.args(&self.flags).args(DEFAULTS).arg("-S").arg(control).args(extra);
        command.args(self.address.user.iter().flat_map(|user| ["-l", user]));
        command.args(self.address.port.map(|port| format!("-p{port}")));
        command.args(["--", &self.address.host]);
        command
    }

    /// Starts a command line, with pipes for all three streams.
    pub(crate) fn spawn(&self, line: &str) -> Result<Child, Complaint> {
        let mut command = self.command(&[]);
        command.arg(line).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command.kill_on_drop(true).spawn().map_err(|error| {
            Complaint::new("no_ssh", "cannot run ssh")
                .because(error)
                .hint("install the OpenSSH client")
        })
    }

    pub(crate) async fn destination(&self) -> Option<Destination> {
        let output = self.command(&["-G"]).stdin(Stdio::null()).output().await.ok()?;
        let text = String::from_utf8_lossy(&output.stdout);
        let value =
            |key: &str| text.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix(' '));
        Some(Destination {
            host: value("hostname")?.to_owned(),
            port: value("port")?.parse().ok()?,
            is_proxied: value("proxyjump").or(value("proxycommand")).is_some(),
        })
    }

    /// Fails if the connection did, whatever became of the command.
    pub(crate) fn check(&self, output: &Output) -> Result<(), Complaint> {
        if output.status.code().is_some_and(|code| code != SSH_FAILED) {
            return Ok(());
        }
        let why =
            if output.stderr.is_empty() { "it was cut".to_owned() } else { last_errors(output) };
        Err(Complaint::new("unreachable", format!("the SSH connection to {} failed", self.address))
            .because(why)
            .hint(format!(
                "check that `ssh ssh://{}` works, and repeat the command",
                SshAddress { socket: None, ..self.address.clone() }
            )))
    }
}

impl Drop for Ssh {
    fn drop(&mut self) {
        let _never_connected = self.command(&["-O", "exit"]).into_std().output();
    }
}

/// The end of what a failed command printed, on both streams.
pub(crate) fn last_errors(output: &Output) -> String {
    let texts = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    let lines = texts.iter().flat_map(|text| text.lines()).map(str::trim);
    let lines = Vec::from_iter(lines.filter(|line| !line.is_empty()));
    match lines.len() {
        0 => output.status.to_string(),
        count => lines[count.saturating_sub(ERROR_LINES_MAX)..].join("\n"),
    }
}
