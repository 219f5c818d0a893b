//! An accepted TCP connection, which ends when its credential does.
//!
//! The socket is closed below TLS and HTTP, so streams and upgraded connections need no checks.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use rustix::net::{Shutdown, sockopt};
use starling_agent::service::Service;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

use super::RECHECK_EVERY;

/// What a connection's latest authenticated request presented.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) enum Credential {
    #[default]
    None,
    Anonymous,
    Executor(starling_agent::frameworks::Executor),
    Token(String),
    /// A service account token.
    PodToken(String),
}

/// The handle through which a request reports its credential to the listener.
#[derive(Clone, Default)]
pub(crate) struct Connection(Arc<Mutex<Credential>>);

impl Connection {
    pub(crate) fn credential(&self) -> Credential {
        lock(&self.0).clone()
    }

    pub(crate) fn authenticated(&self, credential: Credential) {
        *lock(&self.0) = credential;
    }
}

/// The socket. It holds its place in the listener's limit, also after an upgrade.
pub(crate) struct Stream {
    socket: Arc<Mutex<Socket>>,
    _place: OwnedSemaphorePermit,
}

struct Socket {
    tcp: TcpStream,
    /// The kernel still delivers buffered input after a shutdown.
    is_closed: bool,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Stream {
    pub(super) fn new(tcp: TcpStream, place: OwnedSemaphorePermit) -> Self {
        Self { socket: Arc::new(Socket { tcp, is_closed: false }.into()), _place: place }
    }

    /// Closes it once its token is invalid, or if it has no credential after `grace`.
    pub(super) fn supervise(&self, service: &Service, grace: Duration) -> Connection {
        let connection = Connection::default();
        let supervisor =
            supervise(service.clone(), Arc::downgrade(&self.socket), connection.clone(), grace);
        service.tracker().spawn(service.shutdown().clone().run_until_cancelled_owned(supervisor));
        connection
    }

    fn poll<T>(
        &self,
        operation: impl FnOnce(Pin<&mut TcpStream>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        let mut socket = lock(&self.socket);
        if socket.is_closed {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        operation(Pin::new(&mut socket.tcp))
    }
}

async fn supervise(
    service: Service,
    socket: Weak<Mutex<Socket>>,
    connection: Connection,
    grace: Duration,
) {
    let opened = Instant::now();
    loop {
        tokio::time::sleep(RECHECK_EVERY).await;
        let Some(socket) = socket.upgrade() else { return };
        let credential = connection.credential();
        let is_over = match &credential {
            Credential::None => opened.elapsed() >= grace,
            Credential::Anonymous | Credential::Executor(_) => false,
            Credential::Token(token) => matches!(service.authenticate(token).await, Ok(None)),
            Credential::PodToken(token) => {
                matches!(service.authenticate_pod(token).await, Ok(None))
            }
        };
        if is_over && connection.credential() == credential {
            let mut socket = lock(&socket);
            socket.is_closed = true;
            // Unsent output is discarded, and the shutdown wakes all readers and writers.
            let _already_closed = sockopt::set_socket_linger(&socket.tcp, Some(Duration::ZERO))
                .and(rustix::net::shutdown(&socket.tcp, Shutdown::Both));
            return;
        }
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.poll(|tcp| tcp.poll_read(cx, buffer))
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll(|tcp| tcp.poll_write(cx, bytes))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.poll(|tcp| tcp.poll_write_vectored(cx, slices))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll(|tcp| tcp.poll_flush(cx))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll(|tcp| tcp.poll_shutdown(cx))
    }
}
