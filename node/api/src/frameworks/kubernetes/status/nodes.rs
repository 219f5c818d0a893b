//! Shows a member as a Kubernetes Node.

use gossip_core::condition::NodeCondition;
use gossip_core::description::Description;
use serde_json::{Value, json};
use starling_core::view::NodeView;

use super::{condition, uid_of};
use crate::frameworks::json::{Bad, Field};
use crate::frameworks::kubernetes::labels;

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
    let internal = address(view).map(|ip| json!({ "type": "InternalIP", "address": ip }));
    let addresses: Vec<_> =
        internal.into_iter().chain([json!({ "type": "Hostname", "address": view.name })]).collect();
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
            "conditions": conditions(view),
            "addresses": addresses,
            // Clients require all of these. Members do not share the empty ones.
            "nodeInfo": {
                "architecture": architecture.unwrap_or_default(),
                "bootID": "",
                "containerRuntimeVersion": format!("starling://{}", view.version),
                "kernelVersion": "",
                "kubeProxyVersion": "",
                "kubeletVersion": format!("starling-{}", view.version),
                "machineID": view.id.to_string(),
                "operatingSystem": "linux",
                "osImage": "",
                "systemUUID": "",
            },
        },
    })
}

/// `Ready` comes first. The others are listed while they hold.
fn conditions(view: &NodeView) -> Vec<Value> {
    let advertised = view.details.as_ref().and_then(|details| details.conditions.as_ref());
    let has = |wanted: NodeCondition| advertised.is_some_and(|all| all.contains(&wanted));
    let is_ready =
        view.is_reachable() && !has(NodeCondition::DiskHung) && !has(NodeCondition::DiskReadOnly);
    let others = [
        ("DiskPressure", NodeCondition::DiskFull),
        ("MemoryPressure", NodeCondition::MemoryPressure),
        ("PIDPressure", NodeCondition::PidPressure),
        ("NetworkUnavailable", NodeCondition::TunnelDown),
    ];
    let others = others.into_iter().filter(|(_, ours)| has(*ours));
    [condition("Ready", is_ready)]
        .into_iter()
        .chain(others.map(|(kind, _)| condition(kind, true)))
        .collect()
}

/// The best of a node's addresses for other hosts.
pub(super) fn address(view: &NodeView) -> Option<std::net::IpAddr> {
    let direct = view.addresses.iter().filter(|address| !address.contains("p2p-circuit"));
    direct
        .filter_map(|address| address.split('/').nth(2)?.parse::<std::net::IpAddr>().ok())
        .min_by_key(|ip| (ip.is_loopback(), ip.is_ipv6()))
}

/// What a client's change of a Node asks for.
pub fn node_change(old: &Value, new: &Value) -> Result<Description, Bad> {
    Field::root(new).get("spec")?.allow(&["unschedulable"])?;
    Field::root(new).get("metadata")?.refuse(&["annotations", "finalizers"])?;
    let ([before, after], [was, is]) =
        ([old, new].map(labels), [old, new].map(|node| node["spec"]["unschedulable"] == true));
    let changed =
        before.keys().chain(after.keys()).filter(|key| before.get(*key) != after.get(*key));
    Ok(Description {
        labels: changed.map(|key| (key.clone(), after.get(key).cloned())).collect(),
        cordoned: (was != is).then_some(is),
        ..Description::default()
    })
}
