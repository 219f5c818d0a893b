//! The Endpoints and the EndpointSlice of a Service.

use serde_json::{Value, json};

use super::{child, is_ready};
use crate::frameworks::kubernetes::{
    Resource, entries, is_terminating, items, labels, meta, uid_of,
};

pub(super) fn of(resource: Resource, service: &Value, pods: &[Value]) -> Value {
    let (spec, name, namespace) =
        (&service["spec"], meta(service, "name"), meta(service, "namespace"));
    let is_selected = |pod: &&Value| {
        meta(pod, "namespace") == namespace
            && pod["status"]["podIP"].is_string()
            && (!is_terminating(pod) || spec["publishNotReadyAddresses"] == true)
            && entries(&spec["selector"]).next().is_some()
            && entries(&spec["selector"])
                .all(|(key, value)| pod["metadata"]["labels"][key] == *value)
    };
    let pods: Vec<_> = pods.iter().filter(is_selected).collect();
    let port = |port: &Value| {
        let mut declared = pods
            .iter()
            .flat_map(|pod| items(&pod["spec"]["containers"]))
            .flat_map(|container| items(&container["ports"]));
        let target = declared
            .find(|own| own["name"] == port["targetPort"])
            .map_or(&port["targetPort"], |own| &own["containerPort"]);
        json!({
            "name": port["name"].as_str().unwrap_or_default(),
            "port": target.as_u64().or(port["port"].as_u64()),
            "protocol": port["protocol"],
        })
    };
    let ports: Vec<_> = items(&spec["ports"]).map(port).collect();
    let serves = |pod: &Value| spec["publishNotReadyAddresses"] == true || is_ready(pod);
    let address = |pod: &Value, mut own: Value| {
        let shared = json!({
            "nodeName": pod["spec"]["nodeName"],
            "hostname": (pod["spec"]["subdomain"] == name).then_some(&pod["spec"]["hostname"]),
            "targetRef": {
                "kind": "Pod",
                "namespace": namespace,
                "name": meta(pod, "name"),
                "uid": meta(pod, "uid"),
            },
        });
        json_patch::merge(&mut own, &shared);
        own
    };
    let suffix = if resource == Resource::Endpoints { "addresses" } else { "endpoints" };
    let mut metadata =
        child(service, name, &uid_of(&format!("{} {suffix}", meta(service, "uid"))), None);
    metadata["labels"] = json!(labels(service));
    if resource == Resource::Endpoints {
        let list = |ready| {
            Vec::from_iter(
                pods.iter()
                    .filter(|pod| serves(pod) == ready)
                    .map(|pod| address(pod, json!({ "ip": pod["status"]["podIP"] }))),
            )
        };
        let subset =
            json!({ "addresses": list(true), "notReadyAddresses": list(false), "ports": ports });
        let subsets = Vec::from_iter(pods.first().map(|_| subset));
        return json!({ "apiVersion": "v1", "kind": "Endpoints", "metadata": metadata, "subsets": subsets });
    }
    metadata["labels"]["kubernetes.io/service-name"] = name.into();
    let endpoint = |pod: &Value| {
        address(
            pod,
            json!({ "addresses": [pod["status"]["podIP"]], "conditions": { "ready": serves(pod) } }),
        )
    };
    json!({
        "apiVersion": "discovery.k8s.io/v1",
        "kind": "EndpointSlice",
        "metadata": metadata,
        "addressType": "IPv4",
        "ports": ports,
        "endpoints": pods.into_iter().map(endpoint).collect::<Vec<_>>(),
    })
}
