//! Translates a service's volumes, and decides how each path of the project gets to the node.
//!
//! Invariant: a writable path keeps its storage, unless a conversion copies it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use gossip_core::container::{
    ApiAccess, ContainerSpec, ImageSpec, LivePaths, MountOptions, MountSpec, Provided,
    ProvidedMount, TIME_ZONE_FILES,
};
use gossip_core::id::ContentHash;
use gossip_core::spec::{JobSpec, OnLoss};
use serde_json::Value;

use super::Site;
use super::canonical::LOCAL;
use super::copies::{opts_out, overlap};
use super::items;
use super::keys::Keys;
use super::placement::{Spread, Tie};
use crate::file::project::{ProjectJob, ProjectTask};
use crate::file::storage::{self, Part, Parts};
use crate::file::volume_options;
use crate::job::mounts;
use crate::types::Complaint;

/// A path of the caller's machine that a service mounts.
#[derive(Clone, Debug)]
pub struct LocalMount {
    pub source: PathBuf,
    pub target: String,
    pub how: LocalUse,
    /// The volume that gets its edits, and its path there.
    pub delivery: Option<(String, String)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LocalUse {
    /// Uploaded at each `up`, and mounted read-only on any node.
    Shipped,
    /// Mounted as it is on the home node, and shipped for the others. A replica that has run on the
    /// home node stays there.
    Live,
    /// Mounted as it is, so the service stays on the node that has it.
    Bound,
    /// Copied into this volume.
    Seeded(String),
    /// Copied into the project volume.
    Replicated { is_new: bool },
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
            LocalUse::Seeded(volume) => {
                format!("seeds the volume {volume}, which has the live data; edits are delivered")
            }
            LocalUse::Replicated { .. } => {
                "is copied into the project volume, which has the live data; edits are delivered"
                    .to_owned()
            }
        };
        format!("{}: {} {how}", self.target, self.source.display())
    }
}

#[derive(Default)]
pub(super) struct Mounts {
    mounts: Vec<MountSpec>,
    provided: Vec<ProvidedMount>,
    tmpfs_volumes: BTreeMap<String, String>,
    live: Option<Box<LivePaths>>,
    /// The shipped paths that the home node has too.
    originals: Vec<Original>,
    pub(super) local: Vec<LocalMount>,
    pub(super) parts: Parts,
    pub(super) unreplicated: BTreeSet<String>,
    /// What it mounts of the project volume.
    inside: Vec<(String, MountSpec)>,
    /// Whether it runs beside the project volume in any case.
    follows: bool,
    /// Whether it reads shipped copies on the home node too, so that a failover changes no file.
    avoids_originals: bool,
}

struct Original {
    /// The index of its entry in `local`.
    at: usize,
    /// Its bind mount on the home node.
    bind: MountSpec,
    /// Whether a copy will not do: a service writes above or below it, or it was deployed in place.
    is_needed: bool,
    /// Whether the deployed copy stands in for the files that the caller cannot send.
    is_stored: bool,
}

