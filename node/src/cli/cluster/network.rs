//! `starling network`: networks, service names, and the state and settings of the cluster network.

use std::collections::BTreeSet;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use gossip_core::container::{Lan, PortSpan};
use gossip_core::overlay::Range;
use gossip_core::spec::reference;
use starling_api::job::container::pair;
use starling_api::network::{
    ConfigureOverlay, CreateNetwork, IssuedCertificates, MacvlanOptions, NetworkView, OverlayView,
    PortView, RetryCertificates, ServiceView,
};
use starling_api::text::segment;
use starling_api::types::Complaint;
use starling_core::view::Listing;

use super::addresses::{self, AddressCommand};
use crate::cli::errors::Failed;
use crate::cli::output::table::Table;
use crate::cli::output::{Format, Output};
use crate::client::{AckArgs, Answer, Client, Patience};

pub(crate) const ABOUT: &str = "Containers that share a network reach each other by job name, on \
    any node. Each namespace has a network called default.\n\n\
    Examples:\n  \
    starling network create --internal backend\n  \
    starling run -d --name db --network backend postgres\n  \
    starling network services";

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum NetworkCommand {
    /// Create a network
    Create {
        /// NAME or NAMESPACE/NAME
        name: String,
        /// Keep containers that have no other network from leaving the cluster
        #[arg(long)]
        internal: bool,
        /// Add a label
        #[arg(long, value_name = "NAME=VALUE", value_parser = pair)]
        label: Vec<(String, String)>,
        #[command(flatten)]
        lan: LanArgs,
        #[command(flatten)]
        ack: AckArgs,
    },
    /// List networks
    #[command(visible_alias = "list")]
    Ls,
    /// Show a network as JSON
    Inspect {
        /// NAME or NAMESPACE/NAME
        name: String,
    },
    /// Remove networks that no job uses
    Rm {
        /// NAME or NAMESPACE/NAME
        #[arg(required = true)]
        names: Vec<String>,
        #[command(flatten)]
        ack: AckArgs,
    },
    /// List service names, addresses, ingress ports and routes
    Services,
    /// Manage floating addresses, which move to another node when their holder fails
    #[command(subcommand, after_help = addresses::ABOUT)]
    Address(AddressCommand),
    /// Show this node's tunnel and its paths to the other nodes
    Status,
    /// Change the network settings of the whole cluster
    Configure(ConfigureArgs),
    /// Order the missing certificates of routes now, within the limits of the CA
    Retry {
        /// A route's host name [default: all]
        host: Option<String>,
    },
}

#[derive(Args, Clone, Debug)]
pub(crate) struct LanArgs {
    /// Give each container an address of its own on the nodes' LAN
    #[arg(long, value_parser = ["macvlan"], requires = "subnet")]
    driver: Option<String>,
    /// The LAN's subnet, such as 192.168.1.0/24
    #[arg(long, value_name = "RANGE", requires = "driver")]
    subnet: Option<String>,
    /// The LAN's router [default: the first address of the subnet]
    #[arg(long, value_name = "ADDRESS", requires = "driver")]
    gateway: Option<String>,
    /// Where containers get their addresses; keep it outside the DHCP range [default: the subnet]
    #[arg(long, value_name = "RANGE", requires = "driver")]
    ip_range: Option<String>,
    /// The interface of nodes that have no address in the subnet
    #[arg(long, value_name = "INTERFACE", requires = "driver")]
    parent: Option<String>,
}

impl LanArgs {
    fn lan(self) -> Result<Option<Lan>, Complaint> {
        let options = MacvlanOptions {
            subnets: Vec::from_iter(self.subnet),
            gateway: self.gateway,
            range: self.ip_range,
            reserved: Vec::new(),
            options: self.parent.map(|name| ("parent".to_owned(), name)).into_iter().collect(),
        };
        let invalid = |why| Complaint::new("bad_subnet", "invalid macvlan network").because(why);
        self.driver.map(|_| options.lan().map_err(invalid)).transpose()
    }
}

