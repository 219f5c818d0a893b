//! Networks. All of them span the cluster, and `bridge` is the caller's default network.

pub(super) mod attachments;

use std::collections::BTreeMap;

use axum::http::StatusCode;

use gossip_core::container::DEFAULT_NETWORK;
use gossip_core::spec::PROJECT_LABEL;
use serde_json::{Value, json};
use starling_api::Ack;
use starling_api::file::project::NETWORK_LABEL;
use starling_api::frameworks::docker::translate::{is_unset, network_name, set_fields};
use starling_api::frameworks::docker::user_labels;
use starling_api::network::{CreateNetwork, MacvlanOptions, OTHER_DRIVER};

use super::{Call, Refusal, Reply, created, entries, id_of, inspect, items, no_content, ok, text};

const BUILT_IN: [&str; 3] = ["bridge", "host", "none"];
/// Marks a network that was created with the driver `bridge`, which clients expect to see again.
const BRIDGE_LABEL: &str = "starling.docker.bridge";

pub(super) async fn dispatch(call: &Call, method: &str, path: &[&str]) -> Option<Reply> {
    Some(match (method, path) {
        ("GET", []) => list(call).await,
        ("POST", ["create"]) => create(call).await,
        ("POST", ["prune"]) => prune(call).await,
        ("GET", [name]) => inspect(call, name).await,
        ("DELETE", [name]) => {
            async { remove(call, &find(call, name).await?).await }.await.and_then(|()| no_content())
        }
        ("POST", [name, verb @ ("connect" | "disconnect")]) => {
            attachments::connect(call, name, *verb == "connect").await
        }
        _ => return None,
    })
}

pub(super) fn shown(call: &Call, namespace: &str, name: &str) -> String {
    call.shown(namespace, if name == DEFAULT_NETWORK { "bridge" } else { name })
}

pub(super) fn id(call: &Call, shown: &str) -> String {
    id_of(&format!("network {} {shown}", call.namespace()))
}

/// Each has its name in the cluster under `Options`.
async fn all(call: &Call) -> Result<Vec<Value>, Refusal> {
    let one = |name: &str,
               driver: &str,
               reference: String,
               internal: bool,
               labels: &BTreeMap<String, String>| {
        json!({
            "Name": name,
            "Id": id(call, name),
            "Created": "0001-01-01T00:00:00Z",
            "Scope": if driver == "overlay" { "swarm" } else { "local" },
            "Driver": driver,
            "EnableIPv4": true,
            "EnableIPv6": false,
            "IPAM": { "Driver": "default", "Config": [] },
            "Internal": internal,
            "Attachable": true,
            "Ingress": false,
            "Containers": {},
            "Options": { "starling.network": reference },
            "Labels": user_labels(labels),
        })
    };
    let own = call.service.list_networks(&call.principal).await?.items;
    let own = own.iter().map(|it| {
        let mut network = one(
            &shown(call, &it.namespace, &it.name),
            match it.lan {
                Some(_) => "macvlan",
                None if it.labels.contains_key(BRIDGE_LABEL) => "bridge",
                None => "overlay",
            },
            format!("{}/{}", it.namespace, it.name),
            it.internal,
            &it.labels,
        );
        network["IPAM"]["Config"] =
            it.subnets.iter().map(|subnet| json!({ "Subnet": subnet })).collect();
        if let Some(lan) = &it.lan {
            let config =
                json!({ "Subnet": lan.subnet, "Gateway": lan.gateway, "IPRange": lan.range });
            network["IPAM"]["Config"] = json!([config]);
            lan.parent.iter().for_each(|name| network["Options"]["parent"] = json!(name));
        }
        // Docker Compose refuses a network without this label, which released agents did not set.
        if let Some(project) =
            it.labels.get(PROJECT_LABEL).filter(|_| !it.labels.contains_key(NETWORK_LABEL))
        {
            network["Labels"][NETWORK_LABEL] =
                it.name.strip_prefix(&format!("{project}_")).unwrap_or(&it.name).into();
        }
        network
    });
    Ok(own
        .chain(
            [("host", "host"), ("none", "null")]
                .map(|(name, driver)| one(name, driver, name.to_owned(), false, &BTreeMap::new())),
        )
        .collect())
}

pub(super) async fn find(call: &Call, name: &str) -> Result<Value, Refusal> {
    let (all, name) = (all(call).await?, network_name(name));
    let found = all
        .iter()
        .find(|it| it["Name"] == name)
        .or_else(|| all.iter().find(|it| text(&it["Id"]).starts_with(name)));
    found
        .cloned()
        .ok_or_else(|| Refusal(StatusCode::NOT_FOUND, format!("network {name} not found")))
}

