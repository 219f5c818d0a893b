//! The policy of a namespace: what callers below admin may run in it.
//!
//! The default allows what released agents allow, except preemption in other namespaces.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::job::container::{PARTS_MAX, check_dns_name};
use crate::job::labels::shown;
use crate::job::resource_set::Ports;

const ENTRY_BYTES_MAX: usize = 255;

/// `None` allows anything, and an empty list nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Policy {
    /// The ports of nodes that it may publish.
    #[serde(deserialize_with = "valid_ranges")]
    pub ports: Option<Ports>,
    /// The hosts of its routes. No other namespace's token can take these.
    pub hosts: Option<BTreeSet<String>>,
    pub preemption: Preemption,
    pub host_network: bool,
    pub processes: bool,
    /// Each is a `USER[:GROUP]` of the node that a plain process may run as.
    pub process_users: BTreeSet<String>,
    /// Each is a `HOST[/PATH]` that the names of its images may start with.
    pub registries: Option<BTreeSet<String>>,
    /// Its quota then counts a task's memory limit, if that is above its reservation.
    pub require_memory_limit: bool,
    /// Whether other namespaces may reach its default network, subject to NetworkPolicies.
    pub open: bool,
}

/// Whose tasks a [confined](crate::spec::JobSpec::confined) job may preempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Preemption {
    Never,
    Namespace,
    Cluster,
}

pub(crate) static DEFAULT: Policy = Policy {
    ports: None,
    hosts: None,
    preemption: Preemption::Namespace,
    host_network: true,
    processes: true,
    process_users: BTreeSet::new(),
    registries: None,
    require_memory_limit: false,
    open: false,
};

impl Default for Policy {
    fn default() -> Self {
        DEFAULT.clone()
    }
}

impl Policy {
    /// For an untrusted team.
    pub fn restricted() -> Self {
        Self {
            ports: Some(Ports::default()),
            hosts: Some(BTreeSet::new()),
            preemption: Preemption::Namespace,
            host_network: false,
            processes: false,
            process_users: BTreeSet::new(),
            registries: Some(["docker.io/library", "localhost"].map(str::to_owned).into()),
            require_memory_limit: true,
            open: false,
        }
    }

    /// Whether it lists all of these ports.
    pub fn lists_ports(&self, ports: &Ports) -> bool {
        self.ports.as_ref().is_some_and(|listed| ports.without(listed).ranges().is_empty())
    }

    pub fn allows_ports(&self, ports: &Ports) -> bool {
        self.ports.is_none() || self.lists_ports(ports)
    }

    /// The range that nodes choose from is listed for that purpose. Fixed ports could exhaust it.
    pub fn allows_fixed_port(&self, port: u16) -> bool {
        let (port, chosen) = (Ports::from_iter([port]), crate::pool::ports().1.ports());
        self.allows_ports(&port) && !(self.lists_ports(&chosen) && port.without(&chosen) != port)
    }

    /// Whether it lists this host or its wildcard.
    pub fn lists_host(&self, host: &str) -> bool {
        self.hosts.iter().flatten().any(|listed| covers(listed, host))
    }

    /// `repository` is the `HOST/PATH` of an image.
    pub fn allows_repository(&self, repository: &str) -> bool {
        let contains = |prefix: &String| {
            repository
                .strip_prefix(prefix)
                .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        };
        self.registries.as_ref().is_none_or(|listed| listed.iter().any(contains))
    }

