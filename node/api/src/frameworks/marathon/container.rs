//! Reads an app's container, network and ports, in the forms of Marathon 1.4 and 1.5.

use gossip_core::container::NetworkSpec;

use crate::frameworks::json::{Bad, Field};
use crate::frameworks::workload::{Container, port_mappings};

/// The container if there is an image, and the names of the app's ports.
pub(super) fn read(app: &Field<'_>) -> Result<(Option<Container>, Vec<String>), Bad> {
    let info = app.get("container")?;
    let docker = info.get("docker")?;
    info.allow(&["type", "docker", "volumes", "portMappings"])?;
    docker.allow(&[
        "image",
        "network",
        "portMappings",
        "privileged",
        "parameters",
        "forcePullImage",
    ])?;
    let networks = app.list("networks")?;
    let mode = networks.first().map(|it| it.text("mode")).transpose()?.flatten();
    let network = match mode.or(docker.text("network")?) {
        _ if networks.len() > 1 => {
            return Err(app.get("networks")?.invalid("an app has one network"));
        }
        None | Some("host" | "HOST") => NetworkSpec::Host,
        Some("container/bridge" | "BRIDGE") => NetworkSpec::Bridge,
        Some("NONE") => NetworkSpec::None,
        Some(other) => {
            return Err(app.get("networks")?.invalid(format!("mode {other} is not supported")));
        }
    };
    let mappings = [info.list("portMappings")?, docker.list("portMappings")?].concat();
    if let Some(mapping) = mappings.first().filter(|_| network != NetworkSpec::Bridge) {
        return Err(mapping.invalid("port mappings need the container/bridge network"));
    }
    let mut names = if network == NetworkSpec::Host { host_ports(app)? } else { Vec::new() };
    let Some(image) = docker.text("image")? else {
        info.refuse(&["volumes"])?;
        return match network {
            NetworkSpec::Host => Ok((None, names)),
            _ => Err(info.invalid("this network needs an image")),
        };
    };
    let mut it = Container::of_docker(&docker, docker.flag("forcePullImage")? == Some(true))?;
    (it.image, it.network) = (image.to_owned(), network);
    for mapping in mappings {
        mapping.allow(&[
            "containerPort",
            "hostPort",
            "servicePort",
            "protocol",
            "name",
            "labels",
        ])?;
        let container = mapping.integer("containerPort")?.filter(|it| *it != 0);
        let container =
            container.ok_or_else(|| mapping.invalid("it needs a containerPort above 0"))?;
        let ports = port_mappings(&mapping, mapping.integer("hostPort")?.unwrap_or(0), container)?;
        if ports.len() > 1 {
            return Err(mapping.invalid("use one mapping for each protocol"));
        }
        it.ports.extend(ports);
        names.push(mapping.text("name")?.unwrap_or_default().to_owned());
    }
    mount_volumes(&info.list("volumes")?, &mut it)?;
    Ok((Some(it), names))
}

/// The node chooses these ports. Their numbers are service ports, which only load balancers read.
fn host_ports(app: &Field<'_>) -> Result<Vec<String>, Bad> {
    let name = |it: &Field<'_>| {
        it.allow(&["port", "protocol", "name", "labels"])?;
        Ok(it.text("name")?.unwrap_or_default().to_owned())
    };
    match (app.get("portDefinitions")?, app.get("ports")?) {
        (definitions, _) if definitions.is_set() => definitions.items().iter().map(name).collect(),
        (_, ports) if ports.is_set() => Ok(vec![String::new(); ports.items().len()]),
        _ => Ok(vec![String::new()]),
    }
}

/// A persistent volume becomes a volume of each replica, and an external one a named volume.
fn mount_volumes(volumes: &[Field<'_>], it: &mut Container) -> Result<(), Bad> {
    let is_persistent = |it: &Field<'_>| !it.value["persistent"].is_null();
    for volume in volumes {
        volume.allow(&["containerPath", "hostPath", "mode", "persistent", "external"])?;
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
            Some(path) if is_named(path) => "",
            Some(path) => path,
        };
        it.mount(source, target, volume.text("mode")? == Some("RO"));
    }
    Ok(())
}
