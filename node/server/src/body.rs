//! Reads the request bodies of all listeners, within limits on their size, values and memory.
//!
//! ```text
//! authorise ─▶ reserve its bytes ─▶ receive ─▶ count values ─▶ reserve for decoding ─▶ handler
//! ```
//!
//! Small requests have a budget of their own, so that large or slow ones do not delay them.

mod budget;

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use axum::body::{Body, BodyDataStream, Bytes, HttpBody as _};
use axum::extract::{FromRequest, Request};
use axum::response::Response;
use futures::StreamExt as _;
use starling_agent::error::{ErrorKind, ServiceError};
use starling_agent::peer::http::BODY_BYTES_MAX;
use starling_agent::service::Principal;
use starling_api::decode::value_count::{self, FILE_VALUES_MAX, VALUES_MAX};
use starling_api::file::REQUEST_BYTES_MAX;
use starling_api::frameworks::mesos;
use starling_api::frameworks::mesos::proto::{Encoding, Message, count_values, pieces};
use starling_api::types::Complaint;
use tokio::time::timeout;

use self::budget::{Budget, Reserved};

/// A body up to this size is received without a reservation. Connection limits bound those.
const UNRESERVED_BYTES: usize = 16 << 10;
const UNRESERVED_REPLY_BYTES: u64 = 64 << 10;
/// The estimated memory of a decoded request, with the copies that handlers make.
const COST_PER_BYTE: usize = 6;
const COST_PER_VALUE: usize = 128;
const SMALL_COST_MAX: usize = 512 << 10;

static RECEIVING: Budget = Budget::new(32 << 20, 16 << 20);
static SENDING: Budget = Budget::new(32 << 20, 16 << 20);
static DECODING_SMALL: Budget = Budget::new(16 << 20, 8 << 20);
static DECODING_LARGE: Budget = Budget::new(96 << 20, 96 << 20);

/// How long a client may pause within a body.
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// How long the rest of a refused body is read.
const DISCARD_FOR: Duration = Duration::from_secs(10);

#[derive(Clone, Copy)]
pub(crate) struct Limit {
    bytes: usize,
    values: usize,
    cost_per_value: usize,
    count: fn(&[u8]) -> usize,
}

impl Limit {
    pub(crate) const OBJECT: Self = Self {
        bytes: BODY_BYTES_MAX,
        values: VALUES_MAX,
        cost_per_value: COST_PER_VALUE,
        count: value_count::of_json,
    };
    pub(crate) const KUBERNETES: Self =
        Self { bytes: 3 << 20, count: value_count::of_kubernetes, ..Self::OBJECT };
    pub(crate) const KUBERNETES_YAML: Self = Self { count: count_yaml, ..Self::KUBERNETES };
    pub(crate) const FILE: Self = Self {
        bytes: REQUEST_BYTES_MAX,
        values: FILE_VALUES_MAX,
        count: value_count::of_apply_request,
        ..Self::OBJECT
    };

    const MESOS: Self = Self {
        bytes: mesos::calls::BODY_BYTES_MAX,
        values: 400_000,
        cost_per_value: 3 * COST_PER_VALUE,
        ..Self::OBJECT
    };

    /// Enough to launch 10,000 tasks on one node.
    pub(crate) fn mesos_scheduler(encoding: Encoding) -> Self {
        let count = match encoding {
            Encoding::Json => pieces::weigh_json,
            Encoding::Protobuf => pieces::weigh_protobuf,
        };
        Self { count, ..Self::MESOS }
    }

    pub(crate) fn mesos<M: Message>(encoding: Encoding) -> Self {
        match encoding {
            Encoding::Json => Self::MESOS,
            Encoding::Protobuf => Self { count: count_values::<M>, ..Self::MESOS },
        }
    }
}

/// Aliases let a short YAML text reach the limit. Most clients send JSON under this media type.
fn count_yaml(body: &[u8]) -> usize {
    let is_json = serde_json::from_slice::<serde::de::IgnoredAny>(body).is_ok();
    if is_json { value_count::of_json(body) } else { VALUES_MAX }
}

/// The memory for decoding a request. A handler that goes on to wait releases it.
#[derive(Clone)]
pub(crate) struct Decoding(Arc<Mutex<Option<Reserved>>>);

impl Decoding {
    pub(crate) fn new(memory: Reserved) -> Self {
        Self(Arc::new(Mutex::new(Some(memory))))
    }

    pub(crate) fn release(&self) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).take();
    }
}

/// A body that has not been read. If it is dropped, it is read and discarded: a client that is still
/// sending would otherwise get a reset instead of the response.
pub(crate) struct Unread(Option<BodyDataStream>);

impl Unread {
    pub(crate) fn new(body: Body) -> Self {
        Self((!body.is_end_stream()).then(|| body.into_data_stream()))
    }

