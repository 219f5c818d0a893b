//! What the agent and the network daemon say to each other, one JSON document per line.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::filter::Filter;
use crate::container::{Protocol, Publish};
use crate::net::Subnet;

/// Raise it when the documents change. An agent replaces a daemon of another version.
const PROTOCOL: u32 = 11;

/// Raise it when a daemon cannot use the interfaces and routes of an earlier one.
const LAYOUT: u32 = 1;

/// What a daemon is started with. A change needs a new daemon.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Config {
    /// All addresses of the cluster network.
    pub range: Subnet,
    /// This node's part of them.
    pub block: Subnet,
    pub secret_key: [u8; 32],
    /// Where WireGuard listens. If the port is taken, the kernel chooses another.
    pub listen: SocketAddr,
    /// Whether to leave the kernel's WireGuard unused.
    pub userspace: bool,
    /// The agent's build. An agent of another build replaces the daemon.
    #[serde(default)]
    pub commit: String,
}

impl Config {
    /// The router's address: the source of traffic from the host, and its name server.
    pub fn node_address(&self) -> Ipv4Addr {
        self.block.nth(1)
    }

    pub(crate) fn task_address(&self, number: u16) -> Ipv4Addr {
        self.block.nth(number.into())
    }

    /// Identifies this configuration and this program's version.
    pub(super) fn digest(&self) -> [u8; 32] {
        hash((PROTOCOL, env!("CARGO_PKG_VERSION"), self))
    }

    /// Identifies what the router namespace depends on.
    pub(super) fn layout(&self) -> [u8; 32] {
        hash((LAYOUT, self.range, self.block, self.secret_key, self.listen, self.userspace))
    }

    /// Whether the namespace of that daemon can be kept.
    pub(super) fn can_take_over(&self, other: &Status) -> bool {
        other.layout == self.layout()
    }
}

fn hash(value: impl Serialize) -> [u8; 32] {
    Sha256::digest(serde_json::to_vec(&value).unwrap_or_default()).into()
}

/// What a new daemon reads from standard input.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Start {
    pub(super) config: Config,
    pub(super) plan: Update,
    /// The host's address on the bridge.
    pub(super) host: Ipv4Addr,
    /// The daemon to take over from.
    pub(super) predecessor: Option<Status>,
}

impl fmt::Debug for Config {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Config").field("block", &self.block).finish_non_exhaustive()
    }
}

/// The address in a block that is always reached directly, never through a relay.
pub(super) fn link_address(block: Subnet) -> Ipv4Addr {
    block.nth(2)
}

/// The cluster as the daemon needs to know it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    pub peers: Vec<Peer>,
    /// Successive plans share the services that are unchanged. Only the others are sent.
    #[serde(skip)]
    pub services: Vec<Arc<Service>>,
    pub ingress: Ingress,
    /// Whether this node has tasks. Without any, the daemon exits a minute after its agent.
    pub has_tasks: bool,
    /// The parts of the range that belong to members' own networks.
    pub excluded: Vec<Subnet>,
    /// The ports that this node's tasks publish themselves. Ingress leaves them alone.
    #[serde(skip)]
    pub plain_ports: Vec<Publish>,
    /// The ingress ports that are not open on all addresses, each with the addresses of the nodes that
    /// run its service. The bridge enforces this.
    #[serde(skip)]
    pub limited_ports: BTreeMap<(Protocol, u16), BTreeSet<Ipv4Addr>>,
    pub floating: Vec<Floating>,
    pub is_metered: bool,
    pub filter: Filter,
    /// Groups of services, by their addresses, whose replicas only the same group can reach.
    pub sealed: Vec<BTreeSet<Ipv4Addr>>,
    /// The port of the host's 127.0.0.1 at which the agent serves the Kubernetes API.
    pub api_port: Option<u16>,
}

/// An address that one node of its LAN holds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Floating {
    pub address: Ipv4Addr,
    /// Otherwise this node holds it only while no other does.
    pub is_preferred: bool,
    /// The MAC addresses of the worse holders, such as draining nodes, from which it is taken at once.
    pub leaving: Vec<[u8; 6]>,
    /// Those of the better holders, to which it is yielded at once.
    pub successors: Vec<[u8; 6]>,
}

