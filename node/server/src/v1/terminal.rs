//! A shell in a task, over a WebSocket.
//!
//! Binary messages carry the terminal's bytes. The client sends `{"rows", "columns"}` as text, and
//! the last message to it is `{"exit_code"}` or `{"error"}`.

use axum::Extension;
use axum::extract::State;
use axum::extract::ws::rejection::WebSocketUpgradeRejection;
use axum::extract::ws::{Message, WebSocket, WebSocketUpgrade};
use axum::response::Response;
use futures::{SinkExt as _, StreamExt as _};
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::json;
use starling_agent::error::{ErrorKind, ServiceError};
use starling_agent::peer::http::{Path, Query};
use starling_agent::service::{Principal, Service};
use starling_api::access::Role;
use starling_api::session::{self, FRAME_BYTES_MAX, Frame, Opening, PIECE_BYTES, Size};
use starling_api::types::Complaint;
use tokio::io::DuplexStream;

const PROTOCOL: &str = "starling.terminal";
const SHELL: &str = "command -v bash >/dev/null && exec bash; exec sh";

#[derive(Debug, Deserialize, JsonSchema)]
pub(super) struct TerminalSize {
    rows: Option<u16>,
    columns: Option<u16>,
}

impl From<TerminalSize> for Size {
    fn from(it: TerminalSize) -> Self {
        Self { rows: it.rows.unwrap_or(24), columns: it.columns.unwrap_or(80) }
    }
}

pub(super) async fn open_terminal(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,

    Path(task): Path<String>,
    Query(size): Query<TerminalSize>,
    upgrade: Result<WebSocketUpgrade, WebSocketUpgradeRejection>,
) -> Result<Response, ServiceError> {
    principal.authorize(Role::Deployer, "open_terminal")?;
    let upgrade = upgrade.map_err(|error| {
        let complaint = Complaint::new("bad_request", "this route needs a WebSocket")
            .because(error.body_text());
        ServiceError::new(ErrorKind::WrongProtocol, complaint)
    })?;
    let (near, far) = tokio::io::duplex(PIECE_BYTES);
    service.open_session(&principal, task, std::future::ready(Some(far))).await?;
    let upgrade = upgrade
        .protocols([PROTOCOL])
        .max_message_size(FRAME_BYTES_MAX)
        .max_frame_size(FRAME_BYTES_MAX);
    Ok(upgrade.on_upgrade(|socket| relay(socket, near, size.into())))
}

async fn relay(socket: WebSocket, session: DuplexStream, size: Size) {
    let (mut to_browser, mut from_browser) = socket.split();
    let (mut from_task, mut to_task) = tokio::io::split(session);
    let input = async {
        let opening = Opening::Exec {
            argv: ["/bin/sh", "-c", SHELL].map(str::to_owned).into(),
            env: [("TERM".to_owned(), "xterm-256color".to_owned())].into(),
            directory: None,
            user: None,
            input: true,
            terminal: Some(size),
        };
        session::send(&mut to_task, Frame::Open(opening)).await?;
        while let Some(Ok(message)) = from_browser.next().await {
            let frame = match message {
                Message::Binary(bytes) => Frame::Input(bytes.into()),
                Message::Text(text) => {
                    Frame::Resize(serde_json::from_str::<TerminalSize>(&text)?.into())
                }
                _ => continue,
            };
            // If the shell has exited, its last output and its code are still to be read.
            let _ = session::send(&mut to_task, frame).await;
        }
        std::io::Result::Ok(())
    };
    let output = async {
        let last = loop {
            match session::receive(&mut from_task).await {
                Ok(Some(Frame::Stdout(bytes) | Frame::Stderr(bytes))) => {
                    to_browser.send(bytes.into()).await?
                }
                Ok(Some(Frame::Exit(code))) => break json!({ "exit_code": code }),
                Ok(Some(Frame::Failed(it))) => {
                    break json!({ "error": it.one_line() });
                }
                Ok(Some(_)) => {}
                Ok(None) | Err(_) => {
                    break json!({ "error": "the connection to the task was lost" });
                }
            }
        };
        to_browser.send(last.to_string().into()).await?;
        to_browser.close().await
    };
    tokio::select! {
        _ = input => {}
        _ = output => {}
    }
}
