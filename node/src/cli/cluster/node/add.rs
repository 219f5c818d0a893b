//! `node add`: installs Starling on hosts through SSH, and joins them.
//!
//!     inspect ─▶ check ─▶ show the plan ─▶ prepare ─▶ create or join the cluster ─▶ test the ports
//!
//! No host is changed before all are checked. Each step does only what a host lacks, so a repeated command resumes. A host that fails does
//! not stop the others.

mod cluster;
mod host;
mod packages;
mod plan;
mod release;
mod shell;

use clap::{Arg, ArgAction, Args, FromArgMatches as _};
use futures::{StreamExt, stream};
use serde_json::json;
use starling_api::remote::SshAddress;
use starling_api::types::Complaint;

use self::cluster::{Cluster, Founding};
use self::host::Host;
use self::plan::Policy;
use self::release::{Release, ReleaseArgs};
use crate::cli::errors::{FAILED, Failed};
use crate::cli::host::settings::Settings;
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
    /// Install no other packages, and open no ports in ufw or firewalld
    #[arg(long)]
    no_prepare: bool,
    /// Only check the hosts, and show what would be done
    #[arg(long)]
    dry_run: bool,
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

    /// Runs a step on all hosts, and returns those that passed. The others lose their upload.
    async fn step(
        &mut self,
        hosts: Vec<Host>,
        step: impl AsyncFn(&mut Host) -> Result<(), Complaint>,
    ) -> Vec<Host> {
        let run = async |mut host: Host| {
            let result = step(&mut host).await;
            if result.as_ref().is_err_and(|error| error.code != "unreachable") {
                host.discard_upload().await;
            }
            (result, host)
        };
        let results = stream::iter(hosts).map(run).buffered(PARALLEL_HOSTS);
        results
            .filter_map(|(result, host)| {
                std::future::ready(self.record(host.address(), result).map(|()| host))
            })
            .collect()
            .await
    }

    /// Prints the result with `--json`, and returns the exit code.
    fn finish(self, cluster: Option<&Cluster>, items: &[serde_json::Value]) -> Result<u8, Failed> {
        if self.out.format == Format::Json {
            let all =
                json!({"cluster": cluster.map(Cluster::id), "items": items, "failed": self.all});
            self.out.json(all.to_string().as_bytes())?;
        }
        Ok(if self.all.is_empty() { 0 } else { FAILED })
    }
}

impl AddArgs {
    /// Returns the settings that its flags give each host.
    fn check(&self) -> Result<Settings, Complaint> {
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
        let settings = HostArgs::from_arg_matches(&flags)
            .map_err(|error| usage(&error.to_string()))?
            .settings();
        let has_address = settings.advertise.as_ref().is_some_and(|all| !all.is_empty());
        if (settings.name.is_some() || has_address) && self.hosts.len() > 1 {
            return Err(usage("--name and --advertise apply to one host at a time"));
        }
        for (index, address) in self.hosts.iter().enumerate() {
            if address.socket.is_some() || self.hosts[..index].contains(address) {
                return Err(usage(&format!("{address} has a path, or is named twice")));
            }
        }
        Ok(settings)
    }
}

/// `door` leads to the current cluster, if there is one.
pub(crate) async fn run(
    mut args: AddArgs,
    mut door: Option<Door>,
    out: Output,
) -> Result<u8, Failed> {
    let settings = args.check()?;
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
    let policy = Policy {
        settings,
        listeners: match &mut cluster {
            Some(cluster) => cluster.listeners().await?,
            None => Default::default(),
        },
        is_founding: founding.is_some(),
        ignores_checks: args.ignore_checks,
        prepares: !args.no_prepare,
    };
    let hosts = failures.step(hosts, async |host| policy.check(host).await).await;
    if args.dry_run {
        let mut items = Vec::new();
        for host in &hosts {
            host.discard_upload().await;
            let (address, mut steps) = (host.address().to_string(), plan::steps(host));
            steps
                .extend(host.status.is_none().then(|| "start its agent in the cluster".to_owned()));
            for step in steps.iter().filter(|_| out.format == Format::Human) {
                out.line(&format!("{address}: would {step}"))?;
            }
            items.push(json!({"host": address, "steps": steps}));
        }
        return failures.finish(cluster.as_ref(), &items);
    }
    for host in &hosts {
        plan::steps(host).iter().for_each(|step| host.note(&format!("will {step}")));
    }
    let mut hosts = failures.step(hosts, async |host| policy.prepare(host).await).await;
    let mut joined = Vec::new();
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
        for host in &joined {
            let _works_without_it =
                contexts::remember(cluster.id(), host.address(), host.dns_name());
        }
        if founding.is_some() && cluster.has_this_host().await {
            // A context counts as remote, so it could not use this host's paths.
            contexts::choose(contexts::LOCAL)?;
            out.note("this host is a member, so commands use its agent instead");
        }
    }
    let added = failures.step(joined, async |host| policy.test_ports(host).await).await;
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
    failures.finish(cluster.as_ref(), &items)
}
