//! Describes containers, for `docker ps` and `docker inspect`.

use gossip_core::container::{ContainerSpec, MountSpec, NetworkSpec, PortSpec, normalize_path};
use gossip_core::spec::{JobKind, JobSpec, Program, Streams, TaskSpec};
use gossip_core::volume::mount_name;
use serde_json::{Map, Value, json};
use starling_agent::containers::Container;
use starling_agent::host::clock::wall_now;
use starling_agent::host::launch::request::check_flags;
use starling_agent::host::launch::storage::anonymous_volume;
use starling_api::frameworks::docker::job::translate;
use starling_api::frameworks::docker::translate::is_unset;
use starling_api::frameworks::inventory::EndCause;
use starling_api::query::Named;
use starling_api::times::{age, timestamp};

use super::{Call, Reply, entries, items, networks, ok, text, words};

const NEVER: &str = "0001-01-01T00:00:00Z";

/// The job that it runs as, or would.
pub(super) fn spec(it: &Container) -> Option<JobSpec> {
    let planned =
        it.record.as_ref().filter(|_| !it.is_active() || it.attachment.is_some()).and_then(
            |record| translate(record, &it.namespace, &Default::default(), check_flags).ok(),
        );
    planned.map(|it| it.0).or_else(|| it.spec().cloned())
}

pub(super) fn main_task(spec: Option<&JobSpec>) -> Option<&TaskSpec> {
    spec?.groups.first()?.tasks.first()
}

fn health(it: &Container) -> Option<&'static str> {
    Some(it.task.as_ref()?.view.health.as_ref()?.state.as_str())
}

pub(super) fn image_id(it: &Container) -> String {
    let pinned = || Some(format!("sha256:{}", it.main_task()?.run.image()?.id?));
    it.record
        .as_ref()
        .map(|it| it.image_id.clone())
        .filter(|it| !it.is_empty())
        .or_else(pinned)
        .unwrap_or_default()
}

/// Each with the container's port, its protocol, and the address and port that lead to it.
fn ports(it: &Container, own: Option<&ContainerSpec>) -> Vec<(u16, &'static str, String, u16)> {
    let protocol = |udp| if udp { "udp" } else { "tcp" };
    let running = it.task.iter().filter(|it| it.is_running());
    let published =
        running.clone().flat_map(|it| &it.view.ports).flat_map(PortSpec::singles).map(|it| {
            (
                it.container,
                protocol(it.udp),
                it.host_ip.map_or("0.0.0.0".to_owned(), |it| it.to_string()),
                it.host,
            )
        });
    let ingress = running
        .zip(own)
        .flat_map(|it| &it.1.networking.ingress)
        .flat_map(|range| PortSpec::from(range).singles())
        .map(|port| (port.container, protocol(port.udp), "0.0.0.0".to_owned(), port.host));
    published.chain(ingress).collect()
}

/// Its anonymous volumes under the names by which Compose passes them to the next container.
async fn anonymous_mounts(call: &Call, it: &Container) -> Option<Vec<MountSpec>> {
    let job = &it.last.as_ref()?.writer;
    let slot = it.task.as_ref().map(|task| task.view.slot.clone());
    let slot = slot.or_else(|| job.spec.slots(&job.view.id).next())?;
    let task = job.spec.group(&slot.group).filter(|_| !job.spec.global)?.tasks.first()?;
    let own = task.run.container()?;
    let declared = match it.record.as_ref().and_then(|record| record.image_volumes.clone()) {
        None if task.has_image_volumes => call.service.image_volumes(task).await,
        known => known,
    };
    let declared = declared.into_iter().flatten().map(|path| normalize_path(&path));
    let explicit = own.mounts.iter().filter(|mount| mount.is_anonymous());
    let targets = explicit
        .map(|mount| (mount.target().to_owned(), !mount.is_kept()))
        .chain(declared.filter(|path| !own.has_mount_at(path)).map(|path| (path, false)));
    let origin = job.spec.origin().unwrap_or(job.view.id);
    let mount = |(target, read_only): (String, bool)| {
        let name = mount_name(&anonymous_volume(origin, (&slot.group, slot.index), &target));
        MountSpec::Volume { name, target, read_only, options: Default::default() }
    };
    Some(targets.map(mount).collect())
}

