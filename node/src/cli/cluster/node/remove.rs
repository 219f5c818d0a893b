//! `node rm`: the end of a membership.
//!
//! Nothing is asked back: what a removal takes along has to be said with it,
//! where there is something.

use clap::Args;
use starling_api::member_types::RemovedNode;
use starling_api::text::segment;
use starling_api::types::Durable;

use crate::cli::errors::{Failed, NOT_REPLICATED};
use crate::cli::output::{Format, Output};
use crate::client::Client;

pub(super) const EXAMPLES: &str = "Examples:\n  starling node rm h3\n  \
    starling node rm h3 --force\n  starling node rm h1 --keep-grants";

/// The flags of `node rm`.
#[derive(Args, Clone, Debug)]
pub(crate) struct RmArgs {
    /// Name, id or id prefix
    node: String,
    /// Remove the node even if it runs tasks; they are stopped and rescheduled
    #[arg(short, long)]
    force: bool,
    /// Keep the hosts and operators that the node invited
    #[arg(long, conflicts_with = "drop_grants")]
    keep_grants: bool,
    /// Require new invitations for the hosts and operators that the node invited
    #[arg(long)]
    drop_grants: bool,
}

/// `starling node rm`.
pub(super) async fn run(args: RmArgs, client: &mut Client, out: Output) -> Result<u8, Failed> {
    let grants = match (args.keep_grants, args.drop_grants) {
        (true, _) => "&grants=keep",
        (false, true) => "&grants=drop",
        (false, false) => "",
    };
    let path = format!("/v1/nodes/{}?force={}{grants}", segment(&args.node), args.force);
    let answer = client.delete(&path).await?;
    let removed: RemovedNode = answer.parse()?;
    match out.format {
        Format::Json => out.json(answer.bytes())?,
        Format::Quiet => out.line(&removed.name)?,
        Format::Human => {
            out.line(&format!("{} removed", removed.name))?;
            removed.notices.iter().for_each(|notice| out.note(&format!("note: {notice}")));
        }
    }
    if removed.durable == Durable::NotReplicated {
        out.warn(&format!(
            "warning: no other member confirmed the removal in time; only {} has it",
            removed.on.join(", ")
        ));
        return Ok(NOT_REPLICATED);
    }
    Ok(0)
}
