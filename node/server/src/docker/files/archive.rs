//! `docker cp`: tar archives out of and into a container.

use std::io;

use axum::http::{StatusCode, header};
use axum::response::IntoResponse as _;
use futures::StreamExt as _;
use serde_json::{Value, json};
use starling_agent::containers::Container;
use starling_agent::service::ByteStream;
use starling_api::session::{self, Frame, Opening, PIECE_BYTES};
use tokio::io::AsyncRead;

use super::Access;
use crate::docker::{Call, Refusal, Reply};
use crate::streams::produced;

/// Enough of an archive to hold the first entry's headers, with a long name and a long link.
const HEAD_BYTES: usize = 16 << 10;

/// The next piece of output; none after a successful end.
pub(in crate::docker) async fn next(
    from: &mut (impl AsyncRead + Unpin),
) -> Result<Option<Vec<u8>>, String> {
    let mut said = String::new();
    loop {
        match session::receive(from).await {
            Ok(Some(Frame::Stdout(bytes))) => return Ok(Some(bytes)),
            Ok(Some(Frame::Stderr(bytes))) if said.len() < HEAD_BYTES => {
                said += &String::from_utf8_lossy(&bytes)
            }
            Ok(Some(Frame::Exit(0))) => return Ok(None),
            Ok(Some(Frame::Exit(_))) => return Err(said.trim().to_owned()),
            Ok(Some(Frame::Failed(it))) => return Err(it.one_line()),
            Ok(Some(_)) => {}
            Ok(None) | Err(_) => return Err("the connection to the container was lost".to_owned()),
        }
    }
}

fn path(call: &Call) -> Result<String, Refusal> {
    let path = call.value("path").ok_or_else(|| Refusal::bad("path is required"))?;
    Ok(format!("/{}", path.trim_start_matches('/')))
}

/// What the first entry of an archive says of its file, with Go's mode bits.
fn stat(head: &[u8], path: &str) -> Option<Value> {
    let mut archive = tar::Archive::new(head);
    let entry = archive.entries().ok()?.next()?.ok()?;
    let (header, link) = (entry.header(), entry.link_name().ok()?);
    let kind: u32 = if header.entry_type().is_dir() {
        1 << 31
    } else {
        u32::from(header.entry_type().is_symlink()) << 27
    };
    let target = link.map(|it| std::path::Path::new(path).with_file_name("").join(it));
    Some(json!({
        "name": std::path::Path::new(path)
            .file_name()
            .map_or("/".into(), |it| it.to_string_lossy()),
        "size": entry.size(),
        "mode": kind | (header.mode().ok()? & 0o777),
        "mtime": jiff::Timestamp::from_second(header.mtime().ok()?.try_into().ok()?)
            .ok()?.to_string(),
        "linkTarget":
            target.map_or(String::new(), |it| gossip_core::container::normalize_path(&it.to_string_lossy())),
    }))
}

pub(in crate::docker) async fn get(call: &Call, it: &Container) -> Reply {
    let (path, access) = (path(call)?, Access::to(call, it).await?);
    let name = (path.ends_with("/.") || path == "/").then(|| ".".to_owned());
    let mut session = access.open(Opening::CopyOut { path: path.clone(), name }).await?;
    let missing = |why: String| {
        Refusal(
            StatusCode::NOT_FOUND,
            format!("Could not find the file {path} in container {}: {why}", it.name),
        )
    };
    let mut head = Vec::new();
    let found = loop {
        let piece = next(&mut session).await.map_err(missing)?.filter(|_| head.len() < HEAD_BYTES);
        head.extend(piece.ok_or_else(|| missing("the archive is empty".to_owned()))?);
        if let Some(found) = stat(&head, &path) {
            break found;
        }
    };
    let body = produced(&call.service, async move |to| {
        let (_access, mut piece) = (access, Ok(Some(head)));
        while let Some(item) = piece.map_err(io::Error::other).transpose() {
            let is_last = item.is_err();
            to.send(item.map(Into::into)).await.ok().filter(|()| !is_last)?;
            piece = next(&mut session).await;
        }
        Some(())
    });
    let stat = data_encoding::BASE64.encode(found.to_string().as_bytes());
    Ok((
        [
            (header::CONTENT_TYPE.as_str(), "application/x-tar"),
            ("x-docker-container-path-stat", &stat),
        ],
        body,
    )
        .into_response())
}

pub(in crate::docker) async fn put(call: &Call, name: &str, mut archive: ByteStream) -> Reply {
    let (path, access) = (path(call)?, Access::to(call, &call.container(name).await?).await?);
    let (mut from, mut to) = tokio::io::split(access.open(Opening::CopyIn { path }).await?);
    let send = async {
        while let Some(bytes) = archive.next().await {
            for piece in bytes?.chunks(PIECE_BYTES) {
                // If unpacking has failed, its reason is still to be read.
                let _ = session::send(&mut to, Frame::Input(piece.to_vec())).await;
            }
        }
        let _ = session::send(&mut to, Frame::InputEnd).await;
        io::Result::Ok(())
    };
    let sent = async { send.await.map_err(Refusal::bad) };
    let unpacked = async { next(&mut from).await.map_err(Refusal::bad) };
    tokio::try_join!(sent, unpacked).map(|_| StatusCode::OK.into_response())
}
