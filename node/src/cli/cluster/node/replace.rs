//! `node replace`: shows what a dead node's replacement loses, and then carries it out.

use clap::Args;
use starling_agent::host::clock::wall_now;
use starling_api::text::segment;
use starling_api::times::age;
use starling_api::types::Complaint;
use starling_api::volumes::backups::{ReplaceReport, ReplaceRequest};

use crate::cli::cluster::backups::{RepositoryArgs, follow, show};
use crate::cli::errors::Failed;
use crate::cli::output::{Format, Output, prompt};
use crate::client::Client;

pub(super) const EXAMPLES: &str = "The old node is removed for good. If the command is interrupted, run it again.\n\n\
    Examples:\n  starling node replace h1 --dry-run\n  starling node replace h1 h4";

#[derive(Args, Clone, Debug)]
pub(crate) struct ReplaceArgs {
    /// The dead node: name, id or id prefix
    old: String,
    /// The member that takes over [default: the least used one]
    new: Option<String>,
    /// Only show what would be restored and lost
    #[arg(long)]
    dry_run: bool,
    /// Do not ask, even if some data has no backup
    #[arg(short, long)]
    yes: bool,
    /// Do not ask, but refuse if some data has no backup
    #[arg(long)]
    if_backed_up: bool,
    #[command(flatten)]
    source: RepositoryArgs,
}

pub(super) async fn run(args: ReplaceArgs, client: &mut Client, out: Output) -> Result<u8, Failed> {
    let path = format!("/v1/nodes/{}/replace", segment(&args.old));
    let mut request = ReplaceRequest {
        new: args.new,
        repository: args.source.repository()?,
        dry_run: true,
        accept_loss: args.yes,
    };
    let plan: ReplaceReport = follow(client.post_lines(&path, &request).await?, out).await?;
    if args.dry_run && out.format == Format::Human {
        return describe(&plan).iter().try_for_each(|line| out.line(line)).map(|()| 0);
    } else if args.dry_run {
        return show(&plan, &plan.new, "", out).map(|()| 0);
    }
    describe(&plan).iter().for_each(|line| out.warn(line));
    if !args.yes && !args.if_backed_up {
        let refusal = Complaint::new("cancelled", format!("{} was not replaced", plan.old))
            .hint("--yes accepts these losses; --if-backed-up only the changes since the backups");
        prompt::confirm(&format!("Replace {}?", plan.old), refusal)?;
        request.accept_loss = true;
    }
    (request.dry_run, request.new) = (false, request.new.or(Some(plan.new)));
    let mut client = Client::new(client.door().clone());
    let done: ReplaceReport = follow(client.post_lines(&path, &request).await?, out).await?;
    done.notices
        .iter()
        .filter(|notice| !plan.notices.contains(notice))
        .for_each(|notice| out.note(notice));
    show(&done, &done.new, &format!("{} has replaced {}", done.new, done.old), out).map(|()| 0)
}

fn describe(plan: &ReplaceReport) -> Vec<String> {
    let mut lines = vec![format!(
        "{} takes the labels and the work of {}, which is removed",
        plan.new, plan.old
    )];
    lines.extend(plan.data.iter().map(|data| match (&data.backup, &data.unused_backup) {
        (Some(backup), _) => format!(
            "  {}: changes since backup {} ({} old) are lost",
            data.name,
            backup.id,
            age(wall_now(), backup.time)
        ),
        (None, Some(backup)) => format!(
            "  {}: not restored; it stays in backup {} ({} old)",
            data.name,
            backup.id,
            age(wall_now(), backup.time)
        ),
        (None, None) => format!("  {}: lost entirely", data.name),
    }));
    lines.extend(plan.jobs.iter().map(|job| format!("  job {job} moves")));
    lines.extend(plan.notices.iter().map(|notice| format!("  {notice}")));
    lines
}
