//! Which backups and snapshots may be deleted. Pure. Each history has the newest backup first.

use std::collections::{BTreeMap, BTreeSet};

use gossip_core::id::NodeId;
use starling_api::volumes::backups::{BackupState, LastBackup};

use super::{Backup, Quality};
use crate::backups::catalog::{Catalog, Snapshot};
use crate::backups::manifest::{DataId, EXCLUDED, Item, Outcome, Source};

/// What a complete backup is the last copy of.
const CLUSTER: &str = "the whole cluster";

/// The backups of `doomed` that have data of which no newer one that stays has a good copy, with its names.
/// `current` are the items of the newest backup.
///
/// Data that the user excluded does not count. Nor does an anonymous volume or a path that no job has
/// any more, while its node is a member: each deployment could otherwise keep a backup for ever.
pub(super) fn last_copies(
    (history, current): (&[Backup], &[Item]),
    doomed: &BTreeSet<String>,
    members: &BTreeSet<NodeId>,
) -> BTreeMap<String, Vec<String>> {
    let is_excluded =
        |item: &&Item| matches!(&item.outcome, Outcome::Omitted(why) if why == EXCLUDED);
    let excluded =
        BTreeSet::from_iter(current.iter().filter(is_excluded).map(|item| item.source.name()));
    let listed = BTreeSet::from_iter(current.iter().map(|item| item.source.name()));
    let counts = |item: &&Item| {
        let is_named = matches!(&item.source, Source::Volume { copy, .. } if !copy.is_anonymous());
        let name = item.source.name();
        item.content().is_some()
            && !excluded.contains(&name)
            && (is_named || listed.contains(&name) || !members.contains(&item.node))
    };
    let (mut best, mut kept) =
        (BTreeMap::<Option<DataId>, Option<Quality>>::new(), BTreeMap::new());
    for backup @ Backup { summary, items, .. } in history {
        let data = backup.items().iter().filter(counts).filter_map(|item| {
            Some((Some(item.data_id()?), backup.quality(item), item.source.name()))
        });
        let quality =
            if items.is_none() || summary.damaged { Quality::Damaged } else { Quality::Good };
        let whole = (summary.state == BackupState::Complete)
            .then(|| (None, Some(quality), CLUSTER.to_owned()));
        let copies = Vec::from_iter(data.chain(whole));
        if doomed.contains(&summary.id) {
            let last = copies.iter().filter(|(id, quality, _)| best.get(id) < Some(quality));
            let unread = (items.is_none() && !summary.damaged).then(|| "unknown data".to_owned());
            let names = Vec::from_iter(last.map(|(.., name)| name.clone()).chain(unread));
            if names.is_empty() {
                continue;
            }
            kept.insert(summary.id.clone(), names);
        }
        for (id, quality, _) in copies {
            best.entry(id).and_modify(|best| *best = quality.max(*best)).or_insert(quality);
        }
    }
    kept
}

/// For each name in the newest backup, since when all of its copies have a good backup.
pub(super) fn last_good(history: &[Backup]) -> BTreeMap<String, LastBackup> {
    let (mut newest, mut all) = (BTreeMap::new(), BTreeMap::<_, Option<_>>::new());
    for backup in history.iter().rev() {
        let good = backup
            .items()
            .iter()
            .filter(|item| backup.quality(item) == Some(Quality::Good))
            .filter_map(Item::data_id);
        newest.extend(good.map(|id| (id, (backup.summary.time, &backup.summary.id))));
    }
    for item in
        history.iter().take(1).flat_map(Backup::items).filter(|item| !item.source.is_definition())
    {
        let own = item.data_id().and_then(|id| newest.get(&id).copied());
        all.entry(item.source.name()).and_modify(|other| *other = own.min(*other)).or_insert(own);
    }
    all.into_iter()
        .filter_map(|(name, last)| {
            last.map(|(time, id)| (name, LastBackup { id: id.clone(), time }))
        })
        .collect()
}

/// The snapshot that the next backup of each data starts from.
pub(super) fn parents(history: &[Backup]) -> BTreeMap<DataId, String> {
    let items =
        history.iter().rev().filter(|backup| !backup.summary.damaged).flat_map(Backup::items);
    items.filter_map(|item| item.data_id().zip(item.content()?.parent.clone())).collect()
}