/// The name by which a job of the caller's namespace refers to a network.
pub(super) async fn reference(call: &Call, name: &str) -> Result<String, Refusal> {
    let network = find(call, name).await?;
    let full = text(&network["Options"]["starling.network"]);
    Ok(if full.starts_with(&format!("{}/", call.namespace())) {
        text(&network["Name"])
    } else {
        full
    }
    .to_owned())
}

/// Replaces the ids of networks in a container's configuration by their names.
pub(super) async fn use_names(call: &Call, config: &mut Value) -> Result<(), Refusal> {
    let mode = text(&config["HostConfig"]["NetworkMode"]).to_owned();
    if !BUILT_IN.contains(&network_name(&mode)) && !mode.starts_with("container:") {
        config["HostConfig"]["NetworkMode"] = reference(call, &mode).await?.into();
    }
    if let Some(endpoints) =
        config.pointer_mut("/NetworkingConfig/EndpointsConfig").and_then(Value::as_object_mut)
    {
        for (name, settings) in
            std::mem::take(endpoints).into_iter().filter(|it| !it.0.starts_with("container:"))
        {
            endpoints.insert(
                if BUILT_IN.contains(&network_name(&name)) {
                    network_name(&name).to_owned()
                } else {
                    reference(call, &name).await?
                },
                settings,
            );
        }
    }
    Ok(())
}

/// Whether one of a container's networks has a subnet, whose addresses hold on one node.
pub(super) async fn has_subnet(call: &Call, config: &Value) -> Result<bool, Refusal> {
    let endpoints =
        entries(&config["NetworkingConfig"]["EndpointsConfig"]).map(|(name, _)| name.as_str());
    let names: Vec<_> = endpoints
        .chain([text(&config["HostConfig"]["NetworkMode"])])
        .filter(|name| !BUILT_IN.contains(&network_name(name)))
        .collect();
    Ok(!names.is_empty()
        && all(call).await?.iter().any(|network| {
            names.contains(&text(&network["Name"])) && network["IPAM"]["Config"][0].is_object()
        }))
}

async fn list(call: &Call) -> Reply {
    let filters = call.filters(&["name", "id", "label", "driver", "scope", "type"])?;
    let is_wanted = |it: &Value| {
        filters.has_name(text(&it["Name"]))
            && filters.has_labels(&it["Labels"])
            && filters.any("id", |id| text(&it["Id"]).starts_with(id))
            && filters.is("driver", text(&it["Driver"]))
            && filters.is("scope", text(&it["Scope"]))
            && filters.is(
                "type",
                if BUILT_IN.contains(&text(&it["Name"])) { "builtin" } else { "custom" },
            )
    };
    ok(all(call).await?.into_iter().filter(is_wanted).collect())
}

async fn inspect(call: &Call, name: &str) -> Reply {
    let mut network = find(call, name).await?;
    if call.value("scope").is_some_and(|it| network["Scope"] != it) {
        return Err(Refusal(StatusCode::NOT_FOUND, format!("network {name} not found")));
    }
    for it in call.containers().await?.iter().filter(|it| it.is_active()) {
        if let Some(endpoint) = inspect::connections(call, it).get(text(&network["Name"])) {
            let address = Some(text(&endpoint["IPAddress"]))
                .filter(|it| !it.is_empty())
                .map_or(String::new(), |it| format!("{it}/32"));
            network["Containers"][&it.id] =
                json!({ "Name": it.name, "EndpointID": it.id, "IPv4Address": address });
        }
    }
    ok(network)
}

