//! A container's output and input: logs, attach and resize.

use std::collections::BTreeMap;

use axum::body::Body;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use futures::StreamExt as _;
use hyper::upgrade::OnUpgrade;
use starling_agent::containers::{Console, Container};
use starling_agent::service::sessions::upgraded;
use starling_api::query::{FollowQuery, LogQuery};
use starling_api::session::{self, Frame, Opening, PIECE_BYTES, Size};
use starling_api::types::LogItem;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::{mpsc, watch};
use tokio_util::io::ReaderStream;

use super::detach::DetachKeys;
use super::{Call, Refusal, Reply};
use crate::streams::{self, LogFormat, produced, records};

/// Without a terminal, each piece has a header with its stream and its length.
pub(super) fn framed(has_terminal: bool, stream: u8, bytes: &[u8]) -> Vec<u8> {
    let length = u32::try_from(bytes.len()).unwrap_or(u32::MAX).to_be_bytes();
    if has_terminal || bytes.is_empty() {
        bytes.to_vec()
    } else {
        [&[stream, 0, 0, 0][..], &length, bytes].concat()
    }
}

fn content_type(has_terminal: bool) -> [(header::HeaderName, &'static str); 1] {
    [(
        header::CONTENT_TYPE,
        if has_terminal {
            "application/vnd.docker.raw-stream"
        } else {
            "application/vnd.docker.multiplexed-stream"
        },
    )]
}

pub(super) type Input = Box<dyn AsyncRead + Send + Unpin>;
pub(super) type Output = Box<dyn AsyncWrite + Send + Unpin>;

/// Hands the connection to `serve`. A client that asks for no upgrade gets only the output.
pub(super) fn hijack<F: Future<Output: Send> + Send>(
    call: &Call,
    upgrade: Option<OnUpgrade>,
    has_terminal: bool,
    serve: impl FnOnce(Input, Output) -> F + Send + 'static,
) -> Response {
    let (stop, tracker) = (call.service.shutdown().clone(), call.service.tracker());
    let Some(upgrade) = upgrade.filter(|_| call.headers.contains_key(header::UPGRADE)) else {
        let (near, far) = tokio::io::duplex(PIECE_BYTES);
        tracker.spawn(stop.run_until_cancelled_owned(async move {
            _ = serve(Box::new(tokio::io::empty()), Box::new(near)).await
        }));
        return (content_type(has_terminal), Body::from_stream(ReaderStream::new(far)))
            .into_response();
    };
    tracker.spawn(stop.run_until_cancelled_owned(async move {
        if let Some((from, to)) = upgraded(upgrade).await.map(tokio::io::split) {
            serve(Box::new(from), Box::new(to)).await;
        }
    }));
    (
        StatusCode::SWITCHING_PROTOCOLS,
        [(header::CONNECTION, "Upgrade"), (header::UPGRADE, "tcp")],
        content_type(has_terminal),
    )
        .into_response()
}

/// The output of these tasks or jobs, one after the other. `prefixes` has a text for each task's
/// lines.
pub(super) async fn logs_of(
    call: &Call,
    sources: Vec<String>,
    has_terminal: bool,
    prefixes: BTreeMap<String, String>,
) -> Reply {
    let wanted = [false, call.flag("stdout"), call.flag("stderr")];
    if !wanted.contains(&true) {
        return Err(Refusal::bad("Bad parameters: you must choose at least one stream"));
    }
    let mut format = LogFormat {
        timestamps: call.flag("timestamps"),
        since_ns: call.time("since")?.unwrap_or(0),
        until_ns: call.time("until")?,
        ..LogFormat::default()
    };
    let (tail, mut all) = (call.value("tail").and_then(|it| it.parse().ok()), Vec::new());
    for (at, source) in
        sources.iter().enumerate().filter(|(at, _)| tail.is_none() || at + 1 == sources.len())
    {
        let query = LogQuery {
            follow: call.flag("follow") && at + 1 == sources.len() && format.until_ns.is_none(),
            tail,
            exact: true,
            ..LogQuery::default()
        };
        all.push(records::<LogItem>(
            call.service.read_logs(&call.principal, source.clone(), query).await?,
        ));
    }
    let body = produced(&call.service, async move |to| {
        let mut items = futures::stream::iter(all).flatten();
        while let Some(item) = items.next().await {
            let (stream, lines) = format.lines(item, |task| {
                prefixes.get(task).or(prefixes.get("")).cloned().unwrap_or_default()
            });
            if wanted.get(usize::from(stream)) == Some(&true) && !lines.is_empty() {
                to.send(Ok(lines.iter().flat_map(|it| framed(has_terminal, stream, it)).collect()))
                    .await
                    .ok()?;
            }
        }
        Some(())
    });
    Ok((content_type(has_terminal), body).into_response())
}

/// Its task in each of its runs.
fn runs(it: &Container) -> Vec<String> {
    let (jobs, slot) =
        (it.job.iter().flat_map(|it| &it.lineage), it.task.as_ref().map(|it| &it.view.slot));
    jobs.map(|job| {
        slot.map_or_else(|| job.to_string(), |it| format!("{job}.{}.{}", it.group, it.index))
    })
    .collect()
}

pub(super) async fn logs(call: &Call, it: &Container) -> Reply {
    logs_of(call, runs(it), it.has_terminal(), BTreeMap::new()).await
}

pub(super) fn attach(call: &Call, it: Container, upgrade: Option<OnUpgrade>) -> Reply {
    if it.state() == "paused" {
        return Err(Refusal::conflict(format!(
            "container {} is paused, unpause the container before attach",
            it.id
        )));
    }
    let keys = DetachKeys::parse(call.value("detachKeys").unwrap_or_default(), it.has_terminal())?;
    let (console, own) = (call.service.console_of(&it), call.clone());
    // This must happen before the reply, which lets the client start the container.
    let mut started = console.started.subscribe();
    let is_upgraded = call.headers.contains_key(header::UPGRADE);
    Ok(hijack(call, upgrade, it.has_terminal(), async move |from, mut to| {
        let (placed, task) = watch::channel(it.running_task().ok());
        let (call, mut from) = (own, from);
        let input = async {
            if !call.flag("stdin")
                || type_in(&call, &it, &console, task, (&mut from, keys)).await.is_none()
            {
                std::future::pending::<()>().await;
            }
        };
        tokio::select! {
            _ = show(&call, &it, (&mut started, placed), &mut to) => {}
            () = input => {}
        }
        if !is_upgraded {
            // The output still has to pass the response's body, and a wait must not overtake it.
            let _closed = to.shutdown().await;
            tokio::time::sleep(std::time::Duration::from_millis(100)).await;
        }
        drop(started);
        session::leave(from, to).await;
    }))
}

async fn show(
    call: &Call,
    it: &Container,
    (started, placed): (
        &mut watch::Receiver<Option<gossip_core::id::JobId>>,
        watch::Sender<Option<String>>,
    ),
    to: &mut Output,
) -> Option<()> {
    let (follows, last) = (call.flag("stream"), runs(it).pop());
    let lines = match last
        .filter(|_| it.is_active() || !follows || (call.flag("logs") && it.record.is_none()))
    {
        Some(task) => {
            let query = LogQuery {
                follow: follows,
                tail: (!call.flag("logs")).then_some(0),
                exact: true,
                ..LogQuery::default()
            };
            call.service.read_logs(&call.principal, task, query).await
        }
        None if follows => {
            started.changed().await.ok()?;
            let job = (*started.borrow())?;
            call.service
                .follow_job(&call.principal, job.to_string(), FollowQuery { starting: false })
                .await
        }
        None => return None,
    };
    let (mut items, mut format, wanted) = (
        records(lines.ok()?),
        LogFormat::default(),
        [false, call.flag("stdout"), call.flag("stderr")],
    );
    while let Some(item) = items.next().await {
        if let LogItem::Placed { .. } = &item {
            placed.send_replace(started.borrow().map(|job| job.to_string()));
        }
        let (stream, bytes) = match &item {
            LogItem::Notice { message, .. } if item.is_loss() => {
                (2, format!("starling: {message}\n").into_bytes())
            }
            _ => Some(format.lines(item, |_| String::new()))
                .map(|(stream, lines)| (stream, lines.concat()))?,
        };
        if wanted.get(usize::from(stream)) == Some(&true) {
            to.write_all(&framed(it.has_terminal(), stream, &bytes)).await.ok()?;
        }
    }
    Some(())
}

/// Until the container runs, what the client sends waits in the socket. Returns `Some` if the
/// client has detached.
async fn type_in(
    call: &Call,
    it: &Container,
    console: &Console,
    mut task: watch::Receiver<Option<String>>,
    (from, keys): (&mut Input, DetachKeys),
) -> Option<()> {
    let task = task.wait_for(Option::is_some).await.ok()?.clone()?;
    let side = |at: usize| {
        it.config()["HostConfig"]["ConsoleSize"][at]
            .as_u64()
            .and_then(|it| u16::try_from(it).ok())
            .filter(|it| *it > 0)
    };
    let terminal = side(0)
        .zip(side(1))
        .filter(|_| !it.is_active())
        .map(|(rows, columns)| Size { rows, columns });
    let session = streams::open(
        &call.service,
        &call.principal,
        &task,
        Opening::Attach { terminal, output: false },
    )
    .await
    .ok()?;
    let (frames, waiting) = mpsc::channel(4);
    console.input.send_replace(Some(frames.clone()));
    let ends = it.config()["StdinOnce"] == true && !it.has_terminal();
    let (mut from_task, to_task) = tokio::io::split(session);
    let drain = async { tokio::io::copy(&mut from_task, &mut tokio::io::sink()).await };
    tokio::select! {
        Some(()) = read_input(from, frames, ends, keys) => Some(()),
        () = forward(waiting, to_task) => None,
        _ = drain => None,
    }
}

/// Turns what a client sends into frames. `ends` says whether its end closes the program's input.
/// Returns `Some` if the client has detached.
pub(super) async fn read_input(
    from: &mut Input,
    frames: mpsc::Sender<Frame>,
    ends: bool,
    mut keys: DetachKeys,
) -> Option<()> {
    let mut buffer = vec![0; PIECE_BYTES];
    while let Ok(count @ 1..) = from.read(&mut buffer).await {
        let (input, has_detached) = keys.scan(&buffer[..count]);
        if !input.is_empty() {
            frames.send(Frame::Input(input)).await.ok()?;
        }
        if has_detached {
            // An empty queue means that the input before the keys has been passed on.
            return frames.reserve_many(frames.max_capacity()).await.ok().map(drop);
        }
    }
    if ends {
        frames.send(Frame::InputEnd).await.ok()?;
    }
    None
}

pub(super) async fn forward(mut frames: mpsc::Receiver<Frame>, mut to: impl AsyncWrite + Unpin) {
    while let Some(frame) = frames.recv().await {
        // If the program has exited, its last output and its code are still to be read.
        let _ = session::send(&mut to, frame).await;
    }
}

pub(super) fn size(call: &Call) -> Result<Size, Refusal> {
    call.number("h")?
        .zip(call.number("w")?)
        .map(|(rows, columns)| Size { rows, columns })
        .ok_or_else(|| Refusal::bad("h and w are required"))
}

pub(super) async fn resize(call: &Call, it: &Container) -> Reply {
    let (size, task) = (size(call)?, it.running_task()?);
    let attached = call.service.console_of(it).input.borrow().clone().filter(|it| !it.is_closed());
    match attached {
        Some(frames) => _ = frames.send(Frame::Resize(size)).await,
        None => {
            _ = session::receive(
                &mut streams::open(
                    &call.service,
                    &call.principal,
                    &task,
                    Opening::Attach { terminal: Some(size), output: false },
                )
                .await?,
            )
            .await
        }
    }
    Ok(StatusCode::OK.into_response())
}
