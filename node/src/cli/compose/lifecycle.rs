//! The commands that start, stop and remove the existing containers of a project.

use std::collections::BTreeSet;
use std::io::IsTerminal as _;

use clap::{Args, Subcommand};
use gossip_core::container::Provided;
use starling_api::file::compose::LocalUse;
use starling_api::file::project::{Action, ActionRequest, ProjectJob};
use starling_api::types::Complaint;

use super::deployment::{Deployment, Renew};
use super::edits::{self, EditArgs};
use super::local;
use super::up::{check_docker, select, warn};
use crate::cli::errors::Failed;
use crate::cli::output::Output;
use crate::client::Client;

#[derive(Clone, Debug, Subcommand)]
pub(super) enum LifecycleCommand {
    /// Start stopped services
    Start { services: Vec<String> },
    /// Stop services
    Stop(StopArgs),
    /// Stop and start services with their edited files, without applying changes of the Compose file
    Restart {
        #[command(flatten)]
        stop: StopArgs,
        #[command(flatten)]
        edits: EditArgs,
    },
    /// Send a signal to services
    Kill {
        /// The signal [default: SIGKILL]
        #[arg(short, long, value_parser = |name: &str| starling_api::job::signal(name).ok_or("use a signal such as SIGHUP"))]
        signal: Option<i32>,
        services: Vec<String>,
    },
    /// Freeze the processes of services
    Pause { services: Vec<String> },
    /// Resume paused services
    Unpause { services: Vec<String> },
    /// Remove stopped services
    Rm(RmArgs),
}

#[derive(Args, Clone, Debug, Default)]
pub(super) struct StopArgs {
    /// Kill them after this many seconds [default: their stop_grace_period]
    #[arg(short, long, value_name = "SECONDS")]
    pub(super) timeout: Option<u32>,
    pub(super) services: Vec<String>,
}

#[derive(Args, Clone, Debug)]
pub(super) struct RmArgs {
    /// Do not ask
    #[arg(short, long)]
    force: bool,
    /// Stop them first
    #[arg(short, long)]
    stop: bool,
    /// Also delete their anonymous volumes
    #[arg(short, long)]
    volumes: bool,
    services: Vec<String>,
}

impl Deployment {
    /// The named services, or else those of the file whose profiles are enabled.
    pub(super) fn selected(&self, named: &[String]) -> Result<BTreeSet<String>, Complaint> {
        self.jobs_of(named)?;
        Ok(match &self.project {
            _ if !named.is_empty() => named.iter().cloned().collect(),
            Some(project) => project
                .services()
                .map(|(name, _)| name.clone())
                .filter(|name| !self.disabled.contains(name))
                .collect(),
            None => self.view.jobs.iter().map(|job| job.service.clone()).collect(),
        })
    }
}

