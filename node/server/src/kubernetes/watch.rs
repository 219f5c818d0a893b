//! Watches: encodes changed objects as events.
//!
//! There is no history. A watch can continue only from a list that this agent answered recently;
//! any other version gets 410, which makes clients list again.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use axum::http::{StatusCode, header};
use axum::response::IntoResponse as _;
use serde_json::{Value, json};
use starling_agent::kubernetes::{Delta, ObjectWatch};
use starling_api::frameworks::kubernetes::{Resource, meta};

use super::{Call, Reply, Status};
use crate::streams::{Sender, produced, send_line};

const LISTS_KEPT: usize = 64;

/// Objects by their uid. Those of a remembered list have only their identity.
type Known = BTreeMap<String, Value>;

#[derive(Debug, Default)]
pub(super) struct Lists(Mutex<VecDeque<(String, Arc<Known>)>>);

impl Lists {
    /// Returns the list's version, which cannot be guessed.
    pub(super) fn remember(&self, all: &[Value]) -> String {
        let identity = |it: &Value| {
            let fields: serde_json::Map<_, _> = ["name", "namespace", "uid", "resourceVersion"]
                .into_iter()
                .map(|key| (key.to_owned(), meta(it, key).into()))
                .collect();
            (
                meta(it, "uid").to_owned(),
                json!({ "apiVersion": it["apiVersion"], "kind": it["kind"], "metadata": fields }),
            )
        };
        let (version, mut kept) = (
            (rand::random::<u64>() >> 1).to_string(),
            self.0.lock().unwrap_or_else(PoisonError::into_inner),
        );
        kept.truncate(LISTS_KEPT - 1);
        kept.push_front((version.clone(), Arc::new(all.iter().map(identity).collect())));
        version
    }

    fn find(&self, version: &str) -> Option<Arc<Known>> {
        self.0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .iter()
            .find(|it| it.0 == version)
            .map(|it| it.1.clone())
    }
}

pub(super) async fn stream(call: Call, resource: Resource, namespace: Option<String>) -> Reply {
    let selector = call.selector()?;
    let (mut first, watch) = call
        .service
        .watch_kubernetes(&call.principal, resource, namespace.as_deref(), selector.name())
        .await?;
    first.retain(|object| selector.matches(object));
    let known = match call
        .value("resourceVersion")
        .filter(|it| !["", "0"].contains(it) && !call.flag("sendInitialEvents"))
    {
        None => Some(Known::new()),
        // A client may also start from the one object that it has read.
        Some(version) if matches!(&first[..], [only] if meta(only, "resourceVersion") == version) => {
            Some(by_uid(first.clone()))
        }
        Some(version) => call.lists.find(version).map(|it| Known::clone(&it)),
    };
    let limit = call
        .value("timeoutSeconds")
        .and_then(|it| it.parse::<u32>().ok())
        .filter(|it| *it > 0)
        .map_or(Duration::MAX, |it| Duration::from_secs(it.into()));
    let body = produced(&call.service.clone(), async move |to| match known {
        Some(known) => {
            tokio::time::timeout(limit, follow(&call, (resource, watch), known, first, &to))
                .await
                .ok()
                .flatten()
        }
        None => send_line(
            &to,
            &json!({
                "type": "ERROR",
                "object": Status::new(StatusCode::GONE, "Expired", "too old resource version").1,
            }),
        )
        .await,
    });
    Ok(([(header::CONTENT_TYPE, "application/json")], body).into_response())
}

fn by_uid(all: Vec<Value>) -> Known {
    all.into_iter().map(|it| (meta(&it, "uid").to_owned(), it)).collect()
}

async fn follow(
    call: &Call,
    (resource, mut watch): (Resource, ObjectWatch),
    mut known: Known,
    first: Vec<Value>,
    to: &Sender,
) -> Option<()> {
    let selector = call.selector().ok()?;
    let mut bookmark = call.flag("sendInitialEvents").then(|| call.lists.remember(&first));
    let (mut before, mut now) = (std::mem::take(&mut known), by_uid(first));
    loop {
        let deleted =
            before.iter().filter(|it| !now.contains_key(it.0)).map(|it| ("DELETED", it.1));
        let changed = now.iter().filter_map(|(uid, object)| match before.get(uid) {
            None => Some(("ADDED", object)),
            Some(old) => (meta(old, "resourceVersion") != meta(object, "resourceVersion"))
                .then_some(("MODIFIED", object)),
        });
        let events: Vec<_> = deleted
            .chain(changed)
            .map(|(kind, it)| {
                json!({
                    "type": kind,
                    "object": call.shown_alone(resource, it.clone()),
                })
            })
            .collect();
        for event in events {
            send_line(to, &event).await?;
        }
        if let Some(version) = bookmark.take() {
            let (names, metadata) = (
                resource.names(),
                json!({
                    "resourceVersion": version,
                    "annotations": { "k8s.io/initial-events-end": "true" },
                }),
            );
            send_line(
                to,
                &json!({
                    "type": "BOOKMARK",
                    "object": {
                        "apiVersion": names.api_version,
                        "kind": names.kind,
                        "metadata": metadata,
                    },
                }),
            )
            .await?;
        }
        known.extend(now);
        let Delta { replaced, mut objects } = watch.next().await.ok()?;
        objects.retain(|object| selector.matches(object));
        before = replaced.iter().filter_map(|uid| known.remove_entry(uid)).collect();
        now = by_uid(objects);
    }
}
