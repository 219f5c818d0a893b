//! Runs Docker credential helpers: `docker-credential-NAME get`, with the registry on stdin.
//!
//! A helper runs only when a registry asks for authentication. Its name comes from the node's
//! own configuration, never from a job. The output of a successful run is never shown.

use std::collections::BTreeMap;
use std::io;
use std::process::Stdio;
use std::time::Duration;

use serde::Deserialize;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::Command;

use super::credential::{Credential, HUB_KEY};
use super::refusal::plain;
use crate::image::reference::HUB;

/// Cloud helpers make network requests; one that prompts for a passphrase never ends.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The limit for each of stdout and stderr.
const OUTPUT_BYTES_MAX: u64 = 256 << 10;

/// What a helper prints, with a failure status, when it has no entry.
const NOT_FOUND: &str = "credentials not found in native keychain";

/// The user name that marks the secret as an identity token.
const TOKEN_USER: &str = "<token>";

/// Which helper serves which registry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CredentialHelpers {
    /// Docker's `credHelpers`. An empty name means that the host uses no helper.
    pub by_host: BTreeMap<String, String>,
    /// Docker's `credsStore`, for all other hosts.
    pub default: Option<String>,
}

impl CredentialHelpers {
    pub(super) fn for_host(&self, host: &str) -> Option<String> {
        self.by_host.get(host).or(self.default.as_ref()).filter(|it| !it.is_empty()).cloned()
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Response {
    username: String,
    secret: String,
}

/// Asks a helper for the credentials of a host. Returns `None` if it has no entry.
pub(super) async fn get(helper: &str, host: &str) -> io::Result<Option<Credential>> {
    if helper.contains('/') {
        return Err(io::Error::other("a helper's name must not contain a slash"));
    }
    let server = if host == HUB { HUB_KEY } else { host };
    tokio::time::timeout(TIMEOUT, run(helper, server)).await.unwrap_or_else(|_elapsed| {
        Err(io::Error::other(format!("it did not finish within {} s", TIMEOUT.as_secs())))
    })
}

async fn run(helper: &str, server: &str) -> io::Result<Option<Credential>> {
    let mut command = Command::new(format!("docker-credential-{helper}"));
    command.arg("get").stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    // Helpers keep their state below HOME, which systemd does not set for root's services.
    command.envs(std::env::home_dir().map(|home| ("HOME", home)));
    let mut child = command.kill_on_drop(true).spawn().map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => io::Error::other("it is not in the agent's PATH"),
        _ => error,
    })?;
    if let Some(mut stdin) = child.stdin.take() {
        // A helper may exit without reading. Its status tells whether it failed.
        let _ = stdin.write_all(server.as_bytes()).await;
    }
    let (stdout, stderr) = tokio::try_join!(read(child.stdout.take()), read(child.stderr.take()))?;
    let status = child.wait().await?;
    if !status.success() {
        if stdout == NOT_FOUND {
            return Ok(None);
        }
        // The protocol puts errors on stdout, but JSON there could hold a secret.
        let message = if stdout.is_empty() || stdout.contains('{') { stderr } else { stdout };
        return Err(io::Error::other(format!("{} ({status})", plain(&message))));
    }
    let Response { username, secret } = serde_json::from_str(&stdout).map_err(|_may_quote| {
        io::Error::other("its output is not JSON with Username and Secret")
    })?;
    Ok(if secret.is_empty() {
        None
    } else if username == TOKEN_USER {
        Some(Credential::Identity(secret))
    } else {
        Some(Credential::Password { user: username, password: secret })
    })
}

async fn read(pipe: Option<impl AsyncRead + Unpin>) -> io::Result<String> {
    let mut bytes = Vec::new();
    if let Some(pipe) = pipe {
        pipe.take(OUTPUT_BYTES_MAX + 1).read_to_end(&mut bytes).await?;
    }
    if bytes.len() as u64 > OUTPUT_BYTES_MAX {
        return Err(io::Error::other(format!("it printed more than {OUTPUT_BYTES_MAX} bytes")));
    }
    Ok(String::from_utf8_lossy(&bytes).trim().to_owned())
}
