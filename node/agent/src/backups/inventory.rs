//! Decides what a backup contains and what it leaves out, from the state at one moment.

pub(super) mod paths;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use gossip_core::container::MountSpec;
use gossip_core::id::NodeId;
use gossip_core::object::{Kind, ObjectName};
use gossip_core::spec::{GroupSpec, JobSpec};
use gossip_core::volume::VolumeCopy;
use runtime::image::Digest;
use serde::Deserialize as _;
use serde::de::value::{Error, StrDeserializer};
use starling_api::frameworks::inventory::Workload;
use starling_api::image_types::ImageList;
use starling_api::text::argument;
use starling_api::volumes::CopyRole;

use starling_core::view::volume_views::CopyUse;
use starling_core::view::{Ended, JobState};

use super::manifest::{Content, EXCLUDED, FORMAT, Item, Job, Manifest, Node, Outcome, Source};
use crate::objects::StoredValue;
use crate::store::Reader;

const ALWAYS_OMITTED: &str = "logs, writable layers, earlier versions of jobs, project files that no Compose file names, and the nodes' keys and settings";

/// `None` for the kinds that a restore derives or cannot use.
pub(super) fn restorable_kind(name: &ObjectName) -> Option<Kind> {
    let kind = Kind::deserialize(StrDeserializer::<Error>::new(&name.kind)).ok()?;
    (![
        Kind::Mirror,
        Kind::Backup,
        Kind::BackupStatus,
        Kind::Origin,
        Kind::Upgrade,
        Kind::Tiebreaker,
        Kind::Reboot,
        Kind::AlertState,
        Kind::Retained,
        Kind::Framework,
    ]
    .contains(&kind))
    .then_some(kind)
}

/// The version that still serves while an update is stuck, if no replica of the new one does.
fn serving_version(workload: &Workload) -> Option<JobSpec> {
    workload.view.updating.as_ref().filter(|update| update.stuck)?;
    let ready = workload.tasks.iter().filter(|task| task.is_ready);
    let mut versions: Vec<_> = ready.map(|task| task.older.as_deref()).collect::<Option<_>>()?;
    versions.pop().cloned()
}

pub(super) fn overlap(one: impl AsRef<Path>, other: impl AsRef<Path>) -> bool {
    one.as_ref().starts_with(&other) || other.as_ref().starts_with(&one)
}

/// The manifest without its objects and images, and the objects still encrypted.
pub(super) fn take(reader: Reader<'_>, excluded: &[String]) -> (Manifest, Vec<StoredValue>) {
    let (core, state) = (reader.core, reader.core.state());
    let nodes = state
        .nodes()
        .map(|(id, card)| (*id, Node::of(card, super::manifest::architecture(core, id))));
    let mut manifest = Manifest {
        format: FORMAT,
        nodes: nodes.collect(),
        omitted: [ALWAYS_OMITTED.to_owned()].into(),
        ..Manifest::default()
    };
    for workload in reader.list(Ended::Shown, |spec| spec.run_of.is_none()) {
        let serving = serving_version(&workload);
        if serving.is_some() {
            let name = workload.spec.reference();
            manifest
                .omitted
                .insert(format!("the stuck update of {name}; the version that runs is included"));
        }
        let (last, spec) = (workload.last, serving.unwrap_or(workload.spec));
        let is_over = core.is_over(&last) || workload.view.id != last;
        if reader.can_run_again(&last, &spec) {
            let nodes = workload
                .tasks
                .iter()
                .filter_map(|task| task.view.node)
                .chain(workload.home)
                .chain(spec.groups.iter().filter_map(GroupSpec::pinned_node));
            let nodes = nodes
                .filter(|node| {
                    state.node(node).is_some_and(|card| {
                        !state.is_out(node)
                            && spec.groups.iter().any(|group| group.may_be_on(node, card))
                    })
                })
                .collect();
            let origin = state.origin(&last);
            let completions =
                (workload.view.state == JobState::Succeeded).then_some(workload.view.succeeded);
            manifest.jobs.push(Job { origin, last, is_over, completions, spec, nodes });
        } else if !is_over {
            manifest.omitted.insert(
                if spec.remove {
                    "jobs that are removed at their end"
                } else {
                    "frameworks and their tasks"
                }
                .to_owned(),
            );
        }
    }
    add_volumes(reader, &mut manifest, excluded);
    paths::add(reader, &mut manifest);
    add_gaps(&mut manifest, excluded);
    for item in manifest.items.iter_mut().filter(|item| is_excluded(excluded, &item.source.name()))
    {
        item.outcome = Outcome::Omitted(EXCLUDED.to_owned());
    }
    paths::merge_nested(&mut manifest.items);
    // The first release stored a quota as a job.
    for (name, quota) in state
        .quotas()
        .map(|(namespace, quota)| (ObjectName::new(Kind::Quota, namespace, ""), quota))
        .filter(|(name, _)| state.version_of(name).is_none())
    {
        manifest.objects.extend(
            gossip_core::codec::to_cbor(quota)
                .map(|value| (name, data_encoding::BASE64.encode(&value))),
        );
    }
    (manifest, state.objects().filter_map(|object| StoredValue::of(core, object)).collect())
}

