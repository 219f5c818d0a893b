//! Replicated objects: named values, such as secrets, that any member may change.
//!
//! An object has the same Automerge documents as a job. They list its versions, each a counter and
//! the hash of a [`Body`]. The id derives from the name, so concurrent creation is a conflict like
//! any other. A deletion is a version without data, and a later version reuses the name.
//!
//! Invariant: a superseded version stays superseded whatever arrives later. Each node can therefore
//! drop its body and keys without asking the others.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::codec::{self, CodecError, blob};
use crate::compact::CompactMap;
use crate::id::{ContentHash, JobId, NodeId};
use crate::job::slot::{COUNTER_MAX, Generation};
use crate::job::spec::reference;
use crate::moment::WallTime;
use crate::replica::intent::JobIntent;

/// The longest kind, namespace or name in a stored body.
pub const NAME_BYTES_MAX: usize = 255;

/// Identifies an object's documents. It is hashed in another domain than the id of any job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ObjectId(pub JobId);

/// The kinds that this version uses. Bodies of other kinds are replicated all the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    /// An encrypted value for tasks.
    Secret,
    /// An unencrypted value for tasks.
    Config,
    /// The encrypted `USER:PASSWORD` of the registry that it is named after.
    Registry,
    /// The [`VolumeSettings`](crate::volume::VolumeSettings) of a volume.
    Volume,
    /// The [`Quota`](crate::quota::Quota) of a namespace. Its name is empty.
    Quota,
    /// The hash and the rights of an access token.
    Token,
    /// A framework that receives offers.
    Framework,
    /// The weight of a framework role.
    Role,
    /// A group of Marathon applications.
    Group,
    /// The [`NetworkSettings`](crate::overlay::NetworkSettings) of a network.
    Network,
    /// The cluster's [`OverlaySettings`](crate::overlay::OverlaySettings).
    Overlay,
    /// An encrypted ACME account or authority, or the certificate or the orders of a host name.
    Acme,
    /// A Kubernetes object, as JSON.
    Kubernetes,
    /// A container or service of the Docker Engine API, as JSON.
    Docker,
    /// The encrypted earlier value of a secret or config; see [`Retained`](crate::object_ref::Retained).
    Retained,
    /// The record of a Compose project, as JSON.
    Project,
    /// An encrypted chunk of what one revision of a Compose project runs.
    Revision,
    /// The [`Policy`](crate::namespace::Policy) of a namespace. Its name is empty.
    Namespace,
    /// The [`Mirror`](crate::mirror::Mirror) of a replicated volume.
    Mirror,
    /// The encrypted repository, password and schedule of the backups.
    Backup,
    /// How the last backups ended.
    BackupStatus,
    /// The encrypted URL and the format of an alert receiver.
    Alert,
    /// The alerts that are firing, and those that wait for delivery.
    AlertState,
    /// The syslog server that receives the output of tasks.
    Syslog,
    /// The [`ClusterSettings`](crate::settings::ClusterSettings).
    Settings,
    /// Where a restored cluster comes from.
    Origin,
    /// The latest [`Upgrade`](crate::upgrade::Upgrade).
    Upgrade,
    /// The encrypted address and credentials of the store that votes for replicated volumes.
    Tiebreaker,
    /// The latest [`Reboot`](crate::reboot::Reboot), and the progress of each node.
    Reboot,
    /// An encrypted listener, registry setting or proxy, for the nodes that have none of their own.
    NodeDefaults,
}

impl Kind {
    /// The stored spelling.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Secret => "secret",
            Self::Config => "config",
            Self::Registry => "registry",
            Self::Volume => "volume",
            Self::Quota => "quota",
            Self::Token => "token",
            Self::Framework => "framework",
            Self::Role => "role",
            Self::Group => "group",
            Self::Network => "network",
            Self::Overlay => "overlay",
            Self::Acme => "acme",
            Self::Kubernetes => "kubernetes",
            Self::Docker => "docker",
            Self::Retained => "retained",
            Self::Project => "project",
            Self::Revision => "revision",
            Self::Namespace => "namespace",
            Self::Mirror => "mirror",
            Self::Backup => "backup",
            Self::BackupStatus => "backup-status",
            Self::Alert => "alert",
            Self::AlertState => "alert-state",
            Self::Syslog => "syslog",
            Self::Settings => "settings",
            Self::Origin => "origin",
            Self::Upgrade => "upgrade",
            Self::Tiebreaker => "tiebreaker",
            Self::Reboot => "reboot",
            Self::NodeDefaults => "node-defaults",
        }
    }

    /// Whether the data of its bodies is ciphertext.
    pub fn is_encrypted(self) -> bool {
        matches!(
            self,
            Self::Secret
                | Self::Registry
                | Self::Acme
                | Self::Retained
                | Self::Revision
                | Self::Backup
                | Self::Alert
                | Self::Tiebreaker
                | Self::NodeDefaults
        )
    }
}

/// The full name of an object.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ObjectName {
    /// Text instead of a [`Kind`], so that later versions can add kinds.
    pub kind: String,
    pub namespace: String,
    pub name: String,
}

impl ObjectName {
    pub fn new(kind: Kind, namespace: &str, name: &str) -> Self {
        Self { kind: kind.as_str().into(), namespace: namespace.into(), name: name.into() }
    }

    pub fn id(&self) -> ObjectId {
        ObjectId(JobId::of(b"starling object 1\0", &[self.parts().join("\0").as_bytes()]))
    }

    fn parts(&self) -> [&str; 3] {
        [&self.kind, &self.namespace, &self.name]
    }
}

