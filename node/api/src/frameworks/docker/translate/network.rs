//! Translates a container's networks, names and ports.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use gossip_core::container::{MacAddress, Networking};
use serde_json::json;

use super::{TranslateError, Translation, is_unset, link, network_name, set_fields};
use crate::frameworks::docker::{text, words};
use crate::frameworks::json::entries;

/// The fields of an endpoint that are translated, and those that `inspect` reports and clients send back.
const OF_ENDPOINTS: [&str; 9] = [
    "Aliases",
    "Links",
    "IPAMConfig.IPv4Address",
    "NetworkID",
    "EndpointID",
    "DNSNames",
    "Gateway",
    "IPAddress",
    "IPPrefixLen",
];

/// What a job request has no field for.
#[derive(Default)]
pub(super) struct Endpoints {
    links: BTreeMap<String, String>,
    /// Each with its network.
    aliases: Vec<(String, String)>,
    addresses: BTreeMap<String, Ipv4Addr>,
    macs: BTreeMap<String, MacAddress>,
}

impl Endpoints {
    pub(super) fn add_to(&self, own: &mut Networking) {
        own.links.clone_from(&self.links);
        own.addresses.clone_from(&self.addresses);
        own.macs.clone_from(&self.macs);
        self.aliases.iter().for_each(|(alias, network)| own.add_alias(alias, network));
    }

    pub(super) fn take(config: &mut Translation) -> Result<Self, TranslateError> {
        let mut own = Self::default();
        let (mode, endpoints) = (
            config.take("/HostConfig/NetworkMode"),
            config.take("/NetworkingConfig/EndpointsConfig"),
        );
        let mode = if config.take("/NetworkDisabled") == true {
            "none"
        } else {
            network_name(text(&mode))
        };
        let (bindings, exposed) =
            (config.take("/HostConfig/PortBindings"), config.take("/ExposedPorts"));
        if ["host", "none"].contains(&mode) || mode.starts_with("container:") {
            config.is_local |= mode == "host";
            if mode == "none" && !is_unset(&config.take("/HostConfig/Links")) {
                config.warnings.push("links have no effect without a network".to_owned());
            }
            config.warnings.extend(
                (!is_unset(&bindings))
                    .then(|| "published ports have no effect in this network mode".to_owned()),
            );
            config.fields.retain(|field, _| {
                !["network_alias", "publish_not_ready", "publish_all"].contains(&field.as_str())
            });
            config.set("network", mode.into());
            return Ok(own);
        }
        let links = entries(&endpoints).flat_map(|it| words(&it.1["Links"]));
        for given in links.chain(words(&config.take("/HostConfig/Links"))) {
            let (name, alias) = link(&given);
            own.links.insert(alias.to_owned(), name.to_owned());
        }
        let mut networks: BTreeSet<_> = entries(&endpoints).map(|it| network_name(it.0)).collect();
        networks.extend((mode != "bridge" || networks.is_empty()).then_some(mode));
        networks.into_iter().for_each(|it| config.push("network", it.to_owned()));
        for (name, endpoint) in entries(&endpoints) {
            let network = if network_name(name) == "bridge" {
                gossip_core::container::DEFAULT_NETWORK
            } else {
                name
            };
            own.aliases.extend(
                words(&endpoint["Aliases"]).into_iter().map(|alias| (alias, network.to_owned())),
            );
            if let Some(address) =
                endpoint["IPAMConfig"]["IPv4Address"].as_str().filter(|address| !address.is_empty())
            {
                let address = address.parse().map_err(|_bad| {
                    TranslateError::invalid(format!("invalid IPv4 address: {address}"))
                })?;
                own.addresses.insert(network.to_owned(), address);
                config.is_local = true;
            }
            let mac = text(&endpoint["MacAddress"]).parse().ok().filter(|_| network == name);
            own.macs.extend(mac.map(|mac| (network.to_owned(), mac)));
            let is_applied = |field: &str| {
                OF_ENDPOINTS.contains(&field) || (field == "MacAddress" && mac.is_some())
            };
            for field in set_fields(endpoint).into_iter().filter(|field| !is_applied(field)) {
                if field.starts_with("IP") {
                    return Err(TranslateError::unsupported(
                        format!("{field} on the network {name}"),
                        "only IPv4 addresses can be chosen",
                    ));
                }
                config.warnings.push(format!(
                    "{field} on the network {name} is not supported by Starling and has no effect"
                ));
            }
        }
        for (port, all) in entries(&bindings) {
            let any = [json!({})];
            for binding in
                all.as_array().filter(|it| !it.is_empty()).map_or(&any[..], Vec::as_slice)
            {
                let address = match text(&binding["HostIp"]) {
                    "" | "0.0.0.0" => String::new(),
                    ip => {
                        if ip.contains(':') {
                            format!("[{ip}]:")
                        } else {
                            format!("{ip}:")
                        }
                    }
                };
                config.is_local |= !address.is_empty();
                config.push(
                    "publish",
                    format!(
                        "{address}{}:{port}",
                        Some(text(&binding["HostPort"])).filter(|it| !it.is_empty()).unwrap_or("0")
                    ),
                );
            }
        }
        if config.fields.contains_key("publish_all") {
            entries(&exposed)
                .filter(|it| bindings.get(it.0).is_none())
                .for_each(|it| config.push("expose", it.0.clone()));
        }
        let publishes = !is_unset(&bindings) || config.fields.contains_key("publish_all");
        config.is_local |= publishes && !config.inherited.is_replicated;
        Ok(own)
    }
}
