//! `update`: a service goes on with something else, copy by copy.
//!
//! ```text
//! its spec ──▶ changed by what is named ──▶ accepted ──▶ followed to its end
//!                                                            └─ Ctrl-C: it goes on
//! ```
//!
//! The cluster updates by itself; this only looks. What an image's name stands for is found
//! out as `run` does, before anything is changed.

mod change;
mod rollout;
mod steer;
mod words;

use clap::Args;
use gossip_core::id::JobId;
use gossip_core::slot::Generation;
use gossip_core::spec::{COUNT_MAX, JobKind, JobSpec};
use starling_core::view::{JobState, JobView};

use self::rollout::Rollout;
pub(crate) use self::steer::{RolloutCommand, rollout};
pub(crate) use self::words::RollArgs;

use crate::api::types::{Accepted, Change, Complaint, JobDetail};
use crate::cli::client::{AckArgs, Answer, Client, Patience};
use crate::cli::errors::Failed;
use crate::cli::image::ensure::ensure;
use crate::cli::interrupt::Interrupts;
use crate::cli::job::Outside;
use crate::cli::output::{Format, Output};
use crate::cli::run::{bounded_file, job_path, warn_if_alone};
use crate::cli::stop::first;

/// The flags of `update`.
#[derive(Args, Clone, Debug)]
pub(crate) struct UpdateArgs {
    /// A name, an id, or the beginning of an id
    job: String,
    /// Do not wait until all copies are replaced
    #[arg(short, long)]
    detach: bool,
    /// Replace all copies, though nothing changes
    #[arg(long)]
    force: bool,
    /// Go back to what it ran before its last change; what else is named counts on top of that
    #[arg(long)]
    rollback: bool,
    /// Replace this many copies and no more, until `starling rollout resume`
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(0..=i64::from(COUNT_MAX)))]
    canary: Option<u32>,
    #[command(flatten)]
    ack: AckArgs,
    #[command(flatten)]
    change: change::ChangeArgs,
}

/// What a service is to go on with, and how that is waited for.
struct Changed {
    spec: JobSpec,
    over: Generation,
    detach: bool,
}

/// `starling update`.
pub(crate) async fn run(args: UpdateArgs, client: &mut Client, out: Output) -> Result<u8, Failed> {
    client.wait_for_disks(args.ack);
    let detail = look(&args.job, client).await?;
    let (mut spec, over) = spec_of(&detail)?;
    let variable = |name: &str| std::env::var(name).ok();
    let outside = Outside { made_up: "", variable: &variable, file: &bounded_file };
    if args.rollback {
        spec = back(&detail)?;
    }
    args.change.change(&mut spec, &outside)?;
    spec.update.canaries = args.canary.or(spec.update.canaries);
    spec.update.anew = spec.update.anew.wrapping_add(u32::from(args.force));
    go(&detail.view, Changed { spec, over, detach: args.detach }, client, out).await
}

/// The flags of `restart`.
#[derive(Args, Clone, Debug)]
pub(crate) struct RestartArgs {
    /// Names, ids, or beginnings of ids
    #[arg(value_name = "JOB", required = true)]
    jobs: Vec<String>,
    /// Do not wait until all copies are replaced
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
        let detail = look(job, client).await?;
        let (mut spec, over) = spec_of(&detail)?;
        spec.update.anew = spec.update.anew.wrapping_add(1);
        let changed = Changed { spec, over, detach: args.detach };
        exit = first(exit, go(&detail.view, changed, client, out).await?);
    }
    Ok(exit)
}

/// A job that can be updated.
async fn look(job: &str, client: &mut Client) -> Result<JobDetail, Failed> {
    let detail: JobDetail = client.get(&job_path(job)).await?.parse()?;
    check(&detail)?;
    Ok(detail)
}

/// What it is to run, and which version that is.
fn spec_of(detail: &JobDetail) -> Result<(JobSpec, Generation), Complaint> {
    detail.spec.clone().zip(detail.generation).ok_or_else(unknown_spec)
}

/// What it ran before its last change, on all its copies.
fn back(detail: &JobDetail) -> Result<JobSpec, Complaint> {
    let mut spec = detail.before.clone().ok_or_else(|| nothing_before(&detail.view.reference()))?;
    spec.update.canaries = None;
    spec.update.went_back = spec.update.rolls_back.then_some(0);
    Ok(spec)
}

/// Lets a service go on with another spec, and shows how it does.
async fn go(
    view: &JobView,
    Changed { mut spec, over, detach }: Changed,
    client: &mut Client,
    out: Output,
) -> Result<u8, Failed> {
    let mut interrupts = Interrupts::catch()?;
    tokio::select! {
        known = ensure(&mut spec, client, out) => known?,
        exit = interrupts.next() => return Err(Failed::silently(exit)),
    }
    let answer = change_to(view.id, Change { spec, over }, client).await?;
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
            out.note(&format!("the update of {name} goes on; starling rollout status {name}"));
            Err(Failed::silently(exit))
        }
    }
}

/// Lets a service go on with another spec.
pub(crate) async fn change_to(
    job: JobId,
    change: Change,
    client: &mut Client,
) -> Result<Answer, Failed> {
    // Its image may have to be pulled by an agent that cannot tell how far that is.
    client.post(&format!("/v1/jobs/{job}/update"), &change, Patience::Unlimited).await
}

/// Nobody changes what he has not seen.
pub(crate) fn unknown_spec() -> Complaint {
    Complaint::new("unknown_spec", "what this job is has not come here yet")
        .hint("try again, or ask another member with --peer")
}

fn nothing_before(name: &str) -> Complaint {
    Complaint::new("nothing_before", format!("{name} cannot go back"))
        .because("what it runs was never changed, or so often since that nobody knows")
        .hint(format!("starling update {name} --image IMAGE   and its like change it"))
}

/// Refuses what cannot be updated, before anything is read into the words.
fn check(detail: &JobDetail) -> Result<(), Complaint> {
    let view = &detail.view;
    let refused = |why: &str| {
        Complaint::new("not_updatable", format!("{} cannot be updated", view.reference()))
            .because(why)
    };
    if view.kind == Some(JobKind::Batch) && view.schedule.is_none() {
        return Err(refused("it is a batch, whose tasks run to their end as they were submitted")
            .hint("starling run   submits another"));
    }
    if view.state == JobState::Stopped {
        return Err(refused("it is stopped")
            .hint(format!("run `starling start {}` first", view.reference())));
    }
    Ok(())
}
