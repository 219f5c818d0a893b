//! Answers DNS queries for the names of services, from the plan alone. Pure.
//!
//! | Name | Answer |
//! |---|---|
//! | `db`, an alias | the service's virtual address |
//! | `db-2`, `db.2`, a `--hostname` | the address of that replica |
//! | `tasks.db` | the addresses in the pool |
//! | `_5432._tcp.db` | an SRV record for each replica in the pool |
//!
//! Each may be followed by `.NAMESPACE`, and then by `.svc` or `.svc.cluster.local`. As under
//! Docker, it may instead be followed by `.NETWORK`.
//!
//! Invariant: a container learns nothing of services that share no network with it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use hickory_proto::op::{Edns, Message, MessageType, Metadata, OpCode, Query, ResponseCode};
use hickory_proto::rr::rdata::{A, PTR, SRV};
use hickory_proto::rr::{Name, RData, Record, RecordType};

use super::DOMAIN;
use super::plan::{Plan, Replica, Service};
use super::pools::{Pools, Unreachable};
use crate::container::Protocol;
use crate::net::Subnet;

/// In seconds. A replica's address ends with the replica, so clients should soon ask again.
const TTL: u32 = 5;
const RECORDS_MAX: usize = 512;
/// The largest reply over UDP to a client with EDNS; it is never fragmented.
const UDP_BYTES_MAX: u16 = 1232;

/// What to do with a query.
#[derive(Debug, PartialEq, Eq)]
pub enum Reply {
    Answer(Vec<u8>),
    /// Ask these servers, or the host's if there are none. If that fails, send the bytes.
    Forward(Vec<IpAddr>, Vec<u8>),
    Ignore,
}

