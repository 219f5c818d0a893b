//! Both ends of an API connection through SSH. The node's end is `starling dial-stdio`.

use std::io;
use std::path::Path;

use rustix::net::SocketAddrUnix;
use starling_api::remote::RELAY_PREFIX;
use starling_api::types::{Complaint, Failure};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixSocket;

use super::door::{Duplex, unreachable};
use super::ssh::{Ssh, in_shell, last_errors};
use crate::cli::errors::{Failed, UNREACHABLE};

/// Ends what the login shell prints, and confirms that the agent was reached.
const GREETING: &[u8] = b"starling dial-stdio 1\n";
const PREAMBLE_BYTES_MAX: u64 = 64 << 10;

/// Relays standard input and output to the agent, which treats the caller as remote.
pub(crate) async fn relay(path: &Path) -> Result<u8, Failed> {
    let connect = async {
        let (socket, name) =
            (UnixSocket::new_stream()?, format!("{RELAY_PREFIX}{:x}", rand::random::<u128>()));
        rustix::net::bind(&socket, &SocketAddrUnix::new_abstract_name(name.as_bytes())?)?;
        socket.connect(path).await
    };
    let (from_agent, mut to_agent) =
        connect.await.map_err(|error: io::Error| unreachable(path, &error))?.into_split();
    let requests = async {
        let _either_end_left = tokio::io::copy(&mut tokio::io::stdin(), &mut to_agent).await;
        drop(to_agent);
        std::future::pending().await
    };
    let (mut answers, mut stdout) = (GREETING.chain(from_agent), tokio::io::stdout());
    tokio::select! {
        copied = tokio::io::copy(&mut answers, &mut stdout) => copied.map(drop)?,
        () = requests => {}
    }
    Ok(stdout.flush().await.map(|()| 0)?)
}

/// Opens one connection. A user who cannot open the agent's socket tries sudo without a password.
pub(super) async fn open(ssh: &Ssh) -> Result<Box<dyn Duplex>, Complaint> {
    let socket = ssh.address.socket.iter().flat_map(|path| ["--socket", path]);
    let dial = shell_words::join(
        ["starling", "--context=local", "--json", "dial-stdio"].into_iter().chain(socket),
    );
    let script = format!(
        "{dial} || {{ [ $? = {UNREACHABLE} ] && [ $(id -u) != 0 ] && sudo -n {}; }}",
        in_shell(&dial)
    );
    // sshd drops connections when ten are logging in at once.
    static OPENING: tokio::sync::Semaphore = tokio::sync::Semaphore::const_new(4);
    let _turn = OPENING.acquire().await;
    let mut child = ssh.spawn(&in_shell(&script))?;
    if let Some((stdout, stdin)) = child.stdout.take().zip(child.stdin.take()) {
        let (mut reader, mut preamble) =
            (BufReader::new(stdout).take(PREAMBLE_BYTES_MAX), Vec::new());
        while let Ok(1..) = reader.read_until(b'\n', &mut preamble).await {
            if preamble.ends_with(GREETING) {
                // It exits when the pipes are closed.
                tokio::spawn(child.wait_with_output());
                return Ok(Box::new(tokio::io::join(reader.into_inner(), stdin)));
            }
        }
    }
    let failed = Complaint::new("unreachable", format!("cannot connect to the agent of {}", ssh.address))
        .hint("it must run a release that has `dial-stdio`, and the user needs the group `starling` or sudo without a password");
    let output = child.wait_with_output().await.map_err(|error| failed.clone().because(error))?;
    ssh.check(&output)?;
    let last = output.stderr.trim_ascii().rsplit(|byte| *byte == b'\n').next().unwrap_or_default();
    Err(match serde_json::from_slice(last) {
        Ok(Failure { error }) if error.code == "unreachable" => {
            failed.because(error.why.join("; ")).hint("run `starling up` there")
        }
        _ => failed.because(last_errors(&output)),
    })
}
