//! The watch's connections: plain TCP on the members' own port, a byte every half second.
//!
//!     `dial`  ── [`Hello`] with the token that the watched gave it ──▶ `door`
//!     `lines` ◀── a byte, and another one every half second ── `beats`
//!
//! The kernel closes them the moment an agent dies, and refuses the next one: that
//! is what a stream of frames cannot tell. What follows from it is decided in
//! `gossip_core::watch`; nothing but signs of life is ever said here.

mod beats;
mod dial;
mod door;
mod lines;

use std::net::SocketAddr;

use gossip_core::id::{ContentHash, NodeId};
use libp2p::Multiaddr;
use libp2p::multiaddr::Protocol;

use crate::transport::address;

pub(crate) use beats::Beats;
pub(crate) use dial::{Ask, Opened, open};
pub(crate) use door::{Door, Watcher};
pub(crate) use lines::{Found, Lines};

/// The first bytes of a watch; libp2p's own begin with another one.
const MAGIC: [u8; 8] = *b"watch 1\n";

/// What the watched says while it lives, and as it leaves.
const ALIVE: u8 = b'.';
const GOODBYE: u8 = b'!';

/// The watcher's only word.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Hello {
    /// Who watches.
    pub(crate) node: NodeId,
    /// From the watched, by way of the gate.
    pub(crate) token: ContentHash,
}

impl Hello {
    const BYTES: usize = MAGIC.len() + NodeId::LENGTH + ContentHash::LENGTH;

    fn to_bytes(self) -> [u8; Self::BYTES] {
        let mut bytes = [0; Self::BYTES];
        let parts = MAGIC.iter().chain(self.node.as_bytes()).chain(self.token.as_bytes());
        bytes.iter_mut().zip(parts).for_each(|(to, from)| *to = *from);
        bytes
    }

    fn read(bytes: [u8; Self::BYTES]) -> Option<Self> {
        let (magic, rest) = bytes.split_at(MAGIC.len());
        let (node, token) = rest.split_at(NodeId::LENGTH);
        let (node, token) = (node.try_into().ok()?, token.try_into().ok()?);
        let hello = Self { node: NodeId::new(node), token: ContentHash::new(token) };
        (magic == MAGIC).then_some(hello)
    }
}

/// Where a TCP multiaddr leads, if it names an address and nothing else.
pub(crate) fn socket_of(address: &Multiaddr) -> Option<SocketAddr> {
    let ip = address::ip_of(address)?;
    match address.iter().nth(1)? {
        Protocol::Tcp(port) => Some(SocketAddr::new(ip, port)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hello_is_read_back_and_nothing_else_is_one() {
        let hello = Hello { node: NodeId::new([1; 32]), token: ContentHash::of(b"secret") };
        let mut bytes = hello.to_bytes();
        assert_eq!(Hello::read(bytes), Some(hello));
        bytes[0] ^= 1;
        assert_eq!(Hello::read(bytes), None);
    }

    #[test]
    fn only_plain_tcp_addresses_can_be_watched() {
        let at = |text: &str| socket_of(&text.parse().expect("a multiaddr"));
        assert_eq!(at("/ip4/1.2.3.4/tcp/5"), Some("1.2.3.4:5".parse().expect("a socket")));
        assert_eq!(at("/ip4/1.2.3.4/udp/5/quic-v1"), None);
        assert_eq!(at("/dns4/example.org/tcp/5"), None);
    }
}
