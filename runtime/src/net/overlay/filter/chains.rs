//! Turns an allow list into nftables chains and sets. Pure.
//!
//! An allowed packet is accepted, which ends only its base chain. Each direction therefore needs a
//! base chain of its own.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use super::{AllowList, PortRange};
use crate::net::expression::{Field, Must, Rule, octets};
use crate::net::nft::Expressions;
use crate::net::plan::Family;
use crate::net::ruleset::{IPV4, IPV6, Ruleset};

#[derive(Clone, Copy, Debug)]
pub(in crate::net) enum Direction {
    Ingress,
    Egress,
}

/// Where the packets are checked.
#[derive(Clone, Copy, Debug)]
pub(in crate::net) enum Site<'a> {
    /// `proxy` is the source address of the HTTP proxy.
    Router { proxy: Ipv4Addr },
    /// `pods` pairs cluster addresses with addresses on the bridge.
    Bridge { family: Family, pods: &'a [(Ipv4Addr, IpAddr)] },
}

impl Site<'_> {
    fn family(self) -> Family {
        match self {
            Self::Router { .. } => Family::V4,
            Self::Bridge { family, .. } => family,
        }
    }

    /// The addresses that these pods have here.
    fn keys(self, wanted: &BTreeSet<Ipv4Addr>) -> BTreeSet<Vec<u8>> {
        match self {
            Self::Router { .. } => wanted.iter().map(|pod| pod.octets().to_vec()).collect(),
            Self::Bridge { pods, .. } => {
                let present = pods.iter().filter(|(pod, _)| wanted.contains(pod));
                present.map(|(_, address)| octets(*address)).collect()
            }
        }
    }
}

/// A chain that decides on the packets of isolated pods, and a set of those pods.
#[derive(Debug)]
pub(in crate::net) struct Check {
    name: String,
    pod: Field,
}

impl Check {
    /// Adds the chain and all that it refers to.
    pub(in crate::net) fn add(
        all: &mut Ruleset,
        list: &AllowList,
        direction: Direction,
        site: Site<'_>,
    ) -> Self {
        let (version, key_type, key_bytes, source, destination) = match site.family() {
            Family::V4 => (4, IPV4, 4, Field::Source, Field::Destination),
            Family::V6 => (6, IPV6, 16, Field::Source6, Field::Destination6),
        };
        let (name, pod, peer) = match direction {
            Direction::Ingress => (format!("to-pods{version}"), destination, source),
            Direction::Egress => (format!("from-pods{version}"), source, destination),
        };
        *all.set(&name, key_type, key_bytes) = site.keys(&list.isolated);
        let mut rules = Vec::new();
        for (number, grant) in list.grants.iter().enumerate() {
            let (name, pods) = (format!("{name}-{number}"), site.keys(&grant.pods));
            if pods.is_empty() {
                continue;
            }
            *all.set(&name, key_type, key_bytes) = pods;
            all.chain(&name, None, port_rules(grant.ports.as_deref()));
            let selected = || Rule::default().in_set(Must::Be, pod, &name);
            if let Site::Router { proxy } = site {
                let (set, mut peers) = (format!("{name}-peers"), site.keys(&grant.peers));
                peers.extend(grant.admits_proxy.then(|| proxy.octets().to_vec()));
                *all.set(&set, key_type, key_bytes) = peers;
                rules.push(selected().in_set(Must::Be, peer, &set).jump(&name));
            }
            let is_ipv4 = site.family() == Family::V4;
            let ranges = grant.ranges.iter().filter(|range| range.start().is_ipv4() == is_ipv4);
            rules.extend(ranges.map(|range| selected().in_range(peer, range).jump(&name)));
        }
        match site {
            Site::Router { .. } => {
                rules.extend([Rule::default().reset(), Rule::default().reject()]);
            }
            // Older kernels cannot reject a packet before it is routed.
            Site::Bridge { .. } => rules.push(Rule::default().drop()),
        }
        all.chain(&name, None, rules);
        Self { name, pod }
    }

    /// The rule that checks the packets which match `condition`.
    pub(in crate::net) fn when(&self, condition: Rule) -> Expressions {
        condition.in_set(Must::Be, self.pod, &self.name).jump(&self.name)
    }
}

fn port_rules(ports: Option<&[PortRange]>) -> Vec<Expressions> {
    let Some(ports) = ports else { return vec![Rule::default().accept()] };
    let rule = |range: &PortRange| {
        Rule::default().ip_protocol(range.protocol).for_ports(range.first, range.last).accept()
    };
    ports.iter().map(rule).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::overlay::Grant;

    #[test]
    fn the_bridge_gets_only_its_own_pods_and_the_ranges_of_one_family() {
        let ip = |text: &str| text.parse::<IpAddr>().expect("an address");
        let (local, remote) = (Ipv4Addr::new(10, 64, 0, 3), Ipv4Addr::new(10, 64, 4, 3));
        let grant = |pod: Ipv4Addr| Grant {
            pods: [pod].into(),
            ranges: vec![ip("192.0.2.0")..=ip("192.0.2.9"), ip("2001:db8::")..=ip("2001:db8::9")],
            ..Grant::default()
        };
        let grants = vec![grant(local), grant(remote)];
        let list = AllowList { isolated: [local, remote].into(), grants };
        let (mut all, pods) = (Ruleset::default(), [(local, ip("fd00::2"))]);
        let site = Site::Bridge { family: Family::V6, pods: &pods };
        Check::add(&mut all, &list, Direction::Ingress, site);
        assert_eq!(all.sets["to-pods6"].keys, BTreeSet::from([octets(ip("fd00::2"))]));
        assert_eq!(all.chains["to-pods6"].rules[1..], [Rule::default().drop()]);
    }
}
