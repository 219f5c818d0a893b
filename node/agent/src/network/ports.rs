//! One table of the host ports that plain `-p` ports, ingress ports, routes and agents use.
//!
//! Ingress ports and the proxy are open on every node, so they conflict with any other use. Two plain
//! ports do not conflict here, because their replicas can run on different nodes.
//!
//! Invariant: where a conflict exists all the same, as after a partition, a plain port stays with its
//! task. The order of starts decides nothing.

use std::collections::BTreeSet;

use gossip_core::container::{IngressPort, Networking, PortSpec, Route};
use gossip_core::fact::NodeCard;
use gossip_core::overlay::OverlaySettings;
use gossip_core::spec::{JobSpec, TaskSpec, reference};
use runtime::Protocol;
use starling_api::types::Complaint;
use starling_core::Core;

use super::NetworkManager;
use super::directory::{Directory, Entry, container};
use crate::error::ServiceError;
use crate::store::Reader;
use crate::store::admission::Port;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Use {
    Plain,
    Ingress,
    Proxy,
    Agent,
}

impl Use {
    fn conflicts_with(self, other: Self) -> bool {
        match self {
            Self::Ingress => true,
            Self::Proxy => other != Self::Proxy,
            Self::Plain | Self::Agent => matches!(other, Self::Ingress | Self::Proxy),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Owner<'a> {
    /// A namespace, a name, and whether that is a Kubernetes Service's.
    Job(&'a str, &'a str, bool),
    Node(&'a str),
}

impl<'a> Owner<'a> {
    fn of(entry: &'a Entry) -> Self {
        Self::Job(&entry.namespace, &entry.name, entry.selection.is_some())
    }
}

struct PortTable<'a>(Vec<(Port, Use, Owner<'a>)>);

impl<'a> PortTable<'a> {
    fn of(core: &'a Core, directory: &'a Directory) -> Self {
        let (state, mut rows) = (core.state(), Vec::new());
        for entry in &directory.services {
            let routes = entry.routes.iter().map(|(route, _)| route);
            let uses = ports_on_all_nodes(&directory.settings, &entry.ingress, routes);
            rows.extend(uses.map(|(port, kind)| (port, kind, Owner::of(entry))));
        }
        for (job, _) in state.unfinished_jobs() {
            let Some((_, spec)) = state.spec_of(job) else { continue };
            let owner = Owner::Job(&spec.namespace, &spec.name, false);
            let ports = plain_ports(spec).filter(|_| !core.is_over(job));
            rows.extend(ports.map(|port| (port, Use::Plain, owner)));
        }
        for (_, card) in state.nodes() {
            rows.extend(agent_ports(card).map(|port| (port, Use::Agent, Owner::Node(&card.name))));
        }
        Self(rows)
    }

    /// A use that exists already stays allowed, so that jobs with a conflict can still be updated.
    fn rival(&self, port: Port, wanted: Use, by: Option<Owner<'_>>) -> Option<(Use, Owner<'a>)> {
        let rows = || self.0.iter().filter(|row| row.0 == port).map(|row| (row.1, row.2));
        if rows().any(|(used, owner)| used == wanted && (Some(owner) == by || used == Use::Proxy)) {
            return None;
        }
        rows().find(|(used, owner)| Some(*owner) != by && wanted.conflicts_with(*used))
    }
}

fn ports_on_all_nodes<'a>(
    settings: &OverlaySettings,
    ingress: &[IngressPort],
    routes: impl Iterator<Item = &'a Route>,
) -> impl Iterator<Item = (Port, Use)> {
    let ingress = ingress.iter().map(|port| (port.into(), Use::Ingress));
    ingress.chain(proxy_ports(settings, routes).map(|port| (port, Use::Proxy)))
}

/// Any route needs the HTTP port, and one with TLS also the HTTPS port.
fn proxy_ports<'a>(
    settings: &OverlaySettings,
    routes: impl Iterator<Item = &'a Route>,
) -> impl Iterator<Item = Port> {
    let tls = routes.map(|route| route.tls.is_some()).max();
    let https = tls.filter(|tls| *tls).map(|_| settings.https_port);
    tls.map(|_| settings.http_port)
        .into_iter()
        .chain(https)
        .map(|number| Port { number, udp: false })
}

