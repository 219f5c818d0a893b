//! `plan`: what `deploy` would do with a file, where the copies would run, and what they may
//! count on when a node is lost. Does nothing.

use std::path::PathBuf;

use clap::Args;
use starling_api::deploy::JobReport;
use starling_api::file::difference::Difference;
use starling_api::types::Complaint;

use crate::cli::errors::Failed;
use crate::cli::job::deploy::read_jobs;
use crate::cli::job::stop::first;
use crate::cli::output::{Format, Output};
use crate::client::Client;
use crate::client::jobs::{FileMode, send_file};

/// The flags of `plan`.
#[derive(Args, Clone, Debug)]
pub(crate) struct PlanArgs {
    /// A job file, TOML or JSON; - to read it from the standard input
    pub(super) file: PathBuf,
}

/// `starling plan`.
pub(crate) async fn plan(args: PlanArgs, client: &mut Client, out: Output) -> Result<u8, Failed> {
    let mut exit = 0;
    let specs = read_jobs(&args.file, client, out)?.into_iter().map(|job| job.spec).collect();
    for item in send_file(specs, FileMode::Diff, client).await?.items {
        if let Err(failed) = show(item, out) {
            exit = first(exit, failed.report_one(out.format.failures())?);
        }
    }
    Ok(exit)
}

fn show(item: JobReport, out: Output) -> Result<(), Failed> {
    let JobReport { name, job: id, done, error, changes, forecast, spec, .. } = item;
    let Some((done, spec)) = done.zip(spec) else {
        let missing = || Complaint::new("bad_answer", format!("the agent sent no plan for {name}"));
        return Err(error.unwrap_or_else(missing).into());
    };
    match out.format {
        Format::Quiet => out.line(&name),
        Format::Json => {
            let document = serde_json::json!({
                "name": name, "job": id, "done": done.word(), "dry_run": true,
                "changes": changes, "forecast": forecast, "spec": spec,
            });
            out.json(document.to_string().as_bytes())
        }
        Format::Human => {
            out.line(&done.foretell(&name))?;
            let lines = changes.iter().map(Difference::say);
            let mut lines = lines.chain(forecast.iter().flat_map(|forecast| forecast.say(&spec)));
            lines.try_for_each(|line| out.line(&format!("  {line}")))
        }
    }
}
