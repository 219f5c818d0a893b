//! Where this node can be reached, as others should be told.
//!
//! A socket bound to all interfaces listens on many addresses, and some mean
//! nothing elsewhere: loopback, link-local, the inside of container bridges.
//! Those are told only where nothing better exists or they were asked for.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use libp2p::Multiaddr;
use libp2p::multiaddr::Protocol;

use crate::api::Transport;

/// Interfaces that lead into containers on this host.
const INNER_INTERFACES: [&str; 9] =
    ["docker", "veth", "br-", "virbr", "star-", "podman", "cni", "lxcbr", "lxdbr"];

/// IPv6 multiaddrs are announced up to this total. Peers reject a card with more than 32, and
/// relays add theirs.
const ANNOUNCED_MAX: usize = 24;

/// `IFA_F_TEMPORARY`: a privacy address, which the kernel replaces regularly.
const TEMPORARY: u32 = 1;

/// Whether any interface has an IPv6 address.
pub(crate) fn has_ipv6() -> bool {
    !Interfaces::read().v6.is_empty()
}

pub(crate) fn is_ipv6(address: &Multiaddr) -> bool {
    matches!(ip_of(address), Some(IpAddr::V6(_)))
}

pub(crate) fn is_ipv6_link_local(address: &Multiaddr) -> bool {
    matches!(ip_of(address), Some(IpAddr::V6(ip)) if ip.is_unicast_link_local())
}

/// The multiaddrs to listen on for one socket address.
pub(crate) fn listen_addresses(socket: SocketAddr) -> [Multiaddr; 2] {
    let ip = Multiaddr::from(socket.ip());
    [
        ip.clone().with(Protocol::Udp(socket.port())).with(Protocol::QuicV1),
        ip.with(Protocol::Tcp(socket.port())),
    ]
}

/// Whether an address leads through another member.
pub(crate) fn is_relayed(address: &Multiaddr) -> bool {
    address.iter().any(|part| part == Protocol::P2pCircuit)
}

/// Over what an address leads; `None` if this node cannot dial it.
pub(crate) fn transport_of(address: &Multiaddr) -> Option<Transport> {
    if is_relayed(address) {
        return Some(Transport::Relayed);
    }
    let parts: Vec<_> = address.iter().collect();
    match parts.as_slice() {
        [Protocol::Ip4(_) | Protocol::Ip6(_), Protocol::Udp(_), Protocol::QuicV1, ..] => {
            Some(Transport::Quic)
        }
        [Protocol::Ip4(_) | Protocol::Ip6(_), Protocol::Tcp(_), ..] => Some(Transport::Tcp),
        _ => None,
    }
}

/// Whose socket an address leads to at once.
pub(crate) fn ip_of(address: &Multiaddr) -> Option<IpAddr> {
    if is_relayed(address) {
        return None;
    }
    match address.iter().next()? {
        Protocol::Ip4(ip) => Some(ip.into()),
        Protocol::Ip6(ip) => Some(ip.into()),
        _ => None,
    }
}

/// Of the addresses that sockets listen on, those to announce.
pub(crate) fn announceable(listening: &[Multiaddr], asked: &[SocketAddr]) -> Vec<Multiaddr> {
    let routes = Interfaces::read();
    let rank = |address: &Multiaddr| match ip_of(address) {
        Some(ip) if asked.iter().any(|socket| socket.ip() == ip) => 0,
        Some(ip) if ip.is_loopback() => 2,
        Some(IpAddr::V6(ip)) if ip.is_unicast_link_local() => 3,
        Some(ip) if routes.name_of(ip).is_some_and(|name| is_inner(&name)) => 2,
        Some(IpAddr::V6(ip)) if routes.is_temporary(ip) => 1,
        Some(_) => 0,
        None => 3,
    };
    let best = listening.iter().map(rank).min().unwrap_or_default();
    let chosen = listening.iter().filter(|address| rank(address) == best && best < 3);
    // IPv4 comes first, because tokens and relays keep only the first addresses.
    let (mut ipv6, ipv4): (Vec<Multiaddr>, Vec<Multiaddr>) = chosen.cloned().partition(is_ipv6);
    ipv6.truncate(ANNOUNCED_MAX.saturating_sub(ipv4.len()));
    [ipv4, ipv6].concat()
}

fn is_inner(name: &str) -> bool {
    INNER_INTERFACES.iter().any(|prefix| name.starts_with(prefix))
}

/// Which interface has which network, as far as the kernel tells in text.
#[derive(Debug, Default)]
struct Interfaces {
    v4: Vec<(String, u32, u32)>,
    /// Interface, address and flags.
    v6: Vec<(String, u128, u32)>,
}

