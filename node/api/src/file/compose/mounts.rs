//! Translates a service's volumes, secrets and configs, and decides how each path of the caller's
//! machine gets to the node.
//!
//! Invariant: a writable path keeps the storage that it was first deployed with.

use std::path::{Path, PathBuf};

use gossip_core::container::{ApiAccess, ImageSpec, MountSpec, Provided, ProvidedMount};
use gossip_core::id::ContentHash;
use gossip_core::spec::JobSpec;
use serde_json::Value;

use super::canonical::LOCAL;
use super::items;
use super::service::Keys;
use super::translate::Site;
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

#[derive(Default)]
pub(super) struct Mounts {
    pub(super) mounts: Vec<MountSpec>,
    pub(super) provided: Vec<ProvidedMount>,
    pub(super) local: Vec<LocalMount>,
    /// Whether it writes to a path of the node that the request goes to.
    pub(super) is_pinned: bool,
    /// The node whose paths an earlier deployment writes to.
    pub(super) home: Option<String>,
}

pub(super) fn of(
    keys: &mut Keys<'_>,
    service: &str,
    site: &Site<'_>,
    docker_access: &Value,
) -> Result<Mounts, Complaint> {
    let (project, mut all) = (keys.project, Mounts::default());
    for (list, field) in [("secrets", "secret"), ("configs", "config")] {
        for grant in items(&keys.take(list)) {
            let source = grant["source"].as_str().unwrap_or_default();
            let target = grant["target"].as_str().unwrap_or(source);
            keys.push(
                list,
                field,
                format!("source={},target={target}", project.resource_name(list, source)),
            );
            keys.warn_of_others(list, grant, "source target");
        }
    }
    let mut volumes: Vec<_> = items(&keys.take("volumes")).cloned().collect();
    for other in items(&keys.take("volumes_from")).filter_map(Value::as_str) {
        let (name, mode) = other.split_once(':').unwrap_or((other, ""));
        let theirs = project
            .services()
            .find(|it| it.0 == name)
            .into_iter()
            .flat_map(|it| items(&it.1["volumes"]));
        for mut mount in theirs.cloned() {
            if mount.get("source").is_none() {
                return Err(keys
                    .fail("volumes_from", "an anonymous volume cannot be shared; give it a name"));
            }
            mount["read_only"] = (mode == "ro" || mount["read_only"] == true).into();
            volumes
                .extend(volumes.iter().all(|it| it["target"] != mount["target"]).then_some(mount));
        }
    }

    for mount in &volumes {
        keys.warn_of_others(
            "volumes",
            mount,
            "type source target read_only bind volume tmpfs consistency",
        );
        keys.warn_of_others("volumes.bind", &mount["bind"], "propagation create_host_path selinux");
        if mount["volume"].get("subpath").is_some() {
            return Err(keys.fail("volumes", "volume subpaths are not supported"));
        }
        let (source, target) = (
            mount["source"].as_str().unwrap_or_default(),
            mount["target"].as_str().unwrap_or_default(),
        );
        let mut spec = plain(keys, mount).map_err(|why| keys.fail("volumes", &why))?;
        let MountSpec::Bind { read_only, options, .. } = spec else {
            all.mounts.push(spec);
            continue;
        };
        let provide = |source| ProvidedMount { target: target.to_owned(), read_only: true, source };
        if ApiAccess::is_socket(source) {
            let access = docker_access.as_str().map_or(Ok(ApiAccess::Viewer), str::parse);
            all.provided.push(provide(Provided::DockerApi(
                access.map_err(|why| keys.fail("x-starling.docker-socket", why))?,
            )));
            continue;
        }
        let (path, volume) =
            (Path::new(source), seed_volume(&project.name, &project.directory, Path::new(source)));
        let is_local = mount[LOCAL] == true || path.starts_with(&project.directory);

        // Another service may write what this one reads, so both must get the same storage.
        let is_written = !read_only
            || project
                .services()
                .flat_map(|it| items(&it.1["volumes"]))
                .any(|it| it["source"] == source && it["read_only"] != true);
        let sharing = project
            .services()
            .filter(|it| if is_local { is_written } else { !read_only && it.0 == service });
        let home = sharing
            .flat_map(|(name, it)| items(&it["volumes"]).map(move |it| (name, it)))
            .filter(|(_, it)| it["source"] == source)
            .find_map(|(name, it)| {
                home_of(&(site.deployed)(&project.job_name(name))?, it["target"].as_str()?)
            });
        let how = match () {
            () if !is_local => None,
            () if !is_written => Some(LocalUse::Shipped),
            () if home.is_some() => Some(LocalUse::Bound),
            () if site.volumes.contains(&volume) => Some(LocalUse::Seeded(volume)),
            () if (site.can_bind)(path) => Some(LocalUse::Bound),
            () if (site.is_file)(path) => {
                keys.warn(
                    "volumes",
                    &format!(
                        "{service} gets {target} read-only, because the \
                    node cannot write to {source}; add :ro"
                    ),
                );
                Some(LocalUse::Shipped)
            }
            () => Some(LocalUse::Seeded(volume)),
        };
        match &how {
            Some(LocalUse::Shipped) => {
                let name: String = path
                    .file_name()
                    .unwrap_or_default()
                    .to_string_lossy()
                    .chars()
                    .filter(char::is_ascii_graphic)
                    .take(100)
                    .collect();
                all.provided.push(provide(Provided::Files(ImageSpec::named(format!("./{name}")))));
            }
            Some(LocalUse::Seeded(name)) => {
                let options = gossip_core::container::MountOptions {
                    no_copy: true,
                    must_exist: false,
                    propagate: false,
                    ..options
                };
                spec = MountSpec::Volume {
                    name: name.clone(),
                    target: target.to_owned(),
                    read_only,
                    options,
                };
                all.mounts.push(spec);
            }
            Some(LocalUse::Bound) | None => {
                all.is_pinned |= how.is_some() || !read_only;
                if let Some((node, old)) = home {
                    // The caller's checkout is not the one that holds the data.
                    if is_local && old != source && (node != site.node || !(site.can_bind)(path)) {
                        keys.warn(
                            "volumes",
                            &format!("{target} stays {old} of the node that runs {service}"),
                        );
                        spec = MountSpec::Bind {
                            source: old,
                            target: spec.target().to_owned(),
                            read_only,
                            options,
                        };
                    }
                    all.home.get_or_insert(node);
                }
                all.mounts.push(spec);
            }
        }
        all.local.extend(how.map(|how| LocalMount {
            source: path.to_owned(),
            target: target.to_owned(),
            how,
        }));
    }
    Ok(all)
}