async fn mounts(call: &Call, it: &Container, own: Option<&ContainerSpec>) -> Vec<Value> {
    let anonymous = anonymous_mounts(call, it).await.unwrap_or_default();
    let one = |mount: &MountSpec| match mount {
        MountSpec::Bind { source, target, read_only, .. } => Some(json!({
            "Type": "bind",
            "Source": source,
            "Destination": target,
            "RW": !read_only,
            "Mode": "",
            "Propagation": "rprivate",
        })),
        MountSpec::Volume { .. } if mount.is_anonymous() => None,
        MountSpec::Volume { name, target, read_only, .. } => Some(json!({
            "Type": "volume",
            "Name": name,
            "Source": "",
            "Destination": target,
            "Driver": "local",
            "RW": !read_only,
            "Mode": "",
        })),
        MountSpec::Share { share, target, read_only, .. } => Some(json!({
            "Type": "volume",
            "Name": "",
            "Source": share.device,
            "Destination": target,
            "Driver": "local",
            "RW": !read_only,
            "Mode": "",
        })),
        MountSpec::Tmpfs { .. } => None,
    };
    own.iter().flat_map(|it| &it.mounts).chain(&anonymous).filter_map(one).collect()
}

/// The name of its network mode, and its networks by name.
fn endpoints(
    call: &Call,
    it: &Container,
    own: Option<&ContainerSpec>,
) -> (String, Map<String, Value>) {
    let names = match own.map(|it| (&it.network, &it.networking)) {
        Some((NetworkSpec::Bridge, networking)) => networking
            .networks_in(&it.namespace)
            .iter()
            .map(|it| networks::shown(call, &it.namespace, &it.name))
            .collect(),
        Some((NetworkSpec::Job(owner), _)) => return (format!("container:{owner}"), Map::new()),
        Some((NetworkSpec::None, _)) => vec!["none".to_owned()],
        Some((NetworkSpec::Host, _)) | None => vec!["host".to_owned()],
    };
    let address =
        it.task.as_ref().and_then(|it| it.address).map_or(String::new(), |it| it.to_string());
    let is_here = it
        .task
        .as_ref()
        .is_some_and(|task| task.is_running() && task.view.node == Some(call.service.node()));
    let gateway = call
        .service
        .bridge_address()
        .filter(|_| is_here)
        .map_or(String::new(), |address| address.to_string());
    let endpoint = |name: &String| {
        let fixed =
            own.and_then(|own| own.networking.addresses.get(name)).filter(|_| !address.is_empty());
        let stored =
            it.last.as_ref().and_then(|last| last.writer.spec.groups.first()?.networking());
        let lan = stored.and_then(|own| own.lans.get(name)).filter(|_| !address.is_empty());
        let address =
            lan.map(|lan| &lan.address).or(fixed).map_or(address.clone(), ToString::to_string);
        let prefix = lan.map_or(32, |lan| lan.subnet.prefix_len());
        let dns_names = own.map(|it| &it.networking.aliases);
        let given = &it.config()["NetworkingConfig"]["EndpointsConfig"][name];
        let aliases = if it.record.is_some() { given["Aliases"].clone() } else { json!(dns_names) };
        (
            name.clone(),
            json!({
                "NetworkID": networks::id(call, name),
                "EndpointID": it.id,
                "Gateway": lan.map_or(gateway.clone(), |lan| lan.gateway.to_string()),
                "MacAddress": lan.map(|lan| lan.mac.to_string()).unwrap_or_default(),
                "IPAMConfig": given["IPAMConfig"],
                "IPAddress": address,
                "IPPrefixLen": if address.is_empty() { 0 } else { prefix },
                "Aliases": aliases,
                "DNSNames": dns_names,
                "DriverOpts": given["DriverOpts"],
                "Links": given["Links"],
            }),
        )
    };
    (names.first().cloned().unwrap_or_default(), names.iter().map(endpoint).collect())
}

