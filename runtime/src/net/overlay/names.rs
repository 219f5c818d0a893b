//! Answers DNS queries for the names of services, from the plan alone. Pure.
//!
//! | Name | Answer |
//! |---|---|
//! | `db`, an alias | the service's virtual address |
//! | `db-2`, `db.2`, a `--hostname` | the address of that replica |
//! | `tasks.db` | the addresses in the pool |
//! | `_5432._tcp.db` | an SRV record for each replica in the pool |
//! | `db-0.db` | the pod with that host name behind a Kubernetes Service |
//! | `kubernetes.default` | the address of the API relay |
//! | `kube-dns.kube-system` | the address of this server |
//! | an ExternalName Service | a CNAME, and the records of its target |
//!
//! Each may be followed by `.NAMESPACE`, and then by `.svc` or `.svc.cluster.local`. As under
//! Docker, it may instead be followed by `.NETWORK`.
//!
//! Invariant: a container learns nothing of services that share no network with it, unless a
//! policy or their namespace opens them to it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use hickory_proto::op::{Edns, Message, MessageType, Metadata, OpCode, Query, ResponseCode};
use hickory_proto::rr::rdata::{A, CNAME, PTR, SRV};
use hickory_proto::rr::{Name, RData, Record, RecordType};

use super::plan::{Plan, Readiness, Replica, Service};
use super::pools::{Pools, Unreachable};
use super::{DOMAIN, GATEWAY};
use crate::container::Protocol;
use crate::net::Subnet;

/// In seconds. A replica's address ends with the replica, so clients should soon ask again.
const TTL: u32 = 5;
const API_NAME: &str = "kubernetes.default";
const RESOLVER_NAME: &str = "kube-dns.kube-system";
const POD_DOMAIN: &str = ".pod.cluster.local";

/// The longest chain of ExternalName Services.
const ALIASES_MAX: usize = 8;

const RECORDS_MAX: usize = 512;
/// The largest reply over UDP to a client with EDNS; it is never fragmented.
const UDP_BYTES_MAX: u16 = 1232;

/// What to do with a query.
#[derive(Debug, PartialEq, Eq)]
pub enum Reply {
    Answer(Vec<u8>),
    Forward(Box<Forward>),
    Ignore,
}

/// A query for another server.
#[derive(Debug, PartialEq, Eq)]
pub struct Forward {
    /// Empty for the host's.
    pub(super) servers: Vec<IpAddr>,
    pub(super) query: Vec<u8>,
    /// It has the aliases that led to the queried name.
    response: Message,
    limit: u16,
}

impl Forward {
    /// What the client gets for that server's reply, or for none.
    pub fn answer(self, reply: Option<Vec<u8>>) -> Vec<u8> {
        let Self { mut response, limit, .. } = self;
        let target = match reply {
            Some(reply) if response.answers.is_empty() => return reply,
            reply => reply.and_then(|bytes| Message::from_vec(&bytes).ok()),
        };
        response.metadata.response_code = ResponseCode::ServFail;
        if let Some(target) = target {
            response.metadata.response_code = target.metadata.response_code;
            response.metadata.truncation = target.metadata.truncation;
            response.answers.extend(target.answers);
        }
        encode(response, limit)
    }
}

/// A plan with an index of its names.
#[derive(Debug)]
pub struct Names {
    range: Subnet,
    host: Ipv4Addr,
    /// The router's address, as the host's processes reach it.
    node: Ipv4Addr,
    plan: Arc<Plan>,
    pools: Arc<Pools>,
    unreachable: Unreachable,
    /// Lower-case names and aliases, and the services that have them.
    services: BTreeMap<String, Vec<usize>>,
    /// Lower-case host names, with the service and the replica.
    hostnames: BTreeMap<String, Vec<(usize, usize)>>,
    addresses: BTreeMap<Ipv4Addr, (usize, usize)>,
}

/// Who asks.
#[derive(Clone, Copy)]
enum Client<'a> {
    /// A process of the host, which may reach every network.
    Host,
    Task(&'a Replica),
    Unknown,
}

