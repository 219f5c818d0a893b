//! The swarm: transports with the gate in them, and what runs on connections.
//!
//! QUIC for speed, TCP with noise and yamux where UDP does not pass, and streams
//! through another member where neither leads; all lead through the same gate.
//! Limits come first among the behaviours, so that a connection over a limit is
//! never counted elsewhere.

#![expect(unreachable_code, reason = "the derived `NetworkBehaviour` forwards `Infallible` events")]

use std::io;
use std::num::NonZeroU8;
use std::sync::Arc;
use std::time::Duration;

use futures::{AsyncRead, AsyncWrite};
use libp2p::connection_limits::{self, ConnectionLimits};
use libp2p::core::muxing::StreamMuxerBox;
use libp2p::core::transport::{Boxed, Transport};
use libp2p::core::upgrade::Version;
use libp2p::identity::Keypair;
use libp2p::swarm::{self, NetworkBehaviour, Swarm};
use libp2p::{PeerId, StreamProtocol, noise, quic, relay, tcp, yamux};

use crate::admission::gate;
use crate::admission::gatekeeper::Gatekeeper;
use crate::admission::pending_limit::Threshold;
use crate::transport::backlog::{Backlog, Incoming};
use crate::transport::close_timeout::Curt;
use crate::transport::lan_discovery::Lan;
use crate::transport::port_reuse::OneSocket;
use crate::transport::stream_opener::StreamOpener;
use crate::watch::Door;

/// The persistent stream of frames between two members.
pub(crate) const PEER_PROTOCOL: StreamProtocol = StreamProtocol::new("/starling/1/peer");

/// HTTP between two members, one request a stream.
pub(crate) const HTTP_PROTOCOL: StreamProtocol = StreamProtocol::new("/starling/1/http");

/// A host that joins may be let in over several of a token's addresses at once. As many more
/// replace those that are dying after a move: one that is refused then is missed for seconds.
const CONNECTIONS_PER_PEER_MAX: u32 = 8;
const CONNECTIONS_MAX: u32 = 4096;
const PENDING_MAX: u32 = 256;

/// Often enough for a translator of addresses, most of which forget after half a minute. Who falls
/// silent is found by the watch, and by the loop where it waits for an answer.
const QUIC_KEEP_ALIVE: Duration = Duration::from_secs(28);
const QUIC_IDLE: Duration = Duration::from_secs(35);

/// Until a key is proven; the gate has its own patience.
pub(crate) const HANDSHAKE: Duration = Duration::from_secs(4);

/// Streams, not silence, tell whether a connection is in use; ours always are.
const IDLE: Duration = Duration::from_secs(24 * 3600);

/// Members that one relays to, and connections that it carries for them.
const RELAYED_MAX: usize = 1024;

/// How long it carries one. Whoever still needs it then dials again.
const RELAYED_FOR: Duration = Duration::from_secs(30 * 24 * 3600);

#[derive(NetworkBehaviour)]
#[behaviour(prelude = "libp2p::swarm::derive_prelude")]
pub(crate) struct Behaviour {
    limits: connection_limits::Behaviour,
    threshold: Threshold,
    relay: relay::Behaviour,
    relayed: relay::client::Behaviour,
    pub(crate) lan: Lan,
    frames: Backlog,
    requests: Backlog,
    /// Only opens streams, and comes last.
    pub(crate) streams: StreamOpener,
}

/// The streams that members open to a swarm.
pub(crate) struct Inbound {
    pub(crate) frames: Incoming,
    pub(crate) requests: Incoming,
}

/// Makes a swarm whose every connection passed the gate; watches leave it by the `door`. On a `lan`
/// it looks for members whose address is another now.
pub(crate) fn build(
    keypair: &Keypair,
    gatekeeper: Arc<Gatekeeper>,
    door: Arc<Door>,
    lan: bool,
) -> Result<(Swarm<Behaviour>, Inbound), io::Error> {
    let me = keypair.public().to_peer_id();
    let (through_others, relayed) = relay::client::new(me);
    let transport = secure(through_others, keypair)?
        .or_transport(plain(keypair, door)?)
        .map(|either, _| either.into_inner())
        .and_then(move |connection, point| gate::pass(Arc::clone(&gatekeeper), connection, point))
        .boxed();
    let config = swarm::Config::with_tokio_executor()
        .with_idle_connection_timeout(IDLE)
        .with_dial_concurrency_factor(NonZeroU8::MIN.saturating_add(3));
    let (behaviour, inbound) = behaviour(me, relayed, Lan::new(me, lan));
    Ok((Swarm::new(transport, behaviour, me, config), inbound))
}

