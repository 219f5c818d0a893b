//! Tests the ports between this node and the other members.
//!
//! The tunnel and the mirror listen only once they are needed, so a refusal shows that their path is
//! open. A firewall that rejects looks the same, and is found in the rules of the host that has it.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use futures::future::join_all;
use futures::stream::{FuturesUnordered, StreamExt};
use runtime::Protocol;
use runtime::doctor::{Finding, State};
use starling_api::network::OverlayView;
use starling_core::view::{Listing, NodeView};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::{sleep, timeout};

use super::ports::{Audience, NAME, socket_of, with_firewall};
use crate::cli::errors::Failed;
use crate::client::Client;
use crate::client::door::Door;

const ANSWER_WITHIN: Duration = Duration::from_secs(15);
/// For a node that is lost already.
const LOST_ANSWER_WITHIN: Duration = Duration::from_secs(2);
const REPEAT_EVERY: Duration = Duration::from_millis(500);

/// The start of a QUIC packet of a reserved version, which a server answers (RFC 9000, section 6).
const QUIC_PROBE: [u8; 6] = [0xc0, 0x7a, 0x7a, 0x7a, 0x7a, 8];
const QUIC_BYTES_MIN: usize = 1200;

#[derive(Clone, Copy, PartialEq, Eq)]
struct Port {
    /// From the member port.
    offset: u16,
    protocol: Protocol,
    purpose: &'static str,
}

const TUNNEL: Port =
    Port { offset: 2, protocol: Protocol::Udp, purpose: "traffic between containers" };
const PORTS: [Port; 4] = [
    Port { offset: 0, protocol: Protocol::Udp, purpose: "cluster traffic" },
    Port { offset: 0, protocol: Protocol::Tcp, purpose: "cluster traffic" },
    TUNNEL,
    Port { offset: 3, protocol: Protocol::Tcp, purpose: "replicated volumes" },
];

impl Port {
    fn sockets(self, node: &NodeView) -> BTreeSet<SocketAddr> {
        let direct = node.addresses.iter().filter(|address| !address.contains("p2p-circuit"));
        let members = direct
            .filter_map(|address| socket_of(address))
            .filter(|(protocol, _)| *protocol == self.protocol);
        members
            .filter_map(|(_, socket)| {
                Some(SocketAddr::new(socket.ip(), socket.port().checked_add(self.offset)?))
            })
            .collect()
    }

    async fn probe(self, to: SocketAddr) -> io::Result<()> {
        if self.protocol == Protocol::Tcp {
            return TcpStream::connect(to).await.map(drop);
        }
        let any: IpAddr =
            if to.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        let (socket, mut packet) = (UdpSocket::bind((any, 0)).await?, QUIC_PROBE.to_vec());
        packet.resize(QUIC_BYTES_MIN, 0);
        socket.connect(to).await?;
        loop {
            socket.send(&packet).await?;
            if let Ok(answer) = timeout(REPEAT_EVERY, socket.recv(&mut [0; 64])).await {
                return answer.map(drop);
            }
        }
    }

    /// Returns once the port is seen to be open.
    async fn wait(self, to: SocketAddr) {
        let is_closed =
            |error: io::Error| self.offset == 0 || error.kind() != ErrorKind::ConnectionRefused;
        while self.probe(to).await.is_err_and(is_closed) {
            sleep(REPEAT_EVERY).await;
        }
    }
}

#[derive(PartialEq, Eq)]
enum Tunnel {
    Direct,
    /// The peer listens, but this node has no reason to connect.
    Idle,
}

/// WireGuard ignores probes, so only its own connection tests the port.
async fn wait_for_tunnel(door: &Door, node: &str) -> Tunnel {
    let mut client = Client::new(door.clone());
    let state = |view: OverlayView| match view.peers.iter().find(|peer| peer.node == node) {
        Some(peer) if peer.path == "direct" => Some(Tunnel::Direct),
        Some(_) => view.port.is_none().then_some(Tunnel::Idle),
        None => view.idle_peers.iter().any(|idle| idle == node).then_some(Tunnel::Idle),
    };
    loop {
        // A refusal of the probe says more, and comes sooner.
        sleep(REPEAT_EVERY).await;
        let view = client.get("/v1/overlay").await.and_then(|answer| answer.parse());
        if let Some(tunnel) = view.ok().and_then(state) {
            return tunnel;
        }
    }
}

async fn test(door: &Door, me: &NodeView, peer: &NodeView, port: Port) -> Option<Finding> {
    // Both hosts may have an address, such as that of Docker's bridge.
    let sockets = &port.sockets(peer) - &port.sockets(me);
    let name = format!("{}/{}", sockets.first()?.port(), port.protocol);
    let mut probes = FuturesUnordered::from_iter(sockets.iter().map(|socket| port.wait(*socket)));
    let limit = if peer.state == "ready" { ANSWER_WITHIN } else { LOST_ANSWER_WITHIN };
    tokio::select! {
        _ = probes.next() => None,
        tunnel = wait_for_tunnel(door, &peer.name), if port == TUNNEL => {
            let untested = format!("{name} of {} is not tested until a container runs", peer.name);
            (tunnel == Tunnel::Idle).then(|| Finding::ok(NAME, untested))
        }
        () = sleep(limit) => Some(Finding::fail(
            NAME,
            format!("{} does not answer on {name}, which is for {}", peer.name, port.purpose),
            format!("allow {name} from {} to {} in their firewalls", me.name, peer.name),
        )),
    }
}

/// Asks again, because it may have lost power just before the test.
async fn is_ready(door: &Door, peer: &NodeView) -> bool {
    let answer = Client::new(door.clone()).get(&format!("/v1/nodes/{}", peer.id)).await;
    answer.and_then(|answer| answer.parse::<NodeView>()).is_ok_and(|now| now.state == "ready")
}

pub(super) async fn findings(door: &Door) -> Result<Vec<Finding>, Failed> {
    let nodes =
        Client::new(door.clone()).get("/v1/nodes").await?.parse::<Listing<NodeView>>()?.items;
    let Some(me) = nodes.iter().find(|node| node.me) else { return Ok(Vec::new()) };
    let of_peer = async |peer: &NodeView| {
        let mut closed = Vec::from_iter(
            join_all(PORTS.map(|port| test(door, me, peer, port))).await.into_iter().flatten(),
        );
        if closed.is_empty() {
            closed.push(Finding::ok(NAME, format!("the ports of {} are open", peer.name)));
        } else if closed.len() > 1 && !is_ready(door, peer).await {
            closed = vec![Finding::warn(
                NAME,
                format!("{} is unreachable", peer.name),
                "start it, or open its ports",
            )];
        }
        closed
    };
    let mut all = join_all(nodes.iter().filter(|node| !node.me).map(of_peer)).await.concat();
    let own = PORTS.iter().flat_map(|port| {
        port.sockets(me).into_iter().map(|socket| (Audience::Members, port.protocol, socket))
    });
    let (blocked, _) = with_firewall(
        Vec::new(),
        &Vec::from_iter(own.filter(|(.., socket)| !socket.ip().is_loopback())),
    );
    all.extend(blocked.into_iter().map(|finding| Finding { state: State::Fail, ..finding }));
    Ok(all)
}
