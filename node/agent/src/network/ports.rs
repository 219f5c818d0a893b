//! One table of the host ports that plain `-p` ports, ingress ports, routes and agents use.
//!
//! Ingress ports and the proxy are open on every node, so they conflict with any other use but a plain
//! port at one address. Two plain ports do not conflict here, because they can be on different nodes.
//!
//! Invariant: where a conflict exists all the same, as after a partition, a plain port stays with its
//! task. The order of starts decides nothing.

use std::collections::BTreeSet;

use gossip_core::container::{IngressPort, Networking, PortSpan, PortSpec, Route};
use gossip_core::fact::NodeCard;
use gossip_core::overlay::OverlaySettings;
use gossip_core::spec::{JobSpec, TaskSpec, reference};
use runtime::Publish;
use starling_api::types::Complaint;
use starling_core::Core;

use super::NetworkManager;
use super::directory::{Directory, Entry, container};
use crate::error::ServiceError;
use crate::host::launch::request::publish;
use crate::store::Reader;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Use {
    Plain,
    /// A plain port at one address that other machines reach.
    AtAddress,
    Ingress,
    Proxy,
    Agent,
}

fn conflicts((port, kind): (PortSpan, Use), (theirs, used): (PortSpan, Use)) -> bool {
    port.overlaps(theirs)
        && match (kind, used) {
            (Use::AtAddress, Use::Ingress | Use::Proxy) => !port.covers(theirs),
            (Use::Ingress | Use::Proxy, Use::AtAddress) => !theirs.covers(port),
            (Use::Proxy, Use::Proxy) => false,
            (Use::Ingress | Use::Proxy, _) | (_, Use::Ingress | Use::Proxy) => true,
            _ => false,
        }
}

fn single(number: u16, udp: bool) -> PortSpan {
    PortSpan::new(number, 1, udp)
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

struct PortTable<'a>(Vec<(PortSpan, Use, Owner<'a>)>);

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
            rows.extend(ports.map(|(port, kind)| (port, kind, owner)));
        }
        for (_, card) in state.nodes() {
            rows.extend(agent_ports(card).map(|port| (port, Use::Agent, Owner::Node(&card.name))));
        }
        Self(rows)
    }

    /// A use that exists already stays allowed, so that jobs with a conflict can still be updated.
    fn rival(
        &self,
        (port, wanted): (PortSpan, Use),
        by: Option<Owner<'_>>,
    ) -> Option<(PortSpan, Use, Owner<'a>)> {
        let mut same = self.0.iter().filter(|(old, used, _)| *used == wanted && old.covers(port));
        if same.any(|(_, used, owner)| Some(*owner) == by || *used == Use::Proxy) {
            return None;
        }
        let mut others = self.0.iter().copied().filter(|(.., owner)| Some(*owner) != by);
        others.find(|(theirs, used, _)| conflicts((port, wanted), (*theirs, *used)))
    }
}

fn ports_on_all_nodes<'a>(
    settings: &OverlaySettings,
    ingress: &[IngressPort],
    routes: impl Iterator<Item = &'a Route>,
) -> impl Iterator<Item = (PortSpan, Use)> {
    let ingress = ingress.iter().map(|port| (port.host_span(), Use::Ingress));
    ingress.chain(proxy_ports(settings, routes).map(|port| (port, Use::Proxy)))
}

/// Any route needs the HTTP port, and one with TLS also the HTTPS port.
fn proxy_ports<'a>(
    settings: &OverlaySettings,
    routes: impl Iterator<Item = &'a Route>,
) -> impl Iterator<Item = PortSpan> {
    let tls = routes.map(|route| route.tls.is_some()).max();
    let https = tls.filter(|tls| *tls).map(|_| settings.https_port);
    tls.map(|_| settings.http_port).into_iter().chain(https).map(|number| single(number, false))
}

/// Ingress does not need an address of IPv6.
fn overlaps_ingress(port: &PortSpec) -> bool {
    port.host != 0 && port.host_ip.is_none_or(|ip| ip.is_ipv4() || ip.is_unspecified())
}

fn plain_ports(spec: &JobSpec) -> impl Iterator<Item = (PortSpan, Use)> {
    let ports = spec.groups.iter().flat_map(|group| &group.tasks).flat_map(TaskSpec::ports);
    let kind = |port: &PortSpec| port.own_address().map_or(Use::Plain, |_| Use::AtAddress);
    ports.filter(|port| overlaps_ingress(port)).map(move |port| (port.host_span(), kind(port)))
}

/// The ports that jobs publish at one address. An ingress port leaves them that address.
pub(crate) fn ports_at_addresses(core: &Core) -> Vec<PortSpan> {
    let specs = core.state().unfinished_jobs().filter_map(|(job, _)| core.state().spec_of(job));
    let all = specs.flat_map(|(_, spec)| plain_ports(spec));
    all.filter_map(|(port, kind)| (kind == Use::AtAddress).then_some(port)).collect()
}

