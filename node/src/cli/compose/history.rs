//! `compose history`, `rollback` and `config --deployed`.

use clap::Args;
use gossip_core::spec::JobSpec;
use serde_json::json;
use starling_agent::host::clock::wall_now;
use starling_api::file::project::Condition;
use starling_api::file::revision::{
    DeployedConfig, RevisionList, RevisionState, RollbackRequest, Source,
};
use starling_api::times::age;

use super::deployment::Deployment;
use super::progress::{Report, follow};
use super::up::verdict;
use crate::cli::errors::Failed;
use crate::cli::output::table::Table;
use crate::cli::output::{Format, Output};
use crate::client::Client;

#[derive(Args, Clone, Debug)]
pub(super) struct RollbackArgs {
    /// A number from `history` [default: the last good revision before the version that runs]
    revision: Option<u64>,
    /// Wait until the services are running and healthy
    #[arg(long)]
    wait: bool,
    /// Give up waiting after this many seconds
    #[arg(long, value_name = "SECONDS")]
    wait_timeout: Option<u32>,
    /// Kill a container that is stopped after this many seconds
    #[arg(short, long, value_name = "SECONDS")]
    timeout: Option<u32>,
}

fn warn(warnings: &[String], out: Output) {
    warnings.iter().for_each(|warning| out.warn(&format!("warning: {warning}")));
}

pub(super) async fn history(
    deployment: &Deployment,
    client: &mut Client,
    out: Output,
) -> Result<u8, Failed> {
    let list: RevisionList =
        client.wait_for(&format!("{}/revisions", deployment.route)).await?.parse()?;
    warn(&list.warnings, out);
    let (now, mut table) =
        (wall_now(), Table::new(["REVISION", "AGE", "STATE", "BY", "SOURCE", "CHANGES"]));
    for revision in &list.items {
        let state = match (revision.state, revision.is_current) {
            (RevisionState::Applying, _) => "applying",
            (RevisionState::Failed, true) => "current, failed",
            (_, true) => "current",
            (RevisionState::Failed, false) => "failed",
            (RevisionState::RolledBack, false) => "rolled back",
            (RevisionState::Applied, false) => "replaced",
        };
        let (author, mut changes) = (&revision.author, revision.changes.iter().cloned());
        table.row([
            revision.number.to_string(),
            age(now, author.time),
            state.to_owned(),
            author.actor.clone().unwrap_or_default(),
            author.source.to_string(),
            changes.next().unwrap_or_default(),
        ]);
        for change in changes {
            // An empty cell would show a dash.
            let mut row = [" "; 6].map(str::to_owned);
            row[5] = change;
            table.row(row);
        }
    }
    match out.format {
        Format::Json => out.json(json!(list).to_string().as_bytes())?,
        Format::Quiet => {
            list.items.iter().try_for_each(|each| out.line(&each.number.to_string()))?
        }
        Format::Human => out.table(&table)?,
    }
    Ok(0)
}

pub(super) async fn rollback(
    args: RollbackArgs,
    deployment: &Deployment,
    client: &mut Client,
    out: Output,
) -> Result<u8, Failed> {
    let request = RollbackRequest {
        to: args.revision,
        until: args.wait.then_some(Condition::Healthy),
        wait_timeout_s: args.wait_timeout,
        stop_timeout_s: args.timeout,
    };
    let exit =
        follow(&format!("{}/rollback", deployment.route), &request, Report::Jobs, client, out)
            .await?;
    let has_data = |spec: &JobSpec| {
        spec.groups.iter().any(|group| group.volumes().next().is_some())
            || spec.binds().next().is_some()
            || spec.live_paths().next().is_some()
    };
    if deployment.view.jobs.iter().any(|job| has_data(&job.spec)) {
        out.note("note: volumes, and files that are mounted in place, keep their present contents");
    }
    verdict(deployment, client, out).await.map(|()| exit)
}

/// The services that the file lacks, if a rollback has brought them back. Otherwise they are orphans.
pub(super) async fn restored(
    deployment: &Deployment,
    client: &mut Client,
) -> Result<Vec<String>, Failed> {
    let services = deployment.view.jobs.iter().map(|job| &job.service);
    let others = Vec::from_iter(services.filter(|name| !deployment.is_defined(name)).cloned());
    if others.is_empty() || deployment.project.is_none() || deployment.view.summary.revision == 0 {
        return Ok(Vec::new());
    }
    let list: RevisionList =
        client.wait_for(&format!("{}/revisions", deployment.route)).await?.parse()?;
    let last = list
        .items
        .iter()
        .map(|each| &each.author.source)
        .rfind(|source| **source != Source::Commands);
    Ok(if matches!(last, Some(Source::Rollback { .. })) { others } else { Vec::new() })
}

pub(super) async fn deployed(
    deployment: &Deployment,
    client: &mut Client,
    out: Output,
) -> Result<serde_json::Value, Failed> {
    let found: DeployedConfig =
        client.wait_for(&format!("{}/config", deployment.route)).await?.parse()?;
    warn(&found.warnings, out);
    Ok(found.config.into())
}
