//! Decides what a backup contains and what it leaves out, from the state at one moment.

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
use starling_api::image_types::ImageList;
use starling_api::volumes::CopyRole;
use starling_core::Core;
use starling_core::view::Ended;

use super::manifest::{Content, FORMAT, Item, Job, Manifest, Node, Outcome, Source};
use crate::objects::StoredValue;
use crate::store::Reader;

const ALWAYS_OMITTED: &str = "logs, writable layers, earlier versions of jobs, project files that no service mounts, and the nodes' keys and settings";
/// These belong to the host, and hold no data of an application.
const SYSTEM: [&str; 11] = [
    "/boot",
    "/dev",
    "/etc",
    "/lib",
    "/proc",
    "/run",
    "/sys",
    "/usr",
    "/var/lib/docker",
    "/var/log",
    "/var/run",
];

/// `None` for the kinds that a restore derives or cannot use.
pub(super) fn restorable_kind(name: &ObjectName) -> Option<Kind> {
    let kind = Kind::deserialize(StrDeserializer::<Error>::new(&name.kind)).ok()?;
    (![Kind::Mirror, Kind::Backup, Kind::BackupStatus, Kind::Retained, Kind::Framework]
        .contains(&kind))
    .then_some(kind)
}

fn mounts(group: &GroupSpec) -> impl Iterator<Item = &MountSpec> {
    group
        .tasks
        .iter()
        .filter_map(|task| task.run.container())
        .flat_map(|container| &container.mounts)
}

/// The host paths of a job, each with whether it is writable.
pub(super) fn binds(spec: &JobSpec) -> impl Iterator<Item = (&str, bool)> {
    spec.groups.iter().flat_map(mounts).filter_map(|mount| match mount {
        MountSpec::Bind { source, read_only, .. } => Some((source.as_str(), !read_only)),
        _ => None,
    })
}

pub(super) fn is_system(path: &str) -> bool {
    path == "/tmp" || SYSTEM.iter().any(|system| overlap(path, system))
}

pub(super) fn overlap(one: impl AsRef<Path>, other: impl AsRef<Path>) -> bool {
    one.as_ref().starts_with(&other) || other.as_ref().starts_with(&one)
}

/// The manifest without its objects and images, and the objects still encrypted.
pub(super) fn take(reader: Reader<'_>, excluded: &[String]) -> (Manifest, Vec<StoredValue>) {
    let (core, state) = (reader.core, reader.core.state());
    let nodes = state.nodes().map(|(id, card)| {
        (
            *id,
            Node {
                name: card.name.clone(),
                labels: card.labels.clone(),
                pools: card.pools.clone(),
            },
        )
    });
    let mut manifest = Manifest {
        format: FORMAT,
        nodes: nodes.collect(),
        omitted: [ALWAYS_OMITTED.to_owned()].into(),
        ..Manifest::default()
    };
    for workload in reader.list(Ended::Shown, |spec| spec.run_of.is_none()) {
        let (last, spec) = (workload.last, workload.spec);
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
            manifest.jobs.push(Job { origin: state.origin(&last), last, is_over, spec, nodes });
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
    add_volumes(core, &mut manifest);
    add_paths(reader, &mut manifest);
    for item in manifest.items.iter_mut().filter(|item| {
        excluded.iter().any(|name| Path::new(&item.source.name()) == Path::new(name))
    }) {
        item.outcome = Outcome::Omitted("it is excluded".to_owned());
    }
    let saved: Vec<_> = manifest
        .items
        .iter()
        .filter(|item| {
            matches!((&item.source, &item.outcome), (Source::Path { .. }, Outcome::Planned))
        })
        .map(|item| (item.node, item.source.name()))
        .collect();
    manifest.items.retain(|item| {
        !saved.iter().any(|(node, above)| {
            *node == item.node
                && *above != item.source.name()
                && Path::new(&item.source.name()).starts_with(above)
        })
    });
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

fn add_volumes(core: &Core, manifest: &mut Manifest) {
    let unlisted = core.state().nodes().filter(|(_, card)| card.level < gossip_core::fact::OBJECTS);
    manifest.failures.extend(
        unlisted.map(|(_, card)| format!("the volumes of {}: it runs an older version", card.name)),
    );
    let mut seen = BTreeSet::new();
    for volume in core.volume_views() {
        let replication = volume.replication.as_ref().map(|replication| replication.settings);
        if volume.cache {
            manifest.omitted.insert(format!("volume {}: it is a cache", volume.reference()));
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
                manifest.omitted.insert(format!(
                    "the diverged copy of volume {} on {}",
                    volume.reference(),
                    view.node
                ));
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

fn add_paths(reader: Reader<'_>, manifest: &mut Manifest) {
    let mut paths = BTreeMap::<(NodeId, &str), _>::new();
    for Job { spec, nodes, .. } in &manifest.jobs {
        let (name, directory) = (
            spec.reference(),
            spec.project()
                .and_then(|project| reader.project(&spec.namespace, project).home?.directory),
        );
        let grant = spec.groups.iter().find_map(|group| Some(group.host_grant?.fingerprint));
        for (path, is_written) in binds(spec) {
            let is_inside = directory.as_ref().is_some_and(|directory| {
                directory.parent().is_some() && Path::new(path).starts_with(directory)
            });
            if is_inside || (is_written && spec.project().is_some() && !is_system(path)) {
                nodes.iter().for_each(|node| {
                    _ = paths
                        .entry((*node, path))
                        .and_modify(|known: &mut Option<_>| *known = known.or(grant))
                        .or_insert(grant)
                });
            } else {
                manifest.omitted.insert(format!("the host path {path} of {name}"));
            }
        }
        for mount in spec.groups.iter().flat_map(mounts) {
            if let MountSpec::Share { share, .. } = mount {
                manifest.omitted.insert(format!("the share {} of {name}", share.device));
            }
        }
        let is_unrecorded = spec.has_anonymous_volumes()
            && (spec.global
                || (spec.is_array() && spec.groups.iter().any(|group| group.count > 1)));
        manifest.omitted.extend(is_unrecorded.then(|| format!("the anonymous volumes of {name}")));
        for task in spec
            .groups
            .iter()
            .flat_map(|group| &group.tasks)
            .filter(|task| task.run.image().is_none())
        {
            manifest.omitted.insert(format!(
                "the {} of {name} on its host",
                if task.run.container().is_some() {
                    "root file system"
                } else {
                    "program and files"
                }
            ));
        }
    }
    manifest.items.extend(paths.into_iter().map(|((node, path), grant)| Item {
        node,
        source: Source::Path { path: path.to_owned(), grant },
        outcome: Outcome::Planned,
    }));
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
