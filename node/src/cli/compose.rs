//! `starling compose`: Docker Compose's commands, for a project that runs across the cluster.

mod deployment;
mod down;
mod editor;
mod edits;
mod export;
mod files;
mod follow;
pub(super) mod follower;
mod history;
mod images;
mod import;
mod lifecycle;
mod listing;
mod local;
mod progress;
mod project;
mod run;
mod services;
mod up;

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use starling_api::types::Complaint;

use self::deployment::Deployment;
use crate::cli::errors::Failed;
use crate::cli::interrupt::or_interrupt;
use crate::cli::output::{Format, Output};
use crate::client::Client;

pub(crate) const ABOUT: &str = "Examples:\n  starling compose up -d --wait\n  starling compose \
    logs -f web\n  starling compose -f shop.yaml down";

#[derive(Args, Clone, Debug)]
pub(crate) struct ComposeArgs {
    #[command(flatten)]
    project: ProjectArgs,
    #[command(subcommand)]
    command: ComposeCommand,
}

#[derive(Args, Clone, Debug, Default)]
struct ProjectArgs {
    /// A Compose file; later ones override earlier ones [default: compose.yaml and its override]
    #[arg(short, long, value_name = "FILE")]
    file: Vec<PathBuf>,
    /// The project's name [default: `name:` in the file, or the directory's name]
    #[arg(short, long, value_name = "NAME")]
    project_name: Option<String>,
    /// Where relative paths start [default: the directory of the first file]
    #[arg(long, value_name = "DIR")]
    project_directory: Option<PathBuf>,
    /// Read variables from this file instead of .env
    #[arg(long, value_name = "FILE")]
    env_file: Vec<PathBuf>,
    /// Enable the services of a profile
    #[arg(long, value_name = "NAME")]
    profile: Vec<String>,
    /// The namespace of the project [default: that of the context's token, or default]
    #[arg(long, value_name = "NAME", value_parser = starling_api::job::namespace)]
    namespace: Option<String>,
}

#[derive(Clone, Debug, Subcommand)]
enum ComposeCommand {
    /// Build what is missing, and start or update the services
    Up(up::UpArgs),
    /// List the project's revisions, with what each has changed
    History,
    /// Return to an earlier revision, with or without its data
    Rollback(history::RollbackArgs),
    /// Deploy new commits of a Git branch or new images unattended, under the guard
    Follow(follow::FollowArgs),
    /// Take the project over from this host's Docker, with its images and volumes
    Import(import::ImportArgs),
    /// Write the files, images and data from which Docker starts the stopped project
    Export(export::ExportArgs),
    /// Remove the services, networks, secrets and configs; volumes stay
    Down(down::DownArgs),
    #[command(flatten)]
    Lifecycle(lifecycle::LifecycleCommand),
    /// Build the images of services
    Build(images::BuildArgs),
    /// Pull the images of services; the next `up` uses them
    Pull(images::PullArgs),
    /// List the projects of the cluster
    Ls(listing::ListArgs),
    /// List the tasks of services
    Ps(listing::PsArgs),
    /// Print the address at which a port of a service is published
    Port(listing::PortArgs),
    /// Show the output of services
    Logs(services::LogsArgs),
    /// Run a command in a running service
    Exec(services::ExecArgs),
    /// Run a command in a new container of a service
    Run(run::RunArgs),
    /// Copy files between this machine and SERVICE:PATH
    Cp(files::CopyArgs),
    /// Change a live file in $EDITOR, also while its service is down
    Edit(editor::EditorArgs),
    /// Print the project as Compose reads it
    Config(ConfigArgs),
    /// Print the version
    Version {
        /// Print only the number
        #[arg(long)]
        short: bool,
    },
}

#[derive(Args, Clone, Debug)]
struct ConfigArgs {
    /// The output format
    #[arg(long, value_parser = ["yaml", "json"])]
    format: Option<String>,
    /// Print only the names of the services
    #[arg(long)]
    services: bool,
    /// Print what runs in the cluster instead of the files, without the values of secrets
    #[arg(long)]
    deployed: bool,
}

impl ComposeArgs {
    /// Runs the command if it needs no agent.
    pub(crate) fn run_alone(&self, out: Output) -> Option<Result<u8, Failed>> {
        if let ComposeCommand::Version { short } = self.command {
            let (name, version) =
                (if short { "" } else { "Starling Compose version " }, env!("CARGO_PKG_VERSION"));
            let text = if out.format == Format::Json {
                serde_json::json!({ "version": version }).to_string()
            } else {
                format!("{name}{version}")
            };
            return Some(out.json(text.as_bytes()).map(|()| 0));
        }
        let ComposeCommand::Config(args @ ConfigArgs { deployed: false, .. }) = &self.command
        else {
            return None;
        };
        Some(
            project::load(&self.project, &[], out)
                .and_then(|it| config(&it.config(), args, out))
                .map(|()| 0),
        )
    }
}

