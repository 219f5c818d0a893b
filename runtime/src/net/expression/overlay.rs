//! The expressions that only the overlay's rules use: sets, ranges, random choice and rejection.
//!
//! The numbers are those of `linux/netfilter/nf_tables.h`, which are kernel ABI.

use std::net::{IpAddr, Ipv4Addr};
use std::ops::RangeInclusive;

use netlink_packet_core::DefaultNla;
use netlink_packet_netfilter::nftables::{
    Expressions, Lookup, MetaKey, Operator, Payload, Register,
};

use super::{
    CT_DREG, CT_KEY, CT_STATE, DESTINATION_ADDRESS, DESTINATION_ADDRESS6, DESTINATION_PORT, Must,
    NAT_DESTINATION, NETWORK_HEADER, NFPROTO_IPV4, NFPROTO_IPV6, Rule, SOURCE_ADDRESS,
    SOURCE_ADDRESS6, TRANSPORT_HEADER, other,
};
use crate::container::Protocol;
use crate::net::addresses::{Mac, Prefix6, Subnet};
use crate::net::nft::Expressions as Finished;
use crate::net::plan::Family;
use crate::net::publish::number;

const LINK_HEADER: u32 = 0;
const ETHER_TYPE: u32 = 12;
const CT_INVALID: u32 = 1;
const CT_UNTRACKED: u32 = 1 << 6;
const CT_DIRECTION: u32 = 1;
const CT_ORIGINAL: u8 = 0;
/// The keys of a connection's destination, and the attribute that chooses a direction for them.
const CT_PORT: u32 = 12;
const CT_ADDRESS: u32 = 20;
const CT_OF_DIRECTION: u16 = 3;
const NAT_SOURCE: u32 = 0;
const LOOKUP_INVERTED: u32 = 1;

const NUMGEN_DREG: u16 = 1;
const NUMGEN_MODULUS: u16 = 2;
const NUMGEN_TYPE: u16 = 3;
const NUMGEN_RANDOM: u32 = 1;

const REJECT_TYPE: u16 = 1;
const REJECT_CODE: u16 = 2;
const REJECT_ICMP: u32 = 0;
const REJECT_RESET: u32 = 1;
const PORT_UNREACHABLE: u8 = 3;

/// An address in a packet.
#[derive(Clone, Copy, Debug)]
pub(in crate::net) enum Field {
    Source,
    Destination,
    Source6,
    Destination6,
    ArpSender,
    /// The last four bytes of the source MAC, which repeat the IPv4 address; see [`Mac::of`].
    MacSource,
}

impl Field {
    fn load(self, register: Register) -> Expressions {
        let (base, offset, bytes) = match self {
            Self::Source => (NETWORK_HEADER, SOURCE_ADDRESS, 4),
            Self::Destination => (NETWORK_HEADER, DESTINATION_ADDRESS, 4),
            Self::Source6 => (NETWORK_HEADER, SOURCE_ADDRESS6, 16),
            Self::Destination6 => (NETWORK_HEADER, DESTINATION_ADDRESS6, 16),
            Self::ArpSender => (NETWORK_HEADER, 14, 4),
            Self::MacSource => (LINK_HEADER, 8, 4),
        };
        Expressions::Payload(vec![
            Payload::DestinationRegister(register),
            Payload::Base(base),
            Payload::Offset(offset),
            Payload::Len(bytes),
        ])
    }
}

pub(in crate::net) fn octets(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    }
}

impl Rule {
    pub(in crate::net) fn source_subnet(self, must: Must, subnet: Subnet) -> Self {
        self.load(NETWORK_HEADER, SOURCE_ADDRESS, 4).within(must, subnet)
    }

    /// The last byte of the IPv4 destination has these bits.
    pub(in crate::net) fn for_address_ending(self, mask: u8, bits: u8) -> Self {
        self.load(NETWORK_HEADER, DESTINATION_ADDRESS, 4)
            .masked([0, 0, 0, mask])
            .compare(Must::Be, vec![0, 0, 0, bits])
    }

    pub(in crate::net) fn for_prefix(self, prefix: Prefix6) -> Self {
        self.load(NETWORK_HEADER, DESTINATION_ADDRESS6, 8).compare(Must::Be, prefix.octets().into())
    }

    pub(in crate::net) fn input_group(self, group: u32) -> Self {
        self.load_meta(MetaKey::Iifgroup).compare(Must::Be, group.to_ne_bytes().into())
    }

    pub(in crate::net) fn input_index(self, index: u32) -> Self {
        self.load_meta(MetaKey::Iif).compare(Must::Be, index.to_ne_bytes().into())
    }

    pub(in crate::net) fn ether_type(self, kind: u16) -> Self {
        self.load(LINK_HEADER, ETHER_TYPE, 2).compare(Must::Be, kind.to_be_bytes().into())
    }

    pub(in crate::net) fn for_mac(self, must: Must, mac: Mac) -> Self {
        self.load(LINK_HEADER, 0, 6).compare(must, mac.0.into())
    }

    /// The frame is multicast or broadcast.
    pub(in crate::net) fn multicast(self, must: Must) -> Self {
        self.load(LINK_HEADER, 0, 4).masked([1, 0, 0, 0]).compare(must, vec![1, 0, 0, 0])
    }

    pub(in crate::net) fn invalid(self) -> Self {
        self.tracked(CT_STATE, CT_INVALID)
    }

    pub(in crate::net) fn untracked(self) -> Self {
        self.tracked(CT_STATE, CT_UNTRACKED)
    }

