//! Asks all members whether their own programs use some ports.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::Duration;

use axum::Json;
use axum::http::StatusCode;
use futures::future::join_all;
use gossip_core::id::NodeId;
use starling_core::Core;
use tokio::net::TcpSocket;

use crate::agent::Agent;
use crate::error::Gone;
use crate::peer::{self, http::decode_reply};
use crate::store::admission::{HostPorts, HostReport, Port};

pub(crate) const PATH: &str = "/v1/local/host-ports";
const ANSWER_WITHIN: Duration = Duration::from_secs(4);
/// The network daemon releases the port of a removed job within these pauses.
const TRIES: u32 = 10;
const PAUSE: Duration = Duration::from_millis(100);

pub(crate) async fn ask_all(agent: &Agent, ports: &[Port]) -> Result<Vec<HostReport>, Gone> {
    if ports.is_empty() {
        return Ok(Vec::new());
    }
    let members = |core: &Core, _| {
        core.state()
            .nodes()
            .map(|(node, card)| (*node, card.name.clone(), core.is_lost(node)))
            .collect::<Vec<_>>()
    };
    let reports =
        agent.store.look(members).await?.into_iter().map(async |(node, name, is_lost)| {
            let answer = if is_lost {
                None
            } else {
                tokio::time::timeout(ANSWER_WITHIN, ask(agent, node, ports)).await.ok().flatten()
            };
            (name, answer.unwrap_or(HostPorts::Unreachable))
        });
    Ok(join_all(reports).await)
}

/// The first of these ports that one node reports to be in use.
pub(crate) async fn taken_on(agent: &Agent, node: NodeId, ports: &[Port]) -> Option<Port> {
    ports.first()?;
    let HostPorts::InUse(taken) =
        tokio::time::timeout(ANSWER_WITHIN, ask(agent, node, ports)).await.ok()??
    else {
        return None;
    };
    taken.first().copied()
}

async fn ask(agent: &Agent, node: NodeId, ports: &[Port]) -> Option<HostPorts> {
    if node == agent.facts.node {
        return Some(HostPorts::InUse(local(Json(ports.to_vec())).await.0));
    }
    match peer::tell(agent, node, PATH, &ports).await.ok()? {
        (StatusCode::NOT_FOUND, _) => Some(HostPorts::Unsupported),
        (status, body) => decode_reply(status, &body).ok().map(HostPorts::InUse),
    }
}

/// Those of the ports that are in use on this host.
pub(crate) async fn local(Json(mut ports): Json<Vec<Port>>) -> Json<Vec<Port>> {
    for _ in 0..TRIES {
        ports.retain(is_in_use);
        if ports.is_empty() {
            break;
        }
        tokio::time::sleep(PAUSE).await;
    }
    Json(ports)
}

/// A TCP socket that does not listen conflicts only with listeners, and blocks no server that starts.
fn is_in_use(port: &Port) -> bool {
    let bind = |address: SocketAddr| {
        if port.udp {
            return UdpSocket::bind(address).map(drop);
        }
        let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        socket.set_reuseaddr(true)?;
        socket.bind(address)
    };
    [(Ipv4Addr::UNSPECIFIED, port.number).into(), (Ipv6Addr::UNSPECIFIED, port.number).into()]
        .into_iter()
        .any(|address| bind(address).is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse))
}
