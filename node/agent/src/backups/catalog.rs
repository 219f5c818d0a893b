//! The backups of a repository, as the tags of its snapshots describe them.
//!
//! Each snapshot has `starling`, `cluster=`, `backup=` and `time=`. A manifest also has `state=`, and
//! `image=SNAPSHOT/ID` for each image, since backups share those. Other snapshots are never touched.

use std::collections::{BTreeMap, BTreeSet};

use gossip_core::moment::WallTime;
use runtime::image::Digest;
use serde::Deserialize;
use starling_api::types::Complaint;
use starling_api::volumes::backups::{
    BackupList, BackupQuery, BackupReport, BackupState, BackupSummary, Retention,
};

use super::manifest::{FORMAT, Manifest, Source};
use super::operation::Progress;
use super::restic::{Restic, memory_file};
use super::{Backups, failed};
use crate::access::Principal;
use crate::agent::stream::ByteStream;
use crate::error::{ErrorKind, ServiceError};

const MARK: &str = "starling";
const STATES: [BackupState; 2] = [BackupState::Complete, BackupState::Partial];
/// A snapshot without a manifest may belong to a backup that is still running.
const ORPHANS_KEPT_MS: u64 = 7 * 24 * 3600 * 1000;

#[derive(Debug, Deserialize)]
struct Snapshot {
    id: String,
    #[serde(default)]
    tags: Vec<String>,
}

pub(super) fn tags(backup: &BackupSummary) -> Vec<String> {
    vec![
        MARK.to_owned(),
        format!("cluster={}", backup.cluster),
        format!("backup={}", backup.id),
        format!("time={}", backup.time.0),
    ]
}

impl Snapshot {
    fn values(&self, key: &str) -> impl Iterator<Item = &str> {
        self.tags.iter().filter_map(move |tag| tag.strip_prefix(key)?.strip_prefix('='))
    }

    fn value(&self, key: &str) -> &str {
        self.values(key).next().unwrap_or_default()
    }

    /// Set for a manifest.
    fn summary(&self) -> Option<BackupSummary> {
        let state = STATES.into_iter().find(|state| state.as_str() == self.value("state"))?;
        Some(BackupSummary {
            id: self.value("backup").to_owned(),
            time: WallTime(self.value("time").parse().ok()?),
            cluster: self.value("cluster").to_owned(),
            state,
        })
    }
}

pub(super) struct Catalog(Vec<Snapshot>);

impl Catalog {
    pub(super) async fn read(restic: &Restic) -> Result<Self, ServiceError> {
        let listed = restic.query(&["snapshots", "--json", "--no-lock", "--tag", MARK]).await?;
        serde_json::from_slice::<Option<_>>(&listed)
            .map(|all| Self(all.unwrap_or_default()))
            .map_err(failed)
    }

    pub(super) fn of_cluster(mut self, cluster: &str) -> Self {
        self.0.retain(|snapshot| snapshot.value("cluster") == cluster);
        self
    }

    /// The oldest comes first.
    pub(super) fn backups(&self) -> Vec<BackupSummary> {
        let mut all = Vec::from_iter(self.0.iter().filter_map(Snapshot::summary));
        all.sort_by_key(|backup| backup.time);
        all
    }

    fn has(&self, id: &str) -> bool {
        self.0.iter().any(|snapshot| snapshot.id.starts_with(id))
    }

    pub(super) fn images(&self) -> BTreeMap<Digest, String> {
        let tagged: BTreeSet<_> = self
            .0
            .iter()
            .flat_map(|snapshot| snapshot.values("image"))
            .filter_map(|tag| tag.split_once('/'))
            .collect();
        tagged
            .into_iter()
            .filter(|(snapshot, _)| self.has(snapshot))
            .filter_map(|(snapshot, id)| Some((id.parse().ok()?, snapshot.to_owned())))
            .collect()
    }

