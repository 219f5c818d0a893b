//! What a container asks of the cluster network: networks, names, ingress ports and HTTP routes.
//!
//! Invariant: a checked value holds only names that are safe in DNS answers and HTTP headers.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::Ipv4Addr;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::{IngressPort, LanEndpoint, MacAddress, PARTS_MAX};
use crate::job::object_ref::check_object_name;
use crate::job::slot::check_name;
use crate::job::spec::DEFAULT_NAMESPACE;
use crate::object::{Kind, ObjectName};

/// The network that every namespace has.
pub const DEFAULT_NETWORK: &str = "default";

const HOST_BYTES_MAX: usize = 253;
const LABEL_BYTES_MAX: usize = 63;
const PATH_BYTES_MAX: usize = 1024;

/// The default value joins the default network of the job's namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct Networking {
    /// Each is `NAME` or `NAMESPACE/NAME`.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub networks: BTreeSet<String>,
    /// More DNS names of the job.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub aliases: BTreeSet<String>,
    /// Names that only this job resolves, each with the name that it stands for.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub links: BTreeMap<String, String>,
    /// Ports that every node forwards to a ready replica.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ingress: Vec<IngressPort>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub routes: Vec<Route>,
    /// Whether a running replica gets connections before its checks pass, as under Docker.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub publish_not_ready: bool,
    /// The networks on which an alias holds. One that is not listed holds on all.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub alias_networks: BTreeMap<String, BTreeSet<String>>,
    /// Fixed addresses by network, at which the containers of its node reach it.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub addresses: BTreeMap<String, Ipv4Addr>,
    /// The MAC addresses that it asks for, by macvlan network.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub macs: BTreeMap<String, MacAddress>,
    /// What it has got on each macvlan network.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub lans: BTreeMap<String, LanEndpoint>,
}

/// Sends HTTP requests for a host and path prefix to a port of the job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Route {
    /// A lower-case name, `*.DOMAIN`, or `*` for every host.
    pub host: String,
    /// Starts with a slash.
    pub path: String,
    /// Whether only this very path matches. Only an Ingress sets it, so no job stores it.
    #[serde(skip)]
    pub is_exact: bool,
    pub port: u16,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls: Option<Tls>,
}

/// Where the certificate of a route comes from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Tls {
    Acme,
    /// The cluster's own certificate authority.
    Cluster,
    /// A secret of the job's namespace that holds the chain and the key as PEM.
    Secret(String),
}

impl Networking {
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// The networks that a job of this namespace joins. Never empty.
    pub fn networks_in(&self, namespace: &str) -> Vec<ObjectName> {
        let names = self.networks.iter().map(String::as_str);
        let names = names.chain(self.networks.is_empty().then_some(DEFAULT_NETWORK));
        names.map(|name| Self::network(name, namespace)).collect()
    }

    /// The network that `NAME` or `NAMESPACE/NAME` means for a job of this namespace.
    pub fn network(text: &str, namespace: &str) -> ObjectName {
        let (namespace, name) = text.split_once('/').unwrap_or((namespace, text));
        ObjectName::new(Kind::Network, namespace, name)
    }

    /// Adds an alias on one of its networks.
    pub fn add_alias(&mut self, alias: &str, network: &str) {
        if self.aliases.insert(alias.to_owned()) || self.alias_networks.contains_key(alias) {
            self.alias_networks.entry(alias.to_owned()).or_default().insert(network.to_owned());
            self.alias_networks.retain(|_, own| !own.is_superset(&self.networks));
        }
    }

    /// The objects that must exist before a job of this namespace is accepted.
    pub fn objects_in(&self, namespace: &str) -> Vec<ObjectName> {
        let mut all = self.networks_in(namespace);
        all.retain(|it| it.name != DEFAULT_NETWORK);
        all.extend(self.routes.iter().filter_map(|route| match &route.tls {
            Some(Tls::Secret(name)) => Some(ObjectName::new(Kind::Secret, namespace, name)),
            Some(Tls::Acme | Tls::Cluster) | None => None,
        }));
        all
    }

    pub(super) fn check(&self) -> Result<(), String> {
        let counts = [
            self.networks.len(),
            self.aliases.len(),
            self.links.len(),
            self.ingress.len(),
            self.routes.len(),
            self.alias_networks.len(),
            self.addresses.len(),
            self.macs.len(),
            self.lans.len(),
        ];
        if counts.into_iter().any(|count| count > PARTS_MAX) {
            return Err(format!(
                "at most {PARTS_MAX} networks, aliases, links, ingress ports and routes are allowed"
            ));
        }
        self.networks.iter().try_for_each(|name| check_network(name))?;
        let links = self.links.keys().chain(self.links.values());
        self.aliases.iter().chain(links).try_for_each(|name| check_dns_name(name))?;
        for (at, port) in self.ingress.iter().enumerate() {
            if port.published == 0 || port.target == 0 {
                return Err("an ingress port needs a published and a target port".to_owned());
            }
            let mut earlier = self.ingress[..at].iter().map(IngressPort::host_span);
            if let Some(twice) = earlier.find_map(|other| other.first_shared(port.host_span())) {
                return Err(format!("ingress port {twice} is published twice"));
            }
        }
        self.routes.iter().try_for_each(Route::check)
    }
}

