//! Chooses the backup for a restore that names none. Where that would be a guess, it lists the choices.

use starling_api::volumes::backups::{BackupState, BackupSummary, VolumeRestore};

use super::{no_data, volume};
use crate::backups::repository::Repository;
use crate::backups::{catalog, history};
use crate::error::ServiceError;
use crate::host::clock::wall_now;

/// The one history of other clusters. This one may already have backed up its empty state.
fn foreign_history(repository: &Repository<'_>) -> Result<Vec<BackupSummary>, ServiceError> {
    let mut all = repository.summaries();
    all.retain(|backup| backup.cluster != repository.cluster);
    match &history::heads(&all)[..] {
        [] => Err(catalog::no_such_backup(None)),
        [head] => Ok(history::of(&all, &head.cluster, &head.restored_from)),
        heads => Err(history::ambiguous(
            "the repository has the histories of several clusters",
            heads.to_vec(),
            wall_now(),
        )),
    }
}

/// The snapshot that cannot be read may be the newest backup.
pub(super) fn check_listing(repository: &Repository<'_>) -> Result<(), ServiceError> {
    match repository.catalog.has_gaps {
        true => Err(history::ambiguous(
            "the repository has unreadable snapshots, and these backups",
            repository.summaries(),
            wall_now(),
        )),
        false => Ok(()),
    }
}

pub(super) fn for_cluster(repository: &Repository<'_>) -> Result<BackupSummary, ServiceError> {
    let mut choices = Vec::new();
    for backup in foreign_history(repository)? {
        let is_complete = backup.state == BackupState::Complete;
        if is_complete && choices.is_empty() {
            return Ok(backup);
        }
        choices.push(backup);
        if is_complete {
            break;
        }
    }
    Err(history::ambiguous("the newest backup has only some of the data", choices, wall_now()))
}

pub(super) fn complete_before(
    repository: &Repository<'_>,
    backup: &BackupSummary,
) -> Option<BackupSummary> {
    let line = history::of(&repository.summaries(), &backup.cluster, &backup.restored_from);
    let mut earlier = line.into_iter().skip_while(|other| other.id != backup.id).skip(1);
    earlier.find(|other| other.state == BackupState::Complete)
}

/// The newest that has the data, also if it is partial. `is_named` says that the user chose the repository.
pub(super) async fn for_volume(
    repository: &Repository<'_>,
    wanted: &VolumeRestore,
    is_named: bool,
) -> Result<BackupSummary, ServiceError> {
    let (mut line, mut choices) = (repository.own_history(), Vec::new());
    if line.is_empty() {
        line = foreign_history(repository)?;
        if !is_named {
            return Err(history::ambiguous(
                "the repository has only another cluster's backups",
                line,
                wall_now(),
            ));
        }
    }
    for backup in line {
        let items = repository.items(&backup).await?;
        if !items
            .iter()
            .any(|item| item.content().is_some() && volume::inner_path(item, wanted).is_some())
        {
            continue;
        }
        let is_good = match volume::select(
            &repository.catalog.load(&repository.restic, &backup).await?,
            wanted,
        ) {
            Err(error) if error.code() == "no_such_volume" => continue,
            selected => selected?.iter().all(|(item, _)| {
                item.is_good()
                    && item.snapshot().is_none_or(|id| !repository.health.lost.contains(id))
            }),
        };
        if is_good && choices.is_empty() {
            return Ok(backup);
        }
        choices.push(backup);
        if is_good {
            break;
        }
    }
    Err(match choices.is_empty() {
        true => no_data(&volume::shown(wanted))
            .hint("see `starling backup ls` and `starling backup inspect ID`"),
        false => history::ambiguous(
            "the newest backup of it is damaged, or its backup command failed",
            choices,
            wall_now(),
        ),
    })
}
