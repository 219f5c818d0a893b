//! Decides which host paths a backup saves: all that a job writes, and the files of projects.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use gossip_core::id::NodeId;
use starling_api::file::project::ProjectRecord;
use starling_core::view::Ended;

use super::overlap;
use crate::backups::manifest::{Item, Job, Manifest, Outcome, Source};
use crate::host::paths::{PROVIDED, is_provided};
use crate::store::Reader;
use crate::store::layouts::ProjectName;

/// The operating system's own files.
const SYSTEM: [&str; 6] = ["/bin", "/etc", "/lib", "/lib64", "/sbin", "/usr"];
/// Directories that a host has for the data of many programs.
const COMMON: [&str; 6] = ["/home", "/media", "/mnt", "/opt", "/root", "/srv"];
/// Removable disks, Docker's volumes and an application's logs are data, although they are below paths that are not.
const DATA_BELOW: [&str; 3] = ["/run/media", "/var/lib/docker/volumes", "/var/log"];

/// A job that mounts the root, `/proc`, `/run` or the like works on its host, and keeps no data there.
pub(in crate::backups) fn may_be_data(path: &str) -> bool {
    let is_below =
        |top: &&str| Path::new(path).parent().is_some_and(|above| above.starts_with(top));
    Path::new(path).parent().is_some() && (!is_provided(path) || DATA_BELOW.iter().any(is_below))
}

fn is_system(path: &str) -> bool {
    path == "/tmp" || PROVIDED.iter().chain(&SYSTEM).any(|system| overlap(path, system))
}

/// Whether replacing what another host has there could break that host.
pub(in crate::backups) fn is_vital(path: &str) -> bool {
    is_system(path)
        || COMMON.iter().any(|common| Path::new(path) == Path::new(common))
        || Path::new(path).parent() == Some(Path::new("/home"))
}

/// Whether a task misses nothing if it gets this path of another host.
pub(in crate::backups) fn is_replaceable(path: &str, is_written: bool) -> bool {
    is_provided(path) || (!is_written && is_system(path))
}

/// How a path is used. Of several uses, the greatest counts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Need {
    /// A Compose file, or a file that one names.
    Definition,
    /// No job writes it, and each can do without it.
    Optional,
    /// A job that does not run writes it. It may have been deleted, or not been created yet.
    Written,
    Required,
}

type Paths = BTreeSet<(NodeId, String)>;

pub(super) fn add(reader: Reader<'_>, manifest: &mut Manifest) {
    let (mut required, mut written) = (Paths::new(), Paths::new());
    let mut optional = recorded_paths(reader, |record| record.data_paths.clone());
    for (node, path) in manifest.jobs.iter().flat_map(|job| job.spec.live_paths()) {
        if reader.core.is_lost(&node) || reader.core.state().is_out(&node) {
            manifest.omitted.insert(format!(
                "the changes to {path} since the last `up`: its node is unreachable"
            ));
        } else {
            optional.insert((node, path.to_owned()));
        }
    }
    for Job { spec, nodes, last, .. } in &manifest.jobs {
        let directory = spec
            .project()
            .and_then(|project| reader.project(&spec.namespace, project).home.clone()?.directory);
        let is_running =
            || reader.core.task_views(last, Ended::Hidden).iter().any(|task| task.node.is_some());
        for (path, is_written) in spec.binds() {
            let is_inside = directory.as_ref().is_some_and(|directory| {
                directory.parent().is_some() && Path::new(path).starts_with(directory)
            });
            let places = nodes.iter().map(|node| (*node, path.to_owned()));
            if nodes.is_empty() || !(is_inside || (is_written && may_be_data(path))) {
                manifest.omitted.insert(format!("the host path {path} of {}", spec.reference()));
            } else if spec.project().is_some() {
                optional.retain(|(home, other)| {
                    is_vital(path) || !(nodes.contains(home) && overlap(path, other))
                });
                required.extend(places);
            } else if is_running() {
                required.extend(places);
            } else {
                written.extend(places);
            }
        }
    }
    written.extend(transient_paths(reader));
    let definitions = recorded_paths(reader, ProjectRecord::definition_files);
    let mut needs = BTreeMap::new();
    for (all, need) in [
        (definitions, Need::Definition),
        (optional, Need::Optional),
        (written, Need::Written),
        (required, Need::Required),
    ] {
        needs.extend(all.into_iter().map(|place| (place, need)));
    }
    for ((node, path), need) in needs {
        if need == Need::Definition && reader.core.is_lost(&node) {
            manifest.omitted.insert(format!("{path}: its node is unreachable"));
            continue;
        }
        let source = Source::Path {
            path,
            is_required: need == Need::Required,
            is_written: need == Need::Written,
            is_definition: need == Need::Definition,
        };
        manifest.items.push(Item { node, source, outcome: Outcome::Planned });
    }
}

