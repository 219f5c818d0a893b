//! The `/v1` API. Each handler decodes a request, calls the `Service` and encodes the result.

mod backups;
mod cluster;
mod deploy;
mod events;
mod frameworks;
mod images;
mod jobs;
mod maintenance;
mod monitoring;
mod namespaces;
mod networks;
mod objects;
mod projects;
mod route;
mod tasks;
mod terminal;
mod tokens;
mod upgrades;
mod volumes;

use axum::body::Body;
use axum::extract::rejection::JsonRejection;
use axum::extract::{DefaultBodyLimit, Request};
use axum::http::{StatusCode, header};
use axum::middleware::{Next, from_fn, from_fn_with_state, map_request};
use axum::response::{IntoResponse, Response};
use axum::{Json, Router};
use serde::Serialize;
use serde_json::Value;
use starling_agent::error::{ErrorKind, ServiceError};
use starling_agent::peer::http::{BODY_BYTES_MAX, no_such_method, no_such_route};
use starling_agent::service::members::finish;
use starling_agent::service::{ByteStream, Completion, Principal, Service};
use starling_api::decode::strict;
use starling_api::types::Complaint;
use tracing::Instrument as _;

use self::route::Route;

const NDJSON: &str = "application/x-ndjson";
const TAR: &str = "application/x-tar";
const OPENMETRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

fn routes() -> impl Iterator<Item = Route> {
    let own = vec![Route::get("/v1/openapi.json", openapi).returns::<Value>()];
    [
        cluster::routes(),
        maintenance::routes(),
        monitoring::routes(),
        jobs::routes(),
        deploy::routes(),
        projects::routes(),
        tasks::routes(),
        images::routes(),
        objects::routes(),
        volumes::routes(),
        backups::routes(),
        networks::routes(),
        namespaces::routes(),
        tokens::routes(),
        upgrades::routes(),
        frameworks::routes(),
        own,
    ]
    .into_iter()
    .flatten()
}

/// `local` are the routes that members call. They do no authorization, so only admins may get them.
pub(crate) fn router(service: Service, local: Router<Service>) -> Router {
    let local = local.layer(from_fn_with_state(service.clone(), finish));
    let router = routes().fold(Router::new(), |router, route| route.mount(router, &service));
    router
        .merge(local)
        .fallback(no_such_route)
        .method_not_allowed_fallback(no_such_method)
        .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
        .layer(map_request(mark_relayed))
        .layer(from_fn(trace))
        .with_state(service)
}

async fn mark_relayed(mut request: Request) -> Request {
    if request.headers().contains_key(starling_api::access::RELAYED_HEADER)
        && let Some(caller) = request.extensions_mut().get_mut::<Principal>()
    {
        *caller = caller.relayed();
    }
    request
}

async fn openapi() -> Json<Value> {
    Json(route::document(routes()))
}

/// Runs a request in its own span. The service fills in `job` once it knows the id.
///
/// `Server-Timing` lets a client that polls tell a busy agent from a slow link.
pub(crate) async fn trace(request: Request, next: Next) -> Response {
    let span = tracing::info_span!(
        "request",
        id = rand::random::<u32>(),
        method = request.method().as_str(),
        path = request.uri().path(),
        job = tracing::field::Empty
    );
    let began = std::time::Instant::now();
    let mut response = next.run(request).instrument(span.clone()).await;
    if let Ok(timing) = format!("agent;dur={}", began.elapsed().as_millis()).try_into() {
        response.headers_mut().insert("server-timing", timing);
    }
    span.in_scope(|| tracing::debug!(status = response.status().as_u16(), "responded"));
    response
}

fn decode<T>(
    body: Result<Json<T>, JsonRejection>,
    kind: ErrorKind,
    code: &str,
    message: &str,
) -> Result<T, ServiceError> {
    body.map(|Json(request)| request).map_err(|error| {
        ServiceError::new(kind, Complaint::new(code, message).because(error.body_text()))
    })
}

fn strict_body<T: serde::de::DeserializeOwned>(
    body: Result<Json<Value>, JsonRejection>,
) -> Result<T, ServiceError> {
    let value = decode(body, ErrorKind::Invalid, "bad_request", "the request body is invalid")?;
    strict(value).map_err(ServiceError::invalid)
}

fn completed<T: Serialize>((completion, reply): (Completion, T)) -> Response {
    let status = match completion {
        Completion::Accepted => StatusCode::ACCEPTED,
        Completion::Done => StatusCode::OK,
    };
    (status, Json(reply)).into_response()
}

fn streamed(content_type: &'static str, stream: ByteStream) -> Response {
    ([(header::CONTENT_TYPE, content_type)], Body::from_stream(stream)).into_response()
}
