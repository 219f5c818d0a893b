//! Reads an app's container, network and ports, in the forms of Marathon 1.4 and 1.5.

use gossip_core::container::{NetworkSpec, PortSpec};
use gossip_core::spec::{AppPort, HostPort, MarathonTask};

use super::Warnings;
use super::task::secret_source;
use crate::frameworks::json::{Bad, Field};
use crate::frameworks::workload::{Container, Workload, protocols};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    Host,
    None,
    Bridge,
    /// Like the bridge, but a port is published only if it has a `hostPort`.
    Container,
}

pub(super) fn mode(app: &Field<'_>) -> Result<Mode, Bad> {
    let networks = app.list("networks")?;
    let modes: Vec<_> = networks
        .iter()
        .map(|network| Ok(network.text("mode")?.unwrap_or("container")))
        .collect::<Result<_, Bad>>()?;
    if modes.len() > 1 && modes.iter().any(|mode| *mode != "container") {
        return Err(app
            .get("networks")?
            .invalid("only networks of mode container can be combined"));
    }
    match modes.first().copied().or(app.get("container")?.get("docker")?.text("network")?) {
        None if !app.get("ipAddress")?.is_empty() => Ok(Mode::Container),
        None | Some("host" | "HOST") => Ok(Mode::Host),
        Some("container/bridge" | "BRIDGE") => Ok(Mode::Bridge),
        Some("container" | "USER") => Ok(Mode::Container),
        Some("NONE") => Ok(Mode::None),
        Some(other) => Err(app.get("networks")?.invalid(format!("mode {other} is not supported"))),
    }
}

/// Sets the container if there is an image, and returns the app's ports.
pub(super) fn read(
    app: &Field<'_>,
    workload: &mut Workload,
    warnings: &mut Warnings,
) -> Result<MarathonTask, Bad> {
    let (info, mode) = (app.get("container")?, mode(app)?);
    let docker = info.get("docker")?;
    info.allow(&["type", "docker", "volumes", "portMappings", "linuxInfo"])?;
    docker.allow(&[
        "image",
        "network",
        "portMappings",
        "privileged",
        "parameters",
        "forcePullImage",
        "credential",
        "pullConfig",
        "type",
    ])?;
    warnings.no_effect(&docker, &["type"], "it belongs in container")?;
    warnings.no_effect(
        &docker,
        &["credential", "pullConfig"],
        "an admin stores credentials with `starling registry login`",
    )?;
    let (names, mut layout): (Vec<_>, Vec<_>) = ports(app, mode, warnings)?.into_iter().unzip();
    let (secrets, volumes): (Vec<_>, Vec<_>) =
        info.list("volumes")?.into_iter().partition(|volume| !volume.value["secret"].is_null());
    for volume in secrets {
        workload
            .secret_file(secret_source(app, &volume)?, volume.require("containerPath")?.as_text()?);
    }
    mount_volumes(&volumes, workload, warnings)?;
    if let Some(image) = docker.text("image")? {
        let mut container = Container::new(image);
        container.starts_in_sandbox = info.text("type")? == Some("MESOS");
        parameters(&info, &mut container, warnings)?;
        network(app, mode, &mut container, warnings)?;
        if let Some(published) = layout.iter().map(as_published).collect() {
            (container.ports, layout) = (published, Vec::new());
        }
        workload.container = Some(container);
    } else {
        // Without a container, nothing would isolate the app.
        info.get("linuxInfo")?.get("seccomp")?.refuse(&["profileName"])?;
        warnings.no_effect(&info, &["linuxInfo"], "it needs an image")?;
        if mode != Mode::Host {
            return Err(info.invalid("this network needs an image"));
        }
    }
    if mode == Mode::Host && layout.iter().all(|port| port.host == HostPort::Chosen) {
        layout.clear();
    }
    Ok(MarathonTask { ports: names, layout, ..MarathonTask::default() })
}

/// The port as any container publishes it, if that can express it.
fn as_published(port: &AppPort) -> Option<PortSpec> {
    (port.container != 0 && port.tcp != port.udp && port.host != HostPort::Unpublished).then(|| {
        PortSpec {
            host_ip: None,
            host: port.on_host().unwrap_or(0),
            container: port.container,
            udp: port.udp,
            count: 1,
        }
    })
}

