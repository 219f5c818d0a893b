//! The interface on a floating address's LAN: finds it, and adds the address.

use std::net::Ipv4Addr;

use netlink_packet_core::{NLM_F_CREATE, NLM_F_REPLACE};
use netlink_packet_route::address::{AddressAttribute, AddressMessage, CacheInfo};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};

use crate::net::route::{self, Address};
use crate::net::wire::{Wire, WireError};
use crate::net::{Mac, Subnet};

/// Marks the address as ours. Its prefix also keeps the agent from announcing it to members.
const LABEL: &str = "star-float";

/// The kernel removes the address this long after its last renewal, as when the daemon has died.
const LIFETIME_SECONDS: u32 = 10;

/// An Ethernet interface that has a link, and an address of its own in the same subnet.
#[derive(Clone, Copy, Debug)]
pub(super) struct Interface {
    pub(super) index: u32,
    pub(super) mac: Mac,
    pub(super) own: Ipv4Addr,
    pub(super) subnet: Subnet,
}

impl Interface {
    pub(super) fn find(
        wire: &mut Wire,
        all: &[Address],
        floating: Ipv4Addr,
    ) -> Result<Option<Self>, WireError> {
        for own in all.iter().filter(|own| own.label != LABEL) {
            let subnet = Subnet::around(own.address, own.prefix);
            if !subnet.contains(floating) {
                continue;
            }
            let link = route::link_at(wire, own.index)?;
            let link = link.filter(|link| link.has_carrier && !link.name.starts_with("star-"));
            if let Some(mac) = link.and_then(|link| link.mac) {
                return Ok(Some(Self { index: own.index, mac, own: own.address, subnet }));
            }
        }
        Ok(None)
    }

    /// The host's default gateway, if it is on this LAN.
    pub(super) fn gateway(&self, wire: &mut Wire) -> Result<Option<Ipv4Addr>, WireError> {
        let defaults = route::routes(wire)?.into_iter().filter(|route| route.to.prefix() == 0);
        Ok(defaults.filter_map(|route| route.via).find(|via| self.subnet.contains(*via)))
    }
}

pub(super) fn is_floating(address: &Address) -> bool {
    address.label == LABEL
}

/// Adds the address, or renews its lifetime. As a /32 it adds no route and is nobody's source.
pub(super) fn add(wire: &mut Wire, index: u32, address: Ipv4Addr) -> Result<(), WireError> {
    let (mut message, mut lifetime) = (message(index, address), CacheInfo::default());
    (lifetime.ifa_valid, lifetime.ifa_preferred) = (LIFETIME_SECONDS, LIFETIME_SECONDS);
    message.attributes.push(AddressAttribute::CacheInfo(lifetime));
    wire.ask(NLM_F_CREATE | NLM_F_REPLACE, RouteNetlinkMessage::NewAddress(message))
}

/// Removes it if it has our label.
pub(super) fn remove(wire: &mut Wire, index: u32, address: Ipv4Addr) -> Result<(), WireError> {
    match wire.ask(0, RouteNetlinkMessage::DelAddress(message(index, address))) {
        Err(error) if error.is(&[libc::EADDRNOTAVAIL, libc::ENODEV]) => Ok(()),
        done => done,
    }
}

fn message(index: u32, address: Ipv4Addr) -> AddressMessage {
    let mut message = AddressMessage::default();
    message.header.family = AddressFamily::Inet;
    message.header.prefix_len = 32;
    message.header.index = index;
    message.attributes = vec![
        AddressAttribute::Local(address.into()),
        AddressAttribute::Address(address.into()),
        AddressAttribute::Label(LABEL.to_owned()),
    ];
    message
}
