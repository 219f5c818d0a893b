//! The packet rules of the router namespace: load balancing, isolation and policies. Pure.
//!
//! A connection is checked on the node where it starts, which knows its source for certain: strict
//! reverse path filtering drops any packet whose source is not its interface's own. The other node
//! checks it again, unless it has not heard of the source yet.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use netlink_packet_netfilter::nftables::InetHookNumber::{
    Forward, LocalIn, LocalOut, PostRouting, PreRouting,
};

use super::filter::chains::{Check, Direction, Site};
use super::plan::{Config, Plan};
use super::pools::Pools;
use super::router::{TUNNEL, UPLINK};
use super::{GATEWAY, api_relay, dns};
use crate::container::Protocol;
use crate::net::Subnet;
use crate::net::expression::{Field, Must, Rule};
use crate::net::nft::{DSTNAT, Expressions, FILTER, RAW, SRCNAT};
use crate::net::publish::number;
use crate::net::ruleset::{IPV4, Ruleset, concatenation};

/// The addresses of all tasks.
const TASKS: &str = "tasks";
/// Each local task's address, twice.
const HAIRPINS: &str = "hairpins";
/// The tasks that other namespaces may reach, subject to policies.
const OPEN: &str = "open";
/// The tasks that may reach those.
const VISITORS: &str = "visitors";
/// These bits of a service's address select one of 32 chains. A change rewrites a whole chain, and a
/// new connection walks one.
const BUCKET_MASK: u8 = 0x1f;

/// `host` is the host's address on the uplink.
pub(super) fn of(config: &Config, plan: &Plan, host: Ipv4Addr, pools: &Pools) -> Ruleset {
    let mut all = Ruleset::default();
    balance(&mut all, config, plan, pools);
    isolate(&mut all, config, plan, host);
    restrict_ingress(&mut all, config, plan, host);
    restrict_egress(&mut all, config, plan);
    all
}

/// Gives each replica the same share.
fn choices(pool: &[Ipv4Addr], port: Option<u16>) -> Vec<Expressions> {
    let choice = |(at, replica): (usize, &Ipv4Addr)| {
        Rule::default().one_in(pool.len() - at).dnat(*replica, port)
    };
    pool.iter().enumerate().map(choice).collect()
}

fn balance(all: &mut Ruleset, config: &Config, plan: &Plan, pools: &Pools) {
    let any = Rule::default;
    let (mut buckets, mut ports) = (BTreeMap::<_, Vec<_>>::new(), Vec::new());
    for service in &plan.services {
        let pool = pools.get(&service.address).map_or(&[][..], Vec::as_slice);
        let chain = format!("service-{}", service.address);
        let mut rules = Vec::new();
        let declared = service.selection.iter().flat_map(|selection| &selection.ports);
        for port in declared.filter(|port| port.port != port.target) {
            let mapped = format!("{chain}-{}-{}", port.protocol, port.port);
            all.chain(&mapped, None, choices(pool, Some(port.target)));
            rules.push(any().for_port(port.protocol, port.port).jump(&mapped));
        }
        rules.extend(choices(pool, None));
        all.chain(&chain, None, rules);
        let bucket = buckets.entry(service.address.octets()[3] & BUCKET_MASK).or_default();
        bucket.push(any().for_address(Must::Be, service.address.into()).jump(&chain));
        // Without a rule, a connection reaches the daemon.
        let pool = if plan.ingress.held.contains(&service.address) { &[] } else { pool };
        for publish in &service.ingress {
            for (outer, inner) in publish.rules() {
                let chain = format!("ingress-{}-{}", publish.protocol, outer.start());
                all.chain(&chain, None, choices(pool, inner));
                ports.push(any().for_port_range(publish.protocol, &outer).jump(&chain));
            }
        }
    }
    let mut services = Vec::new();
    for (bits, rules) in buckets {
        let chain = format!("services-{bits}");
        all.chain(&chain, None, rules);
        services.push(any().for_address_ending(BUCKET_MASK, bits).jump(&chain));
    }
    all.chain("services", None, services);
    all.chain("ingress", None, ports);
    let mut prerouting = vec![
        any().for_subnet(Must::Be, config.range).jump("services"),
        any().came_by(Must::Be, UPLINK).for_subnet(Must::NotBe, config.range).jump("ingress"),
    ];
    if plan.api_port.is_some() {
        prerouting.extend([GATEWAY, config.node_address()].map(|address| {
            any()
                .for_address(Must::Be, address.into())
                .for_port(Protocol::Tcp, api_relay::PUBLIC_PORT)
                .dnat(GATEWAY, Some(api_relay::LISTEN_PORT))
        }));
    }
    all.chain("prerouting", Some(("nat", PreRouting, DSTNAT)), prerouting);

    let replicas = plan.services.iter().flat_map(|it| &it.replicas);
    let local = replicas.map(|it| it.address).filter(|it| config.block.contains(*it));
    all.set(HAIRPINS, concatenation(IPV4, IPV4), 8).extend(local.map(|it| it.octets().repeat(2)));
    // Replies must come back through this router to be translated.
    let from_outside = any().came_by(Must::Be, UPLINK).for_subnet(Must::Be, config.range);
    let node = config.node_address();
    let postrouting = vec![from_outside.snat(node), any().pair_in(HAIRPINS).snat(node)];
    all.chain("postrouting", Some(("nat", PostRouting, SRCNAT)), postrouting);
}

