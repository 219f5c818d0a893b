//! The interface on a floating address's LAN: finds it, adds the address, and sends and reads ARP.
//!
//! ARP uses a packet socket, so the host's IP firewall needs no rule.

use std::io;
use std::net::Ipv4Addr;
use std::os::fd::OwnedFd;

use etherparse::{ArpEthIpv4Packet, ArpOperation, ArpPacket, EtherType, Ethernet2Header};
use netlink_packet_core::{NLM_F_CREATE, NLM_F_REPLACE};
use netlink_packet_route::address::{AddressAttribute, AddressMessage, CacheInfo};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};
use rustix::net::{RecvFlags, SendFlags};

use crate::net::route::{self, Address};
use crate::net::wire::{Wire, WireError};
use crate::net::{Mac, Subnet};
use crate::sys;

/// Marks the address as ours. Its prefix also keeps the agent from announcing it to members.
const LABEL: &str = "star-float";

/// The kernel removes the address this long after its last renewal, as when the daemon has died.
const LIFETIME_SECONDS: u32 = 10;

const BROADCAST: Mac = Mac([0xff; 6]);
/// So many frames are read at a time.
const FRAMES_MAX: usize = 4096;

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

#[derive(Debug)]
pub(super) struct Arp {
    socket: OwnedFd,
    own: Mac,
}

impl Arp {
    pub(super) fn open(interface: &Interface) -> io::Result<Self> {
        let socket = sys::packet_socket(interface.index, EtherType::ARP.0)?;
        Ok(Self { socket, own: interface.mac })
    }

    /// Asks who has `target`. A frame that cannot be sent is lost like any other.
    pub(super) fn request(&self, to: Option<Mac>, sender: Ipv4Addr, target: Ipv4Addr) {
        let header = Ethernet2Header {
            source: self.own.0,
            destination: to.unwrap_or(BROADCAST).0,
            ether_type: EtherType::ARP,
        };
        let packet = ArpEthIpv4Packet {
            operation: ArpOperation::REQUEST,
            sender_mac: self.own.0,
            sender_ipv4: sender.octets(),
            target_mac: [0; 6],
            target_ipv4: target.octets(),
        };
        let frame = [&header.to_bytes()[..], &packet.to_bytes()].concat();
        let _ = rustix::net::send(&self.socket, &frame, SendFlags::DONTWAIT);
    }

    /// The senders of the frames that other machines have sent since the last call.
    pub(super) fn senders(&self) -> impl Iterator<Item = (Ipv4Addr, Mac)> {
        let read = || {
            let mut frame = [0; 64];
            let (length, _) =
                rustix::net::recv(&self.socket, &mut frame[..], RecvFlags::DONTWAIT).ok()?;
            Some(sender(&frame[..length]))
        };
        std::iter::from_fn(read).take(FRAMES_MAX).flatten().filter(|(_, mac)| *mac != self.own)
    }
}

fn sender(frame: &[u8]) -> Option<(Ipv4Addr, Mac)> {
    let (_, payload) = Ethernet2Header::from_slice(frame).ok()?;
    let packet = ArpPacket::from_slice(payload).ok()?.try_eth_ipv4().ok()?;
    Some((packet.sender_ipv4_addr(), Mac(packet.sender_mac)))
}
