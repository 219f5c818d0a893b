//! The Mesos listener: the scheduler API, and the endpoints that tools read.

pub(crate) mod executor;
mod files;
mod scheduler;
mod state;

use std::convert::Infallible;
use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderMap, StatusCode, header};
use axum::middleware::{from_fn, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use futures::{Stream, StreamExt as _, stream};
use serde_json::{Value, json};
use starling_agent::error::ServiceError;
use starling_agent::peer::http::status_of;
use starling_api::frameworks::json::{self, Bad};
use starling_api::frameworks::mesos::{VERSION, events};

use crate::auth::token::{Gate, authenticate};

const JSON: &str = "application/json";
/// One client's socket timeout is 10 s, and another acts on an event only when the next arrives.
const HEARTBEAT_EVERY: Duration = Duration::from_secs(5);

pub(crate) fn router(gate: &Gate) -> Router {
    let scheduler = Router::new().route("/api/v1/scheduler", post(scheduler::call));
    scheduler
        .merge(state::routes())
        .merge(files::routes())
        .layer(from_fn_with_state(gate.clone(), authenticate))
        // Clients ask for these without credentials.
        .route("/version", get(async || Json(json!({ "version": VERSION }))))
        .route("/health", get(async || ()))
        .layer(from_fn(crate::v1::trace))
        .with_state(gate.service.clone())
}

/// An error as Mesos reports it: a status and a line of text.
#[derive(Debug)]
struct Refusal(StatusCode, String);

impl Refusal {
    fn bad_request(text: &str) -> Self {
        Self(StatusCode::BAD_REQUEST, text.to_owned())
    }
}

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        (self.0, self.1).into_response()
    }
}

impl From<Bad> for Refusal {
    fn from(bad: Bad) -> Self {
        Self(StatusCode::BAD_REQUEST, bad.to_string())
    }
}

impl From<ServiceError> for Refusal {
    fn from(error: ServiceError) -> Self {
        Self(status_of(error.kind()), error.one_line())
    }
}

fn parse_body(headers: &HeaderMap, body: &[u8]) -> Result<Value, Refusal> {
    let media_type = headers
        .get(header::CONTENT_TYPE)
        .ok_or_else(|| Refusal::bad_request("Expecting 'Content-Type' to be present"))?;
    if media_type.to_str().ok().and_then(|it| it.split(';').next()).map(str::trim) != Some(JSON) {
        return Err(Refusal(
            StatusCode::UNSUPPORTED_MEDIA_TYPE,
            format!("Expecting 'Content-Type' of {JSON}"),
        ));
    }
    Ok(json::object(body)?)
}

/// Sends each event as one chunk, which some clients need, and a heartbeat after the first.
fn record_stream(
    first: Option<Value>,
    rest: impl Stream<Item = Value> + Send + 'static,
) -> Response {
    let start = tokio::time::Instant::now() + HEARTBEAT_EVERY;
    let next = async |(mut rest, mut ticks): (
        stream::BoxStream<'static, Value>,
        tokio::time::Interval,
    )| {
        let event = tokio::select! {
            _ = ticks.tick() => events::heartbeat(),
            event = rest.next() => event?,
        };
        Some((event, (rest, ticks)))
    };
    let later =
        stream::unfold((rest.boxed(), tokio::time::interval_at(start, HEARTBEAT_EVERY)), next);
    let all = stream::iter(first.into_iter().flat_map(|it| [it, events::heartbeat()])).chain(later);
    let body = Body::from_stream(all.map(|event| Ok::<_, Infallible>(events::record(&event))));
    ([(header::CONTENT_TYPE, JSON)], body).into_response()
}