/// Connections whose keys are proven, and nothing else: what lies before the gate.
pub(crate) fn plain(
    keypair: &Keypair,
    door: Arc<Door>,
) -> Result<Boxed<(PeerId, StreamMuxerBox)>, io::Error> {
    let mut quic_config = quic::Config::new(keypair);
    quic_config.max_idle_timeout = u32::try_from(QUIC_IDLE.as_millis()).unwrap_or(u32::MAX);
    quic_config.keep_alive_interval = QUIC_KEEP_ALIVE;
    quic_config.handshake_timeout = HANDSHAKE;
    let quic = OneSocket(quic::tokio::Transport::new(quic_config))
        .map(|(peer, connection), _| (peer, StreamMuxerBox::new(connection)));
    let tcp = tcp::tokio::Transport::new(tcp::Config::default().nodelay(true))
        .and_then(move |stream, point| door.pass(stream, point));
    let either = quic.or_transport(secure(tcp, keypair)?);
    Ok(either.map(|either, _| either.into_inner()).boxed())
}

/// Bytes that anybody may carry become a connection whose key is proven.
fn secure<T>(carried: T, keypair: &Keypair) -> Result<Boxed<(PeerId, StreamMuxerBox)>, io::Error>
where
    T: Transport + Send + Unpin + 'static,
    T::Output: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    T::Error: Send + Sync + 'static,
    T::Dial: Send + 'static,
    T::ListenerUpgrade: Send + 'static,
{
    let secured = carried
        .upgrade(Version::V1Lazy)
        .authenticate(noise::Config::new(keypair).map_err(io::Error::other)?)
        .multiplex(yamux::Config::default())
        .timeout(HANDSHAKE);
    Ok(secured.map(|(peer, muxer), _| (peer, StreamMuxerBox::new(Curt::new(muxer)))).boxed())
}

/// Members carry what others send each other for as long as they want: they are no strangers.
fn relay_config() -> relay::Config {
    relay::Config {
        max_reservations: RELAYED_MAX,
        reservation_rate_limiters: Vec::new(),
        max_circuits: RELAYED_MAX,
        max_circuits_per_peer: RELAYED_MAX / 4,
        max_circuit_duration: RELAYED_FOR,
        // None.
        max_circuit_bytes: 0,
        circuit_src_rate_limiters: Vec::new(),
        ..relay::Config::default()
    }
}

fn behaviour(me: PeerId, relayed: relay::client::Behaviour, lan: Lan) -> (Behaviour, Inbound) {
    let limits = ConnectionLimits::default()
        .with_max_established_per_peer(Some(CONNECTIONS_PER_PEER_MAX))
        .with_max_established(Some(CONNECTIONS_MAX))
        .with_max_pending_incoming(Some(PENDING_MAX))
        .with_max_pending_outgoing(Some(PENDING_MAX));
    let mut relay = relay::Behaviour::new(me, relay_config());
    // Said once: left to itself it tells all connections whenever this node comes to an address
    // or loses the last, and those that go through a third panic at that.
    relay.set_status(Some(relay::Status::Enable));
    let (of_frames, frames) = Backlog::of(PEER_PROTOCOL);
    let (of_requests, requests) = Backlog::of(HTTP_PROTOCOL);
    let behaviour = Behaviour {
        limits: connection_limits::Behaviour::new(limits),
        threshold: Threshold::default(),
        relay,
        relayed,
        lan,
        frames: of_frames,
        requests: of_requests,
        streams: StreamOpener::default(),
    };
    (behaviour, Inbound { frames, requests })
}

#[cfg(test)]
mod tests;
