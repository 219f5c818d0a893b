//! The backups of a repository, as the tags of its snapshots describe them.
//!
//! Each snapshot has `starling`, `cluster=`, `backup=` and `time=`. A manifest also has `state=`,
//! `from=CLUSTER/ID/TIME` for each ancestor, and `image=SNAPSHOT/ID` for each image, since backups share
//! those. Other snapshots are never touched.

use std::collections::BTreeMap;

use gossip_core::moment::WallTime;
use gossip_core::origin::Ancestor;
use runtime::image::Digest;
use serde::Deserialize;
use starling_api::types::Complaint;
use starling_api::volumes::backups::{BackupState, BackupSummary};

use super::failed;
use super::manifest::{FORMAT, Item, Manifest, Source};
use super::operation::Progress;
use super::restic::Restic;
use super::restic_errors::Fault;
use crate::error::{ErrorKind, ServiceError};
use runtime::ssh::memory_file;

const MARK: &str = "starling";
const STATES: [BackupState; 2] = [BackupState::Complete, BackupState::Partial];

#[derive(Debug, Deserialize)]
pub(super) struct Snapshot {
    pub(super) id: String,
    #[serde(default)]
    pub(super) tags: Vec<String>,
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
    pub(super) fn values(&self, key: &str) -> impl Iterator<Item = &str> {
        self.tags.iter().filter_map(move |tag| tag.strip_prefix(key)?.strip_prefix('='))
    }

    pub(super) fn value(&self, key: &str) -> &str {
        self.values(key).next().unwrap_or_default()
    }

    /// Set for a manifest.
    pub(super) fn summary(&self) -> Option<BackupSummary> {
        let ancestor = |tag: &str| {
            let mut parts = tag.split('/').map(str::to_owned);
            Some(Ancestor {
                cluster: parts.next()?,
                id: parts.next()?,
                time: WallTime(parts.next()?.parse().ok()?),
            })
        };
        let state = STATES.into_iter().find(|state| state.as_str() == self.value("state"))?;
        Some(BackupSummary {
            id: self.value("backup").to_owned(),
            time: WallTime(self.value("time").parse().ok()?),
            cluster: self.value("cluster").to_owned(),
            state,
            restored_from: self.values("from").filter_map(ancestor).collect(),
            damaged: false,
            last_copy_of: Vec::new(),
        })
    }
}

#[derive(Default)]
pub(super) struct Catalog {
    pub(super) snapshots: Vec<Snapshot>,
    /// restic only warns of a snapshot that it cannot read.
    pub(super) has_gaps: bool,
}

impl Catalog {
    pub(super) async fn read(restic: &Restic) -> Result<Self, ServiceError> {
        Self::list(restic, &["--tag", MARK]).await
    }

    pub(super) async fn list(restic: &Restic, flags: &[&str]) -> Result<Self, ServiceError> {
        let ended =
            restic.try_query(&[&["snapshots", "--json", "--no-lock"], flags].concat()).await?;
        let has_gaps = ended.errors.mentioned == Some(Fault::Damaged);
        let all = serde_json::from_slice::<Option<_>>(&restic.output_of(ended)?).map_err(failed)?;
        Ok(Self { snapshots: all.unwrap_or_default(), has_gaps })
    }

    /// The oldest comes first.
    pub(super) fn backups(&self) -> Vec<BackupSummary> {
        let mut all = Vec::from_iter(self.snapshots.iter().filter_map(Snapshot::summary));
        all.sort_by_key(|backup| backup.time);
        all
    }

    pub(super) fn has(&self, id: &str) -> bool {
        self.snapshots.iter().any(|snapshot| snapshot.id.starts_with(id))
    }

