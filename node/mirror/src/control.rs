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
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct VolumePlan {
    pub size: u64,
    /// It applies only while this node is the primary of that term.
    pub goal: Option<(Term, Goal)>,
    /// The main processes of the tasks that use it here, as far as the agent knows them.
    #[serde(default)]
    pub tasks: BTreeSet<i32>,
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
    /// For how many milliseconds each peer has been silent. It lacks those that were never heard.
    pub silence: BTreeMap<NodeId, u64>,
    pub links: BTreeMap<NodeId, LinkStatus>,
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
