//! `node`: the members of the cluster, as the agent that is asked sees them.

use clap::{Args, Subcommand};
use gossip_core::resources::{show_bytes, show_cpu};
use starling_agent::host::usage::FULL_BELOW_BYTES;
use starling_api::times;
use starling_core::view::{Listing, NodeView};

use crate::cli::errors::Failed;
use crate::cli::output::Output;
use crate::cli::output::table::Table;
use crate::client::{Client, contexts};

pub(crate) mod add;
mod describe;
mod drain;
mod impact;
mod inspect;
mod reboot;
mod remove;
mod replace;

/// What can be done with nodes.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum NodeCommand {
    /// List the members of the cluster
    #[command(visible_alias = "list")]
    Ls(LsArgs),
    /// Install Starling on hosts through SSH, and join them
    #[command(after_help = add::EXAMPLES)]
    Add(Box<add::AddArgs>),
    /// Show the details of a node
    #[command(after_help = "Examples:\n  starling node inspect h2\n  \
        starling node inspect h2 --json | jq .chain")]
    Inspect {
        /// Name, id or id prefix
        node: String,
    },
    /// Show what the loss of a node would move, stop and destroy
    #[command(after_help = "Examples:\n  starling node impact\n  starling node impact h2 --json")]
    Impact {
        /// Name, id or id prefix [default: each node]
        node: Option<String>,
    },
    /// Show or set node labels for use in constraints
    #[command(after_help = describe::LABEL_EXAMPLES)]
    Label(describe::LabelArgs),
    /// Show or set a node's named resources, such as licences, disk, ports or devices
    #[command(after_help = describe::RESOURCE_EXAMPLES)]
    Resource(describe::ResourceArgs),
    /// Stop scheduling on nodes; running tasks continue
    #[command(after_help = "Examples:\n  starling node cordon h2\n  starling node uncordon h2")]
    Cordon(describe::NodesNamed),
    /// Resume scheduling on nodes
    #[command(after_help = "Examples:\n  starling node uncordon h2 h3")]
    Uncordon(describe::NodesNamed),
    /// Cordon nodes and move their tasks elsewhere
    #[command(after_help = describe::DRAIN_EXAMPLES)]
    Drain(describe::DrainArgs),
    /// Drain, reboot and uncordon nodes, one at a time
    #[command(after_help = reboot::EXAMPLES)]
    Reboot(reboot::RebootArgs),
    /// Give a dead node's labels and work to another node, and restore its data from backups
    #[command(after_help = replace::EXAMPLES)]
    Replace(Box<replace::ReplaceArgs>),
    /// Permanently remove a node from the cluster
    #[command(visible_alias = "remove", after_help = remove::EXAMPLES)]
    Rm(remove::RmArgs),
}

/// The flags of `node ls`.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct LsArgs {
    /// Include former members
    #[arg(short, long)]
    all: bool,
}

/// `starling node`.
pub(crate) async fn run(
    command: Option<NodeCommand>,
    client: &mut Client,
    out: Output,
) -> Result<u8, Failed> {
    match command {
        Some(NodeCommand::Add(args)) => {
            Box::pin(add::run(*args, Some(client.door().clone()), out)).await
        }
        None => ls(&LsArgs::default(), client, out).await,
        Some(NodeCommand::Ls(args)) => ls(&args, client, out).await,
        Some(NodeCommand::Inspect { node }) => inspect::run(&node, client, out).await,
        Some(NodeCommand::Impact { node }) => impact::run(node, client, out).await,
        Some(NodeCommand::Label(args)) => describe::label(args, client, out).await,
        Some(NodeCommand::Resource(args)) => describe::resource(args, client, out).await,
        Some(NodeCommand::Cordon(args)) => describe::cordon(args, true, client, out).await,
        Some(NodeCommand::Uncordon(args)) => describe::cordon(args, false, client, out).await,
        Some(NodeCommand::Drain(args)) => describe::drain(args, client, out).await,
        Some(NodeCommand::Reboot(args)) => reboot::run(args, client, out).await,
        Some(NodeCommand::Replace(args)) => replace::run(*args, client, out).await,
        Some(NodeCommand::Rm(args)) => remove::run(args, client, out).await,
    }
}

async fn ls(args: &LsArgs, client: &mut Client, out: Output) -> Result<u8, Failed> {
    let answer = client.get(&format!("/v1/nodes?all={}", args.all)).await?;
    out.listing(&answer, |node: &NodeView| node.name.clone(), nodes)?;
    Ok(0)
}

