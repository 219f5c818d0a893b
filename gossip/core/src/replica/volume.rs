//! Volumes: the copies that each node states on its card, and the settings that users write.
//!
//! A copy has one writer, its node, so a move has one commit point:
//!
//! ```text
//! source:  Current ─▶ Copying ─▶ Frozen ─▶ HandedOver ─────────────▶ Deleting
//! target:             Incoming ─────────────────────────▶ Current
//! ```
//!
//! The source writes `HandedOver` only after the target has verified its copy on disk. Before
//! that record the source's copy is authoritative, and after it the target's.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::id::{ContentHash, JobId, NodeId};
use crate::moment::WallTime;
use crate::object::{Kind, ObjectName};
use crate::slot::GroupName;
use crate::spec::DEFAULT_NAMESPACE;

/// The most copies on one node. They are all on its card, which must fit one record.
pub const COPIES_MAX: usize = 1000;

/// Starts the name of a directory that is not simply named after its volume.
const PREFIX: &str = "v.";

/// A node's copies, by directory name.
pub type Copies = BTreeMap<String, VolumeCopy>;

/// One directory of a volume on one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeCopy {
    pub name: String,
    /// One namespace. A volume from before level 4 may have several, or none until it is used.
    pub namespaces: BTreeSet<String>,
    /// Stays the same when the copy moves.
    pub id: u64,
    /// Orders the copies of a volume: a later one has a greater epoch.
    pub epoch: u64,
    /// The replicas whose data it holds. Empty once another copy has replaced it.
    pub replicas: BTreeSet<u32>,
    pub creator: Creator,
    pub state: CopyState,
    /// Counts the moves that were started. An incoming copy has its source's count.
    pub moves: u64,
    /// Why the last move failed, or is being retried.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    pub created: WallTime,
    #[serde(default)]
    pub on_disk: OnDisk,
    /// Set while the directory fails its check.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub missing: Option<Missing>,
    /// Whether tasks have only ever mounted it read-only.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unwritten: bool,
    /// Whether this anonymous volume outlives its job: another job has mounted it, or a removal kept it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub inherited: bool,
    /// Of a removed copy: the members that may have started to use it before they saw the removal.
    /// The data stays until each has confirmed that it did not.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub unconfirmed: BTreeSet<NodeId>,
    /// Set for a copy of a replicated volume. All of those have the mirror's id.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mirror: Option<Box<crate::mirror::MirrorCopy>>,
    /// No task may use it, because it is being converted to or from a replicated volume.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub converting: bool,
}

/// What is known of a copy's directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum OnDisk {
    /// It should exist, but has no identity yet: it was adopted, or recorded before level 5.
    #[default]
    Unidentified,
    /// It has yet to be created. No other copy's directory is ever created.
    Planned,
    /// It was last seen with this fingerprint.
    Identified(u64),
}

/// Why a recorded copy cannot be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Missing {
    Absent,
    Replaced,
}

impl std::fmt::Display for Missing {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Absent => "its directory does not exist",
            Self::Replaced => "another directory is in its place",
        })
    }
}

/// Whose data a copy holds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Creator {
    /// All tasks share it.
    User,
    /// The service or gang of this name. Each of its replicas may have a copy.
    Replicas(String),
    /// A global service, which has a copy on each node. Other jobs do not follow it.
    EachNode,
    /// An anonymous volume of this job's lineage.
    Anonymous { origin: JobId, group: GroupName },
}

/// See the module's diagram.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CopyState {
    /// Created with a claim whose task has not started yet.
    Provisional,
    Current,
    /// Tasks use it while it is sent to that node.
    Copying(NodeId),
    /// No task may use it, because the last changes are being sent to that node.
    Frozen(NodeId),
    /// That node's copy is authoritative.
    HandedOver(NodeId),
    /// Being received from that node, or imported if it is the holder itself.
    Incoming(NodeId),
    Deleting,
}

impl CopyState {
    /// Whether a task may run in the copy.
    pub fn is_usable(self) -> bool {
        matches!(self, Self::Provisional | Self::Current | Self::Copying(_))
    }

    /// The node that the copy is moving to.
    pub fn target(self) -> Option<NodeId> {
        match self {
            Self::Copying(to) | Self::Frozen(to) | Self::HandedOver(to) => Some(to),
            _ => None,
        }
    }
}

impl VolumeCopy {
    /// A current copy for replica 1 that belongs to no namespace.
    pub fn new(holder: &NodeId, name: &str, created: WallTime) -> Self {
        Self {
            name: name.to_owned(),
            namespaces: BTreeSet::new(),
            id: short_hash(&format!("{holder} {name} {}", created.0)),
            epoch: 1,
            replicas: BTreeSet::from([1]),
            creator: Creator::User,
            state: CopyState::Current,
            moves: 0,
            error: None,
            created,
            on_disk: OnDisk::Planned,
            missing: None,
            unwritten: false,
            inherited: false,
            unconfirmed: BTreeSet::new(),
            mirror: None,
            converting: false,
        }
    }