impl fmt::Display for ObjectName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.kind, reference(&self.namespace, &self.name))
    }
}

/// A CBOR byte string.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Blob(#[serde(with = "blob")] pub Vec<u8>);

/// The content of one version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Body {
    pub object: ObjectName,
    /// The counter of its version. It lets a body be dropped after the document forgot its hash.
    pub counter: u64,
    /// When it was written, by its author's clock.
    pub at: WallTime,
    /// `None` marks a deletion.
    pub data: Option<Blob>,
}

impl Body {
    /// Its version and its stored form.
    pub fn encode(&self) -> Result<(Generation, Vec<u8>), CodecError> {
        let bytes = codec::to_cbor(self)?;
        Ok((Generation { counter: self.counter, spec: ContentHash::of(&bytes) }, bytes))
    }

    /// The value of an unencrypted kind. `None` for a deletion or for data of another shape.
    pub fn value<T: serde::de::DeserializeOwned>(&self) -> Option<T> {
        codec::from_cbor(&self.data.as_ref()?.0).ok()
    }

    /// Reverses [`Self::encode`]. Unknown fields are ignored, but count in the hash.
    pub fn decode(bytes: &[u8]) -> Result<(Generation, Self), CodecError> {
        let body: Self = codec::from_cbor(bytes)?;
        let is_valid = |part: &str| part.len() <= NAME_BYTES_MAX && !part.contains('\0');
        if body.counter > COUNTER_MAX || !body.object.parts().into_iter().all(is_valid) {
            return Err(CodecError::Decode("invalid object name or version".to_owned()));
        }
        Ok((Generation { counter: body.counter, spec: ContentHash::of(bytes) }, body))
    }
}

/// An Automerge change. It names the log that made it, so a checkpoint can copy it unchanged.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectChange {
    pub object: ObjectId,
    /// Which of its documents; see [`Generation::chapter`].
    pub chapter: u64,
    pub start: u64,
    pub nonce: u64,
    pub change: Blob,
}

/// The key of one version, sealed for each of some members.
///
/// Keys are not part of the body, so adding a member creates neither a version nor a conflict.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectKeys {
    pub object: ObjectId,
    pub version: Generation,
    pub sealed: BTreeMap<NodeId, Blob>,
    /// The nodes whose removal the author had seen. A member must have seen these removals before
    /// it passes the key on, or it could take a removed node for a new one.
    pub removals: BTreeSet<NodeId>,
}

/// One part of an object. Parts may arrive in any order.
#[derive(Clone, Debug, PartialEq)]
pub enum ObjectUpdate {
    Body(Generation, Arc<Body>),
    Keys(ObjectKeys),
    /// All that its documents contain now.
    History(Arc<JobIntent>),
}

/// Whether a later version has replaced `version`.
pub(crate) fn is_superseded(history: &JobIntent, version: &Generation) -> bool {
    version.chapter() < history.oldest_chapter()
        || history.seen.iter().any(|(later, it)| it == version && it.counter < later.counter)
}

/// The merged state of one object.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Object {
    history: Arc<JobIntent>,
    bodies: CompactMap<Generation, Arc<Body>>,
    keys: CompactMap<Generation, Keyring>,
}

/// The union of the [`ObjectKeys`] of one version.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Keyring {
    /// Several members may have sealed the key for the same node.
    pub sealed: BTreeMap<NodeId, BTreeSet<Blob>>,
    pub removals: BTreeSet<NodeId>,
}

impl Object {
    pub(crate) fn apply(&mut self, update: ObjectUpdate) {
        match update {
            ObjectUpdate::Body(version, body) => self.bodies.insert(version, body),
            ObjectUpdate::Keys(keys) => {
                let mut keyring = self.keys.get(&keys.version).cloned().unwrap_or_default();
                keyring.removals.extend(keys.removals);
                for (node, key) in keys.sealed {
                    keyring.sealed.entry(node).or_default().insert(key);
                }
                self.keys.insert(keys.version, keyring);
            }
            ObjectUpdate::History(history) => self.history = history,
        }
        self.bodies.retain(|version, _| !is_superseded(&self.history, version));
        self.keys.retain(|version, _| !is_superseded(&self.history, version));
    }

    /// The versions that nothing has replaced, the greatest first.
    pub fn heads(&self) -> impl Iterator<Item = (Generation, &Arc<Body>)> {
        let all = self.bodies.iter().rev().map(|(version, body)| (*version, body));
        all.filter(|(version, _)| self.history.generations.contains(version))
    }

    /// The version in effect, unless the object is deleted. A value beats a concurrent deletion.
    pub fn current(&self) -> Option<(Generation, &Arc<Body>)> {
        self.heads().find(|(_, body)| body.data.is_some())
    }

    /// Whether it was changed concurrently. Two deletions do not conflict.
    pub fn has_conflict(&self) -> bool {
        self.current().is_some() && self.heads().count() > 1
    }

    /// Whether a newer body has arrived ahead of the change that makes it a version.
    pub fn is_incomplete(&self) -> bool {
        self.bodies.iter().any(|(version, _)| version.counter >= self.next_counter())
    }

    /// The counter of the next version.
    pub fn next_counter(&self) -> u64 {
        self.history.generation().map_or(1, |last| last.counter.saturating_add(1))
    }

    /// The node that wrote a version.
    pub fn author(&self, version: &Generation) -> Option<&NodeId> {
        self.history.authors.get(version)
    }

    /// The sealed keys of an encrypted version.
    pub fn keyring(&self, version: &Generation) -> Option<&Keyring> {
        self.keys.get(version)
    }
}
