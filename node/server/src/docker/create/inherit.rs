//! What a new container takes from others: the variables of its links, and `--volumes-from`.
//!
//! Both are settled at creation, because a change of its variables would reset its writable layer.

use axum::http::StatusCode;
use gossip_core::container::MountSpec;
use serde_json::Value;
use starling_agent::containers::Container;
use starling_api::frameworks::docker::Inherited;
use starling_api::frameworks::docker::translate::{link, network_name};

use crate::docker::{Call, Refusal, entries, images, inspect, text, words};

pub(in crate::docker) async fn of(
    call: &Call,
    config: &mut Value,
    name: &str,
) -> Result<Inherited, Refusal> {
    let (mut inherited, mut links) = (Inherited::default(), Vec::new());
    for given in words(&config["HostConfig"]["Links"]) {
        let (target, alias) = link(&given);
        let other = call.container(target).await?;
        links.push(format!("{}:{alias}", other.name));
        // As under Docker, links on other networks give only the name.
        if network_name(text(&config["HostConfig"]["NetworkMode"])) == "bridge" {
            let mut settings = inspect::settings(&other);
            inspect::inherit(
                &mut settings,
                &image_settings(call, &other).await?.unwrap_or_default(),
            );
            inherited.env.extend(variables(name, alias, &settings));
        }
    }
    if !links.is_empty() {
        config["HostConfig"]["Links"] = links.into();
    }
    for given in words(&config["HostConfig"]["VolumesFrom"]) {
        inherited.mounts.extend(mounts(call, &given).await?);
    }
    Ok(inherited)
}

/// None for a caller that is limited to a namespace, and so cannot look at images.
async fn image_settings(call: &Call, it: &Container) -> Result<Option<Value>, Refusal> {
    match images::detail(call, &inspect::image_id(it)).await {
        Err(Refusal(StatusCode::FORBIDDEN, _)) => Ok(None),
        found => Ok(Some(found?.config["config"].take())),
    }
}

/// The linked container's variables and ports. Its alias stands for its address, which changes.
fn variables(name: &str, alias: &str, other: &Value) -> Vec<String> {
    let prefix = alias.to_uppercase().replace('-', "_");
    let mut all = vec![format!("{prefix}_NAME=/{name}/{alias}")];
    let mut ports: Vec<_> = entries(&other["ExposedPorts"])
        .filter_map(|it| it.0.split_once('/'))
        .filter_map(|(port, protocol)| Some((port.parse::<u16>().ok()?, protocol)))
        .collect();
    ports.sort_unstable();
    all.extend(
        ports.first().map(|(port, protocol)| format!("{prefix}_PORT={protocol}://{alias}:{port}")),
    );
    for (port, protocol) in ports {
        let start = format!("{prefix}_PORT_{port}_{}", protocol.to_uppercase());
        all.extend([
            format!("{start}={protocol}://{alias}:{port}"),
            format!("{start}_ADDR={alias}"),
            format!("{start}_PORT={port}"),
            format!("{start}_PROTO={protocol}"),
        ]);
    }
    let is_passed =
        |it: &String| it.split_once('=').is_some_and(|it| !["HOME", "PATH"].contains(&it.0));
    all.extend(
        words(&other["Env"]).into_iter().filter(is_passed).map(|it| format!("{prefix}_ENV_{it}")),
    );
    all
}

/// The mounts for `CONTAINER[:ro|rw]`.
async fn mounts(call: &Call, given: &str) -> Result<Vec<MountSpec>, Refusal> {
    let (name, is_read_only) = match given.split_once(':') {
        None => (given, false),
        Some((name, mode @ ("ro" | "rw"))) => (name, mode == "ro"),
        Some(_) => return Err(Refusal::bad(format!("invalid mode in {given}; use ro or rw"))),
    };
    let other = call.container(name).await?;
    let spec = inspect::spec(&other);
    let own = inspect::main_task(spec.as_ref()).and_then(|it| it.run.container());
    let own = own.ok_or_else(|| Refusal::bad(format!("{name} is not a container")))?;
    let is_declared = match (image_settings(call, &other).await?, &other.job) {
        (Some(image), _) => entries(&image["Volumes"]).any(|it| !own.has_mount_at(it.0)),
        (None, Some(job)) => job.spec.has_anonymous_volumes(),
        (None, None) => return Err(Refusal::conflict(format!("start {name} first"))),
    };
    if is_declared
        || own.mounts.iter().any(MountSpec::is_anonymous)
        || other.namespace != call.namespace()
    {
        return Err(Refusal::unsupported(
            format!("sharing the anonymous volumes of {name}, or volumes of another namespace"),
            "mount a named volume in both containers",
        ));
    }
    let node = other
        .record
        .as_ref()
        .map(|it| it.node.clone())
        .or_else(|| Some(other.task.as_ref()?.view.node?.to_string()));
    let mut all = own.mounts.clone();
    all.retain(|it| !matches!(it, MountSpec::Tmpfs { .. }));
    for mount in &mut all {
        if matches!(mount, MountSpec::Bind { .. }) && node != Some(call.service.node().to_string())
        {
            return Err(Refusal::conflict(format!(
                "{name} mounts paths of another node; create this container there"
            )));
        }
        if let MountSpec::Bind { read_only, .. } | MountSpec::Volume { read_only, .. } = mount {
            *read_only |= is_read_only;
        }
    }
    Ok(all)
}