/// The app's ports with their names.
fn ports(
    app: &Field<'_>,
    mode: Mode,
    warnings: &mut Warnings,
) -> Result<Vec<(String, AppPort)>, Bad> {
    let info = app.get("container")?;
    let mappings = [
        info.list("portMappings")?,
        info.get("docker")?.list("portMappings")?,
        app.get("ipAddress")?.get("discovery")?.list("ports")?,
    ]
    .concat();
    let on_host = |port| if port == 0 { HostPort::Chosen } else { HostPort::Fixed(port) };
    let entry = |field: &Field<'_>, host, container| {
        // On the host's network, the protocol matters only for a fixed port.
        let (tcp, udp) = protocols(
            field.text("protocol")?.filter(|_| mode != Mode::Host || host != HostPort::Chosen),
        )?;
        let name = field.text("name")?.unwrap_or_default();
        if name.contains(|sign: char| sign.is_control() || sign == '=') {
            return Err(field
                .get("name")?
                .invalid("it becomes a variable; use letters, digits and hyphens"));
        }
        Ok((name.to_owned(), AppPort { host, container, tcp, udp }))
    };
    let mapping = |field: &Field<'_>| {
        field.allow(&[
            "containerPort",
            "number",
            "hostPort",
            "servicePort",
            "protocol",
            "name",
            "labels",
            "networkNames",
        ])?;
        field.integer::<u16>("servicePort")?;
        let container = field.integer("containerPort")?.or(field.integer("number")?).unwrap_or(0);
        match field.integer("hostPort")? {
            None if mode == Mode::Container && container != 0 => {
                entry(field, HostPort::Unpublished, container)
            }
            host => entry(field, on_host(host.unwrap_or(0)), container),
        }
    };
    if matches!(mode, Mode::Bridge | Mode::Container) {
        return mappings.iter().map(mapping).collect();
    }
    if let Some(first) = mappings.first() {
        warnings.add(first, "port mappings have no effect without a container or bridge network");
    }
    // Without `requirePorts` the numbers are service ports, which only load balancers read.
    let are_required = app.flag("requirePorts")? == Some(true);
    let definition = |field: &Field<'_>| {
        field.allow(&["port", "protocol", "name", "labels"])?;
        entry(field, on_host(field.integer("port")?.filter(|_| are_required).unwrap_or(0)), 0)
    };
    let all =
        serde_json::json!({ "portDefinitions": super::service_ports::definitions(app.value) });
    Field::root(&all)
        .list("portDefinitions")?
        .iter()
        .filter(|_| mode == Mode::Host)
        .map(definition)
        .collect()
}

fn network(
    app: &Field<'_>,
    mode: Mode,
    container: &mut Container,
    warnings: &mut Warnings,
) -> Result<(), Bad> {
    container.network = match mode {
        Mode::Host => NetworkSpec::Host,
        Mode::None => NetworkSpec::None,
        Mode::Bridge | Mode::Container => NetworkSpec::Bridge,
    };
    for network in app.list("networks")?.iter().chain([&app.get("ipAddress")?]) {
        let name = network.text("name")?.or(network.text("networkName")?);
        container.networks.extend(name.filter(|_| mode == Mode::Container).map(str::to_owned));
        network.refuse(&["groups"])?;
        warnings.no_effect(network, &["labels"], "there are no network plugins")?;
    }
    Ok(())
}

