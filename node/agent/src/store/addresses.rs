//! The addresses of nodes and tasks, as derived from the nodes' cards.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use gossip_core::fact::{Claim, NodeCard};
use gossip_core::id::NodeId;
use gossip_core::overlay::{OverlaySettings, block_owners};
use starling_core::Core;

/// Finds the overlay addresses of tasks.
#[derive(Debug)]
pub(crate) struct Addresses {
    pub(crate) settings: OverlaySettings,
    pub(crate) blocks: BTreeMap<NodeId, u32>,
}

impl Addresses {
    pub(crate) fn of(core: &Core) -> Self {
        let settings = core.state().overlay_settings();
        let owners = block_owners(settings.subnet, core.state().overlay_cards());
        Self { blocks: owners.into_iter().map(|(block, node)| (node, block)).collect(), settings }
    }

    pub(crate) fn of_task(&self, node: &NodeId, claim: &Claim) -> Option<Ipv4Addr> {
        Some(self.settings.subnet.address(*self.blocks.get(node)?, claim.address?))
    }
}

/// The address of its Mesos listener if that has one, or else the best that members reach it at.
pub(crate) fn node_ip(card: &NodeCard) -> IpAddr {
    let listener = card.listeners.get("mesos").map(|it| it.ip()).filter(|it| !it.is_unspecified());
    let known = card.addresses.iter().filter_map(|it| it.split('/').nth(2)?.parse::<IpAddr>().ok());
    let all = listener.into_iter().chain(known).min_by_key(|it| (it.is_loopback(), it.is_ipv6()));
    all.unwrap_or(Ipv4Addr::LOCALHOST.into())
}

/// The IP address of a multiaddr that leads to its node without a relay, or of `IP:PORT`.
pub(crate) fn host(address: &str) -> Option<IpAddr> {
    match address.split('/').collect::<Vec<_>>()[..] {
        ["", "ip4" | "ip6", ip, ..] if !address.contains("/p2p-circuit") => ip.parse().ok(),
        _ => address.parse().ok().map(|it: std::net::SocketAddr| it.ip()),
    }
}
