//! What the start of a replica needs from its host, and only that host can check.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::GroupSpec;
use crate::container::{LanEndpoint, MountSpec, PortSpec};
use crate::fact::Lack;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum HostNeed {
    /// The host has their address, and no other program has them.
    Ports(PortSpec),
    /// A system path exists, and the node permits its use.
    Path {
        path: String,
        is_written: bool,
    },
    Device(String),
    /// An interface is on that LAN.
    Lan(LanEndpoint),
}

/// A need that a node cannot meet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnmetNeed {
    /// The need as text, so that a card with a later kind of need can still be read.
    pub need: String,
    pub lack: Lack,
}

impl fmt::Display for HostNeed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ports(port) => {
                write!(f, "port {}/{}", port.host_span(), if port.udp { "udp" } else { "tcp" })?;
                port.host_ip.map_or(Ok(()), |address| write!(f, " of {address}"))
            }
            Self::Path { path, is_written: true } => write!(f, "{path} for writing"),
            Self::Path { path, is_written: false } => f.write_str(path),
            Self::Device(path) => write!(f, "the device {path}"),
            Self::Lan(own) => write!(f, "the address {} on the LAN {}", own.address, own.subnet),
        }
    }
}

impl GroupSpec {
    pub fn host_needs(&self) -> Vec<HostNeed> {
        let mut all = Vec::new();
        for container in self.tasks.iter().filter_map(|task| task.run.container()) {
            let ports = container.published_ports().filter(|port| port.host != 0);
            all.extend(ports.map(HostNeed::Ports));
            all.extend(container.mounts.iter().filter_map(|mount| match mount {
                MountSpec::Bind { source, read_only, .. } if mount.is_system_path() => {
                    Some(HostNeed::Path { path: source.clone(), is_written: !read_only })
                }
                _ => None,
            }));
            all.extend(container.devices.iter().map(|own| HostNeed::Device(own.source.clone())));
            all.extend(container.networking.lans.values().cloned().map(HostNeed::Lan));
        }
        all
    }

    /// What the group would lack on a node with these unmet needs.
    pub fn lack_among<'a>(&self, unmet: &'a [UnmetNeed]) -> Option<&'a Lack> {
        unmet.first()?;
        let mut needs = self.host_needs().into_iter().map(|need| need.to_string());
        needs.find_map(|need| Some(&unmet.iter().find(|own| own.need == need)?.lack))
    }
}
