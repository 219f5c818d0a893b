//! Replies that are produced as their reader consumes them.

use std::io;

use bytes::Bytes;
use futures::{Stream, stream};
use serde::Serialize;
use tokio::sync::mpsc;

/// An archive or a sequence of records, produced as the reader consumes it.
pub type ByteStream = futures::stream::BoxStream<'static, std::io::Result<bytes::Bytes>>;

/// How many lines may wait for a slow reader.
const LINES_WAITING: usize = 256;

/// The sending half of a streamed answer.
#[derive(Clone, Debug)]
pub(crate) struct Lines(mpsc::Sender<io::Result<Bytes>>);

/// The reader of an answer left.
#[derive(Debug)]
pub(crate) struct Left;

impl Lines {
    /// A pair: where lines go in, and the body they come out of.
    pub(crate) fn new() -> (Self, impl Stream<Item = io::Result<Bytes>>) {
        let (sender, receiver) = mpsc::channel(LINES_WAITING);
        let body = stream::unfold(receiver, |mut receiver| async move {
            receiver.recv().await.map(|line| (line, receiver))
        });
        (Self(sender), body)
    }

    pub(crate) async fn item(&self, item: &impl Serialize) -> Result<(), Left> {
        self.raw(line(item)).await
    }

    /// Sends the item, or drops it if the client's buffer is full.
    pub(crate) fn item_if_room(&self, item: &impl Serialize) {
        // A slow or disconnected client must not block the sender.
        let _ = self.0.try_send(Ok(line(item)));
    }

    /// Whether the reader left.
    pub(crate) fn is_left(&self) -> bool {
        self.0.is_closed()
    }

    pub(crate) async fn raw(&self, bytes: Bytes) -> Result<(), Left> {
        self.0.send(Ok(bytes)).await.map_err(|_closed| Left)
    }

    /// Ends the answer as one that is not whole.
    pub(crate) async fn cut_off(&self) {
        // The reader left: nobody is there to be told.
        let _ = self.0.send(Err(io::ErrorKind::Interrupted.into())).await;
    }

    /// Until the reader left.
    pub(crate) async fn left(&self) {
        self.0.closed().await;
    }
}

fn line(item: &impl Serialize) -> Bytes {
    let mut line = serde_json::to_vec(item).unwrap_or_default();
    line.push(b'\n');
    Bytes::from(line)
}