fn argv(task: Option<&TaskSpec>) -> (Option<Vec<String>>, Vec<String>) {
    match task.map(|it| &it.run) {
        Some(Program::Container(it)) => (it.entrypoint.clone(), it.argv.clone()),
        Some(Program::Process { argv, .. }) => (None, argv.clone()),
        None => (None, Vec::new()),
    }
}

/// The networks that it is connected to, by name.
pub(super) fn connections(call: &Call, it: &Container) -> Map<String, Value> {
    endpoints(call, it, main_task(spec(it).as_ref()).and_then(|task| task.run.container())).1
}

pub(super) async fn summaries(call: &Call, all: &[Container]) -> Vec<Value> {
    futures::future::join_all(all.iter().map(|container| summary(call, container))).await
}

async fn summary(call: &Call, it: &Container) -> Value {
    let spec = spec(it);
    let (task, since) =
        (main_task(spec.as_ref()), it.task.as_ref().map_or(it.created(), |it| it.view.since));
    let (own, ago) = (task.and_then(|it| it.run.container()), age(wall_now(), since));
    let mounts = mounts(call, it, own).await;
    let status = match (it.state(), health(it)) {
        ("running", Some("starting")) => format!("Up {ago} (health: starting)"),
        ("running", Some(health)) => format!("Up {ago} ({health})"),
        ("running", None) => format!("Up {ago}"),
        ("paused", _) => format!("Up {ago} (Paused)"),
        ("exited", _) => format!("Exited ({}) {ago} ago", it.exit_code()),
        ("restarting", _) => format!("Restarting ({}) {ago} ago", it.exit_code()),
        ("dead", _) => "Dead (its node is unreachable)".to_owned(),
        _ => "Created".to_owned(),
    };
    let ((mode, networks), (entrypoint, arguments)) = (endpoints(call, it, own), argv(task));
    let ports = ports(it, own).into_iter().map(|(port, protocol, ip, public)| {
        json!({
            "PrivatePort": port,
            "Type": protocol,
            "IP": ip,
            "PublicPort": public,
        })
    });
    json!({
        "Id": it.id,
        "Names": [format!("/{}", it.name)],
        "Image": it.image(),
        "ImageID": image_id(it),
        "Command": ([entrypoint.unwrap_or_default(), arguments].concat().join(" ")),
        "Created": it.created().0 / 1000,
        "Ports": ports.collect::<Vec<_>>(),
        "Labels": it.labels(),
        "State": it.state(),
        "Status": status,
        "HostConfig": { "NetworkMode": mode },
        "NetworkSettings": { "Networks": networks },
        "Mounts": mounts,
    })
}