impl Interfaces {
    fn read() -> Self {
        let text = |path| fs::read_to_string(path).unwrap_or_default();
        let mut all = Self::parse(&text("/proc/net/route"), &text("/proc/net/if_inet6"));
        // A floating address has a label of its own, and may lead to another node at any time.
        for labelled in if_addrs::get_if_addrs().unwrap_or_default() {
            if let (IpAddr::V4(ip), true) = (labelled.ip(), is_inner(&labelled.name)) {
                all.v4.push((labelled.name, ip.to_bits(), u32::MAX));
            }
        }
        all
    }

    fn parse(routes: &str, inet6: &str) -> Self {
        let v4 = routes.lines().skip(1).filter_map(|line| {
            let columns: Vec<_> = line.split_whitespace().collect();
            // Little-endian hex, as the kernel keeps it.
            let number = |at: usize| u32::from_str_radix(columns.get(at)?, 16).ok();
            let (network, mask) = (number(1)?.swap_bytes(), number(7)?.swap_bytes());
            Some(((*columns.first()?).to_owned(), network, mask))
        });
        let v6 = inet6.lines().filter_map(|line| {
            let columns: Vec<_> = line.split_whitespace().collect();
            let ip = u128::from_str_radix(columns.first()?, 16).ok()?;
            let flags = u32::from_str_radix(columns.get(4)?, 16).ok()?;
            Some(((*columns.get(5)?).to_owned(), ip, flags))
        });
        Self { v4: v4.collect(), v6: v6.collect() }
    }

    fn is_temporary(&self, ip: Ipv6Addr) -> bool {
        self.v6.iter().any(|(_, own, flags)| *own == ip.to_bits() && flags & TEMPORARY != 0)
    }

    fn name_of(&self, ip: IpAddr) -> Option<String> {
        match ip {
            IpAddr::V4(ip) => {
                let ip = Ipv4Addr::to_bits(ip);
                let on = self.v4.iter().filter(|(_, net, mask)| *mask != 0 && ip & mask == *net);
                on.max_by_key(|(_, _, mask)| *mask).map(|(name, ..)| name.clone())
            }
            IpAddr::V6(ip) => {
                let ip = ip.to_bits();
                self.v6.iter().find(|(_, own, _)| *own == ip).map(|(name, ..)| name.clone())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_inside_of_this_host_is_not_announced_unless_asked() {
        let at = |text: &str| text.parse::<Multiaddr>().expect("multiaddr");
        let outside = at("/ip4/203.0.113.7/udp/1/quic-v1");
        let loopback = at("/ip4/127.0.0.1/udp/1/quic-v1");
        let any: SocketAddr = "0.0.0.0:1".parse().expect("socket");
        let local: SocketAddr = "127.0.0.1:1".parse().expect("socket");
        let both = [loopback.clone(), outside.clone()];
        assert_eq!(announceable(&both, &[any]), std::slice::from_ref(&outside));
        assert_eq!(announceable(&both, &[any, local]), both);
        let alone = std::slice::from_ref(&loopback);
        assert_eq!(announceable(alone, &[any]), alone);
    }

    #[test]
    fn many_ipv6_addresses_neither_displace_ipv4_nor_overflow_the_card() {
        let texts = (1..=40).map(|host| format!("/ip6/2001:db8::{host}/tcp/1"));
        let texts = texts.chain(["/ip4/203.0.113.7/tcp/1".to_owned()]);
        let listening: Vec<Multiaddr> = texts.map(|it| it.parse().expect("multiaddr")).collect();
        let announced = announceable(&listening, &[]);
        assert_eq!((announced.len(), announced.first()), (ANNOUNCED_MAX, listening.last()));
    }

    #[test]
    fn interfaces_are_told_by_their_networks() {
        let routes = "Iface\tDestination\tGateway\tFlags\tRefCnt\tUse\tMetric\tMask\tMTU\n\
                      eth0\t00000000\t0100000A\t0003\t0\t0\t0\t00000000\t0\n\
                      docker0\t000011AC\t00000000\t0001\t0\t0\t0\t0000FFFF\t0\n";
        let inet6 = "fe800000000000000000000000000001 02 40 20 80 veth12\n";
        let found = Interfaces::parse(routes, inet6);
        let name = |text: &str| found.name_of(text.parse().expect("ip"));
        assert_eq!(name("172.17.0.1").as_deref(), Some("docker0"));
        assert_eq!(name("10.0.0.5"), None);
        assert_eq!(name("fe80::1").as_deref(), Some("veth12"));
        assert!(is_inner("docker0") && !is_inner("eth0"));
    }
}
