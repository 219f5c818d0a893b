//! The packet rules of the router namespace: load balancing and isolation. Pure.
//!
//! A connection is checked on the node where it starts, which knows its source for certain: strict
//! reverse path filtering drops any packet whose source is not its interface's own. The other node
//! checks it again, unless it has not heard of the source yet.

use std::net::Ipv4Addr;

use netlink_packet_netfilter::nftables::InetHookNumber::{Forward, PostRouting, PreRouting};

use super::plan::{Config, Plan};
use super::pools::Pools;
use super::router::{TUNNEL, UPLINK};
use crate::net::Subnet;
use crate::net::expression::{Field, Must, Rule};
use crate::net::nft::{DSTNAT, Expressions, FILTER, RAW, SRCNAT};
use crate::net::ruleset::{IPV4, Ruleset, concatenation};

/// The addresses of all tasks.
const TASKS: &str = "tasks";
/// Each local task's address, twice.
const HAIRPINS: &str = "hairpins";

/// `host` is the host's address on the uplink.
pub(super) fn of(config: &Config, plan: &Plan, host: Ipv4Addr, pools: &Pools) -> Ruleset {
    let mut all = Ruleset::default();
    balance(&mut all, config, plan, pools);
    isolate(&mut all, config, plan, host);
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
    let (mut services, mut ports) = (Vec::new(), Vec::new());
    for service in &plan.services {
        let pool = pools.get(&service.address).map_or(&[][..], Vec::as_slice);
        let chain = format!("service-{}", service.address);
        let mut rules = Vec::new();
        for port in service.selection.iter().flat_map(|it| &it.ports) {
            let mapped = format!("{chain}-{}-{}", port.protocol, port.host_port);
            all.chain(&mapped, None, choices(pool, Some(port.port)));
            rules.push(any().for_port(port.protocol, port.host_port).jump(&mapped));
        }
        rules.extend(choices(pool, None));
        all.chain(&chain, None, rules);
        services.push(any().for_address(Must::Be, service.address.into()).jump(&chain));
        for port in &service.ingress {
            let chain = format!("ingress-{}-{}", port.protocol, port.host_port);
            all.chain(&chain, None, choices(pool, Some(port.port)));
            ports.push(any().for_port(port.protocol, port.host_port).jump(&chain));
        }
    }
    all.chain("services", None, services);
    all.chain("ingress", None, ports);
    let prerouting = vec![
        any().for_subnet(Must::Be, config.range).jump("services"),
        any().came_by(Must::Be, UPLINK).for_subnet(Must::NotBe, config.range).jump("ingress"),
    ];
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

    let mut networks = std::collections::BTreeMap::new();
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
    all.chain("networks", None, networks.values().map(shares).collect());
    all.chain("refuse", None, vec![any().reset(), any().reject()]);
    let forward = vec![
        any().known().accept(),
        from(TUNNEL).leaves_by(Must::Be, TUNNEL).accept(),
        any().invalid().drop(),
        any().leaves_by(Must::Be, UPLINK).jump("refuse"),
        from(UPLINK).for_subnet(Must::Be, config.range).accept(),
        from(TUNNEL).in_set(Must::NotBe, Field::Source, TASKS).accept(),
        any().jump("networks"),
        any().jump("refuse"),
    ];
    all.chain("forward", Some(("filter", Forward, FILTER)), forward);
}