#[derive(Args, Clone, Debug)]
#[command(arg_required_else_help = true)]
pub(crate) struct ConfigureArgs {
    /// The address range; changing it gives every container a new address [default: 10.64.0.0/12]
    #[arg(long, value_name = "RANGE")]
    subnet: Option<Range>,
    /// The port on which every node serves routes over HTTP [default: 80]
    #[arg(long, value_name = "PORT")]
    http_port: Option<u16>,
    /// The port on which every node serves routes over HTTPS [default: 443]
    #[arg(long, value_name = "PORT")]
    https_port: Option<u16>,
    /// The ACME directory for tls=acme [default: that of Let's Encrypt]
    #[arg(long, value_name = "URL")]
    acme_directory: Option<String>,
    /// The contact of a new ACME account
    #[arg(long, value_name = "ADDRESS")]
    acme_email: Option<String>,
    /// Trust the certificates in this PEM file for the ACME directory
    #[arg(long, value_name = "FILE")]
    acme_ca: Option<PathBuf>,
    /// Reduce idle traffic; a dead node's tasks are then replaced within 35 s instead of 5 [default: false]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    metered: Option<bool>,
    #[command(flatten)]
    ack: AckArgs,
}

pub(crate) async fn run(
    command: NetworkCommand,
    client: &mut Client,
    out: Output,
) -> Result<u8, Failed> {
    let path = |name: &str| format!("/v1/networks/{}", segment(name));
    let done = |answer: Answer, text: &str| match out.format {
        Format::Json => out.json(answer.bytes()),
        Format::Human | Format::Quiet => out.line(text),
    };
    match command {
        NetworkCommand::Create { name, internal, label, lan, ack } => {
            client.wait_for_disks(ack);
            let request = CreateNetwork {
                name,
                internal,
                subnets: Vec::new(),
                lan: lan.lan()?,
                labels: label.into_iter().collect(),
            };
            done(client.post("/v1/networks", &request, Patience::Ordinary).await?, &request.name)?;
        }
        NetworkCommand::Ls => {
            let name = |it: &NetworkView| reference(&it.namespace, &it.name);
            out.listing(&client.get("/v1/networks").await?, name, networks)?;
        }
        NetworkCommand::Inspect { name } => out.json(client.get(&path(&name)).await?.bytes())?,
        NetworkCommand::Rm { names, ack } => {
            client.wait_for_disks(ack);
            for name in names {
                done(client.delete(&path(&name)).await?, &name)?;
            }
        }
        NetworkCommand::Services => {
            let name = |it: &ServiceView| reference(&it.namespace, &it.name);
            out.listing(&client.get("/v1/services").await?, name, services)?;
        }
        NetworkCommand::Address(command) => addresses::run(command, client, out).await?,
        NetworkCommand::Status => match client.get("/v1/overlay").await? {
            answer if out.format == Format::Json => out.json(answer.bytes())?,
            answer => status(answer.parse()?, out)?,
        },
        NetworkCommand::Retry { host } => {
            let request = RetryCertificates { host };
            let answer =
                client.post("/v1/certificates/retry", &request, Patience::Unlimited).await?;
            let IssuedCertificates { hosts } = answer.parse()?;
            let text = match hosts.is_empty() {
                true => "no certificate is missing".to_owned(),
                false => format!("issued the certificates of {}", hosts.join(", ")),
            };
            done(answer, &text)?;
        }
        NetworkCommand::Configure(args) => {
            let ConfigureArgs {
                subnet,
                http_port,
                https_port,
                acme_directory,
                acme_email,
                acme_ca,
                metered,
                ack,
            } = args;
            let acme_ca =
                acme_ca.as_deref().map(super::settings::nodes::read_authority).transpose()?;
            let subnet = subnet.map(String::from);
            let request = ConfigureOverlay {
                subnet,
                http_port,
                https_port,
                acme_directory,
                acme_email,
                acme_ca,
                metered,
            };
            client.wait_for_disks(ack);
            done(
                client.post("/v1/overlay", &request, Patience::Ordinary).await?,
                "network settings changed",
            )?;
        }
    }
    Ok(0)
}

/// For `up --subnet`. It writes nothing if the cluster has that range already.
pub(crate) async fn set_subnet(client: &mut Client, range: Range) -> Result<(), Failed> {
    let present: OverlayView = client.get("/v1/overlay").await?.parse()?;
    if present.subnet != range.to_string() {
        let request =
            ConfigureOverlay { subnet: Some(range.into()), ..ConfigureOverlay::default() };
        client.post("/v1/overlay", &request, Patience::Ordinary).await?;
    }
    Ok(())
}

