//! Finds out whether this host has lost the link over which it last reached its peers.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};
use std::time::Duration;

use starling_core::Core;
use starling_core::effect::Now;

use crate::agent::Agent;
use crate::error::Gone;
use crate::store::host;

/// While a peer is heard this often, the link is not checked.
const HEARD_WITHIN: Duration = Duration::from_millis(1500);

#[derive(Debug, Default)]
pub(super) struct Link {
    peers: BTreeSet<IpAddr>,
}

impl Link {
    pub(super) async fn is_down(&mut self, agent: &Agent) -> Result<bool, Gone> {
        let connected: BTreeSet<_> =
            agent.gossip.peers().iter().filter_map(|peer| host(&peer.address)).collect();
        if !connected.is_empty() {
            self.peers = connected;
        }
        let is_losing_all = |core: &Core, now: Now| {
            let others =
                core.state().nodes().filter(|(node, _)| **node != core.me() && !core.is_lost(node));
            others.filter_map(|(node, _)| core.silence(node, now.moment)).min() > Some(HEARD_WITHIN)
        };
        Ok(!self.peers.is_empty()
            && agent.store.look(is_losing_all).await?
            && !self.peers.iter().copied().any(has_link_to))
    }
}

/// Connecting a UDP socket sends nothing. It only chooses the route and the source address.
fn has_link_to(peer: IpAddr) -> bool {
    let any: IpAddr =
        if peer.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let source = UdpSocket::bind((any, 0))
        .and_then(|socket| socket.connect((peer, 9)).and_then(|()| socket.local_addr()));
    match source {
        Ok(source) => {
            let interfaces = if_addrs::get_if_addrs().unwrap_or_default();
            interfaces
                .iter()
                .find(|own| own.ip() == source.ip())
                .is_none_or(if_addrs::Interface::is_oper_up)
        }
        Err(error) => error.kind() != std::io::ErrorKind::NetworkUnreachable,
    }
}
