//! Requests and replies for volumes.

pub mod backups;
pub mod checkpoints;
pub mod replication;

use gossip_core::slot::check_name;
use gossip_core::spec::DEFAULT_NAMESPACE;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
pub use starling_core::view::mirror_views::{MirrorState, MirrorView};
pub use starling_core::view::volume_views::{CopyRole, CopyView, VolumeView};

use crate::types::Complaint;

/// The longest name in a mount. An anonymous volume's name is one byte longer.
pub const NAME_BYTES_MAX: usize = 64;

/// A new volume.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CreateVolume {
    /// `NAME` or `NAMESPACE/NAME`.
    pub name: String,
    /// Its home. Without one, the first task that uses it decides.
    pub node: Option<String>,
    /// Lets tasks start with an empty copy on any node.
    #[serde(default)]
    pub cache: bool,
    /// Makes it a replicated volume.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replication: Option<replication::ReplicationRequest>,
}

/// Moves a volume, and the tasks that use it.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct MoveVolume {
    /// The new home. Naming the current one cancels a move.
    pub node: String,
    /// Which copy, if the volume has several.
    pub from: Option<String>,
}

/// Selects the copy on one node.
#[derive(Clone, Debug, Default, Deserialize, JsonSchema)]
pub struct CopyQuery {
    pub node: Option<String>,
}

#[derive(Clone, Debug, Default, Deserialize, JsonSchema)]
pub struct ExportVolumeQuery {
    pub node: Option<String>,
    /// The id of a copy, where a node has several.
    pub copy: Option<String>,
}

#[derive(Clone, Debug, Default, Deserialize, JsonSchema)]
pub struct RemoveVolumeQuery {
    /// Delete only this node's copy.
    pub node: Option<String>,
    /// Delete it also if several nodes have independent copies.
    #[serde(default)]
    pub all_nodes: bool,
    /// Ignore users that are not active, and do not wait for unreachable members.
    #[serde(default)]
    pub force: bool,
}

impl RemoveVolumeQuery {
    pub const ALL_COPIES: Self = Self { node: None, all_nodes: true, force: false };
}

#[derive(Clone, Debug, Default, Deserialize, JsonSchema)]
pub struct ImportVolumeQuery {
    /// The home of a new volume, or the node whose copy is filled.
    pub node: Option<String>,
    /// Replace the data of an existing volume that no task is using.
    #[serde(default)]
    pub replace: bool,
}

#[derive(Clone, Copy, Debug, Default, Deserialize, JsonSchema)]
pub struct VolumesQuery {
    /// Ask each node how large its copies are.
    #[serde(default)]
    pub sizes: bool,
}

#[derive(Clone, Copy, Debug, Deserialize, JsonSchema)]
pub struct PruneVolumesQuery {
    /// Delete the volumes instead of only listing them.
    #[serde(default)]
    pub force: bool,
    /// Include named volumes.
    #[serde(default)]
    pub all: bool,
    /// Include volumes that have data on other nodes.
    #[serde(default)]
    pub all_nodes: bool,
}

/// The volumes that a request changed or removed.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct VolumeReport {
    pub volumes: Vec<String>,
    pub notices: Vec<String>,
}

/// The volumes whose data the removal of a node gives up.
pub fn given_up_with(node: gossip_core::id::NodeId, all: &[VolumeView]) -> Vec<String> {
    let has_all = |copy: &CopyView| {
        copy.mirror.as_ref().is_some_and(|mirror| mirror.state <= MirrorState::InSync)
    };
    let is_there =
        |copy: &CopyView| copy.node_id == node && (copy.state != CopyRole::Moving || has_all(copy));
    let takes_over = |copy: &CopyView| copy.node_id != node && has_all(copy);
    let there = all.iter().filter(|volume| {
        !volume.cache && volume.copies.iter().any(is_there) && !volume.copies.iter().any(takes_over)
    });
    there.map(VolumeView::reference).collect()
}

/// Refuses the removal of a node that would give up these volumes.
pub fn unaccepted_loss(node: &str, volumes: Vec<String>) -> Complaint {
    Complaint::new("node_has_volumes", format!("{node} was not removed"))
        .because(format!(
            "tasks would start without the data of {}",
            crate::text::few(volumes).join(", ")
        ))
        .hint(format!(
            "`starling node drain {node} --move-volumes` moves them; if it is dead, \
             `starling node replace {node}` restores them; --force gives them up"
        ))
}

/// Splits `NAME` or `NAMESPACE/NAME`.
pub fn parse_name(text: &str) -> Result<(String, String), Complaint> {
    let (namespace, name) = text.split_once('/').unwrap_or((DEFAULT_NAMESPACE, text));
    let is_valid = check_name(namespace).is_ok()
        && (1..=NAME_BYTES_MAX + 1).contains(&name.len())
        && !name.starts_with('.')
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
    is_valid.then(|| (namespace.to_owned(), name.to_owned())).ok_or_else(invalid_name)
}

pub fn invalid_name() -> Complaint {
    Complaint::new("bad_name", "invalid volume name").hint(format!(
        "use NAME or NAMESPACE/NAME, with up to {NAME_BYTES_MAX} characters from A-Z, a-z, 0-9, \
         '.', '_' and '-'"
    ))
}
