//! Changes the networks and the links of an existing container.

use axum::http::StatusCode;
use axum::response::IntoResponse as _;
use gossip_core::container::NetworkSpec;
use serde_json::{Map, Value, json};
use starling_agent::containers::{Container, Locked};
use starling_api::frameworks::docker::translate::{link, network_name};
use starling_api::frameworks::docker::{Attachment, Record};

use crate::docker::{Call, Refusal, Reply, networks, no_content, text, words};

fn record(it: &Container) -> Result<Record, Refusal> {
    it.record.as_deref().cloned().ok_or_else(|| {
        Refusal::unsupported("changing the networks of a job's task", "update its service")
    })
}

/// Its settings for each network that it is connected to.
fn endpoints(config: &Value) -> Map<String, Value> {
    let mode = network_name(text(&config["HostConfig"]["NetworkMode"]));
    let mut all =
        config["NetworkingConfig"]["EndpointsConfig"].as_object().cloned().unwrap_or_default();
    if mode != "bridge" || all.is_empty() {
        all.entry(mode).or_insert(json!({}));
    }
    all.remove("none");
    all
}

pub(in crate::docker) async fn connect(call: &Call, name: &str, joins: bool) -> Reply {
    let (body, name) = (call.json()?, networks::reference(call, name).await?);

    let it = call.container(text(&body["Container"])).await?;
    let it = call.service.lock_container(&call.principal, &it).await?;
    let mut record = record(&it)?;
    let mut all = endpoints(&record.config);
    let was_connected = match joins {
        true => all.insert(name.clone(), body["EndpointConfig"].clone()).is_some(),
        false => all.remove(&name).is_some(),
    };
    // Compose connects a container again to give it aliases, before it starts it.
    if was_connected == joins && (!joins || it.is_active()) {
        let state = if joins { "already" } else { "not" };
        let message = format!("container {} is {state} connected to network {name}", it.id);
        return Err(Refusal(StatusCode::FORBIDDEN, message));
    }
    if all.len() > 1
        && all
            .keys()
            .any(|it| ["host", "none"].contains(&it.as_str()) || it.starts_with("container:"))
    {
        return Err(Refusal::bad(
            "the network modes host, none and container exclude other networks",
        ));
    }
    record.config["HostConfig"]["NetworkMode"] =
        all.keys().next().map_or("none", String::as_str).into();
    record.config["NetworkingConfig"] = json!({ "EndpointsConfig": all });
    apply(call, &it, &record).await?;
    let action = if joins { "connect" } else { "disconnect" };
    call.engine.events.other("network", action, &networks::id(call, &name), &name);
    Ok(StatusCode::OK.into_response())
}

/// `docker rm --link NAME/ALIAS`.
pub(in crate::docker) async fn unlink(call: &Call, it: &Container, alias: &str) -> Reply {
    let it = &call.service.lock_container(&call.principal, it).await?;
    let mut record = record(it)?;
    let mut links = words(&record.config["HostConfig"]["Links"]);
    if links.extract_if(.., |it| link(it).1 == alias).count() == 0 {
        return Err(Refusal::missing("link", &format!("{}/{alias}", it.name)));
    }
    record.config["HostConfig"]["Links"] = links.into();
    apply(call, it, &record).await.and_then(|()| no_content())
}

/// Stores the configuration for the next start, and puts it into effect if the container runs.
async fn apply(call: &Call, it: &Locked, record: &Record) -> Result<(), Refusal> {
    let (spec, _) = call.service.plan_container(&call.principal, (record, &it.namespace)).await?;
    let mut attachment = None;
    if let Some(job) = it.job.as_ref().filter(|_| it.is_active()) {
        let wanted = spec.groups.first().and_then(|it| it.networking()).cloned();
        let own = job.container().filter(|it| it.network == NetworkSpec::Bridge);
        let networks = call.service.list_networks(&call.principal).await?.items;
        let is_internal = |networking: &gossip_core::container::Networking| {
            networking.networks_in(&it.namespace).iter().all(|name| {
                networks
                    .iter()
                    .any(|it| it.internal && it.namespace == name.namespace && it.name == name.name)
            })
        };
        let lans = |networking: &gossip_core::container::Networking| {
            let mut names = networking.networks_in(&it.namespace);
            names.retain(|name| {
                networks.iter().any(|own| {
                    own.lan.is_some()
                        && (&own.namespace, &own.name) == (&name.namespace, &name.name)
                })
            });
            names
        };
        // Interfaces are created only at a start.
        let lacks_interface = own.is_none_or(|own| {
            lans(&own.networking) != wanted.as_ref().map(lans).unwrap_or_default()
                || (is_internal(&own.networking)
                    && wanted.as_ref().is_some_and(|it| !is_internal(it)))
        });
        if lacks_interface || record.config["HostConfig"]["NetworkMode"] == "host" {
            return Err(Refusal::unsupported(
                "this change of a running container's networks",
                "stop it first",
            ));
        }
        attachment = Some(Attachment { job: job.view.id, networking: wanted });
    }
    Ok(call.service.update_container(&call.principal, it, record, attachment).await?)
}