/// Ingress does not need an address of IPv6.
fn overlaps_ingress(port: &PortSpec) -> bool {
    port.host != 0 && port.host_ip.is_none_or(|ip| ip.is_ipv4() || ip.is_unspecified())
}

fn plain_ports(spec: &JobSpec) -> impl Iterator<Item = Port> {
    let ports = spec.groups.iter().flat_map(|group| &group.tasks).flat_map(TaskSpec::ports);
    ports
        .filter(|port| overlaps_ingress(port))
        .map(|port| Port { number: port.host, udp: port.udp })
}

fn agent_ports(card: &NodeCard) -> impl Iterator<Item = Port> {
    let members = card.addresses.iter().filter(|address| !address.contains("/p2p-circuit"));
    let members = members.filter_map(|address| match address.split('/').collect::<Vec<_>>()[..] {
        [_, _, _, protocol, port, ..] => {
            Some(Port { number: port.parse().ok()?, udp: protocol == "udp" })
        }
        _ => None,
    });
    let tcp = card.listeners.values().map(|address| address.port()).chain(card.mirror_port);
    let tunnel = card.overlay.as_ref().map(|overlay| Port { number: overlay.port, udp: true });
    members.chain(tcp.map(|number| Port { number, udp: false })).chain(tunnel)
}

/// The plain ports of this node's tasks. A port that the node chose counts once its task has run.
pub(super) fn local_plain_ports(core: &Core) -> BTreeSet<(Protocol, u16)> {
    let mut all = BTreeSet::new();
    for allocation in core.allocations().values() {
        let (claim, state) = (&allocation.claim, core.state());
        let group =
            state.spec(&claim.generation.spec).and_then(|spec| spec.group(&claim.slot.group));
        for task in group.iter().flat_map(|group| &group.tasks) {
            let ports = if allocation.has_run {
                task.ports_with(&claim.items)
            } else {
                task.ports().to_vec()
            };
            let ports = ports.into_iter().filter(overlaps_ingress);
            all.extend(ports.map(|port| (super::plan::protocol(port.udp), port.host)));
        }
    }
    all
}

/// `visible` is the only namespace whose jobs may be named, if there is such a limit.
fn describe(owner: Owner<'_>, visible: Option<&str>) -> String {
    match owner {
        Owner::Node(name) => format!("the agent of {name}"),
        Owner::Job(namespace, ..) if visible.is_some_and(|own| own != namespace) => {
            "another namespace".to_owned()
        }
        Owner::Job(namespace, name, _) => reference(namespace, name),
    }
}

fn taken(what: &str, by: &str, hint: &str) -> ServiceError {
    let complaint = Complaint::new("port_taken", format!("{what} is in use"));
    ServiceError::conflict(complaint.because(format!("{by} has it")).hint(hint))
}

const LISTED: &str = "`starling network services` lists ingress ports and routes";

fn port_taken(port: Port, wanted: Use, used: Use, by: &str) -> ServiceError {
    let what = if wanted == Use::Ingress {
        format!("ingress port {}", port.number)
    } else {
        format!("port {}", port.number)
    };
    let hint = match (wanted, used) {
        (Use::Proxy, _) | (_, Use::Proxy) => {
            "routes need it on every node; choose another port, or move the routes with `starling \
             network configure --http-port PORT --https-port PORT`"
        }
        (_, Use::Ingress) => LISTED,
        _ => "an ingress port is open on every node; choose another port",
    };
    taken(&what, by, hint)
}

/// Refuses a job whose fixed addresses, ports or routes are in use.
pub(crate) async fn check_conflicts(
    manager: &NetworkManager,
    spec: &JobSpec,
) -> Result<(), ServiceError> {
    let Some(container) = container(spec) else { return Ok(()) };
    if !container.networking.addresses.is_empty() {
        let (spec, own) = (spec.clone(), container.networking.clone());
        manager
            .agent
            .store
            .look(move |core, _| super::subnets::check_addresses(core, &spec, &own))
            .await??;
    }
    let (name, plain) = ((&*spec.namespace, &*spec.name, false), plain_ports(spec).collect());
    check(manager, name, (container.networking.clone(), plain), spec.confined).await
}

