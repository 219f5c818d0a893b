//! Opens streams with `libp2p-stream`, without its memory leak.
//!
//! Version 0.5.0-alpha stores a channel under the id of each connection and never removes it. The
//! channel also keeps the connection's task allocated, so a flapping link would grow the agent without
//! bound. Here it gets ids that are reused, and a new connection replaces the channel of a closed one.

use std::task::{Context, Poll};

use libp2p::core::Endpoint;
use libp2p::core::transport::PortUse;
use libp2p::swarm::behaviour::{ConnectionClosed, ConnectionEstablished};
use libp2p::swarm::{
    ConnectionDenied, ConnectionId, FromSwarm, NetworkBehaviour, THandler, THandlerInEvent,
    THandlerOutEvent, ToSwarm,
};
use libp2p::{Multiaddr, PeerId};
use libp2p_stream::{Behaviour, Control};

/// Must be the last behaviour of a swarm: a connection that a later one denies would keep its slot.
#[derive(Default)]
pub(crate) struct StreamOpener {
    inner: Behaviour,
    /// The open connections. `inner` knows each by its index.
    slots: Vec<Option<ConnectionId>>,
}

impl StreamOpener {
    pub(crate) fn new_control(&self) -> Control {
        self.inner.new_control()
    }

    /// The index of a connection, which a new one is given.
    fn slot(&mut self, id: ConnectionId) -> usize {
        let find = |wanted| self.slots.iter().position(|slot| *slot == wanted);
        let index = find(Some(id)).or_else(|| find(None)).unwrap_or(self.slots.len());
        self.slots.resize(self.slots.len().max(index + 1), None);
        self.slots[index] = Some(id);
        index
    }

    fn inner_id(&mut self, id: ConnectionId) -> ConnectionId {
        ConnectionId::new_unchecked(self.slot(id))
    }
}

impl NetworkBehaviour for StreamOpener {
    type ConnectionHandler = THandler<Behaviour>;
    type ToSwarm = ();

    fn handle_established_inbound_connection(
        &mut self,
        id: ConnectionId,
        peer: PeerId,
        local: &Multiaddr,
        remote: &Multiaddr,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        let id = self.inner_id(id);
        self.inner.handle_established_inbound_connection(id, peer, local, remote)
    }

    fn handle_established_outbound_connection(
        &mut self,
        id: ConnectionId,
        peer: PeerId,
        address: &Multiaddr,
        role: Endpoint,
        port: PortUse,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        let id = self.inner_id(id);
        self.inner.handle_established_outbound_connection(id, peer, address, role, port)
    }

    fn on_swarm_event(&mut self, event: FromSwarm<'_>) {
        let event = match event {
            FromSwarm::ConnectionEstablished(opened) => {
                let connection_id = self.inner_id(opened.connection_id);
                FromSwarm::ConnectionEstablished(ConnectionEstablished { connection_id, ..opened })
            }
            FromSwarm::ConnectionClosed(closed) => {
                let index = self.slot(closed.connection_id);
                self.slots[index] = None;
                let connection_id = ConnectionId::new_unchecked(index);
                FromSwarm::ConnectionClosed(ConnectionClosed { connection_id, ..closed })
            }
            other => other,
        };
        self.inner.on_swarm_event(event);
    }

    fn on_connection_handler_event(
        &mut self,
        _peer: PeerId,
        _id: ConnectionId,
        event: THandlerOutEvent<Self>,
    ) {
        match event {}
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<ToSwarm<(), THandlerInEvent<Self>>> {
        self.inner.poll(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::task::{Wake, Waker};

    use futures::FutureExt as _;
    use libp2p::core::ConnectedPoint;
    use libp2p::swarm::ConnectionHandler as _;

    use super::*;
    use crate::transport::swarm::PEER_PROTOCOL;

    /// Stands for the task of a connection, which its waker keeps allocated.
    struct Task;

    #[expect(clippy::manual_noop_waker, reason = "the test counts the references to the task")]
    impl Wake for Task {
        fn wake(self: Arc<Self>) {}
    }

    fn endpoint() -> ConnectedPoint {
        let (local_addr, send_back_addr) = (Multiaddr::empty(), Multiaddr::empty());
        ConnectedPoint::Listener { local_addr, send_back_addr }
    }

    fn open(opener: &mut StreamOpener, id: usize, peer_id: PeerId) -> THandler<StreamOpener> {
        let (connection_id, address) = (ConnectionId::new_unchecked(id), Multiaddr::empty());
        let handler = opener.handle_established_inbound_connection(
            connection_id,
            peer_id,
            &address,
            &address,
        );
        opener.on_swarm_event(FromSwarm::ConnectionEstablished(ConnectionEstablished {
            peer_id,
            connection_id,
            endpoint: &endpoint(),
            failed_addresses: &[],
            other_established: 0,
        }));
        handler.expect("accepted")
    }

    #[test]
    fn closed_connections_are_freed_and_streams_reach_the_right_peer() {
        let (mut opener, task) = (StreamOpener::default(), Arc::new(Task));
        let stable_peer = PeerId::random();
        let mut stable = open(&mut opener, 500, stable_peer);
        let has_request = |handler: &mut THandler<StreamOpener>| {
            handler.poll(&mut Context::from_waker(&Waker::from(Arc::clone(&task)))).is_ready()
        };
        let mut control = opener.new_control();
        for id in 0..100 {
            let peer_id = PeerId::random();
            let mut handler = open(&mut opener, id, peer_id);
            if id % 2 == 0 {
                assert!(control.open_stream(peer_id, PEER_PROTOCOL).now_or_never().is_none());
            }
            assert_eq!((has_request(&mut handler), has_request(&mut stable)), (id % 2 == 0, false));
            opener.on_swarm_event(FromSwarm::ConnectionClosed(ConnectionClosed {
                peer_id,
                connection_id: ConnectionId::new_unchecked(id),
                endpoint: &endpoint(),
                cause: None,
                remaining_established: 0,
            }));
        }
        // This test, the stable connection and the last closed one.
        assert_eq!(Arc::strong_count(&task), 3);
        assert!(control.open_stream(stable_peer, PEER_PROTOCOL).now_or_never().is_none());
        assert!(has_request(&mut stable));
    }
}
