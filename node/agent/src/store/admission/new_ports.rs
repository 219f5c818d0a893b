//! Decides from the members' reports whether a limited token gets its new ports. Pure.

use std::collections::BTreeMap;

use starling_api::text::few;
use starling_api::types::Complaint;

use super::Port;
use super::ownership::taken;
use crate::error::{ErrorKind, ServiceError};

/// Hosts run their own services below this port.
pub(super) const FIRST_USER_PORT: u16 = 1024;

/// The name of a member, and what it knows about some ports.
pub(crate) type HostReport = (String, HostPorts);

#[derive(Debug)]
pub(crate) enum HostPorts {
    InUse(Vec<Port>),
    Unreachable,
    /// It runs a released agent.
    Unsupported,
}

/// The ports that a limited token takes, each with whether every host must confirm that it is free.
#[derive(Debug, Default)]
pub(crate) struct NewPorts(pub(super) BTreeMap<Port, bool>);

impl FromIterator<Self> for NewPorts {
    fn from_iter<T: IntoIterator<Item = Self>>(all: T) -> Self {
        Self(all.into_iter().flat_map(|ports| ports.0).collect())
    }
}

impl NewPorts {
    pub(crate) fn list(&self) -> Vec<Port> {
        self.0.keys().copied().collect()
    }

    /// Returns a notice about the hosts that could not be checked.
    pub(crate) fn check(&self, hosts: &[HostReport]) -> Result<Option<String>, ServiceError> {
        let (mut unchecked, strict) =
            (Vec::new(), self.0.iter().find(|(_, is_strict)| **is_strict));
        for (name, report) in hosts.iter().filter(|_| !self.0.is_empty()) {
            match (report, strict) {
                (HostPorts::InUse(ports), _) => {
                    if let Some(port) = ports.iter().find(|port| self.0.contains_key(port)) {
                        return Err(taken(port, format!("a program of {name} listens on it")));
                    }
                }
                (HostPorts::Unreachable, Some((port, _))) => {
                    let complaint = Complaint::new("unreachable_node", format!("cannot check whether {name} uses {port}"))
                        .hint("try again when it is reachable, or ask an admin to list the port in the namespace's policy");
                    return Err(ServiceError::new(ErrorKind::Upstream, complaint));
                }
                (HostPorts::Unreachable | HostPorts::Unsupported, _) => {
                    unchecked.push(name.clone())
                }
            }
        }
        Ok((!unchecked.is_empty())
            .then(|| format!("its ports were not checked on {}", few(unchecked).join(", "))))
    }
}