/// What is written by jobs that no restore brings back: scheduled runs, `--rm` jobs and frameworks' tasks.
fn transient_paths(reader: Reader<'_>) -> Paths {
    let (state, mut all) = (reader.core.state(), Paths::new());
    for workload in reader.list(Ended::Shown, |spec| spec.written_paths().any(may_be_data)) {
        let (last, spec) = (&workload.last, &workload.spec);
        if reader.can_run_again(last, spec) || (spec.run_of.is_none() && reader.core.is_over(last))
        {
            continue;
        }
        let nodes = workload.tasks.iter().filter_map(|task| task.view.node);
        for node in nodes.filter(|node| state.node(node).is_some() && !state.is_out(node)) {
            let paths = spec.written_paths().filter(|path| may_be_data(path));
            all.extend(paths.map(|path| (node, path.to_owned())));
        }
    }
    all
}

/// A project's data outlives `down`, as its volumes do.
fn recorded_paths(reader: Reader<'_>, paths_of: fn(&ProjectRecord) -> BTreeSet<String>) -> Paths {
    let (state, mut all) = (reader.core.state(), Paths::new());
    for (_, record) in ProjectName::records(reader) {
        if let Some(home) = &record.home
            && state.node(&home.node).is_some()
            && !state.is_out(&home.node)
        {
            let paths = paths_of(&record).into_iter().filter(|path| may_be_data(path));
            all.extend(paths.map(|path| (home.node, path)));
        }
    }
    all
}

/// Drops the paths that are saved as part of another. Those below a vital path stay, because a restore
/// may skip that one.
pub(super) fn merge_nested(items: &mut Vec<Item>) {
    let all = items.clone();
    let contains = |outer: &Item, inner: &Item| match (&outer.source, &inner.source) {
        (Source::Path { path: above, .. }, Source::Path { path, .. }) => {
            outer.node == inner.node
                && above != path
                && Path::new(path).starts_with(above)
                && matches!(outer.outcome, Outcome::Planned)
                && !is_vital(above)
        }
        _ => false,
    };
    let is_needed = |item: &&Item| {
        matches!(
            item.source,
            Source::Path { is_required: true, .. } | Source::Path { is_written: true, .. }
        )
    };
    items.retain(|item| !all.iter().any(|outer| contains(outer, item)));
    for item in items {
        if all.iter().filter(is_needed).any(|inner| contains(item, inner))
            && let Source::Path { is_written, .. } = &mut item.source
        {
            *is_written = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_is_saved_and_a_hosts_own_files_are_not_replaced() {
        for path in [
            "/",
            "/dev/sda",
            "/proc",
            "/run",
            "/sys/fs",
            "/tmp",
            "/var/run/docker.sock",
            "/var/lib/docker/volumes",
        ] {
            assert!(!may_be_data(path), "{path}");
        }
        for path in [
            "/etc/letsencrypt",
            "/usr",
            "/var/lib",
            "/home",
            "/home/ann",
            "/srv",
            "/var/lib/docker/volumes/db",
            "/var/log/app",
        ] {
            assert!(may_be_data(path) && is_vital(path), "{path}");
        }
        for path in ["/data", "/srv/db", "/home/ann/db", "/var/lib/db", "/tmp/db"] {
            assert!(may_be_data(path) && !is_vital(path), "{path}");
        }
    }

    #[test]
    fn a_path_is_saved_apart_if_the_one_around_it_may_not_be_restored() {
        let item = |path: &str| Item {
            node: NodeId::new([1; 32]),
            source: Source::Path {
                path: path.to_owned(),
                is_required: true,
                is_written: false,
                is_definition: false,
            },
            outcome: Outcome::Planned,
        };
        let mut items = Vec::from(["/srv", "/srv/app", "/srv/app/db"].map(item));
        merge_nested(&mut items);
        assert_eq!(
            Vec::from_iter(items.iter().map(|item| item.source.name())),
            ["/srv", "/srv/app"]
        );
    }
}
