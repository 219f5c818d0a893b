//! HTTP over any stream.
//!
//! The public server reuses the connection loop, the extractors and the status codes.

use std::error::Error as _;
use std::io;
use std::time::Duration;

use axum::extract::{self, FromRequestParts, Request};
use axum::http::request::Parts;
use axum::http::{Method, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::{Json, Router};
use gossip_core::id::NodeId;
use hyper::server::conn::http1;
use hyper::service::{Service as _, service_fn};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use serde::de::DeserializeOwned;
use starling_api::session::PROTOCOL;
use starling_api::types::{Complaint, Failure};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::sync::CancellationToken;

use super::write_timeout::{Impatience, TAKES_WITHIN, Taking};
use crate::error::{ErrorKind, ServiceError};

/// How long a client may take to say what it wants.
pub const HEADERS_FOR: Duration = Duration::from_secs(10);

/// Bounds the head of a request, which is read before its caller is known.
const BUFFER_BYTES: usize = 64 << 10;

/// The member whose stream it is.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Member(pub(crate) NodeId);

/// A client that ends its side has left, and what it asked for ends with it.
pub async fn serve(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    router: Router,
    who: impl Clone + Send + Sync + 'static,
    stop: CancellationToken,
) {
    serve_with(stream, router, who, stop, Some(HEADERS_FOR)).await;
}

/// Like `serve`, but waits for each request for `idle`, or without a limit.
pub async fn serve_with(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    router: Router,
    who: impl Clone + Send + Sync + 'static,
    stop: CancellationToken,
    idle: Option<Duration>,
) {
    let impatience = Impatience::default();
    let stream = Taking::new(stream, impatience.clone(), TAKES_WITHIN);
    let router = TowerToHyperService::new(router);
    let service = service_fn(move |mut request: hyper::Request<hyper::body::Incoming>| {
        request.extensions_mut().insert(who.clone());
        request.extensions_mut().insert(impatience.clone());
        router.call(request)
    });
    let mut server = http1::Builder::new();
    server.timer(TokioTimer::new()).header_read_timeout(idle).max_buf_size(BUFFER_BYTES);
    let connection = server.serve_connection(TokioIo::new(stream), service).with_upgrades();
    let mut connection = std::pin::pin!(connection);
    let ended = tokio::select! {
        ended = connection.as_mut() => ended,
        () = stop.cancelled() => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(error) = ended {
        match error.source().and_then(|why| why.downcast_ref::<io::Error>()) {
            Some(why) if why.kind() == io::ErrorKind::TimedOut => {
                tracing::warn!(reason = %why, "a response was interrupted");
            }
            _ => tracing::debug!(%error, "a connection ended early"),
        }
    }
}

/// The largest request body: a spec with room for its wrapping.
pub const BODY_BYTES_MAX: usize = 1024 * 1024;

impl IntoResponse for ServiceError {
    fn into_response(self) -> Response {
        (status_of(self.kind()), Json(Failure { error: self.complaint() })).into_response()
    }
}

/// What stands behind the `?` of a request; refused in the API's own words if it cannot be
/// read.
#[derive(Debug)]
pub struct Query<T>(pub T);

/// What stands between the slashes of a request; refused in the API's own words if it cannot
/// be read.
#[derive(Debug)]
pub struct Path<T>(pub T);

impl<S: Send + Sync, T: DeserializeOwned> FromRequestParts<S> for Query<T> {
    type Rejection = ServiceError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, ServiceError> {
        let read = extract::Query::<T>::try_from_uri(&parts.uri);
        read.map(|extract::Query(asked)| Self(asked)).map_err(|rejection| {
            let path = parts.uri.path();
            unreadable(path, rejection.body_text())
                .hint(format!("use a value such as {path}?KEY=VALUE&KEY=VALUE"))
        })
    }
}

impl<S: Send + Sync, T: DeserializeOwned + Send> FromRequestParts<S> for Path<T> {
    type Rejection = ServiceError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, ServiceError> {
        let read = extract::Path::<T>::from_request_parts(parts, state).await;
        read.map(|extract::Path(asked)| Self(asked)).map_err(|rejection| {
            unreadable(parts.uri.path(), rejection.body_text())
                .hint("names must be percent-encoded UTF-8")
        })
    }
}

fn unreadable(path: &str, why: String) -> ServiceError {
    let message = format!("invalid request for {path}");
    let complaint = Complaint::new("bad_request", message).because(why);
    ServiceError::new(ErrorKind::Malformed, complaint)
}

/// The router's answer to a known path with another method than it knows; the answer's
/// `Allow` says those.
pub async fn no_such_method(method: Method, uri: Uri) -> ServiceError {
    let message = format!("{} does not support {method}", uri.path());
    let complaint = Complaint::new("no_such_method", message)
        .because("the path accepts other methods")
        .hint("see the Allow header of the response");
    ServiceError::new(ErrorKind::Unsupported, complaint)
}

/// The router's answer to an unknown path.
pub async fn no_such_route(uri: Uri) -> ServiceError {
    let complaint = Complaint::new("no_such_route", format!("no route for {}", uri.path())).hint(
        "this version serves /v1/status, /v1/jobs, /v1/tasks, /v1/nodes, /v1/images, /v1/events \
               and /v1/metrics",
    );
    ServiceError::new(ErrorKind::NotFound, complaint)
}

const STATUSES: [(ErrorKind, StatusCode); 14] = [
    (ErrorKind::TooLarge, StatusCode::PAYLOAD_TOO_LARGE),
    (ErrorKind::Unauthenticated, StatusCode::UNAUTHORIZED),
    (ErrorKind::Malformed, StatusCode::BAD_REQUEST),
    (ErrorKind::Forbidden, StatusCode::FORBIDDEN),
    (ErrorKind::NotFound, StatusCode::NOT_FOUND),
    (ErrorKind::Unsupported, StatusCode::METHOD_NOT_ALLOWED),
    (ErrorKind::Timeout, StatusCode::REQUEST_TIMEOUT),
    (ErrorKind::Conflict, StatusCode::CONFLICT),
    (ErrorKind::Invalid, StatusCode::UNPROCESSABLE_ENTITY),
    (ErrorKind::WrongProtocol, StatusCode::UPGRADE_REQUIRED),
    (ErrorKind::Internal, StatusCode::INTERNAL_SERVER_ERROR),
    (ErrorKind::Upstream, StatusCode::BAD_GATEWAY),
    (ErrorKind::Unavailable, StatusCode::SERVICE_UNAVAILABLE),
    (ErrorKind::DiskFull, StatusCode::INSUFFICIENT_STORAGE),
];

pub fn status_of(kind: ErrorKind) -> StatusCode {
    STATUSES.iter().find(|it| it.0 == kind).map_or(StatusCode::INTERNAL_SERVER_ERROR, |it| it.1)
}

/// Converts another member's response into the result that it stands for.
pub(crate) fn decode_reply<T: DeserializeOwned>(
    status: StatusCode,
    body: &[u8],
) -> Result<T, ServiceError> {
    let undecodable = |error: serde_json::Error| {
        let complaint = Complaint::new("bad_answer", "cannot decode the other node's response");
        ServiceError::new(ErrorKind::Upstream, complaint.because(error))
    };
    if status.is_success() {
        return serde_json::from_slice(body).map_err(undecodable);
    }
    let failure: Failure = serde_json::from_slice(body).map_err(undecodable)?;
    let kind = STATUSES.iter().find(|it| it.1 == status).map_or(ErrorKind::Upstream, |it| it.0);
    Err(ServiceError::new(kind, failure.error))
}

pub fn upgrade(mut request: Request) -> Result<OnUpgrade, ServiceError> {
    let asked = request.headers().get(header::UPGRADE).and_then(|name| name.to_str().ok());
    if asked != Some(PROTOCOL) {
        let complaint = Complaint::new("bad_request", "this route needs a connection upgrade")
            .because(format!("the request must upgrade to {PROTOCOL}"))
            .hint("use starling exec, starling attach or starling cp");
        return Err(ServiceError::new(ErrorKind::WrongProtocol, complaint));
    }
    request.extensions_mut().remove::<OnUpgrade>().ok_or_else(|| {
        let complaint = Complaint::new("bad_request", "this connection cannot be upgraded");
        ServiceError::new(ErrorKind::Malformed, complaint)
    })
}

pub fn switching() -> Response {
    let headers = [(header::CONNECTION, "upgrade"), (header::UPGRADE, PROTOCOL)];
    (StatusCode::SWITCHING_PROTOCOLS, headers).into_response()
}