fn add_volumes(reader: Reader<'_>, manifest: &mut Manifest, excluded: &[String]) {
    let (core, moved) = (reader.core, crate::store::layouts::moved_volumes(reader));
    let unlisted = core.state().nodes().filter(|(_, card)| !card.lists_volumes());
    manifest.failures.extend(
        unlisted.map(|(_, card)| format!("the volumes of {}: it has not been upgraded", card.name)),
    );
    let mut seen = BTreeSet::new();
    for volume in core.volume_views() {
        let replication = volume.replication.as_ref().map(|replication| replication.settings);
        if volume.cache {
            manifest.omitted.insert(format!("volume {}: it is a cache", volume.reference()));
            continue;
        }
        if moved.contains_key(&(volume.namespace.clone(), volume.name.clone())) {
            manifest.omitted.insert(format!(
                "volume {}: its project volume has replaced it",
                volume.reference()
            ));
            continue;
        }
        let is_listed =
            |id: &str| volume.copies.iter().any(|copy| copy.id == id && copy.is_needed());
        let is_moving =
            volume.copies.iter().any(|copy| copy.state == CopyRole::Moving && !is_listed(&copy.id));
        if is_moving
            || (replication.is_some() && !volume.copies.iter().any(|copy| copy.is_needed()))
        {
            let copy = VolumeCopy::new(&core.me(), &volume.name, crate::host::clock::wall_now())
                .in_namespace(&volume.namespace, 0)
                .into();
            let node = volume.copies.first().map_or(core.me(), |copy| copy.node_id);
            manifest.items.push(Item {
                node,
                source: Source::Volume { copy, replication },
                outcome: Outcome::Failed("it has no current copy".to_owned()),
            });
        }
        for view in volume.copies.iter().filter(|copy| seen.insert((copy.node_id, copy.key()))) {
            let stated = if view.node_id == core.me() {
                Some(core.volume_copies())
            } else {
                core.state().node(&view.node_id).map(|card| &card.volumes)
            };
            if view.state == CopyRole::Diverged {
                let name = volume.reference();
                let what = format!("the diverged copy of volume {name} on {}", view.node);
                if !is_excluded(excluded, &name)
                    && volume.diverged_use(core.state(), view) == Some(CopyUse::Write)
                {
                    manifest.failures.push(format!(
                        "{what}: a task writes it; stop that job, and save the copy with `starling volume export {name} --node {}`",
                        view.node
                    ));
                } else {
                    manifest.omitted.insert(what);
                }
            } else if let Some(copy) =
                stated.and_then(|all| all.get(&view.directory)).filter(|_| view.is_needed())
            {
                let mut copy = VolumeCopy { mirror: None, converting: false, ..copy.clone() };
                copy.namespaces.insert(volume.namespace.clone());
                manifest.items.push(Item {
                    node: view.node_id,
                    source: Source::Volume { copy: copy.into(), replication },
                    outcome: Outcome::Planned,
                });
            }
        }
    }
}