    /// The packet comes from the side that opened the connection.
    pub(in crate::net) fn original_direction(mut self) -> Self {
        self.0.push(other("ct", &[(CT_DREG, 1), (CT_KEY, CT_DIRECTION)]));
        self.compare(Must::Be, vec![CT_ORIGINAL])
    }

    /// The connection was opened to one of these IPv4 ports, before any translation.
    pub(in crate::net) fn for_original_ports(
        self,
        protocol: Protocol,
        first: u16,
        last: u16,
    ) -> Self {
        let rule = self.ip_version(Family::V4).ip_protocol(number(protocol));
        rule.load_original(CT_PORT).between(first.to_be_bytes().into(), last.to_be_bytes().into())
    }

    /// The connection was opened to this address, before any translation.
    pub(in crate::net) fn for_original_address(self, address: Ipv4Addr) -> Self {
        self.load_original(CT_ADDRESS).compare(Must::Be, address.octets().into())
    }

    fn load_original(mut self, key: u32) -> Self {
        self.0.push(Expressions::Other {
            expression_type: "ct".to_owned(),
            attributes: vec![
                DefaultNla::new(CT_DREG, 1_u32.to_be_bytes().into()),
                DefaultNla::new(CT_KEY, key.to_be_bytes().into()),
                DefaultNla::new(CT_OF_DIRECTION, vec![CT_ORIGINAL]),
            ],
        });
        self
    }

    pub(in crate::net) fn ip_version(self, family: Family) -> Self {
        let version = if family == Family::V4 { NFPROTO_IPV4 } else { NFPROTO_IPV6 };
        self.load_meta(MetaKey::Nfproto).compare(Must::Be, vec![version as u8])
    }

    pub(in crate::net) fn ip_protocol(self, protocol: u8) -> Self {
        self.load_meta(MetaKey::L4Proto).compare(Must::Be, vec![protocol])
    }

    pub(in crate::net) fn for_ports(self, first: u16, last: u16) -> Self {
        self.load(TRANSPORT_HEADER, DESTINATION_PORT, 2)
            .between(first.to_be_bytes().into(), last.to_be_bytes().into())
    }

    pub(in crate::net) fn for_port_range(
        self,
        protocol: Protocol,
        ports: &RangeInclusive<u16>,
    ) -> Self {
        match (*ports.start(), *ports.end()) {
            (first, last) if first == last => self.for_port(protocol, first),
            (first, last) => self.ip_protocol(number(protocol)).for_ports(first, last),
        }
    }

    pub(in crate::net) fn in_range(mut self, field: Field, range: &RangeInclusive<IpAddr>) -> Self {
        self.0.push(field.load(Register::Reg1));
        self.between(octets(*range.start()), octets(*range.end()))
    }

    fn between(self, first: Vec<u8>, last: Vec<u8>) -> Self {
        self.compare_by(Operator::GreatherThanEqual, first)
            .compare_by(Operator::LessThanEqual, last)
    }

    pub(in crate::net) fn in_set(mut self, must: Must, field: Field, set: &str) -> Self {
        self.0.push(field.load(Register::Reg1));
        self.look_up(must, set)
    }

    /// The set holds the padded name of the input interface, followed by the field.
    pub(in crate::net) fn input_and(self, must: Must, field: Field, set: &str) -> Self {
        let mut rule = self.load_meta(MetaKey::Iifname);
        rule.0.push(field.load(Register::Reg2));
        rule.look_up(must, set)
    }

    /// The set holds the source address, followed by the destination address.
    pub(in crate::net) fn pair_in(self, set: &str) -> Self {
        self.load(NETWORK_HEADER, SOURCE_ADDRESS, 8).look_up(Must::Be, set)
    }

    fn look_up(mut self, must: Must, set: &str) -> Self {
        let flags = if matches!(must, Must::Be) { 0 } else { LOOKUP_INVERTED };
        self.0.push(Expressions::Lookup(vec![
            Lookup::Set(set.to_owned()),
            Lookup::SourceRegister(Register::Reg1),
            Lookup::Flags(flags),
        ]));
        self
    }

    /// Matches one packet in `count`, at random.
    pub(in crate::net) fn one_in(mut self, count: usize) -> Self {
        let modulus = u32::try_from(count).unwrap_or(u32::MAX);
        self.0.push(other(
            "numgen",
            &[(NUMGEN_DREG, 1), (NUMGEN_MODULUS, modulus), (NUMGEN_TYPE, NUMGEN_RANDOM)],
        ));
        self.compare(Must::Be, vec![0; 4])
    }

    pub(in crate::net) fn dnat(self, address: Ipv4Addr, port: Option<u16>) -> Finished {
        self.translate(NAT_DESTINATION, address.into(), port)
    }

    pub(in crate::net) fn snat(self, address: Ipv4Addr) -> Finished {
        self.translate(NAT_SOURCE, address.into(), None)
    }

    /// Answers TCP with a reset.
    pub(in crate::net) fn reset(self) -> Finished {
        let mut rule = self.ip_protocol(number(Protocol::Tcp));
        rule.0.push(other("reject", &[(REJECT_TYPE, REJECT_RESET)]));
        rule.listed()
    }

    /// Answers with "port unreachable".
    pub(in crate::net) fn reject(mut self) -> Finished {
        self.0.push(Expressions::Other {
            expression_type: "reject".to_owned(),
            attributes: vec![
                DefaultNla::new(REJECT_TYPE, REJECT_ICMP.to_be_bytes().into()),
                DefaultNla::new(REJECT_CODE, vec![PORT_UNREACHABLE]),
            ],
        });
        self.listed()
    }
}
