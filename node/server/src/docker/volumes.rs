//! The volumes of the caller's namespace.

use axum::http::StatusCode;
use gossip_core::spec::PROJECT_LABEL;
use gossip_core::volume::mount_name;
use serde_json::{Value, json};
use starling_api::access::Role;
use starling_api::file::volume_options::{self, LABELS_KIND as OPTIONS};
use starling_api::frameworks::docker::translate::is_unset;
use starling_api::frameworks::docker::{Record, texts};
use starling_api::times::timestamp;
use starling_api::volumes::replication::ReplicationRequest;
use starling_api::volumes::{CreateVolume, PruneVolumesQuery, RemoveVolumeQuery, VolumesQuery};

use super::objects::Labels;
use super::{Call, Refusal, Reply, created, id_of, no_content, ok, text};

/// Docker's label for a volume that was created without a name.
const ANONYMOUS_LABEL: &str = "com.docker.volume.anonymous";

pub(super) async fn dispatch(call: &Call, method: &str, path: &[&str]) -> Option<Reply> {
    Some(match (method, path) {
        ("GET", []) => list(call).await,
        ("POST", ["create"]) => create(call).await,
        ("POST", ["prune"]) => prune(call).await,
        ("GET", [name]) => find(call, name).await.and_then(ok),
        ("DELETE", [name]) => match remove(call, name).await {
            Err(Refusal(StatusCode::NOT_FOUND, _)) if call.flag("force") => no_content(),
            removed => removed.and_then(|()| no_content()),
        },
        _ => return None,
    })
}

/// `UsageData.RefCount` counts the jobs and the containers that use each.
pub(super) async fn all(call: &Call, sizes: bool) -> Result<Vec<Value>, Refusal> {
    let labels = Labels::read(call).await?;
    let all = call.service.list_volumes(&call.principal, VolumesQuery { sizes }).await?.items;
    let described = all.iter().filter(|it| it.namespace == call.namespace()).map(|it| {
        let copy = it.copies.iter().find(|copy| copy.is_needed()).or(it.copies.first());
        let options = it.replication.as_ref().map(|replication| {
            let settings = replication.settings;
            json!({ "copies": settings.copies.to_string(), "size": settings.size.to_string() })
        });
        let labels = match it.anonymous {
            true => json!({ ANONYMOUS_LABEL: "" }),
            false => labels.of("volume", &it.name),
        };
        json!({
            "Name": mount_name(&it.name),
            "Driver": "local",
            "Scope": "local",
            "Options": options,
            "Labels": labels,
            "Mountpoint": copy.map_or("", |it| &it.directory),
            "CreatedAt": copy.map(|it| timestamp(it.created)),
            "Status": {
                "Node": copy.map(|it| &it.node),
                "State": copy.map(|it| it.state),
                "Volume": it.reference(),
            },
            "UsageData": {
                "Size": copy.and_then(|it| it.bytes).map_or(json!(-1), Value::from),
                "RefCount": it.used_by.len(),
            },
        })
    });
    let mut described: Vec<_> = described.collect();
    let names: Vec<_> = labels.names(OPTIONS).collect();
    let containers = if names.is_empty() { Vec::new() } else { call.containers().await? };
    for name in names {
        let records = containers.iter().filter_map(|container| container.record.as_ref());
        let users = records.filter(|record| record.inherited.volume_options.contains_key(name));
        described.push(json!({
            "Name": name,
            "Driver": "local",
            "Scope": "local",
            "Options": labels.of(OPTIONS, name),
            "Labels": labels.of("volume", name),
            "Mountpoint": "",
            "UsageData": { "Size": -1, "RefCount": users.count() },
        }));
    }
    Ok(described)
}

/// Copies the driver options of its volumes into a new container's record.
pub(super) async fn inherit_options(call: &Call, record: &mut Record) -> Result<(), Refusal> {
    if record.mount_sources().any(|source| !source.starts_with('/')) {
        let labels = Labels::read(call).await?;
        let used = labels
            .names(OPTIONS)
            .filter(|name| record.mount_sources().any(|source| source == *name));
        record.inherited.volume_options =
            used.map(|name| (name.to_owned(), texts(&labels.of(OPTIONS, name)))).collect();
        let all = call.service.list_volumes(&call.principal, VolumesQuery::default()).await?.items;
        record.inherited.is_replicated = all.iter().any(|volume| {
            volume.replication.is_some()
                && volume.namespace == call.namespace()
                && record.mount_sources().any(|source| source == volume.name)
        });
    }
    Ok(())
}

async fn provide(call: &Call, name: &str, body: &Value) -> Result<(), Refusal> {
    let replication = body["DriverOpts"]
        .get("copies")
        .or(body["DriverOpts"].get("size"))
        .map(|_| ReplicationRequest::from_table(&body["DriverOpts"]));
    let replication = replication.transpose().map_err(|bad| Refusal::bad(bad.why.join("; ")))?;
    if is_unset(&body["DriverOpts"]) || replication.is_some() {
        let home = call
            .service
            .project_home(&call.principal, text(&body["Labels"][PROJECT_LABEL]))
            .await?;
        let request = CreateVolume {
            name: format!("{}/{name}", call.namespace()),
            node: Some(home.to_string()),
            cache: false,
            replication,
        };
        return Ok(call.service.create_volume(&call.principal, request).await.map(drop)?);
    }
    call.principal.authorize(Role::Admin, "create_volume_with_options")?;
    gossip_core::object_ref::check_object_name(name).map_err(Refusal::bad)?;
    volume_options::mount(&texts(&body["DriverOpts"]), "/data", false).map_err(Refusal::bad)?;
    Labels::write(call, OPTIONS, name, &body["DriverOpts"]).await
}

