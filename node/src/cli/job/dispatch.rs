//! `dispatch`: runs a batch once more, with something said that differs.
//!
//! The new job is one of its own, whatever becomes of the one that it is like: it is submitted as if
//! somebody had typed its `run` again. One that never runs by itself (`--cron @never`) is there for
//! this alone.

use clap::Args;
use gossip_core::spec::{JobKind, JobSpec, Program};

use super::job_name::{made_up, name_for};
use super::run::{After, Wish, bounded_file, foreground, job_path, leave};
use crate::api::types::{Complaint, JobDetail};
use crate::cli::client::{AckArgs, Client};
use crate::cli::errors::Failed;
use crate::cli::job::{job_name, variable, variables};
use crate::cli::listed::{self, Pair};
use crate::cli::output::Output;
use crate::cli::update::unknown_spec;

pub(crate) const ABOUT: &str = "Arguments are added behind those that it has; of a container \
    whose image says what it runs they take their place, as with `run`.\n\n\
    Examples:\n  starling run --name resize --cron @never imaging resize.sh\n  \
    starling dispatch resize -e SIZE=640 -- photo.jpg\n  starling dispatch -d backup";

/// The flags of `dispatch`.
#[derive(Args, Clone, Debug)]
pub(crate) struct DispatchArgs {
    /// A name, an id, or the beginning of an id
    job: String,
    /// Print the new job's name and leave it to the cluster
    #[arg(short, long)]
    detach: bool,
    /// Remove the new job, with all that it wrote, once it is over
    #[arg(long)]
    rm: bool,
    /// What to call it; a name is made up from the old one if not said
    #[arg(long, value_parser = job_name)]
    name: Option<String>,
    /// Set a variable; NAME alone takes its value from here
    #[arg(short, long, value_name = "NAME[=VALUE]", value_parser = variable)]
    env: Vec<Pair>,
    /// Take variables from a file, a line each: NAME=VALUE, or NAME alone
    #[arg(long, value_name = "FILE")]
    env_file: Vec<std::path::PathBuf>,
    #[command(flatten)]
    ack: AckArgs,
    /// More arguments for its program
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
    let env = listed::all("--env-file", &args.env_file, args.env, bounded_file);
    let env = env.map_err(|bad| Failed::from(bad).before_start())?;
    let env = variables(env, |name: &str| std::env::var(name).ok());
    let like = detail.spec.ok_or_else(unknown_spec);
    let mut spec = like.and_then(once_more).map_err(|bad| Failed::from(bad).before_start())?;
    spec.name = args.name.unwrap_or_else(|| name_for(&spec.name, &made_up(rand::random())));
    for task in spec.groups.iter_mut().filter_map(|group| group.tasks.first_mut()) {
        task.env.extend(env.clone());
        let argv = match &mut task.run {
            Program::Process { argv, .. } => argv,
            Program::Container(container) => &mut container.argv,
        };
        argv.extend(args.arguments.iter().cloned());
    }
    let is_removed = args.rm || std::mem::take(&mut spec.remove);
    if args.detach {
        spec.remove = is_removed;
        return leave(spec, None, None, client, out).await;
    }
    let after = if is_removed { After::Removed } else { After::Kept };
    foreground(spec, Wish { after, ..Wish::default() }, client, out).await
}

/// The same batch, to run now and once.
fn once_more(like: JobSpec) -> Result<JobSpec, Complaint> {
    if like.kind == JobKind::Service {
        let complaint =
            Complaint::new("not_a_batch", format!("{} cannot be dispatched", like.name));
        return Err(complaint
            .because("it is a service, whose copies are kept running")
            .hint(format!("starling scale {0}=N, starling restart {0}", like.name)));
    }
    Ok(JobSpec { schedule: None, run_of: None, ..like })
}

#[cfg(test)]
mod tests {
    use gossip_core::schedule::{NEVER, Schedule};
    use gossip_core::spec::TaskSpec;

    use super::*;

    #[test]
    fn a_batch_runs_once_more_whatever_its_schedule_and_a_service_does_not() {
        let task = TaskSpec::of(Program::process(vec!["true".to_owned()], None));
        let mut like = JobSpec::of_task("x".to_owned(), JobKind::Batch, 1, task);
        like.schedule = Some(Box::new(Schedule::new(NEVER.to_owned(), None)));
        let spec = once_more(like.clone()).expect("a batch");
        assert_eq!((spec.check().is_ok(), spec.schedule), (true, None));
        like.kind = JobKind::Service;
        assert_eq!(once_more(like).expect_err("a service").code, "not_a_batch");
    }
}
