//! `dispatch`: runs a batch once more, with something said that differs.
//!
//! The new job is one of its own, whatever becomes of the one that it is like: it is submitted as if
//! somebody had typed its `run` again. One that never runs by itself (`--cron @never`) is there for
//! this alone.

use clap::Args;
use starling_api::actions::DispatchRequest;
use starling_api::job::listed::{self, Pair};
use starling_api::job::{job_name, variable, variables};
use starling_api::types::JobDetail;

use crate::cli::errors::Failed;
use crate::cli::interrupt::Interrupts;
use crate::cli::job::run::{After, Wish, attend, detached, submit_uncut, task_names};
use crate::cli::job::start;
use crate::cli::output::Output;
use crate::cli::task::follow::Names;
use crate::client::jobs::{dispatch, job_path};
use crate::client::{AckArgs, Client};

pub(crate) const ABOUT: &str = "Arguments are appended to the job's command. If the job uses \
    its image's default command, they replace it, as with `run`.\n\n\
    Examples:\n  \
    starling run --name resize --cron @never imaging resize.sh\n  \
    starling dispatch resize -e SIZE=640 -- photo.jpg\n  \
    starling dispatch -d backup";

/// The flags of `dispatch`.
#[derive(Args, Clone, Debug)]
pub(crate) struct DispatchArgs {
    /// Name, id or id prefix
    job: String,
    /// Print the new job's name and run it in the background
    #[arg(short, long)]
    detach: bool,
    /// Remove the new job and its output when it finishes
    #[arg(long)]
    rm: bool,
    /// Name of the new job; generated from the original by default
    #[arg(long, value_parser = job_name)]
    name: Option<String>,
    /// Set an environment variable; NAME alone copies its current value
    #[arg(short, long, value_name = "NAME[=VALUE]", value_parser = variable)]
    env: Vec<Pair>,
    /// Read environment variables from a file, one NAME=VALUE or NAME per line
    #[arg(long, value_name = "FILE")]
    env_file: Vec<std::path::PathBuf>,
    #[command(flatten)]
    ack: AckArgs,
    /// Additional command arguments
    #[arg(last = true, value_name = "ARG")]
    arguments: Vec<String>,
}

/// `starling dispatch`.
pub(crate) async fn run(
    args: DispatchArgs,
    client: &mut Client,
    out: Output,
) -> Result<u8, Failed> {
    client.wait_for_disks(args.ack);
    let answer = client.get(&job_path(&args.job)).await.map_err(Failed::before_start)?;
    let detail: JobDetail = answer.parse()?;
    let env = listed::all("--env-file", &args.env_file, args.env, &runtime::input::read_file);
    let env = env.map_err(|bad| Failed::from(bad).before_start())?;
    let env = variables(env, |name: &str| std::env::var(name).ok());
    let request = DispatchRequest {
        name: args.name,
        env,
        args: args.arguments,
        remove: args.rm,
        attach: !args.detach,
    };
    if args.detach {
        let answer =
            dispatch(&detail, &request, client).await.map_err(|failed| match failed.code() {
                Some("not_a_batch" | "unknown_spec") => failed.before_start(),
                _ => failed,
            })?;
        let durable = detached(&answer, out)?;
        return start::confirm(&answer.parse()?, client, out).await.map(|()| durable);
    }
    let after = if request.removes(&detail) { After::Removed } else { After::Kept };
    let names = detail.spec.as_ref().map_or(Names::Shown, task_names);
    let mut interrupts = Interrupts::catch()?;
    let submitted = submit_uncut(dispatch(&detail, &request, client), &mut interrupts).await?;
    attend(submitted, names, Wish { after, ..Wish::default() }, interrupts, client, out).await
}
