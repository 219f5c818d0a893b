//! The volume operations that only the node with the copy can perform, and how members call them.

use std::collections::BTreeMap;
use std::io::{self, BufWriter, Write};
use std::os::fd::AsFd;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::response::Response;
use axum::routing::{get, post};
use axum::{Json, Router};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use gossip_core::id::NodeId;
use gossip_core::volume::CopyState;
use serde::{Deserialize, Serialize};
use starling_api::types::Complaint;
use starling_core::Core;
use starling_core::effect::VolumeChange;
use tokio::sync::mpsc;
use tokio_util::io::{StreamReader, SyncIoBridge};

use super::{
    VolumeManager, bad_archive, blocking, change, directories, fill, no_copy, removal, transfer,
};
use crate::agent::stream::ByteStream;
use crate::error::{ErrorKind, ServiceError};
use crate::peer::http::{Path, decode_reply, switching, upgrade};
use crate::peer::{self, PeerError};

/// How long a member may take to measure or change its volumes.
const CALL_TIMEOUT: Duration = Duration::from_secs(20);

const PIECE_BYTES: usize = 128 << 10;

/// How long the rest of an archive is discarded after its import has ended.
const DRAIN_FOR: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Call {
    Create {
        namespace: String,
        name: String,
    },
    /// From level 5 on, the data stays until all members have confirmed that it is unused.
    Remove(u64),
    /// Level 5: deletes the data without asking the members.
    Purge(u64),
    /// Level 5: fails if the copy is missing.
    Check(u64),
    /// Lets an anonymous volume outlive its job.
    Keep(u64),
    Move(u64, NodeId),
    Measure(Vec<u64>),
}

/// The sizes that [`Call::Measure`] asked for, by copy.
pub(super) type Sizes = BTreeMap<u64, u64>;

pub(crate) fn routes() -> Router<VolumeManager> {
    Router::new()
        .route("/v1/local/volumes", post(called))
        .route(super::mirrors::PATH, post(super::mirrors::called))
        .route(&format!("{}/{{call}}", super::subtrees::PATH), post(super::subtrees::called))
        .route(transfer::RECEIVE_PATH, get(receiving))
        .route("/v1/local/volumes/export/{id}", get(exporting))
        .route("/v1/local/volumes/import/{namespace}/{name}", post(importing))
        .route("/v1/local/volumes/refill/{id}/{replace}", post(refilling))
}

fn unreachable(error: &PeerError) -> ServiceError {
    let complaint = Complaint::new("unreachable_node", "the volume's node cannot be reached")
        .because(format!("it {error}"))
        .hint("try again when `starling node ls` shows it as ready");
    ServiceError::new(ErrorKind::Upstream, complaint)
}

pub(super) async fn call(
    manager: &VolumeManager,
    node: NodeId,
    call: Call,
) -> Result<Sizes, ServiceError> {
    if node == manager.agent.facts.node {
        return perform(manager, call).await;
    }
    let body = serde_json::to_vec(&call).unwrap_or_default();
    let body = futures::stream::once(std::future::ready(Ok(Bytes::from(body)))).boxed();
    let reply = peer::upload(&manager.agent, node, "/v1/local/volumes", body, CALL_TIMEOUT).await;
    let (status, body) = reply.map_err(|error| unreachable(&error))?;
    decode_reply(status, &body)
}

async fn called(
    State(manager): State<VolumeManager>,
    Json(call): Json<Call>,
) -> Result<Json<Sizes>, ServiceError> {
    perform(&manager, call).await.map(Json)
}

async fn perform(manager: &VolumeManager, call: Call) -> Result<Sizes, ServiceError> {
    let mut sizes = Sizes::new();
    match call {
        Call::Create { namespace, name } => {
            change(manager, VolumeChange::Create { namespace, name, is_import: false }).await?;
            directories::survey(manager).await;
        }
        Call::Remove(id) => removal::retire(manager, id).await?,
        Call::Purge(id) => {
            let _already_removed = directories::check(manager, id).await;
            change(manager, VolumeChange::Remove(id)).await?;
        }
        Call::Check(id) => _ = directories::open(manager, id).await?,
        Call::Keep(id) => change(manager, VolumeChange::Keep(id)).await?,
        Call::Move(id, to) => change(manager, VolumeChange::Move(id, to)).await?,
        Call::Measure(ids) => {
            for id in ids {
                let Ok(root) = directories::open(manager, id).await else { continue };
                let bytes = blocking(move || runtime::volume::disk_usage(root.as_fd())).await;
                sizes.extend(bytes.ok().map(|bytes| (id, bytes)));
            }
        }
    }
    Ok(sizes)
}

async fn receiving(
    State(manager): State<VolumeManager>,
    request: Request,
) -> Result<Response, ServiceError> {
    let connection = upgrade(request)?;
    manager.agent.tasks.clone().spawn(async move {
        let received =
            manager.agent.stop.run_until_cancelled(transfer::receive(&manager, connection));
        if let Some(Err(error)) = received.await {
            tracing::warn!(%error, "an incoming volume transfer ended early");
        }
    });
    Ok(switching())
}

/// A tar archive of a copy. The stream fails if the archive is incomplete.
pub(super) async fn export(
    manager: &VolumeManager,
    node: NodeId,
    id: u64,
) -> Result<ByteStream, ServiceError> {
    if node != manager.agent.facts.node {
        let response =
            peer::get(&manager.agent, node, &format!("/v1/local/volumes/export/{id}")).await;
        return Ok(stream_of(Body::new(
            response.map_err(|error| unreachable(&error))?.into_body(),
        )));
    }
    let root = directories::open(manager, id).await?;
    Ok(produce(manager, move |output| runtime::volume::export(root.as_fd(), output)))
}

