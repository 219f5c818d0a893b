//! Streams that members opened wait here until a task takes them, as in a socket's backlog.
//!
//! `libp2p-stream`, which opens ours, has room for one and drops the next without a word, with
//! whatever was written on it; so it accepts none. Must never make a connection wait, nor let one
//! that opens too many take the last place of another.

use std::convert::Infallible;
use std::task::{Context, Poll};

use futures::channel::mpsc;
use libp2p::core::Endpoint;
use libp2p::core::transport::PortUse;
use libp2p::core::upgrade::{DeniedUpgrade, ReadyUpgrade};
use libp2p::swarm::handler::ConnectionEvent;
use libp2p::swarm::{
    ConnectionDenied, ConnectionHandler, ConnectionHandlerEvent, ConnectionId, FromSwarm,
    NetworkBehaviour, SubstreamProtocol, ToSwarm,
};
use libp2p::{Multiaddr, PeerId, Stream, StreamProtocol};

/// The most streams of one protocol that wait, beside one of each connection.
pub(crate) const WAITING_MAX: usize = 128;

/// Streams in the order in which they came, with who opened each.
pub(crate) type Incoming = mpsc::Receiver<(PeerId, Stream)>;

/// Accepts the streams of one protocol.
#[derive(Clone, Debug)]
pub(crate) struct Backlog {
    protocol: StreamProtocol,
    /// Each clone of it has a place of its own.
    waiting: mpsc::Sender<(PeerId, Stream)>,
}

impl Backlog {
    pub(crate) fn of(protocol: StreamProtocol) -> (Self, Incoming) {
        let (waiting, incoming) = mpsc::channel(WAITING_MAX);
        (Self { protocol, waiting }, incoming)
    }
}

impl NetworkBehaviour for Backlog {
    type ConnectionHandler = Handler;
    type ToSwarm = Infallible;

    fn handle_established_inbound_connection(
        &mut self,
        _id: ConnectionId,
        peer: PeerId,
        _local: &Multiaddr,
        _remote: &Multiaddr,
    ) -> Result<Handler, ConnectionDenied> {
        Ok(Handler { peer, backlog: self.clone() })
    }

    fn handle_established_outbound_connection(
        &mut self,
        _id: ConnectionId,
        peer: PeerId,
        _address: &Multiaddr,
        _role: Endpoint,
        _port: PortUse,
    ) -> Result<Handler, ConnectionDenied> {
        Ok(Handler { peer, backlog: self.clone() })
    }

    fn on_swarm_event(&mut self, _event: FromSwarm<'_>) {}

    fn on_connection_handler_event(&mut self, _peer: PeerId, _id: ConnectionId, event: Infallible) {
        match event {}
    }

    fn poll(&mut self, _cx: &mut Context<'_>) -> Poll<ToSwarm<Infallible, Infallible>> {
        Poll::Pending
    }
}

/// Its part on one connection.
#[derive(Debug)]
pub(crate) struct Handler {
    peer: PeerId,
    backlog: Backlog,
}

impl ConnectionHandler for Handler {
    type FromBehaviour = Infallible;
    type ToBehaviour = Infallible;
    type InboundProtocol = ReadyUpgrade<StreamProtocol>;
    type OutboundProtocol = DeniedUpgrade;
    type InboundOpenInfo = ();
    type OutboundOpenInfo = ();

    fn listen_protocol(&self) -> SubstreamProtocol<Self::InboundProtocol> {
        SubstreamProtocol::new(ReadyUpgrade::new(self.backlog.protocol.clone()), ())
    }

    fn on_connection_event(
        &mut self,
        event: ConnectionEvent<'_, Self::InboundProtocol, DeniedUpgrade>,
    ) {
        if let ConnectionEvent::FullyNegotiatedInbound(came) = event
            && let Err(error) = self.backlog.waiting.try_send((self.peer, came.protocol))
        {
            tracing::debug!(peer = %self.peer, %error, "a stream is not taken");
        }
    }

    fn on_behaviour_event(&mut self, event: Infallible) {
        match event {}
    }

    fn poll(
        &mut self,
        _cx: &mut Context<'_>,
    ) -> Poll<ConnectionHandlerEvent<DeniedUpgrade, (), Infallible>> {
        Poll::Pending
    }
}
