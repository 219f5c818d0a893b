//! Bounds how long a connection over TCP or a relay takes to close.
//!
//! Yamux first writes out what is left. Behind a cut link that waits for the kernel's retransmissions,
//! for minutes; until then the swarm counts the peer as connected, and does not dial it.
//!
//! Yamux also does not wake the tasks that wait on the streams of a connection that it closes.
//! They would wait forever, so [`Substream`] fails them.
//!
//! Must never end a connection that was not told to close.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::{AsyncRead, AsyncWrite};
use libp2p::core::muxing::{StreamMuxer, StreamMuxerEvent};
use tokio::time::Sleep;
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

/// What is not with the kernel by then is lost, as on any connection that breaks.
const CLOSED_WITHIN: Duration = Duration::from_millis(500);

/// A muxer that does not wait long for its last words to leave.
pub(crate) struct Curt<M> {
    muxer: M,
    given_up: Option<Pin<Box<Sleep>>>,
    dropped: CancellationToken,
}

impl<M> Curt<M> {
    pub(crate) fn new(muxer: M) -> Self {
        Self { muxer, given_up: None, dropped: CancellationToken::new() }
    }

    fn substream<S>(&self, stream: S) -> Substream<S> {
        let closed = || Box::pin(self.dropped.clone().cancelled_owned());
        Substream { stream, read_closed: closed(), write_closed: closed() }
    }
}

impl<M> Drop for Curt<M> {
    fn drop(&mut self) {
        self.dropped.cancel();
    }
}

type Polled<T, M> = Poll<Result<T, <M as StreamMuxer>::Error>>;

impl<M: StreamMuxer<Substream: Unpin> + Unpin> StreamMuxer for Curt<M> {
    type Substream = Substream<M::Substream>;
    type Error = M::Error;

    fn poll_inbound(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Polled<Self::Substream, M> {
        Pin::new(&mut self.muxer).poll_inbound(cx).map_ok(|stream| self.substream(stream))
    }

    fn poll_outbound(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Polled<Self::Substream, M> {
        Pin::new(&mut self.muxer).poll_outbound(cx).map_ok(|stream| self.substream(stream))
    }

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Polled<StreamMuxerEvent, M> {
        Pin::new(&mut self.muxer).poll(cx)
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Polled<(), M> {
        if let Poll::Ready(closed) = Pin::new(&mut self.muxer).poll_close(cx) {
            return Poll::Ready(closed);
        }
        let timer = || Box::pin(tokio::time::sleep(CLOSED_WITHIN));
        self.given_up.get_or_insert_with(timer).as_mut().poll(cx).map(Ok)
    }
}

type Closed = Pin<Box<WaitForCancellationFutureOwned>>;

/// A stream that fails instead of waiting once its connection is gone.
pub(crate) struct Substream<S> {
    stream: S,
    /// One for each direction, because different tasks may read and write.
    read_closed: Closed,
    write_closed: Closed,
}

fn or_closed(
    polled: Poll<io::Result<usize>>,
    closed: &mut Closed,
    cx: &mut Context<'_>,
) -> Poll<io::Result<usize>> {
    if polled.is_ready() {
        return polled;
    }
    closed.as_mut().poll(cx).map(|()| Err(io::ErrorKind::ConnectionAborted.into()))
}

impl<S: AsyncRead + Unpin> AsyncRead for Substream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.stream).poll_read(cx, buffer);
        or_closed(polled, &mut self.read_closed, cx)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Substream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.stream).poll_write(cx, bytes);
        or_closed(polled, &mut self.write_closed, cx)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_close(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use futures::AsyncReadExt as _;
    use libp2p::core::muxing::StreamMuxerExt as _;
    use libp2p::core::upgrade::OutboundConnectionUpgrade as _;
    use libp2p::yamux;
    use tokio::time::timeout;
    use tokio_util::compat::TokioAsyncReadCompatExt as _;

    use super::*;

    #[tokio::test]
    async fn closing_a_connection_wakes_the_readers_of_its_streams() {
        let (ours, _unread) = tokio::io::duplex(4096);
        let muxer = yamux::Config::default().upgrade_outbound(ours.compat(), "").await;
        let mut muxer = Curt::new(muxer.expect("a muxer"));
        let mut stream = poll_fn(|cx| muxer.poll_outbound_unpin(cx)).await.expect("a stream");
        let mut readers = tokio::task::JoinSet::new();
        readers.spawn(async move { stream.read_exact(&mut [0]).await });
        tokio::task::yield_now().await;
        muxer.close().await.expect("closes");
        let read = timeout(CLOSED_WITHIN * 60, readers.join_next()).await.expect("the read ends");
        assert!(matches!(read, Some(Ok(Err(_)))), "{read:?}");
    }

    #[tokio::test]
    async fn a_connection_closes_though_nothing_more_fits_its_socket() {
        let clogged = async || {
            let (ours, unread) = tokio::io::duplex(1);
            let muxer = yamux::Config::default().upgrade_outbound(ours.compat(), "").await;
            (muxer.expect("a muxer"), unread)
        };
        let ((bare, _open), (curt, _open_too)) = (clogged().await, clogged().await);
        assert!(timeout(CLOSED_WITHIN, bare.close()).await.is_err(), "by itself it waits");
        timeout(CLOSED_WITHIN * 60, Curt::new(curt).close()).await.expect("ends").expect("closes");
    }
}