/// A plan with an index of its names.
#[derive(Debug)]
pub struct Names {
    range: Subnet,
    host: Ipv4Addr,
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
        Self { range, host, plan, pools, unreachable, services, hostnames, addresses }
    }

    pub(super) fn without(self, unreachable: Unreachable) -> Self {
        Self { unreachable, ..self }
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
        let name = query.name.to_ascii().trim_end_matches('.').to_ascii_lowercase();
        let is_in_range = |address| {
            self.range.contains(address)
                && !self.plan.excluded.iter().any(|network| network.contains(address))
        };
        let searched = name.strip_suffix(&format!(".{DOMAIN}"));
        let is_ours = searched.is_some() || reversed(&name).is_some_and(is_in_range);
        // A container's search list may have added the domain to a short name.
        let name = searched.filter(|short| !short.contains('.')).unwrap_or(&name);
        let linked = if let Client::Task(it) = client { it.links.get(name) } else { None };
        match self.records(client, linked.map_or(name, String::as_str), query) {
            Some(records) => {
                let asked = records.into_iter().filter(|it| it.record_type() == query.query_type);
                let record = |data| Record::from_rdata(query.name.clone(), TTL, data);
                response.answers = asked.take(RECORDS_MAX).map(record).collect();
            }
            None if is_ours => response.metadata.response_code = ResponseCode::NXDomain,
            None => {
                response.metadata.response_code = ResponseCode::ServFail;
                let servers = if let Client::Task(it) = client { &it.resolvers[..] } else { &[] };
                let servers =
                    servers.iter().map(|server| self.reachable(client, *server)).collect();
                return Reply::Forward(servers, encode(response, limit));
            }
        }
        response.metadata.authoritative = true;
        Reply::Answer(encode(response, limit))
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
            let (service, replica) = self.replica(*self.addresses.get(&address)?);
            let target = full_name(service, replica)
                .filter(|_| client.finds(service, Some(&service.namespace)));
            return target.map(|it| vec![RData::PTR(PTR(it))]);
        }
        let qualified =
            [&format!(".{DOMAIN}"), ".svc"].into_iter().find_map(|it| name.strip_suffix(it));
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
            let mut found: Vec<_> = all.filter(|it| client.finds(it, namespace)).collect();
            if found.iter().any(|it| it.selection.is_some()) {
                found.retain(|it| it.selection.is_some());
            }
            // Projects behind one proxy may each have a `db`. The client's own shares more networks.
            let most = found.iter().map(|service| client.shared_networks(service, name)).max()?;
            found.retain(|service| client.shared_networks(service, name) == most);
            (most > 0).then_some(found)
        };
        let a = |address: Ipv4Addr| RData::A(A(address));
        if let Some(services) = named(name) {
            if query.query_type == RecordType::SRV {
                return Some(self.srv(&services, |it| it.ports.iter().map(|it| it.1).collect()));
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
        let hosts = hosts.filter(|(service, _)| client.finds(service, namespace));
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
            let number = port.strip_prefix('_')?.parse().ok();
            let declared = |it: &Service| {
                it.ports.iter().filter(|it| it.0 == protocol).map(|it| it.1).collect()
            };
            return Some(
                self.srv(&named(rest)?, |it| number.map_or_else(|| declared(it), |it| vec![it])),
            );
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
            for target in replicas.filter_map(|it| full_name(service, it)) {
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
    Name::from_ascii(format!("{}.{}.{DOMAIN}.", replica_name(service, replica), service.namespace))
        .ok()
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
mod tests {
    use std::time::Instant;

    use super::*;
    use crate::net::overlay::Readiness::{No, Yes};
    use crate::net::overlay::pools::Starts;
    use crate::net::overlay::pools::tests::service;

    const HOST: &str = "10.81.0.1";
    const WEB: &str = "10.64.4.1";
    const DB: &str = "10.64.4.2";
    const STRANGER: &str = "10.64.4.3";

    /// The answers, or the response code, or `forward`.
    fn ask(from: &str, name: &str, kind: RecordType) -> String {
        let mut db = service(2, "my_db", "shop/default", &[Yes]);
        db.aliases.insert("Postgres.internal".to_owned());
        let services = vec![
            service(1, "web", "shop/default", &[Yes, No, Yes]),
            db,
            service(3, "web", "default/default", &[Yes]),
        ];
        let plan =
            Plan { services: services.into_iter().map(Arc::new).collect(), ..Plan::default() };
        let pools = Starts::default().pools(Instant::now(), &plan, &[]);
        let range = Subnet::around(Ipv4Addr::new(10, 64, 0, 0), 12);
        let names = Names::new(range, HOST.parse().expect("valid"), plan.into(), pools.into());
        let mut request = Message::query();
        request.add_query(Query::query(Name::from_ascii(name).expect("a name"), kind));
        let bytes = request.to_vec().expect("encoded");
        match names.reply(from.parse().expect("valid"), &bytes, Protocol::Udp) {
            Reply::Answer(bytes) => {
                let it = Message::from_vec(&bytes).expect("a message");
                let all: Vec<_> = it.answers.iter().map(|it| it.data.to_string()).collect();
                if all.is_empty() {
                    format!("{:?}", it.metadata.response_code)
                } else {
                    all.join(",")
                }
            }
            Reply::Forward(..) => "forward".to_owned(),
            Reply::Ignore => "ignore".to_owned(),
        }
    }

    #[test]
    fn each_client_resolves_the_services_of_its_networks() {
        use RecordType::{A, AAAA, PTR, SRV};
        for (from, name, kind, expected) in [
            (DB, "web", A, "10.76.0.1"),
            (DB, "WEB.shop.", A, "10.76.0.1"),
            (DB, "web.shop.svc.cluster.local", A, "10.76.0.1"),
            (DB, "web.svc.cluster.local", A, "10.76.0.1"),
            (DB, "nas.svc.cluster.local", A, "NXDomain"),
            (DB, "web", AAAA, "NoError"),
            (DB, "tasks.web", A, "10.64.4.1,10.64.12.1"),
            (DB, "web.2", A, "10.64.8.1"),
            (DB, "web-2.shop", A, "10.64.8.1"),
            (DB, "my_db", A, DB),
            (WEB, "postgres.internal", A, "10.76.0.2"),
            (WEB, "_5432._tcp.my_db", SRV, "0 1 5432 my-db-1.shop.svc.cluster.local."),
            (WEB, "2.4.64.10.in-addr.arpa", PTR, "my-db-1.shop.svc.cluster.local."),
            (WEB, "example.com", A, "forward"),
            (WEB, "web.default.svc.cluster.local", A, "NXDomain"),
            (STRANGER, "web", A, STRANGER),
            (STRANGER, "my_db.shop", A, "forward"),
            (STRANGER, "2.4.64.10.in-addr.arpa", PTR, "NXDomain"),
            (HOST, "web", A, "10.76.0.3"),
            (HOST, "web.shop", A, "10.76.0.1"),
        ] {
            assert_eq!(ask(from, name, kind), expected, "{from} asks for {name}");
        }
    }
}
