//! Runs scripts as root on a host. Scripts and secrets travel on standard input only.
//!
//! ```text
//! password ─▶ sudo ─▶ sh prints a marker ─▶ script ─▶ its input
//! ```
//!
//! Dropbear limits the length of a command, and some versions of sudo read beyond the password. Without
//! the marker, something other than our shell has answered, such as a cloud image's forced command.

use std::io::IsTerminal as _;
use std::net::SocketAddr;
use std::process::Output as Ran;
use std::time::Duration;

use starling_api::types::Complaint;
use tokio::io::{
    AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWriteExt as _, BufReader, empty,
};

use crate::client::ssh::{Ssh, escaped, in_shell, last_errors};

pub(super) const COMMAND_WITHIN: Duration = Duration::from_secs(600);
const OUTPUT_BYTES_MAX: u64 = 16 << 20;
const MARKER: &str = "starling-shell ";
/// `read` takes no byte beyond its line.
const READ_SCRIPT: &str = r#"printf '\nstarling-shell %s %s\n' "$(id -u)" "${SSH_CONNECTION:-}"
IFS= read -r script || exit 0; eval "$(printf "$script")""#;

enum Sudo {
    Unneeded,
    WithoutPassword,
    Password(String),
}

pub(super) struct Shell {
    pub(super) ssh: Ssh,
    sudo: Sudo,
    /// The host's end of the connection, as the host sees it.
    pub(super) local_end: Option<SocketAddr>,
}

/// What follows the marker.
#[derive(Debug, PartialEq, Eq)]
struct Greeting {
    is_root: bool,
    local_end: Option<SocketAddr>,
}

impl Greeting {
    fn of(line: &[u8]) -> Option<Self> {
        let words =
            Vec::from_iter(str::from_utf8(line).ok()?.strip_prefix(MARKER)?.split_whitespace());
        let local_end = match words[..] {
            [_, _, _, ip, port] => ip.parse().ok().zip(port.parse().ok()),
            _ => None,
        };
        let local_end =
            local_end.map(|(ip, port): (std::net::IpAddr, u16)| (ip.to_canonical(), port).into());
        Some(Self { is_root: words.first() == Some(&"0"), local_end })
    }
}

impl Shell {
    /// It may ask the user for a password.
    pub(super) async fn open(ssh: Ssh) -> Result<Self, Complaint> {
        const NOT_FOUND: Option<i32> = Some(127);
        let (mut shell, mut prompts) = (Self { ssh, sudo: Sudo::Unneeded, local_end: None }, 0..3);
        let refused = |why: String| {
            Complaint::new("sudo_refused", "cannot become root").because(why).hint(
                "log in as root, or install sudo and allow this user to use it without `requiretty`; a password is asked for only on a terminal",
            )
        };
        loop {
            let (greeting, ran) = shell.exchange(None, empty(), COMMAND_WITHIN).await?;
            shell.local_end = shell.local_end.or(greeting.as_ref().and_then(|own| own.local_end));
            shell.sudo = match (shell.sudo, greeting) {
                (sudo, Some(Greeting { is_root: true, .. })) => return Ok(Self { sudo, ..shell }),
                (Sudo::Unneeded, Some(_)) => Sudo::WithoutPassword,
                (Sudo::Unneeded, None) => {
                    return Err(Complaint::new(
                        "bad_answer",
                        "the host runs no command for this user",
                    )
                    .because(last_errors(&ran))
                    .hint(
                        "follow the host's advice, or name a user who has a shell, as USER@HOST",
                    ));
                }
                _ if std::io::stdin().is_terminal()
                    && ran.status.code() != NOT_FOUND
                    && !last_errors(&ran).contains("tty")
                    && prompts.next().is_some() =>
                {
                    let typed = rpassword::prompt_password(format!(
                        "sudo password for {}: ",
                        shell.ssh.address
                    ));
                    Sudo::Password(typed.map_err(|error| refused(error.to_string()))?)
                }
                _ => return Err(refused(last_errors(&ran))),
            };
        }
    }

    pub(super) fn needs_password(&self) -> bool {
        matches!(self.sudo, Sudo::Password(_))
    }

