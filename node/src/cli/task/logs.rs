//! `logs`: what a job's tasks wrote, wherever they ran.

use clap::Args;
use starling_agent::host::clock::wall_now;
use starling_api::types::LogItem;
use starling_core::view::JobView;

use crate::cli::errors::Failed;
use crate::cli::interrupt::or_interrupt;
use crate::cli::output::{Format, Output};
use crate::cli::task::follow::{self, Names, Printer, Style, Times, To};
use crate::client::jobs::job_path;
use crate::client::{Client, parse};

/// The flags of `logs`.
#[derive(Args, Clone, Debug)]
pub(crate) struct LogsArgs {
    /// Follow log output
    #[arg(short, long)]
    follow: bool,
    /// Only the last N lines of each task, or all
    #[arg(short = 'n', long, value_name = "N", value_parser = tail, allow_hyphen_values = true)]
    tail: Option<Tail>,
    /// Show timestamps from the clock of the task's node
    #[arg(short, long)]
    timestamps: bool,
    /// Only output from this time on: a duration such as 10m, RFC 3339, or Unix seconds
    #[arg(long, value_name = "TIME", value_parser = moment)]
    since: Option<u64>,
    /// Only output before this time
    #[arg(long, value_name = "TIME", value_parser = moment)]
    until: Option<u64>,
    /// Only the output of each task's start before the current one
    #[arg(short, long, conflicts_with = "follow")]
    previous: bool,
    /// A job, or one of its tasks
    #[arg(value_name = "JOB[.INDEX]")]
    task: String,
}

/// How much of what was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Tail {
    All,
    Lines(u64),
}

/// In Unix milliseconds.
fn moment(text: &str) -> Result<u64, String> {
    Ok(starling_api::times::parse_moment(text, wall_now())? / 1_000_000)
}

fn tail(text: &str) -> Result<Tail, String> {
    match text {
        "all" => Ok(Tail::All),
        _ => text
            .parse()
            .map(Tail::Lines)
            .map_err(|_no_number| "expected a number of lines, such as 20, or all".to_owned()),
    }
}

/// `starling logs`.
pub(crate) async fn run(args: LogsArgs, client: &mut Client, out: Output) -> Result<u8, Failed> {
    or_interrupt(show(args, client, out)).await
}

async fn show(args: LogsArgs, client: &mut Client, out: Output) -> Result<u8, Failed> {
    let path = job_path(&args.task);
    let names = if out.format == Format::Json || args.task.contains('.') {
        Names::Hidden
    } else {
        let job: JobView = client.get(&path).await?.parse()?;
        if job.wanted > 1 { Names::Shown } else { Names::Hidden }
    };
    let times = if args.timestamps { Times::Shown } else { Times::Hidden };
    let mut printer = Printer::new(Style { names, times, format: out.format });
    let times = [("since", args.since), ("until", args.until)];
    let times = times.into_iter().filter_map(|(name, time)| Some(format!("{name}={}", time?)));
    let filters: Vec<_> = times.chain(args.previous.then(|| "previous=true".to_owned())).collect();
    let mut lines = client.stream(&query(&path, args.follow, args.tail, filters)).await?;
    while let Some(line) = lines.next().await? {
        if line.is_empty() {
            continue;
        }
        if out.format == Format::Json {
            follow::write(vec![(To::Stdout, [&line[..], b"\n"].concat())]).await?;
            continue;
        }
        let item: LogItem = parse(&line)?;
        follow::write(printer.show(&item)?).await?;
    }
    follow::write(printer.rest()).await?;
    Ok(0)
}

fn query(path: &str, follow: bool, tail: Option<Tail>, filters: Vec<String>) -> String {
    let follow = follow.then(|| "follow=true".to_owned());
    let tail = match tail {
        Some(Tail::Lines(lines)) => Some(format!("tail={lines}")),
        Some(Tail::All) | None => None,
    };
    let wishes: Vec<String> = [follow, tail].into_iter().flatten().chain(filters).collect();
    if wishes.is_empty() {
        format!("{path}/logs")
    } else {
        format!("{path}/logs?{}", wishes.join("&"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tail_is_a_number_of_lines_or_all() {
        assert_eq!((tail("7"), tail("all")), (Ok(Tail::Lines(7)), Ok(Tail::All)));
        for bad in ["x", "-1", "", "1.5"] {
            assert!(tail(bad).is_err_and(|why| why.contains("such as 20")), "{bad}");
        }
    }

    #[test]
    fn wishes_are_asked_for_and_nothing_else() {
        assert_eq!(query("/j", false, None, Vec::new()), "/j/logs");
        assert_eq!(query("/j", false, Some(Tail::All), Vec::new()), "/j/logs");
        assert_eq!(
            query("/j", true, Some(Tail::Lines(0)), Vec::new()),
            "/j/logs?follow=true&tail=0"
        );
    }
}
