//! `compose ps`, `logs`, `exec` and `run`.

use std::collections::BTreeMap;
use std::io::IsTerminal as _;

use clap::Args;
use futures::future::try_join_all;
use gossip_core::health::{HealthSpec, HealthTest};
use gossip_core::spec::{JobKind, JobSpec, Program, Streams};
use starling_api::file::compose::{SERVICE_LABEL, Stack};
use starling_api::file::resources::Recreate;
use starling_api::job::listed::Pair;
use starling_api::job::{Keyboard, job_name, variable, variables};
use starling_api::types::Complaint;
use starling_core::view::{JobView, Listing, TaskView};

use super::local::{self, Builds};
use super::project::{Deployment, ONE_OFF_LABEL};
use super::up::{Rollout, select};
use crate::cli::errors::Failed;
use crate::cli::job::run::{After, Wish, bounded_file, foreground, leave};
use crate::cli::output::table::Table;
use crate::cli::output::{Format, Output};
use crate::cli::task::exec;
use crate::cli::task::follow::{self, Names, Printer, Style, Times, To};
use crate::client::{Client, parse};

#[derive(Args, Clone, Debug)]
pub(super) struct PsArgs {
    /// Include tasks that have ended
    #[arg(short, long)]
    all: bool,
    /// json is the same as --json
    #[arg(long, value_parser = ["table", "json"])]
    format: Option<String>,
    services: Vec<String>,
}

pub(super) async fn ps(
    args: PsArgs,
    deployment: &Deployment,
    client: &mut Client,
    out: Output,
) -> Result<u8, Failed> {
    let jobs = deployment.jobs_of(&args.services)?;
    let mut listing: Listing<TaskView> = client
        .get(&format!("/v1/tasks?all={}&{}", args.all, deployment.label_query()))
        .await?
        .parse()?;
    listing.items.retain(|task| jobs.iter().any(|job| job.id == task.job));
    if out.format == Format::Json || args.format.as_deref() == Some("json") {
        return out.json(serde_json::json!(listing).to_string().as_bytes()).map(|()| 0);
    }
    let mut table = Table::new(["TASK", "SERVICE", "NODE", "STATE", "HEALTH", "DETAIL"]);
    for task in listing.items {
        if out.format == Format::Quiet {
            out.line(&task.task)?;
        }
        let (service, health) = (
            task.labels.get(SERVICE_LABEL).cloned(),
            task.health.map(|it| it.state.as_str().to_owned()),
        );
        table.row([
            task.task,
            service.unwrap_or_default(),
            task.node_name,
            task.state.to_string(),
            health.unwrap_or_default(),
            task.detail,
        ]);
    }
    if out.format == Format::Human {
        out.table(&table.without_empty("HEALTH").without_empty("DETAIL"))?;
    }
    Ok(0)
}

#[derive(Args, Clone, Debug, Default)]
pub(super) struct LogsArgs {
    /// Keep showing new output
    #[arg(short, long)]
    follow: bool,
    /// Start with the last N lines of each task, or all
    #[arg(short = 'n', long, value_name = "N", value_parser = |text: &str| if text == "all" { Ok(u32::MAX) } else { text.parse::<u32>() })]
    tail: Option<u32>,
    /// Show the time of each line
    #[arg(short, long)]
    timestamps: bool,
    /// Do not name the task before each line
    #[arg(long)]
    no_log_prefix: bool,
    /// Has no effect: the output has no colours
    #[arg(long, hide = true)]
    no_color: bool,
    services: Vec<String>,
}

impl LogsArgs {
    pub(super) fn following(services: Vec<String>) -> Self {
        Self { follow: true, services, ..Self::default() }
    }
}

pub(super) async fn logs(
    args: &LogsArgs,
    deployment: &Deployment,
    client: &Client,
    out: Output,
) -> Result<u8, Failed> {
    let tail =
        args.tail.filter(|it| *it < u32::MAX).map_or(String::new(), |it| format!("&tail={it}"));
    let one = async |job: &JobView| {
        let (names, times) = (
            if args.no_log_prefix { Names::Hidden } else { Names::Shown },
            if args.timestamps { Times::Shown } else { Times::Hidden },
        );
        let mut printer = Printer::new(Style { names, times, format: out.format });
        let mut lines = match Client::new(client.door().clone())
            .stream(&format!("/v1/jobs/{}/logs?follow={}{tail}", job.id, args.follow))
            .await
        {
            Err(failed) if failed.code() == Some("not_run_yet") => return Ok(()),
            lines => lines?,
        };
        while let Some(line) = lines.next().await? {
            match out.format {
                _ if line.is_empty() => {}
                Format::Json => {
                    follow::write(vec![(To::Stdout, [&line[..], b"\n"].concat())]).await?
                }
                Format::Human | Format::Quiet => {
                    follow::write(printer.show(&parse(&line)?)?).await?
                }
            }
        }
        follow::write(printer.rest()).await
    };
    try_join_all(deployment.jobs_of(&args.services)?.into_iter().map(one)).await.map(|_| 0)
}

/// The flags that `exec` and `run` share.
#[derive(Args, Clone, Debug)]
struct CommandArgs {
    /// Do not allocate a terminal [default: one is allocated if this command has one]
    #[arg(short = 'T', long, alias = "no-TTY")]
    no_tty: bool,
    /// Has no effect: input is always passed on
    #[arg(short, long, hide = true)]
    interactive: bool,
    /// Has no effect: see --no-tty
    #[arg(short, long, hide = true)]
    tty: bool,
    /// Set a variable
    #[arg(short, long, value_name = "NAME[=VALUE]", value_parser = variable)]
    env: Vec<Pair>,
    /// Run as this user
    #[arg(short, long)]
    user: Option<String>,
    /// Run in this directory
    #[arg(short, long, value_name = "DIR")]
    workdir: Option<String>,
}