/// The same for a name in a namespace. `selects` is set for that of a Kubernetes Service.
pub(crate) async fn check_entrances(
    manager: &NetworkManager,
    name: (&str, &str, bool),
    wanted: &Networking,
    hides_others: bool,
) -> Result<(), ServiceError> {
    check(manager, name, (wanted.clone(), Vec::new()), hides_others).await
}

async fn check(
    manager: &NetworkManager,
    (namespace, name, selects): (&str, &str, bool),
    (wanted, plain): (Networking, Vec<Port>),
    hides_others: bool,
) -> Result<(), ServiceError> {
    if wanted.ingress.is_empty() && wanted.routes.is_empty() && plain.is_empty() {
        return Ok(());
    }
    let (namespace, name) = (namespace.to_owned(), name.to_owned());
    let check = move |reader: Reader<'_>| {
        let (mut directory, me) = (Directory::of(reader), Owner::Job(&namespace, &name, selects));
        // A port may move to another service of a held project.
        directory.services.retain(|entry| !entry.is_parked || entry.namespace != namespace);
        let (table, visible) =
            (PortTable::of(reader.core, &directory), hides_others.then_some(&*namespace));
        let mut uses: Vec<_> = plain.iter().map(|port| (*port, Use::Plain)).collect();
        uses.extend(ports_on_all_nodes(&directory.settings, &wanted.ingress, wanted.routes.iter()));
        for &(port, kind) in &uses {
            let own = (kind != Use::Proxy && uses.contains(&(port, Use::Proxy)))
                .then_some((Use::Proxy, me));
            if let Some((used, owner)) = table.rival(port, kind, Some(me)).or(own) {
                return Err(port_taken(port, kind, used, &describe(owner, visible)));
            }
        }
        for other in &directory.services {
            let owner = Owner::of(other);
            for (old, _) in other.routes.iter().filter(|_| owner != me) {
                let is_foreign = other.namespace != namespace && old.host != "*";
                if wanted.routes.iter().any(|new| {
                    new.host == old.host
                        && (is_foreign || (&new.path, new.is_exact) == (&old.path, old.is_exact))
                }) {
                    let what = format!("the route {}{}", old.host, old.path);
                    return Err(taken(&what, &describe(owner, visible), LISTED));
                }
            }
        }
        Ok(())
    };
    manager.agent.store.read(check).await?
}

/// Refuses settings that would move existing routes to ports that are in use.
pub(super) fn check_proxy_ports(
    reader: Reader<'_>,
    new: &OverlaySettings,
) -> Result<(), ServiceError> {
    let directory = Directory::of(reader);
    let routes = directory.services.iter().flat_map(|entry| &entry.routes);
    let table = PortTable::of(reader.core, &directory);
    for port in proxy_ports(new, routes.map(|(route, _)| route)) {
        if let Some((used, owner)) = table.rival(port, Use::Proxy, None) {
            return Err(port_taken(port, Use::Proxy, used, &describe(owner, None)));
        }
    }
    Ok(())
}

/// Refuses a TCP port for a listener on all nodes if a job, the routes or the members use it.
pub(crate) fn check_listeners(reader: Reader<'_>, ports: &[u16]) -> Result<(), ServiceError> {
    let directory = Directory::of(reader);
    let cards = reader.core.state().nodes().map(|(_, card)| card);
    let listeners =
        BTreeSet::from_iter(cards.flat_map(|card| card.listeners.values()).map(|own| own.port()));
    let is_rival = |(port, used, _): &(Port, Use, Owner<'_>)| {
        !port.udp
            && ports.contains(&port.number)
            && !(*used == Use::Agent && listeners.contains(&port.number))
    };
    match PortTable::of(reader.core, &directory).0.into_iter().find(is_rival) {
        Some((port, used, owner)) => {
            Err(port_taken(port, Use::Agent, used, &describe(owner, None))
                .hint("give the listener another port, as in 0.0.0.0:PORT"))
        }
        None => Ok(()),
    }
}
