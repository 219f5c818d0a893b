//! The JSON document that makes a set of snapshots a backup. Later versions must read it.

use std::collections::{BTreeMap, BTreeSet};

use gossip_core::container::{architecture_of, local_architecture};
use gossip_core::id::{JobId, NodeId};
use gossip_core::labels::Labels;
use gossip_core::mirror::Replication;
use gossip_core::object::ObjectName;
use gossip_core::pool::Pools;
use gossip_core::spec::{DEFAULT_NAMESPACE, JobSpec, reference};
use gossip_core::volume::VolumeCopy;
use runtime::image::{Digest, Reference};
use runtime::volume::RootMetadata;
use serde::{Deserialize, Serialize};
use starling_api::volumes::backups::{BackupReport, BackupSettings, BackupSummary};

use crate::volumes::Name;

pub(super) const FORMAT: u32 = 1;
/// The name of a single file in its snapshot.
pub(super) const FILE: &str = "file";
pub(super) const IMAGE_FILE: &str = "image.tar";
pub(super) const EXCLUDED: &str = "it is excluded";
pub(super) const DELETED: &str = "it no longer exists";

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Manifest {
    pub(super) format: u32,
    /// Without the repository's credentials.
    pub(super) settings: Option<BackupSettings>,
    /// The first release with backups refuses settings that have it.
    #[serde(default)]
    pub(super) verify_schedule: Option<String>,
    pub(super) nodes: BTreeMap<NodeId, Node>,
    pub(super) jobs: Vec<Job>,
    /// Each with its plaintext in base64. The repository's password protects it.
    pub(super) objects: Vec<(ObjectName, String)>,
    pub(super) items: Vec<Item>,
    /// What failed or was left out, other than items.
    pub(super) failures: Vec<String>,
    pub(super) omitted: BTreeSet<String>,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Node {
    pub(super) name: String,
    pub(super) labels: Labels,
    pub(super) pools: Pools,
    #[serde(default)]
    pub(super) addresses: Vec<String>,
    #[serde(default)]
    pub(super) architecture: Option<String>,
}

/// `None` if the node has not been heard since this agent started.
pub(super) fn architecture(core: &starling_core::Core, node: &NodeId) -> Option<&'static str> {
    if *node == core.me() {
        return Some(local_architecture());
    }
    architecture_of(core.advert_of(node)?.details.as_ref()?.platform.as_ref()?)
}

impl Node {
    pub(super) fn of(card: &gossip_core::fact::NodeCard, architecture: Option<&str>) -> Self {
        Self {
            name: card.name.clone(),
            labels: card.labels.clone(),
            pools: card.pools.clone(),
            addresses: card.addresses.clone(),
            architecture: architecture.map(str::to_owned),
        }
    }
}

/// Tells the same data in two backups. A volume that started empty again has another id.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum DataId {
    Volume(u64),
    Path(NodeId, String),
}

