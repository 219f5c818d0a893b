//! Requests and views of networks, services and the cluster network's settings.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use gossip_core::container::Lan;
use gossip_core::overlay::{Ipv4Net, NetworkSettings, OverlaySettings};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::types::Complaint;

const LABELS_MAX: usize = 64;
const SUBNETS_MAX: usize = 8;
const TEXT_BYTES_MAX: usize = 1024;
const CA_BYTES_MAX: usize = 64 << 10;

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CreateNetwork {
    /// `NAME` or `NAMESPACE/NAME`.
    pub name: String,
    /// Containers that have only internal networks cannot leave the cluster network.
    #[serde(default)]
    pub internal: bool,
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    /// The ranges of its fixed addresses, such as `172.20.0.0/24`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(with = "Vec<String>")]
    pub subnets: Vec<Ipv4Net>,
    /// Set for a macvlan network: its `subnet` and `gateway`, and optionally a `parent` interface, a
    /// `range` for automatic addresses, and `reserved` addresses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<serde_json::Map<String, serde_json::Value>>")]
    pub lan: Option<Lan>,
}

impl CreateNetwork {
    pub fn check(&self) -> Result<(), Complaint> {
        let is_usable = |subnet: &Ipv4Net| {
            (8..=30).contains(&subnet.prefix_len())
                && !matches!(subnet.network().octets()[0], 0 | 127 | 169 | 224..)
        };
        if let Some(lan) = &self.lan {
            let conflict = "a macvlan network has one subnet, and cannot be internal";
            let is_plain = !self.internal && self.subnets.is_empty();
            lan.check().and(is_plain.then_some(()).ok_or(conflict.to_owned())).map_err(|why| {
                Complaint::new("bad_subnet", "invalid macvlan network").because(why)
            })?;
        }
        let mut subnets = self.subnets.iter().chain(self.lan.as_ref().map(|lan| &lan.subnet));
        if self.subnets.len() > SUBNETS_MAX || !subnets.all(is_usable) {
            let why =
                format!("a network has at most {SUBNETS_MAX} unicast subnets, each from /8 to /30");
            return Err(Complaint::new("bad_subnet", "invalid subnet")
                .because(why)
                .hint("use one such as 172.20.0.0/24"));
        }
        let is_long = |(name, value): (&String, &String)| name.len() + value.len() > TEXT_BYTES_MAX;
        if self.labels.len() > LABELS_MAX || self.labels.iter().any(is_long) {
            let why =
                format!("a network has at most {LABELS_MAX} labels of {TEXT_BYTES_MAX} bytes");
            return Err(Complaint::new("bad_label", "invalid labels").because(why));
        }
        Ok(())
    }

    pub fn settings(self) -> NetworkSettings {
        let Self { internal, labels, subnets, lan, name: _ } = self;
        NetworkSettings { internal, labels, subnets, lan }
    }
}

/// What to use instead of a network driver that Starling lacks.
pub const OTHER_DRIVER: &str = "use bridge or overlay, or macvlan for an address on the LAN";

/// The options of a macvlan network, as Docker's clients and Compose files give them.
#[derive(Clone, Debug, Default)]
pub struct MacvlanOptions {
    pub subnets: Vec<String>,
    pub gateway: Option<String>,
    pub range: Option<String>,
    pub reserved: Vec<String>,
    /// The driver's options.
    pub options: BTreeMap<String, String>,
}