pub(super) async fn list(call: &Call) -> Reply {
    let filters = call.filters(&[
        "id", "name", "label", "status", "ancestor", "exited", "health", "network", "volume",
    ])?;
    let limit =
        call.number::<i64>("limit")?.and_then(|it| usize::try_from(it).ok()).filter(|it| *it > 0);
    let with_ended = call.flag("all")
        || limit.is_some()
        || !filters.values("status").is_empty()
        || !filters.values("exited").is_empty();
    // `docker compose kill` skips what is not listed, and a lost container may still run.
    let with_lost = call.is_from_compose();
    let is_wanted = |it: &Container| {
        (with_ended
            || ["running", "paused", "restarting"].contains(&it.state())
            || (with_lost && it.state() == "dead"))
            && filters.any("id", |id| it.id.starts_with(id))
            && filters.has_name(&it.name)
            && filters.has_labels(&it.labels())
            && filters.is("status", it.state())
            && filters.any("ancestor", |name| {
                it.image() == name
                    || it.image() == format!("{name}:latest")
                    || image_id(it).contains(name)
            })
            && filters
                .any("exited", |code| it.state() == "exited" && it.exit_code().to_string() == code)
            && filters.is("health", health(it).unwrap_or("none"))
    };
    let is_connected = |it: &Value| {
        filters.any("network", |wanted| {
            entries(&it["NetworkSettings"]["Networks"])
                .any(|(name, it)| name == wanted || text(&it["NetworkID"]).starts_with(wanted))
        }) && filters.any("volume", |wanted| {
            items(&it["Mounts"]).any(|it| it["Name"] == wanted || it["Destination"] == wanted)
        })
    };
    let mut all = call.service.list_containers(&call.principal, with_ended).await?;
    all.retain(is_wanted);
    ok(summaries(call, &all)
        .await
        .into_iter()
        .filter(is_connected)
        .take(limit.unwrap_or(usize::MAX))
        .collect())
}

/// The configuration of a task that was not created through this API.
fn derived(spec: &JobSpec, task: &TaskSpec) -> Value {
    let (own, (entrypoint, arguments)) = (task.run.container(), argv(Some(task)));
    let host = json!({
        "RestartPolicy": {
            "Name":
                if spec.kind == JobKind::Service { "always" } else if task.restart.is_some() { "on-failure" } else { "no" },
        },
        "Memory": task.limits.memory_bytes.unwrap_or(0),
        "NanoCpus": task.limits.cpu_milli.unwrap_or(0) * 1_000_000,
        "ReadonlyRootfs": own.is_some_and(|it| it.read_only),
    });
    json!({
        "Env": task.env.iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>(),
        "Cmd": arguments,
        "Entrypoint": entrypoint,
        "User": own.and_then(|it| it.user.as_ref()),
        "WorkingDir": own.and_then(|it| it.directory.as_ref()),
        "Tty": task.streams == Streams::Terminal,
        "OpenStdin": task.streams != Streams::Closed,
        "HostConfig": host,
    })
}

/// Its configuration, without what its image says.
pub(super) fn settings(it: &Container) -> Value {
    let of_job = || Some(derived(it.spec()?, it.main_task()?));
    it.record.as_ref().map(|it| it.config.clone()).or_else(of_job).unwrap_or(json!({}))
}

/// Fills in what the image says where the container says nothing.
pub(super) fn inherit(config: &mut Value, image: &Value) {
    let own = words(&config["Env"]);
    let is_replaced =
        |it: &String| own.iter().any(|own| own.split('=').next() == it.split('=').next());
    config["Env"] = own
        .iter()
        .cloned()
        .chain(words(&image["Env"]).into_iter().filter(|it| !is_replaced(it)))
        .collect();
    let has_entrypoint = !config["Entrypoint"].is_null();
    for field in ["Cmd", "Entrypoint", "User", "WorkingDir", "Healthcheck", "StopSignal"] {
        if is_unset(&config[field])
            && !(has_entrypoint && ["Cmd", "Entrypoint"].contains(&field))
            && !image[field].is_null()
        {
            config[field] = image[field].clone();
        }
    }
    for field in
        ["Labels", "ExposedPorts", "Volumes"].into_iter().filter(|it| !is_unset(&image[it]))
    {
        config[field] = entries(&image[field])
            .chain(entries(&config[field]))
            .map(|(key, it)| (key.clone(), it.clone()))
            .collect();
    }
}

