//! Evaluates the iptables match extensions that ufw and Docker use.
//!
//! iptables-nft stores an extension as its C structure. The offsets are kernel ABI, from
//! `linux/netfilter/xt_{conntrack,addrtype,tcpudp,multiport}.h`.

use super::trace::{EPHEMERAL_PORT, Packet, Path, STATE_NEW, TCP_SYN};
use crate::net::plan::Family;

const CONNTRACK_STATE: u16 = 1;
/// Set when the rule was written with `-m state`.
const CONNTRACK_STATE_ALIAS: u16 = 1 << 13;
const STATE_DNAT: u16 = 1 << 7;
const MULTIPORT_DESTINATION: u8 = 1;

/// Whether the extension matches the packet; `None` if that is unknown.
pub(super) fn matches(name: &str, info: &[u8], packet: &Packet<'_>) -> Option<bool> {
    let byte = |at: usize| info.get(at).copied();
    let short = |at: usize| Some(u16::from_ne_bytes([byte(at)?, byte(at + 1)?]));
    let in_range = |at: usize, port: u16| Some((short(at)?..=short(at + 2)?).contains(&port));
    let ports = |inverted: u8| {
        let source = in_range(0, EPHEMERAL_PORT)? == (inverted & 1 == 0);
        let destination = in_range(4, packet.port)? == (inverted & 2 == 0);
        Some(source && destination)
    };
    match name {
        "conntrack" => {
            let (tested, inverted, states) = (short(146)?, short(148)?, short(150)?);
            let dnat = if matches!(packet.path, Path::Published(_)) { STATE_DNAT } else { 0 };
            let holds = (states & (STATE_NEW | dnat) != 0) == (inverted & CONNTRACK_STATE == 0);
            (tested & !CONNTRACK_STATE_ALIAS == CONNTRACK_STATE).then_some(holds)
        }
        "addrtype" => {
            let (source, destination, flags) = (short(0)?, short(2)?, short(4)?);
            let holds = destination & (1_u16 << packet.destination_type()) != 0;
            (source == 0 && flags == 0).then_some(holds)
        }
        "udp" => ports(byte(8)?),
        "tcp" => {
            let (mask, expected, inverted) = (byte(9)?, byte(10)?, byte(11)?);
            let flags = (TCP_SYN & mask == expected) == (inverted & 4 == 0);
            Some(ports(inverted)? && flags)
        }
        "multiport" if byte(0)? == MULTIPORT_DESTINATION => {
            let (count, inverted) = (byte(1)?, byte(47)?);
            let mut listed = false;
            for index in 0..usize::from(count) {
                let (at, starts_range) = (2 + 2 * index, byte(32 + index)? != 0);
                listed |= short(at)? == packet.port || (starts_range && in_range(at, packet.port)?);
            }
            Some(listed == (inverted == 0))
        }
        _ => None,
    }
}

/// Whether the extension matches a new inbound connection to `port`. The fuzzer's entry point.
pub fn xtables_matches(name: &str, info: &[u8], port: u16) -> Option<bool> {
    matches(name, info, &Packet { port, ..Packet::forwarded(Family::V4, Path::Input) })
}

#[cfg(test)]
mod tests {
    use sha2::{Digest as _, Sha256};

    use super::*;

    #[test]
    fn a_truncated_structure_gives_the_same_answer_or_none() {
        let packet = Packet::forwarded(Family::V4, Path::Input);
        for seed in 0..=u8::MAX {
            let random =
                (0..5_u8).flat_map(|block| <[u8; 32]>::from(Sha256::digest([seed, block])));
            let info: Vec<u8> = random.map(|byte| byte >> (seed % 8)).collect();
            for name in ["conntrack", "addrtype", "udp", "tcp", "multiport"] {
                let complete = matches(name, &info, &packet);
                for length in 0..info.len() {
                    let partial = matches(name, &info[..length], &packet);
                    assert!(partial.is_none() || partial == complete, "{name}, seed {seed}");
                }
            }
        }
    }
}
