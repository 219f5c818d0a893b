//! The resource metrics of `kubectl top`. Usage is measured for each request and is not stored.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use serde_json::{Value, json};
use starling_api::frameworks::kubernetes::pod::task_of;
use starling_api::frameworks::kubernetes::{Resource, items, meta};
use tokio::time::{Instant, sleep, timeout_at};

use super::call::Call;
use super::route::Verb;
use super::status::{Reply, Status, ok};
use super::view;

/// The pause between the two samples that give a container's CPU usage.
const WINDOW: Duration = Duration::from_millis(500);
/// Containers that have not been sampled after this long are left out.
const SAMPLE_WITHIN: Duration = Duration::from_secs(3);
const CONCURRENT_SAMPLES_MAX: usize = 32;

struct Sample {
    at: Instant,
    cpu_ns: u64,
    working_set_bytes: u64,
}

pub(super) async fn nodes(call: &Call) -> Reply {
    let nodes = subjects(call, Resource::Node).await?;
    let hosts = call.service.host_usage(&call.principal).await?.items;
    let measured = nodes.iter().filter_map(|node| {
        let host = hosts.iter().find(|host| host.name == meta(node, "name"))?;
        let mut metrics = envelope(call, node);
        metrics["usage"] = usage(host.cpu_used_milli, host.memory_used_bytes);
        Some(metrics)
    });
    respond(call, measured.collect())
}

pub(super) async fn pods(call: &Call) -> Reply {
    let pods = subjects(call, Resource::Pod).await?;
    let tasks: Vec<_> = pods.iter().flat_map(running).map(|(_, task)| task).collect();
    let before = sample_all(call, tasks).await;
    if !before.is_empty() {
        sleep(WINDOW).await;
    }
    let tasks: Vec<_> = before.keys().cloned().collect();
    let after = sample_all(call, tasks).await;
    let container = |(name, task): (String, String)| {
        let (first, last) = (before.get(&task)?, after.get(&task)?);
        let micros = u64::try_from(last.at.duration_since(first.at).as_micros()).ok()?;
        let cpu_milli = last.cpu_ns.saturating_sub(first.cpu_ns).div_ceil(micros.max(1));
        Some(json!({ "name": name, "usage": usage(cpu_milli, last.working_set_bytes) }))
    };
    let mut measured = Vec::new();
    for pod in &pods {
        let containers: Vec<_> = running(pod).into_iter().filter_map(container).collect();
        if !containers.is_empty() {
            let mut metrics = envelope(call, pod);
            metrics["containers"] = containers.into();
            measured.push(metrics);
        }
    }
    respond(call, measured)
}

async fn subjects(call: &Call, resource: Resource) -> Result<Vec<Value>, Status> {
    if call.route.verb == Verb::List {
        return call.list(resource).await;
    }
    call.get(resource).await.map(|object| vec![object])
}

/// The name and the task of each running container.
fn running(pod: &Value) -> Vec<(String, String)> {
    items(&pod["status"]["containerStatuses"])
        .chain(items(&pod["status"]["initContainerStatuses"]))
        .filter(|container| container["state"]["running"].is_object())
        .filter_map(|container| {
            let name = container["name"].as_str()?;
            Some((name.to_owned(), task_of(pod, Some(name)).ok()?))
        })
        .collect()
}

async fn sample_all(call: &Call, mut tasks: Vec<String>) -> BTreeMap<String, Sample> {
    let deadline = Instant::now() + SAMPLE_WITHIN;
    let (mut pending, mut samples) = (FuturesUnordered::new(), BTreeMap::new());
    loop {
        while pending.len() < CONCURRENT_SAMPLES_MAX
            && let Some(task) = tasks.pop()
        {
            pending.push(sample(call, task));
        }
        let Ok(Some(taken)) = timeout_at(deadline, pending.next()).await else { return samples };
        samples.extend(taken);
    }
}

async fn sample(call: &Call, task: String) -> Option<(String, Sample)> {
    let target = (task.clone(), "stats".to_owned());
    let stats = call.service.inspect_task(&call.principal, target).await.ok()?;
    let [cpu_ns, memory, reclaimable] = ["cpu_ns", "memory_bytes", "inactive_file_bytes"]
        .map(|name| stats[name].as_u64().unwrap_or(0));
    let working_set_bytes = memory.saturating_sub(reclaimable);
    Some((task, Sample { at: Instant::now(), cpu_ns, working_set_bytes }))
}

fn usage(cpu_milli: u64, memory_bytes: u64) -> Value {
    json!({ "cpu": format!("{cpu_milli}m"), "memory": format!("{}Ki", memory_bytes >> 10) })
}

fn envelope(call: &Call, subject: &Value) -> Value {
    let now = format!("{:.0}", jiff::Timestamp::now());
    let mut metadata = json!({ "creationTimestamp": now });
    for field in ["name", "namespace", "labels"] {
        if let Some(value) = subject["metadata"].get(field) {
            metadata[field] = value.clone();
        }
    }
    json!({
        "apiVersion": call.route.kind.names.api_version,
        "kind": call.route.kind.names.kind,
        "metadata": metadata,
        "timestamp": now,
        "window": format!("{}ms", WINDOW.as_millis()),
    })
}

fn respond(call: &Call, mut measured: Vec<Value>) -> Reply {
    if call.route.verb == Verb::List {
        return ok(view::list(call, measured, ""));
    }
    let metrics =
        measured.pop().ok_or_else(|| Status::not_found(call.route.kind, &call.route.name))?;
    ok(view::object(call, metrics))
}
