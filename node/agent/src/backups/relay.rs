//! Lets restic on any node use a repository that is a path of another, by restic's REST protocol.
//!
//! ```text
//! restic ─▶ 127.0.0.1:PORT/TOKEN/ ─▶ member stream ─▶ the repository's node ─▶ its files
//! ```
//!
//! Local users lack the token. Only the files of an existing repository can be reached.

use std::fs::{self, DirBuilder, File};
use std::io::{self, SeekFrom};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::{Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use futures::TryStreamExt as _;
use gossip_core::id::NodeId;
use hyper_util::rt::TokioIo;
use serde::Deserialize;
use starling_api::text::segment;
use tokio::io::{AsyncReadExt as _, AsyncSeekExt as _};
use tokio::net::TcpListener;
use tokio::task::{JoinSet, spawn_blocking};
use tokio_util::io::{ReaderStream, StreamReader, SyncIoBridge};
use tokio_util::task::AbortOnDropHandle;

use super::restic_errors::is_id;
use super::{Backups, failed};
use crate::agent::Agent;
use crate::error::ServiceError;
use crate::peer::http::{Query, serve_with, switching, upgrade};
use crate::peer::{self, lasting};

pub(super) const PATH: &str = "/v1/local/backups/repository";
const KINDS: [&str; 5] = ["data", "index", "keys", "locks", "snapshots"];
const CONNECTIONS_MAX: usize = 32;
const PIECE_BYTES: usize = 256 << 10;

/// Listens until it is dropped.
pub(super) struct Relay {
    pub(super) location: String,
    _listener: AbortOnDropHandle<()>,
}

impl Relay {
    pub(super) async fn open(
        agent: &Agent,
        node: NodeId,
        root: &str,
    ) -> Result<Self, ServiceError> {
        if agent.store.look(move |core, _| core.state().is_out(&node)).await? {
            return Err(failed(
                "the node with the repository was removed; run `starling backup configure` again",
            ));
        }
        let token = format!("{:032x}", rand::random::<u128>());
        let path = format!("{PATH}?root={}&token={token}", segment(root));
        lasting::while_reachable(agent, node, peer::upgrade(agent, node, &path))
            .await
            .map_err(|error| error.because("it has the backup repository").hint("wait for it, or mount the repository on this node and name it with --repository"))?;
        let listener = TcpListener::bind("127.0.0.1:0").await.map_err(failed)?;
        let (location, handle) = (
            format!("rest:http://{}/{token}/", listener.local_addr().map_err(failed)?),
            agent.clone(),
        );
        let accept = async move {
            let mut connections = JoinSet::new();
            while let Ok((mut client, _)) = listener.accept().await {
                while connections.try_join_next().is_some() {}
                let (agent, path) = (handle.clone(), path.clone());
                if connections.len() < CONNECTIONS_MAX && client.set_nodelay(true).is_ok() {
                    connections.spawn(async move {
                        let mut server =
                            TokioIo::new(peer::upgrade(&agent, node, &path).await.ok()?);
                        tokio::io::copy_bidirectional_with_sizes(
                            &mut client,
                            &mut server,
                            PIECE_BYTES,
                            PIECE_BYTES,
                        )
                        .await
                        .ok()
                    });
                }
            }
        };
        Ok(Self { location, _listener: AbortOnDropHandle::new(agent.tasks.spawn(accept)) })
    }
}

#[derive(Clone, Debug, Deserialize)]
pub(super) struct Served {
    root: PathBuf,
    token: String,
}

pub(super) async fn serve(
    State(backups): State<Backups>,
    Query(served): Query<Served>,
    request: Request,
) -> Result<Response, ServiceError> {
    super::check_permit(&backups.agent, &served.root.to_string_lossy())?;
    let (connection, stop) = (upgrade(request)?, backups.agent.stop.clone());
    let router =
        Router::new().fallback(async move |request| match answer(&served, request).await {
            Ok(response) => response,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                StatusCode::NOT_FOUND.into_response()
            }
            Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                StatusCode::INSUFFICIENT_STORAGE.into_response()
            }
            Err(_) => StatusCode::INTERNAL_SERVER_ERROR.into_response(),
        });
    backups.agent.tasks.spawn(async move {
        if let Ok(stream) = connection.await {
            serve_with(TokioIo::new(stream), router, (), stop, None).await;
        }
    });
    Ok(switching())
}

