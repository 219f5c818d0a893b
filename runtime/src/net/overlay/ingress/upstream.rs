//! The proxy's connections to replicas. They fail soon after the replica's node becomes unreachable.
//!
//! TCP keepalive does not cover unacknowledged data, and `TCP_USER_TIMEOUT` would also end an upload
//! to a replica that only reads slowly. So the tunnel's probes decide.

use std::future::Future;
use std::io::{self, IoSlice};
use std::net::IpAddr;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use hyper::Uri;
use hyper::rt::{Read, ReadBufCursor, Write};
use hyper_util::client::legacy::connect::{Connected, Connection, HttpConnector};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::timeout;
use tower_service::Service;

use crate::net::overlay::pools::Unreachable;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// A node that returns within this time keeps its connections.
const GRACE: Duration = Duration::from_secs(2);
/// Detects a replica that vanished from a reachable node.
const KEEPALIVE: Duration = Duration::from_secs(5);

type Boxed<T> = Pin<Box<dyn Future<Output = T> + Send>>;

#[derive(Clone)]
pub(super) struct Connector {
    tcp: HttpConnector,
    unreachable: watch::Receiver<Unreachable>,
}

impl Connector {
    pub(super) fn new(unreachable: watch::Receiver<Unreachable>) -> Self {
        let mut tcp = HttpConnector::new();
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));
        tcp.set_keepalive(Some(KEEPALIVE));
        tcp.set_keepalive_interval(Some(KEEPALIVE));
        tcp.set_keepalive_retries(Some(3));
        Self { tcp, unreachable }
    }
}

impl Service<Uri> for Connector {
    type Response = Upstream;
    type Error = Box<dyn std::error::Error + Send + Sync>;
    type Future = Boxed<Result<Upstream, Self::Error>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.tcp.poll_ready(cx).map_err(Into::into)
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let (connecting, unreachable) = (self.tcp.call(uri), self.unreachable.clone());
        Box::pin(async move {
            let stream = connecting.await?;
            let lost = lost(stream.inner().peer_addr()?.ip(), unreachable);
            Ok(Upstream { stream, lost: Some(Box::pin(lost)) })
        })
    }
}

async fn lost(replica: IpAddr, mut unreachable: watch::Receiver<Unreachable>) {
    let is_down = |down: &Unreachable| matches!(replica, IpAddr::V4(four) if down.contains(four));
    while unreachable.wait_for(is_down).await.is_ok() {
        if timeout(GRACE, unreachable.wait_for(|down| !is_down(down))).await.is_err() {
            return;
        }
    }
}

pub(super) struct Upstream {
    stream: TokioIo<TcpStream>,
    /// `None` once the node is lost.
    lost: Option<Boxed<()>>,
}

impl Upstream {
    fn watch<T>(
        &mut self,
        cx: &mut Context<'_>,
        poll: impl FnOnce(Pin<&mut TokioIo<TcpStream>>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        let polled = poll(Pin::new(&mut self.stream), cx);
        if polled.is_ready()
            || self.lost.as_mut().is_some_and(|lost| lost.as_mut().poll(cx).is_pending())
        {
            return polled;
        }
        self.lost = None;
        // Otherwise the kernel would deliver the abandoned request when the node returns.
        let _ = rustix::net::sockopt::set_socket_linger(self.stream.inner(), Some(Duration::ZERO));
        Poll::Ready(Err(io::ErrorKind::HostUnreachable.into()))
    }
}

impl Connection for Upstream {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

impl Read for Upstream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        self.watch(cx, |stream, cx| stream.poll_read(cx, buf))
    }
}

impl Write for Upstream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.watch(cx, |stream, cx| stream.poll_write(cx, buf))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.watch(cx, |stream, cx| stream.poll_write_vectored(cx, bufs))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
