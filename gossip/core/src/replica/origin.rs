//! Which backup a cluster was restored from, and whether it is only a drill.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::container::{MountSpec, NetworkSpec};
use crate::id::NodeId;
use crate::moment::WallTime;
use crate::object::{Kind, ObjectName};
use crate::spec::TaskSpec;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Origin {
    /// The restored backup, then the one that its cluster was restored from, and so on.
    pub ancestors: Vec<Ancestor>,
    /// The original cluster's members.
    pub members: BTreeMap<NodeId, FormerMember>,
    /// A drill has no effect outside the cluster.
    pub is_drill: bool,
    /// Set once it is production.
    pub since: Option<WallTime>,
    /// Whether the original cluster still answered then.
    pub is_fork: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ancestor {
    pub cluster: String,
    pub id: String,
    pub time: WallTime,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FormerMember {
    pub name: String,
    pub addresses: Vec<String>,
}

impl Origin {
    pub fn object() -> ObjectName {
        ObjectName::new(Kind::Origin, "", "")
    }

    /// Whether a scheduled run is this cluster's to start. The original has had the earlier ones.
    pub fn owns_run(&self, due: WallTime) -> bool {
        !self.is_drill && self.since.is_none_or(|since| since <= due)
    }
}

/// Why a drill cannot run the task. Only a node in the cluster network has the packet filter.
pub fn drill_obstacle(task: &TaskSpec, has_filter: bool) -> Option<String> {
    let escapes = |mount: &MountSpec| match mount {
        MountSpec::Share { read_only: false, .. } => Some("writes to a share"),
        MountSpec::Bind { source, .. } => ["/run", "/var/run", "/dev"]
            .into_iter()
            .any(|system| std::path::Path::new(source).starts_with(system))
            .then_some("mounts the host's sockets or devices"),
        _ => None,
    };
    let reason = match task.run.container() {
        None => "is not a container",
        Some(own) if own.network == NetworkSpec::Host => "uses the host's network",
        Some(own) if !own.networking.lans.is_empty() => "is on the LAN",
        Some(own) if !own.trust.is_empty() => "has privileges on its host",
        Some(own) if own.network == NetworkSpec::Bridge && !has_filter => {
            "is on a node without the cluster network"
        }
        Some(own) => own.mounts.iter().find_map(escapes)?,
    };
    Some(format!(
        "a drill cannot confine a task that {reason}; it starts after `starling backup promote`"
    ))
}