/// What a blocking function writes. The stream fails if that does.
pub(super) fn produce(
    manager: &VolumeManager,
    write: impl FnOnce(&mut dyn Write) -> io::Result<()> + Send + 'static,
) -> ByteStream {
    let (pieces, mut queue) = mpsc::channel(4);
    manager.agent.tasks.spawn_blocking(move || {
        let mut output = BufWriter::with_capacity(PIECE_BYTES, Pieces(&pieces));
        if let Err(error) = write(&mut output).and_then(|()| output.flush()) {
            tracing::warn!(%error, "an export is incomplete");
            let _disconnected = pieces.blocking_send(Err(error));
        }
    });
    futures::stream::poll_fn(move |cx| queue.poll_recv(cx)).boxed()
}

struct Pieces<'a>(&'a mpsc::Sender<io::Result<Bytes>>);

impl Write for Pieces<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let sent = self.0.blocking_send(Ok(Bytes::copy_from_slice(bytes)));
        sent.map(|()| bytes.len()).map_err(|_closed| io::ErrorKind::BrokenPipe.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

pub(super) fn stream_of(body: Body) -> ByteStream {
    body.into_data_stream().map_err(io::Error::other).boxed()
}

async fn exporting(
    State(manager): State<VolumeManager>,
    Path(id): Path<u64>,
) -> Result<Body, ServiceError> {
    export(&manager, manager.agent.facts.node, id).await.map(Body::from_stream)
}

/// Keeps reading an upload after its reader is dropped. Otherwise the connection would close, and
/// the sender would get a write error instead of the reply.
pub(super) fn drain_on_drop(manager: &VolumeManager, mut upload: ByteStream) -> ByteStream {
    let (pieces, mut queue) = mpsc::channel(1);
    manager.agent.tasks.spawn(async move {
        let forward = async {
            while let Some(piece) = upload.next().await {
                let has_failed = piece.is_err();
                let _discarded = pieces.send(piece).await;
                if has_failed {
                    break;
                }
            }
        };
        let deadline = async {
            pieces.closed().await;
            tokio::time::sleep(DRAIN_FOR).await;
        };
        tokio::select! {
            () = forward => {}
            () = deadline => {}
        }
    });
    futures::stream::poll_fn(move |cx| queue.poll_recv(cx)).boxed()
}

/// Creates a volume from a tar archive. Tasks can use it only once it is complete.
pub(super) async fn import(
    manager: &VolumeManager,
    node: NodeId,
    (namespace, name): (String, String),
    archive: ByteStream,
) -> Result<(), ServiceError> {
    if node != manager.agent.facts.node {
        let path = format!("/v1/local/volumes/import/{namespace}/{name}");
        let reply = peer::upload(&manager.agent, node, &path, archive, Duration::MAX).await;
        let (status, body) = reply.map_err(|error| unreachable(&error))?;
        return decode_reply(status, &body);
    }
    let (of, named) = (namespace.clone(), name.clone());
    let find = move |core: &Core, _| {
        let mut own =
            core.volume_copies().iter().filter(|(_, it)| it.state == CopyState::Incoming(node));
        let found = own.find(|(_, it)| it.name == named && it.namespaces.contains(&of));
        found.map(|(_, copy)| copy.id)
    };
    // The id is not known in advance, so housekeeping is held off until the copy is locked.
    let starting = manager.busy_copies.starting.lock().await;
    change(manager, VolumeChange::Create { namespace, name, is_import: true }).await?;
    let found = manager.agent.store.look(find).await?;
    let locked = found.and_then(|id| Some((id, manager.busy_copies.lock(id)?)));
    let (id, _lock) = locked.ok_or_else(no_copy)?;
    drop(starting);
    let (root, input) =
        (directories::open(manager, id).await?, SyncIoBridge::new(StreamReader::new(archive)));
    let unpack = move || runtime::volume::import(root.as_fd(), input);
    match blocking(unpack).await {
        Ok(()) => change(manager, VolumeChange::Accept(id)).await,
        Err(error) => {
            change(manager, VolumeChange::Remove(id)).await?;
            Err(bad_archive(&error))
        }
    }
}

async fn importing(
    State(manager): State<VolumeManager>,
    Path(name): Path<(String, String)>,
    body: Body,
) -> Result<Json<()>, ServiceError> {
    let archive = drain_on_drop(&manager, stream_of(body));
    import(&manager, manager.agent.facts.node, name, archive).await.map(Json)
}

/// Replaces the data on the copy's node.
pub(super) async fn refill(
    manager: &VolumeManager,
    node: NodeId,
    (id, replace): (u64, bool),
    archive: ByteStream,
) -> Result<Vec<String>, ServiceError> {
    if node == manager.agent.facts.node {
        let archive = SyncIoBridge::new(StreamReader::new(archive));
        return fill::fill(
            manager,
            fill::Target::Existing { id, replace },
            fill::from_archive(archive),
        )
        .await;
    }
    let path = format!("/v1/local/volumes/refill/{id}/{replace}");
    let reply = peer::upload(&manager.agent, node, &path, archive, Duration::MAX).await;
    let (status, body) = reply.map_err(|error| unreachable(&error))?;
    decode_reply(status, &body)
}

async fn refilling(
    State(manager): State<VolumeManager>,
    Path(copy): Path<(u64, bool)>,
    body: Body,
) -> Result<Json<Vec<String>>, ServiceError> {
    let archive = drain_on_drop(&manager, stream_of(body));
    refill(&manager, manager.agent.facts.node, copy, archive).await.map(Json)
}