fn config(model: &serde_json::Value, args: &ConfigArgs, out: Output) -> Result<(), Failed> {
    if args.services {
        let services = model.get("services").and_then(serde_json::Value::as_object);
        return services.into_iter().flatten().try_for_each(|(name, _)| out.line(name));
    }
    let text = match (out.format, args.format.as_deref()) {
        (Format::Quiet, _) => return Ok(()),
        (Format::Json, _) | (_, Some("json")) => format!("{model:#}"),
        _ => yaml(model)?,
    };
    out.json(text.trim_end().as_bytes())
}

fn yaml(model: &serde_json::Value) -> Result<String, Complaint> {
    serde_saphyr::to_string(model)
        .map_err(|error| Complaint::new("internal", "cannot write YAML").because(error))
}

pub(crate) async fn run(
    ComposeArgs { project, command }: ComposeArgs,
    client: &mut Client,
    out: Output,
) -> Result<u8, Failed> {
    // These enable the profiles of the services that they name.
    let named = match &command {
        ComposeCommand::Ls(args) => return listing::ls(args, client, out).await.map(|()| 0),
        ComposeCommand::Follow(args) => {
            return or_interrupt(Box::pin(follow::follow(args.clone(), &project, client, out)))
                .await;
        }
        ComposeCommand::Up(args) => Some(&args.services[..]),
        ComposeCommand::Import(_) => Some(&[][..]),
        ComposeCommand::Build(args) => Some(&args.services[..]),
        ComposeCommand::Pull(args) => Some(&args.services[..]),
        ComposeCommand::Run(args) => Some(std::slice::from_ref(&args.service)),
        _ => None,
    };
    let deployment = match named {
        Some(named) => {
            let mut loaded = project::load(&project, named, out)?;
            // The flag can only mean a project that exists elsewhere.
            loaded.has_stated_name |=
                matches!(&command, ComposeCommand::Up(args) if args.move_home);
            Deployment::of(&project, loaded, client).await?
        }
        None => Deployment::find(&project, client, out).await?,
    };
    match command {
        ComposeCommand::Up(args) => up::up(args, deployment, client, out).await,
        ComposeCommand::Import(args) => {
            Box::pin(import::import(args, deployment, client, out)).await
        }
        ComposeCommand::Export(args) => {
            or_interrupt(Box::pin(export::export(args, deployment, client, out))).await
        }
        ComposeCommand::History => history::history(&deployment, client, out).await,
        ComposeCommand::Rollback(args) => {
            or_interrupt(history::rollback(args, &deployment, client, out)).await
        }
        ComposeCommand::Config(args) => {
            config(&history::deployed(&deployment, client, out).await?, &args, out).map(|()| 0)
        }
        ComposeCommand::Down(args) => down::down(args, &deployment, client, out).await,
        ComposeCommand::Lifecycle(command) => {
            lifecycle::run(command, &deployment, client, out).await
        }
        ComposeCommand::Build(args) => {
            or_interrupt(images::build(args, &deployment, client, out)).await
        }
        ComposeCommand::Pull(args) => {
            or_interrupt(images::pull(args, &deployment, client, out)).await
        }
        ComposeCommand::Ps(args) => listing::ps(&args, &deployment, client, out).await.map(|()| 0),
        ComposeCommand::Port(args) => listing::port(&args, &deployment, out).map(|()| 0),
        ComposeCommand::Logs(args) => {
            or_interrupt(services::logs(&args, &deployment, client, out)).await
        }
        ComposeCommand::Exec(args) => services::exec(args, &deployment, client).await,
        ComposeCommand::Cp(args) => files::cp(args, &deployment, client, out).await,
        ComposeCommand::Edit(args) => editor::edit(args, &deployment, client, out).await,
        ComposeCommand::Run(args) => run::run(args, &deployment, client, out).await,
        // These were answered before.
        ComposeCommand::Ls(_) | ComposeCommand::Follow(_) | ComposeCommand::Version { .. } => Ok(0),
    }
}

/// `deploy` and `plan` of a Compose file. `text` is its content if it came from standard input.
pub(crate) async fn deploy(
    file: &Path,
    text: &str,
    (dry_run, force): (bool, bool),
    client: &mut Client,
    out: Output,
) -> Result<u8, Failed> {
    let args = ProjectArgs { file: vec![file.to_owned()], ..ProjectArgs::default() };
    let loaded = project::load_with(&args, &[], Some(text), out)?;
    let deployment = Deployment::of(&args, loaded, client).await?;

    up::up(up::UpArgs::detached(dry_run, force), deployment, client, out).await
}
