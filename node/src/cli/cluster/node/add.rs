//! `node add`: installs Starling on hosts through SSH, and joins them.
//!
//!     inspect ─▶ install ─▶ doctor ─▶ create or join the cluster ─▶ test the ports
//!
//! Each step does only what a host lacks, so a repeated command resumes. A host that fails does
//! not stop the others.

mod cluster;
mod host;
mod release;

use clap::{Arg, ArgAction, Args};
use futures::{StreamExt, stream};
use serde_json::json;
use starling_api::remote::SshAddress;
use starling_api::types::Complaint;

use self::cluster::{Cluster, Founding};
use self::host::{Checks, Host};
use self::release::{Release, ReleaseArgs};
use crate::cli::errors::{FAILED, Failed};
use crate::cli::host::up::HostArgs;
use crate::cli::output::{Format, Output};
use crate::client::contexts;
use crate::client::door::Door;
use crate::client::ssh::{Ssh, SshArgs};

pub(super) const EXAMPLES: &str = "Without a cluster, it creates one on the first host and saves a context. \
    After a failure, repeat the command.\n\nExamples:\n  \
    starling node add pi@192.0.2.1 pi@192.0.2.2 pi@192.0.2.3\n  \
    starling node add root@edge4 --release ./release --release-key minisign.pub\n  \
    starling node add pi@small -- --witness";

const PARALLEL_HOSTS: usize = 8;

#[derive(Args, Clone, Debug)]
pub(crate) struct AddArgs {
    /// The hosts; each user must be root or have sudo
    #[arg(value_name = "[USER@]HOST[:PORT]", required = true)]
    hosts: Vec<SshAddress>,
    /// Use the context of this name, or create a cluster for it [default: the current context]
    #[arg(long, value_name = "NAME", conflicts_with_all = ["saved_context", "peer"])]
    cluster: Option<String>,
    #[command(flatten)]
    release: ReleaseArgs,
    /// Only warn of failed checks and closed ports, as for a host behind NAT
    #[arg(long)]
    ignore_checks: bool,
    #[command(flatten)]
    ssh: SshArgs,
    /// Flags for `starling join` on each host
    #[arg(last = true, value_name = "FLAG")]
    flags: Vec<String>,
}

/// Reports each host's failure as it happens.
struct Failures {
    out: Output,
    all: Vec<serde_json::Value>,
}

impl Failures {
    fn record<T>(&mut self, address: &SshAddress, result: Result<T, Complaint>) -> Option<T> {
        result
            .map_err(|error| {
                self.all.push(json!({"host": address.to_string(), "error": error}));
                let message = format!("{address}: {}", error.message);
                Failed::from(Complaint { message, ..error }).report(self.out.format.failures())
            })
            .ok()
    }

    /// Runs a step on all hosts, and returns those that passed.
    async fn step(
        &mut self,
        hosts: Vec<Host>,
        step: impl AsyncFn(&Host) -> Result<(), Complaint>,
    ) -> Vec<Host> {
        let results = stream::iter(hosts)
            .map(async |host| (step(&host).await, host))
            .buffered(PARALLEL_HOSTS);
        results
            .filter_map(|(result, host)| {
                std::future::ready(self.record(host.address(), result).map(|()| host))
            })
            .collect()
            .await
    }
}

impl AddArgs {
    fn check(&self) -> Result<(), Complaint> {
        let usage = |why: &str| {
            Complaint::new("usage", why)
                .hint("see `starling node add --help` and `starling join --help`")
        };
        let switches =
            ["no-service", "new"].map(|name| Arg::new(name).long(name).action(ArgAction::SetTrue));
        let join = HostArgs::augment_args(clap::Command::new("join"))
            .args(switches)
            .mut_args(|arg| arg.env(None));
        let flags = join
            .no_binary_name(true)
            .disable_help_flag(true)
            .try_get_matches_from(&self.flags)
            .map_err(|error| {
                usage("the flags for the hosts are invalid").because(
                    error
                        .to_string()
                        .lines()
                        .next()
                        .unwrap_or_default()
                        .trim_start_matches("error: "),
                )
            })?;
        if flags.contains_id("name") && self.hosts.len() > 1 {
            return Err(usage("--name applies to one host at a time"));
        }
        for (index, address) in self.hosts.iter().enumerate() {
            if address.socket.is_some() || self.hosts[..index].contains(address) {
                return Err(usage(&format!("{address} has a path, or is named twice")));
            }
        }
        Ok(())
    }
}

