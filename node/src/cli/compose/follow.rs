//! `compose follow`: makes a project update itself from a Git branch, or from its images' tags.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use runtime::input;
use serde_json::json;
use starling_api::file::FILE_BYTES_MAX;
use starling_api::file::compose::project_name;
use starling_api::file::project::follow::{
    Follow, FollowRequest, GitSecrets, GitSource, split_login,
};
use starling_api::file::revision::RevisionList;
use starling_api::times;
use starling_api::types::Complaint;

use super::ProjectArgs;
use super::deployment::Deployment;
use crate::cli::errors::Failed;
use crate::cli::output::{Format, Output};
use crate::client::{Client, Patience};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Args, Clone, Debug)]
pub(super) struct FollowArgs {
    /// Deploy each new commit of this Git repository; with no argument, show what the project follows
    url: Option<String>,
    /// [default: the repository's default branch]
    #[arg(long, visible_alias = "ref", requires = "url")]
    branch: Option<String>,
    /// The project's directory in the repository
    #[arg(long, value_name = "DIR", requires = "url")]
    path: Option<PathBuf>,
    /// How often the branch is checked
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = times::parse, requires = "url")]
    every: Duration,
    /// As for `up`
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=3), requires = "url")]
    copies: Option<u8>,
    /// A private key for an SSH address
    #[arg(long, value_name = "FILE", requires = "url")]
    ssh_key: Option<PathBuf>,
    /// The server's host keys [default: each node's /etc/ssh/ssh_known_hosts]
    #[arg(long, value_name = "FILE", requires = "url")]
    ssh_known_hosts: Option<PathBuf>,
    /// Deploy new images of the project's tags at these times: a cron expression, in UTC
    #[arg(long, value_name = "SCHEDULE")]
    images: Option<String>,
    /// Follow nothing any more; the services go on running
    #[arg(long, conflicts_with_all = ["url", "images"])]
    stop: bool,
}

fn read(path: &Path) -> Result<String, Complaint> {
    let text = std::fs::File::open(path).and_then(|file| input::read_text(file, FILE_BYTES_MAX));
    text.map_err(|error| {
        Complaint::new("bad_file", format!("cannot read {}", path.display())).because(error)
    })
}

impl FollowArgs {
    /// Without a name or a checkout, the project is named as a clone's directory would be.
    async fn find(
        &self,
        args: &ProjectArgs,
        client: &mut Client,
        out: Output,
    ) -> Result<Deployment, Failed> {
        let Some(url) = &self.url else { return Deployment::find(args, client, out).await };
        if let Some(name) = &args.project_name {
            return Deployment::named(args, name, client).await;
        }
        match Deployment::find(args, client, out).await {
            Err(failed) if failed.code() == Some("no_compose_file") => {}
            found => return found,
        }
        let repository = url.trim_end_matches('/').rsplit(['/', ':']).next().unwrap_or_default();
        let directory =
            self.path.as_deref().and_then(Path::file_name).and_then(|name| name.to_str());
        let name = project_name(directory.unwrap_or(repository.trim_end_matches(".git")));
        let found = Deployment::named(args, &name, client).await?;
        let known = found.view.follow.git.as_ref().map(|own| &own.source.url);
        if found.view.summary.revision > 0 && known != Some(&split_login(url).0) {
            let complaint =
                Complaint::new("other_checkout", format!("a project named {name} exists already"));
            return Err(complaint
                .hint(format!(
                    "add `-p {name}` to let it follow this repository, or choose another name"
                ))
                .into());
        }
        Ok(found)
    }

    fn request(
        &self,
        args: &ProjectArgs,
        deployment: &Deployment,
        out: Output,
    ) -> Result<FollowRequest, Failed> {
        let mut request = FollowRequest { images: self.images.clone(), ..FollowRequest::default() };
        let Some((url, login)) = self.url.as_deref().map(split_login) else { return Ok(request) };
        let implied = deployment.project.as_ref().map(|project| project.directory.join(".env"));
        let implied = implied.filter(|path| args.env_file.is_empty() && path.is_file());
        implied.iter().for_each(|path| {
            out.note(&format!("note: the cluster keeps a copy of {}", path.display()))
        });
        request.secrets = GitSecrets {
            login,
            ssh_key: self.ssh_key.as_deref().map(read).transpose()?,
            ssh_known_hosts: self.ssh_known_hosts.as_deref().map(read).transpose()?,
            env_files: args
                .env_file
                .iter()
                .chain(&implied)
                .map(|path| read(path))
                .collect::<Result<_, _>>()?,
        };
        request.git = Some(GitSource {
            url,
            branch: self.branch.clone(),
            path: self.path.clone().unwrap_or_default(),
            files: args.file.clone(),
            profiles: args.profile.clone(),
            every_s: times::seconds_up(self.every).try_into().unwrap_or(u32::MAX),
            copies: self.copies,
        });
        Ok(request)
    }
}

fn show(name: &str, follow: &Follow, out: Output) -> Result<(), Failed> {
    if out.format == Format::Json {
        return out.json(json!(follow).to_string().as_bytes());
    }
    if let Some(git) = &follow.git {
        let GitSource { url, branch, every_s, .. } = &git.source;
        let (branch, every) =
            (branch.as_deref().unwrap_or("the default branch"), times::show((*every_s).into()));
        let last =
            follow.commit.as_ref().map(|commit| format!("; its last commit was {commit:.8}"));
        out.line(&format!(
            "{name} follows {branch} of {url} every {every}{}",
            last.unwrap_or_default()
        ))?;
    }
    if let Some(images) = &follow.images {
        out.line(&format!("{name} follows its images at {} (UTC)", images.source))?;
    }
    if follow.is_active() { Ok(()) } else { out.line(&format!("{name} follows nothing")) }
}

pub(super) async fn follow(
    args: FollowArgs,
    project: &ProjectArgs,
    client: &mut Client,
    out: Output,
) -> Result<u8, Failed> {
    let mut deployment = args.find(project, client, out).await?;
    let (route, name) =
        (format!("{}/follow", deployment.route), deployment.view.summary.name.clone());
    let (request, before) =
        (args.request(project, &deployment, out)?, deployment.view.summary.revision);
    if args.stop {
        client.delete_slowly(&route).await?;
        return show(&name, &Follow::default(), out).map(|()| 0);
    } else if request.git.is_some() || request.images.is_some() {
        client.post(&route, &request, Patience::Unlimited).await?;
        out.note("waiting for the first check; the cluster goes on if you interrupt this");
        loop {
            deployment.refresh(client).await?;
            let Follow { git, images, .. } = &deployment.view.follow;
            if git.iter().all(|own| own.is_checked) && images.iter().all(|own| own.is_checked) {
                break;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
    let follow = &deployment.view.follow;
    show(&name, follow, out)?;
    let list: RevisionList =
        client.wait_for(&format!("{}/revisions", deployment.route)).await?.parse()?;
    let rejected =
        list.items.into_iter().filter(|own| own.number > before).find_map(|own| own.rejection);
    let failures = (follow.git.iter().map(|own| &own.failure))
        .chain(follow.images.iter().map(|own| &own.failure));
    match failures.flatten().next().or(rejected.as_ref()) {
        Some(why) => Err(Complaint::new("source_failed", "the last check has failed")
            .because(why)
            .hint("the project goes on checking; run this command again to change its source, or add --stop")
            .into()),
        None => Ok(0),
    }
}
