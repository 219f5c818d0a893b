//! Port forwarding over WebSocket channels, which the Python and Java clients use.
//!
//! Each port gets one connection, with an even channel for data and the next one for an error.

use std::time::Duration;

use axum::extract::ws::{Message, WebSocket};
use bytes::Bytes;
use futures::{SinkExt as _, StreamExt as _};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::{KEEP_ALIVE, Pod, QUEUE_MAX, enqueue};
use crate::kubernetes::exec::{close, message};

/// How long input is still read after the close. Unread input would reset the connection.
const LINGER: Duration = Duration::from_secs(5);

pub(super) async fn serve(pod: Pod, ports: Vec<u16>, socket: WebSocket) {
    let (mut to_client, mut from_client) = socket.split();
    let (output, mut outgoing) = mpsc::channel::<Message>(QUEUE_MAX);
    let (mut inputs, mut connections) = (Vec::new(), JoinSet::new());
    for (port, index) in ports.into_iter().zip(0_u8..) {
        let (input, queued) = mpsc::channel(QUEUE_MAX);
        connections.spawn(forward(pod.clone(), port, 2 * index, queued, output.clone()));
        inputs.push(input);
    }
    drop(output);
    let read = async {
        while let Some(Ok(received)) = from_client.next().await {
            if let Message::Binary(bytes) = received
                && let Some((&channel, data)) = bytes.split_first()
                && channel.is_multiple_of(2)
                && let Some(input) = inputs.get(usize::from(channel / 2))
            {
                enqueue(input, data).await;
            }
        }
    };
    let write = async {
        loop {
            let next = match timeout(KEEP_ALIVE, outgoing.recv()).await {
                Ok(Some(next)) => next,
                Ok(None) => break,
                Err(_idle) => Message::Pong(Bytes::new()),
            };
            to_client.send(next).await.ok()?;
        }
        to_client.send(close()).await.ok()?;
        sleep(LINGER).await;
        Some(())
    };
    tokio::select! {
        () = read => {}
        _ = write => {}
    }
}

async fn forward(
    pod: Pod,
    port: u16,
    channel: u8,
    input: mpsc::Receiver<Vec<u8>>,
    output: mpsc::Sender<Message>,
) {
    // Both channels start with the port number.
    for channel in [channel, channel + 1] {
        _ = output.send(message(channel, &port.to_le_bytes())).await;
    }
    let wrap = move |bytes: Vec<u8>| message(channel, &bytes);
    if let Err(complaint) = pod.connect(port, input, &output, wrap).await {
        _ = output.send(message(channel + 1, complaint.one_line().as_bytes())).await;
    }
}