    /// Returns the script's output, also if it failed.
    pub(super) async fn run(
        &self,
        script: &str,
        input: impl AsyncRead + Unpin,
        limit: Duration,
    ) -> Result<Ran, Complaint> {
        Ok(self.exchange(Some(script), input, limit).await?.1)
    }

    /// Without a script the input ends at once, so that sudo does not wait for a second password.
    async fn exchange(
        &self,
        script: Option<&str>,
        input: impl AsyncRead + Unpin,
        limit: Duration,
    ) -> Result<(Option<Greeting>, Ran), Complaint> {
        let (sudo, password) = match &self.sudo {
            Sudo::Unneeded => ("", String::new()),
            Sudo::WithoutPassword => ("sudo -n -H ", String::new()),
            // With -k, sudo always reads the line, so that the shell never does.
            Sudo::Password(password) => ("sudo -k -S -H -p '' ", format!("{password}\n")),
        };
        let mut child = self.ssh.spawn(&format!("{sudo}{}", in_shell(READ_SCRIPT)))?;
        let pipes = child.stdin.take().zip(child.stdout.take());
        let (mut greeting, mut printed) = (None, Vec::new());
        let talk = async {
            let (mut stdin, stdout) = pipes?;
            // The command reports why it has not read its input.
            let _closed = stdin.write_all(password.as_bytes()).await;
            let rest = script.map(|script| (stdin, escaped(script) + "\n"));
            let mut stdout = BufReader::new(stdout.take(OUTPUT_BYTES_MAX));
            while greeting.is_none() {
                let start = printed.len();
                stdout.read_until(b'\n', &mut printed).await.ok().filter(|count| *count > 0)?;
                greeting = Greeting::of(&printed[start..]);
            }
            printed.clear();
            let send = async {
                if let Some((mut stdin, script)) = rest {
                    let _closed =
                        tokio::io::copy(&mut script.as_bytes().chain(input), &mut stdin).await;
                }
                std::future::pending().await
            };
            tokio::select! {
                read = stdout.read_to_end(&mut printed) => read.ok(),
                never = send => never,
            }
        };
        let failed = |why: String| {
            Complaint::new("timeout", "a command on the host did not finish")
                .because(why)
                .hint("check its disk and its link, and repeat the command")
        };
        let both =
            tokio::time::timeout(limit, futures::future::join(talk, child.wait_with_output()));
        let (_, ran) =
            both.await.map_err(|_late| failed(format!("the limit is {} s", limit.as_secs())))?;
        let ran = Ran { stdout: printed, ..ran.map_err(|error| failed(error.to_string()))? };
        self.ssh.check(&ran).map(|()| (greeting, ran))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_marker_is_a_greeting() {
        let greeting = |is_root, end: &str| Some(Greeting { is_root, local_end: end.parse().ok() });
        for (line, expected) in [
            ("starling-shell 0 \n", greeting(true, "")),
            ("starling-shell 1000 192.0.2.9 50000 10.1.0.5 22\n", greeting(false, "10.1.0.5:22")),
            ("starling-shell 0 ::1 5 ::ffff:10.1.0.5 22\r\n", greeting(true, "10.1.0.5:22")),
            ("starling-shell 0 fe80::2%eth0 5 fe80::1%eth0 22\n", greeting(true, "")),
            ("Please login as the user \"admin\"\n", None),
        ] {
            assert_eq!(Greeting::of(line.as_bytes()), expected, "{line}");
        }
    }

    #[test]
    fn a_script_arrives_whole_and_leaves_its_input_unread() {
        let text = "'a' \"b\" \\n %s $HOME `c` ! é\n";
        let script = format!("printf %s {}; cat", shell_words::quote(text));
        let mut command = std::process::Command::new("sh");
        let mut input = tempfile::tempfile().expect("a file");
        std::io::Write::write_all(&mut input, format!("{}\ninput", escaped(&script)).as_bytes())
            .expect("written");
        std::io::Seek::rewind(&mut input).expect("rewound");
        let output =
            command.args(["-c", &in_shell(READ_SCRIPT)]).stdin(input).output().expect("sh");
        assert!(String::from_utf8_lossy(&output.stdout).ends_with(&format!("\n{text}input")));
    }
}