#[derive(Serialize, Deserialize)]
pub(super) struct Job {
    /// The first and the last job of its lineage. Its anonymous volumes are named after the first.
    pub(super) origin: JobId,
    pub(super) last: JobId,
    pub(super) is_over: bool,
    /// Set if it had succeeded.
    pub(super) completions: Option<u32>,
    pub(super) spec: JobSpec,
    /// The nodes whose paths it mounts.
    pub(super) nodes: BTreeSet<NodeId>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Item {
    pub(super) node: NodeId,
    pub(super) source: Source,
    pub(super) outcome: Outcome,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Source {
    Volume {
        copy: Box<VolumeCopy>,
        replication: Option<Replication>,
    },
    /// A directory or file of a host. A job can do without one that is not required.
    Path {
        path: String,
        is_required: bool,
        /// It is not required, but a job writes it. If it exists, a complete backup has it.
        #[serde(default)]
        is_written: bool,
        /// A Compose file, or a file that one names.
        #[serde(default)]
        is_definition: bool,
    },
    Image {
        id: Digest,
        names: Vec<Reference>,
    },
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Outcome {
    Planned,
    Saved(Content),
    Omitted(String),
    Failed(String),
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Content {
    /// An empty directory has none.
    pub(super) snapshot: Option<String>,
    /// The snapshot with the files' own inodes and change times. The next backup skips what it has.
    #[serde(default)]
    pub(super) parent: Option<String>,
    /// Set for a directory.
    pub(super) root: Option<RootMetadata>,
    /// The directories above a path, from its parent up. Null where the agent cannot read one.
    pub(super) ancestors: Vec<Option<RootMetadata>>,
    /// Set for a path that is known not to be on a share.
    #[serde(default)]
    pub(super) is_local: bool,
    /// What a plain directory took on its disk. Zero if that is unknown.
    #[serde(default)]
    pub(super) bytes: u64,
    pub(super) pause_ms: u64,
    /// Why it may be inconsistent for its application.
    pub(super) defect: Option<String>,
}

pub(super) fn name_of(copy: &VolumeCopy) -> Name {
    (
        copy.namespaces.first().map_or(DEFAULT_NAMESPACE, String::as_str).to_owned(),
        copy.name.clone(),
    )
}

impl Source {
    pub(super) fn is_definition(&self) -> bool {
        matches!(self, Self::Path { is_definition: true, .. })
    }

    pub(super) fn name(&self) -> String {
        match self {
            Self::Volume { copy, .. } => reference(&name_of(copy).0, &copy.name),
            Self::Path { path, .. } => path.clone(),
            Self::Image { id, names } => {
                names.first().map_or_else(|| id.to_string(), Reference::to_string)
            }
        }
    }
}

impl std::fmt::Display for Source {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Volume { .. } => write!(f, "volume {}", self.name()),
            Self::Path { path, .. } => f.write_str(path),
            Self::Image { .. } => write!(f, "image {}", self.name()),
        }
    }
}

impl Item {
    /// `None` for an image.
    pub(super) fn data_id(&self) -> Option<DataId> {
        match &self.source {
            Source::Volume { copy, .. } => Some(DataId::Volume(copy.id)),
            Source::Path { path, .. } => Some(DataId::Path(self.node, path.clone())),
            Source::Image { .. } => None,
        }
    }

    pub(super) fn snapshot(&self) -> Option<&str> {
        self.content()?.snapshot.as_deref()
    }

    /// Whether it was saved, and no backup command has failed.
    pub(super) fn is_good(&self) -> bool {
        self.content().is_some_and(|content| content.defect.is_none())
    }

    pub(super) fn failure(&self) -> Option<&str> {
        if let Outcome::Failed(why) = &self.outcome { Some(why) } else { None }
    }

    pub(super) fn content(&self) -> Option<&Content> {
        if let Outcome::Saved(content) = &self.outcome { Some(content) } else { None }
    }
}

impl Manifest {
    pub(super) fn node_name(&self, node: &NodeId) -> &str {
        self.nodes.get(node).map_or("a removed node", |node| &node.name)
    }

    pub(super) fn report(&self, summary: BackupSummary) -> BackupReport {
        let (mut failures, mut omitted) =
            (self.failures.clone(), Vec::from_iter(self.omitted.clone()));
        let [mut volumes, mut directories, mut project_files] = [const { BTreeSet::new() }; 3];
        for Item { node, source, outcome } in &self.items {
            let describe = |why: &str| format!("{source} on {}: {why}", self.node_name(node));
            match outcome {
                Outcome::Saved(_) if source.is_definition() => {
                    _ = project_files.insert(source.name())
                }
                Outcome::Saved(content) => {
                    failures.extend(content.defect.as_deref().map(describe));
                    volumes.extend(matches!(source, Source::Volume { .. }).then(|| source.name()));
                    directories
                        .extend(matches!(source, Source::Path { .. }).then(|| source.name()));
                }
                Outcome::Omitted(why) => omitted.push(describe(why)),
                Outcome::Failed(why) => failures.push(describe(why)),
                Outcome::Planned => failures.push(describe("its node reported no result")),
            }
        }
        let longest_pause_ms = self
            .items
            .iter()
            .filter_map(Item::content)
            .map(|content| content.pause_ms)
            .max()
            .unwrap_or(0);
        BackupReport {
            summary,
            volumes: Vec::from_iter(volumes),
            directories: Vec::from_iter(directories),
            project_files: Vec::from_iter(project_files),
            failures,
            omitted,
            longest_pause_ms,
        }
    }
}
