//! An open repository, and its maintenance: locks, checks, repairs and expiry.
//!
//! Invariant: a backup expires only after a check, and only if a newer, intact one has all of its data.

mod commands;
mod configure;
mod expiry;
pub(super) mod health;
mod integrity;
pub(super) mod locks;
mod retention;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use gossip_core::origin::Origin;
use starling_api::volumes::backups::BackupSummary;

pub(super) use self::expiry::Sweep;
use self::health::Health;
pub(super) use self::integrity::Depth;
use super::catalog::Catalog;
use super::manifest::Item;
use super::moves::Moves;
use super::operation::Progress;
use super::restic::{Restic, Site};
use super::{Backups, history};
use crate::error::ServiceError;

/// The items of the manifests that were read, by backup. Reading one takes a run of restic.
#[derive(Clone, Debug, Default)]
pub(super) struct KnownItems(Arc<Mutex<BTreeMap<String, Arc<[Item]>>>>);

impl KnownItems {
    pub(super) fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Arc<[Item]>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(super) struct Backup {
    pub(super) summary: BackupSummary,
    /// `None` if its manifest cannot be read.
    pub(super) items: Option<Vec<Item>>,
    /// Its snapshots that lack data.
    pub(super) lost: BTreeSet<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Quality {
    Damaged,
    /// Its backup command has failed.
    Doubtful,
    Good,
}

impl Backup {
    /// `None` if the item was not saved.
    pub(super) fn quality(&self, item: &Item) -> Option<Quality> {
        Some(match item.content()? {
            _ if item.snapshot().is_some_and(|id| self.lost.contains(id)) => Quality::Damaged,
            content if content.defect.is_some() => Quality::Doubtful,
            _ => Quality::Good,
        })
    }

    pub(super) fn items(&self) -> &[Item] {
        self.items.as_deref().unwrap_or_default()
    }
}

pub(super) struct Repository<'a> {
    backups: &'a Backups,
    progress: &'a Progress,
    site: Site,
    pub(super) restic: Restic,
    pub(super) catalog: Catalog,
    /// This cluster's id, and where it comes from.
    pub(super) cluster: String,
    pub(super) origin: Origin,
    pub(super) health: Health,
    moves: Moves,
    /// The snapshots that the last check could not read.
    unreadable: Vec<String>,
    /// The packs of which it has complained.
    suspects: BTreeSet<String>,
    /// The snapshots that a running backup needs. It shares those of images with earlier ones.
    pub(super) in_use: Vec<String>,
}

impl<'a> Repository<'a> {
    pub(super) async fn open(
        backups: &'a Backups,
        site: Site,
        progress: &'a Progress,
    ) -> Result<Self, ServiceError> {
        let mut repository = Self::unread(backups, site, progress).await?;
        repository.reload().await.map(|()| repository)
    }

    /// It also removes stale locks, and waits a while for an exclusive one.
    pub(super) async fn open_to_write(
        backups: &'a Backups,
        site: Site,
        progress: &'a Progress,
    ) -> Result<Self, ServiceError> {
        super::refuse_in_drill(&backups.agent, "writes nothing to the repository").await?;
        progress.say("opening the repository".to_owned());
        let mut repository = Self::unread(backups, site, progress).await?;
        let (locks, catalog) =
            tokio::try_join!(repository.restic.list("locks"), Catalog::read(&repository.restic))?;
        repository.set_catalog(catalog);
        repository.members().await?;
        if !locks.is_empty() {
            repository.clear_locks(locks::Need::Shared).await?;
            repository.reload().await?;
        }
        Ok(repository)
    }

    async fn unread(
        backups: &'a Backups,
        site: Site,
        progress: &'a Progress,
    ) -> Result<Self, ServiceError> {
        let (origin, health) = backups
            .agent
            .store
            .look(|core, _| (core.state().restore_origin().cloned(), Health::of(core)))
            .await?;
        Ok(Self {
            restic: Restic::new(&backups.agent, &site).await?,
            catalog: Catalog::default(),
            cluster: backups.agent.facts.cluster.to_string(),
            origin: origin.unwrap_or_default(),
            health: if backups.is_configured(&site).await { health } else { Health::default() },
            in_use: Vec::new(),
            unreadable: Vec::new(),
            suspects: BTreeSet::new(),
            moves: backups.agent.store.look(|core, _| Moves::of(core)).await?,
            backups,
            progress,
            site,
        })
    }

    pub(super) async fn reload(&mut self) -> Result<(), ServiceError> {
        Catalog::read(&self.restic).await.map(|catalog| self.set_catalog(catalog))
    }

    fn set_catalog(&mut self, catalog: Catalog) {
        self.catalog = catalog;
        self.backups.known_items.lock().retain(|id, _| self.catalog.manifest_of(id).is_some());
    }

    /// Those of all clusters, oldest first, with what the last maintenance found.
    pub(super) fn summaries(&self) -> Vec<BackupSummary> {
        let mut all = self.catalog.backups();
        for backup in &mut all {
            backup.damaged = self.health.damaged.contains(&backup.id);
            backup.last_copy_of =
                self.health.last_copies.get(&backup.id).cloned().unwrap_or_default();
        }
        all
    }

    /// The backups that lead to this cluster, newest first.
    pub(super) fn own_history(&self) -> Vec<BackupSummary> {
        history::of(&self.summaries(), &self.cluster, &self.origin.ancestors)
    }

    pub(super) async fn items(&self, backup: &BackupSummary) -> Result<Arc<[Item]>, ServiceError> {
        if let Some(known) = self.backups.known_items.lock().get(&backup.id) {
            return Ok(Arc::clone(known));
        }
        let items = Arc::from(self.catalog.load(&self.restic, backup).await?.items);
        self.backups.known_items.lock().insert(backup.id.clone(), Arc::clone(&items));
        Ok(items)
    }

    /// Each path has the node that it is on now.
    pub(super) async fn read_all(&self, summaries: Vec<BackupSummary>) -> Vec<Backup> {
        let mut all = Vec::new();
        for summary in summaries {
            let mut items = self.items(&summary).await.ok().map(|items| items.to_vec());
            items.iter_mut().flatten().for_each(|item| item.node = self.moves.node_of(item));
            let snapshots = items.iter().flatten().filter_map(Item::snapshot);
            let lost =
                snapshots.filter(|id| self.health.lost.contains(*id)).map(str::to_owned).collect();
            all.push(Backup { summary, items, lost });
        }
        all
    }

    /// Set if it is a path of this node.
    fn directory(&self) -> Option<&Path> {
        (self.site.node == Some(self.backups.agent.facts.node))
            .then(|| self.site.repository.location.as_ref())
    }

    /// Replicates what was found, if this is still the cluster's repository.
    pub(super) async fn save_health(&self) {
        if self.backups.is_configured(&self.site).await {
            let found = self.health.clone();
            health::edit(&self.backups.agent, move |old| Health {
                verify_schedule: old.verify_schedule,
                ..found.clone()
            })
            .await;
        }
    }
}