fn agent_ports(card: &NodeCard) -> impl Iterator<Item = PortSpan> {
    let members = card.addresses.iter().filter(|address| !address.contains("/p2p-circuit"));
    let members = members.filter_map(|address| match address.split('/').collect::<Vec<_>>()[..] {
        [_, _, _, protocol, port, ..] => Some(single(port.parse().ok()?, protocol == "udp")),
        _ => None,
    });
    let tcp = card.listeners.values().map(|address| address.port()).chain(card.mirror_port);
    let tunnel = card.overlay.as_ref().map(|overlay| single(overlay.port, true));
    members.chain(tcp.map(|number| single(number, false))).chain(tunnel)
}

/// The plain ports of this node's tasks. A port that the node chose counts once its task has run.
pub(super) fn local_plain_ports(core: &Core) -> Vec<Publish> {
    let mut all = Vec::new();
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
            all.extend(ports.iter().filter(|port| overlaps_ingress(port)).map(publish));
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

fn port_taken(
    (port, wanted): (PortSpan, Use),
    (theirs, used): (PortSpan, Use),
    by: &str,
) -> ServiceError {
    let number = port.first_shared(theirs).unwrap_or(port.first);
    let what = format!("{}port {number}", if wanted == Use::Ingress { "ingress " } else { "" });
    let hint = match (wanted, used) {
        (Use::Proxy, _) | (_, Use::Proxy) => {
            "routes need it on every node; choose another port, or move the routes with `starling \
             network configure --http-port PORT --https-port PORT`"
        }
        (Use::Plain | Use::Ingress, Use::Ingress) => {
            "choose another port, or publish it at one address of its node, as in ADDRESS:PORT:TARGET; \
             `starling network services` lists ingress ports and routes"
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
    let has_address = container.ports.iter().any(|port| port.own_address().is_some());
    if has_address
        || !container.networking.addresses.is_empty()
        || !container.networking.lans.is_empty()
    {
        let (spec, own) = (spec.clone(), container.networking.clone());
        let check = move |core: &Core, _| {
            super::floating::check_ports(core, &spec)?;
            super::check_lans(core, &spec, (&[], &[]))?;
            super::subnets::check_addresses(core, &spec, &own)
        };
        manager.agent.store.look(check).await??;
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
    (wanted, plain): (Networking, Vec<(PortSpan, Use)>),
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
        let mut uses = plain;
        uses.extend(ports_on_all_nodes(&directory.settings, &wanted.ingress, wanted.routes.iter()));
        for &asked in &uses {
            let own = uses.iter().find(|own| own.1 == Use::Proxy && conflicts(asked, **own));
            let own = own.map(|(port, used)| (*port, *used, me));
            if let Some((theirs, used, owner)) = table.rival(asked, Some(me)).or(own) {
                return Err(port_taken(asked, (theirs, used), &describe(owner, visible)));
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
        if let Some((theirs, used, owner)) = table.rival((port, Use::Proxy), None) {
            return Err(port_taken((port, Use::Proxy), (theirs, used), &describe(owner, None)));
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
    let table = PortTable::of(reader.core, &directory);
    for port in ports.iter().map(|number| single(*number, false)) {
        let is_listener = |used: &Use| *used == Use::Agent && listeners.contains(&port.first);
        let mut rows = table.0.iter().filter(|(_, used, _)| !is_listener(used));
        if let Some((theirs, used, owner)) = rows.find(|(theirs, ..)| theirs.overlaps(port)) {
            return Err(port_taken((port, Use::Agent), (*theirs, *used), &describe(*owner, None))
                .hint("give the listener another port, as in 0.0.0.0:PORT"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_at_one_address_leaves_the_others_to_an_ingress_port_that_it_covers() {
        let range = |first, count| PortSpan::new(first, count, false);
        for (one, other, expected) in [
            ((range(80, 1), Use::AtAddress), (range(80, 1), Use::Ingress), false),
            ((range(80, 1), Use::AtAddress), (range(80, 1), Use::Proxy), false),
            ((range(80, 1), Use::AtAddress), (range(1, 200), Use::Ingress), true),
            ((range(80, 1), Use::Plain), (range(80, 1), Use::Ingress), true),
            ((range(80, 1), Use::Plain), (range(80, 1), Use::Plain), false),
            ((range(7000, 1000), Use::Ingress), (range(7830, 1), Use::Agent), true),
            ((range(7000, 830), Use::Ingress), (range(7830, 1), Use::Agent), false),
            ((single(53, true), Use::Ingress), (range(53, 1), Use::Ingress), false),
        ] {
            assert_eq!(
                [conflicts(one, other), conflicts(other, one)],
                [expected; 2],
                "{one:?} {other:?}"
            );
        }
    }
}