async fn answer(Served { root, token }: &Served, request: Request) -> io::Result<Response> {
    let parts: Vec<_> = request.uri().path().split('/').skip(1).collect();
    let is_read = [Method::GET, Method::HEAD].contains(request.method());
    // An unmounted disk must not be filled in with directories.
    tokio::fs::metadata(root.join("keys")).await?;
    let path = match parts.strip_prefix(&[token.as_str()]) {
        Some(["config"]) if is_read => root.join("config"),
        Some([kind, ""]) if is_read && KINDS.contains(kind) => {
            let directory = root.join(kind);
            let files = serde_json::to_vec(&spawn_blocking(move || list(&directory)).await??)?;
            return Ok(([(header::CONTENT_TYPE, "application/vnd.x.restic.rest.v2")], files)
                .into_response());
        }
        Some(["data", name]) if is_id(name) => root.join("data").join(&name[..2]).join(name),
        Some([kind, name]) if KINDS.contains(kind) && is_id(name) => root.join(kind).join(name),
        _ => return Err(io::ErrorKind::NotFound.into()),
    };
    match *request.method() {
        Method::POST => {
            let body = SyncIoBridge::new(StreamReader::new(
                request.into_body().into_data_stream().map_err(io::Error::other),
            ));
            spawn_blocking(move || write(&path, body)).await??;
        }
        Method::DELETE => tokio::fs::remove_file(path).await?,
        _ => {
            let range = request
                .headers()
                .get(header::RANGE)
                .and_then(|range| range.to_str().ok()?.strip_prefix("bytes=")?.split_once('-'));
            let range = range.map(|(first, last)| {
                (first.parse().unwrap_or(0), last.parse().unwrap_or(u64::MAX))
            });
            return read(&path, range).await;
        }
    }
    Ok(StatusCode::OK.into_response())
}

fn list(directory: &Path) -> io::Result<Vec<serde_json::Value>> {
    let mut all = Vec::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        match (entry.file_name().to_str(), entry.metadata()) {
            (_, Err(error)) if error.kind() == io::ErrorKind::NotFound => {}
            (Some(name), found) if is_id(name) => {
                all.push(serde_json::json!({ "name": name, "size": found?.len() }))
            }
            (_, Ok(found)) if found.is_dir() && directory.ends_with("data") => {
                all.extend(list(&entry.path())?)
            }
            (_, found) => _ = found?,
        }
    }
    Ok(all)
}

async fn read(path: &Path, range: Option<(u64, u64)>) -> io::Result<Response> {
    let mut file = tokio::fs::File::open(path).await?;
    let (first, last) = range.unwrap_or((0, u64::MAX));
    let length = file.metadata().await?.len().min(last.saturating_add(1)).saturating_sub(first);
    file.seek(SeekFrom::Start(first)).await?;
    let status = if range.is_some() { StatusCode::PARTIAL_CONTENT } else { StatusCode::OK };
    Ok((
        status,
        [(header::CONTENT_LENGTH, length)],
        Body::from_stream(ReaderStream::with_capacity(file.take(length), PIECE_BYTES)),
    )
        .into_response())
}

fn write(path: &Path, body: impl io::Read) -> io::Result<()> {
    let directory = path.parent().ok_or(io::ErrorKind::NotFound)?;
    DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    let mut file = tempfile::NamedTempFile::new_in(directory)?;
    io::copy(&mut io::BufReader::with_capacity(PIECE_BYTES, body), &mut file)?;
    file.as_file().sync_all()?;
    file.persist(path)?;
    directory.ancestors().take(2).try_for_each(|directory| File::open(directory)?.sync_all())
}