/// Validates `NAME` or `NAMESPACE/NAME`.
pub fn check_network(text: &str) -> Result<(), String> {
    let (namespace, name) = text.split_once('/').unwrap_or((DEFAULT_NAMESPACE, text));
    check_name(namespace).map_err(|bad| bad.to_string())?;
    check_object_name(name)
}

/// Validates a host name. Underscores are allowed, as in Docker's names.
pub fn check_dns_name(text: &str) -> Result<(), String> {
    let is_label = |label: &str| {
        (1..=LABEL_BYTES_MAX).contains(&label.len())
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    if text.len() <= HOST_BYTES_MAX && text.split('.').all(is_label) {
        return Ok(());
    }
    Err(format!("{text:?} is not a host name; use letters, digits, hyphens and dots"))
}

impl Route {
    pub fn check(&self) -> Result<(), String> {
        if self.host != "*" {
            check_dns_name(self.host.strip_prefix("*.").unwrap_or(&self.host))?;
        }
        let is_plain = |byte: u8| byte.is_ascii_graphic() && !b"?#,".contains(&byte);
        if !self.path.starts_with('/')
            || self.path.len() > PATH_BYTES_MAX
            || !self.path.bytes().all(is_plain)
        {
            return Err(format!("{:?} is not a path prefix such as /api", self.path));
        }
        match &self.tls {
            _ if self.port == 0 => Err("a route's port is 1 to 65535".to_owned()),
            Some(Tls::Acme) if self.host.starts_with('*') => {
                Err("ACME cannot issue a wildcard certificate; use tls=cluster or tls=secret:NAME"
                    .to_owned())
            }
            // Clients refuse a wildcard for a whole top-level domain, and send no name for an address.
            Some(Tls::Cluster)
                if (self.host.starts_with('*') && self.host.matches('.').count() < 2)
                    || self.host.parse::<std::net::IpAddr>().is_ok() =>
            {
                Err("tls=cluster needs a DNS name, such as app.internal or *.site.internal"
                    .to_owned())
            }
            Some(Tls::Secret(name)) => check_object_name(name),
            Some(Tls::Acme | Tls::Cluster) | None => Ok(()),
        }
    }
}

/// `HOST[/PATH]:PORT[,tls=acme|cluster|secret:NAME]`.
impl FromStr for Route {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let usage =
            || "use HOST[/PATH]:PORT[,tls=acme|cluster|secret:NAME], such as app.example.com:80";
        let (target, tls) = match text.split_once(',') {
            None => (text, None),
            Some((target, "tls=acme")) => (target, Some(Tls::Acme)),
            Some((target, "tls=cluster")) => (target, Some(Tls::Cluster)),
            Some((target, option)) => {
                let name = option.strip_prefix("tls=secret:").ok_or_else(usage)?;
                (target, Some(Tls::Secret(name.to_owned())))
            }
        };
        let (location, port) = target.rsplit_once(':').ok_or_else(usage)?;
        let (host, path) = location.split_once('/').unwrap_or((location, ""));
        let route = Self {
            host: host.to_ascii_lowercase(),
            path: format!("/{}", path.trim_end_matches('/')),
            is_exact: false,
            port: port.parse().ok().ok_or_else(usage)?,
            tls,
        };
        route.check().map(|()| route)
    }
}

impl fmt::Display for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}:{}", self.host, self.path.trim_end_matches('/'), self.port)?;
        self.tls.iter().try_for_each(|tls| write!(f, ",tls={tls}"))
    }
}

impl fmt::Display for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Acme => f.write_str("acme"),
            Self::Cluster => f.write_str("cluster"),
            Self::Secret(name) => write!(f, "secret:{name}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_route_prints_what_it_parses() {
        for text in [
            "a.example:80",
            "a.example/api/v1:8080,tls=acme",
            "*.a:1,tls=secret:c",
            "*:80",
            "*.a.b:1,tls=cluster",
        ] {
            assert_eq!(text.parse::<Route>().expect(text).to_string(), text);
        }
        assert_eq!(
            "A.example/x/:80".parse::<Route>().expect("valid").to_string(),
            "a.example/x:80"
        );
        for text in [
            "",
            "a",
            "a:0",
            "a:x",
            ":80",
            "a b:80",
            "a/\r:80",
            "*.a:1,tls=acme",
            "a:1,x",
            "*:1,tls=cluster",
            "*.lan:1,tls=cluster",
            "192.0.2.1:1,tls=cluster",
        ] {
            assert!(text.parse::<Route>().is_err(), "{text:?}");
        }
    }
}
