//! `node label`, `resource`, `cordon`, `uncordon` and `drain`: what is said of a node.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::Duration;

use clap::Args;
use gossip_core::pool::{BadPool, Pool, PoolName};
use starling_api::job::listed::Pair;
use starling_api::job::variable;
use starling_api::member_types::{Described, NodeDetail};
use starling_api::text::segment;
use starling_api::times;
use starling_core::effect::{Description, Drain};

use crate::cli::errors::Failed;
use crate::cli::interrupt::or_interrupt;
use crate::cli::output::{Format, Output};
use crate::client::{Client, Patience};

pub(super) const LABEL_EXAMPLES: &str = "Constraints select nodes by label. Label changes do \
    not move running tasks. A node with the label starling.entry opens every ingress port on all its \
    addresses.\n\n\
    Examples:\n  \
    starling node label h2 zone=attic usb\n  \
    starling node label h2 --rm usb\n  \
    starling run -d --constraint node.labels.zone==attic sensor";

pub(super) const RESOURCE_EXAMPLES: &str = "Tasks request an amount and read their allocation \
    from STARLING_RESOURCE_NAME.\n\n\
    Examples:\n  \
    starling node resource h2 licence=4 disk=500g\n  \
    starling node resource h2 port=31000-31999 tty=ttyUSB0,ttyUSB1\n  \
    starling run --generic-resource tty=1 --exec -- printenv STARLING_RESOURCE_TTY";

pub(super) const DRAIN_EXAMPLES: &str = "Replicas move to nodes with capacity, as many at a \
    time as in an update.\n\
    Batch tasks may finish. Remaining tasks are stopped at the deadline.\n\
    Tasks with volumes stay on the node unless --move-volumes is given.\n\n\
    Examples:\n  \
    starling node drain h2 --wait\n  \
    starling node drain h2 --deadline 0 && starling ps\n  \
    starling node uncordon h2";

/// The flags of `node label`.
#[derive(Args, Clone, Debug)]
pub(crate) struct LabelArgs {
    /// Name, id or id prefix
    node: String,
    /// Labels to set; omit to show the current labels
    #[arg(value_name = "NAME[=VALUE]", value_parser = variable)]
    labels: Vec<Pair>,
    /// Remove this label
    #[arg(long, value_name = "NAME")]
    rm: Vec<String>,
}

/// The flags of `node resource`.
#[derive(Args, Clone, Debug)]
pub(crate) struct ResourceArgs {
    /// Name, id or id prefix
    node: String,
    /// Resources to set, each an amount, range or set; omit to show the current resources
    #[arg(value_name = "NAME=WHAT", value_parser = pool)]
    pools: Vec<(PoolName, Pool)>,
    /// Remove this resource; running tasks keep their allocations
    #[arg(long, value_name = "NAME")]
    rm: Vec<PoolName>,
}

fn pool(text: &str) -> Result<(PoolName, Pool), BadPool> {
    let (name, pool) = text.split_once('=').unwrap_or((text, ""));
    Ok((name.parse()?, pool.parse()?))
}

/// Nodes.
#[derive(Args, Clone, Debug)]
pub(crate) struct NodesNamed {
    /// Names, ids or id prefixes
    #[arg(value_name = "NODE", required = true)]
    nodes: Vec<String>,
}

/// The flags of `node drain`.
#[derive(Args, Clone, Debug)]
pub(crate) struct DrainArgs {
    #[command(flatten)]
    named: NodesNamed,
    /// Time before the remaining tasks are stopped, such as 10m; 0 stops them now
    #[arg(long, value_name = "TIME", value_parser = times::parse, default_value = "1h")]
    deadline: Duration,
    /// Also move tasks with volumes; their data stays on the node
    #[arg(long)]
    leave_files: bool,
    /// Move the node's volumes to other nodes, with the tasks that use them
    #[arg(long, conflicts_with = "leave_files")]
    move_volumes: bool,
    /// Wait until the moved replicas are ready; fail if turning a node off would stop something
    #[arg(long)]
    wait: bool,
}

