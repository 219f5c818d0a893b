//! `starling compose`: Docker Compose's commands, for a project that runs across the cluster.

mod down;
mod local;
mod project;
mod services;
mod up;

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use starling_api::file::compose::Project;
use starling_api::types::Complaint;

use self::project::Deployment;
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
    /// The namespace of the project [default: default]
    #[arg(long, value_name = "NAME", value_parser = starling_api::job::namespace)]
    namespace: Option<String>,
}

#[derive(Clone, Debug, Subcommand)]
enum ComposeCommand {
    /// Build what is missing, and start or update the services
    Up(up::UpArgs),
    /// Remove the services, networks, secrets and configs; volumes stay
    Down(down::DownArgs),
    /// Stop services
    Stop { services: Vec<String> },
    /// Build the images of services
    Build(up::BuildArgs),
    /// List the tasks of services
    Ps(services::PsArgs),
    /// Show the output of services
    Logs(services::LogsArgs),
    /// Run a command in a running service
    Exec(services::ExecArgs),
    /// Run a command in a new container of a service
    Run(services::RunArgs),
    /// Print the project as Compose reads it
    Config(ConfigArgs),
}

#[derive(Args, Clone, Debug)]
struct ConfigArgs {
    /// The output format
    #[arg(long, value_parser = ["yaml", "json"])]
    format: Option<String>,
    /// Print only the names of the services
    #[arg(long)]
    services: bool,
}

impl ComposeArgs {
    /// Runs the command if it needs no agent.
    pub(crate) fn run_alone(&self, out: Output) -> Option<Result<u8, Failed>> {
        let ComposeCommand::Config(args) = &self.command else { return None };
        Some(
            project::load(&self.project, &[], out)
                .and_then(|it| config(&it, args, out))
                .map(|()| 0),
        )
    }
}

fn config(project: &Project, args: &ConfigArgs, out: Output) -> Result<(), Failed> {
    if args.services {
        return project.services().try_for_each(|(name, _)| out.line(name));
    }
    let text = match (out.format, args.format.as_deref()) {
        (Format::Quiet, _) => return Ok(()),
        (Format::Json, _) | (_, Some("json")) => format!("{:#}", project.config()),
        _ => serde_saphyr::to_string(&project.config())
            .map_err(|error| Complaint::new("internal", "cannot write YAML").because(error))?,
    };
    out.json(text.trim_end().as_bytes())
}

pub(crate) async fn run(
    ComposeArgs { project, command }: ComposeArgs,
    client: &mut Client,
    out: Output,
) -> Result<u8, Failed> {
    let named = match &command {
        ComposeCommand::Up(it) => it.services.clone(),
        ComposeCommand::Build(it) => it.services.clone(),
        ComposeCommand::Run(it) => vec![it.service.clone()],
        _ => {
            return manage(command, Deployment::find(&project, client, out).await?, client, out)
                .await;
        }
    };
    let loaded = project::load(&project, &named, out)?;
    let deployment = Deployment::of(&project, &loaded.name, client).await?;
    let stack = deployment.translate(&loaded, client, out).await?;
    match command {
        ComposeCommand::Up(args) => up::up(args, (&loaded, stack), deployment, client, out).await,
        ComposeCommand::Build(args) => or_interrupt(up::build(args, stack, client, out)).await,
        ComposeCommand::Run(args) => services::run(args, stack, client, out).await,
        command => manage(command, deployment, client, out).await,
    }
}

/// The commands that need only the project's name.
async fn manage(
    command: ComposeCommand,
    deployment: Deployment,
    client: &mut Client,
    out: Output,
) -> Result<u8, Failed> {
    match command {
        ComposeCommand::Down(args) => down::down(args, deployment, client, out).await,
        ComposeCommand::Stop { services } => {
            down::stop(&deployment.jobs_of(&services)?, client, out).await.map(|()| 0)
        }
        ComposeCommand::Ps(args) => services::ps(args, &deployment, client, out).await,
        ComposeCommand::Logs(args) => {
            or_interrupt(services::logs(&args, &deployment, client, out)).await
        }
        ComposeCommand::Exec(args) => services::exec(args, &deployment, client).await,
        _ => Err(Complaint::new("usage", "this command needs a Compose file").into()),
    }
}

/// `deploy` and `plan` of a Compose file. `text` is its content if it came from standard input.
pub(crate) async fn deploy(
    file: &Path,
    text: &str,
    dry_run: bool,
    client: &mut Client,
    out: Output,
) -> Result<u8, Failed> {
    let args = ProjectArgs { file: vec![file.to_owned()], ..ProjectArgs::default() };
    let loaded = project::load_with(&args, &[], Some(text), out)?;
    let deployment = Deployment::of(&args, &loaded.name, client).await?;
    let stack = deployment.translate(&loaded, client, out).await?;
    up::up(up::UpArgs::detached(dry_run), (&loaded, stack), deployment, client, out).await
}