impl Client<'_> {
    /// Whether a name with this namespace, or with none, means the service.
    fn finds(self, service: &Service, namespace: Option<&str>) -> bool {
        let is_there = namespace.is_none_or(|it| it == service.namespace);
        match self {
            Self::Host => service.namespace == namespace.unwrap_or("default"),
            Self::Task(replica) => is_there && !replica.networks.is_disjoint(&service.networks),
            Self::Unknown => false,
        }
    }

    /// The number of its networks on which the service has this name.
    fn shared_networks(self, service: &Service, name: &str) -> usize {
        let Self::Task(replica) = self else { return 1 };
        let networks =
            service.alias_networks.get(name).filter(|_| !service.name.eq_ignore_ascii_case(name));
        networks.unwrap_or(&service.networks).intersection(&replica.networks).count()
    }

    /// The fixed address at which it reaches a replica.
    fn fixed_address(self, other: &Replica) -> Option<Ipv4Addr> {
        let Self::Task(own) = self else { return None };
        other
            .fixed
            .iter()
            .filter(|range| own.networks.contains(&range.network))
            .find_map(|range| range.address)
    }
}

impl Names {
    /// `host` is the source address of the host's queries.
    pub fn new(range: Subnet, host: Ipv4Addr, plan: Arc<Plan>, pools: Arc<Pools>) -> Self {
        let (mut services, mut hostnames) =
            (BTreeMap::<_, Vec<_>>::new(), BTreeMap::<_, Vec<_>>::new());
        let mut addresses = BTreeMap::new();
        for (at, service) in plan.services.iter().enumerate() {
            let names = service.aliases.iter().chain([&service.name]);
            for name in names.map(|it| it.to_ascii_lowercase()).collect::<BTreeSet<_>>() {
                services.entry(name).or_default().push(at);
            }
            for (number, replica) in
                service.replicas.iter().enumerate().filter(|_| service.selection.is_none())
            {
                addresses.insert(replica.address, (at, number));
                for name in replica.hostname.iter().chain([&replica_name(service, replica)]) {
                    hostnames.entry(name.to_ascii_lowercase()).or_default().push((at, number));
                }
            }
        }
        let unreachable = Unreachable::default();
        Self {
            range,
            host,
            node: GATEWAY,
            plan,
            pools,
            unreachable,
            services,
            hostnames,
            addresses,
        }
    }

    pub(super) fn on_node(self, node: Ipv4Addr, unreachable: Unreachable) -> Self {
        Self { node, unreachable, ..self }
    }

    /// Whether the name has the service's namespace, and the service is open to the client.
    fn is_opened(&self, client: Client<'_>, service: &Service, namespace: Option<&str>) -> bool {
        namespace == Some(service.namespace.as_str())
            && matches!(client, Client::Task(own) if self.plan.filter.opens(service, own))
    }

    fn finds(&self, client: Client<'_>, service: &Service, namespace: Option<&str>) -> bool {
        client.finds(service, namespace) || self.is_opened(client, service, namespace)
    }

    fn is_live(&self, replica: Ipv4Addr) -> bool {
        !self.unreachable.contains(replica)
    }

    /// The replicas of a service that are ready and reachable.
    fn pool(&self, service: &Service) -> Vec<Ipv4Addr> {
        let pool = self.pools.get(&service.address).into_iter().flatten().copied();
        pool.filter(|replica| self.is_live(*replica)).collect()
    }

    pub fn reply(&self, from: Ipv4Addr, bytes: &[u8], protocol: Protocol) -> Reply {
        let request = Message::from_vec(bytes).ok();
        let Some(request) = request.filter(|it| it.metadata.message_type == MessageType::Query)
        else {
            return Reply::Ignore;
        };
        let mut response = Message::response(request.metadata.id, request.metadata.op_code);
        response.metadata = Metadata::response_from_request(&request.metadata);
        response.metadata.recursion_available = true;
        if request.edns.is_some() {
            response.edns.insert(Edns::new()).set_max_payload(UDP_BYTES_MAX);
        }
        let limit = match protocol {
            Protocol::Udp => request.max_payload().min(UDP_BYTES_MAX),
            Protocol::Tcp => u16::MAX,
        };
        let ([query], OpCode::Query) = (&request.queries[..], request.metadata.op_code) else {
            response.metadata.response_code = ResponseCode::NotImp;
            return Reply::Answer(encode(response, limit));
        };
        response.add_query(query.clone());
        let client = match self.addresses.get(&from).map(|it| self.replica(*it)) {
            Some((_, replica)) => Client::Task(replica),
            None if from == self.host => Client::Host,
            None => Client::Unknown,
        };
        let mut query = query.clone();
        loop {
            let records = match self.resolve(client, &query) {
                Some(Ok(records)) if response.answers.len() <= ALIASES_MAX => records,
                Some(result) => {
                    response.metadata.response_code =
                        result.err().unwrap_or(ResponseCode::ServFail);
                    break;
                }
                None => {
                    let Some(servers) = self.upstream(client) else {
                        response.metadata.response_code = ResponseCode::ServFail;
                        break;
                    };
                    let query = if response.answers.is_empty() {
                        bytes.to_vec()
                    } else {
                        let mut request = request;
                        request.queries = vec![query];
                        request.to_vec().unwrap_or_default()
                    };
                    return Reply::Forward(Forward { servers, query, response, limit }.into());
                }
            };
            let record = |data| Record::from_rdata(query.name.clone(), TTL, data);
            if let [alias @ RData::CNAME(CNAME(target))] = &records[..]
                && query.query_type != RecordType::CNAME
            {
                response.answers.push(record(alias.clone()));
                query.name = target.clone();
                continue;
            }
            let asked = records.into_iter().filter(|it| it.record_type() == query.query_type);
            response.answers.extend(asked.take(RECORDS_MAX).map(record));
            break;
        }
        response.metadata.authoritative = true;
        Reply::Answer(encode(response, limit))
    }

