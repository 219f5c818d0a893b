//! Streams that the Docker and Kubernetes front ends share: output of tasks, and sessions in them.

use std::io;

use axum::body::Body;
use bytes::Bytes;
use futures::{Stream, StreamExt as _};
use serde::de::DeserializeOwned;
use starling_agent::error::ServiceError;
use starling_agent::service::{ByteStream, Principal, Service};
use starling_api::session::{self, Frame, Opening, PIECE_BYTES};
use starling_api::types::{Complaint, LogItem};
use tokio::io::DuplexStream;
use tokio::sync::mpsc;
use tokio_util::codec::{FramedRead, LinesCodec};
use tokio_util::io::StreamReader;

/// The records of a stream of JSON lines.
pub(crate) fn records<T: DeserializeOwned + Send>(
    lines: ByteStream,
) -> impl Stream<Item = T> + Send + Unpin {
    let lines =
        FramedRead::new(StreamReader::new(lines), LinesCodec::new_with_max_length(16 << 20));
    lines.filter_map(|line| {
        std::future::ready(line.ok().and_then(|it| serde_json::from_str(&it).ok()))
    })
}

/// The writing end of a response. Sending fails once the client has left.
pub(crate) type Sender = mpsc::Sender<io::Result<Bytes>>;

/// A response body that `produce` writes. It is cancelled when the client or the agent leaves.
pub(crate) fn produced<F: Future<Output: Send> + Send + 'static>(
    service: &Service,
    produce: impl FnOnce(Sender) -> F,
) -> Body {
    let (sender, mut receiver) = mpsc::channel(8);
    let (producing, stop) = (produce(sender.clone()), service.shutdown().clone());
    service.tracker().spawn(async move {
        tokio::select! {
            _ = producing => {}
            () = sender.closed() => {}
            () = stop.cancelled() => {}
        }
    });
    Body::from_stream(futures::stream::poll_fn(move |context| receiver.poll_recv(context)))
}

pub(crate) async fn send_line(to: &Sender, value: &serde_json::Value) -> Option<()> {
    to.send(Ok(format!("{value}\n").into())).await.ok()
}

/// Selects output by its time, and puts that time before each line if asked to.
#[derive(Debug, Default)]
pub struct LogFormat {
    pub timestamps: bool,
    pub since_ns: u64,
    pub until_ns: Option<u64>,
    /// The streams whose last line has not ended.
    pub open: std::collections::BTreeSet<(String, u8)>,
}

impl LogFormat {
    /// The number of the stream, and the lines or parts of lines of one record. Each whole line
    /// starts with `prefix`, after its time.
    pub fn lines(&mut self, item: LogItem, prefix: impl Fn(&str) -> String) -> (u8, Vec<Vec<u8>>) {
        let LogItem::Output { task, at_ns, stream, data, .. } = item else {
            return (0, Vec::new());
        };
        let is_wanted = at_ns >= self.since_ns && self.until_ns.is_none_or(|it| at_ns <= it);
        let data = data_encoding::BASE64
            .decode(data.as_bytes())
            .ok()
            .filter(|_| is_wanted)
            .unwrap_or_default();
        let time = jiff::Timestamp::from_nanosecond(at_ns.into())
            .ok()
            .filter(|_| self.timestamps)
            .map_or(String::new(), |it| format!("{it:.9} "));
        let (head, key) = (time + &prefix(&task), (task, stream));
        let line = |bytes: &[u8]| {
            let is_continued = if bytes.ends_with(b"\n") {
                self.open.remove(&key)
            } else {
                !self.open.insert(key.clone())
            };
            [if is_continued { &b""[..] } else { head.as_bytes() }, bytes].concat()
        };
        (stream, data.split_inclusive(|it| *it == b'\n').map(line).collect())
    }
}

/// Opens a session in a task. Its first frame says whether that worked.
pub(crate) async fn open(
    service: &Service,
    principal: &Principal,
    task: &str,
    opening: Opening,
) -> Result<DuplexStream, ServiceError> {
    let (mut near, far) = tokio::io::duplex(2 * PIECE_BYTES);
    service.open_session(principal, task.to_owned(), std::future::ready(Some(far))).await?;
    let sent = session::send(&mut near, Frame::Open(opening)).await;
    sent.map(|()| near).map_err(|error| {
        ServiceError::conflict(
            Complaint::new("not_running", "the task cannot be reached").because(error),
        )
    })
}

/// The exit code that a shell has for a command that failed in this way.
pub(crate) fn exit_code(failure: &Complaint) -> i32 {
    if failure.code == "no_such_program" { 127 } else { 126 }
}
