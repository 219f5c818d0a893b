//! Keeps containers of the overlay from using the bridge to get around their networks.
//!
//! Such a container has the bridge for outbound traffic and published ports only. Its port is in
//! [`GROUP`], and these rules let it send nothing but its own addresses, to nobody but the host.
//! Ports outside the group, such as those of containers from older releases, are not affected.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use netlink_packet_netfilter::NetfilterProtoFamily;
use netlink_packet_netfilter::nftables::InetHookNumber;

use super::addresses::{Mac, Prefix6, Subnet};
use super::expression::{Field, Must, Rule, padded};
use super::nft::Table;
use super::plan::Names;
use super::ruleset::{INTERFACE, IPV4, IPV6, Ruleset, concatenation};
use super::wire::{Wire, WireError};

/// The interface group of isolated ports.
pub(super) const GROUP: u32 = 7827;

/// Before br_netfilter, which rewrites the destination of connections to published ports.
const PRIORITY: i32 = -200;

const ETHER_IPV4: u16 = 0x0800;
const ETHER_ARP: u16 = 0x0806;
const ETHER_IPV6: u16 = 0x86dd;

const SOURCES: &str = "sources";
const SOURCES6: &str = "sources6";
const CHECK: &str = "check";

/// The rules as they were last written.
#[derive(Debug, Default)]
pub(super) struct Isolation {
    written: Option<Ruleset>,
}

impl Isolation {
    /// Allows each of these addresses on the port that is named after it.
    pub(super) fn write(
        &mut self,
        wire: &mut Wire,
        names: &Names,
        (subnet, prefix): (Subnet, Option<Prefix6>),
        addresses: &BTreeSet<Ipv4Addr>,
    ) -> Result<(), WireError> {
        let mut wanted = rules(names, subnet, prefix);
        let (mut four, mut six) = (Vec::new(), Vec::new());
        for address in addresses {
            let port = padded(&names.cable(subnet, *address));
            four.push([&port[..], &address.octets()].concat());
            six.extend(
                prefix.map(|it| [&port[..], &it.nth(subnet.number(*address)).octets()].concat()),
            );
        }
        *sources(&mut wanted) = four.into_iter().collect();
        *sources6(&mut wanted) = six.into_iter().collect();
        let table = Table::new(NetfilterProtoFamily::Bridge, &names.table);
        let before = self.written.take();
        if before.is_none_or(|before| wanted.write(wire, table, Some(&before)).is_err()) {
            wanted.replace(wire, table)?;
        }
        self.written = Some(wanted);
        Ok(())
    }

    /// Whether all rules are in the kernel. If not, the next write restores them.
    pub(super) fn is_whole(&mut self, wire: &mut Wire, names: &Names) -> Result<bool, WireError> {
        let table = Table::new(NetfilterProtoFamily::Bridge, &names.table);
        if let Some(written) = &self.written
            && !written.is_written(wire, table)?
        {
            self.written = None;
        }
        Ok(self.written.is_some())
    }
}

fn sources(rules: &mut Ruleset) -> &mut BTreeSet<Vec<u8>> {
    rules.set(SOURCES, concatenation(INTERFACE, IPV4), 20)
}

fn sources6(rules: &mut Ruleset) -> &mut BTreeSet<Vec<u8>> {
    rules.set(SOURCES6, concatenation(INTERFACE, IPV6), 32)
}

fn rules(names: &Names, subnet: Subnet, prefix: Option<Prefix6>) -> Ruleset {
    let (any, gateway) = (Rule::default, subnet.gateway());
    let of = |kind| any().ether_type(kind);
    let mut check = vec![
        any().input_and(Must::NotBe, Field::MacSource, SOURCES).drop(),
        any().multicast(Must::NotBe).for_mac(Must::NotBe, Mac::of(gateway)).drop(),
        of(ETHER_IPV4).for_subnet(Must::Be, subnet).for_address(Must::NotBe, gateway.into()).drop(),
        of(ETHER_IPV4).input_and(Must::Be, Field::Source, SOURCES).accept(),
        of(ETHER_ARP).input_and(Must::Be, Field::ArpSender, SOURCES).accept(),
    ];
    if let Some(prefix) = prefix {
        let neighbours = of(ETHER_IPV6).for_prefix(prefix);
        check.push(neighbours.for_address(Must::NotBe, prefix.gateway().into()).drop());
        check.push(of(ETHER_IPV6).input_and(Must::Be, Field::Source6, SOURCES6).accept());
    }
    check.push(any().drop());

    // Other agents on this host use the same group, so the rules also name the bridge's ports.
    let mut all = Ruleset::default();
    sources(&mut all);
    sources6(&mut all);
    all.chain(CHECK, None, check);
    let isolated = || any().input_group(GROUP).input_prefix(&names.cable_prefix());
    let hook = |hook| Some(("filter", hook, PRIORITY));
    all.chain("prerouting", hook(InetHookNumber::PreRouting), vec![isolated().jump(CHECK)]);
    all.chain(
        "forward",
        hook(InetHookNumber::Forward),
        vec![isolated().multicast(Must::Be).drop()],
    );
    all
}
