//! The version, the cluster as a whole, and its nodes. Every node is a manager, and none leads.

use axum::http::StatusCode;
use gossip_core::description::Drain;
use serde_json::{Value, json};
use starling_api::Description;
use starling_api::frameworks::docker::translate::set_fields;
use starling_api::query::NodesQuery;

use super::{
    ACCEPTED, API_VERSION, Call, Refusal, Reply, entries, images, inspect, ok, text, volumes,
};

/// The release of Docker whose API this follows. Some clients compare it.
const VERSION: &str = "28.2.2";

pub(super) async fn dispatch(call: &Call, method: &str, path: &[&str]) -> Option<Reply> {
    Some(match (method, path) {
        ("GET", ["version"]) => ok(version()),
        ("GET", ["info"]) => info(call).await,
        ("GET", ["system", "df"]) => disk_usage(call).await,
        // `docker system prune` ends with this. A build's cache belongs to its builder.
        ("POST", ["build", "prune"]) => ok(json!({ "CachesDeleted": [], "SpaceReclaimed": 0 })),
        ("GET", ["swarm"]) => swarm(call).await,
        ("POST", ["swarm", "init"]) => initialize(call),
        // Clients expect this status from a node that cannot leave or join.
        ("POST", ["swarm", "leave" | "join"]) => Err(Refusal(
            StatusCode::SERVICE_UNAVAILABLE,
            "this node is part of a Starling cluster; use `starling leave` or `starling join`"
                .to_owned(),
        )),
        ("DELETE", ["nodes", name]) => node(call, name).await.and_then(|_| {
            Err(Refusal::unsupported("removing a node through this API", "use `starling node rm`"))
        }),
        ("GET", ["nodes"]) => list_nodes(call).await,
        ("GET", ["nodes", name]) => node(call, name).await.and_then(ok),
        ("POST", ["nodes", name, "update"]) => update_node(call, name).await,
        // `docker inspect` tries every kind of object in turn.
        ("GET", ["plugins", name @ .., "json"]) => Err(Refusal::missing("plugin", &name.join("/"))),
        _ => return None,
    })
}

fn kernel() -> String {
    rustix::system::uname().release().to_string_lossy().into_owned()
}

fn version() -> Value {
    let mut all = json!({
        "ApiVersion": API_VERSION,
        "MinAPIVersion": format!("1.{}", ACCEPTED.start()),
        "Os": "linux",
        "Arch": gossip_core::container::local_architecture(),
        "KernelVersion": kernel(),
        "GoVersion": "",
        "GitCommit": "",
    });
    all["Components"] = json!([{ "Name": "Engine", "Version": VERSION, "Details": all }]);
    (all["Version"], all["Platform"]) =
        (VERSION.into(), json!({ "Name": concat!("Starling ", env!("CARGO_PKG_VERSION")) }));
    all
}

async fn info(call: &Call) -> Reply {
    let (status, all) = (call.service.status(&call.principal).await?, call.containers().await?);
    let count = |states: &[&str]| all.iter().filter(|it| states.contains(&it.state())).count();
    let images = call.service.list_images(&call.principal).await.map_or(0, |it| it.items.len());
    let swarm = json!({
        "NodeID": status.node,
        "LocalNodeState": "active",
        "ControlAvailable": true,
        "Nodes": status.view.known,
        "Managers": status.view.known,
        "Cluster": { "ID": status.cluster },
    });
    ok(json!({
        "ID": status.node,
        "Name": status.name,
        "ServerVersion": VERSION,
        "OperatingSystem": concat!("Starling ", env!("CARGO_PKG_VERSION")),
        "OSType": "linux",
        "Architecture": std::env::consts::ARCH,
        "KernelVersion": kernel(),
        "NCPU": status.cluster_capacity.cpu_milli.div_ceil(1000),
        "MemTotal": status.cluster_capacity.memory_bytes,
        "Images": images,
        "Containers": all.len(),
        "ContainersRunning": count(&["running", "restarting"]),
        "ContainersPaused": count(&["paused"]),
        "ContainersStopped": count(&["created", "exited", "dead"]),
        "Driver": "starling",
        "LoggingDriver": "json-file",
        "Debug": false,
        "IndexServerAddress": "https://index.docker.io/v1/",
        "SystemTime": jiff::Timestamp::now().to_string(),
        "Plugins": {
            "Volume": ["local"],
            "Network": ["overlay", "host", "null"],
            "Log": ["local"],
        },
        "Swarm": swarm,
        "Warnings": status.warnings,
    }))
}

/// The cluster exists already, so scripts that begin with `docker swarm init` can go on.
fn initialize(call: &Call) -> Reply {
    let harmless = ["ListenAddr", "AdvertiseAddr", "SubnetSize"];
    match set_fields(&call.json()?).iter().find(|it| !harmless.contains(&it.as_str())) {
        Some(field) => {
            Err(Refusal::unsupported(field, "the cluster exists already, and has no such setting"))
        }
        None => ok(json!(call.service.node())),
    }
}