    /// The backup whose id starts with `id`, or else the newest that is eligible.
    pub(super) async fn load(
        &self,
        restic: &Restic,
        id: Option<&str>,
        is_eligible: impl Fn(&BackupSummary) -> bool,
    ) -> Result<(BackupSummary, Manifest), ServiceError> {
        let mut found = self.backups();
        found.retain(|backup| {
            id.map_or_else(|| is_eligible(backup), |id| backup.id.starts_with(id))
        });
        let message = if id.is_some() {
            "no single backup has this id"
        } else {
            "the repository has no suitable backup"
        };
        let missing = || {
            ServiceError::new(
                ErrorKind::NotFound,
                Complaint::new("no_such_backup", message)
                    .hint("choose an id from `starling backup ls`"),
            )
        };
        let backup =
            found.pop().filter(|_| id.is_none() || found.is_empty()).ok_or_else(missing)?;
        let snapshot = self
            .0
            .iter()
            .find(|snapshot| snapshot.summary().is_some_and(|other| other.id == backup.id))
            .ok_or_else(missing)?;
        let text = restic
            .query(&["dump", "--no-lock", &snapshot.id, &format!("{}.json", backup.state.as_str())])
            .await?;
        match serde_json::from_slice::<Manifest>(&text) {
            Ok(manifest) if manifest.format <= FORMAT => Ok((backup, manifest)),
            unreadable => Err(failed(unreadable.err().map_or_else(
                || "the backup has a newer format".to_owned(),
                |error| format!("cannot read the backup: {error}"),
            ))
            .hint("use the version that wrote it, or a later one")),
        }
    }

    pub(super) fn check_snapshots(&self, manifest: &Manifest) -> Result<(), ServiceError> {
        let lost = manifest.items.iter().find(|item| {
            item.content()
                .and_then(|content| content.snapshot.as_ref())
                .is_some_and(|id| !self.has(id))
        });
        lost.map_or(Ok(()), |item| {
            Err(failed(format!("the repository has lost the snapshot of {}", item.source))
                .hint("use another backup, and do not run `restic forget` on this repository"))
        })
    }

    /// The snapshots that no backup needs once these have expired.
    fn unneeded(&self, expired: &BTreeSet<&str>, now: WallTime) -> Vec<&Snapshot> {
        let kept = Vec::from_iter(self.0.iter().filter(|snapshot| {
            snapshot.summary().is_some() && !expired.contains(snapshot.value("backup"))
        }));
        let images: BTreeSet<_> = kept
            .iter()
            .flat_map(|manifest| manifest.values("image"))
            .filter_map(|tag| tag.split('/').next())
            .collect();
        let is_unneeded = |snapshot: &&Snapshot| {
            let (backup, is_old) = (
                snapshot.value("backup"),
                snapshot
                    .value("time")
                    .parse()
                    .is_ok_and(|time| now.0.saturating_sub(time) > ORPHANS_KEPT_MS),
            );
            (is_old || expired.contains(backup))
                && kept.iter().all(|manifest| manifest.value("backup") != backup)
                && !images.iter().any(|id| snapshot.id.starts_with(id))
        };
        self.0.iter().filter(is_unneeded).collect()
    }
}

pub(super) async fn publish(
    restic: &Restic,
    backup: &BackupSummary,
    manifest: &Manifest,
    progress: &Progress,
) -> Result<(), ServiceError> {
    let images = manifest.items.iter().filter_map(|item| match &item.source {
        Source::Image { id, .. } => {
            Some(format!("image={}/{id}", item.content()?.snapshot.as_ref()?))
        }
        _ => None,
    });
    let mut command = restic.backup(&Vec::from_iter(
        tags(backup).into_iter().chain([format!("state={}", backup.state.as_str())]).chain(images),
    ));
    // From a pipe, restic would save whatever had arrived when the agent died.
    let text = memory_file(&serde_json::to_vec(manifest).map_err(failed)?).map_err(failed)?;
    command
        .args(["--stdin", "--stdin-filename", &format!("{}.json", backup.state.as_str())])
        .stdin(text);
    restic.save(command, "saving jobs, secrets and settings", progress).await.map(drop)
}