    /// An empty body in its place. A read may last for hours, and must not hold its body that long.
    pub(crate) fn ignored(self) -> Self {
        Self(None)
    }

    /// Call it once the caller is authorised, and keep the reservation while the request is handled.
    pub(crate) async fn read(
        self,
        caller: &Principal,
        limit: Limit,
    ) -> Result<(Bytes, Reserved), ServiceError> {
        self.read_as(&account(caller), limit).await
    }

    pub(crate) async fn read_as(
        mut self,
        caller: &str,
        limit: Limit,
    ) -> Result<(Bytes, Reserved), ServiceError> {
        let too_long = || too_large(format!("it has more than {} MiB", limit.bytes >> 20));
        let declared = self.0.as_ref().and_then(|body| body.size_hint().exact());
        let expected = declared.map_or(limit.bytes, |bytes| bytes.try_into().unwrap_or(usize::MAX));
        if expected > limit.bytes {
            return Err(too_long());
        }
        let (mut bytes, mut receiving) = (Vec::new(), None);
        while let Some(chunk) = self.next().await? {
            let length = bytes.len() + chunk.len();
            if length > limit.bytes {
                return Err(too_long());
            }
            if length > UNRESERVED_BYTES && receiving.is_none() {
                receiving = Some(RECEIVING.reserve(caller, expected).await?);
                bytes.reserve_exact(expected.saturating_sub(bytes.len()));
            }
            bytes.extend_from_slice(&chunk);
        }
        bytes.shrink_to_fit();
        let values = if bytes.is_empty() { 0 } else { (limit.count)(&bytes) };
        if values > limit.values {
            return Err(too_large(format!("it has more than {} values", limit.values)));
        }
        let cost = bytes.len() * COST_PER_BYTE + values * limit.cost_per_value;
        let budget = if cost <= SMALL_COST_MAX { &DECODING_SMALL } else { &DECODING_LARGE };
        Ok((bytes.into(), budget.reserve(caller, cost).await?))
    }

    async fn next(&mut self) -> Result<Option<Bytes>, ServiceError> {
        let Some(mut body) = self.0.take() else { return Ok(None) };
        let (kind, why) = match timeout(PAUSE_MAX, body.next()).await {
            Ok(Some(Ok(chunk))) => {
                self.0 = Some(body);
                return Ok(Some(chunk));
            }
            Ok(None) => return Ok(None),
            Ok(Some(Err(error))) => (ErrorKind::Malformed, error.to_string()),
            Err(_) => {
                (ErrorKind::Timeout, format!("nothing arrived for {} s", PAUSE_MAX.as_secs()))
            }
        };
        let complaint = Complaint::new("bad_request", "the request body is incomplete");
        Err(ServiceError::new(kind, complaint.because(why).hint("send the request again")))
    }
}

impl Drop for Unread {
    fn drop(&mut self) {
        let Some(mut body) = self.0.take() else { return };
        // It ends with its connection at the latest.
        tokio::spawn(timeout(
            DISCARD_FOR,
            async move { while let Some(Ok(_)) = body.next().await {} },
        ));
    }
}

impl<S: Sync> FromRequest<S> for Unread {
    type Rejection = std::convert::Infallible;

    async fn from_request(request: Request, _: &S) -> Result<Self, Self::Rejection> {
        let is_read = request.method().is_safe();
        let body = Self::new(request.into_body());
        Ok(if is_read { body.ignored() } else { body })
    }
}

/// The tokens of a namespace share one budget.
fn account(caller: &Principal) -> String {
    let identity = caller.identity();
    identity.namespace.unwrap_or(identity.name)
}

/// Counts a large reply until its client has read it.
pub(crate) async fn reserve_reply(
    caller: &Principal,
    reply: Response,
) -> Result<Response, ServiceError> {
    struct Held {
        bytes: Bytes,
        _memory: Reserved,
    }
    impl AsRef<[u8]> for Held {
        fn as_ref(&self) -> &[u8] {
            &self.bytes
        }
    }
    if reply.size_hint().exact().is_none_or(|bytes| bytes <= UNRESERVED_REPLY_BYTES) {
        return Ok(reply);
    }
    let (head, body) = reply.into_parts();
    // A body of a known size is in memory, so this cannot fail.
    let bytes = axum::body::to_bytes(body, usize::MAX).await.unwrap_or_default();
    let _memory = SENDING.reserve(&account(caller), bytes.len()).await.map_err(|busy| {
        busy.told(|_| "the request was handled, but its reply cannot be sent now".to_owned())
    })?;
    Ok(Response::from_parts(head, Bytes::from_owner(Held { bytes, _memory }).into()))
}

fn too_large(why: String) -> ServiceError {
    let complaint = Complaint::new("too_large", "the request body is too large").because(why);
    ServiceError::new(ErrorKind::TooLarge, complaint.hint("split it into several requests"))
}
