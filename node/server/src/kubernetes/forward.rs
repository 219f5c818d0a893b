//! `port-forward`: negotiates the protocol, and connects streams to the TCP ports of a pod.
//!
//! Neither protocol has flow control. All queues are bounded, so a port that stops reading delays
//! the other connections of the same request.

mod channels;
mod spdy;

use std::time::Duration;

use axum::extract::WebSocketUpgrade;
use axum::http::{StatusCode, header};
use axum::response::IntoResponse as _;
use hyper::upgrade::OnUpgrade;
use starling_agent::error::ServiceError;
use starling_agent::service::{Principal, Service};
use starling_api::frameworks::kubernetes::Resource;
use starling_api::frameworks::kubernetes::pod::task_of;
use starling_api::session::{self, Frame, Opening, PIECE_BYTES};
use starling_api::types::Complaint;
use tokio::sync::mpsc;

use super::call::Call;
use super::status::{Reply, Status};
use crate::streams;

const SPDY: &str = "SPDY/3.1";
const SPDY_PROTOCOL: &str = "portforward.k8s.io";
const TUNNEL_PROTOCOL: &str = "SPDY/3.1+portforward.k8s.io";
const CHANNEL_PROTOCOL: &str = "v4.channel.k8s.io";

/// The open connections of one request.
const CONNECTIONS_MAX: usize = 64;
/// The length of each queue, in pieces.
const QUEUE_MAX: usize = 4;
/// The Python client sends up to 1 MiB after the channel byte.
const MESSAGE_BYTES_MAX: usize = (1 << 20) + 1;
/// While input is blocked, only a write reveals that the client has left.
const KEEP_ALIVE: Duration = Duration::from_secs(15);

pub(super) async fn start(
    call: &Call,
    websocket: Option<WebSocketUpgrade>,
    upgrade: Option<OnUpgrade>,
) -> Reply {
    let task = task_of(&call.get(Resource::Pod).await?, None)?;
    let pod = Pod { service: call.service.clone(), principal: call.principal.clone(), task };
    if let Some(websocket) = websocket {
        let websocket = websocket
            .protocols([TUNNEL_PROTOCOL, CHANNEL_PROTOCOL])
            .max_message_size(MESSAGE_BYTES_MAX)
            .max_frame_size(MESSAGE_BYTES_MAX);
        if websocket.selected_protocol().is_some_and(|protocol| protocol == TUNNEL_PROTOCOL) {
            return Ok(websocket.on_upgrade(move |socket| spdy::serve_tunnel(pod, socket)));
        }
        let ports = ports(call)?;
        return Ok(websocket.on_upgrade(move |socket| channels::serve(pod, ports, socket)));
    }
    let upgrade =
        upgrade.filter(|_| call.header(header::UPGRADE).eq_ignore_ascii_case(SPDY)).ok_or_else(
            || Status::malformed("port forwarding needs a WebSocket or SPDY/3.1 upgrade"),
        )?;
    let stop = call.service.shutdown().clone();
    call.service.tracker().spawn(stop.run_until_cancelled_owned(spdy::serve_plain(pod, upgrade)));
    let headers = [
        ("connection", "Upgrade"),
        ("upgrade", SPDY),
        ("x-stream-protocol-version", SPDY_PROTOCOL),
    ];
    Ok((StatusCode::SWITCHING_PROTOCOLS, headers).into_response())
}

fn ports(call: &Call) -> Result<Vec<u16>, Status> {
    let ports: Option<Vec<_>> = call.values("ports").join(",").split(',').map(parse_port).collect();
    ports.filter(|ports| ports.len() <= CONNECTIONS_MAX).ok_or_else(|| {
        Status::malformed(format!("ports must list 1 to {CONNECTIONS_MAX} port numbers"))
    })
}

fn parse_port(text: &str) -> Option<u16> {
    text.parse::<u16>().ok().filter(|port| *port > 0)
}

/// Queues a client's bytes. They are discarded if the connection has ended.
async fn enqueue(input: &mpsc::Sender<Vec<u8>>, bytes: &[u8]) {
    for piece in bytes.chunks(PIECE_BYTES) {
        _ = input.send(piece.to_vec()).await;
    }
}

#[derive(Clone)]
struct Pod {
    service: Service,
    principal: Principal,
    task: String,
}

impl Pod {
    /// Relays one connection until the pod closes it. The end of `input` is a half-close.
    async fn connect<T>(
        &self,
        port: u16,
        mut input: mpsc::Receiver<Vec<u8>>,
        output: &mpsc::Sender<T>,
        wrap: impl Fn(Vec<u8>) -> T,
    ) -> Result<(), Complaint> {
        let session =
            streams::open(&self.service, &self.principal, &self.task, Opening::Connect { port })
                .await
                .map_err(ServiceError::complaint)?;
        let (mut from_task, mut to_task) = tokio::io::split(session);
        // The reading side reports a failed session.
        let write = async {
            while let Some(bytes) = input.recv().await {
                _ = session::send(&mut to_task, Frame::Input(bytes)).await;
            }
            _ = session::send(&mut to_task, Frame::InputEnd).await;
            std::future::pending::<()>().await;
        };
        let read = async {
            while let Ok(Some(frame)) = session::receive(&mut from_task).await {
                match frame {
                    Frame::Stdout(bytes) => _ = output.send(wrap(bytes)).await,
                    Frame::Exit(_) => return Ok(()),
                    Frame::Failed(complaint) => return Err(*complaint),
                    _ => {}
                }
            }
            Err(Complaint::new("not_running", "the connection to the task was lost"))
        };
        tokio::select! {
            () = write => Ok(()),
            result = read => result,
        }
    }
}
