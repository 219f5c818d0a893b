//! Lists, verifies and deletes backups. The coordinator does what must not overlap with a backup.

use std::collections::BTreeSet;

use starling_api::types::Complaint;
use starling_api::volumes::backups::{
    BackupList, BackupQuery, BackupReport, BackupState, PruneReport, PruneRequest,
};

use super::{Depth, Repository, Sweep, health};
use crate::access::Principal;
use crate::agent::stream::ByteStream;
use crate::backups::operation::{Call, Progress};
use crate::backups::restic::Site;
use crate::backups::{Backups, catalog, cause, failed, history, status};
use crate::error::{Gone, ServiceError};
use crate::host::clock::wall_now;

impl Backups {
    pub(crate) async fn list(
        &self,
        principal: &Principal,
        query: BackupQuery,
    ) -> Result<BackupList, ServiceError> {
        let site = self.site(principal, query.repository).await?;
        let mut items = Repository::open(self, site, &Progress::NONE).await?.summaries();
        items.retain(|backup| backup.id.starts_with(query.id.as_deref().unwrap_or_default()));
        Ok(BackupList { items })
    }

    pub(crate) async fn inspect(
        &self,
        principal: &Principal,
        query: BackupQuery,
    ) -> Result<BackupReport, ServiceError> {
        let site = self.site(principal, query.repository).await?;
        Repository::open(self, site, &Progress::NONE)
            .await?
            .report(query.id.as_deref())
            .await
            .map(|(report, _)| report)
    }

    /// Checks that a backup has all its snapshots, and reads all data of the repository.
    pub(crate) async fn verify(
        &self,
        principal: &Principal,
        query: BackupQuery,
    ) -> Result<ByteStream, ServiceError> {
        let site = self.site(principal, query.repository).await?;
        let node = if self.is_configured(&site).await {
            self.maintainer().await?
        } else {
            self.agent.facts.node
        };
        Ok(self.stream(move |backups, progress| async move {
            backups.call::<BackupReport>(node, Call::Verify(site, query.id), &progress).await
        }))
    }

    pub(crate) async fn prune(
        &self,
        principal: &Principal,
        request: PruneRequest,
    ) -> Result<ByteStream, ServiceError> {
        let (site, node) = (self.site(principal, None).await?, self.maintainer().await?);
        self.agent.audit(principal, "prune_backups", &request.ids.join(" "));
        Ok(self.stream(move |backups, progress| async move {
            backups.call::<PruneReport>(node, Call::Prune(site, request), &progress).await
        }))
    }

    async fn maintainer(&self) -> Result<gossip_core::id::NodeId, Gone> {
        self.agent
            .store
            .look(|core, _| {
                Some(status::coordinator(core))
                    .filter(|node| !core.is_lost(node))
                    .unwrap_or(core.me())
            })
            .await
    }

    pub(in crate::backups) async fn verify_here(
        &self,
        site: Site,
        id: Option<&str>,
        progress: &Progress,
    ) -> Result<BackupReport, ServiceError> {
        let _alone = self.turn(progress).await;
        let mut repository = Repository::open(self, site, progress).await?;
        repository.catalog.find(id)?;
        repository.check(Depth::All).await?;
        repository.record_check().await;
        if let Some(warning) = repository.health.damage_warning() {
            let (why, hint) = warning.split_once("; fix: ").unwrap_or_default();
            return Err(failed(why).hint(hint));
        }
        repository.report(id).await.and_then(|(report, snapshots)| snapshots.map(|()| report))
    }

    /// If it cannot finish, the same part is read the next time.
    pub(in crate::backups) async fn verify_next_part(&self) {
        let (_alone, progress) = (self.turn(&Progress::NONE).await, Progress::NONE);
        health::edit(&self.agent, |old| health::Health { verify_started: wall_now().0, ..old })
            .await;
        let checked = async {
            let mut repository =
                Repository::open(self, self.configured().await?.site(), &progress).await?;
            repository.check(Depth::NextPart).await?;
            repository.record_check().await;
            Ok(())
        };
        if let Err(error) = checked.await {
            status::note_problem(&self.agent, format!("could not be verified: {}", cause(error)))
                .await;
        }
    }