/// `door` leads to the current cluster, if there is one.
pub(crate) async fn run(
    mut args: AddArgs,
    mut door: Option<Door>,
    out: Output,
) -> Result<u8, Failed> {
    args.check()?;
    if let Some(name) = args.cluster.as_deref() {
        door = contexts::exists(name).then(|| Door::remote(Some(name), None));
    }
    let mut cluster = match door {
        Some(door) => Some(Cluster::connect(door).await?),
        None => None,
    };
    let mut release = Release::open(args.release, cluster.as_ref().map(Cluster::version), out)?;
    args.flags.extend(release.key.iter().map(|key| format!("--release-key={key}")));
    let (ssh_flags, mut failures, mut hosts) =
        (args.ssh.flags(), Failures { out, all: Vec::new() }, Vec::new());
    let founding = cluster
        .is_none()
        .then(|| Founding::load(args.cluster, &ssh_flags, &args.hosts))
        .transpose()?;
    // One at a time, because ssh and sudo may ask the user.
    for address in &args.hosts {
        let inspect = async {
            let mut host = Host::inspect(Ssh::new(address.clone(), &ssh_flags), out).await?;
            if let Some(same) = hosts.iter().find(|other| host.is_same(other)) {
                return Err(Complaint::new(
                    "usage",
                    format!("it is the same host as {}", same.address()),
                )
                .hint("name each host once"));
            }
            cluster.iter().try_for_each(|cluster| cluster.admits(&host))?;
            host.choose_package(&mut release).map(|()| host)
        };
        hosts.extend(failures.record(address, inspect.await));
    }
    founding.iter().try_for_each(|founding| founding.check(&hosts))?;
    let check = async |host: &Host, checks| match host.doctor(checks, &args.flags).await {
        Err(error) if args.ignore_checks && error.code == checks.code() => {
            error
                .why
                .iter()
                .for_each(|why| out.warn(&format!("{}: warning: {why}", host.address())));
            Ok(())
        }
        result => result,
    };
    let prepare = async |host: &Host| {
        host.install().await?;
        check(host, Checks::Host).await
    };
    let (mut hosts, mut joined) = (failures.step(hosts, prepare).await, Vec::new());
    if let Some(founding) = &founding
        && let Some(first) = founding.start_first(&mut hosts, &args.flags).await
        && failures.record(hosts[0].address(), first).is_some()
    {
        cluster = Some(founding.log_in(&hosts, out).await?);
    }
    if let Some(cluster) = &mut cluster {
        for mut host in hosts {
            let result = cluster.join(&mut host, &args.flags).await?;
            joined.extend(failures.record(host.address(), result).map(|()| host));
        }
        if founding.is_some() && cluster.has_this_host().await {
            // A context counts as remote, so it could not use this host's paths.
            contexts::choose(contexts::LOCAL)?;
            out.note("this host is a member, so commands use its agent instead");
        }
    }
    let added = failures.step(joined, async |host| check(host, Checks::Ports).await).await;
    let mut items = Vec::new();
    for (host, node) in
        added.iter().filter_map(|host| Some((host.address(), host.status.as_ref()?)))
    {
        match out.format {
            Format::Json => {
                items.push(json!({"host": host.to_string(), "name": node.name, "id": node.node}))
            }
            Format::Quiet => out.line(&node.name)?,
            Format::Human => out.line(&format!(
                "{host} is node {} of cluster {}",
                node.name,
                node.cluster.short()
            ))?,
        }
    }
    if out.format == Format::Json {
        out.json(json!({"cluster": cluster.as_ref().map(Cluster::id), "items": items, "failed": failures.all}).to_string().as_bytes())?;
    }
    Ok(if failures.all.is_empty() { 0 } else { FAILED })
}
