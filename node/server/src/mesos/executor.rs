//! The loopback listener of custom executors: `POST /api/v1/executor` and the agent's endpoints.

use axum::extract::{Request, State};
use axum::http::{HeaderMap, StatusCode};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use axum::{Extension, Router};
use starling_agent::frameworks::Executor;
use starling_agent::host::clock::wall_now;
use starling_agent::service::Service;
use starling_api::frameworks::mesos::proto::executor::{Call, CallType, EventType};
use starling_api::frameworks::mesos::{calls, events};

use super::{Refusal, body_encoding, event_encoding, files, public_routes, record_stream, state};
use crate::body::{Limit, Unread};
use crate::listen::connection::{Connection, Credential};
use crate::listen::tcp::{Ends, serve_http};

pub(crate) fn serve(service: &Service, listener: tokio::net::TcpListener) {
    let router = Router::new()
        .route("/api/v1/executor", post(call))
        .merge(state::agent_routes())
        .merge(files::routes())
        .route_layer(from_fn_with_state(service.clone(), identify))
        .merge(public_routes());
    serve_http(
        service,
        crate::listen::tcp::Port::of(service, listener),
        router.with_state(service.clone()),
    );
}

fn stranger() -> Refusal {
    Refusal(StatusCode::FORBIDDEN, "The caller is not a process of this executor".to_owned())
}

async fn identify(
    State(service): State<Service>,
    Extension(ends): Extension<Ends>,
    Extension(connection): Extension<Connection>,
    mut request: Request,
    next: Next,
) -> Result<Response, Refusal> {
    let caller = match connection.credential() {
        Credential::Executor(known) => Some(known),
        _ => service.identify_executor(ends.peer).await?,
    };
    let Some(caller) = caller else {
        drop(Unread::new(request.into_body()));
        return Err(stranger());
    };
    connection.authenticated(Credential::Executor(caller.clone()));
    request.extensions_mut().insert(caller.principal());
    request.extensions_mut().insert(caller);
    Ok(next.run(request).await)
}

async fn call(
    State(service): State<Service>,
    Extension(caller): Extension<Executor>,
    headers: HeaderMap,
    body: Unread,
) -> Result<Response, Refusal> {
    let encoding = body_encoding(&headers)?;
    let (bytes, _memory) = body.read_as(&caller.namespace, Limit::mesos::<Call>(encoding)).await?;
    let (call, job): (Call, _) = (encoding.decode(&bytes)?, caller.job);
    if call.framework_id.value != caller.framework || call.executor_id.value != caller.id {
        return Err(stranger());
    }
    let encoding =
        if call.r#type() == CallType::Subscribe { event_encoding(&headers)? } else { encoding };
    let Some(stream) =
        service.call_as_executor(job, calls::executor_calls(call, wall_now())?).await?
    else {
        return Ok(StatusCode::ACCEPTED.into_response());
    };
    let events = futures::stream::unfold((stream, job), async |(mut stream, job)| {
        let event = events::for_executor(stream.events.next().await?, &stream.agent, job);
        Some((event, (stream, job)))
    });
    Ok(record_stream(encoding, (None, EventType::Heartbeat.into()), events))
}
