//! `POST /api/v1/scheduler`.

use axum::Extension;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use starling_agent::frameworks::{NotSubscribed, Subscription};
use starling_agent::host::clock::wall_now;
use starling_agent::service::{Principal, Service};
use starling_api::frameworks::FrameworkInfo;
use starling_api::frameworks::mesos::calls::{self, Envelope};
use starling_api::frameworks::mesos::events;
use starling_api::frameworks::mesos::proto::pieces;
use starling_api::frameworks::mesos::proto::scheduler::EventType;

use super::{HEARTBEAT_EVERY, Refusal, body_encoding, event_encoding, record_stream};
use crate::body::{Limit, Unread};
use crate::listen::tcp::Ends;

const STREAM_ID: &str = "mesos-stream-id";

pub(super) async fn call(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Extension(ends): Extension<Ends>,
    headers: HeaderMap,
    body: Unread,
) -> Result<Response, Refusal> {
    principal.authorize(starling_api::access::Role::Deployer, "call_as_framework")?;
    let encoding = body_encoding(&headers)?;
    let (bytes, _memory) = body.read(&principal, Limit::mesos_scheduler(encoding)).await?;
    let (body, length) = (pieces::decode(encoding, &bytes)?, bytes.len());
    drop(bytes);
    let id = match calls::envelope(&body)? {
        Envelope::Subscribe(info) => {
            return subscribe(service, principal, (ends, &headers), *info).await;
        }
        Envelope::Other { framework } => framework,
    };
    let disconnected = || Refusal(StatusCode::FORBIDDEN, "Framework is not subscribed".to_owned());
    let gateway = service.gateway(&principal, id).await?.map_err(|why| match why {
        NotSubscribed::Unknown => Refusal::bad_request("Framework cannot be found"),
        NotSubscribed::Disconnected => disconnected(),
    })?;
    if headers.get(STREAM_ID).is_none_or(|it| *it != gateway.stream_id) {
        return Err(Refusal::bad_request(
            "The 'Mesos-Stream-Id' header must be that of the current subscription",
        ));
    }
    let call = calls::scheduler_call(
        body,
        &gateway.framework,
        |offer| gateway.is_offered(offer),
        wall_now(),
    )?;
    match gateway.call(&principal, call, length).await {
        true => Ok(StatusCode::ACCEPTED.into_response()),
        false => Err(disconnected()),
    }
}

async fn subscribe(
    service: Service,
    principal: Principal,
    (ends, headers): (Ends, &HeaderMap),
    info: FrameworkInfo,
) -> Result<Response, Refusal> {
    let encoding = event_encoding(headers)?;
    if headers.contains_key(STREAM_ID) {
        return Err(Refusal::bad_request("SUBSCRIBE must not have the 'Mesos-Stream-Id' header"));
    }
    let master = events::master_info(&service.node(), ends.local);
    // It must not be dropped between storing the framework and starting its session.
    let subscribed = service
        .tracker()
        .clone()
        .spawn(async move { service.subscribe(&principal, info).await })
        .await;
    let subscribed = subscribed
        .map_err(|error| Refusal(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))?;
    let Subscription { gateway, is_removed, events: queue } = subscribed?;
    let stream_id = [(STREAM_ID, gateway.stream_id.clone())];
    let first = (!is_removed)
        .then(|| events::subscribed(&gateway.framework.id, HEARTBEAT_EVERY.as_secs_f64(), master));
    let rest = futures::stream::unfold((queue, gateway), async |(mut queue, gateway)| {
        let event = events::for_scheduler(queue.next().await?, &gateway.framework);
        Some((event, (queue, gateway)))
    });
    Ok((stream_id, record_stream(encoding, (first, EventType::Heartbeat.into()), rest))
        .into_response())
}
