//! Deletes backups and frees their space, also in a repository that is full.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};

use gossip_core::id::NodeId;
use serde::Deserialize;
use starling_api::text::few;
use starling_api::volumes::backups::{BackupState, BackupSummary, Retention};

use super::locks::Need;
use super::{Backup, Depth, Repository, retention};
use crate::backups::catalog::Snapshot;
use crate::backups::manifest::{DataId, Item};
use crate::backups::restic_errors::Fault;
use crate::backups::{blocking, failed};
use crate::error::ServiceError;
use crate::host::clock::wall_now;

/// A snapshot without a manifest may belong to a backup that is still running.
const ORPHANS_KEPT_MS: u64 = 7 * 24 * 3600 * 1000;
/// Even a deletion must write a lock and an index first. This file keeps the space for them.
const RESERVE: &str = "starling-reserve";
const RESERVE_BYTES_MIN: u64 = 1 << 20;
/// The replicated state lists the last good backup of so many names.
const VOLUMES_MAX: usize = 2000;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::backups) enum Sweep {
    /// Only if a backup is deleted.
    Routine,
    /// In any case, and including what interrupted backups have left.
    Thorough,
}

impl Repository<'_> {
    /// Checks, repairs and applies the retention. Returns the backups that it has deleted.
    pub(in crate::backups) async fn make_room(
        &mut self,
        keep: Retention,
        current: Option<&str>,
    ) -> Result<BTreeSet<String>, ServiceError> {
        self.diagnose().await?;
        self.expire(keep, current, Sweep::Thorough).await
    }

    /// Call it after a check, and after [`Self::assess`] if that has failed. The `current` backup stays,
    /// whatever the clock says.
    pub(in crate::backups) async fn expire(
        &mut self,
        keep: Retention,
        current: Option<&str>,
        sweep: Sweep,
    ) -> Result<BTreeSet<String>, ServiceError> {
        let mut history = self.read_all(self.own_history()).await;
        history.sort_by_key(|backup| Some(&*backup.summary.id) != current);
        let mut expired = self.beyond(keep, &history).await?;
        let restored = Vec::from_iter(
            self.catalog
                .backups()
                .into_iter()
                .flat_map(|backup| backup.restored_from)
                .map(|ancestor| ancestor.id),
        );
        expired.retain(|id| Some(&**id) != current && !restored.contains(id));
        let kept = self
            .last_copies(
                (&history, history.first().map(Backup::items).unwrap_or_default()),
                &expired,
            )
            .await?;
        expired.retain(|id| !kept.contains_key(id));
        self.health.last_copies = kept;
        self.remove(&expired, current, sweep).await.map(|()| expired)
    }

    pub(super) async fn last_copies(
        &self,
        history: (&[Backup], &[Item]),
        doomed: &BTreeSet<String>,
    ) -> Result<BTreeMap<String, Vec<String>>, ServiceError> {
        let members: BTreeSet<NodeId> = self
            .backups
            .agent
            .store
            .look(|core, _| {
                core.state()
                    .nodes()
                    .map(|(node, _)| *node)
                    .filter(|node| !core.is_lost(node))
                    .collect()
            })
            .await?;
        Ok(retention::last_copies(history, doomed, &members)
            .into_iter()
            .map(|(id, names)| (id, few(names)))
            .collect())
    }

    /// A restored cluster inherits its ancestors' backups, unless they live on. The restored one stays.
    fn is_ours(&self, backup: &BackupSummary) -> bool {
        let goes_on = |other: &BackupSummary| {
            other.cluster != self.cluster && Some(other.time) > self.origin.since
        };
        let may_run = self.origin.is_fork
            || self.origin.members.values().all(|member| member.addresses.is_empty());
        let is_restored = self.origin.ancestors.iter().any(|ancestor| ancestor.id == backup.id);
        backup.cluster == self.cluster
            || !(is_restored || may_run || self.catalog.backups().iter().any(goes_on))
    }

    /// The backups that the retention does not keep. Complete and partial ones are counted apart.
    async fn beyond(
        &self,
        keep: Retention,
        history: &[Backup],
    ) -> Result<BTreeSet<String>, ServiceError> {
        #[derive(Deserialize)]
        struct Group {
            remove: Option<Vec<Snapshot>>,
        }
        let ours = Vec::from_iter(
            history.iter().map(|backup| &backup.summary).filter(|backup| self.is_ours(backup)),
        );
        if ours.len() <= keep.last.max(1) as usize {
            return Ok(BTreeSet::new());
        }
        let mut policy = self.restic.command(&[
            "forget",
            "--dry-run",
            "--no-lock",
            "--json",
            "--group-by=paths",
        ]);
        policy.args(
            ours.iter().map(|backup| {
                format!("--tag=backup={},state={}", backup.id, backup.state.as_str())
            }),
        );
        policy.args(
            [
                ("last", keep.last.max(1)),
                ("daily", keep.daily),
                ("weekly", keep.weekly),
                ("monthly", keep.monthly),
            ]
            .map(|(unit, count)| format!("--keep-{unit}={count}")),
        );
        let output = self.restic.run(policy, "applying the retention", self.progress).await?;
        let groups = serde_json::from_slice::<Vec<Group>>(&output).map_err(failed)?;
        let mut expired: BTreeSet<_> = groups
            .iter()
            .flat_map(|group| group.remove.iter().flatten())
            .map(|snapshot| snapshot.value("backup").to_owned())
            .collect();
        // Partial backups that are older than every complete one would otherwise stay for good.
        let oldest = ours.iter().rposition(|backup| {
            backup.state == BackupState::Complete && !expired.contains(&backup.id)
        });
        expired.extend(
            oldest.into_iter().flat_map(|at| &ours[at + 1..]).map(|backup| backup.id.clone()),
        );
        Ok(expired)
    }

    pub(super) async fn remove(
        &mut self,
        removed: &BTreeSet<String>,
        current: Option<&str>,
        sweep: Sweep,
    ) -> Result<(), ServiceError> {
        if removed.is_empty() && sweep == Sweep::Routine {
            return Ok(());
        }
        self.clear_locks(Need::Exclusive).await?;
        self.release_reserve().await;
        let mut kept = self.read_all(self.own_history()).await;
        kept.retain(|backup| {
            !removed.contains(&backup.summary.id) && self.is_ours(&backup.summary)
        });
        let is_abandoned = |snapshot: &Snapshot| {
            let is_old = snapshot
                .value("time")
                .parse()
                .is_ok_and(|time| wall_now().0.saturating_sub(time) > ORPHANS_KEPT_MS);
            snapshot.value("cluster") == self.cluster
                && Some(snapshot.value("backup")) != current
                && (is_old || sweep == Sweep::Thorough)
        };
        // The manifests go first, so that an interruption leaves no backup without its data.
        let (manifests, data): (Vec<_>, Vec<_>) =
            retention::unneeded(&self.catalog, &kept, removed, is_abandoned)
                .into_iter()
                .filter(|snapshot| !self.in_use.iter().any(|id| snapshot.id.starts_with(id)))
                .partition(|snapshot| snapshot.summary().is_some());
        for snapshots in [manifests, data]
            .map(|all| Vec::from_iter(all.into_iter().map(|snapshot| snapshot.id.clone())))
        {
            for ids in snapshots.chunks(1000) {
                let mut command = self.restic.command(&["forget"]);
                command.args(ids);
                self.restic.run(command, "deleting backups", self.progress).await?;
                self.catalog.snapshots.retain(|snapshot| !ids.contains(&snapshot.id));
            }
        }
        self.health.damaged.retain(|id| !removed.contains(id));
        // restic refuses to prune while a snapshot lacks data.
        if self.health.damage.is_none() || self.check(Depth::Structure).await? {
            self.prune(sweep).await?;
        }
        self.keep_reserve().await;
        Ok(())
    }

    /// Repacking needs free space. Without it, only the packs that are entirely unused go.
    async fn prune(&self, sweep: Sweep) -> Result<(), ServiceError> {
        let label = "freeing space";
        let without_repacking = || {
            self.restic.run(
                self.restic.command(&["prune", "--max-repack-size=0"]),
                label,
                self.progress,
            )
        };
        if sweep == Sweep::Thorough {
            without_repacking().await?;
        }
        match self.restic.attempt(self.restic.command(&["prune"]), label, self.progress).await? {
            ended if ended.fault == Some(Fault::Full) => without_repacking().await.map(drop),
            ended => self.restic.output_of(ended).map(drop),
        }
    }

    pub(super) async fn release_reserve(&self) {
        if let Some(root) = self.directory() {
            let _absent = tokio::fs::remove_file(root.join(RESERVE)).await;
        }
    }

    pub(in crate::backups) async fn keep_reserve(&self) {
        let Some(root) = self.directory().map(ToOwned::to_owned) else { return };
        let _no_space = blocking(move || {
            let sizes = fs::read_dir(root.join("index"))?
                .flatten()
                .filter_map(|file| Some(file.metadata().ok()?.len()));
            let (bytes, file) = (
                RESERVE_BYTES_MIN + sizes.sum::<u64>(),
                File::options().append(true).create(true).open(root.join(RESERVE))?,
            );
            // Network file systems lack `fallocate`, and may compress zeros.
            let mut filling = std::io::Read::take(
                File::open("/dev/urandom")?,
                bytes.saturating_sub(file.metadata()?.len()),
            );
            std::io::copy(&mut filling, &mut &file)
        })
        .await;
    }

    pub(in crate::backups) async fn parents(&self) -> BTreeMap<DataId, String> {
        let mut own = self.own_history();
        own.retain(|backup| backup.cluster == self.cluster);
        let mut all = retention::parents(&self.read_all(own).await);
        all.retain(|_, snapshot| self.catalog.has(snapshot));
        all
    }

    /// Records each volume's last good backup, and all else that was found.
    pub(in crate::backups) async fn close(&mut self) {
        let all = retention::last_good(&self.read_all(self.own_history()).await);
        self.health.volumes = all.into_iter().take(VOLUMES_MAX).collect();
        self.save_health().await;
    }
}
