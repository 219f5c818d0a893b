//! `node rm`: the end of a membership.
//!
//! The agent gives up volumes only if the request says so: after a question, or with `--force`.

use clap::Args;
use starling_api::member_types::{NodeDetail, RemovedNode};
use starling_api::text::segment;
use starling_api::types::Durable;
use starling_api::volumes::{VolumeView, given_up_with, unaccepted_loss};
use starling_core::view::Listing;

use crate::cli::errors::{Failed, NOT_REPLICATED};
use crate::cli::output::{Format, Output, prompt};
use crate::client::Client;

pub(super) const EXAMPLES: &str = "Examples:\n  starling node rm h3\n  \
    starling node rm h3 --force\n  starling node rm h1 --keep-grants";

/// The flags of `node rm`.
#[derive(Args, Clone, Debug)]
pub(crate) struct RmArgs {
    /// Name, id or id prefix
    node: String,
    /// Remove the node even if it runs tasks, and give up its volumes without asking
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
    let accept_loss = !args.force && accepts_loss(&args.node, client).await?;
    let (node, force) = (segment(&args.node), args.force);
    let path = format!("/v1/nodes/{node}?force={force}&accept_loss={accept_loss}{grants}");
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
    if !removed.volumes.is_empty() {
        out.warn(&format!(
            "warning: the data of these volumes was given up, and their tasks start without it \
             unless the volume is replicated: {}; if {} rejoins, `starling volume export --node` can save it",
            removed.volumes.join(", "),
            removed.name
        ));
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

/// Whether the user agreed to give up volumes. Fails if there are some and the user did not.
async fn accepts_loss(node: &str, client: &mut Client) -> Result<bool, Failed> {
    let all: Listing<VolumeView> = client.get("/v1/volumes").await?.parse()?;
    if all.items.is_empty() {
        return Ok(false);
    }
    let NodeDetail { view, .. } =
        client.wait_for(&format!("/v1/nodes/{}", segment(node))).await?.parse()?;
    let volumes = given_up_with(view.id, &all.items);
    if volumes.is_empty() || view.me {
        return Ok(false);
    }
    let (name, list) = (view.name, volumes.join("\n  "));
    let question = format!(
        "Removing {name} gives up these volumes, and their tasks start without the data:\n  \
         {list}\nRemove {name}?"
    );
    prompt::confirm(&question, unaccepted_loss(&name, volumes)).map(|()| true)
}