async fn find(call: &Call, name: &str) -> Result<Value, Refusal> {
    all(call, false)
        .await?
        .into_iter()
        .find(|it| it["Name"] == name)
        .ok_or_else(|| Refusal(StatusCode::NOT_FOUND, format!("get {name}: no such volume")))
}

async fn list(call: &Call) -> Reply {
    let filters = call.filters(&["name", "label", "driver", "dangling"])?;
    let is_wanted = |it: &Value| {
        filters.has_name(text(&it["Name"]))
            && filters.has_labels(&it["Labels"])
            && filters.is("driver", "local")
            && filters.is_true("dangling", it["UsageData"]["RefCount"] == 0)
    };
    ok(json!({
        "Volumes": all(call, false).await?.into_iter().filter(is_wanted).collect::<Vec<_>>(),
        "Warnings": null,
    }))
}

/// It is on its project's home or the host that gets the request, and creating it again changes nothing.
async fn create(call: &Call) -> Reply {
    let body = call.json()?;
    if !["", "local"].contains(&text(&body["Driver"])) {
        return Err(Refusal::missing("volume driver", text(&body["Driver"])));
    }
    let name = Some(text(&body["Name"]).to_owned())
        .filter(|it| !it.is_empty())
        .unwrap_or_else(|| id_of(&rand::random::<u128>().to_string()));
    let existing = find(call, &name).await;
    if body["DriverOpts"].get("copies").is_some()
        && existing.as_ref().is_ok_and(|volume| volume["Options"].get("copies").is_none())
    {
        return Err(Refusal::conflict(format!(
            "volume {name} exists and is not replicated; convert it with `starling volume update`"
        )));
    }
    if existing.is_err() {
        provide(call, &name, &body).await?;
        let mut labels = body["Labels"].as_object().cloned().unwrap_or_default();
        if is_unset(&body["Name"]) {
            labels.insert(ANONYMOUS_LABEL.to_owned(), "".into());
        }
        Labels::write(call, "volume", &name, &Value::Object(labels)).await?;
        call.engine.events.other("volume", "create", &name, &name);
    }
    created(find(call, &name).await?)
}

async fn remove(call: &Call, name: &str) -> Result<(), Refusal> {
    let volume = find(call, name).await?;
    // A restored volume has no labels, and Docker Compose finds it as PROJECT_NAME.
    let projects = match volume["Labels"][PROJECT_LABEL].as_str() {
        Some(project) => vec![project],
        None => name.match_indices('_').map(|(end, _)| &name[..end]).collect(),
    };
    for project in projects {
        call.check_deletion(project).await?;
    }
    if volume["UsageData"]["RefCount"] != 0 {
        return Err(Refusal::conflict(format!("remove {name}: volume is in use")));
    }
    match volume["Status"]["Volume"].as_str() {
        Some(stored) => {
            // `docker compose down -v` means all data of its project.
            let all_nodes = volume["Labels"][PROJECT_LABEL].is_string();
            let query = RemoveVolumeQuery { all_nodes, ..RemoveVolumeQuery::default() };
            call.service.remove_volume(&call.principal, stored, query).await?;
        }
        None => {
            call.principal.authorize(Role::Admin, "remove_volume_with_options")?;
            Labels::write(call, OPTIONS, name, &Value::Null).await?;
        }
    }
    call.engine.events.other("volume", "destroy", name, name);
    Labels::write(call, "volume", name, &Value::Null).await
}

/// As under Docker, only this node's volumes go, and named ones only with `all`.
async fn prune(call: &Call) -> Reply {
    let (filters, mut removed, mut bytes) =
        (call.filters(&["all", "label", "label!"])?, Vec::new(), 0);
    // A volume that was created without a name is anonymous only by its label.
    let listing = PruneVolumesQuery { force: false, all: true, all_nodes: false };
    let prunable = call.service.prune_volumes(&call.principal, listing).await?.volumes;
    let is_unused = |it: &&Value| {
        (it["Labels"].get(ANONYMOUS_LABEL).is_some()
            || (!filters.values("all").is_empty() && filters.is_true("all", true)))
            && prunable.iter().any(|name| it["Status"]["Volume"] == *name)
            && filters.has_labels(&it["Labels"])
    };
    for volume in all(call, true).await?.iter().filter(is_unused) {
        match remove(call, text(&volume["Name"])).await {
            // It has got a user meanwhile, or its node is unreachable.
            Err(Refusal(
                StatusCode::NOT_FOUND | StatusCode::CONFLICT | StatusCode::BAD_GATEWAY,
                _,
            )) => continue,
            done => done?,
        }
        removed.push(volume["Name"].clone());
        bytes += volume["UsageData"]["Size"].as_u64().unwrap_or(0);
    }
    ok(json!({ "VolumesDeleted": removed, "SpaceReclaimed": bytes }))
}