    /// `None` for a name outside the cluster.
    fn resolve(
        &self,
        client: Client<'_>,
        query: &Query,
    ) -> Option<Result<Vec<RData>, ResponseCode>> {
        let name = query.name.to_ascii().trim_end_matches('.').to_ascii_lowercase();
        let is_in_range = |address| {
            self.range.contains(address)
                && !self.plan.excluded.iter().any(|network| network.contains(address))
        };
        let searched = name.strip_suffix(&format!(".{DOMAIN}"));
        let is_ours = searched.is_some()
            || name.ends_with(POD_DOMAIN)
            || reversed(&name).is_some_and(is_in_range);
        // A container's search list may have added the domain to a short name.
        let name = searched.filter(|short| !short.contains('.')).unwrap_or(&name);
        let linked = if let Client::Task(it) = client { it.links.get(name) } else { None };
        let records = self.records(client, linked.map_or(name, String::as_str), query);
        records.map(Ok).or(is_ours.then_some(Err(ResponseCode::NXDomain)))
    }

    /// The servers for the client's other names: empty for the host's, and `None` if it may ask none.
    fn upstream(&self, client: Client<'_>) -> Option<Vec<IpAddr>> {
        let Client::Task(own) = client else { return Some(Vec::new()) };
        let servers = own.resolvers.iter().map(|server| self.reachable(client, *server));
        if !own.is_internal {
            return Some(servers.collect());
        }
        let shared = self.plan.services.iter().filter(|service| client.finds(service, None));
        let inside: BTreeSet<IpAddr> = shared
            .flat_map(|service| {
                service.replicas.iter().map(|it| it.address).chain([service.address])
            })
            .map(IpAddr::from)
            .collect();
        Some(Vec::from_iter(servers.filter(|server| inside.contains(server))))
            .filter(|servers| !servers.is_empty())
    }

    /// Queries are forwarded from the host, which has no route to fixed addresses.
    fn reachable(&self, client: Client<'_>, server: IpAddr) -> IpAddr {
        let mut all = self.plan.services.iter().flat_map(|service| &service.replicas);
        all.find(|replica| client.fixed_address(replica).is_some_and(|fixed| fixed == server))
            .map_or(server, |replica| replica.address.into())
    }

    fn replica(&self, (service, replica): (usize, usize)) -> (&Service, &Replica) {
        let service = &self.plan.services[service];
        (service, &service.replicas[replica])
    }