/// A floating address on one of this host's LANs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FloatingStatus {
    pub address: Ipv4Addr,
    /// This host's MAC address on that LAN.
    pub mac: [u8; 6],
    /// That of the machine which has the address.
    pub holder: Option<[u8; 6]>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peer {
    pub key: [u8; 32],
    pub block: Subnet,
    /// Where it may listen, the most likely first.
    pub endpoints: Vec<SocketAddr>,
}

impl Peer {
    /// The networks in which it probably is.
    pub(crate) fn networks(&self) -> impl Iterator<Item = Subnet> {
        self.endpoints.iter().filter_map(|endpoint| match endpoint.ip() {
            IpAddr::V4(address) => Some(Subnet::around(address, 24)),
            IpAddr::V6(_) => None,
        })
    }
}

impl Service {
    /// Whether it has one replica. That is listed twice while it is being replaced.
    pub(super) fn is_sole(&self) -> bool {
        self.selection.is_none()
            && self.replicas.iter().all(|other| other.index == self.replicas[0].index)
    }
}

/// A name with a virtual address and replicas.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Service {
    pub name: String,
    pub namespace: String,
    pub address: Ipv4Addr,
    /// It is known to containers that have one of these networks.
    pub networks: BTreeSet<String>,
    pub aliases: BTreeSet<String>,
    /// The networks on which an alias holds, if not on all. The aliases are in lower case.
    pub alias_networks: BTreeMap<String, BTreeSet<String>>,
    /// The ports that SRV records name.
    pub ports: BTreeSet<(Protocol, u16)>,
    /// Host ports that lead to it.
    pub ingress: Vec<Publish>,
    pub replicas: Vec<Replica>,
    /// Set if its replicas are those of other services. Its name then hides theirs.
    #[serde(default)]
    pub selection: Option<Selection>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Selection {
    /// Whether its name resolves to the replicas rather than to its address.
    pub is_headless: bool,
    pub ports: Vec<ServicePort>,
    /// The name that it is an alias of.
    #[serde(default)]
    pub external_name: Option<String>,
}

/// A port of a service's address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServicePort {
    pub name: Option<String>,
    pub protocol: Protocol,
    pub port: u16,
    /// The port of the replicas that it leads to.
    pub target: u16,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replica {
    pub index: u32,
    pub address: Ipv4Addr,
    pub hostname: Option<String>,
    pub networks: BTreeSet<String>,
    pub readiness: Readiness,
    /// Where its queries for other names go, instead of the host's resolver.
    pub resolvers: Vec<IpAddr>,
    /// Whether it has only internal networks. Its queries then go only to the cluster's containers.
    pub is_internal: bool,
    /// Names that only it resolves, each with the name that it stands for. All are in lower case.
    pub links: BTreeMap<String, String>,
    /// The subnets of its networks. Empty for the replicas of other nodes.
    pub fixed: Vec<FixedRange>,
    /// Whether this node's ingress ports lead straight to it, so that it sees its clients' addresses.
    pub is_direct: bool,
}

impl Replica {
    /// Only such a container can reach what another namespace has opened.
    pub(super) fn is_on_default_network(&self) -> bool {
        self.networks.iter().any(|network| network.ends_with("/default"))
    }
}

/// A subnet in which the containers of one node and network reach each other at fixed addresses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FixedRange {
    pub network: String,
    pub subnet: Subnet,
    /// The replica's own address in it.
    pub address: Option<Ipv4Addr>,
}

/// Whether a replica should get new connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Readiness {
    No,
    /// Only if no other replica is ready.
    Reserve,
    /// It runs, but has no check that shows when it listens.
    Unchecked,
    Yes,
}

/// The HTTP proxy's part of a plan.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ingress {
    pub http_port: u16,
    pub https_port: u16,
    pub routes: Vec<HttpRoute>,
    /// The thumbprint of the ACME account, with which any node can answer a challenge.
    pub acme_thumbprint: Option<String>,
    /// The addresses of the services whose clients wait, on routes and on ingress ports.
    pub held: BTreeSet<Ipv4Addr>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HttpRoute {
    pub host: String,
    pub path: String,
    /// Otherwise the path is a prefix.
    pub is_exact: bool,
    /// The virtual address of its service.
    pub service: Ipv4Addr,
    pub port: u16,
    pub requires_tls: bool,
    /// Every request gets 403.
    pub is_forbidden: bool,
    /// The chain and the private key, as PEM.
    pub certificate: Option<String>,
}

