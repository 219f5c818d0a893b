//! The images of the cluster.

use axum::body::{Body, Bytes};
use axum::http::{StatusCode, header};
use axum::response::IntoResponse as _;
use futures::StreamExt as _;
use serde_json::{Value, json};
use starling_agent::images::manage::transfer::RejectedUpload;
use starling_agent::peer::write_timeout::Impatience;
use starling_agent::service::ByteStream;
use starling_api::image_types::{ImageDetail, ImageItem, ImageView, RemovedImages};
use starling_api::query::{Named, Prune, PullQuery, RemoveImageQuery, TagQuery};

use super::{Call, Refusal, Reply, items, json_lines, ok, text};
use crate::streams::{produced, records, send_line};

pub(super) async fn dispatch(call: &Call, method: &str, path: &[&str]) -> Option<Reply> {
    Some(match (method, path) {
        ("GET", ["json"]) => list(call).await.map(|it| axum::Json(it).into_response()),
        ("POST", ["create"]) => pull(call).await,
        ("POST", ["prune"]) => prune(call).await,
        ("GET", [name @ .., "json"]) => {
            detail(call, &name.join("/")).await.and_then(|it| ok(inspect(&it)))
        }
        ("GET", [name @ .., "history"]) => {
            detail(call, &name.join("/")).await.and_then(|it| ok(history(&it)))
        }
        ("POST", [name @ .., "tag"]) => tag(call, name.join("/")).await,
        ("POST", [name @ .., "push"]) => push(call, &name.join("/")).await,
        ("DELETE", name) => remove(call, name.join("/")).await,
        _ => return None,
    })
}

pub(super) async fn detail(call: &Call, name: &str) -> Result<ImageDetail, Refusal> {
    let found = call
        .service
        .inspect_image(&call.principal, Named { name: name.to_owned() })
        .await
        .map_err(Refusal::from);
    found.map_err(
        |it| if it.0 == StatusCode::NOT_FOUND { Refusal::missing("image", name) } else { it },
    )
}

/// `name` with the request's tag or digest.
pub(super) fn tagged(call: &Call, name: &str) -> String {
    call.value("tag").map_or(name.to_owned(), |tag| {
        format!("{name}{}{tag}", if tag.contains(':') { '@' } else { ':' })
    })
}

/// Its names with a tag, and those with a digest.
fn names(image: &ImageView) -> (Vec<String>, Vec<String>) {
    image.names.iter().map(|it| it.familiar()).partition(|it| !it.contains('@'))
}

fn seconds(time: &str) -> i64 {
    time.parse::<jiff::Timestamp>().map_or(0, jiff::Timestamp::as_second)
}

fn is_before(image: &ImageView, until_ms: u64) -> bool {
    let created = seconds(image.created.as_deref().unwrap_or_default());
    u64::try_from(created).unwrap_or(0) * 1000 < until_ms
}

pub(super) async fn list(call: &Call) -> Result<Vec<Value>, Refusal> {
    let (filters, mut all) =
        (call.filters(&["reference", "dangling", "label", "until"])?, Vec::new());
    let until_ms = filters.until_ms()?;
    let used = Vec::from_iter(call.containers().await?.iter().map(super::inspect::image_id));
    for image in call.service.list_images(&call.principal).await?.items {
        let (tags, digests) = names(&image);
        let is_named = |pattern: &str| {
            let matches = |name: &str| {
                pattern.split_once('*').map_or(name == pattern, |(start, end)| {
                    name.starts_with(start) && name.ends_with(end)
                })
            };
            tags.iter()
                .any(|tag| matches(tag) || tag.rsplit_once(':').is_some_and(|it| matches(it.0)))
        };
        if filters.any("reference", is_named)
            && call.value("filter").is_none_or(is_named)
            && filters.is_true("dangling", tags.is_empty())
            && is_before(&image, until_ms)
        {
            let id = image.id.to_string();
            // Labels are in the configuration, which may be on another node.
            let labels = if filters.values("label").is_empty() {
                Value::Null
            } else {
                detail(call, &id).await?.config["config"]["Labels"].take()
            };
            all.extend(filters.has_labels(&labels).then(|| {
                json!({
                    "Id": image.id,
                    "ParentId": "",
                    "RepoTags": tags,
                    "RepoDigests": digests,
                    "Created": seconds(image.created.as_deref().unwrap_or_default()),
                    "Size": image.bytes,
                    "SharedSize": -1,
                    "Containers": used.iter().filter(|own| **own == id).count(),
                    "Labels": labels,
                })
            }));
        }
    }
    all.sort_by_key(|it| std::cmp::Reverse(it["Created"].as_i64()));
    Ok(all)
}

