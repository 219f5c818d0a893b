//! `node reboot`. The agents do the work, so it goes on without this command.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use clap::Args;
use starling_api::times;
use starling_api::types::Complaint;
use starling_api::types::maintenance::{NodeReboot, RebootRequest, RebootState, RebootView};

use crate::cli::cluster::monitoring::report;
use crate::cli::errors::Failed;
use crate::cli::interrupt::or_interrupt;
use crate::cli::output::table::Table;
use crate::cli::output::{Format, Output};
use crate::client::{Answer, Client, Patience};

const PATH: &str = "/v1/reboot";
const LOOK_EVERY: Duration = Duration::from_millis(500);

pub(super) const EXAMPLES: &str = "Each host must allow it, with `starling up --allow-reboot`. It goes \
    on if this command ends.\n\nExamples:\n  \
    starling node reboot --all\n  \
    starling node reboot h2 --allow-downtime\n  \
    starling node reboot --status";

#[derive(Args, Clone, Debug)]
#[command(group = clap::ArgGroup::new("what").required(true))]
pub(crate) struct RebootArgs {
    /// Names, ids or id prefixes
    #[arg(value_name = "NODE", group = "what")]
    nodes: Vec<String>,
    /// Reboot every node
    #[arg(long, group = "what")]
    all: bool,
    /// Halt if a drain, a reboot or a resync takes longer
    #[arg(long, value_name = "TIME", value_parser = times::parse, default_value = "15m")]
    timeout: Duration,
    /// Also reboot nodes with tasks that cannot move
    #[arg(long, conflicts_with_all = ["status", "cancel"])]
    allow_downtime: bool,
    /// Return once it has begun
    #[arg(short, long, conflicts_with_all = ["status", "cancel"])]
    detach: bool,
    /// Show the last reboot
    #[arg(long, group = "what")]
    status: bool,
    /// Reboot no further node
    #[arg(long, group = "what")]
    cancel: bool,
}

pub(super) async fn run(args: RebootArgs, client: &mut Client, out: Output) -> Result<u8, Failed> {
    let RebootArgs { nodes, all, timeout, allow_downtime, detach, status, cancel } = args;
    if cancel {
        return report(&client.delete(PATH).await?, out, |_| "cancelled the reboot".to_owned());
    } else if status {
        return show(&client.get(PATH).await?, out);
    }
    let timeout_s = Some(times::seconds_up(timeout));
    let request = RebootRequest { nodes, all, timeout_s, allow_downtime };
    let answer = client.post(PATH, &request, Patience::Unlimited).await?;
    if detach {
        return show(&answer, out);
    }
    out.note("the reboot goes on without this command; `starling node reboot --status` shows it");
    or_interrupt(follow(answer.parse::<RebootView>()?.attempt, timeout, client, out)).await
}

fn outcome(view: RebootView) -> Result<u8, Failed> {
    let Some(error) = view.error else { return Ok(0) };
    let left = view.nodes.iter().filter(|own| !["done", "removed"].contains(&&*own.step));
    let left = Vec::from_iter(left.map(|own| &*own.node)).join(" ");
    let hint = format!("remove the cause, then run `starling node reboot {left}`");
    Err(Complaint::new("reboot_halted", error).hint(hint).into())
}

fn show(answer: &Answer, out: Output) -> Result<u8, Failed> {
    let view: RebootView = answer.parse()?;
    let mut table = Table::new(["NODE", "STEP", "NOTE"]);
    for NodeReboot { node, step, note } in view.nodes.clone() {
        table.row([node, step, note.unwrap_or_default()]);
    }
    match out.format {
        Format::Json => out.json(answer.bytes())?,
        Format::Quiet => {}
        Format::Human if view.state == RebootState::None => out.line("no reboot is under way")?,
        Format::Human => out.table(&table.without_empty("NOTE"))?,
    }
    outcome(view)
}

/// The agent that is asked may be rebooted too. It has `timeout` to answer again.
async fn follow(
    attempt: u32,
    timeout: Duration,
    client: &mut Client,
    out: Output,
) -> Result<u8, Failed> {
    let (mut shown, mut answered) = (BTreeMap::new(), Instant::now());
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        let answer = match client.get(PATH).await {
            Ok(answer) => answer,
            Err(failed) if answered.elapsed() > timeout => return Err(failed),
            Err(_) => {
                *client = Client::new(client.door().unconnected());
                continue;
            }
        };
        answered = Instant::now();
        let view: RebootView = answer.parse()?;
        if view.attempt != attempt {
            let complaint = Complaint::new("reboot_cancelled", "the reboot was cancelled");
            return Err(complaint.hint("see `starling node reboot --status`").into());
        }
        for own in view.nodes.iter().filter(|own| own.step != "waiting") {
            if shown.insert(own.node.clone(), own.clone()).as_ref() != Some(own) {
                let note = own.note.as_ref().map(|note| format!(": {note}")).unwrap_or_default();
                out.note(&format!("{} {}{note}", own.node, own.step));
            }
        }
        if view.state != RebootState::Running {
            return show(&answer, out);
        }
    }
}
