//! The one document that a project has. It outlives `down`.

use std::collections::BTreeSet;
use std::path::Path;

use gossip_core::id::JobId;
use serde::{Deserialize, Serialize};
use starling_core::project_order::Order;

use super::follow::Follow;
use super::{Home, Hostnames};
use crate::file::checkout::Checkout;
use crate::file::resources::ProfileNeeds;
use crate::file::revision::{Guard, History, Source};
use crate::file::storage::{FILES, Layout, Parts, is_within};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ProjectRecord {
    pub order: Order,
    /// Set while agents of the previous release may run. Their documents then override this one.
    pub is_shared: bool,
    pub home: Option<Home>,
    /// The replicas that were removed while their job stays, for its anonymous volumes.
    pub removed: BTreeSet<(JobId, u32)>,
    /// The paths of the home node that its services have written. Backups include them after `down` too.
    pub data_paths: BTreeSet<String>,
    /// Its Compose files on the home node, and the files that go with them, for backups.
    pub definitions: BTreeSet<String>,
    pub checkouts: Vec<Checkout>,
    pub hostnames: Hostnames,
    pub profiles: ProfileNeeds,
    pub storage: StorageRecord,
    pub history: History,
    pub guard: Option<Guard>,
    pub follow: Follow,
}

/// Where a project's data is.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct StorageRecord {
    pub copies: Option<u8>,
    pub layout: Layout,
    /// The id of the conversion that is under way.
    pub conversion: Option<u32>,
    /// The relative paths that no admin of the home node has put into the volume. That node's own
    /// paths of these names may belong to anyone, and are not outdated.
    #[serde(skip_serializing_if = "Layout::is_empty")]
    pub remote: Layout,
}

impl StorageRecord {
    /// Updates `remote` before these parts enter the layout.
    pub fn note_parts(&mut self, parts: &Parts, is_local_admin: bool) {
        let (layout, remote) = (&self.layout, &mut self.remote);
        remote.0.retain(|part, _| layout.0.contains_key(part));
        let paths =
            parts.iter().filter(|(part, wanted)| wanted.is_inside && part.starts_with(FILES));
        for (part, _) in paths {
            if is_local_admin {
                remote.0.retain(|inner, _| !is_within(inner, part));
            } else if layout.has(part) {
                continue;
            } else {
                for inner in layout.inside_below(part) {
                    remote.0.insert(inner.clone(), remote.has(&inner));
                }
            }
            remote.0.insert(part.clone(), !is_local_admin);
        }
        if remote.inside().next().is_none() {
            remote.0.clear();
        }
    }
}

impl ProjectRecord {
    /// The start of its key. The project's name follows.
    pub const PREFIX: &str = "project/";
    const DATA_PATHS_MAX: usize = 256;

    /// Records an `up` of services that write these paths. Above the limit, earlier paths are forgotten.
    pub fn note_up(&mut self, home: &Home, paths: &BTreeSet<String>) {
        if self.home.as_ref().is_some_and(|old| old.node != home.node)
            || self.data_paths.union(paths).count() > Self::DATA_PATHS_MAX
        {
            self.data_paths.clear();
            self.definitions.clear();
        }
        self.data_paths.extend(paths.iter().cloned());
        self.home = Some(home.clone());
    }

    /// The repository, checkout or other client whose next deployment replaces a file that is sent as text.
    pub fn owner(&self) -> Option<Source> {
        let followed = self.follow.git.as_ref().map(|git| Source::Git {
            url: git.source.url.clone(),
            commit: self.follow.commit.clone().unwrap_or_default(),
        });
        let last = self.history.origin().filter(|own| !matches!(own, Source::Git { .. }));
        followed.or(last.cloned())
    }

    /// The directories from which it was deployed. The home stands in for one that was not recorded.
    pub fn known_checkouts(&self) -> Vec<Checkout> {
        let Some(home) = &self.home else { return Vec::new() };
        let mut all = self.checkouts.clone();
        let machine = home.directory.as_ref().map(|_| home.node.to_string());
        let remote = || home.files.first().and_then(|file| file.parent()).map(Path::to_owned);
        let directory = home.directory.clone().or_else(remote).unwrap_or_default();
        let own = Checkout { machine, directory, ..Checkout::default() };
        if all.is_empty() || (own.machine.is_some() && !all.iter().any(|known| known.is_at(&own))) {
            all.push(own);
        }
        all
    }

    /// A released agent has recorded only the Compose files.
    pub fn definition_files(&self) -> BTreeSet<String> {
        match self.home.clone() {
            Some(Home { directory: Some(directory), files, .. }) if self.definitions.is_empty() => {
                let all = files
                    .into_iter()
                    .chain([directory.join(".env")])
                    .filter(|path| path.is_absolute());
                all.map(|path| path.to_string_lossy().into_owned()).collect()
            }
            _ => self.definitions.clone(),
        }
    }
}