    /// `None` if the name is not one of the cluster's, for this client.
    fn records(&self, client: Client<'_>, name: &str, query: &Query) -> Option<Vec<RData>> {
        if let Some(address) = reversed(name) {
            let own = self.replica(*self.addresses.get(&address)?);
            // A pod keeps its host name only in the Service that is its subdomain.
            let named =
                self.plan.services.iter().filter(|service| service.selection.is_some()).find_map(
                    |service| {
                        let pod = service
                            .replicas
                            .iter()
                            .find(|pod| pod.address == address && pod.hostname == own.1.hostname)?;
                        Some((&**service, pod))
                    },
                );
            let (service, replica) = named.unwrap_or(own);
            let target = full_name(service, replica)
                .filter(|_| self.finds(client, service, Some(&service.namespace)));
            return target.map(|it| vec![RData::PTR(PTR(it))]);
        }
        if let Some((dashed, _namespace)) =
            name.strip_suffix(POD_DOMAIN).and_then(|rest| rest.split_once('.'))
        {
            return Some(vec![RData::A(A(dashed.replace('-', ".").parse().ok()?))]);
        }
        let qualified =
            [&format!(".{DOMAIN}"), ".svc"].into_iter().find_map(|it| name.strip_suffix(it));
        let bare = qualified.unwrap_or(name);
        if bare == RESOLVER_NAME || (self.plan.api_port.is_some() && bare == API_NAME) {
            let address = if matches!(client, Client::Host) { self.node } else { GATEWAY };
            return Some(vec![RData::A(A(address))]);
        }
        let short = || self.find(client, name, None, query);
        let in_namespace = || {
            let (name, namespace) = qualified.unwrap_or(name).rsplit_once('.')?;
            self.find(client, name, Some(namespace), query)
        };
        let on_network = || {
            let Client::Task(own) = client else { return None };
            // `.default` means the namespace of that name.
            own.networks.iter().filter(|network| !network.ends_with("/default")).find_map(
                |network| {
                    let name = name
                        .strip_suffix(&network.rsplit('/').next()?.to_ascii_lowercase())?
                        .strip_suffix('.')?;
                    let narrowed = Replica { networks: [network.clone()].into(), ..own.clone() };
                    self.find(Client::Task(&narrowed), name, None, query)
                },
            )
        };
        short().or_else(in_namespace).or_else(on_network)
    }

    fn find(
        &self,
        client: Client<'_>,
        name: &str,
        namespace: Option<&str>,
        query: &Query,
    ) -> Option<Vec<RData>> {
        let named = |name: &str| {
            let all =
                self.services.get(name).into_iter().flatten().map(|at| &*self.plan.services[*at]);
            let mut found: Vec<_> =
                all.filter(|service| self.finds(client, service, namespace)).collect();
            if found.iter().any(|it| it.selection.is_some()) {
                found.retain(|it| it.selection.is_some());
            }
            // Projects behind one proxy may each have a `db`. The client's own shares more networks.
            let shared = |service: &Service| match client.shared_networks(service, name) {
                0 if !service.alias_networks.contains_key(name) => {
                    usize::from(self.is_opened(client, service, namespace))
                }
                count => count,
            };
            let most = found.iter().copied().map(shared).max()?;
            found.retain(|service| shared(service) == most);
            (most > 0).then_some(found)
        };
        let a = |address: Ipv4Addr| RData::A(A(address));
        if let Some(services) = named(name) {
            if let Some(target) = services
                .iter()
                .find_map(|service| service.selection.as_ref()?.external_name.as_ref())
            {
                let alias = || {
                    Name::from_ascii(format!("{}.", target.trim_end_matches('.')))
                        .ok()
                        .map(|name| RData::CNAME(CNAME(name)))
                };
                return Some(Vec::from_iter(target.parse().ok().map(a).or_else(alias)));
            }
            if query.query_type == RecordType::SRV {
                return Some(self.srv(&services, |service| srv_ports(service, None)));
            }
            // A program may bind to its own name, or check its health through it.
            let address = |service: &Service| {
                if service.selection.as_ref().is_some_and(|it| it.is_headless) {
                    return self.pool(service);
                }
                let direct = |replica: &Replica| {
                    let is_own =
                        matches!(client, Client::Task(own) if own.address == replica.address);
                    client.fixed_address(replica).or(is_own.then_some(replica.address))
                };
                let sole = if service.is_sole() { &service.replicas[..] } else { &[] };
                vec![sole.iter().find_map(direct).unwrap_or(service.address)]
            };
            return Some(services.into_iter().flat_map(address).map(a).collect());
        }
        let hosts = self.hostnames.get(name).into_iter().flatten().map(|it| self.replica(*it));
        let hosts = hosts.filter(|(service, _)| self.finds(client, service, namespace));
        let mut hosts = hosts.map(|(_, replica)| replica).peekable();
        if hosts.peek().is_some() {
            let live = hosts.filter(|replica| self.is_live(replica.address));
            let live: BTreeSet<_> =
                live.map(|it| client.fixed_address(it).unwrap_or(it.address)).collect();
            return Some(live.into_iter().map(a).collect());
        }
        if let Some(services) = name.strip_prefix("tasks.").and_then(named) {
            return Some(
                services.into_iter().flat_map(|service| self.pool(service)).map(a).collect(),
            );
        }
        if let [port, protocol @ ("_tcp" | "_udp"), rest] =
            name.splitn(3, '.').collect::<Vec<_>>()[..]
        {
            let protocol = if protocol == "_tcp" { Protocol::Tcp } else { Protocol::Udp };
            let port = port.strip_prefix('_')?;
            let ports = |service: &Service| match port.parse::<u16>() {
                Ok(number) => vec![number],
                Err(_) => srv_ports(service, Some((port, protocol))),
            };
            return Some(self.srv(&named(rest)?, ports));
        }
        let (hostname, subdomain) = name.split_once('.')?;
        let pods: Vec<_> = (named(subdomain).into_iter().flatten())
            .filter(|service| service.selection.is_some())
            .flat_map(|service| &service.replicas)
            .filter(|pod| pod.hostname.as_deref() == Some(hostname))
            .filter(|pod| pod.readiness != Readiness::No && self.is_live(pod.address))
            .map(|pod| a(pod.address))
            .collect();
        if !pods.is_empty() {
            return Some(pods);
        }
        let (name, index) = name.rsplit_once('.')?;
        let (index, services) = (index.parse::<u32>().ok()?, named(name)?);
        let replicas =
            services.into_iter().flat_map(|it| &it.replicas).filter(|it| it.index == index);
        Some(replicas.filter(|it| self.is_live(it.address)).map(|it| a(it.address)).collect())
    }

