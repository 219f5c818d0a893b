//! Shows a member as a Kubernetes Node.

use serde_json::{Value, json};
use starling_core::view::NodeView;

use super::{condition, uid_of};

pub(super) fn node(view: &NodeView) -> Value {
    let architecture = view
        .details
        .as_ref()
        .and_then(|it| gossip_core::container::architecture_of(it.platform.as_deref()?));
    let mut labels = json!(view.labels);
    json_patch::merge(
        &mut labels,
        &json!({
            "kubernetes.io/hostname": view.name,
            "kubernetes.io/os": "linux",
            "kubernetes.io/arch": architecture,
        }),
    );
    let capacity = json!({
        "cpu": format!("{}m", view.capacity.cpu_milli),
        "memory": view.capacity.memory_bytes.to_string(),
        "nvidia.com/gpu": view.capacity.gpus.to_string(),
    });
    json!({
        "apiVersion": "v1",
        "kind": "Node",
        "metadata": { "name": view.name, "uid": uid_of(&view.id.to_string()), "labels": labels },
        "spec": { "unschedulable": view.cordoned },
        "status": {
            "capacity": capacity,
            "allocatable": capacity,
            "conditions": [condition("Ready", view.is_reachable())],
            "nodeInfo": { "kubeletVersion": format!("starling-{}", view.version) },
        },
    })
}
