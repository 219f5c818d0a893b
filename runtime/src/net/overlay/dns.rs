//! The name server's sockets. Queries for outside names are passed on unchanged, from the host's
//! network namespace, so that a resolver on the host's loopback works too.
//!
//! Invariant: each client address has a bounded number of open queries and connections, and each of
//! those ends after a timeout.

mod forwarder;

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;

use self::forwarder::Forwarder;
use super::handover::Sockets;
use super::names::{Forward, Names, Reply};
use super::quota::Quota;
use crate::container::Protocol;
use crate::net::files::name_servers;

pub(super) const PORT: u16 = 53;
const UDP_BYTES: usize = 4096;
const ACCEPT_PAUSE: Duration = Duration::from_secs(2);
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone)]
pub(super) struct Server {
    names: watch::Receiver<Arc<Names>>,
    /// A runtime whose threads are in the host's namespace.
    host: Handle,
    forwarder: Forwarder,
    /// Forwarded queries and TCP connections.
    open: Quota,
}

impl Server {
    pub(super) fn new(names: watch::Receiver<Arc<Names>>, host: Handle) -> Self {
        Self { names, host, forwarder: Forwarder::default(), open: Quota::default() }
    }

    pub(super) fn listen(
        &self,
        address: Ipv4Addr,
        sockets: &mut Sockets,
        work: &mut JoinSet<()>,
    ) -> io::Result<()> {
        work.spawn(self.clone().serve_udp(Arc::new(sockets.udp((address, PORT).into())?)));
        work.spawn(self.clone().serve_tcp(sockets.tcp((address, PORT).into())?));
        Ok(())
    }

    fn reply(&self, from: SocketAddr, query: &[u8], protocol: Protocol) -> Reply {
        let IpAddr::V4(from) = from.ip() else { return Reply::Ignore };
        self.names.borrow().reply(from, query, protocol)
    }

    /// Returns the answer for the client.
    async fn forward(&self, forward: Box<Forward>, protocol: Protocol) -> Vec<u8> {
        let mut servers = forward.servers.clone();
        if servers.is_empty() {
            servers = name_servers(&crate::net::resolvers::forwarded_resolv_conf());
        }
        let servers: Vec<_> = servers.into_iter().map(|server| (server, PORT).into()).collect();
        let reply = self.forwarder.forward(&servers, &forward.query, protocol).await;
        forward.answer(reply)
    }

    async fn serve_udp(self, socket: Arc<UdpSocket>) {
        let mut buffer = [0; UDP_BYTES];
        loop {
            let Ok((length, from)) = socket.recv_from(&mut buffer).await else { continue };
            match self.reply(from, &buffer[..length], Protocol::Udp) {
                Reply::Answer(answer) => _ = socket.try_send_to(&answer, from),
                Reply::Forward(forward) => {
                    let Some(token) = self.open.admit(from.ip()) else {
                        let _ = socket.try_send_to(&forward.answer(None), from);
                        continue;
                    };
                    let socket = Arc::clone(&socket);
                    let server = self.clone();
                    let relay = async move {
                        let answer = server.forward(forward, Protocol::Udp).await;
                        let _ = socket.send_to(&answer, from).await;
                        drop(token);
                    };
                    // It outlives a handover.
                    self.host.spawn(relay);
                }
                Reply::Ignore => {}
            }
        }
    }

    async fn serve_tcp(self, listener: TcpListener) {
        let mut work = JoinSet::new();
        loop {
            let Ok((stream, from)) = listener.accept().await else {
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            };
            while work.try_join_next().is_some() {}
            let (server, Some(token)) = (self.clone(), self.open.admit(from.ip())) else {
                continue;
            };
            let serve = async move {
                let mut stream = stream;
                while let Ok(Ok(())) =
                    timeout(IDLE_TIMEOUT, server.exchange(&mut stream, from)).await
                {
                }
                drop(token);
            };
            work.spawn_on(serve, &self.host);
        }
    }

    async fn exchange(&self, stream: &mut TcpStream, from: SocketAddr) -> io::Result<()> {
        let query = read_message(stream).await?;
        let answer = match self.reply(from, &query, Protocol::Tcp) {
            Reply::Answer(answer) => answer,
            Reply::Forward(forward) => self.forward(forward, Protocol::Tcp).await,
            Reply::Ignore => return Err(io::ErrorKind::InvalidData.into()),
        };
        write_message(stream, &answer).await
    }
}

async fn read_message(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let (length, mut message) = (stream.read_u16().await?, Vec::new());
    stream.take(length.into()).read_to_end(&mut message).await?;
    Ok(message)
}

async fn write_message(stream: &mut TcpStream, message: &[u8]) -> io::Result<()> {
    let length = u16::try_from(message.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes(), message].concat()).await
}