pub(super) async fn run(
    command: LifecycleCommand,
    deployment: &Deployment,
    client: &mut Client,
    out: Output,
) -> Result<u8, Failed> {
    let request = |action, named: &[String]| {
        deployment.selected(named).map(|services| ActionRequest::new(action, Some(services)))
    };
    let edits = if let LifecycleCommand::Restart { edits, .. } = &command {
        edits.clone()
    } else {
        EditArgs::default()
    };
    let starts =
        matches!(command, LifecycleCommand::Start { .. } | LifecycleCommand::Restart { .. });
    let restored =
        if starts { super::history::restored(deployment, client).await? } else { Vec::new() };
    let start = |action, named: &[String]| {
        let mut request = request(action, named)?;
        request
            .services
            .get_or_insert_default()
            .extend(restored.into_iter().filter(|_| named.is_empty()));
        Ok::<_, Complaint>(request)
    };
    let (mut request, done) = match command {
        LifecycleCommand::Start { services } => (start(Action::Start, &services)?, "started"),
        LifecycleCommand::Stop(StopArgs { timeout, services }) => {
            let mut request = request(Action::Stop, &services)?;
            request.services.take_if(|_| services.is_empty());
            (ActionRequest { timeout_s: timeout, ..request }, "stopped")
        }
        LifecycleCommand::Restart { stop: StopArgs { timeout, services }, .. } => (
            ActionRequest { timeout_s: timeout, ..start(Action::Restart, &services)? },
            "restarted",
        ),
        LifecycleCommand::Kill { signal, services } => {
            (ActionRequest { signal, ..request(Action::Kill, &services)? }, "signalled")
        }
        LifecycleCommand::Pause { services } => (request(Action::Pause, &services)?, "paused"),
        LifecycleCommand::Unpause { services } => {
            (request(Action::Unpause, &services)?, "unpaused")
        }
        LifecycleCommand::Rm(RmArgs { force, stop, volumes, services }) => {
            let selected = deployment.selected(&services)?;
            if !force && !confirm(&selected, out)? {
                return Ok(0);
            }
            if stop {
                deployment.act(request(Action::Stop, &services)?, "stopped", client, out).await?;
            }
            (
                ActionRequest {
                    volumes_of: if volumes { selected } else { BTreeSet::new() },
                    ..request(Action::Remove, &services)?
                },
                "removed",
            )
        }
    };
    if matches!(request.action, Action::Start | Action::Restart)
        && deployment.project.is_some()
        && deployment.view.summary.copies.is_some()
    {
        add_files(&mut request, &edits, deployment, client, out).await?;
    }
    let has_shipped = request.shipped.values().any(|files| !files.is_empty());
    deployment.act(request, done, client, out).await?;
    if has_shipped && deployment.view.summary.copies > Some(1) {
        super::up::verdict(deployment, client, out).await?;
    }
    Ok(0)
}

/// Delivers and ships the files of the services that start.
async fn add_files(
    request: &mut ActionRequest,
    args: &EditArgs,
    deployment: &Deployment,
    client: &mut Client,
    out: Output,
) -> Result<(), Failed> {
    let Ok(mut translated) = deployment.translate(Renew::Nothing, client).await else {
        out.warn("warning: the file is invalid, so edited files are not delivered");
        return Ok(());
    };
    let stack = &mut translated.stack;
    select(
        stack,
        &Vec::from_iter(request.services.iter().flatten().cloned()),
        request.action == Action::Start,
    );
    stack.jobs.retain(|job| {
        ProjectJob::current(&deployment.view.jobs, &job.service).is_some_and(|old| !old.is_removed)
    });
    stack.jobs.iter_mut().for_each(|job| {
        job.local.retain(|mount| {
            mount.how != LocalUse::Replicated { is_new: true } && mount.source.exists()
        })
    });
    (stack.copies, stack.warnings) = (deployment.view.summary.copies, Vec::new());
    check_docker(&translated, deployment, out).await?;
    warn(&translated, deployment, out);
    edits::deliver(args, deployment, edits::Delivered::of(&translated.stack), client, out).await?;
    for mut job in translated.stack.jobs {
        local::ship(&mut job, client).await?;
        let provided = job
            .spec
            .tasks_mut()
            .filter_map(|task| Some(task.run.container()?.provided.clone()))
            .flatten();
        let shipped = provided
            .filter(|mount| matches!(&mount.source, Provided::Files(files) if files.id.is_some()))
            .collect();
        request.shipped.insert(job.service, shipped);
    }
    request.origin.clone_from(&deployment.origin);
    Ok(())
}

fn confirm(services: &BTreeSet<String>, out: Output) -> Result<bool, Failed> {
    if !std::io::stdin().is_terminal() {
        return Err(Complaint::new("usage", "there is no terminal to confirm the removal")
            .hint("add --force")
            .into());
    }
    out.warn(&format!(
        "Remove the stopped containers of {}? [y/N]",
        Vec::from_iter(services.clone()).join(", ")
    ));
    let answer = std::io::stdin().lines().next().transpose()?.unwrap_or_default();
    Ok(matches!(answer.trim(), "y" | "Y" | "yes"))
}