impl fmt::Debug for HttpRoute {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{} -> {}:{}", self.host, self.path, self.service, self.port)
    }
}

impl Ingress {
    /// The ports that the proxy listens on, and whether each speaks TLS.
    pub(super) fn listeners(&self) -> Vec<(u16, bool)> {
        let http = (!self.routes.is_empty()).then_some((self.http_port, false));
        let https = self.routes.iter().any(|it| it.requires_tls).then_some((self.https_port, true));
        http.into_iter().chain(https).collect()
    }
}

/// A plan without the first and the last services that it has in common with the one before.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Update {
    first: usize,
    last: usize,
    services: Vec<Service>,
    plan: Plan,
}

impl Update {
    pub(super) fn between(old: Option<&Plan>, new: &Plan) -> Self {
        let (old, plan) = (old.map_or(&[][..], |old| &old.services), new.clone());
        let first = old.iter().zip(&new.services).take_while(|(old, new)| old == new).count();
        let ends = old[first..].iter().rev().zip(new.services[first..].iter().rev());
        let last = ends.take_while(|(old, new)| old == new).count();
        let services = new.services[first..new.services.len() - last]
            .iter()
            .map(|service| Service::clone(service))
            .collect();
        Self { first, last, services, plan }
    }

    pub(super) fn apply_to(self, old: &Plan) -> Plan {
        let (Self { first, last, services, mut plan }, old) = (self, &old.services);
        plan.services =
            old.iter().take(first).cloned().chain(services.into_iter().map(Arc::new)).collect();
        plan.services.extend(old.iter().skip(old.len().saturating_sub(last)).cloned());
        plan
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Request {
    Status,
    /// With the host's address on the bridge.
    Apply(Box<Update>, Ipv4Addr),
    /// The blocks of the members that the agent hears. It holds while requests keep coming.
    Vouch(BTreeSet<Subnet>),
    /// From a successor, which gets the sockets in reply. All later builds must understand it.
    HandOver,
}

/// The reply to every request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Status {
    pub(super) digest: [u8; 32],
    pub(super) layout: [u8; 32],
    /// `kernel` or `userspace`; `None` if there is no tunnel.
    pub tunnel: Option<String>,
    pub port: u16,
    pub links: Vec<Link>,
    /// The replicas that get new connections from this node.
    pub pool: BTreeSet<Ipv4Addr>,
    /// The ingress ports that something else on this host has, each with a warning. The agent
    /// fills this in.
    #[serde(skip)]
    pub closed: std::collections::BTreeMap<(Protocol, u16), String>,
    /// The addresses at which each ingress port is open, with 0.0.0.0 for all. The agent fills this in.
    #[serde(skip)]
    pub open: BTreeMap<(Protocol, u16), Vec<Ipv4Addr>>,
    /// The host's routes that overlap the range. The agent fills this in.
    #[serde(skip)]
    pub host_networks: BTreeSet<Subnet>,
    pub floating: Vec<FloatingStatus>,
    pub warnings: Vec<String>,
}

/// The path to another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Link {
    pub block: Subnet,
    /// The block of the next hop: its own, or a relay's. `None` if it is unreachable.
    pub via: Option<Subnet>,
    pub mtu: u16,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::overlay::pools::tests::service;

    #[test]
    fn an_update_turns_any_plan_into_any_other() {
        let plan = |bits: u8| Plan {
            services: (0..5)
                .filter(|at| bits >> at & 1 == 1)
                .map(|at| service(at, "web", "a/b", &[]).into())
                .collect(),
            ..Plan::default()
        };
        for (old, new) in (0..32).flat_map(|old| (0..32).map(move |new| (old, new))) {
            let update = Update::between(Some(&plan(old)), &plan(new));
            assert!((old ^ new).count_ones() > 1 || update.services.len() <= 1);
            assert_eq!(update.apply_to(&plan(old)), plan(new));
            assert_eq!(Update::between(None, &plan(new)).apply_to(&plan(old)), plan(new));
        }
    }
}