impl CommandArgs {
    fn has_terminal(&self) -> bool {
        !self.no_tty && std::io::stdin().is_terminal() && std::io::stdout().is_terminal()
    }
}

#[derive(Args, Clone, Debug)]
pub(super) struct ExecArgs {
    #[command(flatten)]
    how: CommandArgs,
    /// The replica
    #[arg(long, default_value_t = 1)]
    index: u32,
    service: String,
    #[arg(
        value_name = "CMD",
        trailing_var_arg = true,
        allow_hyphen_values = true,
        required = true
    )]
    command: Vec<String>,
}

pub(super) async fn exec(
    args: ExecArgs,
    deployment: &Deployment,
    client: &mut Client,
) -> Result<u8, Failed> {
    let job = deployment.jobs_of(std::slice::from_ref(&args.service))?.pop();
    let job = job.ok_or_else(|| {
        Complaint::new("not_running", format!("{} is not running", args.service))
            .hint("start it with `starling compose up -d`")
    })?;
    let (tty, CommandArgs { env, user, workdir, .. }) = (args.how.has_terminal(), args.how);
    let task = format!("{}.{}", job.reference(), args.index);
    exec::exec(
        exec::ExecArgs { interactive: true, tty, user, workdir, env, task, command: args.command },
        client,
    )
    .await
}

#[derive(Args, Clone, Debug)]
pub(super) struct RunArgs {
    #[command(flatten)]
    how: CommandArgs,
    /// Remove the job when it ends
    #[arg(long)]
    rm: bool,
    /// Print the job's name and leave it running
    #[arg(short, long)]
    detach: bool,
    /// Do not start dependencies
    #[arg(long)]
    no_deps: bool,
    /// Build the image even if the cluster has it
    #[arg(long)]
    build: bool,
    /// Publish the service's ports
    #[arg(short = 'P', long)]
    service_ports: bool,
    /// Name the job
    #[arg(long, value_parser = job_name)]
    name: Option<String>,
    /// Replace the entry point
    #[arg(long, value_name = "PROGRAM")]
    entrypoint: Option<String>,
    pub(super) service: String,
    #[arg(value_name = "CMD", trailing_var_arg = true, allow_hyphen_values = true)]
    command: Vec<String>,
}

pub(super) async fn run(
    args: RunArgs,
    mut stack: Stack,
    client: &mut Client,
    out: Output,
) -> Result<u8, Failed> {
    select(&mut stack, std::slice::from_ref(&args.service), !args.no_deps);
    let prerequisites = stack.prerequisites(&bounded_file)?;
    local::prepare(
        &mut stack.jobs,
        if args.build { Builds::All } else { Builds::Missing },
        client,
        out,
    )
    .await?;
    // Its dependencies come before it.
    let Some(job) = stack.jobs.pop() else { return Ok(0) };
    let mut rollout = Rollout::new(Recreate::AsNeeded, None, out).beside_output();
    rollout.start(stack.jobs, prerequisites, stack.profiles, client).await?;
    rollout.wait(job.dependencies, client).await?;
    let (spec, keyboard) = (
        one_off(job.spec, &args),
        if args.how.has_terminal() { Keyboard::Terminal } else { Keyboard::Lines },
    );
    if args.detach {
        return leave(JobSpec { remove: args.rm, ..spec }, None, None, client, out).await;
    }
    foreground(
        spec,
        Wish {
            keyboard,
            after: if args.rm { After::Removed } else { After::Kept },
            ..Wish::default()
        },
        client,
        out,
    )
    .await
}

/// One task of the service, without its ports, names, health check and restart policy.
fn one_off(mut spec: JobSpec, args: &RunArgs) -> JobSpec {
    let start: String = spec.name.chars().take(50).collect();
    spec.name =
        args.name.clone().unwrap_or_else(|| format!("{start}-run-{:08x}", rand::random::<u32>()));
    let plain =
        JobSpec::of_task(spec.name.clone(), JobKind::Batch, 1, spec.groups[0].tasks[0].clone());
    let labels: BTreeMap<_, _> =
        spec.labels.into_iter().chain([(ONE_OFF_LABEL.to_owned(), "True".to_owned())]).collect();
    let mut spec = JobSpec { groups: spec.groups, namespace: spec.namespace, labels, ..plain };
    spec.groups.iter_mut().for_each(|it| it.count = 1);
    for task in spec.tasks_mut().take(1) {
        task.env.extend(variables(args.how.env.clone(), |name| std::env::var(name).ok()));
        (task.restart, task.readiness) = (None, None);
        task.health =
            task.health.take().map(|it| HealthSpec { test: Some(HealthTest::None), ..it });
        task.streams = match () {
            () if args.detach => Streams::Closed,
            () if args.how.has_terminal() => Streams::Terminal,
            () => Streams::Input,
        };
        let (argv, user, directory) = match &mut task.run {
            Program::Process { argv, user, directory, .. } => (argv, user, directory),
            Program::Container(it) => {
                let old = std::mem::take(&mut it.networking);
                it.networking.networks = old.networks;
                if args.service_ports {
                    it.networking.ingress = old.ingress;
                } else {
                    it.ports.clear();
                }
                if let Some(line) = &args.entrypoint {
                    (it.entrypoint, it.argv) =
                        (Some(line.split_whitespace().map(str::to_owned).collect()), Vec::new());
                }
                (&mut it.argv, &mut it.user, &mut it.directory)
            }
        };
        if !args.command.is_empty() {
            argv.clone_from(&args.command);
        }
        (*user, *directory) =
            (args.how.user.clone().or(user.take()), args.how.workdir.clone().or(directory.take()));
    }
    spec
}
