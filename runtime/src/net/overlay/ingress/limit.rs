//! Bounds the requests in progress. One HTTP/2 connection carries many, and each of them has a
//! connection to a replica and its buffers.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use hyper::body::{Body, Frame, SizeHint};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// For each listener.
const REQUESTS_MAX: usize = 4096;

pub(super) struct Requests(Arc<Semaphore>);

impl Requests {
    pub(super) fn new() -> Self {
        Self(Arc::new(Semaphore::new(REQUESTS_MAX)))
    }

    pub(super) fn admit(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.0).try_acquire_owned().ok()
    }
}

/// A response body that holds its request's slot until it has been sent.
pub(super) struct Counted<B> {
    body: B,
    _slot: Option<OwnedSemaphorePermit>,
}

impl<B> Counted<B> {
    pub(super) fn new(body: B, slot: Option<OwnedSemaphorePermit>) -> Self {
        Self { body, _slot: slot }
    }
}

impl<B: Body + Unpin> Body for Counted<B> {
    type Data = B::Data;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<B::Data>, B::Error>>> {
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
