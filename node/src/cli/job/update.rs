//! `update`: a service goes on with something else, copy by copy.
//!
//! ```text
//! its spec ──▶ changed by what is named ──▶ accepted ──▶ followed to its end
//!                                                            └─ Ctrl-C: it goes on
//! ```
//!
//! The cluster updates by itself; this only looks. What an image's name stands for is found
//! out as `run` does, before anything is changed.

mod rollout;
mod steer;

use clap::Args;
use gossip_core::spec::COUNT_MAX;
use starling_api::actions::{JobAction, UpdateRequest, check_updatable, unknown_spec};
use starling_api::job::Outside;
use starling_api::types::{Accepted, JobDetail};

use self::rollout::Rollout;
use crate::cli::errors::Failed;
use crate::cli::flags::change::ChangeArgs;
use crate::cli::image::ensure::ensure;
use crate::cli::interrupt::Interrupts;
use crate::cli::job::run::warn_if_alone;
use crate::cli::job::stop::first;
use crate::cli::output::{Format, Output};
use crate::client::jobs::{act, change_to, job_path};
use crate::client::{AckArgs, Answer, Client};

pub(crate) use self::steer::{RolloutCommand, rollout};

/// The flags of `update`.
#[derive(Args, Clone, Debug)]
pub(crate) struct UpdateArgs {
    /// Name, id or id prefix
    job: String,
    /// Do not wait for the rollout to finish
    #[arg(short, long, help_heading = "Rollout")]
    detach: bool,
    /// Replace all replicas even if nothing changed
    #[arg(long, help_heading = "Rollout")]
    force: bool,
    /// Roll back to the previous version, then apply any other flags
    #[arg(long, help_heading = "Rollout")]
    rollback: bool,
    /// Replace this many replicas, then pause until `starling rollout resume`
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(0..=i64::from(COUNT_MAX)),
        help_heading = "Rollout")]
    canary: Option<u32>,
    #[command(flatten)]
    ack: AckArgs,
    #[command(flatten)]
    change: ChangeArgs,
}

/// `starling update`.
pub(crate) async fn run(args: UpdateArgs, client: &mut Client, out: Output) -> Result<u8, Failed> {
    client.wait_for_disks(args.ack);
    let detail = look(&args.job, client).await?;
    let variable = |name: &str| std::env::var(name).ok();
    let outside = Outside { made_up: "", variable: &variable, file: &runtime::input::read_file };
    let request = UpdateRequest {
        fields: args.change.into(),
        rollback: args.rollback,
        force: args.force,
        canaries: args.canary,
    };
    let mut change = request.change(&detail, &outside)?;
    let mut interrupts = Interrupts::catch()?;
    tokio::select! {
        known = ensure(&mut change.spec, client, out) => known?,
        exit = interrupts.next() => return Err(Failed::silently(exit)),
    }
    let answer = change_to(detail.view.id, change, client).await?;
    follow(&detail, answer, args.detach, interrupts, client, out).await
}

/// The flags of `restart`.
#[derive(Args, Clone, Debug)]
pub(crate) struct RestartArgs {
    /// Names, ids or id prefixes
    #[arg(value_name = "JOB", required = true)]
    jobs: Vec<String>,
    /// Do not wait for the rollout to finish
    #[arg(short, long)]
    detach: bool,
    #[command(flatten)]
    ack: AckArgs,
}

/// `starling restart`: the same anew, copy by copy.
pub(crate) async fn restart(
    args: RestartArgs,
    client: &mut Client,
    out: Output,
) -> Result<u8, Failed> {
    client.wait_for_disks(args.ack);
    let mut exit = 0;
    for job in &args.jobs {
        exit = first(exit, go(job, JobAction::Restart, args.detach, client, out).await?);
    }
    Ok(exit)
}

/// A job that can be updated.
async fn look(job: &str, client: &mut Client) -> Result<JobDetail, Failed> {
    let detail: JobDetail = client.get(&job_path(job)).await?.parse()?;
    check_updatable(&detail)?;
    Ok(detail)
}

/// Requests an action and follows the rollout that it starts.
async fn go(
    job: &str,
    action: JobAction,
    detach: bool,
    client: &mut Client,
    out: Output,
) -> Result<u8, Failed> {
    let detail = look(job, client).await?;
    let interrupts = Interrupts::catch()?;
    let answer = act(&detail, action, client).await?;
    follow(&detail, answer, detach, interrupts, client, out).await
}

/// Reports an accepted change and, unless detached, waits for its rollout.
async fn follow(
    before: &JobDetail,
    answer: Answer,
    detach: bool,
    mut interrupts: Interrupts,
    client: &mut Client,
    out: Output,
) -> Result<u8, Failed> {
    let (view, over) = (&before.view, before.generation.ok_or_else(unknown_spec)?);
    let accepted: Accepted = answer.parse()?;
    let durable = warn_if_alone(&accepted, out);
    if detach {
        match out.format {
            Format::Json => out.json(answer.bytes())?,
            Format::Human | Format::Quiet => out.line(&accepted.name)?,
        }
        return Ok(durable);
    }
    tokio::select! {
        end = Rollout::new(view, out).over(over).follow(client) => end.map(|()| durable),
        exit = interrupts.next() => {
            let name = &view.reference();
            out.note(&format!("the update of {name} continues; starling rollout status {name}"));
            Err(Failed::silently(exit))
        }
    }
}
