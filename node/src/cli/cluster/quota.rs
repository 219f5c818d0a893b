//! `quota`: what the jobs of each namespace have, and how much of it they may.

use clap::{Args, Subcommand};
use gossip_core::quota::Quota;
use gossip_core::resources::{parse_bytes, parse_cpu, show_bytes, show_cpu};
use starling_api::member_types::NamespaceView;
use starling_api::text::segment;
use starling_api::types::Accepted;
use starling_core::view::Listing;

use crate::cli::errors::Failed;
use crate::cli::job::run::warn_if_alone;
use crate::cli::output::table::Table;
use crate::cli::output::{Format, Output};
use crate::client::{AckArgs, Client, Patience};

pub(crate) const ABOUT: &str = "`run --namespace` sets a job's namespace. Replicas over the \
    quota stay pending, which `starling why` reports. Quotas never stop running tasks.\n\n\
    Examples:\n  \
    starling quota set team --cpus 8 --memory 16g\n  \
    starling quota ls";

/// What can be done with quotas.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum QuotaCommand {
    /// List namespaces with their usage and quotas
    #[command(visible_alias = "list")]
    Ls,
    /// Set a namespace's quota
    Set(SetArgs),
    /// Remove a namespace's quota
    Rm {
        /// Namespace name
        namespace: String,
        #[command(flatten)]
        ack: AckArgs,
    },
}

/// The flags of `quota set`. What is not named stays as it is.
#[derive(Args, Clone, Debug)]
#[group(id = "bounds", required = true, multiple = true, args = ["cpus", "memory", "gpus", "tasks", "volumes", "volume_size"])]
pub(crate) struct SetArgs {
    /// Namespace name
    namespace: String,
    /// Cores, such as 8 or 0.5
    #[arg(long, value_name = "CORES", value_parser = parse_cpu)]
    cpus: Option<u64>,
    /// Memory, such as 512m or 16GiB
    #[arg(short, long, value_parser = parse_bytes)]
    memory: Option<u64>,
    /// GPUs
    #[arg(long, value_name = "N")]
    gpus: Option<u64>,
    /// Number of replicas and tasks
    #[arg(long, value_name = "N")]
    tasks: Option<u64>,
    /// Number of replicated volumes, including those of projects
    #[arg(long, value_name = "N")]
    volumes: Option<u64>,
    /// Their total size, such as 100G
    #[arg(long, value_name = "SIZE", value_parser = parse_bytes)]
    volume_size: Option<u64>,
    #[command(flatten)]
    ack: AckArgs,
}

/// `starling quota`.
pub(crate) async fn run(
    command: QuotaCommand,
    client: &mut Client,
    out: Output,
) -> Result<u8, Failed> {
    match command {
        QuotaCommand::Ls => {
            let answer = client.get("/v1/quotas").await?;
            out.listing(&answer, |it: &NamespaceView| it.namespace.clone(), table)?;
            Ok(0)
        }
        QuotaCommand::Rm { namespace, ack } => {
            client.wait_for_disks(ack);
            bound(&namespace, Quota::default(), client, out).await
        }
        QuotaCommand::Set(args) => {
            let known: Listing<NamespaceView> = client.get("/v1/quotas").await?.parse()?;
            let before = known.items.into_iter().find(|it| it.namespace == args.namespace);
            let before = before.map(|it| it.quota).unwrap_or_default();
            client.wait_for_disks(args.ack);
            let quota = Quota {
                cpu_milli: args.cpus.or(before.cpu_milli),
                memory_bytes: args.memory.or(before.memory_bytes),
                gpus: args.gpus.or(before.gpus),
                tasks: args.tasks.or(before.tasks),
                volumes: args.volumes.or(before.volumes),
                volume_bytes: args.volume_size.or(before.volume_bytes),
            };
            bound(&args.namespace, quota, client, out).await
        }
    }
}

async fn bound(
    namespace: &str,
    quota: Quota,
    client: &mut Client,
    out: Output,
) -> Result<u8, Failed> {
    let path = format!("/v1/quotas/{}", segment(namespace));
    let answer = client.post(&path, &quota, Patience::Ordinary).await?;
    match out.format {
        Format::Json => out.json(answer.bytes())?,
        Format::Quiet => out.line(namespace)?,
        Format::Human => out.line(&say(namespace, &quota))?,
    }
    let accepted: Accepted = answer.parse()?;
    Ok(warn_if_alone(&accepted, out))
}

pub(super) fn say(namespace: &str, quota: &Quota) -> String {
    let each = [
        quota.cpu_milli.map(|milli| format!("{} cpu", show_cpu(milli))),
        quota.memory_bytes.map(show_bytes),
        quota.gpus.map(|gpus| format!("{gpus} gpus")),
        quota.tasks.map(|tasks| format!("{tasks} tasks")),
        quota.volumes.map(|volumes| format!("{volumes} replicated volumes")),
        quota.volume_bytes.map(|bytes| format!("{} in replicated volumes", show_bytes(bytes))),
    ];
    let each: Vec<_> = each.into_iter().flatten().collect();
    let most = if each.is_empty() { "unlimited".to_owned() } else { each.join(", ") };
    format!("quota of {namespace}: {most}")
}

fn table(list: &Listing<NamespaceView>) -> Table {
    let mut table = Table::new(["NAMESPACE", "CPU", "MEMORY", "GPUS", "TASKS", "VOLUMES", "SIZE"]);
    list.items.iter().for_each(|view| table.row(row(view)));
    table
}

pub(super) fn row(NamespaceView { namespace, quota, used }: &NamespaceView) -> [String; 7] {
    let of = |used: String, most: Option<String>| match most {
        Some(most) => format!("{used}/{most}"),
        None => used,
    };
    let has = &used.resources;
    [
        namespace.clone(),
        of(show_cpu(has.cpu_milli), quota.cpu_milli.map(show_cpu)),
        of(show_bytes(has.memory_bytes), quota.memory_bytes.map(show_bytes)),
        of(has.gpus.to_string(), quota.gpus.map(|gpus| gpus.to_string())),
        of(used.tasks.to_string(), quota.tasks.map(|tasks| tasks.to_string())),
        of(used.volumes.to_string(), quota.volumes.map(|volumes| volumes.to_string())),
        of(show_bytes(used.volume_bytes), quota.volume_bytes.map(show_bytes)),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_had_stands_before_what_may_be() {
        let list = serde_json::json!({
            "items": [
                { "namespace": "default", "quota": {},
                  "used": { "cpu_milli": 500, "memory_bytes": 1 << 30, "tasks": 2 } },
                { "namespace": "team", "quota": { "cpu_milli": 8000, "tasks": 10, "volumes": 4 },
                  "used": { "cpu_milli": 0, "memory_bytes": 0, "tasks": 0, "volumes": 1, "volume_bytes": 1 << 30 } },
            ],
            "as_of": 0, "view": { "peer": "h1", "heard": 1, "known": 1, "silent": [] },
        });
        let list = serde_json::from_value(list).expect("a listing");
        let expected = "NAMESPACE  CPU  MEMORY  GPUS  TASKS  VOLUMES  SIZE\n\
                        default    0.5  1GiB    0     2      0        0B\n\
                        team       0/8  0B      0     0/10   1/4      1GiB\n";
        assert_eq!(table(&list).print(None), expected);
        let quota = Quota { cpu_milli: Some(8000), tasks: Some(3), ..Quota::default() };
        assert_eq!(say("team", &quota), "quota of team: 8 cpu, 3 tasks");
        assert_eq!(say("team", &Quota::default()), "quota of team: unlimited");
    }
}
