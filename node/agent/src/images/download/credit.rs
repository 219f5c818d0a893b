//! How much more of an answer may come, said in the body of the request for it.
//!
//! ```text
//! who fetches ──▶ one byte of the request's body: another KiB may come ──▶ who sends
//! ```
//!
//! A request without a body is one for all at once: members of the version before ask so, and
//! answer so.
//!
//! Must never: send what was not allowed, or wait for ever to be.

use std::convert::Infallible;
use std::io;

use axum::body::Body;
use bytes::Bytes;
use futures::{FutureExt as _, stream};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::{Body as _, Frame};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::peer::write_timeout::TAKES_WITHIN;

/// What one byte allows.
const UNIT: u64 = 1024;

/// Said at once at most; the rest follows.
static UNITS: [u8; 16 * 1024] = [0; 16 * 1024];

/// What may be sent of an answer.
pub(crate) struct Credit {
    /// Where more is said; `None` if all may be sent.
    more: Option<Body>,
    left: u64,
}

impl Credit {
    /// As the body of the answer's request says.
    pub(crate) fn new(request: Body) -> Self {
        let more = (!request.is_end_stream()).then_some(request);
        Self { more, left: 0 }
    }

    /// How many of so many bytes may be sent now: at least one, once that is so.
    ///
    /// # Errors
    ///
    /// If whoever asked left, or allows no more for too long.
    pub(crate) async fn spend(&mut self, wanted: usize) -> io::Result<usize> {
        let Some(more) = &mut self.more else { return Ok(wanted) };
        while self.left < wanted as u64 {
            let said = match more.frame().now_or_never() {
                Some(said) => said,
                None if self.left > 0 => break,
                None => timeout(TAKES_WITHIN, more.frame()).await?,
            };
            let said = said.ok_or(io::ErrorKind::BrokenPipe)?.map_err(io::Error::other)?;
            let units = said.data_ref().map_or(0, Bytes::len) as u64;
            self.left = self.left.saturating_add(units * UNIT);
        }
        let now = wanted.min(usize::try_from(self.left).unwrap_or(usize::MAX));
        self.left -= now as u64;
        Ok(now)
    }
}

/// The body of a request that lets so many bytes of its answer come in all, as that grows.
pub(super) fn said(
    allowed: watch::Receiver<u64>,
) -> impl hyper::body::Body<Data = Bytes, Error = Infallible> + Send {
    StreamBody::new(stream::unfold((allowed, 0), async |(mut allowed, said)| {
        // Nobody takes the answer any more.
        let units = *allowed.wait_for(|bytes| bytes / UNIT > said).await.ok()? / UNIT;
        let now = usize::try_from(units - said).unwrap_or(usize::MAX).min(UNITS.len());
        let frame = Frame::data(Bytes::from_static(UNITS.get(..now)?));
        Some((Ok(frame), (allowed, said + now as u64)))
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn as_much_is_sent_as_the_other_side_allows() {
        let (allow, allowed) = watch::channel(3 * UNIT + 7);
        let mut credit = Credit::new(Body::new(said(allowed)));
        assert_eq!(credit.spend(1000).await.ok(), Some(1000));
        assert_eq!(credit.spend(9000).await.ok(), Some(2072));
        assert!(credit.spend(1).now_or_never().is_none(), "no more may come");
        let large = UNITS.len() * 1024 * 3;
        allow.send_replace(large as u64);
        let rest = large - 3072;
        assert_eq!(credit.spend(rest + 1).await.ok(), Some(rest));
        drop(allow);
        assert!(credit.spend(1).await.is_err(), "nobody is there");
    }

    #[tokio::test]
    async fn all_is_sent_to_whoever_says_nothing() {
        assert_eq!(Credit::new(Body::empty()).spend(usize::MAX).await.ok(), Some(usize::MAX));
    }
}
