//! What can be wrong with a node that is still reachable. Each node advertises its own conditions.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// A node without any is fit.
pub type NodeConditions = BTreeSet<NodeCondition>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum NodeCondition {
    DiskHung,
    DiskReadOnly,
    DiskFull,
    MemoryPressure,
    PidPressure,
    /// Its tunnel gets no reply from most of the members that its agent reaches.
    TunnelDown,
    /// Another program has one of its ingress ports.
    PortClosed,
    ClockSkew,
    /// A condition of a later version.
    #[serde(other)]
    Unknown,
}

impl NodeCondition {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::DiskHung => "disk-hung",
            Self::DiskReadOnly => "disk-read-only",
            Self::DiskFull => "disk-full",
            Self::MemoryPressure => "memory-pressure",
            Self::PidPressure => "pid-pressure",
            Self::TunnelDown => "tunnel-down",
            Self::PortClosed => "port-closed",
            Self::ClockSkew => "clock-skew",
            Self::Unknown => "unknown",
        }
    }

    /// Why the node cannot start a task. With any other condition it is only the last choice.
    pub fn refusal(self) -> Option<&'static str> {
        match self {
            Self::DiskHung => Some("its disk does not respond"),
            Self::DiskReadOnly => Some("its disk is read-only"),
            Self::DiskFull => Some("its disk is full"),
            _ => None,
        }
    }

    /// Whether the node can neither restart its tasks nor record their ends.
    pub fn is_disk_failure(self) -> bool {
        matches!(self, Self::DiskHung | Self::DiskReadOnly)
    }

    /// Whether its ingress may fail. A node that stores no records has outdated routes.
    pub fn affects_ingress(self) -> bool {
        self.refusal().is_some() || matches!(self, Self::TunnelDown | Self::PortClosed)
    }

    /// Whether a task is worse off there. The other nodes' ingress ports still reach it.
    pub fn affects_tasks(self) -> bool {
        self != Self::PortClosed
    }
}
