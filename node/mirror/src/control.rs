//! What the agent and the daemon exchange: one CBOR request and one reply per connection.
//!
//! A daemon may be older than its agent, so fields can only be added, with defaults.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use gossip_core::id::{ClusterId, NodeId};
use serde::{Deserialize, Serialize};

use crate::{Goal, Presence, Record, Term};

/// The daemon reads this from standard input.
#[derive(Clone, Serialize, Deserialize)]
pub struct Config {
    pub node: NodeId,
    pub cluster: ClusterId,
    /// The node's X25519 key.
    pub private_key: [u8; 32],
    pub listen: SocketAddr,
    pub commit: String,
}

impl std::fmt::Debug for Config {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Config").field("listen", &self.listen).finish_non_exhaustive()
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Plan {
    /// Only these nodes may connect.
    pub members: BTreeMap<NodeId, Vec<SocketAddr>>,
    pub removed: BTreeSet<NodeId>,
    pub volumes: BTreeMap<u64, VolumePlan>,
    /// A volume that is merely absent from the plan is never deleted.
    pub deleted: BTreeSet<u64>,
    #[serde(default)]
    pub tiebreaker: Option<crate::tiebreaker::Settings>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct VolumePlan {
    pub size: u64,
    /// It applies only while this node is the primary of that term.
    pub goal: Option<(Term, Goal)>,
    /// The main processes of the tasks that use it here, as far as the agent knows them.
    #[serde(default)]
    pub tasks: BTreeSet<i32>,
    /// Set for an elastic volume, whose copies are sparse.
    #[serde(default)]
    pub usage: Option<Usage>,
    /// The name of the loop device from which an elastic volume is mounted here.
    #[serde(default)]
    pub device: Option<String>,
}

/// The space of an elastic volume's file system, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    /// What each copy's disk must provide for all that it has allocated.
    pub needed: u64,
    /// What it could still allocate on an endless disk.
    pub free: u64,
    /// The most that its namespace's quota lets it need.
    pub allowed: Option<u64>,
}

/// What all copies of a checkpoint have in common. Times are seconds since 1970.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckpointLabel {
    pub id: u64,
    pub name: String,
    /// Whether a project has made it for one of its revisions.
    pub is_automatic: bool,
    pub created_s: u64,
    pub expires_s: u64,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct NewCheckpoint {
    pub label: CheckpointLabel,
    /// If it is set, each copy first removes its other automatic checkpoints.
    pub keeps: Option<BTreeSet<u64>>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CheckpointStatus {
    pub label: CheckpointLabel,
    /// What it takes on the disk.
    pub bytes: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rollback {
    /// The checkpoint to return to.
    pub to: u64,
    /// A checkpoint that must survive it.
    pub keeps: Option<u64>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    Apply(Plan),
    /// Serves the volume at this file of its directory. Any earlier export fails from then on.
    Export(u64, String),
    /// Serves the volume's present blocks at this file of its snapshot's directory.
    Snapshot(u64, String),
    /// Fails unless that snapshot is intact.
    CheckSnapshot(u64),
    /// Gives the volume what was written to that snapshot.
    CommitSnapshot(u64),
    Status,
    Checkpoint(u64, NewCheckpoint),
    RemoveCheckpoint(u64, u64),
    /// The reply's `refusal` is set if it cannot succeed, and has changed nothing.
    RollBack(u64, Rollback),
    Promote(u64),
    /// Deletes a diverged copy.
    Discard(u64),
    Verify(u64),
    Announce(Presence),
    Quit {
        hands_over: bool,
    },
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Status {
    pub node: NodeId,
    pub listen: SocketAddr,
    pub commit: String,
    pub volumes: BTreeMap<u64, VolumeStatus>,
    #[serde(default)]
    pub(crate) refusal: Option<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct VolumeStatus {
    pub record: Option<Record>,
    /// Of this node's image, if it has one.
    pub size: Option<u64>,
    pub is_in_sync: bool,
    pub is_diverged: bool,
    /// The image is in the middle of a resync, and is no valid file system.
    pub is_incomplete: bool,
    pub may_serve: bool,
    /// An export without a lease holds its I/O.
    pub is_exported: bool,
    pub is_scrubbing: bool,
    /// Its primary is another node, which has not agreed to this node's exit.
    pub is_needed: bool,
    pub damage: gossip_core::mirror::Damage,
    /// The copies whose disks are much slower than another's.
    pub slow: BTreeSet<NodeId>,
    /// The most space that the disks can give an elastic volume, and the node that has no more.
    pub limit: Option<(u64, NodeId)>,
    pub checkpoints: Vec<CheckpointStatus>,
    /// For how many milliseconds each peer has been silent. It lacks those that were never heard.
    pub silence: BTreeMap<NodeId, u64>,
    pub links: BTreeMap<NodeId, LinkStatus>,
    /// Why this node cannot use the tie-breaker.
    pub tiebreaker_error: Option<String>,
    /// Why the volume is closed for now.
    pub error: Option<String>,
}

/// A replica, as its primary sees it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LinkStatus {
    pub is_current: bool,
    /// Set during a resync.
    pub percent: Option<u8>,
    /// Set from a request to verify until the copies are scrubbed and equal.
    pub is_verifying: bool,
    /// The blocks that differed since that request, although no checksum said which was right.
    pub conflicts: u64,
    pub error: Option<String>,
}
