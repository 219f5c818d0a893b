//! Turns the directory into the daemon's plan, adding what only this node knows: the addresses at
//! which it reaches its peers, withdrawn replicas, and decrypted certificates.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use gossip::Transport;
use gossip_core::container::Tls;
use gossip_core::object::{Body, Kind};
use gossip_core::sign::Key;
use runtime::Protocol;
use runtime::net::overlay::{self, HttpRoute, Ingress, Peer, Plan, Readiness};

use super::directory::{Directory, Entry, Member, Replica};
use super::{Leaving, NetworkManager, acme, locked};
use crate::host::launch::request::publish;
use crate::objects::StoredValue;
use crate::store::host;
use crate::store::layouts::ProjectName;

/// The values that the last plan decrypted.
#[derive(Default)]
pub(super) struct Certificates(Vec<(Arc<Body>, Vec<u8>)>);

impl std::fmt::Debug for Certificates {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} certificates", self.0.len())
    }
}

impl Certificates {
    fn read(&mut self, before: &Self, value: &StoredValue, key: &Key) -> Option<Vec<u8>> {
        let known =
            before.0.iter().find(|it| Arc::ptr_eq(&it.0, &value.body)).map(|it| it.1.clone());
        let plain = known.or_else(|| value.plaintext(Kind::Secret, key))?;
        self.0.push((Arc::clone(&value.body), plain.clone()));
        Some(plain)
    }
}

pub(super) fn of(
    manager: &NetworkManager,
    directory: &Directory,
    certificates: &mut Certificates,
) -> Plan {
    let mut withdrawn = locked(&manager.hub.withdrawn);
    if !withdrawn.is_empty() {
        let running: BTreeSet<_> =
            directory.services.iter().flat_map(|it| &it.replicas).map(|it| it.start).collect();
        withdrawn.retain(|it| running.contains(it));
    }
    let connected = manager.agent.gossip.peers();
    let peer = |it: &Member| {
        let direct = connected
            .iter()
            .filter(|peer| peer.node == it.id && peer.transport != Transport::Relayed);
        let mut endpoints = Vec::new();
        for ip in direct.map(|it| &it.address).chain(&it.addresses).filter_map(|it| host(it)) {
            let endpoint = SocketAddr::new(ip, it.port);
            endpoints.extend((it.port != 0 && !endpoints.contains(&endpoint)).then_some(endpoint));
        }
        Peer { key: it.key, block: directory.block(it.block), endpoints }
    };
    Plan {
        peers: directory.peers.iter().map(peer).collect(),
        services: directory
            .services
            .iter()
            .map(|entry| match withdrawn.is_empty() {
                true => {
                    Arc::clone(entry.planned.get_or_init(|| described(entry, &withdrawn).into()))
                }
                false => described(entry, &withdrawn).into(),
            })
            .collect(),
        ingress: ingress(directory, certificates, &manager.agent.facts.key),
        is_metered: directory.settings.metered,
        has_tasks: directory.has_tasks,
        excluded: (directory.excluded.iter())
            .map(|network| runtime::net::Subnet::around(network.addr(), network.prefix_len()))
            .collect(),
        plain_ports: directory.plain_ports.clone(),
        limited_ports: limited_ports(directory),
        floating: directory.floating.plan(),
        filter: directory.filter.clone(),
        sealed: (directory.holds.0.iter().filter(|(_, is_sealed)| **is_sealed))
            .map(|(project, _)| held(directory, |own| own == project))
            .collect(),
        api_port: *locked(&manager.hub.api_port),
    }
}

/// The addresses of the services of these held projects.
fn held(directory: &Directory, is_meant: impl Fn(&ProjectName) -> bool) -> BTreeSet<Ipv4Addr> {
    let own =
        directory.services.iter().filter(|entry| entry.held_by.as_ref().is_some_and(&is_meant));
    own.map(|entry| entry.address).collect()
}

/// The ingress ports of the services that have no replica here, with the addresses of their nodes.
fn limited_ports(directory: &Directory) -> BTreeMap<(Protocol, u16), BTreeSet<Ipv4Addr>> {
    let is_limited = |entry: &&Entry| {
        !directory.is_entry_node
            && !entry.ingress.is_empty()
            && !entry.replicas.iter().any(|replica| replica.is_local)
    };
    let mut all = BTreeMap::new();
    for entry in directory.services.iter().filter(is_limited) {
        let runs = |peer: &&Member| {
            let block = directory.block(peer.block);
            entry.replicas.iter().any(|replica| block.contains(replica.address))
        };
        // A connection's source may be a NAT router, whose subnet the node is not in.
        let stated = directory.peers.iter().filter(runs).flat_map(|peer| &peer.addresses);
        let nodes = BTreeSet::from_iter(stated.filter_map(|address| match host(address)? {
            IpAddr::V4(address) => Some(address),
            IpAddr::V6(_) => None,
        }));
        for port in &entry.ingress {
            all.insert((protocol(port.udp), port.published), nodes.clone());
        }
    }
    all
}

pub(super) fn protocol(is_udp: bool) -> Protocol {
    if is_udp { Protocol::Udp } else { Protocol::Tcp }
}

pub(super) fn described(entry: &Entry, withdrawn: &BTreeSet<Leaving>) -> overlay::Service {
    let replica = |it: &Replica| overlay::Replica {
        index: it.start.index,
        address: it.address,
        hostname: it.hostname.clone(),
        networks: it.networks.clone(),
        readiness: if !it.stays_listed && withdrawn.contains(&it.start) {
            Readiness::No
        } else {
            it.readiness
        },
        resolvers: it.resolvers.clone(),
        is_internal: it.is_internal,
        links: it.links.clone(),
        fixed: it.fixed.clone(),
        is_direct: it.is_direct,
    };
    overlay::Service {
        name: entry.name.clone(),
        namespace: entry.namespace.clone(),
        address: entry.address,
        networks: entry.networks.clone(),
        aliases: entry.aliases.clone(),
        alias_networks: entry.alias_networks.clone(),
        ports: entry.ports.iter().map(|(port, is_udp)| (protocol(*is_udp), *port)).collect(),
        ingress: entry.ingress.iter().map(|port| publish(&port.into())).collect(),
        replicas: entry.replicas.iter().map(replica).collect(),
        selection: entry.selection.clone(),
    }
}

fn ingress(directory: &Directory, certificates: &mut Certificates, key: &Key) -> Ingress {
    let before = std::mem::take(certificates);
    let mut read = |value: &Option<StoredValue>| certificates.read(&before, value.as_ref()?, key);
    let mut routes = Vec::new();
    for entry in &directory.services {
        for (route, certificate) in &entry.routes {
            let certificate = read(certificate).map(|bytes| match route.tls {
                Some(Tls::Acme | Tls::Cluster) => super::certificates::Certificate::read(&bytes)
                    .map(|it| it.pem)
                    .unwrap_or_default(),
                _ => String::from_utf8_lossy(&bytes).into_owned(),
            });
            let (host, path, requires_tls) =
                (route.host.clone(), route.path.clone(), route.tls.is_some());
            routes.push(HttpRoute {
                host,
                path,
                is_exact: route.is_exact,
                service: entry.address,
                port: route.port,
                requires_tls,
                is_forbidden: directory.forbidden.contains(entry, &route.host),
                certificate,
            });
        }
    }
    directory.exclusions.apply(&mut routes);
    Ingress {
        http_port: directory.settings.http_port,
        https_port: directory.settings.https_port,
        routes,
        held: held(directory, |_| true),
        acme_thumbprint: read(&directory.acme_account).and_then(|it| acme::thumbprint(&it)),
    }
}
