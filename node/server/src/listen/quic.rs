//! The agent's side of the operators' door.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use gossip_core::grant::Chain;
use gossip_core::sign::Key;
use gossip_core::wire::gate::{Claim, Hello, Reply};
use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketFlags, SocketType, socket_with, sockopt};
use starling_agent::service::{Principal, Service};
use starling_api::types::Complaint;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::auth::{hello, tls};

/// The most operators connected at once.
const CONNECTIONS_MAX: usize = 256;

/// The most callers at once that have not proved that they may. They take nothing from
/// those who have: at worst the next operator has to call again.
const CALLERS_MAX: usize = 32;

/// How long a caller may take to prove who it is and that it may.
const ADMISSION_FOR: Duration = Duration::from_secs(5);

/// The unread bytes of an operator's connection, over all of its requests.
const WINDOW_BYTES: u32 = 32 << 20;

/// Given to a caller that may not: no more than a stranger may know.
const NOT_AUTHORISED: (u32, &[u8]) = (1, b"not authorised");

/// Given to an operator that comes when all places are taken.
const FULL: (u32, &[u8]) = (2, b"too many operators are connected");

/// Binds a socket. `[::]` accepts IPv4 too, also on a kernel without IPv6.
fn udp_socket(address: SocketAddr) -> io::Result<UdpSocket> {
    if address.ip() != Ipv6Addr::UNSPECIFIED {
        return UdpSocket::bind(address);
    }
    let socket =
        match socket_with(AddressFamily::INET6, SocketType::DGRAM, SocketFlags::CLOEXEC, None) {
            Err(Errno::AFNOSUPPORT) => {
                return UdpSocket::bind((Ipv4Addr::UNSPECIFIED, address.port()));
            }
            socket => socket?,
        };
    // The default depends on net.ipv6.bindv6only.
    sockopt::set_ipv6_v6only(&socket, false)?;
    rustix::net::bind(&socket, &address)?;
    Ok(socket.into())
}

/// Opens the door.
pub(crate) fn bind(address: SocketAddr, key: &Key) -> Result<quinn::Endpoint, Complaint> {
    let failed = |why: String| {
        Complaint::new("operator_port", format!("cannot listen for operators on {address}"))
            .because(why)
            .hint("choose another with --operator-listen")
    };
    let config = tls::server(key).map_err(|e| failed(e.to_string()))?;
    let socket = udp_socket(address).map_err(|e| failed(e.to_string()))?;
    let runtime = Arc::new(quinn::TokioRuntime);
    quinn::Endpoint::new(quinn::EndpointConfig::default(), Some(config), socket, runtime)
        .map_err(|e| failed(e.to_string()))
}

/// Serves operators until the agent goes down.
pub(crate) async fn serve(endpoint: quinn::Endpoint, service: Service) {
    let threshold = Arc::new(Semaphore::new(CALLERS_MAX));
    let room = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    loop {
        let incoming = tokio::select! {
            incoming = endpoint.accept() => incoming,
            () = service.shutdown().cancelled() => break,
        };
        let Some(incoming) = incoming else { break };
        let Ok(permit) = threshold.clone().try_acquire_owned() else {
            incoming.refuse();
            continue;
        };
        let (caller, room) = (service.clone(), room.clone());
        service.tracker().spawn(async move {
            let from = incoming.remote_address();
            if let Err(why) = admit_and_serve(incoming, permit, &room, caller).await {
                tracing::debug!(%from, why, "an operator's connection ended");
            }
        });
    }
    endpoint.close(0_u32.into(), b"going down");
}

async fn admit_and_serve(
    incoming: quinn::Incoming,
    threshold: OwnedSemaphorePermit,
    room: &Semaphore,
    service: Service,
) -> Result<(), String> {
    let connection = tokio::time::timeout(ADMISSION_FOR, async {
        let connection = incoming.await.map_err(|e| e.to_string())?;
        if let Some(chain) = admit(&connection, &service).await? {
            return Ok((connection, chain));
        }
        // The refusal is on its way; leave it the time to be read.
        connection.closed().await;
        Err("not authorised".to_owned())
    });
    let (connection, chain) =
        connection.await.map_err(|_elapsed| "admission took too long".to_owned())??;
    drop(threshold);
    connection.set_receive_window(WINDOW_BYTES.into());
    let Ok(_place) = room.try_acquire() else {
        connection.close(FULL.0.into(), FULL.1);
        return Err("too many operators at once".to_owned());
    };
    let caller = tls::peer(&connection).ok_or("unsupported key type")?;
    let caller = Principal::operator(&caller);
    let routes = super::Routes::new(service.clone());
    let mut checks = tokio::time::interval(super::RECHECK_EVERY);
    loop {
        let stream = tokio::select! {
            stream = connection.accept_bi() => stream,
            _ = checks.tick() => {
        if !service.still_holds(&chain) {
                    connection.close(NOT_AUTHORISED.0.into(), NOT_AUTHORISED.1);
                    return Err("its grant is no longer valid".to_owned());
                }
                continue;
            }
            () = service.shutdown().cancelled() => break,
        };
        let Ok((send, receive)) = stream else { break };
        let stream = tokio::io::join(receive, send);
        service.tracker().spawn(super::connect(stream, routes.clone(), caller.clone()));
    }
    Ok(())
}

/// Lets an operator in by the grants it answers; `None` if it was refused.
async fn admit(connection: &quinn::Connection, service: &Service) -> Result<Option<Chain>, String> {
    let caller = tls::peer(connection).ok_or("unsupported key type")?;
    let (mut send, mut receive) = connection.accept_bi().await.map_err(|e| e.to_string())?;
    let hello: Hello = hello::hear(&mut receive).await.map_err(|e| e.to_string())?;
    let shown = match &hello.claim {
        Claim::Member { chain } => Some(chain.clone()),
        Claim::Invited { .. } => None,
    };
    let reply = service.admit_operator(caller, hello).await;
    hello::say(&mut send, &reply).await.map_err(|e| e.to_string())?;
    // An answer that cannot be finished is told by the connection's own end.
    let _ = send.finish();
    if let Reply::Refused(_) | Reply::Removed { .. } = reply {
        let why = match reply {
            Reply::Refused(refusal) => refusal.to_string(),
            _ => "it, its grant or this node was removed".to_owned(),
        };
        tracing::info!(caller = %caller.short(), why, "an operator was refused");
        let _ = tokio::time::timeout(Duration::from_secs(1), send.stopped()).await;
        connection.close(NOT_AUTHORISED.0.into(), NOT_AUTHORISED.1);
        return Ok(None);
    }
    Ok(match reply {
        Reply::Granted { yours, .. } => Some(yours),
        _ => shown,
    })
}
