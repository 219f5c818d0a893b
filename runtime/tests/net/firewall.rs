//! Flushes rules over netlink, as a firewall reload does.

use libc::NETLINK_NETFILTER;
use netlink_packet_core::{
    NLM_F_ACK, NLM_F_CREATE, NLM_F_REQUEST, NetlinkHeader, NetlinkMessage, NetlinkPayload,
};
use netlink_packet_netfilter::nftables::{
    NfTablesMessage, RuleAttribute, RuleMessage, TableMessage,
};
use netlink_packet_netfilter::none::ControlMessage;
use netlink_packet_netfilter::{
    NetfilterHeader, NetfilterMessage, NetfilterMessageInner, NetfilterProtoFamily,
};
use netlink_sys::{Socket, SocketAddr};

/// Batches are addressed to the nftables subsystem by its number.
const NFTABLES: u16 = 10;

/// Removes all rules for IPv4.
pub(crate) fn flush() {
    flush_family(NetfilterProtoFamily::IPv4);
}

/// Removes all rules, as `nft flush ruleset` does.
pub(crate) fn flush_all() {
    flush_family(NetfilterProtoFamily::Unspec);
}

fn flush_family(family: NetfilterProtoFamily) {
    let all = NfTablesMessage::DeleteTable(TableMessage { attributes: Vec::new() });
    write_for(family, vec![all]);
}

/// Removes all rules of one chain of a table.
pub(crate) fn flush_chain(table: &str, chain: &str) {
    let attributes =
        vec![RuleAttribute::Table(table.to_owned()), RuleAttribute::Chain(chain.to_owned())];
    write(vec![NfTablesMessage::DeleteRule(RuleMessage { attributes })]);
}

fn write(messages: Vec<NfTablesMessage>) {
    write_for(NetfilterProtoFamily::IPv4, messages);
}

fn write_for(family: NetfilterProtoFamily, messages: Vec<NfTablesMessage>) {
    let mark = |which| {
        let header = NetfilterHeader::new(NetfilterProtoFamily::Unspec, 0, NFTABLES);
        (0, NetfilterMessage::new(header, NetfilterMessageInner::None(which)))
    };
    let mut batch = vec![mark(ControlMessage::BatchBegin)];
    let asked = messages.len();
    batch.extend(messages.into_iter().map(|message| {
        let header = NetfilterHeader::new(family, 0, 0);
        (NLM_F_CREATE | NLM_F_ACK, NetfilterMessage::new(header, message))
    }));
    batch.push(mark(ControlMessage::BatchEnd));
    let mut bytes = Vec::new();
    for (flags, message) in batch {
        let mut header = NetlinkHeader::default();
        header.flags = NLM_F_REQUEST | flags;
        let mut whole = NetlinkMessage::new(header, NetlinkPayload::InnerMessage(message));
        whole.finalize();
        let start = bytes.len();
        bytes.resize(start + whole.buffer_len().next_multiple_of(4), 0);
        whole.serialize(&mut bytes[start..]);
    }
    let socket = Socket::new(NETLINK_NETFILTER).expect("a socket");
    socket.bind_auto().expect("bound");
    socket.send_to(&bytes, &SocketAddr::new(0, 0), 0).expect("sent");
    for _ in 0..asked {
        let (answer, _) = socket.recv_from_full().expect("an answer");
        assert_eq!(answer[16..20], [0; 4], "the kernel refused");
    }
}
