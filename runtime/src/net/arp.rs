//! Sends and reads ARP on one interface. It uses a packet socket, so the host's IP firewall needs no rule.

use std::io;
use std::net::Ipv4Addr;
use std::os::fd::OwnedFd;

use etherparse::{ArpEthIpv4Packet, ArpOperation, ArpPacket, EtherType, Ethernet2Header};
use rustix::net::{RecvFlags, SendFlags};

use super::Mac;
use crate::sys;

const BROADCAST: Mac = Mac([0xff; 6]);
/// So many frames are read at a time.
const FRAMES_MAX: usize = 4096;

#[derive(Debug)]
pub(super) struct Arp {
    socket: OwnedFd,
    own: Mac,
}

impl Arp {
    pub(super) fn open(index: u32, own: Mac) -> io::Result<Self> {
        let socket = sys::packet_socket(index, EtherType::ARP.0)?;
        Ok(Self { socket, own })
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
