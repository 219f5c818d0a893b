//! Port forwarding over SPDY, which Go clients use directly or inside a WebSocket.
//!
//! For each connection the client opens an error stream, then a data stream with the same request
//! id. It keeps its local socket open until the server has ended both.

use std::collections::BTreeMap;
use std::future::ready;

use axum::extract::ws::{Message, WebSocket};
use bytes::Bytes;
use futures::{Sink, SinkExt as _, Stream, StreamExt as _};
use hyper::upgrade::OnUpgrade;
use starling_agent::service::sessions::upgraded;
use starling_api::frameworks::kubernetes::spdy::{Decoder, Encoder, Frame, Headers};
use starling_api::session::PIECE_BYTES;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_util::codec::{BytesCodec, FramedWrite};
use tokio_util::io::ReaderStream;
use tokio_util::task::AbortOnDropHandle;

use super::{CONNECTIONS_MAX, KEEP_ALIVE, Pod, QUEUE_MAX, enqueue, parse_port};

/// The pings of a server have even ids.
const PING_ID: u32 = 2;

pub(super) async fn serve_plain(pod: Pod, upgrade: OnUpgrade) {
    let Some(connection) = upgraded(upgrade).await else { return };
    let (from_client, to_client) = tokio::io::split(connection);
    let from_client = ReaderStream::with_capacity(from_client, PIECE_BYTES);
    serve(pod, from_client, FramedWrite::new(to_client, BytesCodec::new())).await;
}

pub(super) async fn serve_tunnel(pod: Pod, socket: WebSocket) {
    let (to_client, from_client) = socket.split();
    let from_client = from_client.map(|received| {
        received
            .map(|message| if let Message::Binary(bytes) = message { bytes } else { Bytes::new() })
    });
    let to_client =
        to_client.with(|bytes: Bytes| ready(Ok::<_, axum::Error>(Message::Binary(bytes))));
    serve(pod, from_client, to_client).await;
}

async fn serve<E>(
    pod: Pod,
    mut from_client: impl Stream<Item = Result<Bytes, E>> + Unpin,
    mut to_client: impl Sink<Bytes> + Unpin,
) {
    let stop = pod.service.shutdown().clone();
    let (output, mut outgoing) = mpsc::channel::<Frame>(QUEUE_MAX);
    let mut streams =
        Streams { pod, output, unpaired: BTreeMap::new(), connections: BTreeMap::new() };
    let read = async {
        let mut decoder = Decoder::default();
        loop {
            match decoder.next_frame() {
                Ok(Some(frame)) => streams.receive(frame).await,
                Ok(None) => {
                    let Some(Ok(bytes)) = from_client.next().await else { break };
                    decoder.push(&bytes);
                }
                Err(error) => {
                    tracing::debug!(%error, "closing a port forward");
                    break;
                }
            }
        }
    };
    let write = async {
        let mut encoder = Encoder::default();
        loop {
            let next = timeout(KEEP_ALIVE, outgoing.recv()).await.ok().flatten();
            let bytes = encoder.encode(&next.unwrap_or(Frame::Ping { id: PING_ID }));
            if to_client.send(Bytes::from(bytes)).await.is_err() {
                break;
            }
        }
    };
    tokio::select! {
        () = read => {}
        () = write => {}
        () = stop.cancelled() => {}
    }
}

struct Streams {
    pod: Pod,
    output: mpsc::Sender<Frame>,
    /// Error streams that have no data stream yet, by request id.
    unpaired: BTreeMap<String, u32>,
    /// By data stream.
    connections: BTreeMap<u32, Connection>,
}

struct Connection {
    error_stream: u32,
    /// `None` once the client has ended its side.
    input: Option<mpsc::Sender<Vec<u8>>>,
    task: AbortOnDropHandle<()>,
}

impl Streams {
    async fn receive(&mut self, frame: Frame) {
        match frame {
            Frame::Open { stream, headers, is_last } => {
                self.open(stream, &headers).await;
                self.pass_on(stream, &[], is_last).await;
            }
            Frame::Data { stream, bytes, is_last } => self.pass_on(stream, &bytes, is_last).await,
            Frame::Reset { stream } => {
                self.unpaired.retain(|_, unpaired| *unpaired != stream);
                if let Some(connection) = self.connections.remove(&stream) {
                    connection.task.abort();
                    self.send(last(connection.error_stream, Vec::new())).await;
                }
            }
            Frame::Ping { id } if !id.is_multiple_of(2) => self.send(Frame::Ping { id }).await,
            Frame::Ping { .. } | Frame::Accept { .. } => {}
        }
    }

    async fn open(&mut self, stream: u32, headers: &Headers) {
        let [kind, request, port] = ["streamtype", "requestid", "port"]
            .map(|name| headers.get(name).map_or("", String::as_str));
        if kind == "error" && self.unpaired.len() < CONNECTIONS_MAX {
            self.unpaired.insert(request.to_owned(), stream);
            return self.send(Frame::Accept { stream }).await;
        }
        let Some(error_stream) = self.unpaired.remove(request) else {
            return self.send(Frame::Reset { stream }).await;
        };
        self.connections.retain(|_, connection| !connection.task.is_finished());
        let is_allowed = kind == "data" && self.connections.len() < CONNECTIONS_MAX;
        let Some(port) = parse_port(port).filter(|_| is_allowed) else {
            // An error message would make kubectl close its other connections too.
            self.send(Frame::Reset { stream }).await;
            return self.send(last(error_stream, Vec::new())).await;
        };
        self.send(Frame::Accept { stream }).await;
        let (input, queued) = mpsc::channel(QUEUE_MAX);
        let (pod, output) = (self.pod.clone(), self.output.clone());
        let task = AbortOnDropHandle::new(tokio::spawn(async move {
            let wrap = move |bytes: Vec<u8>| Frame::Data { stream, bytes, is_last: false };
            let failure = pod.connect(port, queued, &output, wrap).await.err();
            let message = failure.map(|complaint| complaint.one_line()).unwrap_or_default();
            _ = output.send(last(stream, Vec::new())).await;
            _ = output.send(last(error_stream, message.into_bytes())).await;
        }));
        self.connections.insert(stream, Connection { error_stream, input: Some(input), task });
    }

    async fn pass_on(&mut self, stream: u32, bytes: &[u8], is_last: bool) {
        let Some(connection) = self.connections.get_mut(&stream) else { return };
        if let Some(input) = &connection.input {
            enqueue(input, bytes).await;
        }
        if is_last {
            connection.input = None;
        }
    }

    async fn send(&self, frame: Frame) {
        // The receiver lives as long as the streams do.
        _ = self.output.send(frame).await;
    }
}

fn last(stream: u32, bytes: Vec<u8>) -> Frame {
    Frame::Data { stream, bytes, is_last: true }
}