    pub fn check(&self) -> Result<(), String> {
        if self.ports.as_ref().is_some_and(|ports| ports.ranges().len() > PARTS_MAX) {
            return Err(format!("ports: at most {PARTS_MAX} ranges are allowed"));
        }
        check_list("hosts", self.hosts.as_ref(), "a lower-case NAME, *.DOMAIN or *", |host| {
            host == "*"
                || (host == host.to_lowercase()
                    && check_dns_name(host.strip_prefix("*.").unwrap_or(host)).is_ok())
        })?;
        check_list(
            "process_users",
            Some(&self.process_users),
            "a USER[:GROUP] other than root",
            |user| {
                let is_name = |part: &str| {
                    !part.is_empty()
                        && part
                            .bytes()
                            .all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
                };
                user.splitn(2, ':')
                    .all(|part| is_name(part) && part != "root" && part.parse() != Ok(0_u64))
            },
        )?;
        check_list(
            "registries",
            self.registries.as_ref(),
            "HOST[/PATH], such as ghcr.io/team",
            |registry| {
                let (host, path) = registry.split_once('/').unwrap_or((registry, "any"));
                let has_only = |text: &str, signs: &[u8]| {
                    !text.is_empty()
                        && text.bytes().all(|byte| {
                            byte.is_ascii_lowercase()
                                || byte.is_ascii_digit()
                                || signs.contains(&byte)
                        })
                };
                (host == "localhost" || host.contains(['.', ':']))
                    && has_only(host, b".-:[]")
                    && path.split('/').all(|part| has_only(part, b"._-"))
            },
        )
    }
}

/// [`Ports`] itself would drop a reversed range.
fn valid_ranges<'de, D: serde::Deserializer<'de>>(from: D) -> Result<Option<Ports>, D::Error> {
    let ranges = Option::<Vec<(u16, u16)>>::deserialize(from)?;
    match ranges.iter().flatten().find(|(first, last)| !(1..=*last).contains(first)) {
        Some((first, last)) => {
            Err(serde::de::Error::custom(format!("{first}-{last} is not a range of ports")))
        }
        None => Ok(ranges.map(Ports::from)),
    }
}

fn check_list(
    field: &str,
    list: Option<&BTreeSet<String>>,
    expected: &str,
    is_valid: impl Fn(&str) -> bool,
) -> Result<(), String> {
    if list.is_some_and(|list| list.len() > PARTS_MAX) {
        return Err(format!("{field}: at most {PARTS_MAX} entries are allowed"));
    }
    match list.into_iter().flatten().find(|entry| entry.len() > ENTRY_BYTES_MAX || !is_valid(entry))
    {
        Some(entry) => Err(format!("{field}: {:?} is not valid; use {expected}", shown(entry))),
        None => Ok(()),
    }
}

/// Whether `pattern` is this host or its wildcard. As in the proxy, a wildcard stands for one label.
/// The catch-all `*` owns no names.
pub fn covers(pattern: &str, host: &str) -> bool {
    let domains = pattern.strip_prefix("*.").zip(host.split_once('.'));
    pattern.eq_ignore_ascii_case(host)
        || domains.is_some_and(|(own, (_, other))| own.eq_ignore_ascii_case(other))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wildcard_covers_one_label() {
        let hosts = [
            "pay.shop.test",
            "PAY.Shop.test",
            "*.shop.test",
            "shop.test",
            "a.b.shop.test",
            "a.myshop.test",
        ];
        assert_eq!(
            hosts.map(|host| covers("*.shop.test", host)),
            [true, true, true, false, false, false]
        );
        assert!(!covers("*", "shop.test"));
    }

    #[test]
    fn a_registry_matches_whole_path_segments() {
        let names = [
            "docker.io/library/nginx",
            "localhost/a",
            "docker.io/library2/a",
            "localhost:5000/a",
            "localhost.test/a",
        ];
        assert_eq!(
            names.map(|name| Policy::restricted().allows_repository(name)),
            [true, true, false, false, false]
        );
    }

    #[test]
    fn no_policy_gives_out_root() {
        let check = |user: &str| {
            Policy { process_users: [user.to_owned()].into(), ..Policy::restricted() }
                .check()
                .is_ok()
        };
        assert_eq!(
            ["spark:100", "root", "00", "+0", "spark:root", ""].map(check),
            [true, false, false, false, false, false]
        );
    }
}
