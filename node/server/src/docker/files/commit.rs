//! `docker diff` and `docker commit`: what a container has changed in its image.

use std::io;

use axum::http::StatusCode;
use futures::StreamExt as _;
use serde_json::{Value, json};
use starling_agent::containers::Container;
use starling_api::frameworks::docker::translate::is_unset;
use starling_api::image_types::ImageItem;
use starling_api::image_types::config::merge;
use starling_api::query::SignalQuery;
use starling_api::session::Opening;

use super::Access;
use super::archive::next;
use crate::docker::{Call, Refusal, Reply, created, images, inspect, items, ok, words};
use crate::streams::records;

fn failed(why: impl ToString) -> Refusal {
    Refusal(StatusCode::INTERNAL_SERVER_ERROR, why.to_string())
}

pub(in crate::docker) async fn diff(call: &Call, it: &Container) -> Reply {
    let access = Access::to(call, it).await?;
    let (mut session, mut list) = (access.open(Opening::Diff { layer: false }).await?, Vec::new());
    while let Some(piece) = next(&mut session).await.map_err(failed)? {
        list.extend(piece);
    }
    let change = |line: &[u8]| {
        let (letter, path) = line.split_first()?;
        let kind = b"CAD".iter().position(|it| it == letter)?;
        Some(json!({ "Path": String::from_utf8_lossy(path), "Kind": kind }))
    };
    ok(list.split(|it| *it == 0).filter_map(change).collect())
}

pub(in crate::docker) async fn commit(call: &Call) -> Reply {
    let name = call.value("container").ok_or_else(|| Refusal::bad("container is required"))?;
    let it = call.container(name).await?;
    let base = inspect::image_id(&it);
    let config = config(call, &it, &base).await?;
    let access = Access::to(call, &it).await?;
    let pauses = it.state() == "running" && (call.value("pause").is_none() || call.flag("pause"));
    let control = async |verb: &str| {
        let what = (it.running_task()?, verb.to_owned());
        Ok::<_, Refusal>(
            call.service.control_task(&call.principal, what, SignalQuery::default()).await?,
        )
    };
    // A conflict means that it has just exited, or that its node cannot pause tasks.
    let is_paused = pauses
        && match control("pause").await {
            Err(Refusal(StatusCode::CONFLICT, _)) => false,
            paused => paused.map(|_| true)?,
        };
    let stored = store(call, &access, (&base, config)).await;
    if is_paused {
        control("resume").await?;
    }
    let id = stored?;
    call.engine.events.container("commit", &it);
    created(json!({ "Id": id }))
}

/// The new image's config, but for its last layer and the request's `changes`.
async fn config(call: &Call, it: &Container, base: &str) -> Result<Value, Refusal> {
    let (mut config, mut own) = (images::detail(call, base).await?.config, inspect::settings(it));
    // With an entry point of its own, the container does not have the image's command.
    if is_unset(&own["Cmd"]) {
        own["Cmd"] = if own["Entrypoint"].is_null() { Value::Null } else { json!([]) };
    }
    merge(&mut config, &own);
    merge(&mut config, &call.json()?);
    let now = jiff::Timestamp::now().to_string();
    let step = json!({
        "created": now, "created_by": words(&own["Cmd"]).join(" "),
        "author": call.value("author"), "comment": call.value("comment"),
    });
    // A history must have an entry for every layer, or none at all.
    if items(&config["history"]).next().is_some() {
        config["history"] = items(&config["history"]).cloned().chain([step]).collect();
    }
    for (field, value) in [
        ("created", json!(now)),
        ("author", json!(call.value("author"))),
        ("comment", json!(call.value("comment"))),
        ("parent", json!(base)),
        ("container", json!(it.id)),
        ("container_config", json!({ "Image": it.image() })),
    ] {
        config[field] = value;
    }
    Ok(config)
}

/// Returns the image's id.
async fn store(call: &Call, access: &Access, base: (&str, Value)) -> Result<String, Refusal> {
    let session = access.open(Opening::Diff { layer: true }).await?;
    let (report, mut failure) = tokio::sync::mpsc::channel(1);
    let layer = futures::stream::try_unfold((session, report), async |(mut session, report)| {
        match next(&mut session).await {
            Ok(piece) => Ok(piece.map(|it| (it.into(), (session, report)))),
            Err(why) => {
                let _first = report.try_send(why);
                Err(io::ErrorKind::UnexpectedEof.into())
            }
        }
    });
    let name = call.value("repo").map(|it| ("name".to_owned(), images::tagged(call, it)));
    let changes =
        call.values("changes").flat_map(str::lines).map(|it| ("change".to_owned(), it.to_owned()));
    let query = name.into_iter().chain(changes).collect();
    let mut progress =
        records(call.service.commit_image(&call.principal, base, query, Box::pin(layer)).await?);
    while let Some(item) = progress.next().await {
        match item {
            ImageItem::Done { images, .. } => {
                return Ok(images.first().map(|it| it.id.to_string()).unwrap_or_default());
            }
            ImageItem::Failed { error } => {
                return Err(failed(failure.try_recv().unwrap_or_else(|_none| error.one_line())));
            }
            _ => {}
        }
    }
    Err(failed("the image was not stored"))
}
