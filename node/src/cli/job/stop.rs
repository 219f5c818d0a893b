//! `stop` and `rm`: jobs that are no longer wanted.
//!
//! Each job is asked for by itself, and one that cannot be stopped does not
//! keep the others from it: the exit code is the first failure's.

use clap::Args;
use starling_api::types::{Accepted, JobDetail};

use crate::cli::errors::Failed;
use crate::cli::job::run::warn_if_alone;
use crate::cli::output::{Format, Output};
use crate::client::jobs::job_path;
use crate::client::removal::require_limits;
use crate::client::{AckArgs, Answer, Client};

/// How long `rm` waits for a job's tasks to end before it fails. The agent allows no more.
const GONE_WITHIN_S: u64 = 120;

/// Jobs by name, id or the beginning of an id.
#[derive(Args, Clone, Debug)]
pub(crate) struct JobsNamed {
    /// Names, ids or id prefixes
    #[arg(value_name = "JOB", required = true)]
    pub(crate) jobs: Vec<String>,
    #[command(flatten)]
    pub(crate) ack: AckArgs,
}

/// The flags of `rm`.
#[derive(Args, Clone, Debug)]
pub(crate) struct RmArgs {
    /// Accepted for Docker compatibility; running jobs are always stopped
    #[arg(short, long, hide = true)]
    force: bool,
    /// Also delete the jobs' anonymous volumes, with their data
    #[arg(short, long)]
    volumes: bool,
    /// Do not wait until the tasks are removed
    #[arg(short, long)]
    detach: bool,
    #[command(flatten)]
    named: JobsNamed,
}

/// The flags of `stop`.
#[derive(Args, Clone, Debug)]
pub(crate) struct StopArgs {
    /// Do not wait until the tasks have ended
    #[arg(short, long)]
    detach: bool,
    #[command(flatten)]
    named: JobsNamed,
}

/// `starling stop`.
pub(crate) async fn stop(args: StopArgs, client: &mut Client, out: Output) -> Result<u8, Failed> {
    client.wait_for_disks(args.named.ack);
    let mut exit = 0;
    for job in &args.named.jobs {
        let answer =
            client.post_slowly(&format!("{}/stop?wait={}", job_path(job), !args.detach)).await;
        exit = first(exit, tell(answer, out)?);
    }
    Ok(exit)
}

/// `starling rm`.
pub(crate) async fn rm(args: RmArgs, client: &mut Client, out: Output) -> Result<u8, Failed> {
    client.wait_for_disks(args.named.ack.clone());
    let mut exit = 0;
    for job in &args.named.jobs {
        exit = first(exit, tell(remove(job, &args, client).await, out)?);
    }
    Ok(exit)
}

async fn remove(job: &str, args: &RmArgs, client: &mut Client) -> Result<Answer, Failed> {
    let path = job_path(job);
    if !args.volumes {
        let spec = match client.get(&path).await {
            // The removal reports whether the tasks of a removed job may still run.
            Err(failed) if failed.code() == Some("no_such_job") => None,
            answer => answer?.parse::<JobDetail>()?.spec,
        };
        if spec.is_some_and(|spec| spec.has_anonymous_volumes()) {
            require_limits(client, "the job's anonymous volumes").await?;
        }
    }
    let wait = if args.detach { 0 } else { GONE_WITHIN_S };
    client.delete_slowly(&format!("{path}?wait_s={wait}&volumes={}", args.volumes)).await
}

pub(crate) fn tell(answer: Result<Answer, Failed>, out: Output) -> Result<u8, Failed> {
    let answer = match answer {
        Ok(answer) => answer,
        Err(failed) => return failed.report_one(out.format.failures()),
    };
    let accepted: Accepted = answer.parse()?;
    match out.format {
        Format::Json => out.json(answer.bytes())?,
        Format::Human | Format::Quiet => out.line(&accepted.name)?,
    }
    Ok(warn_if_alone(&accepted, out))
}

/// The first exit code that is not 0.
pub(crate) fn first(so_far: u8, next: u8) -> u8 {
    if so_far == 0 { next } else { so_far }
}