/// The mount as Docker would make it on the node.
fn plain(keys: &Keys<'_>, mount: &Value) -> Result<MountSpec, String> {
    let (source, read_only) =
        (mount["source"].as_str().unwrap_or_default(), mount["read_only"] == true);
    let target = mounts::target(mount["target"].as_str().unwrap_or_default())?;
    let mut options = gossip_core::container::MountOptions::default();
    match mount["type"].as_str() {
        Some("volume") => {
            options.no_copy = mount["volume"]["nocopy"] == true;
            Ok(MountSpec::Volume {
                name: keys.project.resource_name("volumes", source).to_owned(),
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

/// The node that a deployed job is pinned to, and the path of that node that it binds at `target`.
fn home_of(spec: &JobSpec, target: &str) -> Option<(String, String)> {
    let group = spec.groups.first()?;
    let mounts = &group.tasks.first()?.run.container()?.mounts;
    let source = mounts.iter().find_map(|it| match it {
        MountSpec::Bind { source, .. } if it.target() == target => Some(source),
        _ => None,
    })?;
    group
        .constraints
        .iter()
        .find_map(|it| Some((it.to_string().strip_prefix("node.id==")?.to_owned(), source.clone())))
}

/// Named after the path within the project, so that every checkout finds the same volume.
pub(super) fn seed_volume(project: &str, directory: &Path, source: &Path) -> String {
    let within = source.strip_prefix(directory).unwrap_or(source).to_string_lossy();
    let plain: String =
        within.chars().map(|it| if it.is_ascii_alphanumeric() { it } else { '-' }).collect();
    let readable: String = format!("{project}_{plain}").chars().take(54).collect();
    format!(
        "{readable}-{}",
        &ContentHash::of(format!("{project}/{within}").as_bytes()).to_string()[..8]
    )
}