fn inspect(ImageDetail { image, config, .. }: &ImageDetail) -> Value {
    let (tags, digests) = names(image);
    json!({
        "Id": image.id,
        "RepoTags": tags,
        "RepoDigests": digests,
        "Parent": text(&config["parent"]),
        "Comment": text(&config["comment"]),
        "Container": text(&config["container"]),
        "ContainerConfig": config["container_config"],
        "Created": image.created,
        "Author": text(&config["author"]),
        "Config": config.get("config").unwrap_or(&json!({})),
        "Architecture": config["architecture"],
        "Variant": config["variant"],
        "Os": config["os"],
        "Size": image.bytes,
        "RootFS": { "Type": "layers", "Layers": config["rootfs"]["diff_ids"] },
        "Metadata": {},
    })
}

fn history(ImageDetail { image, config, .. }: &ImageDetail) -> Value {
    let mut sizes = image.layers.iter().map(|it| it.bytes);
    let step = |it: &Value| {
        let size = if it["empty_layer"] == true { None } else { sizes.next() };
        json!({
            "Id": "<missing>",
            "Created": seconds(text(&it["created"])),
            "CreatedBy": text(&it["created_by"]),
            "Comment": text(&it["comment"]),
            "Size": size.unwrap_or(0),
        })
    };
    let mut all: Vec<_> = items(&config["history"]).map(step).collect();
    all.reverse();
    all.iter_mut()
        .take(1)
        .for_each(|it| (it["Id"], it["Tags"]) = (json!(image.id), json!(names(image).0)));
    all.into()
}

pub(super) fn failure(message: &str) -> Value {
    json!({ "error": message, "errorDetail": { "message": message } })
}

/// Streams a transfer's progress. `done` makes the lines about each image from its id and names.
/// A failure before any progress is the status of the reply.
async fn progress(
    call: &Call,
    lines: ByteStream,
    shows_layers: bool,
    done: fn(String, Vec<String>) -> Vec<Value>,
) -> Reply {
    let mut items = records::<ImageItem>(lines);
    let first = items.next().await;
    if let Some(ImageItem::Failed { error }) = first {
        let is_missing = error.code.starts_with("no_such");
        return Err(Refusal(
            if is_missing { StatusCode::NOT_FOUND } else { StatusCode::INTERNAL_SERVER_ERROR },
            error.one_line(),
        ));
    }
    json_lines(produced(&call.service, async move |to| {
        let mut items = futures::stream::iter(first).chain(items);
        while let Some(item) = items.next().await {
            let lines = match item {
                ImageItem::Progress(it) if shows_layers => vec![json!({
                    "id": it.layer,
                    "status": it.stage,
                    "progressDetail": { "current": it.bytes, "total": it.of },
                })],
                ImageItem::Done { images, .. } => images
                    .iter()
                    .flat_map(|it| {
                        done(it.id.to_string(), it.names.iter().map(|it| it.familiar()).collect())
                    })
                    .collect(),
                ImageItem::Failed { error } => vec![failure(&error.one_line())],
                _ => Vec::new(),
            };
            for line in lines {
                send_line(&to, &line).await?;
            }
        }
        Some(())
    }))
}

