//! Watches: encodes changed objects as events.
//!
//! A version that this listener does not remember gets 410, which makes clients list again.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::body::Body;
use axum::http::{StatusCode, header};
use axum::response::IntoResponse as _;
use serde_json::{Value, json};
use starling_agent::kubernetes::{Delta, ObjectWatch};
use starling_api::frameworks::kubernetes::meta;
use starling_api::frameworks::kubernetes::selector::Selector;

use super::call::Call;
use super::history::{self, Known, Recorder};
use super::status::{Reply, Status};
use super::view::{self, Form};
use crate::streams::{Sender, produced, send_line};

/// The list version of a kind that never has objects.
pub(super) const EMPTY_VERSION: &str = "1";

pub(super) async fn stream(call: Call) -> Reply {
    let selector = call.selector()?;
    let seconds = call.number::<u64>("timeoutSeconds")?.filter(|seconds| *seconds > 0);
    let limit = seconds.map_or(Duration::MAX, Duration::from_secs);
    let (mut objects, source) = match call.route.kind.resource() {
        Some(resource) => {
            let namespace = call.route.namespace.as_deref();
            let (objects, source) = call
                .service
                .watch_kubernetes(&call.principal, resource, namespace, selector.name())
                .await?;
            (objects, Some(source))
        }
        None => (Vec::new(), None),
    };
    objects.retain(|object| selector.matches(object));
    let version = match call.value("resourceVersion") {
        _ if source.is_none() || call.flag("sendInitialEvents") => "",
        None | Some("0") => "",
        Some(version) => version,
    };
    let Some(known) = known_at(&call, version, &selector, &objects) else {
        let status = Status::new(StatusCode::GONE, "Expired", "too old resource version");
        let event = json!({ "type": "ERROR", "object": status.into_object() });
        return respond(Body::from(format!("{event}\n")));
    };
    let first = Delta { replaced: known.keys().cloned().collect(), objects };
    let recorder = call.history.record_watch(call.history_key(), known, version);
    let service = call.service.clone();
    respond(produced(&service, move |to| {
        Watcher { call, selector, recorder, objects: BTreeMap::new(), to }.run(first, source, limit)
    }))
}

fn respond(events: Body) -> Reply {
    Ok(([(header::CONTENT_TYPE, "application/json")], events).into_response())
}

/// What a client that has seen `version` knows.
fn known_at(call: &Call, version: &str, selector: &Selector, present: &[Value]) -> Option<Known> {
    if version.is_empty() {
        return Some(Known::new());
    }
    let key = call.history_key();
    if let Some(known) = call.history.find_read(&key, version) {
        return Some(known);
    }
    if let Some(mut written) = call.history.find_write(&key.scope, version) {
        written.retain(|uid, entry| {
            present.iter().any(|object| meta(object, "uid") == uid.as_str())
                || selector.matches(&json!({ "metadata": entry.metadata() }))
        });
        return Some(written);
    }
    // A client may also start from the one object that it has read.
    matches!(present, [only] if meta(only, "resourceVersion") == version)
        .then(|| history::known(present))
}

struct Watcher {
    call: Call,
    selector: Selector,
    recorder: Recorder,
    /// The latest state of each object by uid, for its DELETED event.
    objects: BTreeMap<String, Value>,
    to: Sender,
}

impl Watcher {
    async fn run(
        mut self,
        mut first: Delta,
        mut source: Option<ObjectWatch>,
        limit: Duration,
    ) -> Option<()> {
        let mut expiry = std::pin::pin!(tokio::time::sleep(limit));
        if self.call.flag("sendInitialEvents") {
            let objects =
                match self.call.history.take_replaced(&self.call.history_key(), &first.objects) {
                    Some(pod) => {
                        first.replaced.push(meta(&pod, "uid").to_owned());
                        vec![pod]
                    }
                    None => std::mem::take(&mut first.objects),
                };
            self.send_changes(Delta { replaced: Vec::new(), objects }).await?;
            self.send_bookmark(json!({ "k8s.io/initial-events-end": "true" })).await?;
        }
        self.send_changes(first).await?;
        loop {
            let delta = tokio::select! {
                delta = next(source.as_mut()) => delta?,
                () = &mut expiry => break,
            };
            self.send_changes(delta).await?;
        }
        if self.call.flag("allowWatchBookmarks") && Form::of(&self.call) != Form::Table {
            self.send_bookmark(json!({})).await?;
        }
        Some(())
    }

    async fn send_changes(&mut self, delta: Delta) -> Option<()> {
        let Delta { mut replaced, mut objects } = delta;
        objects.retain(|object| self.selector.matches(object));
        let present: BTreeMap<_, _> =
            objects.iter().map(|object| (meta(object, "uid"), meta(object, "name"))).collect();
        // Clients index by name, and a pod's name loses its suffix when its predecessor ends.
        replaced.retain(|uid| {
            present.get(uid.as_str()).is_none_or(|name| {
                self.recorder.entry(uid).is_some_and(|entry| entry.metadata()["name"] != *name)
            })
        });
        // Deletions go first, because a new object may have the name of a deleted one.
        for uid in replaced {
            let Some(entry) = self.recorder.entry(&uid) else { continue };
            let mut object =
                self.objects.remove(&uid).unwrap_or_else(|| self.stub(&entry.metadata()));
            object["metadata"]["resourceVersion"] = self.recorder.delete(&uid).into();
            self.send("DELETED", object).await?;
        }
        for object in objects {
            let uid = meta(&object, "uid").to_owned();
            let event = match self.recorder.entry(&uid) {
                None => Some("ADDED"),
                Some(entry)
                    if entry.version.as_deref() == Some(meta(&object, "resourceVersion")) =>
                {
                    None
                }
                Some(_) => Some("MODIFIED"),
            };
            if let Some(event) = event {
                self.recorder.update(&object);
                self.send(event, object.clone()).await?;
            }
            self.objects.insert(uid, object);
        }
        Some(())
    }

    async fn send_bookmark(&self, annotations: Value) -> Option<()> {
        let version = self.recorder.bookmark();
        let metadata = json!({ "resourceVersion": version, "annotations": annotations });
        self.send("BOOKMARK", self.stub(&metadata)).await
    }

    async fn send(&self, event: &str, object: Value) -> Option<()> {
        let line = json!({ "type": event, "object": view::object(&self.call, object) });
        send_line(&self.to, &line).await
    }

    fn stub(&self, metadata: &Value) -> Value {
        let names = self.call.route.kind.names;
        json!({ "apiVersion": names.api_version, "kind": names.kind, "metadata": metadata })
    }
}

async fn next(source: Option<&mut ObjectWatch>) -> Option<Delta> {
    match source {
        Some(source) => source.next().await.ok(),
        None => std::future::pending().await,
    }
}
