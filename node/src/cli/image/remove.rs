//! `image rm` and `image prune`: images that are no longer wanted, on this node or on all.

use std::time::Duration;

use clap::Args;
use gossip_core::resources::show_bytes;
use starling_api::image_types::{RemovedImages, RemovedOn};
use starling_api::times;
use starling_api::types::Complaint;

use super::query;
use crate::cli::errors::{FAILED, Failed};
use crate::cli::job::stop::first;
use crate::cli::output::{Format, Output, prompt};
use crate::client::removal::require_limits;
use crate::client::{Answer, Client};

const OTHER_NODES: &str = "images on the other nodes";

/// The flags of `image rm`.
#[derive(Args, Clone, Debug)]
pub(crate) struct RmArgs {
    /// Untag an image that is in use; it is removed when its tasks end
    #[arg(short, long)]
    force: bool,
    /// Remove it from every node
    #[arg(long)]
    all_nodes: bool,
    /// Remove the name from every image that has it, on every node
    #[arg(long)]
    all_versions: bool,
    /// Names, ids or id prefixes
    #[arg(value_name = "IMAGE", required = true)]
    names: Vec<String>,
}

/// The flags of `image prune`.
#[derive(Args, Clone, Debug)]
pub(crate) struct PruneArgs {
    /// Also remove tagged images; needs a confirmation or --force
    #[arg(short, long)]
    all: bool,
    /// Prune every node
    #[arg(long)]
    all_nodes: bool,
    /// Remove only images unused for this long, such as 7d
    #[arg(long, value_name = "TIME", value_parser = times::parse)]
    unused: Option<Duration>,
    /// Do not prompt for confirmation
    #[arg(short, long)]
    force: bool,
}

/// `starling image rm`.
pub(super) async fn rm(args: RmArgs, client: &mut Client, out: Output) -> Result<u8, Failed> {
    if !args.all_nodes && !args.all_versions {
        require_limits(client, OTHER_NODES).await?;
    }
    let (mut exit, all_nodes) = (0, args.all_nodes);
    for name in &args.names {
        let (name, force, all) = (query(name), args.force, args.all_versions);
        let path = format!(
            "/v1/images?name={name}&force={force}&all_nodes={all_nodes}&all_versions={all}"
        );
        let code = match client.delete_slowly(&path).await {
            Ok(answer) => tell(&answer, out)?,
            Err(failed) => failed.report_one(out.format.failures())?,
        };
        exit = first(exit, code);
    }
    Ok(exit)
}

/// `starling image prune`.
pub(super) async fn prune(
    args: &PruneArgs,
    client: &mut Client,
    out: Output,
) -> Result<u8, Failed> {
    let &PruneArgs { all, all_nodes, force, .. } = args;
    if !all_nodes {
        require_limits(client, OTHER_NODES).await?;
    }
    if all && !force {
        let nodes = if all_nodes { "all nodes" } else { "this node" };
        prompt::confirm(
            &format!("This removes all images not used by a task or job from {nodes}. Continue?"),
            Complaint::new("cancelled", "nothing was removed").hint("--force skips the question"),
        )?;
    }
    let unused = args.unused.map(|time| format!("&unused_s={}", times::seconds_up(time)));
    let path =
        format!("/v1/images/prune?all={all}&all_nodes={all_nodes}{}", unused.unwrap_or_default());
    let answer = client.post_slowly(&path).await?;
    tell(&answer, out)
}

/// Says what is gone where; whoever did not do it makes it a failure.
fn tell(answer: &Answer, out: Output) -> Result<u8, Failed> {
    let removed: RemovedImages = answer.parse()?;
    match out.format {
        Format::Json => out.json(answer.bytes())?,
        Format::Human => {
            removed.on.iter().flat_map(sentences).try_for_each(|text| out.line(&text))?;
            let bytes =
                removed.on.iter().fold(0, |sum: u64, on| sum.saturating_add(on.removed.bytes));
            out.note(&format!("{} freed", show_bytes(bytes)));
            if !removed.kept_on.is_empty() {
                let nodes = removed.kept_on.join(", ");
                out.note(&format!("it stays on {nodes}; --all-nodes removes it there"));
            }
        }
        Format::Quiet => {
            let mut ids: Vec<_> =
                removed.on.iter().flat_map(|on| &on.removed.images).map(|id| id.short()).collect();
            ids.sort();
            ids.dedup();
            ids.iter().try_for_each(|id| out.line(id))?;
        }
    }
    for (node, why) in &removed.failed {
        out.warn(&format!("warning: not removed on {node}: {why}"));
    }
    Ok(if removed.failed.is_empty() { 0 } else { FAILED })
}

fn sentences(on: &RemovedOn) -> Vec<String> {
    let names =
        on.removed.names.iter().map(|name| format!("{}: untagged {}", on.node, name.familiar()));
    let images = on.removed.images.iter().map(|id| format!("{}: removed {}", on.node, id.short()));
    names.chain(images).collect()
}
