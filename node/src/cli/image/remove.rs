//! `image rm` and `image prune`: images that are no longer wanted, on every node that has them.

use std::io::{self, BufRead as _, IsTerminal as _, Read as _};
use std::time::Duration;

use clap::Args;
use gossip_core::resources::show_bytes;
use starling_api::image_types::{RemovedImages, RemovedOn};
use starling_api::times;

use super::query;
use crate::cli::errors::{FAILED, Failed};
use crate::cli::job::stop::first;
use crate::cli::output::{Format, Output};
use crate::client::{Answer, Client};

/// What goes along with names, and from where.
const QUESTION: &str =
    "This removes all images not used by a task or job from all nodes. Continue?";

/// More is no yes.
const ANSWER_BYTES_MAX: u64 = 64;

/// The flags of `image rm`.
#[derive(Args, Clone, Debug)]
pub(crate) struct RmArgs {
    /// Untag an image that is in use; it is removed when its tasks end
    #[arg(short, long)]
    force: bool,
    /// Remove the name from every image that has it
    #[arg(long)]
    all_versions: bool,
    /// Names, ids or id prefixes
    #[arg(value_name = "IMAGE", required = true)]
    names: Vec<String>,
}

/// The flags of `image prune`.
#[derive(Args, Clone, Debug)]
pub(crate) struct PruneArgs {
    /// Also remove tagged images on all nodes; prompts first on a terminal
    #[arg(short, long)]
    all: bool,
    /// Remove only images unused for this long, such as 7d
    #[arg(long, value_name = "TIME", value_parser = times::parse)]
    unused: Option<Duration>,
    /// Do not prompt for confirmation
    #[arg(short, long)]
    force: bool,
}

/// `starling image rm`.
pub(super) async fn rm(args: RmArgs, client: &mut Client, out: Output) -> Result<u8, Failed> {
    let mut exit = 0;
    for name in &args.names {
        let (name, force, all) = (query(name), args.force, args.all_versions);
        let path = format!("/v1/images?name={name}&force={force}&all_versions={all}");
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
    if args.all && !args.force && io::stdin().is_terminal() && !agreed()? {
        out.note("nothing was removed");
        return Ok(FAILED);
    }
    let unused = args.unused.map(|time| format!("&unused_s={}", times::seconds_up(time)));
    let path = format!("/v1/images/prune?all={}{}", args.all, unused.unwrap_or_default());
    let answer = client.post_slowly(&path).await?;
    tell(&answer, out)
}

/// Whether somebody at a terminal says yes.
fn agreed() -> Result<bool, Failed> {
    eprint!("{QUESTION} [y/N] ");
    let mut answer = String::new();
    io::stdin().lock().take(ANSWER_BYTES_MAX).read_line(&mut answer)?;
    Ok(is_yes(&answer))
}

fn is_yes(answer: &str) -> bool {
    matches!(answer.trim().to_ascii_lowercase().as_str(), "y" | "yes")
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_yes_is_one() {
        for (answer, is) in [
            ("y\n", true),
            (" YES \n", true),
            ("", false),
            ("\n", false),
            ("n\n", false),
            ("yo", false),
        ] {
            assert_eq!(is_yes(answer), is, "{answer:?}");
        }
    }
}
