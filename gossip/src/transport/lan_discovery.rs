//! Members on the same network, found by multicast DNS (RFC 6762, as libp2p speaks it).
//!
//! ```text
//! power is back, and the router gave each host another address
//!    ─▶ "who is here?" ─▶ a missing member's key and address ─▶ dialed there ─▶ the gate
//! ```
//!
//! Must never: trust who is found there. It is dialed only if a member of that key is missing,
//! and has to prove the key; and whoever floods the network with names ends this, and no more.

use std::io;
use std::net::IpAddr;
use std::task::{Context, Poll};

use libp2p::core::Endpoint;
use libp2p::core::transport::PortUse;
use libp2p::swarm::{
    ConnectionDenied, ConnectionId, FromSwarm, NetworkBehaviour, THandler, THandlerInEvent,
    THandlerOutEvent, ToSwarm, dummy,
};
use libp2p::{Multiaddr, PeerId, mdns};

use crate::transport::address;

/// Addresses remembered: two of each member of a network's largest cluster, and as many of others.
/// Each new one is compared with all.
const FOUND_MAX: usize = 1024;

/// Addresses that are tried of one peer.
const TRIED_MAX: usize = 8;

/// Who is found on this network.
pub(crate) struct Lan {
    /// `None` if it is not wanted, not possible or flooded.
    mdns: Option<mdns::tokio::Behaviour>,
    /// Their holder answers from them too, but a connection there would break when they move.
    pub(crate) floating: Vec<IpAddr>,
}

impl Lan {
    pub(crate) fn new(me: PeerId, is_wanted: bool) -> Self {
        let open = || mdns::tokio::Behaviour::new(mdns::Config::default(), me);
        let opened = is_wanted.then(open).transpose();
        let mdns = opened.unwrap_or_else(|error: io::Error| {
            tracing::info!(%error, "members on this network are not looked for");
            None
        });
        Self { mdns, floating: Vec::new() }
    }
}

impl NetworkBehaviour for Lan {
    type ConnectionHandler = dummy::ConnectionHandler;
    /// Who was found.
    type ToSwarm = Vec<PeerId>;

    fn handle_established_inbound_connection(
        &mut self,
        _id: ConnectionId,
        _peer: PeerId,
        _local: &Multiaddr,
        _remote: &Multiaddr,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        Ok(dummy::ConnectionHandler)
    }

    /// Where else a peer may be: by the transport that is being tried.
    fn handle_pending_outbound_connection(
        &mut self,
        id: ConnectionId,
        peer: Option<PeerId>,
        addresses: &[Multiaddr],
        role: Endpoint,
    ) -> Result<Vec<Multiaddr>, ConnectionDenied> {
        let Some(mdns) = &mut self.mdns else { return Ok(Vec::new()) };
        let over = addresses.first().and_then(address::transport_of);
        let found = mdns.handle_pending_outbound_connection(id, peer, addresses, role)?;
        let found = found.into_iter().filter(|found| address::transport_of(found) == over);
        let stays =
            |found: &Multiaddr| address::ip_of(found).is_none_or(|ip| !self.floating.contains(&ip));
        Ok(found.filter(stays).take(TRIED_MAX).collect())
    }

    fn handle_established_outbound_connection(
        &mut self,
        _id: ConnectionId,
        _peer: PeerId,
        _address: &Multiaddr,
        _role: Endpoint,
        _port: PortUse,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        Ok(dummy::ConnectionHandler)
    }

    fn on_swarm_event(&mut self, event: FromSwarm<'_>) {
        // mDNS runs over IPv4, and receivers replace each address with the sender's.
        if matches!(&event, FromSwarm::NewListenAddr(new) if address::is_ipv6(new.addr)) {
            return;
        }
        if let Some(mdns) = &mut self.mdns {
            mdns.on_swarm_event(event);
        }
    }

    fn on_connection_handler_event(
        &mut self,
        _peer: PeerId,
        _id: ConnectionId,
        event: THandlerOutEvent<Self>,
    ) {
        match event {}
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<ToSwarm<Vec<PeerId>, THandlerInEvent<Self>>> {
        while let Some(mdns) = &mut self.mdns {
            let Poll::Ready(event) = mdns.poll(cx) else { return Poll::Pending };
            if mdns.discovered_nodes().len() > FOUND_MAX {
                tracing::warn!(
                    "too many names on this network: members are not looked for any more"
                );
                self.mdns = None;
            }
            if let ToSwarm::GenerateEvent(mdns::Event::Discovered(found)) = event {
                let peers = found.into_iter().map(|(peer, _address)| peer).collect();
                return Poll::Ready(ToSwarm::GenerateEvent(peers));
            }
        }
        Poll::Pending
    }
}