fn parameters(
    info: &Field<'_>,
    container: &mut Container,
    warnings: &mut Warnings,
) -> Result<(), Bad> {
    let (docker, linux) = (info.get("docker")?, info.get("linuxInfo")?);
    let all = docker.list("parameters")?;
    let has_other_logs = all.iter().any(|own| {
        own.value["key"] == "log-driver"
            && ["json-file", "local", "none"].iter().all(|known| own.value["value"] != *known)
    });
    for parameter in all {
        let key = parameter.require("key")?.as_text()?;
        if key == "runtime" && parameter.value["value"] != "runc" {
            return Err(parameter.invalid("other container runtimes are not supported; remove it"));
        }
        if !Container::has_parameter(key)
            || ["restart", "name", "rm"].contains(&key)
            || (has_other_logs && key.starts_with("log-"))
        {
            warnings.add(&parameter, &format!("{key:.64} has no effect"));
        } else {
            container.set_parameter(key, parameter.text("value")?.unwrap_or_default())?;
        }
    }
    linux.allow(&["seccomp", "ipcInfo"])?;
    let (seccomp, ipc) = (linux.get("seccomp")?, linux.get("ipcInfo")?);
    if !matches!(seccomp.text("profileName")?, None | Some("" | "default" | "default.json")) {
        let why = "only the default profile is supported; remove this field";
        return Err(seccomp.get("profileName")?.invalid(why));
    }
    let shm = ipc.integer::<u32>("shmSize")?;
    let flags = [
        (docker.flag("privileged")? == Some(true), "privileged", "true"),
        (docker.flag("forcePullImage")? == Some(true), "pull", "always"),
        (seccomp.flag("unconfined")? == Some(true), "security-opt", "seccomp=unconfined"),
        (ipc.text("mode")? == Some("SHARE_PARENT"), "ipc", "host"),
        (shm.is_some(), "shm-size", &format!("{}m", shm.unwrap_or(0))),
    ];
    flags
        .iter()
        .filter(|(is_set, ..)| *is_set)
        .try_for_each(|(_, key, value)| container.set_parameter(key, value))
}

/// A persistent volume becomes a volume of each replica, and an external one a named volume.
fn mount_volumes(
    volumes: &[Field<'_>],
    workload: &mut Workload,
    warnings: &mut Warnings,
) -> Result<(), Bad> {
    let is_persistent = |it: &Field<'_>| !it.value["persistent"].is_null();
    for volume in volumes {
        volume.allow(&["containerPath", "hostPath", "mode", "persistent", "external"])?;
        warnings.no_effect(
            &volume.get("persistent")?,
            &["size", "maxSize", "profileName", "constraints"],
            "the volume is a directory on its node's data disk",
        )?;
        warnings.no_effect(&volume.get("external")?, &["provider", "options", "size"], "this is the Starling volume of that name, which is on one node unless it is replicated")?;
        let target = volume.require("containerPath")?.as_text()?;
        let source = volume.text("hostPath")?.or(volume.get("external")?.text("name")?);
        // Marathon mounts a persistent volume by naming its relative path as a host path.
        let is_named = |path: &str| {
            volumes.iter().any(|it| is_persistent(it) && it.value["containerPath"] == path)
        };
        let source = match source {
            None if is_persistent(volume)
                && volumes.iter().any(|it| it.value["hostPath"] == target) =>
            {
                continue;
            }
            None if is_persistent(volume) => "",
            None => return Err(volume.invalid("it needs hostPath, persistent or external")),
            Some(path) if is_named(path) => {
                if volumes.iter().filter(|other| other.value["hostPath"] == path).count() > 1 {
                    warnings.add(volume, "each mount of a persistent volume has data of its own");
                }
                ""
            }
            Some(path) => path,
        };
        workload.mount(source, target, volume.text("mode")? == Some("RO"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use crate::frameworks::marathon::service;

    #[test]
    fn isolation_that_is_not_enforced_is_refused() {
        let accepts = |container: Value, address: Value| {
            let app =
                json!({ "id": "/a", "cmd": "true", "container": container, "ipAddress": address });
            service(&app, "/", &[]).is_ok()
        };
        let profile = |name: &str| json!({ "docker": { "image": "app" }, "linuxInfo": { "seccomp": { "profileName": name } } });
        let runtime = |name: &str| json!({ "docker": { "image": "app", "parameters": [{ "key": "runtime", "value": name }] } });
        let network = json!({ "networkName": "private" });
        assert!(accepts(profile("default.json"), Value::Null));
        assert!(accepts(runtime("runc"), network.clone()));
        assert!(!accepts(profile("strict.json"), Value::Null));
        assert!(!accepts(runtime("runsc"), Value::Null));
        assert!(!accepts(runtime("runc"), json!({ "groups": ["backend"] })));
        assert!(!accepts(Value::Null, network));
        assert!(!accepts(json!({ "docker": { "network": "BRIDGE" } }), Value::Null));
    }
}