/// `starling node label`.
pub(super) async fn label(args: LabelArgs, client: &mut Client, out: Output) -> Result<u8, Failed> {
    if args.labels.is_empty() && args.rm.is_empty() {
        let answer = client.get(&format!("/v1/nodes/{}", segment(&args.node))).await?;
        let labels = answer.parse::<NodeDetail>()?.view.labels;
        match out.format {
            Format::Json => out.json(&serde_json::to_vec(&labels).unwrap_or_default())?,
            _ => lines(&labels).iter().try_for_each(|line| out.line(line))?,
        }
        return Ok(0);
    }
    let gone = args.rm.into_iter().map(|name| (name, None));
    let said = args.labels.into_iter().map(|(name, value)| (name, Some(value.unwrap_or_default())));
    let said = Description { labels: gone.chain(said).collect(), ..Description::default() };
    let described = tell(&args.node, &said, client, out).await?;
    if out.format == Format::Human && !described.pending {
        let labels = lines(&described.labels).join("  ");
        let labels = if labels.is_empty() { "no labels".to_owned() } else { labels };
        out.line(&format!("{}: {labels}", described.name))?;
    }
    Ok(0)
}

/// `starling node resource`.
pub(super) async fn resource(
    args: ResourceArgs,
    client: &mut Client,
    out: Output,
) -> Result<u8, Failed> {
    let gone = args.rm.into_iter().map(|name| (name, None));
    let said = args.pools.into_iter().map(|(name, pool)| (name, Some(pool)));
    let said = Description { pools: gone.chain(said).collect(), ..Description::default() };
    let described = tell(&args.node, &said, client, out).await?;
    if out.format == Format::Human && !described.pending {
        let pools = lines(&described.pools).join("  ");
        let pools = if pools.is_empty() { "no named resources" } else { &pools };
        out.line(&format!("{}: {pools}", described.name))?;
    }
    Ok(0)
}

pub(super) fn lines<K: Display, V: Display>(labels: &BTreeMap<K, V>) -> Vec<String> {
    let line = |(name, value): (&K, &V)| match value.to_string().as_str() {
        "" => name.to_string(),
        value => format!("{name}={value}"),
    };
    labels.iter().map(line).collect()
}

/// `starling node cordon` and `uncordon`.
pub(super) async fn cordon(
    args: NodesNamed,
    cordoned: bool,
    client: &mut Client,
    out: Output,
) -> Result<u8, Failed> {
    let said = Description { cordoned: Some(cordoned), ..Description::default() };
    let what =
        if cordoned { "is cordoned; running tasks continue" } else { "is schedulable again" };
    each(&args, &said, what, client, out).await
}

/// `starling node drain`.
pub(super) async fn drain(args: DrainArgs, client: &mut Client, out: Output) -> Result<u8, Failed> {
    let deadline_ms = u64::try_from(args.deadline.as_millis()).unwrap_or(u64::MAX);
    let drain =
        Drain { deadline_ms, leaves_files: args.leave_files, moves_volumes: args.move_volumes };
    let said = Description { drain: Some(drain), ..Description::default() };
    let mut drains = Vec::new();
    for node in args.named.nodes.iter().filter(|_| args.wait) {
        drains.push(super::drain::Progress::before(node, client).await?);
    }
    each(&args.named, &said, "is draining", client, out).await?;
    for drain in drains {
        or_interrupt(drain.follow(client, out)).await?;
    }
    Ok(0)
}

async fn each(
    args: &NodesNamed,
    said: &Description,
    what: &str,
    client: &mut Client,
    out: Output,
) -> Result<u8, Failed> {
    for node in &args.nodes {
        let described = tell(node, said, client, out).await?;
        if out.format == Format::Human && !described.pending {
            out.line(&format!("{} {what}", described.name))?;
        }
    }
    Ok(0)
}

async fn tell(
    node: &str,
    said: &Description,
    client: &mut Client,
    out: Output,
) -> Result<Described, Failed> {
    let path = format!("/v1/nodes/{}", segment(node));
    let answer = client.post(&path, said, Patience::Ordinary).await?;
    let described: Described = answer.parse()?;
    match out.format {
        Format::Json => out.json(answer.bytes())?,
        Format::Quiet => out.line(&described.name)?,
        Format::Human if described.pending => {
            out.line(&format!(
                "{} is unreachable; the change applies when it reconnects",
                described.name
            ))?;
        }
        Format::Human => {}
    }
    described.notices.iter().for_each(|notice| out.note(&format!("note: {notice}")));
    Ok(described)
}
