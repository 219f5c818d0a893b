//! Replicated volumes: their settings, and what each node reports of its copy.
//!
//! Reports only guide placement. The mirrors' own record decides which copy may be written.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::id::NodeId;
use crate::moment::WallTime;
use crate::object::{Kind, ObjectName};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replication {
    pub copies: u8,
    /// With fewer copies in sync, writes wait.
    pub min_copies: u8,
    /// That of the file system.
    pub size: u64,
    /// Its copies take only the space that the data needs, and their disks limit that.
    #[serde(default, rename = "elastic", skip_serializing_if = "std::ops::Not::not")]
    pub is_elastic: bool,
    /// How long a replica may be away before it is rebuilt elsewhere.
    #[serde(default = "default_rebuild_after")]
    pub rebuild_after_s: u32,
}

/// Longer than a server takes to reboot.
pub const fn default_rebuild_after() -> u32 {
    300
}

/// The space that a copy of this size takes, with its checksums.
pub const fn disk_bytes(size: u64) -> u64 {
    size.saturating_add(size / 512)
}

/// What a node with elastic volumes holds back of a disk of this size, for the writes that are under way
/// when the disk fills.
pub fn cushion_bytes(disk: u64) -> u64 {
    (disk / 32).clamp(128 << 20, 1 << 30)
}

/// What the checksums of a copy have revealed, in blocks of 4 KiB.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Damage {
    /// Wrong or unreadable, and not repaired yet.
    pub damaged_blocks: u64,
    /// The count starts over after 30 days without a repair.
    pub repaired_blocks: u64,
    /// Overwritten although no checksum said which copy was right. Their old content is kept.
    pub conflicting_blocks: u64,
}

/// The value of a mirror's object. Deleting the object deletes all copies.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mirror {
    /// Random, so a later volume of the same name is another mirror.
    pub id: u64,
    pub namespace: String,
    pub name: String,
    pub replication: Replication,
    pub created: WallTime,
    /// The plain copy that it was converted from.
    pub replaces: Option<u64>,
    /// The target of `volume move`. It lapses with that term, so a failover is not undone.
    pub move_to: Option<(NodeId, u64)>,
}

impl Mirror {
    pub fn object(&self) -> ObjectName {
        object(self.id)
    }
}

/// Only agents write these, so they belong to no namespace.
pub fn object(id: u64) -> ObjectName {
    ObjectName::new(Kind::Mirror, "", &format!("{id:016x}"))
}

/// It exists while the cluster has a tie-breaker.
pub fn tiebreaker_object() -> ObjectName {
    ObjectName::new(Kind::Tiebreaker, "", "")
}

impl crate::state::State {
    /// Why each of these nodes cannot use the tie-breaker, by the node's name.
    pub fn tiebreaker_errors(&self, is_meant: impl Fn(&NodeId) -> bool) -> Vec<(&str, &str)> {
        let is_set = self.version_of(&tiebreaker_object()).is_some();
        let cards = self.nodes().filter(|(node, _)| is_set && is_meant(node));
        let failing = cards.filter_map(|(_, card)| {
            let mut reports = card.volumes.values().filter_map(|copy| copy.mirror.as_deref());
            Some((&*card.name, reports.find_map(|own| own.tiebreaker_error.as_deref())?))
        });
        failing.collect()
    }

    /// How many of these nodes can vote for a volume, plus the tie-breaker if it works for them.
    pub fn voters_among(&self, is_meant: impl Fn(&NodeId) -> bool) -> usize {
        let has_tiebreaker = self.version_of(&tiebreaker_object()).is_some()
            && self.tiebreaker_errors(&is_meant).is_empty();
        let able = self.nodes().filter(|(node, card)| card.mirror_port.is_some() && is_meant(node));
        able.count() + usize::from(has_tiebreaker)
    }
}

/// Where its files are below `DATA/run/volumes`, while it is mounted.
pub fn directory(id: u64) -> String {
    format!(".mirror-{id:016x}/data")
}

/// A node's copy, and the newest record that it knows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MirrorCopy {
    /// Rises with each new primary.
    pub term: u64,
    pub primary: Option<NodeId>,
    pub in_sync: BTreeSet<NodeId>,
    pub holders: BTreeSet<NodeId>,
    pub voters: BTreeSet<NodeId>,
    /// Whether the tie-breaker votes beside those two.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_tiebreaker: bool,
    /// Why this node cannot use the tie-breaker.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tiebreaker_error: Option<String>,
    pub is_diverged: bool,
    /// Whether tasks may use it.
    pub is_mounted: bool,
    /// Its lease has lapsed, so its I/O waits and its tasks are paused.
    pub is_held: bool,
    /// Its primary is unmounting it only to mount it again, so its tasks restart in place.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_remounting: bool,
    pub damage: Damage,
    /// The rest is set on the primary. This is the size of the file system.
    pub size: u64,
    /// The space that an elastic volume's data takes, rounded up.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub needed: Option<u64>,
    /// The copies whose disks are much slower than another's.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub slow: BTreeSet<NodeId>,
    /// The holders and voters that reply, and have all writes if they are holders.
    pub connected: BTreeSet<NodeId>,
    /// The progress of each resync, in percent.
    pub syncing: BTreeMap<NodeId, u8>,
}

impl MirrorCopy {
    /// Whether the voters that pass the test can choose a primary, with the tie-breaker if it votes.
    pub fn has_majority(&self, is_left: impl Fn(&NodeId) -> bool) -> bool {
        let left = self.voters.iter().filter(|node| is_left(node)).count();
        2 * (left + usize::from(self.has_tiebreaker)) > self.voters.len()
    }
}
