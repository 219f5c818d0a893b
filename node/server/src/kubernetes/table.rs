//! The columns that `kubectl get` prints.

use serde_json::{Value, json};
use starling_api::frameworks::kubernetes::storage::DEFAULT_CLASS_ANNOTATION;
use starling_api::frameworks::kubernetes::{
    Resource, entries, is_terminating, items, meta, selector,
};

/// An empty cell would shift the later columns for scripts that split at spaces.
const NONE: &str = "<none>";

/// Column names with their values. A name that starts with `+` is shown only with `-o wide`.
type Cells = Vec<(&'static str, String)>;

pub(super) fn columns(resource: Option<Resource>) -> Value {
    let column = |(marked, _): (&str, String)| {
        let name = marked.trim_start_matches('+');
        json!({
            "name": name,
            "type": "string",
            "format": if name == "Name" { "name" } else { "" },
            "description": "",
            "priority": u8::from(marked.starts_with('+')),
        })
    };
    cells(resource, &Value::Null).into_iter().map(column).collect()
}

pub(super) fn row(resource: Option<Resource>, object: &Value) -> Vec<String> {
    let cells = cells(resource, object).into_iter();
    cells.map(|(_, value)| if value.is_empty() { NONE.to_owned() } else { value }).collect()
}

fn cells(resource: Option<Resource>, object: &Value) -> Cells {
    let own = resource.map(|resource| cells_of_kind(resource, object)).unwrap_or_default();
    let name = meta(object, "name").to_owned();
    if resource == Some(Resource::Event) {
        return [own, vec![("+Name", name)]].concat();
    }
    let created = &object["metadata"]["creationTimestamp"];
    [vec![("Name", name)], own, vec![("Age", age(created))]].concat()
}

fn cells_of_kind(resource: Resource, object: &Value) -> Cells {
    let (spec, status) = (&object["spec"], &object["status"]);
    let ready = || format!("{}/{}", number(&status["readyReplicas"]), number(&spec["replicas"]));
    match resource {
        Resource::Pod => pod_cells(object),
        Resource::Deployment => vec![
            ("Ready", ready()),
            ("Up-to-date", number(&status["updatedReplicas"])),
            ("Available", number(&status["availableReplicas"])),
        ],
        Resource::StatefulSet => vec![("Ready", ready())],
        Resource::ReplicaSet => vec![
            ("Desired", number(&spec["replicas"])),
            ("Current", number(&status["replicas"])),
            ("Ready", number(&status["readyReplicas"])),
        ],
        Resource::DaemonSet => vec![
            ("Desired", number(&status["desiredNumberScheduled"])),
            ("Current", number(&status["currentNumberScheduled"])),
            ("Ready", number(&status["numberReady"])),
        ],
        Resource::ControllerRevision => vec![
            ("Controller", list(&object["metadata"]["ownerReferences"], reference).to_lowercase()),
            ("Revision", number(&object["revision"])),
        ],
        Resource::Job => {
            let state =
                ["Complete", "Failed", "Suspended"].into_iter().find(|state| holds(object, state));
            let wanted = spec["completions"].as_u64().unwrap_or(1);
            vec![
                ("Status", state.unwrap_or("Running").to_owned()),
                ("Completions", format!("{}/{wanted}", number(&status["succeeded"]))),
            ]
        }
        Resource::CronJob => vec![
            ("Schedule", text(&spec["schedule"])),
            ("Suspend", text(&spec["suspend"])),
            ("Last Schedule", text(&status["lastScheduleTime"])),
        ],
        Resource::Service => vec![
            ("Type", text(&spec["type"])),
            ("Cluster-IP", text(&spec["clusterIP"])),
            (
                "External-IP",
                list(&status["loadBalancer"]["ingress"], |entry| text(&entry["ip"]))
                    + &text(&spec["externalName"]),
            ),
            ("Port(s)", list(&spec["ports"], service_port)),
        ],
        Resource::Endpoints => vec![("Endpoints", list(&object["subsets"], subset_addresses))],
        Resource::EndpointSlice => {
            vec![("Endpoints", list(&object["endpoints"], |entry| text(&entry["addresses"][0])))]
        }
        Resource::Ingress => {
            let host = |rule: &Value| rule["host"].as_str().unwrap_or("*").to_owned();
            vec![("Hosts", list(&spec["rules"], host)), ("+Class", text(&spec["ingressClassName"]))]
        }
        Resource::NetworkPolicy => vec![("+Pod-Selector", selector::to_text(&spec["podSelector"]))],
        Resource::ConfigMap | Resource::Secret => {
            let keys = entries(&object["data"]).chain(entries(&object["binaryData"]));
            vec![("Data", keys.count().to_string())]
        }
        Resource::Claim => vec![
            (
                "Status",
                if is_terminating(object) {
                    "Terminating".to_owned()
                } else {
                    text(&status["phase"])
                },
            ),
            ("+Volume", text(&spec["volumeName"])),
            ("+StorageClass", text(&spec["storageClassName"])),
        ],
        Resource::Namespace => vec![("Status", text(&status["phase"]))],
        Resource::IngressClass => vec![("Controller", text(&spec["controller"]))],
        Resource::PersistentVolume => {
            let claim = spec
                .get("claimRef")
                .map(|claim| format!("{}/{}", text(&claim["namespace"]), text(&claim["name"])));
            vec![
                ("Capacity", text(&spec["capacity"]["storage"])),
                ("Status", text(&status["phase"])),
                ("Claim", claim.unwrap_or_default()),
                ("StorageClass", text(&spec["storageClassName"])),
            ]
        }
        Resource::StorageClass => {
            let is_default = object["metadata"]["annotations"][DEFAULT_CLASS_ANNOTATION] == "true";
            vec![
                ("Provisioner", text(&object["provisioner"])),
                ("ReclaimPolicy", text(&object["reclaimPolicy"])),
                ("VolumeBindingMode", text(&object["volumeBindingMode"])),
                ("Default", is_default.to_string()),
            ]
        }
        Resource::Node => {
            let health = if holds(object, "Ready") { "Ready" } else { "NotReady" };
            let cordon = if spec["unschedulable"] == true { ",SchedulingDisabled" } else { "" };
            vec![
                ("Status", format!("{health}{cordon}")),
                ("Version", text(&status["nodeInfo"]["kubeletVersion"])),
            ]
        }
        Resource::DisruptionBudget => vec![
            ("Min Available", text(&spec["minAvailable"])),
            ("Max Unavailable", text(&spec["maxUnavailable"])),
            ("Allowed Disruptions", number(&status["disruptionsAllowed"])),
        ],
        Resource::ServiceAccount => {
            vec![("Secrets", items(&object["secrets"]).count().to_string())]
        }
        Resource::Role | Resource::ClusterRole => Vec::new(),
        Resource::RoleBinding | Resource::ClusterRoleBinding => vec![
            ("Role", reference(&object["roleRef"])),
            ("+Subjects", list(&object["subjects"], reference)),
        ],
        Resource::Event => vec![
            ("Last Seen", age(&object["lastTimestamp"])),
            ("Type", text(&object["type"])),
            ("Reason", text(&object["reason"])),
            ("Object", reference(&object["involvedObject"]).to_lowercase()),
            ("Message", text(&object["message"])),
            ("+Count", text(&object["count"])),
        ],
    }
}

fn pod_cells(pod: &Value) -> Cells {
    let (spec, status) = (&pod["spec"], &pod["status"]);
    let sidecars = items(&spec["initContainers"]).filter(|init| is_sidecar(pod, init));
    let total = items(&spec["containers"]).chain(sidecars).count();
    let inits = items(&status["initContainerStatuses"]);
    let lasting = inits
        .clone()
        .filter(|init| is_sidecar(pod, init))
        .chain(items(&status["containerStatuses"]));
    let ready = lasting.clone().filter(|container| container["ready"] == true).count();
    let restarts = |container: &Value| container["restartCount"].as_u64().unwrap_or(0);
    let (state, restarts) = match init_state(pod) {
        Some(state) => (format!("Init:{state}"), inits.map(restarts).sum::<u64>()),
        None => (pod_state(pod), lasting.map(restarts).sum::<u64>()),
    };
    vec![
        ("Ready", format!("{ready}/{total}")),
        ("Status", if is_terminating(pod) { "Terminating".to_owned() } else { state }),
        ("Restarts", restarts.to_string()),
        ("+IP", text(&status["podIP"])),
        ("+Node", text(&spec["nodeName"])),
    ]
}

/// `container` is the spec or the status of an init container.
fn is_sidecar(pod: &Value, container: &Value) -> bool {
    items(&pod["spec"]["initContainers"])
        .any(|init| init["name"] == container["name"] && init["restartPolicy"] == "Always")
}

/// The progress or the problem of a pod that is still initializing.
fn init_state(pod: &Value) -> Option<String> {
    if holds(pod, "Initialized") {
        return None;
    }
    let is_done = |init: &Value| {
        init["state"]["terminated"]["exitCode"] == 0
            || (is_sidecar(pod, init) && init["started"] == true)
    };
    let mut inits = items(&pod["status"]["initContainerStatuses"]).enumerate();
    let (done, current) = inits.find(|(_, init)| !is_done(init))?;
    Some(match stop_reason(current) {
        None | Some("PodInitializing") => {
            format!("{done}/{}", items(&pod["spec"]["initContainers"]).count())
        }
        Some(reason) => reason.to_owned(),
    })
}

fn pod_state(pod: &Value) -> String {
    let status = &pod["status"];
    let reasons = || items(&status["containerStatuses"]).filter_map(stop_reason);
    match reasons().find(|reason| *reason != "Completed") {
        Some(problem) => problem.to_owned(),
        None if status["reason"].is_string() => text(&status["reason"]),
        None if status["phase"] == "Succeeded" => "Completed".to_owned(),
        None if status["phase"] == "Running"
            && reasons().next().is_some()
            && !holds(pod, "Ready") =>
        {
            "NotReady".to_owned()
        }
        None => text(&status["phase"]),
    }
}

/// Why a container is waiting or has terminated.
fn stop_reason(container: &Value) -> Option<&str> {
    entries(&container["state"]).find_map(|(_, state)| state["reason"].as_str())
}

fn service_port(port: &Value) -> String {
    let node_port = port.get("nodePort").map(|number| format!(":{number}")).unwrap_or_default();
    format!("{}{node_port}/{}", port["port"], text(&port["protocol"]))
}

fn subset_addresses(subset: &Value) -> String {
    list(&subset["addresses"], |address| {
        let ip = text(&address["ip"]);
        let with_ports = list(&subset["ports"], |port| format!("{ip}:{}", port["port"]));
        if with_ports.is_empty() { ip } else { with_ports }
    })
}

fn holds(object: &Value, kind: &str) -> bool {
    items(&object["status"]["conditions"])
        .any(|condition| condition["type"] == kind && condition["status"] == "True")
}

fn reference(target: &Value) -> String {
    format!("{}/{}", text(&target["kind"]), text(&target["name"]))
}

fn text(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

fn number(value: &Value) -> String {
    value.as_u64().unwrap_or(0).to_string()
}

fn list(values: &Value, show: impl Fn(&Value) -> String) -> String {
    items(values).map(show).filter(|shown| !shown.is_empty()).collect::<Vec<_>>().join(",")
}

fn age(time: &Value) -> String {
    let Ok(time) = text(time).parse::<jiff::Timestamp>() else { return "<unknown>".to_owned() };
    let seconds = jiff::Timestamp::now().as_second() - time.as_second();
    starling_api::times::show(u64::try_from(seconds).unwrap_or(0))
}
