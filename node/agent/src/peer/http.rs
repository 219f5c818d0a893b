//! HTTP over any stream, and the routes that members call on each other.
//!
//! The public server reuses the connection loop, the extractors and the status codes.

use std::collections::BTreeMap;
use std::error::Error as _;
use std::io;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use axum::extract::{self, FromRequestParts, Request, State};
use axum::http::request::Parts;
use axum::http::{Method, StatusCode, Uri, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use gossip::PeerStream;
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
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;
use tracing::Instrument as _;

use super::local;
use super::write_timeout::{Impatience, TAKES_WITHIN, Taking};
use crate::images::{chunks, fetching, manage, stretches};
use crate::service::error::{ErrorKind, ServiceError};
use crate::service::jobs::{forecast, host_paths};
use crate::service::{Service, describing, sessions, tasks};

/// The most connections of one member at once: two of its users following the output of
/// as many tasks here as one may.
const MEMBER_CONNECTIONS_MAX: usize = 128;

/// Turns of members, each with its own.
#[derive(Clone, Debug, Default)]
pub(crate) struct Turns(Arc<Mutex<BTreeMap<NodeId, Arc<Semaphore>>>>);

impl Turns {
    fn take(&self, member: NodeId) -> Option<OwnedSemaphorePermit> {
        let mut members = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let fresh = || Arc::new(Semaphore::new(MEMBER_CONNECTIONS_MAX));
        Arc::clone(members.entry(member).or_insert_with(fresh)).try_acquire_owned().ok()
    }
}

/// The routers, each made when it is first needed: that takes longer than most requests do.
#[derive(Clone, Debug)]
pub(crate) struct Routes {
    service: Service,
    of_members: Arc<OnceLock<Router>>,
}

impl Routes {
    pub(crate) fn new(service: Service) -> Self {
        Self { service, of_members: Arc::default() }
    }
}

/// How long a client may take to say what it wants.
pub const HEADERS_FOR: Duration = Duration::from_secs(10);

/// The member whose stream it is.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Member(pub(crate) NodeId);

/// Serves one stream that a member opened: only what members may ask.
pub(crate) async fn member(from: NodeId, stream: PeerStream, routes: Routes) {
    let Routes { service, of_members } = routes;
    let Some(_permit) = service.member_turns.take(from) else {
        tracing::warn!(peer = %from.short(), "too many concurrent requests from a member");
        return;
    };
    let stop = service.stop.clone();
    let router = of_members.get_or_init(|| member_router(service));
    serve(stream, router.clone(), Member(from), stop).await;
}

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
    server.timer(TokioTimer::new()).header_read_timeout(idle);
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

/// What other members may ask.
fn member_router(service: Service) -> Router {
    local_routes()
        .layer(from_fn_with_state(service.clone(), finish))
        .fallback(no_such_route)
        .method_not_allowed_fallback(no_such_method)
        .layer(axum::extract::DefaultBodyLimit::max(BODY_BYTES_MAX))
        .with_state(service)
}

pub fn local_routes() -> Router<Service> {
    Router::new()
        .route("/v1/local/opinion/{job}", get(local::opinion))
        .route("/v1/local/estimate", post(forecast::local))
        .route("/v1/local/node", post(describing::local))
        .route("/v1/local/fetches", get(fetching::local))
        .route("/v1/local/logs/{tender}/{index}", get(local::logs))
        .route("/v1/local/tasks/{tender}/{index}/session", get(sessions::local))
        .route(
            "/v1/local/tasks/{tender}/{index}/{verb}",
            get(tasks::local_look).post(tasks::local_act),
        )
        .route(crate::usage::confirm::PATH, post(crate::usage::confirm::answer))
        .route(host_paths::PATH, post(host_paths::local))
        .merge(manage::local_routes())
        .merge(chunks::local_routes())
        .merge(stretches::local_routes())
        .merge(crate::volumes::routes())
        .merge(crate::frameworks::routes())
        .merge(crate::network::routes())
}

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

/// Does what changes something to its end, though whoever asked may leave: half of a change
/// is worse than all or nothing of it. What only looks ends with whoever looks.
pub async fn finish(State(service): State<Service>, request: Request, next: Next) -> Response {
    if request.method() == Method::GET {
        return next.run(request).await;
    }
    let done = service.tasks.spawn(next.run(request).in_current_span()).await;
    done.unwrap_or_else(|died| {
        let complaint = Complaint::new("internal", "the operation did not complete").because(died);
        ServiceError::new(ErrorKind::Internal, complaint).into_response()
    })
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

const STATUSES: [(ErrorKind, StatusCode); 13] = [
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_member_cannot_take_the_turns_of_another() {
        let (greedy, modest) = (NodeId::new([1; 32]), NodeId::new([2; 32]));
        let turns = Turns::default();
        let held: Vec<_> = std::iter::from_fn(|| turns.take(greedy)).collect();
        assert_eq!(held.len(), MEMBER_CONNECTIONS_MAX);
        assert!(turns.take(modest).is_some());
        drop(held);
        assert!(turns.take(greedy).is_some());
    }
}
