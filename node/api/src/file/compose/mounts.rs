//! Translates a service's volumes, and decides how each path of the project gets to the node.
//!
//! Invariant: a writable path keeps the storage that it was first deployed with.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use gossip_core::container::{
    ApiAccess, ContainerSpec, ImageSpec, LivePaths, MountOptions, MountSpec, Provided,
    ProvidedMount,
};
use gossip_core::id::ContentHash;
use gossip_core::spec::JobSpec;
use serde_json::Value;

use super::Site;
use super::canonical::LOCAL;
use super::items;
use super::keys::Keys;
use super::placement::Spread;
use super::service::Rules;
use crate::file::project::ProjectJob;
use crate::file::volume_options;
use crate::job::mounts;
use crate::types::Complaint;

/// A path of the caller's machine that a service mounts.
#[derive(Clone, Debug)]
pub struct LocalMount {
    pub source: PathBuf,
    pub target: String,
    pub how: LocalUse,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LocalUse {
    /// Uploaded at each `up`, and mounted read-only on any node.
    Shipped,
    /// Mounted as it is on the home node, and shipped for the others.
    Live,
    /// Mounted as it is, so the service stays on the node that has it.
    Bound,
    /// Copied into this volume when that is created, and never again.
    Seeded(String),
}

impl LocalMount {
    /// One line for a plan.
    pub fn describe(&self) -> String {
        let how = match &self.how {
            LocalUse::Shipped => "is shipped by content and mounted read-only".to_owned(),
            LocalUse::Live => {
                "is mounted in place on the home node, and shipped for the others".to_owned()
            }
            LocalUse::Bound => {
                "is mounted in place, which keeps the service on that node".to_owned()
            }
            LocalUse::Seeded(volume) => format!(
                "seeds the volume {volume} once; later changes on either side are not copied"
            ),
        };
        format!("{}: {} {how}", self.target, self.source.display())
    }
}

/// Every node has these, so they do not keep replicas from spreading.
const COMMON: [&str; 3] = ["/etc/localtime", "/etc/timezone", "/dev/null"];

#[derive(Default)]
pub(super) struct Mounts {
    mounts: Vec<MountSpec>,
    provided: Vec<ProvidedMount>,
    tmpfs_volumes: BTreeMap<String, String>,
    live: Option<Box<LivePaths>>,
    /// The shipped paths that the home node has too.
    originals: Vec<Original>,
    pub(super) local: Vec<LocalMount>,
}

struct Original {
    /// The index of its entry in `local`.
    at: usize,
    /// Its bind mount on the home node.
    bind: MountSpec,
    /// Whether a copy will not do: a service writes above or below it, or it was deployed in place.
    is_needed: bool,
}

impl Mounts {
    pub(super) fn of(
        keys: &mut Keys<'_>,
        (site, deployed): (&Site<'_>, Option<&ProjectJob>),
        docker_access: &Value,
    ) -> Result<Self, Complaint> {
        let (project, mut all) = (keys.project, Self::default());
        for mount in &declared(keys)? {
            keys.warn_of_others(
                "volumes",
                mount,
                "type source target read_only bind volume tmpfs consistency",
            );
            keys.warn_of_others(
                "volumes.bind",
                &mount["bind"],
                "propagation create_host_path selinux",
            );
            if mount["volume"].get("subpath").is_some() {
                return Err(keys.fail("volumes", "volume subpaths are not supported"));
            }
            let spec = plain(keys, mount).map_err(|why| keys.fail("volumes", &why))?;
            match &spec {
                MountSpec::Bind { source, target, .. } if ApiAccess::is_socket(source) => {
                    let access = docker_access.as_str().map_or(Ok(ApiAccess::Viewer), str::parse);
                    all.provide(
                        target,
                        Provided::DockerApi(
                            access.map_err(|why| keys.fail("x-starling.docker-socket", why))?,
                        ),
                    );
                }
                MountSpec::Bind { source, .. }
                    if mount[LOCAL] == true
                        || Path::new(source).starts_with(&project.directory) =>
                {
                    all.add_local(keys, (site, deployed), spec)
                }
                MountSpec::Tmpfs { target, .. } if mount["type"] == "volume" => {
                    all.tmpfs_volumes.insert(
                        target.clone(),
                        project
                            .resource_name("volumes", mount["source"].as_str().unwrap_or_default()),
                    );
                    all.mounts.push(spec);
                }
                _ => all.mounts.push(spec),
            }
        }
        let is_new_seed = |mount: &LocalMount| matches!(&mount.how, LocalUse::Seeded(name) if !site.volumes.contains(name));
        if site.home.is_inferred()
            && (site.inspect)(&project.directory).is_some()
            && deployed.is_none()
            && all.local.iter().any(is_new_seed)
        {
            return Err(keys.fail(
                "volumes",
                "the project's directory on its home node is unknown; run `up` there once",
            ));
        }
        Ok(all)
    }

    fn provide(&mut self, target: &str, source: Provided) {
        self.provided.push(ProvidedMount { target: target.to_owned(), read_only: true, source });
    }

    /// Adds the bind mount of a path of the project.
    fn add_local(
        &mut self,
        keys: &mut Keys<'_>,
        (site, deployed): (&Site<'_>, Option<&ProjectJob>),
        spec: MountSpec,
    ) {
        let MountSpec::Bind { source, target, read_only, options } = spec else { return };
        let (project, path) = (keys.project, PathBuf::from(source));
        let volume = seed_volume(&project.name, &project.directory, &path);
        let bound =
            deployed.filter(|_| site.keeps_placement).and_then(|job| bound_at(&job.spec, &target));
        // A released agent recorded no directory, and may have pinned each service to another node.
        let kept = bound
            .clone()
            .filter(|(node, _)| site.home.directory.is_none() || *node != site.home.node);
        let original = kept
            .map(|(_, source)| source)
            .or_else(|| site.home.path_for(&project.directory, &path, site.paths));
        let bind = original.map(|source| MountSpec::Bind {
            source,
            target: target.clone(),
            read_only,
            options,
        });
        // Another service may write what this one reads, so both must get the same storage.
        let is_written = !read_only || project.written.contains(&path);
        let is_seeded = bound.is_none() && site.volumes.contains(&volume);
        let how = match bind {
            _ if is_written && is_seeded => LocalUse::Seeded(volume),
            Some(bind) if is_written => {
                self.mounts.push(bind);
                LocalUse::Bound
            }
            Some(bind) => {
                let is_needed = bound.is_some()
                    || project
                        .written
                        .iter()
                        .any(|written| written.starts_with(&path) || path.starts_with(written));
                self.originals.push(Original { at: self.local.len(), bind, is_needed });
                LocalUse::Shipped
            }
            None if !is_written => LocalUse::Shipped,
            None if (site.inspect)(&path).is_some_and(|found| found.is_file) => {
                keys.warn(
                    "volumes",
                    &format!(
                        "{target} is read-only, because the node cannot write to {}; add :ro",
                        path.display()
                    ),
                );
                LocalUse::Shipped
            }
            None => LocalUse::Seeded(volume),
        };
        if let LocalUse::Seeded(name) = &how {
            let options =
                MountOptions { no_copy: true, must_exist: false, propagate: false, ..options };
            self.mounts.push(MountSpec::Volume {
                name: name.clone(),
                target: target.clone(),
                read_only,
                options,
            });
        } else if how == LocalUse::Shipped {
            let name: String = path
                .file_name()
                .unwrap_or_default()
                .to_string_lossy()
                .chars()
                .filter(char::is_ascii_graphic)
                .take(100)
                .collect();
            self.provide(&target, Provided::Files(ImageSpec::named(format!("./{name}"))));
        }
        self.local.push(LocalMount { source: path, target, how });
    }

    /// Returns whether the service stays on one node. It then needs no copies of that node's files.
    pub(super) fn settle(
        &mut self,
        site: &Site<'_>,
        rules: Rules,
        spread: Spread,
        uses_machine: bool,
    ) -> bool {
        let is_own = |source: &str| spread == Spread::No || !COMMON.contains(&source);
        let has_host_path = self
            .mounts
            .iter()
            .any(|mount| matches!(mount, MountSpec::Bind { source, .. } if is_own(source)));
        let needs_original = |own: &Original| {
            let path = &self.local[own.at].source;
            own.is_needed
                || (site.inspect)(path).is_none()
                || (spread == Spread::No && !(site.can_ship)(path))
        };
        // Constraints choose among nodes that all have a host path, but only one has the project's files.
        let is_bound = self.local.iter().any(|mount| mount.how == LocalUse::Bound)
            || !self.tmpfs_volumes.is_empty();
        let is_pinned = match spread {
            Spread::Global => false,
            Spread::Constrained => is_bound,
            Spread::No | Spread::Replicas => {
                is_bound
                    || uses_machine
                    || has_host_path
                    || self.originals.iter().any(needs_original)
            }
        };
        for Original { at, bind, .. } in
            self.originals.drain(..).filter(|_| rules == Rules::Current)
        {
            self.local[at].how = if is_pinned { LocalUse::Bound } else { LocalUse::Live };
            if is_pinned {
                self.provided.retain(|copy| copy.target != bind.target());
                self.mounts.push(bind);
            } else if let MountSpec::Bind { source, target, .. } = bind {
                let none = || LivePaths { node: site.home.node, sources: BTreeMap::new() }.into();
                self.live.get_or_insert_with(none).sources.insert(target, source);
            }
        }
        // Their order must not depend on what other services do.
        if rules == Rules::Current {
            self.mounts.sort_by(|a, b| a.target().cmp(b.target()));
        }
        is_pinned
    }

    pub(super) fn add_to(&mut self, container: &mut ContainerSpec) {
        container.mounts.append(&mut self.mounts);
        container.provided.append(&mut self.provided);
        container.tmpfs_volumes.append(&mut self.tmpfs_volumes);
        container.live_paths = self.live.take();
    }
}

/// The service's own mounts, and those of `volumes_from`.
fn declared(keys: &mut Keys<'_>) -> Result<Vec<Value>, Complaint> {
    let mut volumes: Vec<_> = items(&keys.take("volumes")).cloned().collect();
    for other in items(&keys.take("volumes_from")).filter_map(Value::as_str) {
        let (name, mode) = other.split_once(':').unwrap_or((other, ""));
        for mut mount in items(&keys.project.document.value["services"][name]["volumes"]).cloned() {
            if mount.get("source").is_none() {
                return Err(keys
                    .fail("volumes_from", "an anonymous volume cannot be shared; give it a name"));
            }
            mount["read_only"] = (mode == "ro" || mount["read_only"] == true).into();
            volumes.extend(
                volumes.iter().all(|own| own["target"] != mount["target"]).then_some(mount),
            );
        }
    }
    Ok(volumes)
}

/// The node that a deployed job is pinned to, and the path of that node that it binds at `target`.
fn bound_at(spec: &JobSpec, target: &str) -> Option<(gossip_core::id::NodeId, String)> {
    let group = spec.groups.first()?;
    group.pinned_node().zip(group.tasks.first()?.run.container()?.mounts.iter().find_map(|mount| {
        match mount {
            MountSpec::Bind { source, .. } if mount.target() == target => Some(source.clone()),
            _ => None,
        }
    }))
}

/// The mount as Docker would make it on the node.
fn plain(keys: &Keys<'_>, mount: &Value) -> Result<MountSpec, String> {
    let (source, read_only) =
        (mount["source"].as_str().unwrap_or_default(), mount["read_only"] == true);
    let target = mounts::target(mount["target"].as_str().unwrap_or_default())?;
    let mut options = gossip_core::container::MountOptions::default();
    match mount["type"].as_str() {
        Some("volume") if !keys.project.volume_options(source).is_empty() => {
            volume_options::mount(&keys.project.volume_options(source), &target, read_only)
        }
        Some("volume") => {
            options.no_copy = mount["volume"]["nocopy"] == true;
            Ok(MountSpec::Volume {
                name: keys.project.resource_name("volumes", source),
                target,
                read_only,
                options,
            })
        }
        Some("bind") => {
            options.propagate =
                mount["bind"]["propagation"].as_str().map_or(Ok(false), mounts::propagation)?;
            options.must_exist = mount["bind"]["create_host_path"] == false;
            Ok(MountSpec::Bind {
                source: gossip_core::container::normalize_path(source),
                target,
                read_only,
                options,
            })
        }
        Some("tmpfs") => {
            let bytes =
                mount["tmpfs"]["size"].as_str().and_then(|it| it.parse().ok()).filter(|it| *it > 0);
            let mode = mount["tmpfs"]["mode"].as_u64().and_then(|it| u32::try_from(it).ok());
            Ok(MountSpec::Tmpfs { target, bytes, mode, options })
        }
        _ => Err("the supported types are bind, volume and tmpfs".to_owned()),
    }
}

/// Named after the path within the project, so that every checkout finds the same volume.
pub fn seed_volume(project: &str, directory: &Path, source: &Path) -> String {
    let within = source.strip_prefix(directory).unwrap_or(source).to_string_lossy();
    let plain: String =
        within.chars().map(|it| if it.is_ascii_alphanumeric() { it } else { '-' }).collect();
    let readable: String = format!("{project}_{plain}").chars().take(54).collect();
    format!(
        "{readable}-{}",
        &ContentHash::of(format!("{project}/{within}").as_bytes()).to_string()[..8]
    )
}

/// How to replace a seeded volume by the directory that it stands for.
pub fn unseed_steps(volume: &str, directory: &Path) -> String {
    let directory = format!("'{}'", directory.to_string_lossy().replace('\'', r"'\''"));
    format!(
        "starling compose down && mkdir -p {directory} && mv -T {directory} {directory}.old && mkdir {directory} && \
         starling volume export {volume} -o {directory}.tar && tar -xpf {directory}.tar --numeric-owner -C {directory} && \
         starling volume rm --force {volume} && starling compose up -d"
    )
}