/// Deletes this cluster's old backups of the same state as the new one. That one stays, whatever the clock says.
pub(super) async fn expire(
    restic: &Restic,
    new: &BackupSummary,
    keep: Retention,
    progress: &Progress,
) -> Result<(), ServiceError> {
    #[derive(Deserialize)]
    struct Group {
        remove: Option<Vec<Snapshot>>,
    }
    let mut policy =
        restic.command(&["forget", "--dry-run", "--no-lock", "--json", "--group-by=paths"]);
    policy.arg(format!("--tag=cluster={},state={}", new.cluster, new.state.as_str()));
    policy.args(
        [
            ("last", keep.last.max(1)),
            ("daily", keep.daily),
            ("weekly", keep.weekly),
            ("monthly", keep.monthly),
        ]
        .map(|(unit, count)| format!("--keep-{unit}={count}")),
    );
    let (output, catalog) = tokio::try_join!(
        restic.run(policy, "applying the retention", progress),
        Catalog::read(restic)
    )?;
    let (groups, catalog) = (
        serde_json::from_slice::<Vec<Group>>(&output).map_err(failed)?,
        catalog.of_cluster(&new.cluster),
    );
    let mut expired: BTreeSet<_> = groups
        .iter()
        .flat_map(|group| group.remove.iter().flatten())
        .map(|snapshot| snapshot.value("backup"))
        .collect();
    // Partial backups that are older than every complete one would otherwise stay for good.
    let backups = catalog.backups();
    let older = backups.iter().take_while(|backup| {
        new.state == BackupState::Complete
            && (backup.state == BackupState::Partial || expired.contains(&*backup.id))
    });
    expired.extend(Vec::from_iter(older.map(|backup| &*backup.id)));
    expired.remove(&*new.id);
    // The manifests go first, so that an interruption leaves no backup without its data.
    let (manifests, data): (Vec<_>, Vec<_>) = catalog
        .unneeded(&expired, new.time)
        .into_iter()
        .partition(|snapshot| snapshot.summary().is_some());
    for (snapshots, flags) in [(manifests, &["forget"][..]), (data, &["forget", "--prune"])]
        .into_iter()
        .filter(|(all, _)| !all.is_empty())
    {
        let mut command = restic.command(flags);
        command.args(snapshots.iter().map(|snapshot| &snapshot.id));
        restic.run(command, "deleting expired backups", progress).await?;
    }
    Ok(())
}

impl Backups {
    pub(crate) async fn list(
        &self,
        principal: &Principal,
        query: BackupQuery,
    ) -> Result<BackupList, ServiceError> {
        let restic =
            Restic::new(&self.agent, &self.site(principal, query.repository).await?).await?;
        let mut items = Catalog::read(&restic).await?.backups();
        items.retain(|backup| backup.id.starts_with(query.id.as_deref().unwrap_or_default()));
        Ok(BackupList { items })
    }

    pub(crate) async fn inspect(
        &self,
        principal: &Principal,
        query: BackupQuery,
    ) -> Result<BackupReport, ServiceError> {
        let restic =
            Restic::new(&self.agent, &self.site(principal, query.repository).await?).await?;
        let (backup, manifest) =
            Catalog::read(&restic).await?.load(&restic, query.id.as_deref(), |_| true).await?;
        Ok(manifest.report(backup))
    }

    /// Checks that a backup has all its snapshots, and reads all data of the repository.
    pub(crate) async fn verify(
        &self,
        principal: &Principal,
        query: BackupQuery,
    ) -> Result<ByteStream, ServiceError> {
        let restic =
            Restic::new(&self.agent, &self.site(principal, query.repository).await?).await?;
        Ok(self.stream(|backups, progress| async move {
            let (_alone, catalog) = (backups.turn(&progress).await, Catalog::read(&restic).await?);
            let (backup, manifest) = catalog.load(&restic, query.id.as_deref(), |_| true).await?;
            catalog.check_snapshots(&manifest)?;
            // Its exclusive lock would fail the backups that are due meanwhile.
            let checked = restic.run(restic.command(&["check", "--read-data", "--no-lock"]), "reading the repository", &progress).await;
            checked.map(|_| manifest.report(backup)).map_err(|error| error.hint("if no backup ran meanwhile, the repository is damaged; configure a new one and run a backup"))
        }))
    }
}
