//! The event feed, as server-sent events.
//!
//! Nobody waits for a reader. One that falls behind gets the event `missed`, and reads anew what
//! it needs.

use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures::stream;
use starling_agent::error::{ErrorKind, ServiceError};
use starling_agent::peer::http::Query;
use starling_agent::service::{Principal, Service};
use starling_api::access::Role;
use starling_api::access::redact::Redact as _;
use starling_api::event::{EVENTS_KEPT, Event};
use starling_api::query::EventQuery;
use starling_api::types::Complaint;
use tokio::sync::broadcast::Receiver;
use tokio::sync::broadcast::error::RecvError;
use tokio_util::sync::CancellationToken;

/// An idle stream gets a comment this often, so that proxies keep the connection open.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(15);
const KEEP_ALIVE: &[u8] = b": keep-alive\n\n";

/// `GET /v1/events`.
pub(crate) async fn events(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Query(mut query): Query<EventQuery>,
    headers: HeaderMap,
) -> Result<Response, ServiceError> {
    let (past, live) = service.follow_events(&principal)?;
    let newest = past.last().map_or(0, |event| event.number);
    // A client reconnects with its original URL, so the header overrides `since`.
    query.since = resume_after(&headers, newest)?.or(query.since);
    let role = principal.identity().role;
    let body = feed((past, live), &query, role, KEEP_ALIVE_INTERVAL, service.shutdown().clone());
    let headers =
        [(header::CONTENT_TYPE, "text/event-stream"), (header::CACHE_CONTROL, "no-cache")];
    Ok((headers, body).into_response())
}

/// Reads `Last-Event-ID`. An id above `newest` predates an agent restart, so all events are new.
fn resume_after(headers: &HeaderMap, newest: u64) -> Result<Option<u64>, ServiceError> {
    let Some(value) = headers.get("last-event-id").filter(|value| !value.is_empty()) else {
        return Ok(None);
    };
    let id = value.to_str().ok().and_then(|text| text.parse::<u64>().ok()).ok_or_else(|| {
        let complaint = Complaint::new("bad_request", "Last-Event-ID is not an event number")
            .hint("send the `id` of the last event received, or omit the header");
        ServiceError::new(ErrorKind::Malformed, complaint)
    })?;
    Ok(Some(if id > newest { 0 } else { id }))
}

fn feed(
    (past, live): (Vec<Arc<Event>>, Receiver<Arc<Event>>),
    query: &EventQuery,
    role: Role,
    keep_alive: Duration,
    stop: CancellationToken,
) -> Body {
    let since = query.since.unwrap_or(0);
    let (older, recent) = past.split_at(past.len().saturating_sub(EVENTS_KEPT));
    let listed = older.iter().filter(|event| event.number > since).count() as u64;
    let first = recent.first().map_or(0, |event| event.number.saturating_sub(1 + listed));
    let gone = query.since.filter(|since| *since < first).map(|since| missed(first - since));
    let past = past.into_iter().filter(move |event| event.number > since);
    // Made as it is read: a follower that does not read costs its place in the feed, no more.
    let lines = gone.into_iter().chain(past.map(move |event| line(&event.shown_to(role))));
    let first = stream::iter(lines.map(|line| Ok::<_, std::io::Error>(Bytes::from(line))));
    if query.follow {
        let rest = stream::unfold((live, stop), move |(mut live, stop)| async move {
            let bytes = tokio::select! {
                event = live.recv() => match event {
                    Ok(event) => Bytes::from(line(&event.shown_to(role))),
                    Err(RecvError::Lagged(count)) => Bytes::from(missed(count)),
                    Err(RecvError::Closed) => return None,
                },
                () = tokio::time::sleep(keep_alive) => Bytes::from_static(KEEP_ALIVE),
                () = stop.cancelled() => return None,
            };
            Some((Ok(bytes), (live, stop)))
        });
        Body::from_stream(futures::StreamExt::chain(first, rest))
    } else {
        Body::from_stream(first)
    }
}

fn missed(count: u64) -> String {
    format!("data: {}\n\n", serde_json::json!({"event": "missed", "count": count}))
}

fn line(event: &Event) -> String {
    let json = serde_json::to_string(event).unwrap_or_default();
    format!("id: {}\ndata: {json}\n\n", event.number)
}

#[cfg(test)]
mod tests {
    use gossip_core::id::JobId;
    use starling_api::event::What;

    use super::*;

    #[tokio::test]
    async fn who_comes_late_or_reads_slowly_is_told_how_much_it_missed() {
        let what = || What::JobStopped { job: JobId::new([1; 16]) };
        let event = |number| {
            Arc::new(Event { number, at: Default::default(), what: what(), repeats: None })
        };
        let (writer, live) = tokio::sync::broadcast::channel(1);
        let query = EventQuery { follow: true, since: Some(2) };
        let body = feed(
            (vec![event(5)], live),
            &query,
            Role::Admin,
            KEEP_ALIVE_INTERVAL,
            CancellationToken::new(),
        );
        (6..=9).for_each(move |number| _ = writer.send(event(number)));
        let read = axum::body::to_bytes(body, 4096).await.expect("ends");
        assert_eq!(read, [missed(2), line(&event(5)), missed(3), line(&event(9))].concat());
    }

    #[tokio::test]
    async fn an_older_event_does_not_hide_the_gap_after_it() {
        let what = || What::JobStopped { job: JobId::new([1; 16]) };
        let past = [3].into_iter().chain((10..).take(EVENTS_KEPT)).map(|number| {
            Arc::new(Event { number, at: Default::default(), what: what(), repeats: None })
        });
        let (_writer, live) = tokio::sync::broadcast::channel(1);
        let query = EventQuery { follow: false, since: Some(2) };
        let body = feed(
            (past.collect(), live),
            &query,
            Role::Admin,
            KEEP_ALIVE_INTERVAL,
            CancellationToken::new(),
        );
        let first = futures::StreamExt::next(&mut body.into_data_stream()).await;
        assert_eq!(first.expect("has lines").expect("readable"), missed(6));
    }

    #[tokio::test]
    async fn an_idle_stream_gets_comments() {
        let (_writer, live) = tokio::sync::broadcast::channel(1);
        let query = EventQuery { follow: true, since: None };
        let body =
            feed((Vec::new(), live), &query, Role::Admin, Duration::ZERO, CancellationToken::new());
        let first = futures::StreamExt::next(&mut body.into_data_stream()).await;
        assert!(first.expect("still open").expect("readable").starts_with(b":"));
    }
}
