//! Relays the containers' connections to the Kubernetes API on the host's loopback.
//!
//! The HTTP proxy may have port 443 on all of the router's addresses. The relay therefore listens
//! on another port, and a packet rule leads there.

use std::io;
use std::net::Ipv4Addr;
use std::time::Duration;

use rustix::net::sockopt;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::GATEWAY;
use super::handover::Sockets;
use super::quota::Quota;

/// The port that clients connect to.
pub(super) const PUBLIC_PORT: u16 = 443;
/// IANA has not assigned it.
pub(super) const LISTEN_PORT: u16 = 4;

const ACCEPT_PAUSE: Duration = Duration::from_millis(200);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// A watch may be idle for long, so keepalive probes detect a client that is gone.
const KEEPALIVE: Duration = Duration::from_secs(15);

/// Returns the sender for the agent's port. The threads of `host` are in the host's namespace.
pub(super) fn listen(
    host: Handle,
    sockets: &mut Sockets,
    servers: &mut JoinSet<()>,
) -> io::Result<watch::Sender<Option<u16>>> {
    let (sender, target) = watch::channel(None);
    servers.spawn(serve(sockets.tcp((GATEWAY, LISTEN_PORT).into())?, target, host));
    Ok(sender)
}

async fn serve(listener: TcpListener, target: watch::Receiver<Option<u16>>, host: Handle) {
    let (quota, mut connections) = (Quota::default(), JoinSet::new());
    loop {
        let Ok((client, from)) = listener.accept().await else {
            sleep(ACCEPT_PAUSE).await;
            continue;
        };
        while connections.try_join_next().is_some() {}
        let port = *target.borrow();
        let Some((port, token)) = port.zip(quota.admit(from.ip())) else { continue };
        let connection = async move {
            // The client sees a failure as a closed connection.
            let _ = relay(client, port).await;
            drop(token);
        };
        connections.spawn_on(connection, &host);
    }
}

async fn relay(mut client: TcpStream, port: u16) -> io::Result<()> {
    sockopt::set_socket_keepalive(&client, true)?;
    sockopt::set_tcp_keepidle(&client, KEEPALIVE)?;
    sockopt::set_tcp_keepintvl(&client, KEEPALIVE)?;
    let connecting = TcpStream::connect((Ipv4Addr::LOCALHOST, port));
    let mut agent = timeout(CONNECT_TIMEOUT, connecting).await??;
    client.set_nodelay(true)?;
    agent.set_nodelay(true)?;
    tokio::io::copy_bidirectional(&mut client, &mut agent).await.map(drop)
}