    /// The same in a namespace, after the volume's copies up to `epoch`.
    #[must_use]
    pub fn in_namespace(self, namespace: &str, epoch: u64) -> Self {
        Self {
            id: short_hash(&format!("{} {namespace} {epoch}", self.id)),
            namespaces: BTreeSet::from([namespace.to_owned()]),
            epoch: epoch.saturating_add(1),
            ..self
        }
    }

    pub fn is_anonymous(&self) -> bool {
        matches!(self.creator, Creator::Anonymous { .. })
    }

    /// Whether a task may run in it.
    pub fn is_usable(&self) -> bool {
        self.state.is_usable()
            && self.missing.is_none()
            && !self.converting
            && self.mirror.as_ref().is_none_or(|mirror| mirror.is_mounted)
    }

    pub fn is_remounting(&self) -> bool {
        self.mirror.as_ref().is_some_and(|mirror| mirror.is_remounting)
    }

    /// Takes the fingerprint of its directory, or why that failed its check. True if that is news.
    pub fn note_check(&mut self, result: Result<u64, Missing>) -> bool {
        let before = (self.on_disk, self.missing);
        self.on_disk = result.map_or(self.on_disk, OnDisk::Identified);
        self.missing = result.err();
        before != (self.on_disk, self.missing)
    }

    /// Whether a mount of this name means this copy's volume.
    pub fn answers_to(&self, name: &str) -> bool {
        self.name == name || (self.name.len() == name.len() + 1 && mount_name(&self.name) == name)
    }

    /// A directory for it beside `others`. The default namespace keeps the plain name where it
    /// can. Other names contain a hash of the namespace, so they can be adopted without a journal.
    pub fn directory(&self, others: &Copies) -> String {
        let namespace = self.namespaces.first().map_or(DEFAULT_NAMESPACE, String::as_str);
        let is_plain = namespace == DEFAULT_NAMESPACE && !self.name.starts_with(PREFIX);
        if (is_plain || self.is_anonymous()) && !others.contains_key(&self.name) {
            return self.name.clone();
        }
        format!("{PREFIX}{}.{:016x}.{}", namespace_tag(namespace), self.id, self.name)
    }
}

/// The origin of the job that an anonymous volume of this name belongs to.
pub fn anonymous_owner(name: &str) -> Option<JobId> {
    name.split_once('-').filter(|(_, rest)| rest.len() == 32)?.0.parse().ok()
}

/// The name by which other jobs mount a volume. For an anonymous one it is 64 hex digits, as under
/// Docker, because its own name is too long for a mount.
pub fn mount_name(name: &str) -> String {
    if anonymous_owner(name).is_some() { name.replace('-', "") } else { name.to_owned() }
}

/// The document of the Kubernetes claim for a volume.
pub fn claim_object(namespace: &str, name: &str) -> ObjectName {
    ObjectName::new(Kind::Kubernetes, namespace, &format!("persistentvolumeclaims/{name}"))
}

fn short_hash(text: &str) -> u64 {
    let hash = ContentHash::of(text.as_bytes());
    u64::from_be_bytes(hash.as_bytes().first_chunk().copied().unwrap_or_default())
}

/// How a namespace appears in directory names.
pub fn namespace_tag(namespace: &str) -> String {
    format!("{:012x}", short_hash(namespace) >> 16)
}

/// The volume's name in a directory name, and the [`namespace_tag`] if it has one.
pub fn parse_directory(directory: &str) -> (&str, Option<&str>) {
    let parts = directory.strip_prefix(PREFIX).map(|it| it.splitn(3, '.').collect::<Vec<_>>());
    match parts.as_deref() {
        Some([tag, id, name]) if tag.len() == 12 && id.len() == 16 => (name, Some(tag)),
        _ => (directory, None),
    }
}

/// The value of a volume's object.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct VolumeSettings {
    /// Whether a task may start with an empty copy on any node.
    pub cache: bool,
    /// Whether a command created it, so that all tasks share one copy.
    pub declared: bool,
    /// The ids of the copies that the user gave up.
    pub abandoned: BTreeSet<u64>,
}

impl VolumeSettings {
    /// Before level 5, only `volume create` wrote settings that abandon nothing.
    pub fn is_declared(&self) -> bool {
        self.declared || self.abandoned.is_empty()
    }

    /// Merges concurrent versions. A volume is a cache only if all agree.
    #[must_use]
    pub fn merge(mut self, other: Self) -> Self {
        self.cache &= other.cache;
        self.declared = self.is_declared() || other.is_declared();
        self.abandoned.extend(other.abandoned);
        self
    }
}
