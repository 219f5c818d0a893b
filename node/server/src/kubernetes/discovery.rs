//! The documents from which clients learn the version and the resources of the server.

use serde_json::{Map, Value, json};
use starling_api::frameworks::kubernetes::Resource;

const GROUPS: [&str; 4] = ["apps", "batch", "discovery.k8s.io", "networking.k8s.io"];

pub(super) fn document(path: &[&str]) -> Option<Value> {
    let group = |name: &str| {
        let version = json!({ "groupVersion": format!("{name}/v1"), "version": "v1" });
        json!({
            "apiVersion": "v1",
            "kind": "APIGroup",
            "name": name,
            "versions": [version],
            "preferredVersion": version,
        })
    };
    Some(match path {
        ["version"] => {
            json!({
                "major": "1",
                "minor": "34",
                "gitVersion": concat!("v1.34.0+starling-", env!("CARGO_PKG_VERSION")),
                "platform": format!("linux/{}", gossip_core::container::local_architecture()),
            })
        }
        ["api"] => {
            json!({ "kind": "APIVersions", "versions": ["v1"], "serverAddressByClientCIDRs": [] })
        }
        ["apis"] => {
            json!({ "apiVersion": "v1", "kind": "APIGroupList", "groups": GROUPS.map(group) })
        }
        ["apis", name] if GROUPS.contains(name) => group(name),
        ["api", "v1"] => resources("v1"),
        ["apis", name, "v1"] if GROUPS.contains(name) => resources(&format!("{name}/v1")),
        ["openapi", "v3"] => {
            let paths =
                GROUPS.iter().map(|it| format!("apis/{it}/v1")).chain(["api/v1".to_owned()]);
            json!({
                "paths": paths.map(|it| (it.clone(), json!({ "serverRelativeURL": format!("/openapi/v3/{it}") })))
                    .collect::<Map<_, _>>(),
            })
        }
        ["openapi", "v3", "api", "v1"] => openapi("v1"),
        ["openapi", "v3", "apis", name, "v1"] if GROUPS.contains(name) => {
            openapi(&format!("{name}/v1"))
        }
        _ => return None,
    })
}

fn of_version(version: &str) -> impl Iterator<Item = Resource> {
    Resource::ALL.into_iter().filter(move |it| it.names().api_version == version)
}

fn resources(version: &str) -> Value {
    let mut all = Vec::new();
    for resource in of_version(version) {
        let names = resource.names();
        let verbs =
            ["get", "list", "watch", "create", "update", "patch", "delete", "deletecollection"];
        all.push(json!({
            "name": names.plural,
            "singularName": names.kind.to_lowercase(),
            "kind": names.kind,
            "namespaced": resource.is_namespaced(),
            "shortNames": Vec::from_iter(names.short),
            "verbs": &verbs[..if resource.is_writable() { 8 } else { 3 }],
            "categories":
                Vec::from_iter((resource.is_workload() || resource == Resource::Service).then_some("all")),
        }));
        let part = |name: &str, kind: &str, verbs: &[&str]| {
            json!({
                "name": format!("{}/{name}", names.plural),
                "singularName": "",
                "kind": kind,
                "namespaced": true,
                "verbs": verbs,
            })
        };
        if resource == Resource::Pod {
            all.extend([
                part("log", "Pod", &["get"]),
                part("exec", "PodExecOptions", &["get", "create"]),
            ]);
        } else if resource == Resource::Deployment {
            let mut scale = part("scale", "Scale", &["get", "patch", "update"]);
            (scale["group"], scale["version"]) = ("autoscaling".into(), "v1".into());
            all.push(scale);
        }
    }
    json!({
        "apiVersion": "v1",
        "kind": "APIResourceList",
        "groupVersion": version,
        "resources": all,
    })
}

/// It has no schemas. It only tells kubectl that the server validates fields.
fn openapi(version: &str) -> Value {
    let operation = |resource: Resource| {
        let kind = json!({
            "group": version.strip_suffix("/v1").unwrap_or_default(),
            "version": "v1",
            "kind": resource.names().kind,
        });
        let parameters =
            json!([{ "name": "fieldValidation", "in": "query", "schema": { "type": "string" } }]);
        (
            format!("/{version}/{}/{{name}}", resource.names().plural),
            json!({
                "patch": {
                    "x-kubernetes-group-version-kind": kind,
                    "parameters": parameters,
                    "responses": {},
                },
            }),
        )
    };
    json!({
        "openapi": "3.0.0",
        "info": { "title": "Starling", "version": version },
        "paths": of_version(version).map(operation).collect::<Map<_, _>>(),
        "components": { "schemas": {} },
    })
}
