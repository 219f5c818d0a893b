//! Translates a service's networks, names and ports, and a network's subnets or LAN.

use gossip_core::container::{Lan, Networking};
use gossip_core::overlay::Ipv4Net;
use serde_json::{Value, json};

use super::canonical::text;
use super::keys::Keys;
use super::placement::Tie;
use super::protection::unsupported;
use super::{Site, entries, items};
use crate::network::MacvlanOptions;
use crate::types::Complaint;

pub(super) fn translate(
    keys: &mut Keys<'_>,
    (site, service): (&Site<'_>, &str),
    replicas: u64,
) -> Result<Tie, Complaint> {
    let project = keys.project;
    let mode = keys.text("network_mode").filter(|it| it != "bridge" && it != "default");
    if mode.is_some() && entries(&keys.left["networks"]).next().is_some() {
        return Err(keys.fail("networks", "a service has either networks or a network_mode"));
    }
    let (container_name, mut ports) = (keys.text("container_name"), keys.take("ports"));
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
    unsupported::check_endpoints(keys)?;
    let is_single = replicas == 1 && keys.fields.get("global").is_none();
    let (mut tie, networks) = (Tie::None, keys.take("networks"));
    for (name, settings) in entries(&networks) {
        keys.push("networks", "network", project.resource_name("networks", name));
        if is_macvlan(keys, name) && !is_single && replicas != 0 {
            let why =
                "a service on a macvlan network has one replica; define a service for each address";
            return Err(keys.fail(&format!("networks.{name}"), why));
        }
        if settings["ipv4_address"].is_string() || is_macvlan(keys, name) {
            tie = Tie::Home;
        }
        let more = if may_be_macvlan(keys, name) { " mac_address" } else { "" };
        keys.warn_of_others(
            &format!("networks.{name}"),
            settings,
            &format!("aliases ipv4_address{more}"),
        );
    }
    if entries(&networks).any(|(name, _)| may_be_macvlan(keys, name)) {
        keys.take("mac_address");
    }
    let is_only_on_lans =
        entries(&networks).map(|(name, _)| is_macvlan(keys, name)).min() == Some(true);
    if is_only_on_lans && items(&ports.take()).count() > 0 {
        keys.warn(
            "ports",
            "ports have no effect on a macvlan network; clients use its LAN address",
        );
    }
    keys.set("", "publish_not_ready", json!(is_single));

    let is_floating =
        |text: &str| text.parse().is_ok_and(|own| site.facilities.floating.contains(&own));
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
                    Some(own) if is_floating(own) => Tie::Home,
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

fn is_macvlan(keys: &Keys<'_>, network: &str) -> bool {
    keys.project.document.value["networks"][network]["driver"] == "macvlan"
}

fn may_be_macvlan(keys: &Keys<'_>, network: &str) -> bool {
    is_macvlan(keys, network)
        || keys.project.document.value["networks"][network]["external"] == true
}

/// The service's `networks`. Its own `mac_address` goes to the first that can have one.
pub(super) fn endpoints(keys: &Keys<'_>) -> Value {
    let mut all = keys.left["networks"].clone();
    let names = || entries(&keys.left["networks"]).map(|(name, _)| name);
    let first = names().find(|name| is_macvlan(keys, name));
    if let Some(name) = first.or_else(|| names().find(|name| may_be_macvlan(keys, name)))
        && all[name]["mac_address"].is_null()
    {
        all[name]["mac_address"] = keys.left["mac_address"].clone();
    }
    all
}

/// Adds what holds on single networks. `given` are its `endpoints`.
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
        if let Some(mac) = settings["mac_address"]
            .as_str()
            .filter(|mac| !mac.is_empty() && may_be_macvlan(keys, key))
        {
            let mac = mac.parse().map_err(|why: String| keys.fail("mac_address", &why))?;
            own.macs.insert(network.clone(), mac);
        }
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

/// The settings of a network with the driver `macvlan`.
pub(super) fn lan(keys: &mut Keys<'_>) -> Result<Option<Lan>, Complaint> {
    if keys.take_if("driver", |driver| driver == "macvlan").is_null() {
        return Ok(None);
    }
    let texts =
        |table| entries(table).filter_map(|(name, value)| Some((name.clone(), text(value).ok()?)));
    let (options, configs) = (keys.take("driver_opts"), keys.take("ipam.config"));
    let mut given =
        MacvlanOptions { options: texts(&options).collect(), ..MacvlanOptions::default() };
    for config in items(&configs) {
        keys.warn_of_others("ipam.config", config, "subnet gateway ip_range aux_addresses");
        let [subnet, gateway, range] =
            ["subnet", "gateway", "ip_range"].map(|key| config[key].as_str().map(str::to_owned));
        if subnet.as_ref().is_some_and(|subnet| subnet.contains(':')) {
            keys.warn("ipam.config", "an IPv6 subnet has no effect");
            continue;
        }
        given.subnets.extend(subnet);
        (given.gateway, given.range) = (gateway, range);
        given.reserved.extend(texts(&config["aux_addresses"]).map(|(_, address)| address));
    }
    given.lan().map(Some).map_err(|why| keys.fail("driver", &why))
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