/// Tells the client which parts of its pull or push have no effect.
fn with_warnings(call: &Call, name: &str, reply: Reply) -> Reply {
    let login = call.headers.get("x-registry-auth").and_then(|it| {
        let encoded = it.to_str().ok()?.trim_end_matches('=');
        serde_json::from_slice::<Value>(
            &data_encoding::BASE64URL_NOPAD.decode(encoded.as_bytes()).ok()?,
        )
        .ok()
    });
    let has_login = login.is_some_and(|it| {
        ["password", "auth", "identitytoken", "registrytoken"]
            .into_iter()
            .any(|key| !text(&it[key]).is_empty())
    });
    let has_tag = name.rsplit('/').next().is_some_and(|it| it.contains(':'));
    let warnings = [
        has_login.then_some(
            "the client's credentials are not used; store them with `starling registry login`",
        ),
        (!has_tag).then_some("only the tag latest is transferred, not all tags"),
    ];
    let warnings = warnings.into_iter().flatten();
    match reply {
        Ok(response) => {
            let lines: Vec<Result<Bytes, axum::Error>> = warnings
                .map(|it| Ok(format!("{}\n", json!({ "status": format!("WARNING: {it}") })).into()))
                .collect();
            Ok(response.map(|body| {
                Body::from_stream(futures::stream::iter(lines).chain(body.into_data_stream()))
            }))
        }
        Err(Refusal(status, message)) => {
            Err(Refusal(status, warnings.fold(message, |all, it| format!("{all}; {it}"))))
        }
    }
}

async fn pull(call: &Call) -> Reply {
    let name = tagged(
        call,
        call.value("fromImage").ok_or_else(|| Refusal::bad("fromImage or fromSrc is required"))?,
    );
    super::create::tools::check_builder(call, &name).await?;
    let lines = call
        .service
        .pull_image(
            &call.principal,
            PullQuery { name: name.clone(), platform: call.value("platform").map(str::to_owned) },
        )
        .await?;
    call.engine.events.other("image", "pull", &name, &name);
    let reply = progress(call, lines, true, |id, names| {
        vec![json!({ "status": format!("Status: Image is up to date for {}", names.first().unwrap_or(&id)) })]
    })
    .await;
    with_warnings(call, &name, reply)
}

async fn push(call: &Call, name: &str) -> Reply {
    let name = tagged(call, name);
    let lines = call.service.push_image(&call.principal, Named { name: name.clone() }).await?;
    let reply = progress(call, lines, true, |_, _| vec![json!({ "status": "Pushed" })]).await;
    with_warnings(call, &name, reply)
}

async fn accepted(upload: Result<ByteStream, RejectedUpload>) -> Result<ByteStream, Refusal> {
    match upload {
        Ok(lines) => Ok(lines),
        Err(RejectedUpload { error, drain }) => {
            drain.await;
            Err(error.into())
        }
    }
}

pub(super) async fn load(call: &Call, archive: ByteStream) -> Reply {
    let loaded = |id, names: Vec<String>| match names.is_empty() {
        true => vec![json!({ "stream": format!("Loaded image ID: {id}\n") })],
        false => {
            names.iter().map(|it| json!({ "stream": format!("Loaded image: {it}\n") })).collect()
        }
    };
    let lines =
        whole(accepted(call.service.load_images(&call.principal, archive).await).await?).await;
    // Docker reports a bad archive in the stream, and clients look for it there.
    progress(call, lines, false, loaded)
        .await
        .or_else(|Refusal(_, message)| json_lines(format!("{}\n", failure(&message)).into()))
}

/// Only the result of an upload. Some clients stop sending once a reply begins.
async fn whole(lines: ByteStream) -> ByteStream {
    let last = lines.fold(None, async |_, line| Some(line)).await;
    Box::pin(futures::stream::iter(last))
}

pub(super) async fn import(call: &Call, archive: ByteStream) -> Reply {
    if call.value("fromSrc") != Some("-") {
        return Err(Refusal::unsupported(
            "importing from a URL",
            "send the archive on standard input",
        ));
    }
    let name = call.value("repo").map(|it| ("name".to_owned(), tagged(call, it)));
    let query = name
        .into_iter()
        .chain(call.values("changes").map(|it| ("change".to_owned(), it.to_owned())))
        .collect();
    progress(
        call,
        whole(accepted(call.service.import_image(&call.principal, query, archive).await).await?)
            .await,
        false,
        |id, _| vec![json!({ "status": id })],
    )
    .await
}

