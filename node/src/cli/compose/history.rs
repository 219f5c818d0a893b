//! `compose history`, `rollback` and `config --deployed`.

use clap::Args;
use gossip_core::spec::JobSpec;
use serde_json::json;
use starling_agent::host::clock::wall_now;
use starling_api::file::project::{Condition, UpEvent};
use starling_api::file::revision::{
    DeployedConfig, RevisionList, RevisionState, RollbackPlan, RollbackRequest, Source,
};
use starling_api::times::{age, timestamp};
use starling_api::types::Complaint;

use super::deployment::Deployment;
use super::progress::{Report, follow};
use super::up::verdict;
use crate::cli::errors::Failed;
use crate::cli::output::table::Table;
use crate::cli::output::{Format, Output, prompt};
use crate::client::{Client, parse};

#[derive(Args, Clone, Debug)]
pub(super) struct RollbackArgs {
    /// A number from `history` [default: the last good revision before the version that runs]
    revision: Option<u64>,
    /// Also return the project volume to its state at the end of that revision
    #[arg(long)]
    with_data: bool,
    /// Do not ask before data is replaced
    #[arg(short, long)]
    yes: bool,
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
        let rejection = revision.rejection.iter().map(|why| format!("rejected: {why}"));
        let (author, mut changes) =
            (&revision.author, revision.changes.iter().cloned().chain(rejection));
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

/// Shows what a rollback of data would do, and asks.
async fn confirm(
    route: &str,
    request: &RollbackRequest,
    is_agreed: bool,
    client: &mut Client,
    out: Output,
) -> Result<RollbackPlan, Failed> {
    let mut client = Client::new(client.door().clone());
    let line = client.post_lines(&format!("{route}?check=true"), request).await?.next().await?;
    let UpEvent::Planned { plan } = parse(&line.unwrap_or_default())? else {
        return Err(Complaint::new("bad_answer", "the agent has sent no plan").into());
    };
    let time = plan.checkpoint.unwrap_or_else(wall_now);
    out.warn(&format!(
        "the data returns to the end of revision {}, {} ago ({}); all later writes are undone",
        plan.to,
        age(wall_now(), time),
        timestamp(time)
    ));
    let others = plan
        .unsaved
        .iter()
        .map(String::as_str)
        .chain(["what the services have sent to other systems"]);
    out.warn(&format!("not rolled back: {}", Vec::from_iter(others).join(", ")));
    if !is_agreed {
        let refusal = Complaint::new("not_confirmed", "nothing was rolled back");
        prompt::confirm(
            "Restart the project with that data?",
            refusal.hint("add --yes to go on without a question"),
        )?;
    }
    Ok(plan)
}

pub(super) async fn rollback(
    args: RollbackArgs,
    deployment: &Deployment,
    client: &mut Client,
    out: Output,
) -> Result<u8, Failed> {
    let mut request = RollbackRequest {
        to: args.revision,
        until: args.wait.then_some(Condition::Healthy),
        wait_timeout_s: args.wait_timeout,
        stop_timeout_s: args.timeout,
        with_data: args.with_data,
        parent: None,
    };
    let route = format!("{}/rollback", deployment.route);
    if args.with_data {
        let plan = confirm(&route, &request, args.yes, client, out).await?;
        (request.to, request.parent) = (Some(plan.to), Some(plan.from));
        let exit = follow(&route, &request, Report::Jobs, client, out).await?;
        out.note(&format!("note: for a day, `starling compose rollback --with-data {}` brings the replaced data back", plan.from));
        return verdict(deployment, client, out).await.map(|()| exit);
    }
    let exit = follow(&route, &request, Report::Jobs, client, out).await?;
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
    Ok(if last.and_then(Source::target).is_some() { others } else { Vec::new() })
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