/// The snapshots that nothing needs once these backups are removed. `kept` are the own ones that stay.
/// `is_abandoned` decides on those whose backup has no manifest, and may still be running.
pub(super) fn unneeded<'a>(
    catalog: &'a Catalog,
    kept: &[Backup],
    removed: &BTreeSet<String>,
    is_abandoned: impl Fn(&Snapshot) -> bool,
) -> Vec<&'a Snapshot> {
    let (gone, manifests): (Vec<_>, Vec<_>) = catalog
        .snapshots
        .iter()
        .filter(|snapshot| snapshot.summary().is_some())
        .partition(|snapshot| removed.contains(snapshot.value("backup")));
    // restic 0.14 reports only this much of an id.
    let short = |id: &str| format!("{id:.8}");
    let images = |all: &[&Snapshot]| {
        BTreeSet::from_iter(all.iter().flat_map(|manifest| manifest.values("image")).map(short))
    };
    let (mut needed, released) = (images(&manifests), images(&gone));
    needed.extend(manifests.iter().map(|manifest| short(&manifest.id)));
    needed.extend(kept.iter().flat_map(Backup::items).filter_map(Item::snapshot).map(short));
    needed.extend(parents(kept).values().map(|id| short(id)));
    let is_unneeded = |snapshot: &&Snapshot| {
        let backup = snapshot.value("backup");
        let is_read = kept.iter().any(|own| own.summary.id == backup && own.items.is_some());
        let is_orphan = || manifests.iter().all(|manifest| manifest.value("backup") != backup);
        !needed.contains(&short(&snapshot.id))
            && (is_read
                || removed.contains(backup)
                || released.contains(&short(&snapshot.id))
                || (is_orphan() && is_abandoned(snapshot)))
    };
    catalog.snapshots.iter().filter(is_unneeded).collect()
}

#[cfg(test)]
mod tests {
    use gossip_core::moment::WallTime;
    use gossip_core::volume::VolumeCopy;

    use super::*;
    use crate::backups::history::tests::backup;
    use crate::backups::manifest::Content;

    const NODE: NodeId = NodeId::new([1; 32]);

    /// Backups are separated by commas. `x` is a saved volume, `x-` a failed one, `x?` one with a defect,
    /// `x_` an excluded one and `x+` one that started empty again. `!` marks damage.
    fn history(text: &str) -> Vec<Backup> {
        let one = |(number, text): (usize, &str)| {
            let item = |word: &str| {
                let (name, mark) = word.split_at(1);
                let copy = VolumeCopy::new(&NODE, name, WallTime((mark == "+").into())).into();
                let [snapshot, parent] =
                    ["data", "draft"].map(|kind| Some(format!("{kind}{number}{name}")));
                let outcome = match mark {
                    "-" => Outcome::Failed(String::new()),
                    "_" => Outcome::Omitted(EXCLUDED.to_owned()),
                    _ => Outcome::Saved(Content {
                        snapshot,
                        parent,
                        defect: (mark == "?").then(String::new),
                        ..Content::default()
                    }),
                };
                Item { node: NODE, source: Source::Volume { copy, replication: None }, outcome }
            };
            let mut summary = backup(&format!("a{number}"));
            summary.damaged = text.contains('!');
            summary.state = if text.contains(['-', '?']) {
                BackupState::Partial
            } else {
                BackupState::Complete
            };
            let lost = text
                .split_whitespace()
                .filter_map(|word| word.strip_suffix('!'))
                .map(|name| format!("data{number}{name}"))
                .collect();
            Backup {
                summary,
                lost,
                items: Some(text.replace('!', "").split_whitespace().map(item).collect()),
            }
        };
        text.split(',').enumerate().map(one).collect()
    }

    #[test]
    fn the_last_good_copy_outlasts_the_retention() {
        for (text, expected) in [
            ("x y, x y, x y", ""),
            ("x, x y, x y", "a1"),
            ("x+, x, x", "a1"),
            ("x_, x", ""),
            ("x!, x!, x, x", "a2"),
            ("x?, x?, x", "a2"),
            ("x y-, x- y, x- y, x y", "a1 a3"),
            ("x, x y!, x y!", "a1"),
            ("z, x! y, x y!, x y", "a1 a2"),
        ] {
            let all = history(text);
            let doomed = all.iter().skip(1).map(|backup| backup.summary.id.clone()).collect();
            let kept = last_copies((&all, all[0].items()), &doomed, &[NODE].into());
            assert_eq!(Vec::from_iter(kept.into_keys()).join(" "), expected, "{text}");
        }
    }

    #[test]
    fn only_unreferenced_snapshots_are_deleted() {
        let snapshots = [
            ("list0", "backup=a0 state=complete time=0 image=image222/id"),
            ("list1", "backup=a1 state=complete time=1"),
            ("list2", "backup=a2 state=complete time=2 image=image222/id image=image333/id"),
            ("foreign", "backup=b0 state=complete time=0"),
            ("theirs", "backup=b0"),
            ("data0x", "backup=a0"),
            ("draft0x", "backup=a0"),
            ("data1x", "backup=a1"),
            ("draft1x", "backup=a1"),
            ("data2x", "backup=a2"),
            ("image222", "backup=a2"),
            ("image333", "backup=a3"),
            ("running", "backup=a4"),
            ("orphan", "backup=a5"),
        ];
        let snapshots = snapshots.map(|(id, tags)| Snapshot {
            id: id.into(),
            tags: tags.split(' ').map(Into::into).collect(),
        });
        let catalog = Catalog { snapshots: snapshots.into(), has_gaps: false };
        let found = unneeded(&catalog, &history("x, x"), &["a2".into()].into(), |snapshot| {
            snapshot.id != "running"
        });
        let ids = Vec::from_iter(found.iter().map(|snapshot| &snapshot.id));
        assert_eq!(ids, ["list2", "draft1x", "data2x", "image333", "orphan"]);
    }
}
