//! Finds out whether a node of another cluster is running.

use futures::future::join_all;
use gossip_core::id::NodeId;
use libp2p::core::Endpoint;
use libp2p::core::transport::{DialOpts, PortUse, Transport as _};
use libp2p::identity::Keypair;

use super::{peer_ids, swarm};
use crate::watch::Door;

/// Whether one of the addresses proves the node's key. Only the handshake takes place.
pub async fn is_running(node: NodeId, addresses: &[String]) -> bool {
    let identify = async |address: &String| {
        let mut transport = swarm::plain(&Keypair::generate_ed25519(), Door::new().0).ok()?;
        let options = DialOpts { role: Endpoint::Dialer, port_use: PortUse::New };
        let dial = transport.dial(address.parse().ok()?, options).ok()?;
        peer_ids::node_of(&dial.await.ok()?.0)
    };
    join_all(addresses.iter().map(identify)).await.contains(&Some(node))
}
