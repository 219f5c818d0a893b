//! `/files/read` and `/files/browse`. Any peer serves the sandboxes of all nodes.

use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::get;
use axum::{Extension, Json, Router};
use gossip_core::id::JobId;
use serde::Deserialize;
use serde_json::{Value, json};
use starling_agent::peer::http::Query;
use starling_agent::service::{Principal, Service};
use starling_api::frameworks::{FrameworkTaskView, SandboxEntry, SandboxReply, SandboxRequest};

use super::Refusal;

pub(super) fn routes() -> Router<Service> {
    ["", ".json"].into_iter().fold(Router::new(), |router, suffix| {
        router
            .route(&format!("/files/read{suffix}"), get(read))
            .route(&format!("/files/browse{suffix}"), get(browse))
            .route(&format!("/files/debug{suffix}"), get(debug))
    })
}

#[derive(Deserialize)]
struct FileQuery {
    path: String,
    offset: Option<i64>,
    length: Option<i64>,
}

pub(super) fn sandbox_path(it: &FrameworkTaskView) -> String {
    let container = it.status.container.unwrap_or(it.job);
    format!("/frameworks/{}/executors/{}/runs/{container}", it.task.framework, it.task.executor)
}

fn locate(path: &str, range: Option<(u64, usize)>) -> Result<(JobId, SandboxRequest), Refusal> {
    let parts: Vec<_> = path.split('/').filter(|it| !it.is_empty()).collect();
    let found = match &parts[..] {
        ["frameworks", _, "executors", _, "runs", job, rest @ ..] => {
            job.parse().ok().zip(Some(rest.join("/")))
        }
        _ => None,
    };
    let missing = || {
        Refusal(
            StatusCode::NOT_FOUND,
            "The path is in no sandbox; /files/debug lists them".to_owned(),
        )
    };
    found.map(|(job, path)| (job, SandboxRequest { path, range })).ok_or_else(missing)
}

async fn read(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Query(query): Query<FileQuery>,
) -> Result<Json<Value>, Refusal> {
    // Without an offset, the reply's offset is the size.
    let offset = query.offset.and_then(|it| u64::try_from(it).ok()).unwrap_or(u64::MAX);
    let length = query.length.and_then(|it| usize::try_from(it).ok()).unwrap_or(usize::MAX);
    let (job, request) = locate(&query.path, Some((offset, length)))?;
    match service.read_sandbox(&principal, job, request).await? {
        SandboxReply::Data { text, file_bytes } => {
            Ok(Json(json!({ "data": text, "offset": offset.min(file_bytes) })))
        }
        SandboxReply::Listing(_) => Err(Refusal::bad_request("Cannot read a directory")),
    }
}

async fn browse(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
    Query(query): Query<FileQuery>,
) -> Result<Json<Value>, Refusal> {
    let (job, request) = locate(&query.path, None)?;
    let SandboxReply::Listing(entries) = service.read_sandbox(&principal, job, request).await?
    else {
        return Err(Refusal::bad_request("Cannot list a file"));
    };
    let entry = |it: SandboxEntry| {
        let path = format!("{}/{}", query.path.trim_end_matches('/'), it.name);
        json!({
            "path": path,
            "size": it.bytes,
            "mode": mode_text(it.mode),
            "mtime": it.modified.0 / 1000,
            "nlink": 1,
            "uid": "",
            "gid": "",
        })
    };
    Ok(Json(entries.into_iter().map(entry).collect()))
}

/// As `ls -l` shows it.
fn mode_text(mode: u32) -> String {
    let kind = match mode >> 12 {
        0o04 => 'd',
        0o12 => 'l',
        0o10 => '-',
        _ => '?',
    };
    let rights =
        "rwxrwxrwx".char_indices().map(|(at, it)| if mode & (0o400 >> at) == 0 { '-' } else { it });
    [kind].into_iter().chain(rights).collect()
}

async fn debug(
    State(service): State<Service>,
    Extension(principal): Extension<Principal>,
) -> Result<Json<Value>, Refusal> {
    let tasks = service.list_framework_tasks(&principal).await?;
    Ok(Json(
        tasks
            .iter()
            .filter(|it| it.node == service.node())
            .map(|it| (sandbox_path(it), sandbox_path(it)))
            .collect(),
    ))
}
