//! The columns that `kubectl get` prints.

use serde_json::{Value, json};
use starling_api::frameworks::kubernetes::{Resource, entries, items, meta};

/// A name that starts with `+` is shown only with `-o wide`.
fn cells(resource: Resource, object: &Value) -> Vec<(&'static str, String)> {
    let (spec, status) = (&object["spec"], &object["status"]);
    let text = |value: &Value| {
        value.as_str().map_or_else(
            || if value.is_null() { "<none>".to_owned() } else { value.to_string() },
            str::to_owned,
        )
    };
    let number = |value: &Value| value.as_u64().unwrap_or(0).to_string();
    // An empty cell would shift the later columns for scripts that split at spaces.
    let list = |of: &Value, each: &dyn Fn(&Value) -> String| {
        let cells: Vec<_> = items(of).map(each).collect();
        if cells.is_empty() { text(&Value::Null) } else { cells.join(",") }
    };
    let holds = |kind: &str| {
        items(&status["conditions"]).any(|it| it["type"] == kind && it["status"] == "True")
    };
    match resource {
        Resource::Pod => {
            let (all, first) = (&status["containerStatuses"], &status["containerStatuses"][0]);
            let reason_of =
                |it: &Value| entries(&it["state"]).find_map(|it| it.1.get("reason")).map(text);
            let mut init = items(&status["initContainerStatuses"]).filter_map(reason_of);
            let failed = init
                .find(|it| ["Error", "CrashLoopBackOff"].contains(&it.as_str()))
                .filter(|_| !holds("Initialized"));
            let reason = failed
                .map(|it| format!("Init:{it}"))
                .or_else(|| reason_of(first))
                .unwrap_or_else(|| text(&status["phase"]));
            let ready = format!(
                "{}/{}",
                items(all).filter(|it| it["ready"] == true).count(),
                items(all).count()
            );
            vec![
                ("Ready", ready),
                ("Status", reason),
                ("Restarts", number(&first["restartCount"])),
                ("+IP", text(&status["podIP"])),
                ("+Node", text(&spec["nodeName"])),
            ]
        }
        Resource::Deployment => {
            let ready =
                format!("{}/{}", number(&status["readyReplicas"]), number(&spec["replicas"]));
            vec![
                ("Ready", ready),
                ("Up-to-date", number(&status["updatedReplicas"])),
                ("Available", number(&status["availableReplicas"])),
            ]
        }
        Resource::DaemonSet => [
            ("Desired", "desiredNumberScheduled"),
            ("Current", "currentNumberScheduled"),
            ("Ready", "numberReady"),
        ]
        .map(|(name, it)| (name, number(&status[it])))
        .into(),
        Resource::Job => {
            let state =
                ["Complete", "Failed"].into_iter().find(|it| holds(it)).unwrap_or("Running");
            vec![
                ("Status", state.to_owned()),
                (
                    "Completions",
                    format!(
                        "{}/{}",
                        number(&status["succeeded"]),
                        spec["completions"].as_u64().unwrap_or(1)
                    ),
                ),
            ]
        }
        Resource::CronJob => vec![
            ("Schedule", text(&spec["schedule"])),
            ("Suspend", text(&spec["suspend"])),
            ("Last Schedule", text(&status["lastScheduleTime"])),
        ],
        Resource::Service => {
            let port = |it: &Value| {
                format!(
                    "{}{}/{}",
                    it["port"],
                    it.get("nodePort").map_or(String::new(), |it| format!(":{it}")),
                    text(&it["protocol"])
                )
            };
            vec![
                ("Type", text(&spec["type"])),
                ("Cluster-IP", text(&spec["clusterIP"])),
                ("External-IP", list(&status["loadBalancer"]["ingress"], &|it| text(&it["ip"]))),
                ("Port(s)", list(&spec["ports"], &port)),
            ]
        }
        Resource::Ingress => vec![(
            "Hosts",
            list(&spec["rules"], &|it| it["host"].as_str().unwrap_or("*").to_owned()),
        )],
        Resource::ConfigMap | Resource::Secret => vec![(
            "Data",
            entries(&object["data"]).chain(entries(&object["binaryData"])).count().to_string(),
        )],
        Resource::Claim | Resource::Namespace => vec![("Status", text(&status["phase"]))],
        Resource::Node => vec![
            ("Status", if holds("Ready") { "Ready" } else { "NotReady" }.to_owned()),
            ("Version", text(&status["nodeInfo"]["kubeletVersion"])),
        ],
        Resource::EndpointSlice => {
            vec![("Endpoints", list(&object["endpoints"], &|it| text(&it["addresses"][0])))]
        }
        Resource::NetworkPolicy | Resource::ReplicaSet | Resource::Event => Vec::new(),
    }
}

pub(super) fn of(resource: Resource, all: &[Value], version: &str, with_objects: bool) -> Value {
    let row = |object: &Value| {
        let created = meta(object, "creationTimestamp").parse::<jiff::Timestamp>().ok();
        let age = created.map_or("<unknown>".to_owned(), |it| {
            starling_api::times::show(
                u64::try_from(jiff::Timestamp::now().as_second() - it.as_second()).unwrap_or(0),
            )
        });
        [
            vec![("Name", meta(object, "name").to_owned())],
            cells(resource, object),
            vec![("Age", age)],
        ]
        .concat()
    };
    let column = |(name, _): (&str, String)| {
        json!({
            "name": name.trim_start_matches('+'),
            "type": "string",
            "format": if name == "Name" { "name" } else { "" },
            "description": "",
            "priority": u8::from(name.starts_with('+')),
        })
    };
    let rows = all.iter().map(|object| {
        let partial = json!({
            "apiVersion": "meta.k8s.io/v1",
            "kind": "PartialObjectMetadata",
            "metadata": object["metadata"],
        });
        json!({
            "cells": row(object).into_iter().map(|it| it.1).collect::<Vec<_>>(),
            "object": if with_objects { object } else { &partial },
        })
    });
    json!({
        "apiVersion": "meta.k8s.io/v1",
        "kind": "Table",
        "metadata": { "resourceVersion": version },
        "columnDefinitions": row(&Value::Null).into_iter().map(column).collect::<Vec<_>>(),
        "rows": rows.collect::<Vec<_>>(),
    })
}
