//! `exec` and `attach` over a WebSocket. The first byte of each message is its channel.

use std::sync::atomic::{AtomicBool, Ordering};

use axum::extract::WebSocketUpgrade;
use axum::extract::ws::{CloseFrame, Message, WebSocket, close_code};
use futures::{Sink, SinkExt as _, StreamExt as _};
use serde_json::{Value, json};
use starling_api::frameworks::kubernetes::pod::task_of;
use starling_api::frameworks::kubernetes::{Resource, items};
use starling_api::session::{self, FRAME_BYTES_MAX, Frame, Opening, Size};
use tokio::io::{AsyncWriteExt as _, DuplexStream};

use super::call::Call;
use super::status::{Reply, Status};
use crate::streams;

const STDIN: u8 = 0;
const STDOUT: u8 = 1;
const STDERR: u8 = 2;
const RESULT: u8 = 3;
const RESIZE: u8 = 4;
/// The next byte is the channel to close.
const CLOSE: u8 = 255;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Exec,
    /// The end of the client's input detaches it.
    Attach,
    /// The end of the client's input closes the container's, as `stdinOnce` asks.
    AttachOnce,
}

pub(super) async fn exec(call: &Call, upgrade: Option<WebSocketUpgrade>) -> Reply {
    let pod = call.get(Resource::Pod).await?;
    let opening = Opening::Exec {
        argv: call.values("command"),
        env: [].into(),
        directory: None,
        user: None,
        input: call.flag("stdin"),
        terminal: call.flag("tty").then_some(Size { rows: 24, columns: 80 }),
    };
    start(call, &pod, upgrade, opening, Mode::Exec).await
}

pub(super) async fn attach(call: &Call, upgrade: Option<WebSocketUpgrade>) -> Reply {
    let pod = call.get(Resource::Pod).await?;
    let name = call.value("container").unwrap_or_default();
    let is_once = items(&pod["spec"]["containers"])
        .chain(items(&pod["spec"]["initContainers"]))
        .find(|container| name.is_empty() || container["name"] == name)
        .is_some_and(|container| container["stdinOnce"] == true && container["tty"] != true);
    let mode = if is_once && call.flag("stdin") { Mode::AttachOnce } else { Mode::Attach };
    start(call, &pod, upgrade, Opening::Attach { terminal: None, output: true }, mode).await
}

async fn start(
    call: &Call,
    pod: &Value,
    upgrade: Option<WebSocketUpgrade>,
    opening: Opening,
    mode: Mode,
) -> Reply {
    let task = task_of(pod, call.value("container"))?;
    let upgrade = upgrade.ok_or_else(|| {
        Status::malformed("exec and attach need a WebSocket, as in kubectl 1.30 and later")
    })?;
    let session = streams::open(&call.service, &call.principal, &task, opening).await;
    let wanted = ["stdin", "stdout", "stderr"].map(|stream| call.flag(stream));
    let upgrade = upgrade
        .protocols(["v5.channel.k8s.io", "v4.channel.k8s.io"])
        .max_message_size(FRAME_BYTES_MAX)
        .max_frame_size(FRAME_BYTES_MAX);
    Ok(upgrade.on_upgrade(async move |mut socket: WebSocket| {
        // After a refused upgrade, kubectl tries SPDY and prints only the error of that attempt.
        match session {
            Ok(session) => relay(socket, session, mode, wanted).await,
            Err(error) => _ = finish(&mut socket, &failure(&error.one_line())).await,
        }
    }))
}

async fn relay(
    socket: WebSocket,
    session: DuplexStream,
    mode: Mode,
    [stdin, stdout, stderr]: [bool; 3],
) {
    let (mut to_client, mut from_client) = socket.split();
    let (mut from_task, mut to_task) = tokio::io::split(session);
    let has_detached = AtomicBool::new(false);
    // Write errors are ignored: the output and exit code of an ended command are still to be read.
    let input = async {
        while let Some(Ok(message)) = from_client.next().await {
            match decode(message, stdin) {
                Some(Frame::InputEnd) if mode == Mode::Attach => {
                    has_detached.store(true, Ordering::Relaxed);
                    _ = to_task.shutdown().await;
                }
                Some(frame) => _ = session::send(&mut to_task, frame).await,
                None => {}
            }
        }
        if mode == Mode::AttachOnce {
            _ = session::send(&mut to_task, Frame::InputEnd).await;
        }
    };
    let output = async {
        // `Unread` is followed by a note about input, which matters only if the client has any.
        let mut skips_note = false;
        let result = loop {
            match session::receive(&mut from_task).await.ok().flatten() {
                Some(Frame::Unread) => skips_note = !stdin,
                Some(Frame::Stderr(_)) if skips_note => skips_note = false,
                Some(Frame::Stdout(bytes)) if stdout => {
                    to_client.send(message(STDOUT, &bytes)).await?
                }
                Some(Frame::Stderr(bytes)) if stderr => {
                    to_client.send(message(STDERR, &bytes)).await?
                }
                // An attached client reads the exit code from the pod's status.
                Some(Frame::Exit(code)) => break exited(if mode == Mode::Exec { code } else { 0 }),
                Some(Frame::Failed(complaint)) => break failure(&complaint.one_line()),
                Some(_) => {}
                None if has_detached.load(Ordering::Relaxed) => break exited(0),
                None => break failure("the connection to the task was lost"),
            }
        };
        finish(&mut to_client, &result).await
    };
    tokio::select! {
        () = input => {}
        _ = output => {}
    }
}

fn decode(message: Message, has_stdin: bool) -> Option<Frame> {
    // The Python client sends strings as text.
    if !matches!(message, Message::Binary(_) | Message::Text(_)) {
        return None;
    }
    let bytes = message.into_data();
    match &bytes[..] {
        [STDIN, input @ ..] if has_stdin => Some(Frame::Input(input.to_vec())),
        [CLOSE, STDIN] if has_stdin => Some(Frame::InputEnd),
        [RESIZE, size @ ..] => {
            let size: Value = serde_json::from_slice(size).ok()?;
            let side = |name: &str| u16::try_from(size[name].as_u64()?).ok();
            Some(Frame::Resize(Size { rows: side("Height")?, columns: side("Width")? }))
        }
        _ => None,
    }
}

pub(super) fn message(channel: u8, bytes: &[u8]) -> Message {
    Message::from([&[channel], bytes].concat())
}

pub(super) fn close() -> Message {
    Message::Close(Some(CloseFrame { code: close_code::NORMAL, reason: "".into() }))
}

fn exited(code: i32) -> Value {
    if code == 0 {
        return json!({ "status": "Success" });
    }
    json!({
        "status": "Failure",
        "reason": "NonZeroExitCode",
        "message": format!("command terminated with exit code {code}"),
        "details": { "causes": [{ "reason": "ExitCode", "message": code.to_string() }] },
    })
}

fn failure(message: &str) -> Value {
    json!({ "status": "Failure", "reason": "InternalError", "message": message })
}

/// Sends the command's result and closes the socket.
async fn finish(
    to_client: &mut (impl Sink<Message, Error = axum::Error> + Unpin),
    result: &Value,
) -> Result<(), axum::Error> {
    to_client.send(message(RESULT, result.to_string().as_bytes())).await?;
    to_client.send(close()).await
}
