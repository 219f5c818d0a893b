//! Follows the agent while it applies a revision.

use serde::Serialize;
use starling_api::file::project::UpEvent;
use starling_api::file::revision::{RevisionView, Source};
use starling_api::text::few;
use starling_api::types::Complaint;

use crate::cli::errors::Failed;
use crate::cli::job::deploy::say;
use crate::cli::job::run::warn_if_alone;
use crate::cli::output::Output;
use crate::client::{Client, parse};

/// What goes to standard output.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Report {
    Jobs,
    Nothing,
}

fn announce(RevisionView { number, author, changes, .. }: RevisionView, out: Output) {
    match author.source {
        Source::Rollback { to } => out.note(&format!("revision {number} returns to revision {to}")),
        _ => out.note(&format!("revision {number}")),
    }
    // The first one adds each service, and their own lines say so.
    few(changes).iter().filter(|_| number > 1).for_each(|change| out.note(&format!("  {change}")));
}

/// Sends a request, and shows its progress until the services are up.
pub(super) async fn follow(
    route: &str,
    request: &impl Serialize,
    shown: Report,
    client: &mut Client,
    out: Output,
) -> Result<u8, Failed> {
    let (mut lines, mut exit) = (client.post_lines(route, request).await?, 0);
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
            UpEvent::Failed { error, .. } => return Err(error.into()),
            UpEvent::Done => return Ok(exit),
        }
    }
    Err(Complaint::new("broken", "the agent stopped before all services were up")
        .because("the cluster goes on with the revision if it has stored it")
        .hint("`starling compose history` shows its state")
        .into())
}
