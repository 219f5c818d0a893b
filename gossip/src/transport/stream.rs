//! A byte stream between two members, as tokio reads and writes it.

use std::fmt;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::OwnedSemaphorePermit;
use tokio_util::compat::{Compat, FuturesAsyncReadCompatExt as _};

/// A stream to or from a member; closes when dropped.
pub struct PeerStream {
    stream: Compat<libp2p::Stream>,
    /// One of those that its member may have open here.
    _place: Option<OwnedSemaphorePermit>,
    /// Keeps its connection open.
    _hold: Option<Hold>,
}

/// Tells the loop that a connection carries streams that this node opened.
#[derive(Clone, Debug, Default)]
pub(crate) struct Hold(Arc<AtomicBool>);

impl Hold {
    /// One more, for a stream.
    pub(crate) fn take(&self) -> Self {
        self.0.store(true, Ordering::Relaxed);
        self.clone()
    }

    /// Whether one is taken, or was since this was asked last. Asked of the only one that is not.
    pub(crate) fn was_taken(&self) -> bool {
        self.0.swap(false, Ordering::Relaxed) || Arc::strong_count(&self.0) > 1
    }
}

impl PeerStream {
    pub(crate) fn new(stream: libp2p::Stream) -> Self {
        Self { stream: stream.compat(), _place: None, _hold: None }
    }

    /// Gives the place back when the stream closes.
    pub(crate) fn at(stream: libp2p::Stream, place: OwnedSemaphorePermit) -> Self {
        Self { stream: stream.compat(), _place: Some(place), _hold: None }
    }

    /// Its connection is needed until the stream closes.
    pub(crate) fn holding(self, hold: Hold) -> Self {
        Self { _hold: Some(hold), ..self }
    }
}

impl fmt::Debug for PeerStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PeerStream")
    }
}

impl AsyncRead for PeerStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl AsyncWrite for PeerStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