fn isolate(all: &mut Ruleset, config: &Config, plan: &Plan, host: Ipv4Addr) {
    let any = Rule::default;
    let from = |interface| any().came_by(Must::Be, interface);
    // The host routes the range to the uplink, also for containers on its bridge.
    let stranger = from(UPLINK).source_subnet(Must::NotBe, Subnet::around(host, 32));
    let shield = vec![stranger.for_subnet(Must::Be, config.range).drop()];
    all.chain("shield", Some(("filter", PreRouting, RAW)), shield);

    let mut networks = BTreeMap::new();
    all.set(TASKS, IPV4, 4);
    for replica in plan.services.iter().flat_map(|it| &it.replicas) {
        all.set(TASKS, IPV4, 4).insert(replica.address.octets().into());
        for network in &replica.networks {
            let set = networks.entry(network).or_insert_with(|| format!("network-{network}"));
            all.set(set, IPV4, 4).insert(replica.address.octets().into());
            let fixed = replica
                .fixed
                .iter()
                .filter(|range| range.network == *network)
                .filter_map(|range| range.address);
            all.set(set, IPV4, 4).extend(fixed.map(|address| address.octets().into()));
        }
    }
    let shares = |set: &String| {
        any()
            .in_set(Must::Be, Field::Source, set)
            .in_set(Must::Be, Field::Destination, set)
            .accept()
    };
    let opened = open_namespaces(all, plan);
    all.chain("networks", None, networks.values().map(shares).chain(opened).collect());
    all.chain("refuse", None, vec![any().reset(), any().reject()]);
    let sealed = seal(all, plan);
    all.chain("sealed", None, sealed);
    let forward = vec![
        any().known().accept(),
        from(TUNNEL).leaves_by(Must::Be, TUNNEL).accept(),
        any().invalid().drop(),
        any().jump("sealed"),
        any().leaves_by(Must::Be, UPLINK).jump("refuse"),
        from(UPLINK).for_subnet(Must::Be, config.range).accept(),
        from(TUNNEL).in_set(Must::NotBe, Field::Source, TASKS).accept(),
        any().jump("networks"),
        any().jump("refuse"),
    ];
    all.chain("forward", Some(("filter", Forward, FILTER)), forward);
}

/// A replica's own node enforces this, so it also holds against a node with an outdated plan.
fn seal(all: &mut Ruleset, plan: &Plan) -> Vec<Expressions> {
    let mut rules = Vec::new();
    for (index, group) in plan.sealed.iter().enumerate() {
        let services = plan.services.iter().filter(|service| group.contains(&service.address));
        let addresses = services.flat_map(|service| &service.replicas).flat_map(|replica| {
            replica.fixed.iter().filter_map(|range| range.address).chain([replica.address])
        });
        let set = format!("sealed-{index}");
        all.set(&set, IPV4, 4).extend(addresses.map(|address| address.octets().to_vec()));
        let inward = Rule::default().in_set(Must::Be, Field::Destination, &set);
        rules.push(inward.in_set(Must::NotBe, Field::Source, &set).drop());
    }
    rules
}