fn nodes(list: &Listing<NodeView>) -> Table {
    let mut table = Table::new([
        "NODE",
        "STATE",
        "CPU",
        "MEMORY",
        "GPUS",
        "TASKS",
        "LIMITS",
        "HEARD",
        "OVER",
        "RTT",
        "ID",
        "VERSION",
        "ADDRESS",
        "CONDITIONS",
        "OLD DAEMONS",
    ]);
    for node in &list.items {
        let me = if node.me { "*" } else { "" };
        table.row([
            format!("{}{me}", node.name),
            state(node).to_owned(),
            used(node, |r| r.cpu_milli, show_cpu),
            used(node, |r| r.memory_bytes, show_bytes),
            if node.capacity.gpus == 0 {
                String::new()
            } else {
                used(node, |r| r.gpus, |gpus| gpus.to_string())
            },
            node.tasks.to_string(),
            if node.enforces_limits { "enforced" } else { "none" }.to_owned(),
            heard(node),
            node.over.clone().unwrap_or_default(),
            node.round_trip_us.map(times::show_way).unwrap_or_default(),
            node.id.short(),
            node.version.clone(),
            addresses(node),
            conditions(node),
            node.old_daemons.join(","),
        ]);
    }
    table.without_empty("ADDRESS").without_empty("CONDITIONS").without_empty("OLD DAEMONS")
}

/// Those of IPv4, or else the first of IPv6.
fn addresses(node: &NodeView) -> String {
    let mut all = Vec::from_iter(contexts::operator_addresses(node).iter().map(|own| own.ip()));
    all.dedup();
    all.truncate(all.iter().take_while(|ip| ip.is_ipv4()).count().max(1));
    Vec::from_iter(all.iter().map(ToString::to_string)).join(",")
}

fn conditions(node: &NodeView) -> String {
    let all = node.details.iter().flat_map(|details| details.conditions.iter().flatten());
    all.map(|condition| condition.as_str()).collect::<Vec<_>>().join(",")
}

/// What keeps it from work says more than that it is there.
fn state(node: &NodeView) -> &str {
    let disk = node.details.as_ref().and_then(|details| details.disk);
    match node.state.as_str() {
        "ready" if node.draining => "draining",
        "ready" if node.cordoned => "cordoned",
        "ready" if node.declines => "declining",
        "ready" if disk.is_some_and(|disk| disk.free < FULL_BELOW_BYTES) => "disk-full",
        state => state,
    }
}

/// What is taken of what there is.
fn used(
    node: &NodeView,
    of: impl Fn(&gossip_core::resources::Resources) -> u64,
    show: impl Fn(u64) -> String,
) -> String {
    let all = of(&node.capacity);
    let taken = node.free.map(|free| show(all.saturating_sub(of(&free))));
    format!("{}/{}", taken.as_deref().unwrap_or("-"), show(all))
}

fn heard(node: &NodeView) -> String {
    match node.heard_ms {
        _ if node.me => "now".to_owned(),
        None => "never".to_owned(),
        Some(0..1000) => "now".to_owned(),
        Some(millis) => times::show(millis / 1000),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_node_is_a_line_and_what_was_not_heard_is_not_guessed() {
        let capacity = json!({"cpu_milli": 4000, "memory_bytes": 1_u64 << 30});
        let node = |name: &str, me: bool, free: serde_json::Value, heard: Option<u64>| {
            json!({
                "id": "0a".repeat(32), "name": name, "me": me, "state": "ready",
                "capacity": capacity, "free": free, "tasks": 1, "heard_ms": heard,
                "addresses": [], "version": "0.1.0", "enforces_limits": me, "rank": 0,
            })
        };
        let free = json!({"cpu_milli": 3500, "memory_bytes": 1_u64 << 29, "gpus": 1});
        let mut nodes_json =
            json!([node("h1", true, free, None), node("h2", false, json!(null), Some(42_000))]);
        nodes_json[1]["over"] = json!("quic");
        nodes_json[1]["round_trip_us"] = json!(1_240);
        nodes_json[0]["capacity"]["gpus"] = json!(2);
        let view = json!({"peer": "h1", "heard": 1, "known": 2, "silent": []});
        let list = json!({"items": nodes_json, "as_of": 0, "view": view});
        let text = nodes(&serde_json::from_value(list).expect("a listing")).print(None);
        let words: Vec<Vec<&str>> =
            text.lines().skip(1).map(|line| line.split_whitespace().collect()).collect();
        let id = "0a0a0a0a0a0a";
        let first = [
            "h1*",
            "ready",
            "0.5/4",
            "512MiB/1GiB",
            "1/2",
            "1",
            "enforced",
            "now",
            "-",
            "-",
            id,
            "0.1.0",
        ];
        let second =
            ["h2", "ready", "-/4", "-/1GiB", "-", "1", "none", "42s", "quic", "1.2ms", id, "0.1.0"];
        assert_eq!(words, [first.to_vec(), second.to_vec()]);
    }
}
