//! Chooses the best builder that this host has.
//!
//! Invariant: it never chooses a Docker client that leads to Starling, whose builds come back here.

use std::process::Stdio;
use std::str::FromStr;
use std::time::Duration;

use serde::Deserialize;
use starling_api::types::Complaint;
use tokio::process::Command;

/// A daemon that takes longer is passed over.
const ANSWER_WITHIN: Duration = Duration::from_secs(20);
const VARIABLE: &str = "STARLING_BUILDER";
const USES_BUILDKIT: &str = "DOCKER_BUILDKIT";
/// From this version on, Docker's client needs the buildx plugin for BuildKit.
const NEEDS_BUILDX_FROM: u32 = 23;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Builder {
    Buildah,
    Docker,
    BuildKit,
}

impl FromStr for Builder {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "buildah" => Ok(Self::Buildah),
            "docker" => Ok(Self::Docker),
            "buildkit" => Ok(Self::BuildKit),
            _ => Err("use docker, buildah or buildkit"),
        }
    }
}

/// The output of `docker version`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Versions {
    client: Side,
    server: Side,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Side {
    version: String,
    platform: Platform,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Platform {
    name: String,
}

/// Whether this host's Docker has BuildKit. `None` unless a daemon other than Starling answers.
async fn docker_has_buildkit() -> Option<bool> {
    let output = Builder::Docker.ask(&["version", "--format={{json .}}"]).await?;
    let Versions { client, server } = serde_json::from_slice(&output).ok()?;
    if server.platform.name.starts_with("Starling") {
        return None;
    }
    let major = client.version.split('.').next().and_then(|major| major.parse::<u32>().ok());
    let is_off = std::env::var(USES_BUILDKIT).is_ok_and(|value| value == "0" || value == "false");
    Some(
        !is_off
            && (major.is_some_and(|major| major < NEEDS_BUILDX_FROM)
                || Builder::Docker.ask(&["buildx", "version"]).await.is_some()),
    )
}

impl Builder {
    pub(super) fn program(self) -> &'static str {
        match self {
            Self::Buildah => "buildah",
            Self::Docker => "docker",
            Self::BuildKit => "buildctl",
        }
    }

    pub(super) fn command(self) -> Command {
        let mut command = Command::new(self.program());
        command.stdin(Stdio::null()).kill_on_drop(true);
        command
    }

    /// Returns the output of a command that has succeeded.
    async fn ask(self, arguments: &[&str]) -> Option<Vec<u8>> {
        let output = tokio::time::timeout(ANSWER_WITHIN, self.command().args(arguments).output());
        Some(output.await.ok()?.ok().filter(|output| output.status.success())?.stdout)
    }

    /// Returns the chosen or the best builder, and the command for its build.
    pub(super) async fn find(chosen: Option<Self>) -> Result<(Self, Command), Complaint> {
        let named =
            std::env::var(VARIABLE).ok().filter(|name| !name.is_empty() && chosen.is_none());
        let named = named.map(|name| name.parse::<Self>()).transpose();
        let chosen = chosen.or(named.map_err(|hint| {
            Complaint::new("usage", format!("{VARIABLE} is invalid")).hint(hint)
        })?);
        let allows = |builder| chosen.is_none_or(|chosen| chosen == builder);
        let docker = if allows(Self::Docker) { docker_has_buildkit().await } else { None };
        let builder = if docker == Some(true) {
            Self::Docker
        } else if allows(Self::Buildah) && Self::Buildah.ask(&["--version"]).await.is_some() {
            Self::Buildah
        } else if docker.is_some() {
            Self::Docker
        } else if allows(Self::BuildKit) && Self::BuildKit.ask(&["du"]).await.is_some() {
            Self::BuildKit
        } else {
            return Err(missing(chosen));
        };
        let mut command = builder.command();
        command.envs((docker == Some(true)).then_some((USES_BUILDKIT, "1")));
        Ok((builder, command))
    }
}

fn missing(chosen: Option<Builder>) -> Complaint {
    let why = match chosen {
        None => "buildah is not installed, and no Docker or BuildKit daemon answers",
        Some(Builder::Buildah) => "buildah is not installed",
        Some(Builder::Docker) => "`docker version` reaches no Docker daemon other than Starling",
        Some(Builder::BuildKit) => "`buildctl du` reaches no BuildKit daemon",
    };
    let (message, hint) = match chosen {
        None => (
            "there is no image builder on this host",
            "install Buildah, for example with `apt install buildah`",
        ),
        Some(_) => (
            "the chosen builder is not available",
            "install or start it, or choose another with --builder",
        ),
    };
    Complaint::new("no_builder", message).because(why).hint(hint)
}
