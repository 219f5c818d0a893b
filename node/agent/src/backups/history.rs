//! Which backups continue each other, across restores. Pure.

use std::collections::BTreeMap;

use gossip_core::moment::WallTime;
use gossip_core::origin::{Ancestor, Origin};
use starling_api::times::{age, timestamp};
use starling_api::types::Complaint;
use starling_api::volumes::backups::BackupSummary;

use crate::error::ServiceError;

const CHOICES_MAX: usize = 10;

/// How many restores lie between the backup and a cluster with these ancestors. `None` if that
/// cluster's data does not descend from it.
fn distance(backup: &BackupSummary, cluster: &str, ancestors: &[Ancestor]) -> Option<usize> {
    let continues =
        |ancestor: &Ancestor| ancestor.cluster == backup.cluster && backup.time <= ancestor.time;
    (backup.cluster == cluster)
        .then_some(0)
        .or_else(|| Some(1 + ancestors.iter().position(continues)?))
}

/// The backups that lead to a cluster, newest first. The clusters' clocks need not agree.
pub(super) fn of(
    all: &[BackupSummary],
    cluster: &str,
    ancestors: &[Ancestor],
) -> Vec<BackupSummary> {
    let mut line = all.to_vec();
    line.retain(|backup| distance(backup, cluster, ancestors).is_some());
    line.sort_by_key(|backup| {
        (distance(backup, cluster, ancestors), std::cmp::Reverse(backup.time))
    });
    line
}

/// The last backup of each cluster that no other cluster continues. `all` has the oldest first.
pub(super) fn heads(all: &[BackupSummary]) -> Vec<BackupSummary> {
    let last = BTreeMap::from_iter(all.iter().map(|backup| (&backup.cluster, backup)));
    let is_continued = |backup: &BackupSummary| {
        last.values().any(|other| distance(backup, &other.cluster, &other.restored_from) > Some(0))
    };
    last.values().copied().filter(|backup| !is_continued(backup)).cloned().collect()
}

/// A cluster of the same descent that has made a backup since this one's last but one.
/// One interval would miss a slower cluster on the same schedule. `all` has the oldest first.
pub(super) fn live_fork<'a>(
    all: &'a [BackupSummary],
    cluster: &str,
    origin: &Origin,
) -> Option<&'a str> {
    let is_in_line =
        |id: &str| id == cluster || origin.ancestors.iter().any(|own| own.cluster == id);
    let own = all.iter().filter(|backup| backup.cluster == cluster);
    let since = own.rev().take(2).last().map(|backup| backup.time).max(origin.since);
    let found = all.iter().rfind(|other| {
        Some(other.time) > since
            && distance(other, cluster, &origin.ancestors).is_none()
            && (is_in_line(&other.cluster)
                || other.restored_from.iter().any(|from| is_in_line(&from.cluster)))
    });
    found.map(|other| &*other.cluster)
}

pub(super) fn describe(backup: &BackupSummary, now: WallTime) -> String {
    format!("backup {} of {} ({} old)", backup.id, timestamp(backup.time), age(now, backup.time))
}

pub(super) fn ambiguous(
    message: &str,
    mut choices: Vec<BackupSummary>,
    now: WallTime,
) -> ServiceError {
    choices.sort_by_key(|backup| std::cmp::Reverse(backup.time));
    // The oldest may be the only complete one.
    choices
        .drain(CHOICES_MAX.min(choices.len().saturating_sub(1))..choices.len().saturating_sub(1));
    let complaint =
        choices.iter().fold(Complaint::new("ambiguous", message), |complaint, backup| {
            let origin = backup
                .restored_from
                .first()
                .map(|from| format!(", which was restored from backup {}", from.id));
            complaint.because(format!(
                "{}: {}, by cluster {:.12}{}",
                describe(backup, now),
                backup.state.as_str(),
                backup.cluster,
                origin.unwrap_or_default()
            ))
        });
    ServiceError::conflict(complaint.hint("repeat the command with one of these ids; `starling backup inspect ID` shows what each has"))
}

#[cfg(test)]
pub(super) mod tests {
    use starling_api::volumes::backups::BackupState;

    use super::*;

    /// `b3<a1` is the backup of cluster b at time 3, which was restored from that of a at time 1.
    pub(in crate::backups) fn backup(text: &str) -> BackupSummary {
        let mut parts = text.split('<').map(|id| Ancestor {
            cluster: id[..1].to_owned(),
            id: id.to_owned(),
            time: WallTime(id[1..].parse().expect("a time")),
        });
        let Ancestor { cluster, id, time } = parts.next().expect("an id");
        BackupSummary {
            id,
            time,
            cluster,
            state: BackupState::Complete,
            restored_from: parts.collect(),
            damaged: false,
            last_copy_of: Vec::new(),
        }
    }

    fn ids(all: Vec<BackupSummary>) -> String {
        Vec::from_iter(all.into_iter().map(|backup| backup.id)).join(" ")
    }

    #[test]
    fn a_fork_has_several_heads() {
        for (all, expected) in [
            ("a1 a2", "a2"),
            ("a1 a2 b3<a2", "b3"),
            ("b1<a5 a5", "b1"),
            ("a1 c3<b2<a1", "c3"),
            ("a1 a2 b3<a1", "a2 b3"),
            ("a1 b2<a1 c3<a1", "b2 c3"),
            ("a1 b2", "a1 b2"),
        ] {
            assert_eq!(ids(heads(&Vec::from_iter(all.split(' ').map(backup)))), expected, "{all}");
        }
    }

    #[test]
    fn a_fork_is_live_while_it_makes_backups() {
        let origin = Origin {
            ancestors: backup("b0<a1").restored_from,
            since: Some(WallTime(3)),
            ..Origin::default()
        };
        for (text, expected) in [
            ("a1 a2 b4<a1", None),
            ("a1 b4<a1 a5", Some("a")),
            ("a1 c4<a1", Some("c")),
            ("b4<a1 c5<b4<a1 b6<a1", Some("c")),
            ("a4 b5<a1 b6<a1", None),
            ("a1 z4", None),
        ] {
            let all = Vec::from_iter(text.split(' ').map(backup));
            assert_eq!(live_fork(&all, "b", &origin), expected, "{text}");
        }
    }

    #[test]
    fn a_history_leaves_out_the_other_branches() {
        let all = ["b1<a3", "a2", "a3", "a4", "c5<a3"].map(backup);
        assert_eq!(ids(of(&all, "b", &all[0].restored_from)), "b1 a3 a2");
    }
}