impl MacvlanOptions {
    pub fn lan(mut self) -> Result<Lan, String> {
        let subnet = |text: &str| {
            let subnet = text.parse().map(|own: Ipv4Net| own.trunc());
            subnet.map_err(|_bad| format!("{text:.40} is not a subnet such as 192.168.1.0/24"))
        };
        let address = |text: &String| {
            text.parse().map_err(|_bad| format!("{text:.40} is not an IPv4 address"))
        };
        let [only] = &self.subnets[..] else {
            return Err("a macvlan network needs one IPv4 subnet, that of the LAN".to_owned());
        };
        let (own, parent) = (subnet(only)?, self.options.remove("parent"));
        let is_default =
            |(name, value): &(&String, &String)| *name == "macvlan_mode" && *value == "bridge";
        if let Some((name, _)) = self.options.iter().find(|option| !is_default(option)) {
            return Err(format!(
                "{name:.60} is not supported; a macvlan network takes only a parent, and uses the bridge mode"
            ));
        }
        let first = own.hosts().next().unwrap_or(own.network());
        let lan = Lan {
            parent: parent.filter(|name| !name.is_empty()),
            subnet: own,
            gateway: self.gateway.as_ref().map_or(Ok(first), address)?,
            range: self.range.as_deref().map(subnet).transpose()?,
            reserved: self.reserved.iter().map(address).collect::<Result<_, _>>()?,
        };
        lan.check().map(|()| lan)
    }
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct NetworkView {
    pub name: String,
    pub namespace: String,
    pub internal: bool,
    pub labels: BTreeMap<String, String>,
    /// The ranges of its fixed addresses, such as `172.20.0.0/24`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(with = "Vec<String>")]
    pub subnets: Vec<Ipv4Net>,
    /// Set for a macvlan network: its `subnet` and `gateway`, and optionally a `parent` interface, a
    /// `range` for automatic addresses, and `reserved` addresses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<serde_json::Map<String, serde_json::Value>>")]
    pub lan: Option<Lan>,
    /// The active jobs that are in it.
    pub jobs: Vec<String>,
}

/// A job as the cluster network knows it.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ServiceView {
    pub name: String,
    pub namespace: String,
    /// Its virtual address.
    pub address: Ipv4Addr,
    pub networks: Vec<String>,
    pub aliases: Vec<String>,
    /// Whether it is a Kubernetes Service, which leads to the replicas of other jobs.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub selects: bool,
    pub endpoints: Vec<EndpointView>,
    /// Its addresses on macvlan networks.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lan_addresses: Vec<Ipv4Addr>,
    /// Its ingress ports.
    pub ports: Vec<PortView>,
    pub routes: Vec<RouteView>,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct EndpointView {
    pub task: String,
    pub node: String,
    pub address: Ipv4Addr,
    /// Whether the answering node sends new connections to it.
    pub ready: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct PortView {
    pub published: u16,
    pub target: u16,
    /// The length of a range of ports. Absent for a single port.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub count: Option<u16>,
    /// `tcp` or `udp`.
    pub protocol: String,
    /// The answering node's addresses at which it is open. `0.0.0.0` stands for all of them.
    #[serde(default)]
    pub open_on: Vec<Ipv4Addr>,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RouteView {
    pub host: String,
    pub path: String,
    pub port: u16,
    /// `acme` or `secret:NAME`.
    pub tls: Option<String>,
}

/// The cluster network as one node sees it.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct OverlayView {
    pub subnet: String,
    pub http_port: u16,
    pub https_port: u16,
    pub acme_directory: String,
    pub acme_email: Option<String>,
    /// Whether idle traffic is reduced, and failures are detected later.
    #[serde(default)]
    pub metered: bool,
    /// Whether this node opens every ingress port on all its addresses.
    #[serde(default)]
    pub entry_node: bool,
    /// This node's part of the subnet.
    pub block: Option<String>,
    /// `kernel` or `userspace`, once this node's tunnel runs.
    pub tunnel: Option<String>,
    /// The UDP port of the tunnel.
    pub port: Option<u16>,
    /// The name server for this host's processes, while they can reach it.
    pub name_server: Option<Ipv4Addr>,
    /// Why this node takes no part, if so.
    pub unavailable: Option<String>,
    pub peers: Vec<PeerView>,
    /// The members whose tunnel has started, while no container needs a connection to them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub idle_peers: Vec<String>,
    pub warnings: Vec<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct PeerView {
    pub node: String,
    pub block: String,
    /// `direct`, `relayed` or `down`.
    pub path: String,
    pub relay: Option<String>,
    pub mtu: Option<u16>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AddAddress {
    /// An unused address in the subnet of some nodes.
    pub address: Ipv4Addr,
}

/// A floating address.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct AddressView {
    pub address: Ipv4Addr,
    /// The reachable nodes that hold it: one for each LAN with this subnet.
    pub holders: Vec<String>,
    /// The reachable nodes that can take it over.
    pub standby: Vec<String>,
}

/// Changes settings of the whole cluster. Absent fields stay as they are.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ConfigureOverlay {
    pub subnet: Option<String>,
    pub http_port: Option<u16>,
    pub https_port: Option<u16>,
    pub acme_directory: Option<String>,
    pub acme_email: Option<String>,
    /// PEM certificates to trust for the ACME directory.
    pub acme_ca: Option<String>,
    /// Whether to reduce idle traffic, and detect failures later.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub metered: Option<bool>,
}

impl ConfigureOverlay {
    /// The settings with these changes. An empty email or CA removes the present one.
    pub fn over(self, old: OverlaySettings) -> Result<OverlaySettings, Complaint> {
        let invalid =
            |why: &str| Complaint::new("bad_settings", "invalid network settings").because(why);
        let optional = |new: Option<String>, old| new.or(old).filter(|it| !it.is_empty());
        let subnet =
            self.subnet.map(|it| it.parse()).transpose().map_err(|why: String| invalid(&why))?;
        let new = OverlaySettings {
            subnet: subnet.unwrap_or(old.subnet),
            http_port: self.http_port.unwrap_or(old.http_port),
            https_port: self.https_port.unwrap_or(old.https_port),
            acme_directory: self.acme_directory.unwrap_or(old.acme_directory),
            acme_email: optional(self.acme_email, old.acme_email),
            acme_ca: optional(self.acme_ca, old.acme_ca),
            metered: self.metered.unwrap_or(old.metered),
        };
        let is_ca =
            |it: &String| it.len() <= CA_BYTES_MAX && it.contains("-----BEGIN CERTIFICATE-----");
        if new.http_port == 0 || new.https_port == 0 || new.http_port == new.https_port {
            Err(invalid("the HTTP and HTTPS ports are two different ports from 1 to 65535"))
        } else if !new.acme_directory.starts_with("https://")
            || new.acme_directory.len() > TEXT_BYTES_MAX
        {
            Err(invalid("the ACME directory is an https:// URL"))
        } else if new
            .acme_email
            .as_ref()
            .is_some_and(|it| !it.contains('@') || it.len() > TEXT_BYTES_MAX)
        {
            Err(invalid("the ACME contact is an email address"))
        } else if !new.acme_ca.iter().all(is_ca) {
            Err(invalid("the ACME CA is a PEM file of at most 64 KiB"))
        } else {
            Ok(new)
        }
    }
}

/// The query of a forwarded connection.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ForwardQuery {
    /// The TCP port inside the task.
    pub port: std::num::NonZeroU16,
}

/// What to do instead, if this option of Docker's bridge driver restricts the network's traffic.
pub fn restricting_option(name: &str, value: &str, is_internal: bool) -> Option<&'static str> {
    let is_off = ["false", "f", "0"].contains(&value.to_ascii_lowercase().as_str());
    match name.strip_prefix("com.docker.network.bridge.")? {
        "enable_icc" if is_off => Some("put the services in separate networks"),
        "enable_ip_masquerade" if is_off && !is_internal => Some("make the network internal"),
        "host_binding_ipv4" if !["", "0.0.0.0", "::"].contains(&value) => {
            Some("give each port its address, as in 127.0.0.1:8080:80")
        }
        "gateway_mode_ipv4" if ["isolated", "routed"].contains(&value) && !is_internal => {
            Some("make the network internal, or give each port its address")
        }
        _ => None,
    }
}

/// `POST /v1/certificates/retry`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct RetryCertificates {
    /// Without one, all host names whose certificate is missing or due.
    pub host: Option<String>,
}

/// The host names that have got a certificate.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct IssuedCertificates {
    pub hosts: Vec<String>,
}
