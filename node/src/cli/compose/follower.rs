//! `starling follower`: fetches a project's branch with `git`, and deploys a new commit as a remote client would.
//!
//! The agent starts it as an unprivileged task, in a directory that is deleted afterwards.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use starling_agent::host::checkout;
use starling_api::file::checkout::{Checkout, Origin};
use starling_api::file::compose::LocalUse;
use starling_api::file::project::follow::{FollowOrder, FollowOutcome, GitSource};
use starling_api::types::Complaint;

use super::deployment::{Deployment, Renew};
use super::{ProjectArgs, project, up};
use crate::cli::errors::Failed;
use crate::cli::output::{Format, Output};
use crate::client::Client;
use crate::client::door::Door;

const LISTED_WITHIN: Duration = Duration::from_secs(60);
const CLONED_WITHIN: Duration = Duration::from_secs(1800);
/// Relative paths that leave the clone do not reach the order and the keys by accident.
const CLONE: &str = "work/clone";

fn failure(message: impl Into<String>, why: impl std::fmt::Display) -> Failed {
    Complaint::new("source_failed", message).because(why).into()
}

struct Follower {
    order: FollowOrder,
    top: PathBuf,
}

impl Follower {
    fn write(&self, name: &str, text: &str) -> Result<PathBuf, Failed> {
        let path = self.top.join(name);
        // OpenSSH refuses a key without its last newline.
        fs::write(&path, text.replace("\r\n", "\n") + "\n")?;
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600))?;
        Ok(path)
    }

    async fn git(&self, arguments: &[&str], limit: Duration) -> Result<String, Failed> {
        let (FollowOrder { source, secrets, .. }, mut git) =
            (&self.order, tokio::process::Command::new("git"));
        let mut ssh = "ssh -o BatchMode=yes -o StrictHostKeyChecking=yes".to_owned();
        for (name, text, flag) in [
            ("key", &secrets.ssh_key, "-i "),
            ("hosts", &secrets.ssh_known_hosts, "-o UserKnownHostsFile="),
        ] {
            let Some(text) = text else { continue };
            git.env(format!("STARLING_{name}"), self.write(name, text)?);
            ssh += &format!(" {flag}\"$STARLING_{name}\"");
        }
        // Other users can read a process's arguments.
        if let Some((login, (scheme, rest))) =
            secrets.login.as_ref().zip(source.url.split_once("://"))
        {
            git.env("GIT_CONFIG_COUNT", "1").env("GIT_CONFIG_VALUE_0", &source.url);
            git.env("GIT_CONFIG_KEY_0", format!("url.{scheme}://{login}@{rest}.insteadOf"));
        }
        git.env("GIT_SSH_COMMAND", ssh)
            .env("GIT_TERMINAL_PROMPT", "0")
            .env("GIT_ALLOW_PROTOCOL", "https:http:ssh:git");
        let (run, what) = (
            git.args(arguments).stdin(Stdio::null()).kill_on_drop(true).output(),
            format!("cannot fetch {}", source.url),
        );
        let output = tokio::time::timeout(limit, run)
            .await
            .map_err(|_elapsed| failure(&what, "the server does not answer"))?;
        let output =
            output.map_err(|error| failure("cannot run git; install it on every node", error))?;
        if output.status.success() {
            return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
        }
        let text =
            Vec::from_iter(String::from_utf8_lossy(&output.stderr).split_whitespace()).join(" ");
        Err(failure(what, secrets.login.iter().fold(text, |text, login| text.replace(login, "…"))))
    }

    /// The commit at the end of the branch.
    async fn newest(&self) -> Result<String, Failed> {
        let GitSource { url, branch, .. } = &self.order.source;
        let wanted = branch.as_ref().map_or("HEAD".to_owned(), |name| format!("refs/heads/{name}"));
        let listed = self.git(&["ls-remote", "--", url, &wanted], LISTED_WITHIN).await?;
        let found = listed
            .lines()
            .filter_map(|line| line.split_once('\t'))
            .find(|(_, name)| *name == wanted);
        let missing = || {
            failure(
                format!("cannot fetch {url}"),
                format!("it has no {wanted}; name a branch with --branch"),
            )
        };
        Ok(found.ok_or_else(missing)?.0.to_owned())
    }

    /// Returns the commit that needs no other attempt.
    async fn run(&self) -> Result<String, Failed> {
        let (FollowOrder { source, known, .. }, newest) = (&self.order, self.newest().await?);
        if known.as_ref() == Some(&newest) {
            return Ok(newest);
        }
        let branch = source.branch.iter().flat_map(|name| ["--branch", name]);
        let clone = ["clone", "--quiet", "--single-branch", "--no-tags", "--recurse-submodules"]
            .into_iter();
        self.git(
            &Vec::from_iter(clone.chain(branch).chain(["--", &source.url, CLONE])),
            CLONED_WITHIN,
        )
        .await?;
        let commit = checkout::head(&self.top.join(CLONE)).unwrap_or(newest);
        match Box::pin(self.deploy(&commit)).await {
            Err(failed) if !matches!(failed.code(), Some("newer_revision" | "update_rejected")) => {
                Err(failed.because(&format!("the commit is {commit:.8}")))
            }
            _ => Ok(commit),
        }
    }

    async fn deploy(&self, commit: &str) -> Result<u8, Failed> {
        let (FollowOrder { namespace, project, source, secrets, .. }, out) =
            (&self.order, Output { format: Format::Human });
        let directory = self.top.join(CLONE).join(&source.path);
        std::env::set_current_dir(&directory).map_err(|error| {
            failure(format!("cannot open {} in the repository", source.path.display()), error)
        })?;
        let env_files = secrets
            .env_files
            .iter()
            .enumerate()
            .map(|(index, text)| self.write(&format!("{index}.env"), text));
        let tracked = Some(directory.join(".env"))
            .filter(|path| path.is_file() && !secrets.env_files.is_empty());
        let args = ProjectArgs {
            file: source.files.clone(),
            project_name: Some(project.clone()),
            env_file: tracked.map(Ok).into_iter().chain(env_files).collect::<Result<_, _>>()?,
            profile: source.profiles.clone(),
            namespace: Some(namespace.clone()),
            project_directory: None,
        };
        let (loaded, mut client) = (
            project::load(&args, &[], out)?,
            Client::new(Door::Task(self.top.join(FollowOrder::SOCKET))),
        );
        // Compose would go on to the directories above.
        if source.files.is_empty()
            && loaded.directory.canonicalize()? != directory.canonicalize()?
            || loaded.services().next().is_none()
        {
            return Err(failure(
                "the commit defines no service",
                format!(
                    "{} has no Compose file with one",
                    Path::new(".").join(&source.path).display()
                ),
            ));
        }
        let mut deployment = Deployment::of(&args, loaded, &mut client).await?;
        // All clones are one checkout, on whichever node they are.
        let own = checkout::describe(String::new(), &directory, &[]);
        let checkout = Checkout {
            machine: Some("git".to_owned()),
            directory: source.url.clone().into(),
            repository: own.repository,
            ..Checkout::default()
        };
        let (commit, url) = (Some(commit.to_owned()), Some(source.url.clone()));
        (deployment.origin, deployment.copies) =
            (Some(Origin { checkout, is_confirmed: true, commit, url }), source.copies);
        for job in deployment.translate(Renew::Nothing, &mut client).await?.stack.jobs {
            if job.build.is_some() {
                return Err(failure(
                    format!("cannot build {}", job.service),
                    "a followed project needs images from a registry; remove `build`, and name a tag",
                ));
            } else if let Some(mount) =
                job.local.iter().find(|own| matches!(own.how, LocalUse::Bound | LocalUse::Live))
            {
                let name = mount.source.strip_prefix(&directory).unwrap_or(&mount.source).display();
                return Err(failure(
                    format!("{} would not get the commit's {name}", job.service),
                    "it mounts that path of its home node; run `up --copies 2` there first",
                ));
            }
        }
        up::up(up::UpArgs::of_commit(source.copies), deployment, &mut client, out).await
    }
}

pub(crate) async fn run() -> Result<u8, Failed> {
    let top = std::env::current_dir()?;
    let order = crate::client::parse(&fs::read(top.join(FollowOrder::FILE))?)?;
    let clone = format!("{}/", top.join(CLONE).display());
    let outcome = match (Follower { order, top }).run().await {
        Ok(commit) => FollowOutcome::Done(commit),
        Err(failed) => FollowOutcome::Failed(failed.one_line().replace(&clone, "")),
    };
    Output { format: Format::Human }.line(&serde_json::json!(outcome).to_string()).map(|()| 0)
}
