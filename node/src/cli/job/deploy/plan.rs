//! `plan`: what `deploy` would do with a file, where the copies would run, and what they may
//! count on when a node is lost. Does nothing.

use std::collections::BTreeMap;
use std::path::PathBuf;

use clap::Args;
use starling_api::deploy::{ApplyReport, ApplyRequest, JobReport};
use starling_api::file::difference::Difference;
use starling_api::file::resources::{NeededVolume, Prerequisites};
use starling_api::types::Complaint;
use starling_core::view::Listing;
use starling_core::view::volume_views::VolumeView;

use crate::cli::errors::Failed;
use crate::cli::job::deploy::{read, read_jobs, send_text};
use crate::cli::job::stop::first;
use crate::cli::output::{Format, Output};
use crate::client::jobs::{FileMode, send_file};
use crate::client::{Client, Patience};

/// The flags of `plan`.
#[derive(Args, Clone, Debug)]
pub(crate) struct PlanArgs {
    /// A job file, TOML or JSON; - to read it from the standard input
    pub(super) file: PathBuf,
}

/// Names the existing volumes whose replication a file changes.
pub(crate) async fn warn_of_conversions(
    needed: &[NeededVolume],
    client: &mut Client,
    out: Output,
) -> Result<(), Failed> {
    if needed.iter().all(|volume| volume.replication.is_none()) {
        return Ok(());
    }
    let existing: Listing<VolumeView> = client.get("/v1/volumes").await?.parse()?;
    for volume in existing.items {
        let name = format!("{}/{}", volume.namespace, volume.name);
        let old = volume.replication.as_ref().map(|replication| replication.settings);
        // Only the agent knows what becomes of an external volume.
        let effect = |own: &NeededVolume| own.replication.filter(|_| !own.external)?.effect_on(old);
        if let Some(effect) = needed.iter().find(|own| own.name == name).and_then(effect) {
            out.warn(&format!("warning: volume {} {effect}", volume.reference()));
        }
    }
    Ok(())
}

/// `starling plan`.
pub(crate) async fn plan(args: PlanArgs, client: &mut Client, out: Output) -> Result<u8, Failed> {
    let text = read(&args.file)?;
    if starling_api::file::compose::is_compose(&text) {
        return crate::cli::compose::deploy(&args.file, &text, (true, false), client, out).await;
    }
    let report = if starling_api::frameworks::kubernetes::is_manifest(&text) {
        send_text(text, "/v1/diff", client).await?
    } else {
        let jobs = read_jobs(&args.file, &text, client, out)?;
        let volumes = starling_api::file::volumes(&text, &jobs)?;
        warn_of_conversions(&volumes, client, out).await?;
        let specs = jobs.into_iter().map(|job| job.spec).collect();
        if volumes.is_empty() {
            send_file(specs, FileMode::Diff, client).await?
        } else {
            let request = ApplyRequest {
                specs,
                prerequisites: Prerequisites { volumes, ..Prerequisites::default() },
                ..ApplyRequest::default()
            };
            client.post("/v1/diff", &request, Patience::Unlimited).await?.parse()?
        }
    };
    show_plan(report, &BTreeMap::new(), out)
}

/// `notes` holds further lines for each job, by its name.
pub(crate) fn show_plan(
    report: ApplyReport,
    notes: &BTreeMap<String, Vec<String>>,
    out: Output,
) -> Result<u8, Failed> {
    let mut exit = 0;
    report.warnings.iter().for_each(|it| out.warn(&format!("warning: {it}")));
    for item in report.items {
        let notes = notes.get(&item.name).map_or(&[][..], Vec::as_slice);
        if let Err(failed) = show(item, notes, out) {
            exit = first(exit, failed.report_one(out.format.failures())?);
        }
    }
    super::show_verdict("this deployment", report.verdict, out);
    Ok(exit)
}

fn show(item: JobReport, notes: &[String], out: Output) -> Result<(), Failed> {
    let JobReport { name, job: id, done, error, changes, forecast, spec, .. } = item;
    let Some(done) = done.filter(|_| error.is_none() || spec.is_some()) else {
        let missing = || Complaint::new("bad_answer", format!("the agent sent no plan for {name}"));
        return Err(error.unwrap_or_else(missing).into());
    };
    match out.format {
        Format::Quiet => out.line(&name),
        Format::Json => {
            let mut document = serde_json::json!({
                "name": name, "job": id, "done": done.word(), "dry_run": true,
                "changes": changes, "forecast": forecast, "spec": spec,
            });
            if !notes.is_empty() {
                document["notes"] = notes.into();
            }
            out.json(document.to_string().as_bytes())
        }
        Format::Human => {
            out.line(&done.foretell(&name))?;
            let lines = changes.iter().map(Difference::say);
            let places = forecast.iter().zip(&spec).flat_map(|(forecast, spec)| forecast.say(spec));
            let mut lines = lines.chain(notes.iter().cloned()).chain(places);
            lines.try_for_each(|line| out.line(&format!("  {line}")))
        }
    }
}