async fn swarm(call: &Call) -> Reply {
    ok(json!({
        "ID": call.service.status(&call.principal).await?.cluster,
        "Version": { "Index": 1 },
        "Spec": { "Name": "default", "Labels": {}, "TaskDefaults": {} },
    }))
}

async fn disk_usage(call: &Call) -> Reply {
    let (images, volumes) = (images::list(call).await?, volumes::all(call, true).await?);
    let containers: Vec<_> = inspect::summaries(call, &call.containers().await?).await;
    ok(json!({
        "LayersSize": images.iter().filter_map(|it| it["Size"].as_u64()).sum::<u64>(),
        "Images": images,
        "Containers": containers,
        "Volumes": volumes,
        "BuildCache": [],
    }))
}

async fn nodes(call: &Call) -> Result<Vec<Value>, Refusal> {
    let all = call.service.list_nodes(&call.principal, NodesQuery { all: false }).await?.items;
    let described = all.iter().map(|it| {
        let address = it
            .addresses
            .iter()
            .filter_map(|it| it.split('/').nth(2)?.parse::<std::net::IpAddr>().ok())
            .min_by_key(|it| (it.is_loopback(), it.is_ipv6()));
        let architecture = it
            .details
            .as_ref()
            .and_then(|it| gossip_core::container::architecture_of(it.platform.as_deref()?));
        let conditions = it.details.iter().flat_map(|details| &details.conditions).flatten();
        let message = Vec::from_iter(conditions.map(|condition| condition.as_str())).join(", ");
        let resources = json!({
            "NanoCPUs": it.capacity.cpu_milli * 1_000_000,
            "MemoryBytes": it.capacity.memory_bytes,
        });
        json!({
            "ID": it.id,
            "Version": { "Index": 1 },
            "Spec": {
                "Role": "manager",
                "Labels": it.labels,
                "Availability":
                    if it.has_drain { "drain" } else if it.cordoned { "pause" } else { "active" },
            },
            "Description": {
                "Hostname": it.name,
                "Platform": { "OS": "linux", "Architecture": architecture },
                "Resources": resources,
                "Engine": { "EngineVersion": it.version },
            },
            "Status": {
                "State": if it.is_reachable() { "ready" } else { "down" },
                "Message": message,
                "Addr": address,
            },
            "ManagerStatus": {
                "Leader": false,
                "Reachability": if it.is_reachable() { "reachable" } else { "unreachable" },
                "Addr": address,
            },
        })
    });
    Ok(described.collect())
}

async fn list_nodes(call: &Call) -> Reply {
    let filters = call.filters(&["id", "name", "role", "node.label"])?;
    let has_label = |it: &Value, wanted: &str| {
        entries(&it["Spec"]["Labels"])
            .any(|(key, value)| key == wanted || format!("{key}={}", text(value)) == wanted)
    };
    let is_wanted = |it: &Value| {
        filters.any("id", |id| text(&it["ID"]).starts_with(id))
            && filters.has_name(text(&it["Description"]["Hostname"]))
            && filters.is("role", "manager")
            && filters.values("node.label").iter().all(|wanted| has_label(it, wanted))
    };
    ok(nodes(call).await?.into_iter().filter(is_wanted).collect())
}

async fn node(call: &Call, name: &str) -> Result<Value, Refusal> {
    let all = nodes(call).await?;
    let found = all
        .iter()
        .find(|it| it["Description"]["Hostname"] == name)
        .or_else(|| all.iter().find(|it| text(&it["ID"]).starts_with(name)));
    found.cloned().ok_or_else(|| Refusal::missing("node", name))
}

async fn update_node(call: &Call, name: &str) -> Reply {
    let (new, old) = (call.json()?, node(call, name).await?);
    if new["Role"] == "worker" {
        return Err(Refusal::unsupported("roles of nodes", "all nodes are equal"));
    }
    let removed = entries(&old["Spec"]["Labels"]).map(|it| (it.0.clone(), None));
    let mut change = Description {
        labels: removed
            .chain(
                entries(&new["Labels"]).map(|(key, it)| (key.clone(), Some(text(it).to_owned()))),
            )
            .collect(),
        ..Description::default()
    };
    if new["Availability"] != old["Spec"]["Availability"] {
        change.cordoned = Some(new["Availability"] != "active");
        change.drain = (new["Availability"] == "drain").then_some(Drain {
            deadline_ms: 3_600_000,
            leaves_files: false,
            moves_volumes: false,
        });
    }
    call.service.update_node(&call.principal, text(&old["ID"]).to_owned(), change).await?;
    ok(json!({}))
}