async fn create(call: &Call) -> Reply {
    let body = call.json()?;
    let name = text(&body["Name"]);
    if !["", "bridge", "overlay", "macvlan"].contains(&text(&body["Driver"])) {
        return Err(Refusal::unsupported("this network driver", OTHER_DRIVER));
    }
    if body["Ingress"] == true
        || body["EnableIPv4"] == false
        || body["ConfigOnly"] == true
        || !is_unset(&body["ConfigFrom"])
        || !["", "default"].contains(&text(&body["IPAM"]["Driver"]))
    {
        return Err(Refusal::unsupported(
            "IPAM drivers, or ingress, IPv6-only or configuration networks",
            "create one IPv4 network with its subnet; it is valid on all nodes",
        ));
    }
    if BUILT_IN.contains(&network_name(name)) || name.contains('/') {
        return Err(Refusal(
            StatusCode::FORBIDDEN,
            format!("{name} is a pre-defined network or no valid name"),
        ));
    }
    for (option, value) in entries(&body["Options"]) {
        if let Some(next) =
            starling_api::network::restricting_option(option, text(value), body["Internal"] == true)
        {
            return Err(Refusal::unsupported(option, next));
        }
    }
    let configs =
        || items(&body["IPAM"]["Config"]).filter(|own| !text(&own["Subnet"]).contains(':'));
    let given = |field: &'static str| {
        configs().map(move |own| text(&own[field]).to_owned()).filter(|value| !value.is_empty())
    };
    let options = MacvlanOptions {
        subnets: given("Subnet").collect(),
        gateway: given("Gateway").next(),
        range: given("IPRange").next(),
        reserved: (configs().flat_map(|own| entries(&own["AuxiliaryAddresses"])))
            .map(|(_, address)| text(address).to_owned())
            .collect(),
        options: entries(&body["Options"])
            .map(|(key, own)| (key.clone(), text(own).to_owned()))
            .collect(),
    };
    let lan =
        (body["Driver"] == "macvlan").then(|| options.lan()).transpose().map_err(Refusal::bad)?;
    let subnets = (given("Subnet").filter(|_| lan.is_none()))
        .map(|subnet| {
            subnet.parse().map_err(|_bad| Refusal::bad(format!("{subnet} is not an IPv4 subnet")))
        })
        .collect::<Result<_, _>>()?;
    let mut unused = set_fields(&body["Options"]);
    unused.extend(configs().flat_map(set_fields).filter(|field| field != "Subnet"));
    unused.retain(|_| lan.is_none());
    let has_ipv6 =
        body["EnableIPv6"] == true || configs().count() < items(&body["IPAM"]["Config"]).count();
    unused.extend(has_ipv6.then(|| "IPv6".to_owned()));
    let is_bridge = body["Driver"] != "overlay" && body["Scope"] != "swarm";
    let labels = entries(&body["Labels"]).map(|(key, it)| (key.clone(), text(it).to_owned()));
    let labels =
        labels.chain(is_bridge.then(|| (BRIDGE_LABEL.to_owned(), "true".to_owned()))).collect();
    call.service
        .create_network(
            &call.principal,
            Ack::Local,
            CreateNetwork {
                name: name.to_owned(),
                internal: body["Internal"] == true,
                labels,
                subnets,
                lan,
            },
        )
        .await?;
    call.engine.events.other("network", "create", &id(call, name), name);
    created(json!({
        "Id": id(call, name),
        "Warning":
            if unused.is_empty() { String::new() } else { format!("these options have no effect: {}", unused.join(", ")) },
    }))
}

async fn remove(call: &Call, network: &Value) -> Result<(), Refusal> {
    let name = text(&network["Name"]);
    if BUILT_IN.contains(&name) {
        return Err(Refusal(
            StatusCode::FORBIDDEN,
            format!("{name} is a pre-defined network and cannot be removed"),
        ));
    }
    call.service
        .remove_network(&call.principal, text(&network["Options"]["starling.network"]), Ack::Local)
        .await?;
    call.engine.events.other("network", "destroy", text(&network["Id"]), name);
    Ok(())
}

/// A stopped container keeps its networks, because it may be another node's.
async fn prune(call: &Call) -> Reply {
    let (filters, mut removed) = (call.filters(&["label", "label!", "until"])?, Vec::new());
    let is_own = |it: &&Value| {
        text(&it["Options"]["starling.network"]).starts_with(&format!("{}/", call.namespace()))
    };
    let containers = call.containers().await?;
    let connections = Vec::from_iter(containers.iter().map(|it| inspect::connections(call, it)));
    let is_wanted = |network: &&Value| {
        // A network has no creation time, so none is known to be old enough.
        filters.values("until").is_empty()
            && filters.has_labels(&network["Labels"])
            && connections.iter().all(|own| own.get(text(&network["Name"])).is_none())
    };
    for network in all(call).await?.iter().filter(is_own).filter(is_wanted) {
        match remove(call, network).await {
            Err(Refusal(StatusCode::CONFLICT | StatusCode::FORBIDDEN, _)) => {}
            done => removed.push(done.map(|()| network["Name"].clone())?),
        }
    }
    ok(json!({ "NetworksDeleted": removed }))
}
