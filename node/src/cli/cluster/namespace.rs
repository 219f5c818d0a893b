//! `starling namespace`: lists namespaces, and shows and sets their policies.

use std::collections::BTreeSet;

use clap::{Args, Subcommand};
use gossip_core::namespace::{Policy, Preemption};
use gossip_core::resource_set::Ports;
use starling_api::job::options::{Choice as _, choice};
use starling_api::member_types::NamespaceDetail;
use starling_api::text::segment;
use starling_core::view::Listing;

use super::quota;
use crate::cli::errors::Failed;
use crate::cli::job::run::warn_if_alone;
use crate::cli::output::table::Table;
use crate::cli::output::{Format, Output};
use crate::client::{AckArgs, Client, Patience};

pub(crate) const ABOUT: &str = "A policy limits what deployers may run in a namespace. It does not \
    apply to admins, and stops no running job. `starling quota` limits resources.\n\n\
    Examples:\n  \
    starling namespace set team --restricted --ports 8000-8099 --hosts '*.team.example.com'\n  \
    starling namespace inspect team";

#[derive(Debug, Subcommand)]
pub(crate) enum NamespaceCommand {
    /// List namespaces with their usage and quotas
    #[command(visible_alias = "list")]
    Ls,
    /// Show a namespace's policy, and the jobs that are outside it
    Inspect {
        /// Namespace name
        namespace: String,
    },
    /// Change a namespace's policy; settings that are not given stay
    Set {
        /// Namespace name
        namespace: String,
        #[command(flatten)]
        settings: Settings,
        #[command(flatten)]
        ack: AckArgs,
    },
}

#[derive(Args, Debug)]
#[group(required = true, multiple = true)]
pub(crate) struct Settings {
    /// Start from the policy for an untrusted team: no ports, hosts, host network or plain processes;
    /// images from docker.io/library and localhost; memory limits required
    #[arg(long, conflicts_with = "reset")]
    restricted: bool,
    /// Start from the default policy
    #[arg(long)]
    reset: bool,
    /// Ports that it may publish, such as 8000-8099,9000
    #[arg(long, value_name = "LIST|none|any", value_parser = |text: &str| allowed(text, str::parse::<Ports>))]
    ports: Option<Allowed<Ports>>,
    /// Hosts that its routes may serve, such as a.example.com,*.b.example.com
    #[arg(long, value_name = "LIST|none|any", value_parser = |text: &str| allowed(text, names))]
    hosts: Option<Allowed<BTreeSet<String>>>,
    /// Where the jobs of its tokens may preempt tasks
    #[arg(long, value_name = "never|namespace|cluster", value_parser = choice::<Preemption>)]
    preemption: Option<Preemption>,
    /// Allow containers on the host's network
    #[arg(long, value_name = "BOOL")]
    host_network: Option<bool>,
    /// Allow plain processes, which use the host's network
    #[arg(long, value_name = "BOOL")]
    processes: Option<bool>,
    /// Users that plain processes may run as, on nodes with --trust-jobs
    #[arg(long, value_name = "LIST|none", value_parser = users)]
    process_users: Option<BTreeSet<String>>,
    /// Prefixes that image names may have, such as docker.io/library,ghcr.io/team
    #[arg(long, value_name = "LIST|none|any", value_parser = |text: &str| allowed(text, names))]
    registries: Option<Allowed<BTreeSet<String>>>,
    /// Refuse tasks without a memory limit, and count limits against the quota
    #[arg(long, value_name = "BOOL")]
    require_memory_limit: Option<bool>,
    /// Let containers of other namespaces connect to it, subject to NetworkPolicies
    #[arg(long, value_name = "BOOL")]
    open: Option<bool>,
}

/// `None` allows anything.
#[derive(Clone, Debug)]
struct Allowed<T>(Option<T>);

fn allowed<T: Default>(
    text: &str,
    parse: fn(&str) -> Result<T, &'static str>,
) -> Result<Allowed<T>, &'static str> {
    Ok(Allowed(match text {
        "any" => None,
        "none" => Some(T::default()),
        list => Some(parse(list)?),
    }))
}

fn names(text: &str) -> Result<BTreeSet<String>, &'static str> {
    let name = |name: &str| (!["", "none", "any"].contains(&name)).then(|| name.to_owned());
    text.split(',').map(name).collect::<Option<_>>().ok_or("use names that are separated by commas")
}

