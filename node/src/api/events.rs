//! The event feed, as server-sent events.
//!
//! Nobody waits for a reader. One that falls behind gets the event `missed`, and reads anew what
//! it needs.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::State;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures::stream;
use serde::Deserialize;
use starling_core::event::Event;
use tokio::sync::broadcast::Receiver;
use tokio::sync::broadcast::error::RecvError;
use tokio_util::sync::CancellationToken;

use super::answer::Query;
use crate::agent::Doors;

#[derive(Debug, Deserialize)]
pub(super) struct EventQuery {
    #[serde(default)]
    follow: bool,
    since: Option<u64>,
}

/// `GET /v1/events`.
pub(super) async fn events(
    State(doors): State<Doors>,
    Query(query): Query<EventQuery>,
) -> Response {
    let body = feed(doors.events.follow(), &query, doors.stop.clone());
    ([(header::CONTENT_TYPE, "text/event-stream")], body).into_response()
}

fn feed(
    (past, live): (Vec<Arc<Event>>, Receiver<Arc<Event>>),
    query: &EventQuery,
    stop: CancellationToken,
) -> Body {
    let since = query.since.unwrap_or(0);
    let first = past.first().map_or(0, |event| event.number.saturating_sub(1));
    let gone = query.since.filter(|since| *since < first).map(|since| missed(first - since));
    let past = past.into_iter().filter(move |event| event.number > since);
    // Made as it is read: a follower that does not read costs its place in the feed, no more.
    let lines = gone.into_iter().chain(past.map(|event| line(&event)));
    let first = stream::iter(lines.map(|line| Ok::<_, std::io::Error>(Bytes::from(line))));
    if query.follow {
        let rest = stream::unfold((live, stop), |(mut live, stop)| async move {
            let bytes = tokio::select! {
                event = live.recv() => match event {
                    Ok(event) => Bytes::from(line(&event)),
                    Err(RecvError::Lagged(count)) => Bytes::from(missed(count)),
                    Err(RecvError::Closed) => return None,
                },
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
    use starling_core::event::What;

    use super::*;

    #[tokio::test]
    async fn who_comes_late_or_reads_slowly_is_told_how_much_it_missed() {
        let what = || What::JobStopped { job: JobId::new([1; 16]) };
        let event = |number| Arc::new(Event { number, at: Default::default(), what: what() });
        let (writer, live) = tokio::sync::broadcast::channel(1);
        let query = EventQuery { follow: true, since: Some(2) };
        let body = feed((vec![event(5)], live), &query, CancellationToken::new());
        (6..=9).for_each(move |number| _ = writer.send(event(number)));
        let read = axum::body::to_bytes(body, 4096).await.expect("ends");
        assert_eq!(read, [missed(2), line(&event(5)), missed(3), line(&event(9))].concat());
    }
}