pub(super) async fn inspect(call: &Call, it: &Container) -> Reply {
    let spec = spec(it);
    let (task, view) = (main_task(spec.as_ref()), it.task.as_ref().map(|it| &it.view));
    let own = task.and_then(|it| it.run.container());
    let mounts = mounts(call, it, own).await;
    let mut config = settings(it);
    let [_, host] = ["NetworkingConfig", "HostConfig"]
        .map(|field| config.as_object_mut().and_then(|it| it.remove(field)));
    let mut host = host.filter(Value::is_object).unwrap_or(json!({}));
    (config["Image"], config["Labels"], config["Tty"]) =
        (it.image().into(), it.labels(), it.has_terminal().into());
    config["Hostname"] =
        own.and_then(|it| it.hostname.clone()).unwrap_or_else(|| it.name.replace('.', "-")).into();
    if let Ok(image) =
        call.service.inspect_image(&call.principal, Named { name: image_id(it) }).await
    {
        inherit(&mut config, &image.config["config"]);
    }
    let (mode, networks) = endpoints(call, it, own);
    if is_unset(&host["NetworkMode"]) {
        host["NetworkMode"] = mode.into();
    }
    // Both names mean Starling's own log, and docker-py's `run` returns no output for `local`.
    if is_unset(&host["LogConfig"]["Type"]) {
        host["LogConfig"] = json!({ "Type": "json-file", "Config": host["LogConfig"]["Config"] });
    }
    if is_unset(&host["LogConfig"]["Config"]) {
        host["LogConfig"]["Config"] = json!({});
    }
    let mut bindings: Map<_, _> = entries(&config["ExposedPorts"])
        .filter(|_| it.is_active())
        .map(|it| (it.0.clone(), Value::Null))
        .collect();
    for (port, protocol, ip, public) in ports(it, own) {
        let all = bindings.entry(format!("{port}/{protocol}")).or_insert(Value::Null);
        *all = items(all)
            .cloned()
            .chain([json!({ "HostIp": ip, "HostPort": public.to_string() })])
            .collect();
    }
    let (state, command) =
        (it.state(), [words(&config["Entrypoint"]), words(&config["Cmd"])].concat());
    let started = view.filter(|_| state != "created").map(|view| {
        if view.ended {
            it.job.as_ref().map_or(view.since, |it| it.view.submitted)
        } else {
            view.since
        }
    });
    let evicted =
        view.filter(|task| matches!(task.cause, Some(EndCause::Signalled { evicted: true, .. })));
    let mut status = json!({
        "Status": state,
        "Running": (["running", "paused", "restarting"].contains(&state)),
        "Paused": state == "paused",
        "Restarting": state == "restarting",
        "Dead": state == "dead",
        "OOMKilled": view.is_some_and(|it| it.cause == Some(EndCause::OutOfMemory)),
        "ExitCode": it.exit_code(),
        "Error": evicted.map_or("", |task| &task.detail),
        "StartedAt": started.map_or(NEVER.to_owned(), timestamp),
        "FinishedAt": view.filter(|it| it.ended).map_or(NEVER.to_owned(), |it| timestamp(it.since)),
    });
    if let Some(health) = view.and_then(|it| it.health.as_ref()) {
        status["Health"] = json!({
            "Status": health.state.as_str(),
            "Log":
                Vec::from_iter((!health.output.is_empty()).then(|| json!({ "Output": health.output }))),
        });
    }
    let address =
        it.task.as_ref().and_then(|it| it.address).map_or(String::new(), |it| it.to_string());
    ok(json!({
        "Id": it.id,
        "Name": format!("/{}", it.name),
        "Created": timestamp(it.created()),
        "Path": command.first().map_or("", String::as_str),
        "Args": command.get(1..).unwrap_or_default(),
        "State": status,
        "Image": image_id(it),
        "RestartCount": view.map_or(0, |it| it.restarts),
        "Driver": "starling",
        "Platform": "linux",
        "Config": config,
        "HostConfig": host,
        "Mounts": mounts,
        "NetworkSettings": { "IPAddress": address, "Ports": bindings, "Networks": networks },
        "Starling": {
            "Job": it.job.as_ref().map(|it| it.spec.reference()),
            "Node": view.map(|it| &it.node_name),
        },
    }))
}