    fn srv(&self, services: &[&Service], ports: impl Fn(&Service) -> Vec<u16>) -> Vec<RData> {
        let mut all = Vec::new();
        for service in services {
            let pool = self.pool(service);
            let replicas = service.replicas.iter().filter(|it| pool.contains(&it.address));
            let targets: Vec<_> = match &service.selection {
                Some(selection) if !selection.is_headless => {
                    qualify(&service.name, service).into_iter().collect()
                }
                _ => replicas.filter_map(|replica| full_name(service, replica)).collect(),
            };
            for target in targets {
                let record = |port| RData::SRV(SRV::new(0, 1, port, target.clone()));
                all.extend(ports(service).into_iter().map(record));
            }
        }
        all
    }
}

/// The default host name of a replica.
fn replica_name(service: &Service, replica: &Replica) -> String {
    format!("{}-{}", service.name.replace('_', "-"), replica.index)
}

fn full_name(service: &Service, replica: &Replica) -> Option<Name> {
    let name = match service.selection {
        Some(_) => format!("{}.{}", replica.hostname.as_ref()?, service.name),
        None => replica_name(service, replica),
    };
    qualify(&name, service)
}

fn qualify(name: &str, service: &Service) -> Option<Name> {
    Name::from_ascii(format!("{name}.{}.{DOMAIN}.", service.namespace)).ok()
}

/// The ports with this name and protocol, or all. A job's ports match any name.
fn srv_ports(service: &Service, wanted: Option<(&str, Protocol)>) -> Vec<u16> {
    let has_protocol = |own: Protocol| wanted.is_none_or(|(_, protocol)| protocol == own);
    let Some(selection) = &service.selection else {
        let ports = service.ports.iter().filter(|(protocol, _)| has_protocol(*protocol));
        return ports.map(|(_, port)| *port).collect();
    };
    (selection.ports.iter())
        .filter(|port| has_protocol(port.protocol))
        .filter(|port| wanted.is_none_or(|(name, _)| port.name.as_deref() == Some(name)))
        .map(|port| if selection.is_headless { port.target } else { port.port })
        .collect()
}

/// The address that a reverse name stands for.
fn reversed(name: &str) -> Option<Ipv4Addr> {
    let backwards: Ipv4Addr = name.strip_suffix(".in-addr.arpa")?.parse().ok()?;
    Some(u32::from(backwards).swap_bytes().into())
}

/// A reply that does not fit loses records and is marked, so that the client asks again over TCP.
fn encode(mut response: Message, limit: u16) -> Vec<u8> {
    loop {
        let bytes = response.to_vec().unwrap_or_default();
        if bytes.len() <= usize::from(limit) || response.answers.is_empty() {
            return bytes;
        }
        response.metadata.truncation = true;
        response.answers.truncate(response.answers.len() / 2);
    }
}

#[cfg(test)]
mod tests;
