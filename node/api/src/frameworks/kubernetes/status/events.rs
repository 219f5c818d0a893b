//! Derives Events from the present status of an object. They have no history.

use serde_json::{Value, json};

use super::child;
use crate::frameworks::kubernetes::notes::Notes;
use crate::frameworks::kubernetes::{items, meta, storage, uid_of};

/// An object has one Event for each reason and container. Its name ends in a hash of those.
pub fn event(about: &Value, reason: &str, container: &Value, message: &str) -> Value {
    let uid = uid_of(&format!("{} {reason} {}", meta(about, "uid"), container["name"]));
    let times = [
        "/state/running/startedAt",
        "/state/terminated/finishedAt",
        "/lastState/terminated/finishedAt",
    ];
    let first = &about["metadata"]["creationTimestamp"];
    let is_normal = ["Scheduled", "Started", "Completed"].contains(&reason);
    json!({
        "apiVersion": "v1",
        "kind": "Event",
        "metadata": child(about, &format!("{}.{uid:.8}", meta(about, "name")), &uid, None),
        "involvedObject": {
            "apiVersion": about["apiVersion"],
            "kind": about["kind"],
            "namespace": meta(about, "namespace"),
            "name": meta(about, "name"),
            "uid": meta(about, "uid"),
        },
        "type": if is_normal { "Normal" } else { "Warning" },
        "reason": reason,
        "message": message,
        "source": { "component": "starling" },
        "count": container["restartCount"].as_u64().unwrap_or(0) + 1,
        "firstTimestamp": first,
        "lastTimestamp": times.iter().find_map(|path| container.pointer(path)).unwrap_or(first),
    })
}

/// `claim` is the stored form.
pub(super) fn of_claim(claim: &Value) -> Option<Value> {
    let failure =
        || event(claim, "ProvisioningFailed", &Value::Null, &storage::missing_class(claim));
    Notes::of(claim).awaits_class.then(failure)
}

pub(super) fn of(object: &Value) -> Vec<Value> {
    let (status, mut all) = (&object["status"], Vec::new());
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    for condition in items(&status["conditions"]) {
        let message = text(&condition["message"]);
        let (reason, message) =
            match (text(&condition["type"]).as_str(), condition["status"] == "True") {
                ("PodScheduled", true) => {
                    ("Scheduled", format!("Assigned to {}", text(&object["spec"]["nodeName"])))
                }
                ("Complete", true) => ("Completed", "Job completed".to_owned()),
                _ if message.is_empty() => continue,
                ("PodScheduled", false) => ("FailedScheduling", message),
                ("Ready", false) => ("Unhealthy", message),
                _ => (condition["reason"].as_str().unwrap_or("Failed"), message),
            };
        all.push(event(object, reason, &Value::Null, &message));
    }
    for container in
        items(&status["initContainerStatuses"]).chain(items(&status["containerStatuses"]))
    {
        let (name, waiting, last) = (
            text(&container["name"]),
            &container["state"]["waiting"],
            &container["lastState"]["terminated"],
        );
        let mut add = |reason, message: String| {
            all.push(event(object, reason, container, message.trim_end()))
        };
        match waiting["reason"].as_str() {
            None => add("Started", format!("Started container {name}")),
            Some("CreateContainerConfigError" | "NodeLost") => {
                add("Failed", text(&waiting["message"]))
            }
            Some(_) => {}
        }
        if last.is_object() {
            add(
                "BackOff",
                format!(
                    "Container {name} ended with code {}. {}",
                    last["exitCode"],
                    text(&last["message"])
                ),
            );
        }
    }
    all
}
