//! Bounds how long a connection over TCP or a relay takes to close.
//!
//! Yamux first writes out what is left. Behind a cut link that waits for the kernel's retransmissions,
//! for minutes; until then the swarm counts the peer as connected, and does not dial it.
//!
//! Must never end a connection that was not told to close.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use libp2p::core::muxing::{StreamMuxer, StreamMuxerEvent};
use tokio::time::Sleep;

/// What is not with the kernel by then is lost, as on any connection that breaks.
const CLOSED_WITHIN: Duration = Duration::from_millis(500);

/// A muxer that does not wait long for its last words to leave.
pub(crate) struct Curt<M> {
    muxer: M,
    given_up: Option<Pin<Box<Sleep>>>,
}

impl<M> Curt<M> {
    pub(crate) fn new(muxer: M) -> Self {
        Self { muxer, given_up: None }
    }
}

type Polled<T, M> = Poll<Result<T, <M as StreamMuxer>::Error>>;

impl<M: StreamMuxer + Unpin> StreamMuxer for Curt<M> {
    type Substream = M::Substream;
    type Error = M::Error;

    fn poll_inbound(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Polled<M::Substream, M> {
        Pin::new(&mut self.muxer).poll_inbound(cx)
    }

    fn poll_outbound(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Polled<M::Substream, M> {
        Pin::new(&mut self.muxer).poll_outbound(cx)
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

#[cfg(test)]
mod tests {
    use libp2p::core::muxing::StreamMuxerExt as _;
    use libp2p::core::upgrade::OutboundConnectionUpgrade as _;
    use libp2p::yamux;
    use tokio::time::timeout;
    use tokio_util::compat::TokioAsyncReadCompatExt as _;

    use super::*;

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