    /// The latest snapshot of each image in the backups of a cluster.
    pub(super) fn images(&self, cluster: &str) -> BTreeMap<Digest, String> {
        let mut own = Vec::from_iter(
            self.snapshots.iter().filter(|snapshot| snapshot.value("cluster") == cluster),
        );
        own.sort_by_key(|snapshot| snapshot.value("time").parse::<u64>().ok());
        let tagged = own
            .into_iter()
            .flat_map(|snapshot| snapshot.values("image"))
            .filter_map(|tag| tag.split_once('/'));
        let mut all = BTreeMap::from_iter(
            tagged.filter_map(|(snapshot, id)| Some((id.parse().ok()?, snapshot.to_owned()))),
        );
        all.retain(|_, snapshot| self.has(snapshot));
        all
    }

    /// The backup whose id starts with `id`, or else the newest.
    pub(super) fn find(&self, id: Option<&str>) -> Result<BackupSummary, ServiceError> {
        let mut found = self.backups();
        found.retain(|backup| backup.id.starts_with(id.unwrap_or_default()));
        found.pop().filter(|_| id.is_none() || found.is_empty()).ok_or_else(|| no_such_backup(id))
    }

    /// The id of the snapshot with a backup's manifest.
    pub(super) fn manifest_of(&self, backup: &str) -> Option<&str> {
        let is_it = |snapshot: &&Snapshot| {
            snapshot.value("backup") == backup && snapshot.summary().is_some()
        };
        self.snapshots.iter().find(is_it).map(|snapshot| &*snapshot.id)
    }

    pub(super) async fn load(
        &self,
        restic: &Restic,
        backup: &BackupSummary,
    ) -> Result<Manifest, ServiceError> {
        let snapshot =
            self.manifest_of(&backup.id).ok_or_else(|| no_such_backup(Some(&backup.id)))?;
        let text = restic
            .query(&["dump", "--no-lock", snapshot, &format!("{}.json", backup.state.as_str())])
            .await?;
        match serde_json::from_slice::<Manifest>(&text) {
            Ok(manifest) if manifest.format <= FORMAT => Ok(manifest),
            unreadable => Err(failed(unreadable.err().map_or_else(
                || "the backup has a newer format".to_owned(),
                |error| format!("cannot read the backup: {error}"),
            ))
            .hint("use the version that wrote it, or a later one")),
        }
    }

    pub(super) fn check_snapshots(&self, items: &[Item]) -> Result<(), ServiceError> {
        let lost = items.iter().find(|item| item.snapshot().is_some_and(|id| !self.has(id)));
        lost.map_or(Ok(()), |item| {
            Err(failed(format!("the repository has lost the snapshot of {}", item.source))
                .hint("use another backup, and do not run `restic forget` on this repository"))
        })
    }
}

pub(super) fn no_such_backup(id: Option<&str>) -> ServiceError {
    let message = id.map_or_else(
        || "the repository has no suitable backup".to_owned(),
        |id| format!("no single backup has the id {id:?}"),
    );
    ServiceError::new(
        ErrorKind::NotFound,
        Complaint::new("no_such_backup", message).hint("choose an id from `starling backup ls`"),
    )
}

pub(super) async fn publish(
    restic: &Restic,
    backup: &BackupSummary,
    manifest: &Manifest,
    progress: &Progress,
) -> Result<Snapshot, ServiceError> {
    let images = manifest.items.iter().filter_map(|item| match &item.source {
        Source::Image { id, .. } => {
            Some(format!("image={}/{id}", item.content()?.snapshot.as_ref()?))
        }
        _ => None,
    });
    let ancestors = backup
        .restored_from
        .iter()
        .map(|Ancestor { cluster, id, time }| format!("from={cluster}/{id}/{}", time.0));
    let tags = Vec::from_iter(
        tags(backup)
            .into_iter()
            .chain([format!("state={}", backup.state.as_str())])
            .chain(ancestors)
            .chain(images),
    );
    let mut command = restic.backup(&tags);
    // From a pipe, restic would save whatever had arrived when the agent died.
    let text = memory_file(&serde_json::to_vec(manifest).map_err(failed)?).map_err(failed)?;
    command
        .args(["--stdin", "--stdin-filename", &format!("{}.json", backup.state.as_str())])
        .stdin(text);
    restic
        .save(command, "saving jobs, secrets and settings", progress)
        .await?
        .complete()
        .map(|id| Snapshot { id, tags })
}