impl Mounts {
    pub(super) fn of(
        keys: &mut Keys<'_>,
        (site, deployed): (&Site<'_>, Option<&ProjectJob>),
        docker_access: &Value,
        asks_to_heal: bool,
    ) -> Result<Self, Complaint> {
        let declared = declared(keys)?;
        let can_move =
            asks_to_heal || declared.iter().any(|mount| keys.project.has_own_copies(mount));
        let avoids_originals = avoids_originals(keys, (site, deployed), can_move);
        let (project, mut all) = (keys.project, Self { avoids_originals, ..Self::default() });
        for mount in &declared {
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
            super::protection::check_mount(keys, mount)?;
            keys.warn_of_others("volumes.volume", &mount["volume"], "nocopy");
            keys.warn_of_others("volumes.tmpfs", &mount["tmpfs"], "size mode");
            let mut spec = plain(keys, mount).map_err(|why| keys.fail("volumes", &why))?;
            if opts_out(mount).map_err(|why| keys.fail("volumes", &why))? && site.copies > 1 {
                all.unreplicated.insert(spec.target().to_owned());
            }
            if let MountSpec::Bind { source, read_only, .. } = &mut spec {
                // Only a privileged container could install kernel modules.
                let has_modules =
                    source == "/lib/modules" && !keys.fields.contains_key("privileged");
                *read_only |=
                    site.copies > 1 && (has_modules || TIME_ZONE_FILES.contains(&source.as_str()));
            }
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
                    let part = project.file_part(mount, source.as_ref());
                    all.add_local(keys, (site, deployed), spec, part)?
                }
                MountSpec::Volume { name, .. } if !name.is_empty() => {
                    let (part, is_inside) = (
                        storage::volume_part(name),
                        project.replicates(site, mount["source"].as_str().unwrap_or_default()),
                    );
                    all.note_part(
                        site,
                        &part,
                        is_inside,
                        Some(storage::Original::Volume(name.clone())),
                    );
                    if is_inside { all.inside.push((part, spec)) } else { all.mounts.push(spec) }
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

    fn note_part(
        &mut self,
        site: &Site<'_>,
        part: &str,
        is_inside: bool,
        original: Option<storage::Original>,
    ) {
        if is_inside || site.layout.has(part) || !site.layout.inside_below(part).is_empty() {
            self.parts.insert(part.to_owned(), Part { is_inside, original });
        }
    }

    /// Adds the bind mount of a path of the project.
    fn add_local(
        &mut self,
        keys: &mut Keys<'_>,
        (site, deployed): (&Site<'_>, Option<&ProjectJob>),
        spec: MountSpec,
        part: Option<String>,
    ) -> Result<(), Complaint> {
        let MountSpec::Bind { source, target, read_only, options } = spec.clone() else {
            return Ok(());
        };
        let (project, path) = (keys.project, PathBuf::from(&source));
        let volume = seed_volume(&project.name, &project.directory, &path);
        let bound =
            deployed.filter(|_| site.keeps_placement).and_then(|job| bound_at(&job.spec, &target));
        // A released agent recorded no directory, and may have pinned each service to another node.
        let kept = bound
            .clone()
            .filter(|(node, _)| site.home.directory.is_none() || *node != site.home.node);
        let original = kept.or_else(|| {
            Some((site.home.node, site.home.path_for(&project.directory, &path, site.paths)?))
        });
        let bind = original.clone().map(|(_, source)| MountSpec::Bind {
            source,
            target: target.clone(),
            read_only,
            options,
        });
        // Another service may write what this one reads, so both must get the same storage.
        let is_written = !read_only || project.written.contains(&path);
        let is_seeded = bound.is_none() && site.volumes.contains(&volume);
        let is_shared = project.written.iter().any(|written| overlap(written, &path));
        let is_inside = part.as_ref().is_some_and(|part| site.layout.has(part));
        let has_inner =
            part.as_ref().is_some_and(|part| !site.layout.inside_below(part).is_empty());
        let wanted = part.clone().filter(|_| project.replicates(site, &source));
        let deployed_copy =
            deployed.and_then(|job| kept_copy(site, job, &target, (site.inspect)(&path).is_none()));
        let was_shipped = deployed
            .is_some_and(|job| job.spec.wants_failover() && shipped_copy(job, &target).is_some());
        if was_shipped && site.copies == 1 && (site.inspect)(&path).is_none() {
            return Err(keys.fail(
                "volumes",
                &format!("{source} is missing; first fetch {target} with `starling compose cp`"),
            ));
        }
        let is_file = (site.inspect)(&path).is_some_and(|found| found.is_file);
        let how = match bind {
            _ if wanted.is_some()
                && (is_shared
                    || is_inside
                    || has_inner
                    || (deployed_copy.is_none() && !(site.can_ship)(&path))) =>
            {
                LocalUse::Replicated { is_new: !is_inside }
            }
            _ if wanted.is_some() => LocalUse::Shipped,
            _ if is_written && is_seeded => LocalUse::Seeded(volume.clone()),
            Some(bind) if is_written => {
                self.mounts.push(bind);
                LocalUse::Bound
            }
            Some(bind) => {
                let is_needed = bound.is_some() || is_shared;
                let is_stored = site.stored.is_some() && deployed_copy.is_some();
                self.originals.push(Original { at: self.local.len(), bind, is_needed, is_stored });
                LocalUse::Shipped
            }
            None if !is_written => LocalUse::Shipped,
            // No other volume can hold a single file.
            None if is_file && is_inside => LocalUse::Replicated { is_new: false },
            None if is_file => {
                keys.warn(
                    "volumes",
                    &format!(
                        "{target} is read-only, because the node cannot write to {}; add :ro",
                        path.display()
                    ),
                );
                LocalUse::Shipped
            }
            None => LocalUse::Seeded(volume.clone()),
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
            self.provide(
                &target,
                deployed_copy.unwrap_or(Provided::Files(ImageSpec::named(format!("./{name}")))),
            );
        }
        let is_replicated = matches!(how, LocalUse::Replicated { .. });
        // A path that the home node has never mounted comes from the caller's checkout.
        let has_data = |(_, source): &(_, String)| match is_replicated {
            true => {
                site.is_at_home
                    || site.paths.iter().any(|used| overlap(used.as_ref(), source.as_ref()))
            }
            false => is_written,
        };
        let has_seed = matches!(how, LocalUse::Seeded(_)) || (is_replicated && is_seeded);
        let outside = match has_seed {
            true => Some(storage::Original::Volume(volume.clone())),
            false => original
                .filter(has_data)
                .map(|(node, source)| storage::Original::Path(node, source.into())),
        };
        let mut delivery = has_seed.then(|| (volume, String::new()));
        if let Some(part) = part {
            if is_inside || (is_replicated && outside.is_none()) {
                delivery = Some((storage::volume_name(&project.name), part.clone()));
            }
            self.note_part(site, &part, is_replicated, outside);
            if is_replicated {
                project.check_separate(&path).map_err(|why| keys.fail("volumes", &why))?;
                self.inside.push((part, spec));
            }
        }
        self.local.push(LocalMount { source: path, target, how, delivery });
        Ok(())
    }

    /// Returns whether the service stays on one node. It then needs no copies of that node's files.
    pub(super) fn settle(&mut self, site: &Site<'_>, spread: Spread, tie: Tie) -> bool {
        let is_own = |source: &str| spread == Spread::No || !TIME_ZONE_FILES.contains(&source);
        let uses_machine = tie == Tie::Machine || (tie == Tie::Home && site.copies == 1);
        // A service that cannot move must not hold the others back.
        let has_own_volume = self.mounts.iter().any(|mount| matches!(mount, MountSpec::Volume { name, target, .. } if !name.is_empty() || self.unreplicated.contains(target)));
        let paths = self.mounts.iter().filter(|mount| matches!(mount, MountSpec::Bind { source, .. } if is_own(source) && !mount.is_on_every_node()));
        let (system, others): (Vec<_>, Vec<_>) =
            paths.partition(|mount| site.has_elsewhere(mount) && !has_own_volume);
        let has_host_path = !others.is_empty();
        let tie = if system.is_empty() { tie } else { tie.max(Tie::Home) };
        let needs_original = |own: &Original| {
            let path = &self.local[own.at].source;
            let lacks_copy = || {
                (site.inspect)(path).is_none() || (spread == Spread::No && !(site.can_ship)(path))
            };
            own.is_needed || (!own.is_stored && lacks_copy())
        };
        // Constraints choose among nodes that all have a host path, but only one has the project's files.
        let is_bound = self.local.iter().any(|mount| mount.how == LocalUse::Bound)
            || (site.copies == 1 && !self.tmpfs_volumes.is_empty());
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
        let needs_home = (tie == Tie::Home && spread <= Spread::Replicas)
            || (!self.tmpfs_volumes.is_empty() && spread != Spread::Global);
        self.follows = site.copies > 1
            && !is_pinned
            && (needs_home || (spread == Spread::No && !has_own_volume));
        let uses_all = is_pinned || !self.avoids_originals;
        let is_used = |own: &Original| uses_all || own.is_needed;
        for Original { at, bind, .. } in self.originals.drain(..).filter(is_used) {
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
        self.mounts.sort_by(|a, b| a.target().cmp(b.target()));
        is_pinned
    }

    pub(super) fn add_to(&mut self, container: &mut ContainerSpec, project_volume: &str) {
        container.mounts.append(&mut self.mounts);
        if self.follows {
            container.follow(project_volume);
        }
        self.inside
            .drain(..)
            .for_each(|(part, mount)| container.mount_path(project_volume, part, &mount));
        container.provided.append(&mut self.provided);
        container.tmpfs_volumes.append(&mut self.tmpfs_volumes);
        container.live_paths = self.live.take();
    }
}

/// Whether the service is meant to fail over, and may give up the paths that it mounts in place.
fn avoids_originals(
    keys: &Keys<'_>,
    (site, deployed): (&Site<'_>, Option<&ProjectJob>),
    can_move: bool,
) -> bool {
    let fails_over = match Spread::of(&keys.fields) {
        Spread::Global => false,
        Spread::Replicas | Spread::Constrained => true,
        Spread::No => can_move || keys.fields.get("on_loss").is_some_and(|policy| policy != "wait"),
    };
    let in_place = deployed.filter(|job| !job.is_removed && job.spec.live_paths().next().is_some());
    let keeps_paths = in_place.is_some_and(|ProjectJob { spec, .. }| {
        // An unchanged file must restart nothing.
        let was_meant_to_move = spec.on_loss == OnLoss::NeverTwice
            || spec.abandons_volumes
            || spec.groups.iter().all(|group| group.prefers.is_none());
        // Another checkout lacks the edits that were made on the home node.
        (site.keeps_placement && !site.is_at_home) || (site.keeps_released && was_meant_to_move)
    });
    fails_over && !keeps_paths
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

/// The shipped copy that a service keeps, because the caller's files are missing or are not those that it
/// runs with. A failover would otherwise change its files.
fn kept_copy(
    site: &Site<'_>,
    job: &ProjectJob,
    target: &str,
    is_missing: bool,
) -> Option<Provided> {
    let reads_original = |task: &ProjectTask| {
        task.view.state.is_alive() && !task.shipped.iter().any(|copy| copy == target)
    };
    let is_kept = if site.copies > 1 || site.stored.is_some() {
        is_missing
    } else {
        !site.is_at_home && site.keeps_placement && job.tasks.iter().any(reads_original)
    };
    shipped_copy(job, target).filter(|_| is_kept)
}

fn shipped_copy(job: &ProjectJob, target: &str) -> Option<Provided> {
    let container = job.spec.groups.first()?.tasks.first()?.run.container()?;
    let copy = container
        .provided
        .iter()
        .find(|mount| mount.target == target && matches!(mount.source, Provided::Files(_)));
    copy.map(|mount| mount.source.clone())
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
        Some("tmpfs") if read_only => {
            Err("a tmpfs cannot be read-only; remove `read_only`".to_owned())
        }
        Some("tmpfs") => {
            let bytes =
                mount["tmpfs"]["size"].as_str().and_then(|it| it.parse().ok()).filter(|it| *it > 0);
            let mode = mount["tmpfs"]["mode"].as_u64().and_then(|it| u32::try_from(it).ok());
            Ok(MountSpec::Tmpfs { target, bytes, mode, options })
        }
        Some("image") => {
            Err("image mounts are not supported; use `COPY --from` in a Dockerfile".to_owned())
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