fn users(text: &str) -> Result<BTreeSet<String>, &'static str> {
    allowed(text, names)?.0.ok_or("that would include root; list the users")
}

impl Settings {
    fn over(self, current: Policy) -> Policy {
        let base = match self {
            Self { restricted: true, .. } => Policy::restricted(),
            Self { reset: true, .. } => Policy::default(),
            _ => current,
        };
        Policy {
            ports: self.ports.map_or(base.ports, |given| given.0),
            hosts: self.hosts.map_or(base.hosts, |given| given.0),
            preemption: self.preemption.unwrap_or(base.preemption),
            host_network: self.host_network.unwrap_or(base.host_network),
            processes: self.processes.unwrap_or(base.processes),
            process_users: self.process_users.unwrap_or(base.process_users),
            registries: self.registries.map_or(base.registries, |given| given.0),
            require_memory_limit: self.require_memory_limit.unwrap_or(base.require_memory_limit),
            open: self.open.unwrap_or(base.open),
        }
    }
}

pub(crate) async fn run(
    command: NamespaceCommand,
    client: &mut Client,
    out: Output,
) -> Result<u8, Failed> {
    let path = |namespace: &str| format!("/v1/namespaces/{}", segment(namespace));
    match command {
        NamespaceCommand::Ls => out.listing(
            &client.get("/v1/namespaces").await?,
            |detail: &NamespaceDetail| detail.view.namespace.clone(),
            table,
        )?,
        NamespaceCommand::Inspect { namespace } => {
            let answer = client.get(&path(&namespace)).await?;
            match out.format {
                Format::Json => out.json(answer.bytes())?,
                Format::Quiet => out.line(&namespace)?,
                Format::Human => {
                    let detail: NamespaceDetail = answer.parse()?;
                    out.table(&describe(&detail.policy))?;
                    out.line(&quota::say(&namespace, &detail.view.quota))?;
                    detail
                        .violations
                        .iter()
                        .try_for_each(|job| out.line(&format!("outside the policy: {}", job)))?;
                }
            }
        }
        NamespaceCommand::Set { namespace, settings, ack } => {
            let current: NamespaceDetail = client.get(&path(&namespace)).await?.parse()?;
            let policy = settings.over(current.policy);
            client.wait_for_disks(ack);
            let answer = client.post(&path(&namespace), &policy, Patience::Ordinary).await?;
            match out.format {
                Format::Json => out.json(answer.bytes())?,
                Format::Quiet => out.line(&namespace)?,
                Format::Human => out.table(&describe(&policy))?,
            }
            return Ok(warn_if_alone(&answer.parse()?, out));
        }
    }
    Ok(0)
}

/// Each setting as its flag takes it.
fn describe(policy: &Policy) -> Table {
    let join = |names: &BTreeSet<String>| Vec::from_iter(names.iter().cloned()).join(",");
    let list = |text: Option<String>| {
        match text.as_deref() {
            None => "any",
            Some("") => "none",
            Some(list) => list,
        }
        .to_owned()
    };
    let mut table = Table::new(["SETTING", "VALUE"]);
    for (setting, value) in [
        ("ports", list(policy.ports.as_ref().map(Ports::to_string))),
        ("hosts", list(policy.hosts.as_ref().map(join))),
        ("preemption", Preemption::VALUES[policy.preemption as usize].0.to_owned()),
        ("host-network", policy.host_network.to_string()),
        ("processes", policy.processes.to_string()),
        ("process-users", list(Some(join(&policy.process_users)))),
        ("registries", list(policy.registries.as_ref().map(join))),
        ("require-memory-limit", policy.require_memory_limit.to_string()),
        ("open", policy.open.to_string()),
    ] {
        table.row([setting.to_owned(), value]);
    }
    table
}

fn table(list: &Listing<NamespaceDetail>) -> Table {
    let mut table = Table::new(["NAMESPACE", "POLICY", "CPU", "MEMORY", "GPUS", "TASKS"]);
    for NamespaceDetail { view, policy, .. } in &list.items {
        let kind = match policy {
            _ if *policy == Policy::default() => "default",
            _ if *policy == Policy::restricted() => "restricted",
            _ => "custom",
        };
        let [namespace, cpu, memory, gpus, tasks, ..] = quota::row(view);
        table.row([namespace, kind.to_owned(), cpu, memory, gpus, tasks]);
    }
    table
}
