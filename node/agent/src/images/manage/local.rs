//! What one node has of images, for other members: lists, documents, layers; and what they
//! may ask it to do with them.

use std::io::{self, Read as _};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use axum::body::Body;
use axum::extract::State;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use bytes::Bytes;
use data_encoding::BASE64;
use futures::stream;
use runtime::image::{Digest, ImageError, LayerReader, Removed};
use serde::Deserialize;
use starling_api::image_types::{Documents, HeldImages};
use starling_api::query::Prune;

use super::{census, failed};
use crate::error::{ErrorKind, ServiceError};
use crate::images::{ImageManager, change_store, hold, in_store, needed};
use crate::peer::http::{Path, Query};
use crate::peer::write_timeout::Impatience;

/// How much of a layer is read at a time: large enough that the walk to a thread that may
/// block costs nothing beside it, small enough for many readers.
const PIECE_BYTES: usize = 512 * 1024;

#[derive(Debug, Deserialize)]
pub(super) struct Meant {
    /// A name, an id, or an id's first digits.
    pub(super) name: Option<String>,
}

#[derive(Debug, Deserialize)]
pub(super) struct From {
    #[serde(default)]
    from: u64,
}

/// What to remove.
#[derive(Debug, Deserialize)]
pub(super) struct Remove {
    pub(super) name: String,
    #[serde(default)]
    pub(super) force: bool,
}

/// `GET /v1/local/images`.
pub(super) async fn list(
    State(manager): State<ImageManager>,
    Query(meant): Query<Meant>,
) -> Result<Json<HeldImages>, ServiceError> {
    let items = census::own(&manager, meant.name).await.map_err(|error| failed(&error))?;
    Ok(Json(HeldImages { items }))
}

/// `GET /v1/local/images/{id}`.
pub(super) async fn documents(
    State(manager): State<ImageManager>,
    Path(id): Path<String>,
) -> Result<Json<Documents>, ServiceError> {
    let id = digest(&id)?;
    let documents = in_store(&manager, move |images| {
        let unknown = || ImageError::Unknown { wanted: id.to_string() };
        let info = images.get(&id).ok_or_else(unknown)?;
        Ok(Documents {
            config: BASE64.encode(&images.config_bytes(&id)?),
            manifest: images.manifest_bytes(&id)?.map(|bytes| BASE64.encode(&bytes)),
            sources: images.source_documents(&id),
            layers: info.layers,
        })
    })
    .await;
    documents.map(Json).map_err(|error| failed(&error))
}

/// `GET /v1/local/layers/{diff_id}`: its uncompressed archive from a byte on.
pub(super) async fn layer(
    State(manager): State<ImageManager>,
    Extension(impatience): Extension<Impatience>,
    Path(diff_id): Path<String>,
    Query(From { from }): Query<From>,
) -> Result<Response, ServiceError> {
    let diff_id = digest(&diff_id)?;
    let opened = in_store(&manager, move |images| {
        let mut reader = images.read_layer(&diff_id)?;
        let what = || format!("layer {}", diff_id.short());
        reader.seek(from).map_err(|source| ImageError::Read { what: what(), source })?;
        Ok(reader)
    });
    let reader = opened.await.map_err(|error| failed(&error))?;
    let impatient = impatience.begin();
    let all = (manager, Some(reader), impatient);
    let pieces = stream::unfold(all, |(manager, reader, impatient)| async move {
        let (piece, reader) = match next(&manager, reader?).await {
            Ok((piece, _)) if piece.is_empty() => return None,
            Ok((piece, reader)) => (Ok(piece), Some(reader)),
            Err(error) => (Err(error), None),
        };
        Some((piece, (manager, reader, impatient)))
    });
    let kind = [(header::CONTENT_TYPE, "application/x-tar")];
    Ok((kind, Body::from_stream(pieces)).into_response())
}

/// The next piece of a layer; empty at its end. Nobody waits in a thread for a slow reader.
async fn next(manager: &ImageManager, mut reader: LayerReader) -> io::Result<(Bytes, LayerReader)> {
    if manager.agent.stop.is_cancelled() {
        return Err(io::ErrorKind::Interrupted.into());
    }
    let read = manager.agent.tasks.spawn_blocking(move || {
        let mut piece = Vec::with_capacity(PIECE_BYTES);
        (&mut reader).take(PIECE_BYTES as u64).read_to_end(&mut piece)?;
        Ok::<_, io::Error>((Bytes::from(piece), reader))
    });
    let (piece, reader) = read.await.map_err(io::Error::other)??;
    tokio::time::sleep(manager.shares.sent(piece.len(), piece.len())).await;
    Ok((piece, reader))
}

/// `POST /v1/local/images/remove`.
pub(super) async fn remove(
    State(manager): State<ImageManager>,
    Query(wanted): Query<Remove>,
) -> Result<Json<Removed>, ServiceError> {
    let Remove { name, force } = wanted;
    let removed = change_store(&manager, move |images| images.remove(&name, force)).await;
    removed.map(Json).map_err(|error| failed(&error))
}

/// `POST /v1/local/images/prune`.
pub(super) async fn prune(
    State(manager): State<ImageManager>,
    Query(wish): Query<Prune>,
) -> Result<Json<Removed>, ServiceError> {
    let before = before(&wish);
    let needed = needed(&manager).await?;
    let removed = change_store(&manager, move |images| {
        let _held = hold(images, &needed);
        images.prune(wish.all, before)
    })
    .await;
    removed.map(Json).map_err(|error| failed(&error))
}

/// Since when an image must be unused, by this node's clock.
pub(super) fn before(wish: &Prune) -> Option<SystemTime> {
    let age = wish.unused_s.map(Duration::from_secs)?;
    // Before the clock began, nothing was used.
    Some(SystemTime::now().checked_sub(age).unwrap_or(UNIX_EPOCH))
}

pub(super) fn digest(text: &str) -> Result<Digest, ServiceError> {
    text.parse().map_err(|bad: runtime::image::BadDigest| {
        let complaint = starling_api::types::Complaint::new("bad_request", bad.to_string());
        ServiceError::new(ErrorKind::Malformed, complaint)
    })
}
