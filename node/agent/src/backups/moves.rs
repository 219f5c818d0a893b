//! What a replacement or a restore has moved from an old node. A path keeps its backups by this.

use std::collections::{BTreeMap, BTreeSet};

use gossip_core::id::{JobId, NodeId};
use gossip_core::object::{Kind, ObjectName};
use serde::{Deserialize, Serialize};
use starling_core::Core;

use super::manifest::Item;

const PREFIX: &str = "replace-";

/// It has what a repeated replacement cannot derive from the state.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Record {
    pub(super) new: Option<NodeId>,
    /// The paths that are in place, each with its snapshot.
    pub(super) paths: BTreeMap<String, Option<String>>,
    /// The volume copies that another node has taken over.
    pub(super) copies: BTreeSet<u64>,
    /// The jobs that were stopped, to start them again.
    pub(super) stopped: BTreeSet<JobId>,
    /// From then on, tasks may have changed the paths.
    pub(super) has_moved_jobs: bool,
}

impl Record {
    pub(super) fn object(old: &NodeId) -> ObjectName {
        ObjectName::new(Kind::BackupStatus, "", &format!("{PREFIX}{old}"))
    }

    /// Whether tasks already follow the new node.
    pub(super) fn is_binding(&self) -> bool {
        self.has_moved_jobs || !self.copies.is_empty()
    }
}

pub(super) struct Moves(BTreeMap<NodeId, Record>);

impl Moves {
    pub(super) fn of(core: &Core) -> Self {
        let all = core
            .state()
            .values::<Record>(Kind::BackupStatus)
            .filter(|(_, record)| record.has_moved_jobs);
        Self(
            all.filter_map(|(name, record)| {
                Some((name.name.strip_prefix(PREFIX)?.parse().ok()?, record))
            })
            .collect(),
        )
    }

    pub(super) fn node_of(&self, item: &Item) -> NodeId {
        let next = |node: &NodeId| {
            self.0.get(node).filter(|record| record.paths.contains_key(&item.source.name()))?.new
        };
        std::iter::successors(Some(item.node), next)
            .take(self.0.len() + 1)
            .last()
            .unwrap_or(item.node)
    }
}
