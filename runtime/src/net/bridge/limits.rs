//! Limits the ingress ports of services that run elsewhere to some addresses of this host. Pure.
//!
//! The rules check forwarded packets that were redirected to the bridge. They therefore affect neither
//! the host's own connections nor the traffic that it routes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use netlink_packet_netfilter::nftables::InetHookNumber::Forward;

use crate::container::Protocol;
use crate::net::addresses::Subnet;
use crate::net::expression::{Must, Rule};
use crate::net::nft::FILTER;
use crate::net::publish::number;
use crate::net::route::Address;
use crate::net::ruleset::Ruleset;

const PORTS: &str = "limited-ports";

/// An address at which a port is open, for packets that arrive on the interface with this index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Entrance {
    pub(crate) address: Ipv4Addr,
    interface: u32,
}

impl From<&Address> for Entrance {
    fn from(own: &Address) -> Self {
        Self { address: own.address, interface: own.index }
    }
}

/// The ranges of host ports that are not open on all addresses, by their first and last ports.
pub(crate) type Limits = BTreeMap<(Protocol, u16, u16), BTreeSet<Entrance>>;

/// The host's addresses in the subnets of `nodes`, and the floating addresses of its subnets. Those are
/// included before the host takes them, so that a takeover needs no agent.
pub(in crate::net) fn entrances(
    own: &[Address],
    nodes: &BTreeSet<Ipv4Addr>,
    floating: &[Ipv4Addr],
) -> BTreeSet<Entrance> {
    let mut all = BTreeSet::new();
    for own in own.iter().filter(|own| !own.address.is_loopback()) {
        let subnet = Subnet::around(own.address, own.prefix);
        let shared = nodes.iter().any(|node| subnet.contains(*node)).then_some(own.address);
        let floating = floating.iter().copied().filter(|address| subnet.contains(*address));
        all.extend(
            floating.chain(shared).map(|address| Entrance { address, interface: own.index }),
        );
    }
    all
}

pub(super) fn add_rules(all: &mut Ruleset, limits: &Limits, bridge: &str) {
    if limits.is_empty() {
        return;
    }
    let (any, mut chains, mut ports) = (Rule::default, BTreeMap::new(), Vec::new());
    for ((protocol, first, last), entrances) in limits {
        let next = chains.len();
        let chain = chains.entry(entrances).or_insert_with(|| format!("entrances-{next}"));
        ports.push(any().for_original_ports(*protocol, *first, *last).jump(chain));
    }
    for (entrances, chain) in chains {
        let admit = |entrance: &Entrance| {
            any().input_index(entrance.interface).for_original_address(entrance.address).accept()
        };
        let rules = entrances.iter().map(admit).chain([any().reset(), any().drop()]);
        all.chain(&chain, None, rules.collect());
    }
    all.chain(PORTS, None, ports);
    let inward = any().came_by(Must::NotBe, bridge).leaves_by(Must::Be, bridge);
    let rules = vec![
        // A TCP connection may finish after a replica has moved. A UDP flow would never end.
        any().ip_protocol(number(Protocol::Tcp)).known().accept(),
        inward.redirected().original_direction().jump(PORTS),
    ];
    all.chain("limit-forward", Some(("filter", Forward, FILTER)), rules);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ip(text: &str) -> Ipv4Addr {
        text.parse().expect("an address")
    }

    #[test]
    fn a_port_opens_on_shared_subnets_and_floating_addresses() {
        let own = [(1, "127.0.0.1", 8), (2, "192.0.2.2", 24), (2, "198.51.100.2", 24)];
        let own = own.into_iter().chain([(3, "203.0.113.2", 24)]);
        let own = Vec::from_iter(own.map(|(index, address, prefix)| Address {
            index,
            address: ip(address),
            prefix,
            label: String::new(),
        }));
        let open = |node: &str, floating: &[Ipv4Addr]| {
            let all = entrances(&own, &[ip(node)].into(), floating);
            Vec::from_iter(all.iter().map(|entrance| (entrance.interface, entrance.address)))
        };
        assert_eq!(open("192.0.2.1", &[]), [(2, ip("192.0.2.2"))]);
        assert!(open("172.16.0.2", &[]).is_empty());
        assert!(open("127.0.0.1", &[]).is_empty());
        let floating = [ip("203.0.113.50"), ip("10.0.0.50")];
        assert_eq!(open("172.16.0.2", &floating), [(3, floating[0])]);
    }

    #[test]
    fn ports_with_the_same_entrances_share_a_chain() {
        let lan = BTreeSet::from([Entrance { address: ip("192.0.2.2"), interface: 2 }]);
        let mut all = Ruleset::default();
        add_rules(&mut all, &Limits::new(), "star-a");
        assert!(all.chains.is_empty());
        let limits = Limits::from([
            ((Protocol::Tcp, 53, 53), lan.clone()),
            ((Protocol::Tcp, 80, 82), BTreeSet::new()),
            ((Protocol::Udp, 53, 53), lan),
        ]);
        add_rules(&mut all, &limits, "star-a");
        assert_eq!((all.chains.len(), all.chains[PORTS].rules.len()), (4, 3));
        assert_eq!(
            all.chains["entrances-1"].rules,
            [Rule::default().reset(), Rule::default().drop()]
        );
    }
}