pub(super) async fn save(call: &Call, name: &str, impatience: Impatience) -> Reply {
    let names = call
        .values("names")
        .chain((!name.is_empty()).then_some(name))
        .map(|it| ("name".to_owned(), it.to_owned()))
        .collect();
    let archive = call.service.save_images(&call.principal, impatience, names).await?;
    Ok(([(header::CONTENT_TYPE, "application/x-tar")], Body::from_stream(archive)).into_response())
}

async fn tag(call: &Call, name: String) -> Reply {
    let to = tagged(call, call.value("repo").ok_or_else(|| Refusal::bad("repo is required"))?);
    let image =
        call.service.tag_image(&call.principal, TagQuery { name, to: to.clone() }).await?.image;
    call.engine.events.other("image", "tag", &image.id.to_string(), &to);
    Ok(StatusCode::CREATED.into_response())
}

fn deleted(removed: &RemovedImages) -> Vec<Value> {
    let names =
        removed.on.iter().flat_map(|it| &it.removed.names).map(|it| ("Untagged", it.familiar()));
    let ids =
        removed.on.iter().flat_map(|it| &it.removed.images).map(|it| ("Deleted", it.to_string()));
    let all: std::collections::BTreeSet<_> = names.chain(ids).collect();
    all.into_iter().rev().map(|(what, name)| json!({ what: name })).collect()
}

async fn remove(call: &Call, name: String) -> Reply {
    if call.value("platforms").is_some() {
        return Err(Refusal::unsupported(
            "removing one platform of an image",
            "omit --platform to remove the image",
        ));
    }
    let image = detail(call, &name).await?.image;
    let is_user = |it: &starling_agent::containers::Container| {
        it.record.as_ref().is_some_and(|it| it.image_id == image.id.to_string())
    };
    if let Some(user) = call
        .containers()
        .await?
        .into_iter()
        .find(is_user)
        .filter(|_| !call.flag("force") && names(&image).0.len() <= 1)
    {
        return Err(Refusal::conflict(format!(
            "conflict: unable to remove {name} (must force): container {} is using it",
            &user.id[..12]
        )));
    }
    let removed = call
        .service
        .remove_image(
            &call.principal,
            RemoveImageQuery {
                name: name.clone(),
                force: call.flag("force"),
                all_nodes: false,
                all_versions: false,
            },
        )
        .await?;
    call.engine.events.other("image", "delete", &image.id.to_string(), &name);
    ok(deleted(&removed).into())
}

/// Removes the unused images with these labels. Tagged ones go only with `all`.
async fn prune_filtered(call: &Call, filters: &super::Filters, all: bool) -> Reply {
    let (containers, mut gone, mut bytes) = (call.containers().await?, Vec::new(), 0);
    let until_ms = filters.until_ms()?;
    for image in call.service.list_images(&call.principal).await?.items {
        let id = image.id.to_string();
        let is_unused = (all || names(&image).0.is_empty())
            && is_before(&image, until_ms)
            && containers.iter().all(|container| super::inspect::image_id(container) != id);
        if !is_unused || !filters.has_labels(&detail(call, &id).await?.config["config"]["Labels"]) {
            continue;
        }
        let query =
            RemoveImageQuery { name: id, force: false, all_nodes: false, all_versions: false };
        match call.service.remove_image(&call.principal, query).await.map_err(Refusal::from) {
            // It has a user, or only other nodes have it.
            Err(Refusal(StatusCode::CONFLICT | StatusCode::NOT_FOUND, _)) => {}
            removed => {
                gone.extend(deleted(&removed?));
                bytes += image.bytes;
            }
        }
    }
    ok(json!({ "ImagesDeleted": gone, "SpaceReclaimed": bytes }))
}

async fn prune(call: &Call) -> Reply {
    let filters = call.filters(&["dangling", "label", "label!", "until"])?;
    let all = !filters.is_true("dangling", true);
    if ["label", "label!", "until"].iter().any(|name| !filters.values(name).is_empty()) {
        return prune_filtered(call, &filters, all).await;
    }
    let removed =
        call.service.prune_images(&call.principal, Prune { all, ..Prune::default() }).await?;
    ok(json!({
        "ImagesDeleted": deleted(&removed),
        "SpaceReclaimed": removed.on.iter().map(|it| it.removed.bytes).sum::<u64>(),
    }))
}
