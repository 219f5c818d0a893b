//! `POST /api/v1/executor`, on the loopback listener that custom executors are told of.

use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use axum::{Extension, Router};
use starling_agent::host::clock::wall_now;
use starling_agent::service::Service;
use starling_api::frameworks::mesos::calls::{self};
use starling_api::frameworks::mesos::events;

use super::{Refusal, parse_body, record_stream};
use crate::body::{Limit, Unread};
use crate::listen::connection::{Connection, Credential};
use crate::listen::tcp::{Ends, serve_http};

pub(crate) fn serve(service: &Service, listener: tokio::net::TcpListener) {
    let router = Router::new().route("/api/v1/executor", post(call));
    serve_http(service, listener, router.with_state(service.clone()));
}

async fn call(
    State(service): State<Service>,
    Extension(ends): Extension<Ends>,
    Extension(connection): Extension<Connection>,
    headers: HeaderMap,
    body: Unread,
) -> Result<Response, Refusal> {
    let stranger = || {
        Refusal(StatusCode::FORBIDDEN, "The caller is not a process of this executor".to_owned())
    };
    let caller = match connection.credential() {
        Credential::Executor(known) => known,
        _ => service.identify_executor(ends.peer).await?.ok_or_else(stranger)?,
    };
    connection.authenticated(Credential::Executor(caller.clone()));
    let (bytes, _memory) = body.read_as(&caller.namespace, Limit::MESOS).await?;
    let (body, job) = (parse_body(&headers, &bytes)?, caller.job);
    let (framework, executor, calls) = calls::executor_calls(&body, wall_now())?;
    if framework != caller.framework || executor != caller.id {
        return Err(stranger());
    }
    let Some(stream) = service.call_as_executor(job, calls).await? else {
        return Ok(StatusCode::ACCEPTED.into_response());
    };
    let events = futures::stream::unfold((stream, job), async |(mut stream, job)| {
        let event = events::for_executor(stream.events.next().await?, &stream.agent, job);
        Some((event, (stream, job)))
    });
    Ok(record_stream(None, events))
}