/// The rule for connections across namespaces. For an isolated pod, [`restrict_ingress`] decides.
fn open_namespaces(all: &mut Ruleset, plan: &Plan) -> Option<Expressions> {
    let (networks, isolated) = (&plan.filter.open_networks, &plan.filter.ingress.isolated);
    if networks.is_empty() && isolated.is_empty() {
        return None;
    }
    let replicas = || plan.services.iter().flat_map(|service| &service.replicas);
    let open = replicas().filter(|replica| {
        isolated.contains(&replica.address) || !networks.is_disjoint(&replica.networks)
    });
    all.set(OPEN, IPV4, 4).extend(open.map(|replica| replica.address.octets().to_vec()));
    let visitors = replicas().filter(|replica| replica.is_on_default_network());
    all.set(VISITORS, IPV4, 4).extend(visitors.map(|replica| replica.address.octets().to_vec()));
    let visitor = Rule::default().in_set(Must::Be, Field::Source, VISITORS);
    Some(visitor.in_set(Must::Be, Field::Destination, OPEN).accept())
}

/// The forwarded packets that policies leave to [`isolate`].
fn exempt() -> Vec<Expressions> {
    let any = Rule::default;
    vec![any().known().accept(), any().invalid().accept(), any().pair_in(HAIRPINS).accept()]
}

/// Ingress ports and the proxy are checked on the node of entry, which sees the true source.
fn restrict_ingress(all: &mut Ruleset, config: &Config, plan: &Plan, host: Ipv4Addr) {
    if plan.filter.ingress.isolated.is_empty() {
        return;
    }
    let (any, site) = (Rule::default, Site::Router { proxy: config.node_address() });
    let from = |interface| any().came_by(Must::Be, interface);
    let check = Check::add(all, &plan.filter.ingress, Direction::Ingress, site);
    let outbound = from(UPLINK).leaves_by(Must::Be, TUNNEL);
    let own_host = from(UPLINK).source_subnet(Must::Be, Subnet::around(host, 32));
    let mut forward = exempt();
    forward.extend([
        from(TUNNEL).leaves_by(Must::Be, TUNNEL).accept(),
        from(TUNNEL).in_set(Must::NotBe, Field::Source, TASKS).accept(),
        // The destination may be an isolated pod that this node has not heard of yet.
        outbound.in_set(Must::NotBe, Field::Destination, TASKS).drop(),
        // A container that connects to an ingress port also has the host's address.
        check.when(any().redirected()),
        own_host.for_subnet(Must::Be, config.block).accept(),
        check.when(any()),
    ]);
    all.chain("policy-ingress", Some(("filter", Forward, FILTER - 1)), forward);
    // The proxy reuses its connections, so each of its packets is checked.
    let proxy = check.when(any().ip_protocol(number(Protocol::Tcp)).original_direction());
    all.chain("policy-output", Some(("filter", LocalOut, FILTER)), vec![proxy]);
}

fn restrict_egress(all: &mut Ruleset, config: &Config, plan: &Plan) {
    if plan.filter.egress.isolated.is_empty() {
        return;
    }
    let (any, site) = (Rule::default, Site::Router { proxy: config.node_address() });
    let check = Check::add(all, &plan.filter.egress, Direction::Egress, site);
    let mut forward = exempt();
    forward.push(check.when(any()));
    all.chain("policy-egress", Some(("filter", Forward, FILTER - 2)), forward);
    // Without this chain, a pod could reach other pods through the proxy.
    let input = vec![
        any().known().accept(),
        any().for_port(Protocol::Udp, dns::PORT).accept(),
        any().for_port(Protocol::Tcp, dns::PORT).accept(),
        any().for_port(Protocol::Tcp, api_relay::LISTEN_PORT).accept(),
        any().invalid().drop(),
        check.when(any()),
    ];
    all.chain("policy-input", Some(("filter", LocalIn, FILTER)), input);
}
