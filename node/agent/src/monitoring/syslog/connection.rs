//! The connection to a syslog server. It retries a batch until the server takes it.
//!
//! Syslog has no acknowledgements. What was written shortly before a connection broke may be lost,
//! so it is written again, and may arrive twice.

use std::collections::VecDeque;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::FutureExt as _;
use starling_api::types::monitoring::{SyslogServer, SyslogTransport};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpStream, UdpSocket, lookup_host};
use tokio::time::{Instant, sleep, timeout};

use crate::host::tls;
use crate::monitoring::locked;

/// The limit of a connection attempt, and of the time that written data may go unacknowledged.
const SILENT_FOR: Duration = Duration::from_secs(10);
const RETRY_FIRST: Duration = Duration::from_millis(500);
const RETRY_MAX: Duration = Duration::from_secs(5);
/// How long the first datagram waits for an ICMP error.
const REFUSED_WITHIN: Duration = Duration::from_millis(200);
const RECENT_BYTES_MAX: usize = 4 << 20;

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

enum Socket {
    Datagram { socket: UdpSocket, is_proven: bool },
    Stream(Box<dyn Stream>),
}

pub(super) struct Connection {
    server: SyslogServer,
    ca: Option<String>,
    failure: Arc<Mutex<Option<String>>>,
    socket: Option<Socket>,
    recent: Recent,
}

/// What the kernel may not have delivered yet.
#[derive(Default)]
struct Recent {
    writes: VecDeque<(Instant, Vec<u8>)>,
    bytes: usize,
    /// Whether the next connection must begin with them.
    is_doubtful: bool,
}

impl Recent {
    /// Call it only while the connection is known to be alive.
    fn expire(&mut self) {
        while let Some((at, frames)) = self.writes.front()
            && (at.elapsed() > SILENT_FOR || self.bytes > RECENT_BYTES_MAX)
        {
            self.bytes -= frames.len();
            self.writes.pop_front();
        }
    }
}

impl Connection {
    pub(super) fn new(
        server: SyslogServer,
        ca: Option<String>,
        failure: Arc<Mutex<Option<String>>>,
    ) -> Self {
        Self { server, ca, failure, socket: None, recent: Recent::default() }
    }

    /// Without messages, it only makes sure that the connection is alive.
    pub(super) async fn send(&mut self, messages: &[Vec<u8>]) {
        let mut retry = RETRY_FIRST;
        loop {
            let was_open = self.socket.is_some();
            let Err(error) = self.try_send(messages).await else {
                *locked(&self.failure) = None;
                return;
            };
            // A server that closes in order has read what it was sent.
            self.recent.is_doubtful |= was_open && error.kind() != io::ErrorKind::UnexpectedEof;
            self.socket = None;
            if !was_open {
                *locked(&self.failure) = Some(error.to_string());
            }
            sleep(retry).await;
            retry = (retry * 2).min(RETRY_MAX);
        }
    }

    async fn try_send(&mut self, messages: &[Vec<u8>]) -> io::Result<()> {
        let socket = match &mut self.socket {
            Some(socket) => socket,
            None => self
                .socket
                .insert(timeout(SILENT_FOR, connect(&self.server, self.ca.clone())).await??),
        };
        match socket {
            Socket::Datagram { socket, is_proven } => {
                for message in messages {
                    socket.send(message).await?;
                    if !*is_proven {
                        sleep(REFUSED_WITHIN).await;
                        socket.take_error()?.map_or(Ok(()), Err)?;
                        *is_proven = true;
                    }
                }
            }
            Socket::Stream(stream) => {
                // A write to a closed connection would succeed, and be lost.
                if let Some(read) = stream.read(&mut [0; 256]).now_or_never()
                    && read? == 0
                {
                    return Err(io::Error::new(
                        io::ErrorKind::UnexpectedEof,
                        "it closed the connection",
                    ));
                }
                if self.recent.is_doubtful {
                    for (at, frames) in &mut self.recent.writes {
                        stream.write_all(frames).await?;
                        *at = Instant::now();
                    }
                    self.recent.is_doubtful = false;
                }
                self.recent.expire();
                let frame = |message: &Vec<u8>| {
                    [format!("{} ", message.len()).as_bytes(), message].concat()
                };
                let frames: Vec<_> = messages.iter().flat_map(frame).collect();
                stream.write_all(&frames).await?;
                stream.flush().await?;
                self.recent.bytes += frames.len();
                self.recent.writes.push_back((Instant::now(), frames));
            }
        }
        Ok(())
    }
}

async fn connect(server: &SyslogServer, ca: Option<String>) -> io::Result<Socket> {
    let place = (server.host.as_str(), server.port);
    if server.transport == SyslogTransport::Udp {
        // A server that listens on only one family usually has IPv4.
        let address = lookup_host(place)
            .await?
            .min_by_key(SocketAddr::is_ipv6)
            .ok_or(io::ErrorKind::NotFound)?;
        let any: SocketAddr = if address.is_ipv4() {
            (Ipv4Addr::UNSPECIFIED, 0).into()
        } else {
            (Ipv6Addr::UNSPECIFIED, 0).into()
        };
        let socket = UdpSocket::bind(any).await?;
        socket.connect(address).await?;
        return Ok(Socket::Datagram { socket, is_proven: false });
    }
    let stream = TcpStream::connect(place).await?;
    let limit = u32::try_from(SILENT_FOR.as_millis()).unwrap_or(u32::MAX);
    rustix::net::sockopt::set_tcp_user_timeout(&stream, limit)?;
    if server.transport == SyslogTransport::Tcp {
        return Ok(Socket::Stream(Box::new(stream)));
    }
    let config = tokio::task::spawn_blocking(move || tls::client_config(ca.as_deref())).await?;
    let connector = tokio_rustls::TlsConnector::from(Arc::new(config.map_err(io::Error::other)?));
    let name = server.host.clone().try_into().map_err(io::Error::other)?;
    Ok(Socket::Stream(Box::new(connector.connect(name, stream).await?)))
}
