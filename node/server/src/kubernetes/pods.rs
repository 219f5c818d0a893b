//! The logs of a pod, and commands in it over a WebSocket.

use axum::extract::WebSocketUpgrade;
use axum::extract::ws::{CloseFrame, Message, WebSocket};
use axum::http::header;
use axum::response::IntoResponse as _;
use futures::{Sink, SinkExt as _, StreamExt as _};
use serde_json::{Value, json};
use starling_api::frameworks::json::Bad;
use starling_api::frameworks::kubernetes::pod::task_of;
use starling_api::query::LogQuery;
use starling_api::session::{self, FRAME_BYTES_MAX, Frame, Opening, Size};
use tokio::io::DuplexStream;

use super::{Call, Reply};

use crate::streams::{self, LogFormat, produced, records};

pub(super) async fn logs(call: &Call, pod: &Value) -> Reply {
    let number = |name| {
        call.value(name)
            .map(|it| {
                it.parse::<usize>()
                    .map_err(|_bad| Bad::Malformed(format!("{name} must be a number")))
            })
            .transpose()
    };
    let ago = number("sinceSeconds")?
        .map(|it| jiff::Timestamp::now().as_nanosecond() - it as i128 * 1_000_000_000);
    let since = ago.or_else(|| {
        Some(call.value("sinceTime")?.parse::<jiff::Timestamp>().ok()?.as_nanosecond())
    });
    let mut format = LogFormat {
        timestamps: call.flag("timestamps"),
        since_ns: since.and_then(|it| it.try_into().ok()).unwrap_or(0),
        ..LogFormat::default()
    };
    let query = LogQuery {
        follow: call.flag("follow"),
        tail: number("tailLines")?,
        previous: call.flag("previous"),
        ..LogQuery::default()
    };
    let mut room = number("limitBytes")?.unwrap_or(usize::MAX);
    let mut items = records(
        call.service
            .read_logs(&call.principal, task_of(pod, call.value("container"))?, query)
            .await?,
    );
    let body = produced(&call.service, async move |to| {
        while let Some(item) = items.next().await {
            let mut bytes = format.lines(item, |_| String::new()).1.concat();
            bytes.truncate(room);
            room -= bytes.len();
            to.send(Ok(bytes.into())).await.ok().filter(|()| room > 0)?;
        }
        Some(())
    });
    Ok(([(header::CONTENT_TYPE, "text/plain")], body).into_response())
}

pub(super) async fn exec(call: &Call, pod: &Value, upgrade: Option<WebSocketUpgrade>) -> Reply {
    call.principal.authorize(starling_api::access::Role::Deployer, "exec")?;
    let upgrade = upgrade.ok_or_else(|| {
        Bad::Malformed("exec needs a WebSocket, as in kubectl 1.30 and later".to_owned())
    })?;
    let argv = call.query.iter().filter(|it| it.0 == "command").map(|it| it.1.clone()).collect();
    let terminal = call.flag("tty").then_some(Size { rows: 24, columns: 80 });
    let opening = Opening::Exec {
        argv,
        env: [].into(),
        directory: None,
        user: None,
        input: call.flag("stdin"),
        terminal,
    };
    let session = streams::open(
        &call.service,
        &call.principal,
        &task_of(pod, call.value("container"))?,
        opening,
    )
    .await;
    let wanted = [call.flag("stdout"), call.flag("stderr")];
    let upgrade = upgrade
        .protocols(["v5.channel.k8s.io", "v4.channel.k8s.io"])
        .max_message_size(FRAME_BYTES_MAX)
        .max_frame_size(FRAME_BYTES_MAX);
    Ok(upgrade.on_upgrade(async move |mut socket: WebSocket| {
        // After a refused upgrade, kubectl tries SPDY and prints only the error of that attempt.
        match session {
            Ok(session) => relay(socket, session, wanted).await,
            Err(error) => _ = finish(&mut socket, &failure(error.complaint().one_line())).await,
        }
    }))
}

/// The first byte of a message is its channel: input, output, errors, the result, the terminal's
/// size, and 255 to close one of those.
async fn relay(socket: WebSocket, session: DuplexStream, [stdout, stderr]: [bool; 2]) {
    let (mut to_client, mut from_client) = socket.split();
    let (mut from_task, mut to_task) = tokio::io::split(session);
    let input = async {
        while let Some(Ok(message)) = from_client.next().await {
            let Message::Binary(bytes) = message else { continue };
            let frame = match &bytes[..] {
                [0, typed @ ..] => Frame::Input(typed.to_vec()),
                [255, 0] => Frame::InputEnd,
                [4, size @ ..] => {
                    let size: Value = serde_json::from_slice(size).unwrap_or_default();
                    let side = |name: &str| {
                        size[name].as_u64().and_then(|it| it.try_into().ok()).unwrap_or(0)
                    };
                    Frame::Resize(Size { rows: side("Height"), columns: side("Width") })
                }
                _ => continue,
            };
            // If the command has exited, its last output and its code are still to be read.
            let _ = session::send(&mut to_task, frame).await;
        }
    };
    let output = async {
        let result = loop {
            match session::receive(&mut from_task).await {
                Ok(Some(Frame::Stdout(bytes))) if stdout => {
                    to_client.send(message(1, &bytes)).await?
                }
                Ok(Some(Frame::Stderr(bytes))) if stderr => {
                    to_client.send(message(2, &bytes)).await?
                }
                Ok(Some(Frame::Exit(0))) => break json!({ "status": "Success" }),
                Ok(Some(Frame::Exit(code))) => {
                    let causes = json!([{ "reason": "ExitCode", "message": code.to_string() }]);
                    break json!({
                        "status": "Failure",
                        "reason": "NonZeroExitCode",
                        "message": format!("command terminated with exit code {code}"),
                        "details": { "causes": causes },
                    });
                }
                Ok(Some(Frame::Failed(it))) => break failure(it.one_line()),
                Ok(Some(_)) => {}
                Ok(None) | Err(_) => {
                    break failure("the connection to the task was lost".to_owned());
                }
            }
        };
        finish(&mut to_client, &result).await
    };
    tokio::select! {
        () = input => {}
        _ = output => {}
    }
}

fn message(channel: u8, bytes: &[u8]) -> Message {
    Message::from([&[channel], bytes].concat())
}

fn failure(message: String) -> Value {
    json!({ "status": "Failure", "reason": "InternalError", "message": message })
}

/// Sends the command's result and closes the socket.
async fn finish(
    to_client: &mut (impl Sink<Message, Error = axum::Error> + Unpin),
    result: &Value,
) -> Result<(), axum::Error> {
    to_client.send(message(3, result.to_string().as_bytes())).await?;
    to_client.send(Message::Close(Some(CloseFrame { code: 1000, reason: "".into() }))).await
}