/// Data that no backup can save: a description, the name that excludes it, and whether a job writes it.
fn gaps(jobs: &[Job]) -> BTreeSet<(String, String, bool)> {
    let mut gaps = BTreeSet::new();
    for Job { spec, is_over, .. } in jobs {
        let name = spec.reference();
        for mount in spec.groups.iter().flat_map(GroupSpec::mounts) {
            if let MountSpec::Share { share, read_only, .. } = mount {
                let what = format!("the share {} of {name}", share.device);
                gaps.insert((what, share.device.clone(), !read_only && !is_over));
            }
        }
        if spec.has_unrecorded_volumes() {
            gaps.insert((format!("the anonymous volumes of {name}"), name.clone(), !is_over));
        }
    }
    gaps
}

/// A gap that a job writes is a failure, unless the user has excluded it.
fn add_gaps(manifest: &mut Manifest, excluded: &[String]) {
    for Job { spec, .. } in &manifest.jobs {
        let tasks = spec.groups.iter().flat_map(|group| &group.tasks);
        for task in tasks.filter(|task| task.run.image().is_none()) {
            let what = task.run.container().map_or("program and files", |_| "root file system");
            manifest.omitted.insert(format!("the {what} of {} on its host", spec.reference()));
        }
    }
    for (what, name, is_written) in gaps(&manifest.jobs) {
        if is_written && !is_excluded(excluded, &name) {
            manifest.failures.push(format!("{what} cannot be saved; {}", exclusion_hint(&name)));
        } else {
            manifest.omitted.insert(what);
        }
    }
}

fn is_excluded(excluded: &[String], name: &str) -> bool {
    excluded.iter().any(|other| Path::new(name) == Path::new(other))
}

/// The exclusions that would leave nothing out of a backup now.
pub(super) fn unmatched(reader: Reader<'_>, mut excluded: Vec<String>) -> Vec<String> {
    let (Manifest { items, jobs, .. }, _) = take(reader, &excluded);
    let gaps = gaps(&jobs).into_iter().map(|(_, name, _)| name);
    let names = Vec::from_iter(items.iter().map(|item| item.source.name()).chain(gaps));
    excluded.retain(|name| !is_excluded(&names, name));
    excluded
}

pub(super) fn exclusion_hint(name: &str) -> String {
    format!("`starling backup configure --exclude {}` accepts that", argument(name))
}

/// Adds the images that have a name or a job. `stored` has the snapshots of earlier backups.
pub(super) fn add_images(
    manifest: &mut Manifest,
    me: NodeId,
    list: ImageList,
    stored: &BTreeMap<Digest, String>,
) {
    let listed: BTreeMap<_, _> = list.items.into_iter().map(|image| (image.id, image)).collect();
    let mut wanted: BTreeSet<_> =
        listed.values().filter(|image| !image.names.is_empty()).map(|image| image.id).collect();
    for image in manifest.jobs.iter().flat_map(|job| job.spec.images()) {
        let found = Vec::from_iter(
            image
                .ids()
                .into_iter()
                .map(|id| Digest::new(*id.as_bytes()))
                .filter(|id| listed.contains_key(id) || stored.contains_key(id)),
        );
        if found.is_empty() && list.unheard.is_empty() {
            manifest.omitted.insert(format!("image {}: no node has it", image.name));
        } else if found.is_empty() {
            manifest.failures.push(format!("image {}: no reachable node has it", image.name));
        }
        wanted.extend(found);
    }
    manifest.items.extend(wanted.into_iter().map(|id| {
        Item {
            node: listed
                .get(&id)
                .and_then(|image| {
                    image.nodes.iter().map(|place| place.node).min_by_key(|node| *node != me)
                })
                .unwrap_or(me),
            source: Source::Image {
                id,
                names: listed.get(&id).map(|image| image.names.clone()).unwrap_or_default(),
            },
            outcome: stored.get(&id).map_or(Outcome::Planned, |snapshot| {
                Outcome::Saved(Content { snapshot: Some(snapshot.clone()), ..Content::default() })
            }),
        }
    }));
}
