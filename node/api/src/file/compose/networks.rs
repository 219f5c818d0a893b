//! Translates a service's networks, names and ports, and a network's subnets.

use gossip_core::container::Networking;
use gossip_core::overlay::Ipv4Net;
use serde_json::{Value, json};

use super::canonical::text;
use super::keys::Keys;
use super::placement::Tie;
use super::{entries, items};
use crate::types::Complaint;

pub(super) fn translate(
    keys: &mut Keys<'_>,
    service: &str,
    replicas: u64,
) -> Result<Tie, Complaint> {
    let project = keys.project;
    let mode = keys.text("network_mode").filter(|it| it != "bridge" && it != "default");
    if mode.is_some() && entries(&keys.left["networks"]).next().is_some() {
        return Err(keys.fail("networks", "a service has either networks or a network_mode"));
    }
    let (container_name, ports) = (keys.text("container_name"), keys.take("ports"));
    keys.take("expose");
    keys.take("links");
    if let Some(mode) = mode {
        let shared =
            mode.strip_prefix("service:").map(|it| format!("container:{}", project.job_name(it)));
        if items(&ports).next().is_some() {
            keys.warn("ports", "ports have no effect with this network_mode");
        }
        keys.set("network_mode", "network", json!(shared.as_ref().unwrap_or(&mode)));
        return Ok(if mode == "host" { Tie::Home } else { Tie::None });
    }
    let links = project
        .services()
        .flat_map(|(_, it)| items(&it["links"]))
        .filter_map(|it| it.as_str()?.split_once(':'));
    let linked = links.filter(|it| it.0 == service).map(|it| it.1.to_owned());
    linked
        .chain(container_name)
        .chain([service.to_owned()])
        .filter(|name| name.split('.').all(|label| label.len() <= 63))
        .for_each(|it| keys.push("container_name", "network_alias", it));
    let mut tie = Tie::None;
    for (name, settings) in entries(&keys.take("networks")) {
        keys.push("networks", "network", project.resource_name("networks", name));
        if settings["ipv4_address"].is_string() {
            tie = Tie::Home;
        }
        keys.warn_of_others(&format!("networks.{name}"), settings, "aliases ipv4_address");
    }
    let is_single = replicas == 1 && keys.fields.get("global").is_none();
    keys.set("", "publish_not_ready", json!(is_single));

    for port in items(&ports) {
        keys.warn_of_others(
            "ports",
            port,
            "mode target published protocol host_ip name app_protocol",
        );
        let (target, protocol) = (&port["target"], port["protocol"].as_str().unwrap_or_default());
        let address = port["host_ip"].as_str().filter(|it| !["", "0.0.0.0", "::"].contains(it));
        let range = port["published"].as_str().filter(|it| !["", "0"].contains(it));
        let published = range.map(|it| it.split('-').next().unwrap_or(it));
        let value = match (address, published) {
            (None, Some(published)) if port["mode"] != "host" => {
                format!("published={published},target={target},protocol={protocol}")
            }
            (address, published) => {
                tie = tie.max(match address.filter(|address| !address.starts_with("127.")) {
                    Some("::1") => Tie::Home,
                    Some(_) => Tie::Machine,
                    None if is_single => Tie::Home,
                    None => Tie::None,
                });
                let address = address.map_or(String::new(), |it| {
                    if it.contains(':') { format!("[{it}]:") } else { format!("{it}:") }
                });
                format!("{address}{}:{target}/{protocol}", published.unwrap_or("0"))
            }
        };
        keys.push("ports", "publish", value);
    }
    Ok(tie)
}

/// Adds what holds on single networks. `given` is the service's `networks`.
pub(super) fn add_endpoints(
    keys: &Keys<'_>,
    given: &Value,
    own: &mut Networking,
) -> Result<(), Complaint> {
    for (key, settings) in entries(given) {
        let network = keys.project.resource_name("networks", key);
        items(&settings["aliases"])
            .filter_map(|alias| text(alias).ok())
            .for_each(|alias| own.add_alias(&alias, &network));
        if let Some(address) =
            settings["ipv4_address"].as_str().filter(|address| !address.is_empty())
        {
            let invalid = |_| {
                keys.fail(
                    &format!("networks.{key}.ipv4_address"),
                    "use an address such as 172.20.0.2",
                )
            };
            own.addresses.insert(network, address.parse().map_err(invalid)?);
        }
    }
    Ok(())
}

pub(super) fn subnets(keys: &mut Keys<'_>) -> Result<Vec<Ipv4Net>, Complaint> {
    keys.take_if("ipam.driver", |driver| driver == "default");
    let mut all = Vec::new();
    for config in items(&keys.take("ipam.config")) {
        keys.warn_of_others("ipam.config", config, "subnet");
        match config["subnet"].as_str() {
            Some(subnet) if subnet.contains(':') => {
                keys.warn("ipam.config", "an IPv6 subnet has no effect")
            }
            Some(subnet) => {
                all.push(subnet.parse().map_err(|_bad| {
                    keys.fail("ipam.config", "use a subnet such as 172.20.0.0/24")
                })?)
            }
            None => {}
        }
    }
    Ok(all)
}
