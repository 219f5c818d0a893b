//! `rollout`: the update of a service is followed, held, let go on, or taken back.
//!
//! An update is held by a spec that says how many copies may come to it, and goes on by one that
//! says nothing of that. Both are changes like any other: any peer takes them, and whoever
//! changes the job meanwhile is not written over.

use clap::{Args, Subcommand};
use starling_api::actions::JobAction;
use starling_api::types::{Accepted, JobVersion};
use starling_core::view::Listing;

use crate::cli::errors::Failed;
use crate::cli::interrupt::Interrupts;
use crate::cli::job::run::warn_if_alone;
use crate::cli::job::update::rollout::Rollout;
use crate::cli::job::update::{follow, go, look};
use crate::cli::output::table::Table;
use crate::cli::output::{Format, Output};
use crate::client::jobs::{act, job_path};
use crate::client::{AckArgs, Client};

/// What can be done with an update.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum RolloutCommand {
    /// Follow an update until it finishes or is paused; fail if it stalls
    #[command(after_help = "Examples:\n  starling rollout status web\n  \
        starling rollout status web || starling rollout undo web")]
    Status {
        /// Name, id or id prefix
        job: String,
    },
    /// Pause an update; existing replicas keep running
    #[command(after_help = "Later updates wait as well, until the rollout is resumed.\n\n\
        Examples:\n  starling rollout pause web\n  starling rollout resume web")]
    Pause(SteerArgs),
    /// Resume a paused update
    #[command(after_help = "Examples:\n  starling update web --image app:2 --canary 1\n  \
        starling rollout resume web")]
    Resume(FollowArgs),
    /// List the stored versions of a service
    #[command(after_help = "Examples:\n  starling rollout history web\n  \
        starling rollout history web --json")]
    History {
        /// Name, id or id prefix
        job: String,
    },
    /// Roll back a service to its previous version, or to a chosen one
    #[command(
        after_help = "The replica count stays. Only the previous version keeps its values of \
        secrets and configs; an older one gets the current values.\n\n\
        Examples:\n  starling rollout undo web\n  starling rollout undo web --to 3"
    )]
    Undo {
        #[command(flatten)]
        follow: FollowArgs,
        /// A version from `starling rollout history`
        #[arg(long, alias = "to-revision", value_name = "VERSION")]
        to: Option<u64>,
    },
}

/// Whose update, and who must know of it.
#[derive(Args, Clone, Debug)]
pub(crate) struct SteerArgs {
    /// Name, id or id prefix
    job: String,
    #[command(flatten)]
    ack: AckArgs,
}

/// The same, of one that is followed.
#[derive(Args, Clone, Debug)]
pub(crate) struct FollowArgs {
    #[command(flatten)]
    steer: SteerArgs,
    /// Do not wait for the rollout to finish
    #[arg(short, long)]
    detach: bool,
}

/// `starling rollout`.
pub(crate) async fn rollout(
    command: RolloutCommand,
    client: &mut Client,
    out: Output,
) -> Result<u8, Failed> {
    match command {
        RolloutCommand::Status { job } => {
            let detail = look(&job, client).await?;
            Rollout::new(&detail.view, out).follow(client).await.map(|()| 0)
        }
        RolloutCommand::Pause(args) => pause(args, client, out).await,
        RolloutCommand::Resume(FollowArgs { steer, detach }) => {
            client.wait_for_disks(steer.ack);
            go(&steer.job, JobAction::Resume, detach, client, out).await
        }
        RolloutCommand::History { job } => {
            let answer = client.get(&format!("{}/history", job_path(&job))).await?;
            out.listing(&answer, |entry: &JobVersion| entry.version.to_string(), history)
                .map(|()| 0)
        }
        RolloutCommand::Undo { follow: FollowArgs { steer, detach }, to } => {
            client.wait_for_disks(steer.ack);
            let Some(version) = to else {
                return go(&steer.job, JobAction::Rollback, detach, client, out).await;
            };
            let detail = look(&steer.job, client).await?;
            let path = format!("/v1/jobs/{}", detail.view.id);
            let interrupts = Interrupts::catch()?;
            let answer = client.post_slowly(&format!("{path}/rollback?to={version}")).await?;
            follow(&detail, answer, detach, interrupts, client, out).await
        }
    }
}

fn history(list: &Listing<JobVersion>) -> Table {
    let mut table = Table::new(["VERSION", "CHANGED ON", "REPLICAS", "RUNS", "CHANGES"]);
    for entry in &list.items {
        table.row([
            format!("{}{}", entry.version, if entry.current { "*" } else { "" }),
            entry.node.clone().unwrap_or_default(),
            entry.replicas.to_string(),
            entry.runs.clone(),
            entry.changes.join(", "),
        ]);
    }
    table
}

async fn pause(args: SteerArgs, client: &mut Client, out: Output) -> Result<u8, Failed> {
    client.wait_for_disks(args.ack);
    let detail = look(&args.job, client).await?;
    let answer = act(&detail, JobAction::Pause, client).await?;
    let accepted: Accepted = answer.parse()?;
    let name = &accepted.name;
    match out.format {
        Format::Json => out.json(answer.bytes())?,
        Format::Quiet => out.line(name)?,
        Format::Human => {
            let view = &detail.view;
            let held = match &view.updating {
                Some(it) => format!("{name} is paused: {} of {} updated", it.updated, view.wanted),
                None => format!("{name} is paused: its next update waits"),
            };
            out.line(&held)?;
            out.note(&format!("starling rollout resume {name}   continues the update"));
        }
    }
    Ok(warn_if_alone(&accepted, out))
}