    pub(in crate::backups) async fn prune_here(
        &self,
        site: Site,
        request: PruneRequest,
        progress: &Progress,
    ) -> Result<PruneReport, ServiceError> {
        let (_alone, configured) = (self.turn(progress).await, self.configured().await?);
        // Between two runs of restic, a backup has no lock.
        if let Some(node) = self
            .agent
            .store
            .look(|core, now| status::report(core, now.wall).running)
            .await?
            .filter(|node| *node != self.agent.facts.name)
        {
            return Err(
                failed(format!("{node} is running a backup")).hint("try again when it has ended")
            );
        }
        let mut repository = Repository::open_to_write(self, site, progress).await?;
        let removed = match request.ids.is_empty() {
            true => repository.make_room(configured.settings.keep, None).await,
            false => repository.remove_named(&request).await,
        };
        let kept = repository
            .summaries()
            .into_iter()
            .filter(|backup| request.ids.is_empty() && !backup.last_copy_of.is_empty());
        let notices = kept.map(|backup| {
            format!(
                "kept {}: it has the last good copy of {}",
                backup.id,
                backup.last_copy_of.join(", ")
            )
        });
        let notices = notices
            .chain(
                repository
                    .health
                    .damage_warning()
                    .map(|warning| format!("no space was freed, because {warning}")),
            )
            .collect();
        if removed.as_ref().is_ok_and(|ids| !ids.is_empty()) {
            let complete = repository
                .own_history()
                .into_iter()
                .find(|backup| backup.state == BackupState::Complete);
            status::note_remaining(&self.agent, complete.map(|backup| backup.time)).await;
        }
        repository.close().await;
        Ok(PruneReport { removed: Vec::from_iter(removed?), notices })
    }
}

impl Repository<'_> {
    /// Also returns whether its snapshots exist.
    async fn report(
        &self,
        id: Option<&str>,
    ) -> Result<(BackupReport, Result<(), ServiceError>), ServiceError> {
        let backup = self.catalog.find(id)?;
        let manifest = self.catalog.load(&self.restic, &backup).await?;
        Ok((manifest.report(backup), self.catalog.check_snapshots(&manifest.items)))
    }

    async fn remove_named(
        &mut self,
        request: &PruneRequest,
    ) -> Result<BTreeSet<String>, ServiceError> {
        let find = |id: &String| match id.is_empty() {
            true => Err(catalog::no_such_backup(Some(id))),
            false => self.catalog.find(Some(id)).map(|backup| backup.id),
        };
        let doomed = request.ids.iter().map(find).collect::<Result<BTreeSet<_>, _>>()?;
        if !request.force {
            self.diagnose().await.map_err(|error| {
                error.because("it is unknown which backups are intact; --force deletes anyway")
            })?;
        }
        for head in history::heads(&self.summaries()).into_iter().filter(|_| !request.force) {
            let line = history::of(&self.summaries(), &head.cluster, &head.restored_from);
            if !line.iter().any(|backup| doomed.contains(&backup.id)) {
                continue;
            }
            let mut line = self.read_all(line).await;
            let current = line[0].items().to_vec();
            // The user has chosen, so an older copy will do.
            line.sort_by_key(|backup| doomed.contains(&backup.summary.id));
            if let Some((id, names)) =
                self.last_copies((&line, &current), &doomed).await?.pop_first()
            {
                let complaint = Complaint::new(
                    "last_copy",
                    format!("backup {id} has the last good copy of {}", names.join(", ")),
                );
                return Err(ServiceError::conflict(
                    complaint.hint("nothing was deleted; --force deletes it anyway"),
                ));
            }
        }
        self.remove(&doomed, None, Sweep::Thorough).await.map(|()| doomed)
    }
}
