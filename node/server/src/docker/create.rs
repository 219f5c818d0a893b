//! Creates and renames containers, and makes the job that a start submits.

pub(super) mod inherit;

use axum::http::StatusCode;
use gossip_core::container::{Pull, check_dns_name};
use gossip_core::object::Kind;
use gossip_core::spec::CONTAINER_LABEL;
use gossip_core::spec::JobSpec;
use serde_json::{Value, json};
use starling_agent::containers::Container;
use starling_agent::event_loop::handle::wall_now;
use starling_api::Ack;
use starling_api::frameworks::docker::Record;
use starling_api::query::Named;

use super::translate::{Translation, is_unset};
use super::{
    Call, Refusal, Reply, created, entries, id_of, lifecycle, networks, no_content, ok, text,
};

pub(super) async fn create(call: &Call) -> Reply {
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
    let inherited = inherit::of(call, &mut config, &name).await?;
    let _alone = call.engine.names.lock().await;
    let others = call.containers().await?;
    check_name(&name, &others)?;
    choose_ports(&mut config, &others);
    if let Some(platform) = call.value("platform") {
        config["Platform"] = platform.into();
    }
    let record = Record {
        id,
        name,
        created: wall_now(),
        node: call.service.node().to_string(),
        image_id,
        image_volumes,
        config,
        inherited,
        baseline: None,
    };
    let (mut spec, warnings) = job(&record, call.namespace(), &others)?;
    call.principal.admit(&mut spec)?;
    call.service
        .add_document(&call.principal, (Kind::Docker, call.namespace()), &json!(record), Ack::Local)
        .await?;
    let reply = json!({ "Id": record.id, "Warnings": warnings });
    lifecycle::sweep(call, others);
    created(reply)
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

fn check_name(name: &str, others: &[Container]) -> Result<(), Refusal> {
    let is_valid = (2..=200).contains(&name.len())
        && name.starts_with(|it: char| it.is_ascii_alphanumeric())
        && name.bytes().all(|it| it.is_ascii_alphanumeric() || b"_.-".contains(&it));
    if !is_valid {
        return Err(Refusal::bad(format!(
            "Invalid container name ({name}), only [a-zA-Z0-9][a-zA-Z0-9_.-] are allowed"
        )));
    }
    match others.iter().find(|it| it.name == name) {
        Some(other) => Err(Refusal::conflict(format!(
            "Conflict. The container name \"/{name}\" is already in use by container \"{}\".",
            other.id
        ))),
        None => Ok(()),
    }
}

/// Replaces a range of host ports for one port by one of them that no other container asks for.
fn choose_ports(config: &mut Value, others: &[Container]) {
    let bindings = others
        .iter()
        .flat_map(|it| entries(&it.config()["HostConfig"]["PortBindings"]))
        .flat_map(|it| super::items(it.1));
    let taken: Vec<u16> = bindings.filter_map(|it| text(&it["HostPort"]).parse().ok()).collect();
    let own = config
        .pointer_mut("/HostConfig/PortBindings")
        .and_then(Value::as_object_mut)
        .into_iter()
        .flat_map(|it| it.values_mut());
    for binding in own.filter_map(Value::as_array_mut).flatten() {
        let range = text(&binding["HostPort"])
            .split_once('-')
            .and_then(|(first, last)| Some(first.parse::<u16>().ok()?..=last.parse().ok()?));
        if let Some(port) =
            range.and_then(|it| it.clone().find(|it| !taken.contains(it)).or(it.min()))
        {
            binding["HostPort"] = port.to_string().into();
        }
    }
}

/// The job of a container, and the warnings about its configuration.
pub(super) fn job(
    record: &Record,
    namespace: &str,
    others: &[Container],
) -> Result<(JobSpec, Vec<String>), Refusal> {
    let mut config = record.config.clone();
    record.inherited.apply(&mut config);
    let platform = config.as_object_mut().and_then(|it| it.remove("Platform"));
    if let Some(owner) = text(&config["HostConfig"]["NetworkMode"]).strip_prefix("container:") {
        let found = others
            .iter()
            .find(|it| it.name == owner || it.id.starts_with(owner))
            .ok_or_else(|| Refusal::missing("container", owner))?;
        let name = found
            .job
            .as_ref()
            .map_or_else(|| found.name.replace('.', "-"), |it| it.spec.name.clone());
        config["HostConfig"]["NetworkMode"] = format!("container:{name}").into();
    }
    let own = others
        .iter()
        .find(|it| it.id == record.id)
        .and_then(|it| it.job.as_ref())
        .map(|it| it.spec.name.clone());
    let plain = record.name.replace('.', "-");
    let is_taken = others
        .iter()
        .filter(|it| it.id != record.id && it.namespace == namespace)
        .filter_map(|it| it.job.as_ref())
        .any(|it| it.spec.name == plain);
    let mut it = Translation::new(&config);
    it.inherited_mounts.clone_from(&record.inherited.mounts);
    it.set(
        "name",
        own.unwrap_or_else(|| {
            if is_taken || plain.len() > 63 {
                format!("{plain:.50}-{:.12}", record.id)
            } else {
                plain
            }
        })
        .into(),
    );
    it.set("namespace", namespace.into());
    it.set("platform", platform.unwrap_or_default());
    // Docker publishes a container whatever its health, and never runs it a second time elsewhere.
    it.set("publish_not_ready", true.into());
    [&record.name[..], &record.id[..12]]
        .into_iter()
        .filter(|it| check_dns_name(it).is_ok())
        .for_each(|name| it.push("network_alias", name.to_owned()));
    let mut spec = it.finish(Some(&record.node))?;
    spec.labels.insert(CONTAINER_LABEL.to_owned(), record.id.clone());
    if spec.kind == gossip_core::spec::JobKind::Batch {
        let has_policy = spec.tasks_mut().any(|it| it.restart.is_some());
        spec.on_loss = gossip_core::spec::OnLoss::Wait;
        spec.reruns = (!has_policy).then_some(0);
    }
    for task in spec.tasks_mut() {
        if let gossip_core::spec::Program::Container(it) = &mut task.run
            && it.network == gossip_core::container::NetworkSpec::Bridge
        {
            it.hostname.get_or_insert_with(|| record.id[..12].to_owned());
        }
        if let Some(image) = task.run.image_mut().filter(|_| !record.image_id.is_empty()) {
            image.pull = Pull::Never;
        }
    }
    Ok((spec, it.warnings))
}

/// Changes limits and the restart policy. They belong to the job, so they apply from the next start.
pub(super) async fn update(call: &Call, it: &Container) -> Reply {
    let _alone = call.engine.names.lock().await;
    let it = &call.container(&it.id).await?;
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
    let (mut spec, mut warnings) = job(&record, &it.namespace, &call.containers().await?)?;
    call.principal.admit(&mut spec)?;
    crate::docker::create::store(it, call, Some(&record)).await?;
    call.engine.events.container("update", it);
    warnings.extend(
        it.is_active()
            .then(|| format!("{0} keeps its old settings until `docker restart {0}`", it.name)),
    );
    ok(json!({ "Warnings": warnings }))
}

pub(super) async fn rename(call: &Call, mut it: Container) -> Reply {
    let name = call.value("name").unwrap_or_default().trim_start_matches('/');
    let record = it.record.as_deref().cloned().ok_or_else(|| {
        Refusal::unsupported("renaming the task of a job", "deploy the job under another name")
    })?;
    let _alone = call.engine.names.lock().await;
    check_name(name, &call.containers().await?)?;
    crate::docker::create::store(&it, call, Some(&Record { name: name.to_owned(), ..record }))
        .await?;
    name.clone_into(&mut it.name);
    call.engine.events.container("rename", &it);
    no_content()
}

pub(super) async fn store(
    it: &Container,
    call: &Call,
    record: Option<&Record>,
) -> Result<(), Refusal> {
    let Some(old) = &it.document else { return Ok(()) };
    Ok(call
        .service
        .put_document(
            &call.principal,
            (Kind::Docker, &it.namespace, &old.key),
            record.map(|it| json!(it)).as_ref(),
            Ack::Local,
        )
        .await?)
}
