//! Creates, updates and renames containers.

pub(super) mod inherit;
pub(super) mod refusals;
pub(super) mod tools;

use axum::http::StatusCode;
use serde_json::{Value, json};
use starling_agent::containers::Container;
use starling_agent::host::clock::wall_now;
use starling_api::frameworks::docker::Record;
use starling_api::frameworks::docker::translate::is_unset;
use starling_api::query::Named;

use super::{Call, Refusal, Reply, created, entries, id_of, networks, no_content, ok, text};

pub(super) async fn create(call: &Call) -> Reply {
    let reply = create_container(call).await;
    if reply.is_err() && call.is_from("compose/") {
        call.engine.refusals.record().await;
    }
    reply
}

async fn create_container(call: &Call) -> Reply {
    let (mut config, id) = (call.json()?, id_of(&rand::random::<u128>().to_string()));
    let name = call.value("name").map_or_else(
        || format!("container-{}", &id[..8]),
        |it| it.trim_start_matches('/').to_owned(),
    );
    if !config["Image"].is_string()
        || ["HostConfig", "NetworkingConfig"]
            .iter()
            .any(|it| !config[it].is_object() && !config[it].is_null())
    {
        return Err(Refusal::bad(
            "the configuration needs an Image, and its HostConfig and NetworkingConfig must be \
             objects",
        ));
    }
    tools::check_builder(call, text(&config["Image"])).await?;
    // A caller that is limited to a namespace cannot look at images. Its start finds or pulls one.
    let (image_id, image_volumes) = match call
        .service
        .inspect_image(&call.principal, Named { name: text(&config["Image"]).to_owned() })
        .await
        .map_err(Refusal::from)
    {
        Ok(detail) => {
            let paths = entries(&detail.config["config"]["Volumes"]).map(|(path, _)| path.clone());
            (detail.image.id.to_string(), Some(paths.collect()))
        }
        Err(Refusal(StatusCode::FORBIDDEN, _)) => (String::new(), None),
        Err(Refusal(StatusCode::NOT_FOUND, _)) => {
            return Err(Refusal::missing("image", text(&config["Image"])));
        }
        Err(other) => return Err(other),
    };
    networks::use_names(call, &mut config).await?;
    use_current_fields(&mut config);
    let prefers_node = networks::has_subnet(call, &config).await?;
    let inherited = inherit::of(call, &mut config, &name).await?;
    if let Some(platform) = call.value("platform") {
        config["Platform"] = platform.into();
    }
    let mut record = Record {
        id: id.clone(),
        name,
        created: wall_now(),
        node: call.service.node().to_string(),
        image_id,
        image_volumes,
        config,
        inherited,
        baseline: None,
        is_adapted: false,
        restarts: None,
        is_admin_only: false,
        is_local: false,
        prefers_node,
        update: None,
    };
    tools::provide_socket(call, &mut record);
    super::volumes::inherit_options(call, &mut record).await?;
    call.service.place_container(&call.principal, &mut record).await?;
    let warnings = call.service.create_container(&call.principal, record).await?;
    created(json!({ "Id": id, "Warnings": warnings }))
}

/// Renames the fields that docker-py spells or places differently.
fn use_current_fields(config: &mut Value) {
    for (old, new) in [
        ("/Runtime", "Runtime"),
        ("/HostConfig/CPURealtimePeriod", "CpuRealtimePeriod"),
        ("/HostConfig/CPURealtimeRuntime", "CpuRealtimeRuntime"),
    ] {
        if let Some(value) = config.pointer_mut(old).map(Value::take).filter(|it| !is_unset(it)) {
            config["HostConfig"][new] = value;
        }
    }
}

/// Changes limits and the restart policy.
pub(super) async fn update(call: &Call, it: &Container) -> Reply {
    let it = &call.service.lock_container(&call.principal, it).await?;
    let mut record = it.record.as_deref().cloned().ok_or_else(|| {
        Refusal::unsupported("updating the task of a job", "use `starling update`")
    })?;
    let is_limit = |name: &str| {
        ["Blkio", "Cpu", "Kernel", "Memory", "NanoCpus", "PidsLimit", "RestartPolicy"]
            .iter()
            .any(|it| name.starts_with(it))
    };
    let is_given = |(name, value): &(&String, &Value)| {
        !is_unset(if *name == "RestartPolicy" { &value["Name"] } else { value })
    };
    for (name, value) in entries(&call.json()?).filter(is_given) {
        if !is_limit(name) {
            return Err(Refusal::bad(format!(
                "{name} cannot be updated; create the container again"
            )));
        }
        record.config["HostConfig"][name] = value.clone();
    }
    let warnings = call.service.reconfigure_container(&call.principal, it, record).await?;
    call.engine.events.container("update", it);
    ok(json!({ "Warnings": warnings }))
}

pub(super) async fn rename(call: &Call, mut it: Container) -> Reply {
    let name = call.value("name").unwrap_or_default().trim_start_matches('/');
    let locked = call.service.lock_container(&call.principal, &it).await?;
    let record = locked.record.as_deref().cloned().ok_or_else(|| {
        Refusal::unsupported("renaming the task of a job", "deploy the job under another name")
    })?;
    if name == record.name {
        return Err(Refusal::conflict(format!("the container is already named {name}")));
    }
    call.service
        .update_container(
            &call.principal,
            &locked,
            &Record { name: name.to_owned(), ..record },
            None,
        )
        .await?;
    name.clone_into(&mut it.name);
    call.engine.events.container("rename", &it);
    no_content()
}
