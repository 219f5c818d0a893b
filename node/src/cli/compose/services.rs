//! `compose logs` and `exec`.

use std::io::IsTerminal as _;

use clap::Args;
use futures::future::try_join_all;
use starling_api::file::project::{ProjectJob, ProjectTask};
use starling_api::job::listed::Pair;
use starling_api::job::variable;
use starling_api::types::LogItem;

use super::deployment::Deployment;
use crate::cli::errors::Failed;
use crate::cli::output::{Format, Output};
use crate::cli::task::exec;
use crate::cli::task::follow::{self, Names, Printer, Style, Times, To};
use crate::client::{Client, parse};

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
    /// Start at this time, such as 2026-01-02T15:04:05Z or 42m (ago)
    #[arg(long, value_name = "TIME", value_parser = moment)]
    since: Option<u64>,
    /// End at this time
    #[arg(long, value_name = "TIME", value_parser = moment, conflicts_with = "follow")]
    until: Option<u64>,
    /// Do not name the task before each line
    #[arg(long)]
    no_log_prefix: bool,
    /// Has no effect: the output has no colours
    #[arg(long, hide = true)]
    no_color: bool,
    /// Whether the output of earlier runs is left out.
    #[arg(skip)]
    is_attached: bool,
    services: Vec<String>,
}

fn moment(text: &str) -> Result<u64, String> {
    starling_api::times::parse_moment(text, starling_agent::host::clock::wall_now())
}

impl LogsArgs {
    fn excludes(&self, item: &LogItem) -> bool {
        let wanted = self.since.unwrap_or(0)..=self.until.unwrap_or(u64::MAX);
        matches!(item, LogItem::Output { at_ns, .. } if !wanted.contains(at_ns))
    }

    pub(super) fn following(services: Vec<String>) -> Self {
        Self { follow: true, is_attached: true, services, ..Self::default() }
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
    let one = async |job: &ProjectJob| {
        let (job, LogsArgs { follow, is_attached, .. }) = (job.view.id, args);
        let (names, times) = (
            if args.no_log_prefix { Names::Hidden } else { Names::Shown },
            if args.timestamps { Times::Shown } else { Times::Hidden },
        );
        let mut printer = Printer::new(Style { names, times, format: out.format });
        let mut lines = match Client::new(client.door().clone())
            .stream(&format!("/v1/jobs/{job}/logs?follow={follow}&exact={is_attached}{tail}"))
            .await
        {
            Err(failed) if failed.code() == Some("not_run_yet") => return Ok(()),
            lines => lines?,
        };
        while let Some(line) = lines.next().await? {
            match out.format {
                _ if line.is_empty() || args.excludes(&parse(&line)?) => {}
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
pub(super) struct CommandArgs {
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
    pub(super) env: Vec<Pair>,
    /// Run as this user
    #[arg(short, long)]
    pub(super) user: Option<String>,
    /// Run in this directory
    #[arg(short, long, value_name = "DIR")]
    pub(super) workdir: Option<String>,
}

impl CommandArgs {
    pub(super) fn has_terminal(&self) -> bool {
        !self.no_tty && std::io::stdin().is_terminal() && std::io::stdout().is_terminal()
    }
}

#[derive(Args, Clone, Debug)]
pub(super) struct ExecArgs {
    #[command(flatten)]
    how: CommandArgs,
    /// The replica [default: the first]
    #[arg(long)]
    index: Option<u32>,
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
    let task = reference(deployment.replica(&args.service, args.index)?.1);
    let (tty, CommandArgs { env, user, workdir, .. }) = (args.how.has_terminal(), args.how);

    exec::exec(
        exec::ExecArgs { interactive: true, tty, user, workdir, env, task, command: args.command },
        client,
    )
    .await
}

pub(super) fn reference(task: &ProjectTask) -> String {
    format!("{}.{}", task.view.job, task.view.slot.index)
}