fn networks(all: &Listing<NetworkView>) -> Table {
    let mut table = Table::new(["NAME", "INTERNAL", "LAN", "JOBS"]);
    for it in &all.items {
        let internal = if it.internal { "yes" } else { "no" };
        let lan = it.lan.as_ref().map(|lan| lan.subnet.to_string()).unwrap_or_default();
        table.row([
            reference(&it.namespace, &it.name),
            internal.to_owned(),
            lan,
            it.jobs.join(", "),
        ]);
    }
    table.without_empty("LAN")
}

fn services(all: &Listing<ServiceView>) -> Table {
    let mut table = Table::new([
        "NAME",
        "ADDRESS",
        "LAN",
        "READY",
        "NETWORKS",
        "ALIASES",
        "INGRESS",
        "OPEN HERE",
    ]);
    for it in &all.items {
        let ports = it.ports.iter().map(|port| {
            let span = |first| PortSpan::new(first, port.count.unwrap_or(1), false);
            format!("{}->{}/{}", span(port.published), span(port.target), port.protocol)
        });
        let routes = it.routes.iter().map(|it| {
            format!(
                "{}://{}{}->{}",
                if it.tls.is_some() { "https" } else { "http" },
                it.host,
                it.path,
                it.port
            )
        });
        table.row([
            reference(&it.namespace, &it.name),
            it.address.to_string(),
            Vec::from_iter(it.lan_addresses.iter().map(ToString::to_string)).join(", "),
            format!("{}/{}", it.endpoints.iter().filter(|it| it.ready).count(), it.endpoints.len()),
            it.networks.join(", "),
            it.aliases.join(", "),
            ports.chain(routes).collect::<Vec<_>>().join(", "),
            open_here(&it.ports),
        ]);
    }
    table.without_empty("LAN").without_empty("ALIASES").without_empty("OPEN HERE")
}

/// The addresses of this node at which a service's ingress ports are open.
fn open_here(ports: &[PortView]) -> String {
    let addresses: BTreeSet<_> = ports.iter().flat_map(|port| &port.open_on).collect();
    let closed = ports.iter().filter(|port| port.open_on.is_empty());
    let closed = closed.map(|port| format!("{}/{} closed", port.published, port.protocol));
    Vec::from_iter(addresses.iter().map(ToString::to_string).chain(closed)).join(", ")
}

fn status(view: OverlayView, out: Output) -> Result<(), Failed> {
    let tunnel = match (&view.unavailable, &view.tunnel, view.port) {
        (Some(why), ..) => format!(
            "none: {why}. Tasks here get no cluster address, service names or ingress; \
             `starling port-forward` works"
        ),
        (None, Some(kind), Some(port)) => format!("WireGuard ({kind}) on UDP port {port}"),
        (None, _, Some(_)) => "none".to_owned(),
        (None, _, None) => "starts with the cluster's first container".to_owned(),
    };
    out.line(&format!("subnet   {}", view.subnet))?;
    out.line(&format!("block    {}", view.block.as_deref().unwrap_or("-")))?;
    out.line(&format!("tunnel   {tunnel}"))?;
    out.line(&format!(
        "routes   HTTP on port {}, HTTPS on port {}",
        view.http_port, view.https_port
    ))?;
    out.line(match view.entry_node {
        true => "ingress  entry node: all ports are open on all addresses",
        false => "ingress  ports of other nodes' services: shared subnets and floating addresses",
    })?;
    if view.metered {
        out.line("links    metered")?;
    }
    view.warnings.iter().for_each(|it| out.warn(&format!("warning: {it}")));
    let mut table = Table::new(["NODE", "BLOCK", "PATH", "MTU"]);
    for it in view.peers {
        let path = it.relay.map_or(it.path, |relay| format!("through {relay}"));
        table.row([it.node, it.block, path, it.mtu.map(|it| it.to_string()).unwrap_or_default()]);
    }
    if table.is_empty() { Ok(()) } else { out.line("").and_then(|()| out.table(&table)) }
}
