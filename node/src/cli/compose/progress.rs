//! Follows the agent while it applies a revision.

use gossip_core::id::JobId;
use serde::Serialize;
use starling_api::file::project::UpEvent;
use starling_api::file::revision::{RevisionView, Source};
use starling_api::text::few;
use starling_api::types::Complaint;

use super::edits::Edits;
use crate::cli::errors::Failed;
use crate::cli::job::deploy::say;
use crate::cli::job::run::warn_if_alone;
use crate::cli::output::{Format, Output};
use crate::cli::task::follow::{Names, Printer, Style, Times};
use crate::client::{Client, parse};

const LAST_LINES: usize = 30;

/// What goes to standard output.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Report {
    Jobs,
    Nothing,
}

fn announce(RevisionView { number, author, changes, .. }: RevisionView, out: Output) {
    match author.source {
        Source::Rollback { to } | Source::Guard { to } => {
            out.note(&format!("revision {number} returns to revision {to}"))
        }
        _ => out.note(&format!("revision {number}")),
    }
    // The first one adds each service, and their own lines say so.
    few(changes).iter().filter(|_| number > 1).for_each(|change| out.note(&format!("  {change}")));
}

async fn show_last_output(job: JobId, client: &mut Client, out: Output) -> Result<(), Failed> {
    let route = format!("/v1/jobs/{job}/logs?exact=true&tail={LAST_LINES}");
    let mut lines = client.stream(&route).await?;
    let mut printer =
        Printer::new(Style { names: Names::Shown, times: Times::Hidden, format: Format::Human });
    let mut pieces = Vec::new();
    while let Some(line) = lines.next().await? {
        if !line.is_empty() {
            pieces.extend(printer.show(&parse(&line)?)?);
        }
    }
    let bytes =
        Vec::from_iter(pieces.into_iter().chain(printer.rest()).flat_map(|(_, bytes)| bytes));
    if !bytes.is_empty() {
        out.warn("the last output of the failed release:");
        String::from_utf8_lossy(&bytes).lines().for_each(|line| out.warn(&format!("  {line}")));
    }
    Ok(())
}

/// Sends a request, and shows its progress until the services are up.
pub(super) async fn follow(
    route: &str,
    request: &impl Serialize,
    shown: Report,
    client: &mut Client,
    out: Output,
) -> Result<u8, Failed> {
    follow_with(route, request, (shown, None), client, out).await
}

/// The same for a request whose `files` go to that route when the agent asks for them.
pub(super) async fn follow_with(
    route: &str,
    request: &impl Serialize,
    (shown, mut files): (Report, Option<(Edits, String)>),
    client: &mut Client,
    out: Output,
) -> Result<u8, Failed> {
    let (mut lines, mut exit) = (client.post_lines(route, request).await?, 0);
    let mut other = Client::new(client.door().clone());
    while let Some(line) = lines.next().await? {
        match parse(&line)? {
            UpEvent::Warning { message } => out.warn(&format!("warning: {message}")),
            UpEvent::Committed { revision } => announce(*revision, out),
            UpEvent::Removed { name } => out.note(&format!("{name}: removed")),
            UpEvent::Applied { report } => {
                if let Some(done) = report.done.filter(|_| shown == Report::Jobs) {
                    say(&report.name, report.job, done, out)?;
                }
                exit =
                    exit.max(report.accepted.map_or(0, |accepted| warn_if_alone(&accepted, out)));
            }
            UpEvent::Reached { service, state } => out.note(&format!("{service}: {state}")),
            UpEvent::Step { message } => out.note(&message),
            UpEvent::AwaitsFiles { id } => {
                let Some((edits, route)) = files.take() else { continue };
                Box::pin(edits.deliver(&mut other, out)).await?;
                other.post_empty(&format!("{route}/{id}")).await?;
            }
            UpEvent::Rejected { job } => _ = show_last_output(job, &mut other, out).await,
            UpEvent::Planned { .. } => {}
            UpEvent::Failed { error, .. } => return Err(error.into()),
            UpEvent::Done => return Ok(exit),
        }
    }
    Err(Complaint::new("broken", "the agent stopped before all services were up")
        .because("the cluster goes on with the revision if it has stored it")
        .hint("`starling compose history` shows its state")
        .into())
}
