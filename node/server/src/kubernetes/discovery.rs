//! The documents from which clients learn the version and the resources of the server.

use std::collections::BTreeMap;

use axum::Json;
use axum::body::Bytes;
use axum::response::{IntoResponse as _, Response};
use serde_json::{Map, Value, json};
use starling_api::frameworks::kubernetes::Resource;

use super::catalog::{Kind, Subresource};
use super::route::{Verb, segments};

/// What `kubectl get all` lists.
const CATEGORY_ALL: [Resource; 8] = [
    Resource::Pod,
    Resource::Service,
    Resource::DaemonSet,
    Resource::Deployment,
    Resource::ReplicaSet,
    Resource::StatefulSet,
    Resource::Job,
    Resource::CronJob,
];

/// Answers the paths that every authenticated caller may read.
pub(super) fn respond(path: &str) -> Option<Response> {
    let parts = segments(path);
    let document = match &parts[..] {
        ["healthz" | "livez" | "readyz"] => return Some("ok".into_response()),
        // kubectl checks a `List` against this protobuf document. An empty one has no schemas.
        ["openapi", "v2"] => return Some(Bytes::new().into_response()),
        ["openapi", "v3"] => openapi_index(),
        ["openapi", "v3", rest @ ..] => openapi(&kinds_at(rest))?,
        ["version"] => version(),
        ["api"] => {
            json!({ "kind": "APIVersions", "versions": ["v1"], "serverAddressByClientCIDRs": [] })
        }
        ["apis"] => {
            let mut groups: BTreeMap<_, _> = Kind::all().map(|kind| (kind.group(), kind)).collect();
            groups.remove("");
            let groups: Vec<_> = groups.into_values().map(group).collect();
            json!({ "apiVersion": "v1", "kind": "APIGroupList", "groups": groups })
        }
        ["apis", name] => group(Kind::all().find(|kind| kind.group() == *name)?),
        other => resources(&kinds_at(other))?,
    };
    Some(Json(document).into_response())
}

/// Generated clients require every field, including those that describe a Go build.
fn version() -> Value {
    json!({
        "major": "1",
        "minor": "34",
        "gitVersion": concat!("v1.34.0+starling-", env!("CARGO_PKG_VERSION")),
        "gitCommit": "unknown",
        "gitTreeState": "unknown",
        "buildDate": "1970-01-01T00:00:00Z",
        "goVersion": "none",
        "compiler": "rustc",
        "platform": format!("linux/{}", gossip_core::container::local_architecture()),
    })
}

fn group(kind: Kind) -> Value {
    let version = json!({ "groupVersion": kind.names.api_version, "version": kind.version() });
    json!({
        "apiVersion": "v1",
        "kind": "APIGroup",
        "name": kind.group(),
        "versions": [version],
        "preferredVersion": version,
    })
}

fn kinds_at(path: &[&str]) -> Vec<Kind> {
    let (group, version) = match path {
        ["api", version] => ("", *version),
        ["apis", group, version] => (*group, *version),
        _ => return Vec::new(),
    };
    Kind::all().filter(|kind| kind.group() == group && kind.version() == version).collect()
}

fn prefix(kind: Kind) -> String {
    let root = if kind.group().is_empty() { "api" } else { "apis" };
    format!("{root}/{}", kind.names.api_version)
}

fn verb_names(verbs: &[Verb]) -> Vec<&'static str> {
    verbs.iter().copied().map(Verb::name).collect()
}

fn resources(kinds: &[Kind]) -> Option<Value> {
    let version = kinds.first()?.names.api_version;
    let mut resources = Vec::new();
    for kind in kinds {
        let is_in_all = kind.resource().is_some_and(|resource| CATEGORY_ALL.contains(&resource));
        resources.push(json!({
            "name": kind.names.plural,
            "singularName": kind.names.kind.to_lowercase(),
            "kind": kind.names.kind,
            "namespaced": kind.is_namespaced,
            "shortNames": Vec::from_iter(kind.names.short),
            "verbs": verb_names(kind.verbs()),
            "categories": Vec::from_iter(is_in_all.then_some("all")),
        }));
        resources.extend(kind.subresources().iter().map(|part| subresource(*kind, *part)));
    }
    Some(json!({
        "apiVersion": "v1",
        "kind": "APIResourceList",
        "groupVersion": version,
        "resources": resources,
    }))
}

fn subresource(parent: Kind, subresource: Subresource) -> Value {
    let (kind, group) = match subresource {
        Subresource::Status | Subresource::Log => (parent.names.kind, None),
        Subresource::Exec => ("PodExecOptions", None),
        Subresource::Attach => ("PodAttachOptions", None),
        Subresource::PortForward => ("PodPortForwardOptions", None),
        Subresource::Scale => ("Scale", Some("autoscaling")),
        Subresource::Eviction => ("Eviction", Some("policy")),
    };
    let mut entry = json!({
        "name": format!("{}/{}", parent.names.plural, subresource.name()),
        "singularName": "",
        "kind": kind,
        "namespaced": parent.is_namespaced,
        "verbs": verb_names(subresource.verbs()),
    });
    if let Some(group) = group {
        entry["group"] = group.into();
        entry["version"] = "v1".into();
    }
    entry
}

fn openapi_index() -> Value {
    let link = |path: String| {
        let link = json!({ "serverRelativeURL": format!("/openapi/v3/{path}") });
        (path, link)
    };
    let paths: Map<_, _> = Kind::all().map(prefix).map(link).collect();
    json!({ "paths": paths })
}

/// The document has no schemas. It only shows kubectl that the server validates fields.
fn openapi(kinds: &[Kind]) -> Option<Value> {
    let version = kinds.first()?.names.api_version;
    let operation = |kind: &Kind| {
        let patch = json!({
            "x-kubernetes-group-version-kind": {
                "group": kind.group(),
                "version": kind.version(),
                "kind": kind.names.kind,
            },
            "parameters": [
                { "name": "fieldValidation", "in": "query", "schema": { "type": "string" } },
            ],
            "responses": {},
        });
        (format!("/{}/{}/{{name}}", prefix(*kind), kind.names.plural), json!({ "patch": patch }))
    };
    let paths: Map<_, _> = kinds.iter().map(operation).collect();
    Some(json!({
        "openapi": "3.0.0",
        "info": { "title": "Starling", "version": version },
        "paths": paths,
        "components": { "schemas": {} },
    }))
}
