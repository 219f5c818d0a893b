//! Gives GPUs to a launch: nodes, libraries and variables to a container; to a process, which
//! sees all of the machine's, the word which are its own.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use super::parts::{Errand, File, Node, target_of};
use super::soname::soname;
use super::{Gpu, Gpus};
use crate::container::{Access, Container, Device, IDS, Mount};
use crate::launch::{Launch, Place};

/// Where a container finds its driver's libraries by the names that programs know: NVIDIA's
/// own images look there, too. A directory of its own, lest the path to it changes where
/// anything else is found.
pub(super) const LIBRARIES: &str = "/usr/local/nvidia/lib64";

/// What says where libraries are.
pub(super) const LIBRARY_PATH: &str = "LD_LIBRARY_PATH";

/// What Docker tells a container of NVIDIA's GPUs; a description may say something else.
const NVIDIA_VISIBLE: &str = "NVIDIA_VISIBLE_DEVICES";

/// Where descriptions name sockets of services that may not run.
const VOLATILE: [&str; 3] = ["/run", "/var/run", "/tmp/nvidia-mps"];

/// What tells a process which GPUs of a vendor are its own.
const VISIBLE: [(&str, &str); 3] = [
    ("nvidia", "CUDA_VISIBLE_DEVICES"),
    ("amd", "ROCR_VISIBLE_DEVICES"),
    ("intel", "ZE_AFFINITY_MASK"),
];

/// Something of a GPU is not here.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{what} is missing, and {gpu} needs it")]
pub struct Missing {
    /// What.
    pub what: String,
    /// Of which GPU.
    pub gpu: String,
}

impl Gpus {
    /// Gives these to a task, and no others. Of the variables those that its job set stay.
    pub fn give(
        &self,
        ids: &[String],
        launch: &mut Launch,
        said: &BTreeMap<String, String>,
    ) -> Result<(), Missing> {
        let mut own = Vec::new();
        for id in ids {
            let gone = || Missing { what: id.clone(), gpu: "the task".to_owned() };
            own.push(self.all.iter().find(|gpu| gpu.id == *id).ok_or_else(gone)?);
        }
        let variables = match &mut launch.place {
            Place::Process(process) => {
                process.groups.extend(device_groups(&own));
                self.visible(&own)
            }
            Place::Container(container) => {
                let variables = to_container(&own, container)?;
                // Larger ids do not exist in the container's user namespace.
                let groups = device_groups(&own).into_iter().filter(|gid| *gid < IDS);
                container.groups.extend(groups.map(|gid| gid.to_string()));
                // A job that sets the search path chooses its CUDA driver itself.
                if !said.contains_key(LIBRARY_PATH) {
                    let mut hooks = own.iter().flat_map(|gpu| &gpu.parts.hooks);
                    container.cuda_compat = hooks.find_map(|hook| match hook.errand() {
                        Errand::CudaCompat(compat) => Some(compat),
                        _ => None,
                    });
                }
                if container.mounts.iter().any(|mount| mount.target().starts_with(LIBRARIES)) {
                    find_libraries(&mut launch.env);
                }
                variables
            }
        };
        launch.env.extend(variables.into_iter().filter(|(name, _)| !said.contains_key(name)));
        Ok(())
    }

    fn visible(&self, own: &[&Gpu]) -> Vec<(String, String)> {
        let mut variables = Vec::new();
        for (vendor, name) in VISIBLE {
            if self.all.iter().any(|gpu| gpu.vendor == vendor) {
                let own = own.iter().filter(|gpu| gpu.vendor == vendor);
                let names: Vec<_> = own.filter_map(|gpu| driver_name(gpu)).collect();
                variables.push((name.to_owned(), names.join(",")));
            }
        }
        if variables.iter().any(|(name, _)| name.starts_with("CUDA")) {
            // Numbers are those of `nvidia-smi` then.
            variables.push(("CUDA_DEVICE_ORDER".to_owned(), "PCI_BUS_ID".to_owned()));
        }
        variables
    }
}

/// The groups that give access to these GPUs: CDI's `additionalGids`, and the group of each device
/// node that other users cannot open. Never root's group.
fn device_groups(gpus: &[&Gpu]) -> BTreeSet<u32> {
    let listed = gpus.iter().flat_map(|gpu| &gpu.parts.additional_gids).copied();
    let owners = gpus.iter().flat_map(|gpu| &gpu.parts.device_nodes).filter_map(|node| {
        let metadata = node.source().metadata().ok()?;
        (metadata.mode() & 0o066 == 0o060).then_some(metadata.gid())
    });
    listed.chain(owners).filter(|gid| (1..u32::MAX).contains(gid)).collect()
}

/// What its driver calls it: by its UUID if that is known, else by its number.
fn driver_name(gpu: &Gpu) -> Option<&str> {
    let names = || gpu.names.iter().map(String::as_str);
    let unique = names().find(|name| name.starts_with("GPU-") || name.starts_with("MIG-"));
    unique.or_else(|| names().find(|name| name.bytes().all(|byte| byte.is_ascii_digit())))
}

fn find_libraries(env: &mut BTreeMap<String, String>) {
    let path = env.entry(LIBRARY_PATH.to_owned()).or_default();
    if path.split(':').all(|directory| directory != LIBRARIES) {
        let before = if path.is_empty() { "" } else { ":" };
        *path = format!("{path}{before}{LIBRARIES}");
    }
}

/// What a container sees of its GPUs, by its place there.
#[derive(Debug, Default)]
struct Shown {
    nodes: BTreeMap<PathBuf, (PathBuf, Access)>,
    files: BTreeMap<PathBuf, PathBuf>,
    /// Names that a file has without being shown there.
    names: BTreeMap<PathBuf, PathBuf>,
}

/// Shows it what it needs, but for places where its job wants something else; answers the
/// variables.
fn to_container(
    gpus: &[&Gpu],
    container: &mut Container,
) -> Result<Vec<(String, String)>, Missing> {
    let mut shown = Shown::default();
    let mut variables = Vec::new();
    let nvidias = gpus.iter().filter(|gpu| gpu.vendor == "nvidia");
    let names: Vec<_> = nvidias.filter_map(|gpu| driver_name(gpu)).collect();
    if !names.is_empty() {
        variables.push((NVIDIA_VISIBLE.to_owned(), names.join(",")));
    }
    for gpu in gpus {
        gpu.parts.device_nodes.iter().try_for_each(|node| shown.node(node, gpu))?;
        gpu.parts.mounts.iter().try_for_each(|file| shown.file(file, gpu))?;
        let pairs = gpu.parts.env.iter().filter_map(|pair| pair.split_once('='));
        variables.extend(pairs.map(|(name, value)| (name.to_owned(), value.to_owned())));
    }
    // Links lead to names that libraries have.
    let errands: Vec<_> =
        gpus.iter().flat_map(|gpu| &gpu.parts.hooks).map(|hook| hook.errand()).collect();
    for errand in &errands {
        if let Errand::Libraries(folders) = errand {
            shown.libraries(folders);
        }
    }
    for errand in &errands {
        if let Errand::Links(links) = errand {
            links.iter().for_each(|(to, at)| shown.link(to, at));
        }
    }
    let wanted = container.mounts.iter().map(|mount| mount.target().to_owned());
    let wanted: BTreeSet<PathBuf> =
        wanted.chain(container.devices.iter().map(|device| device.target.clone())).collect();
    let nodes = shown.nodes.into_iter().filter(|(target, _)| !wanted.contains(target));
    let device = |(target, (source, access))| Device { source, target, access };
    container.devices.extend(nodes.map(device));
    let files = shown.files.into_iter().filter(|(target, _)| !wanted.contains(target));
    let mount = |(target, source)| Mount::Bind { source, target, access: Access::Read };
    container.mounts.extend(files.map(mount));
    Ok(variables)
}

impl Shown {
    fn node(&mut self, node: &Node, gpu: &Gpu) -> Result<(), Missing> {
        let source = here(node.source(), gpu)?;
        let writes =
            node.permissions.as_ref().is_none_or(|may| may.is_empty() || may.contains('w'));
        let access = if writes { Access::Write } else { Access::Read };
        self.nodes.insert(node.path.clone(), (source, access));
        Ok(())
    }

    fn file(&mut self, file: &File, gpu: &Gpu) -> Result<(), Missing> {
        match here(&file.host_path, gpu) {
            Ok(source) => {
                self.files.insert(file.container_path.clone(), source);
                Ok(())
            }
            Err(_gone) if VOLATILE.iter().any(|dir| file.host_path.starts_with(dir)) => Ok(()),
            Err(missing) => Err(missing),
        }
    }

    /// Shows the libraries of these directories by the names that programs know.
    fn libraries(&mut self, folders: &[&Path]) {
        let theirs = |path: &Path| path.parent().is_some_and(|parent| folders.contains(&parent));
        let files = self.files.iter().filter(|(target, _)| theirs(target));
        let named = files.filter_map(|(target, source)| {
            Some((target.with_file_name(soname(source)?), source.clone()))
        });
        for (path, source) in named.collect::<Vec<_>>() {
            if let Some(name) = path.file_name() {
                self.files.insert(Path::new(LIBRARIES).join(name), source.clone());
            }
            self.names.insert(path, source);
        }
    }

    /// A second name of something that is shown; whatever else it leads to is the image's.
    fn link(&mut self, to: &str, at: &Path) {
        let to = target_of(to, at);
        if let Some(node) = self.nodes.get(&to).cloned() {
            self.nodes.insert(at.to_owned(), node);
        } else if let Some(source) = self.files.get(&to).or_else(|| self.names.get(&to)).cloned() {
            self.files.insert(at.to_owned(), source);
        }
    }
}

/// What a path leads to, links or no links in between.
fn here(path: &Path, gpu: &Gpu) -> Result<PathBuf, Missing> {
    let missing = |_error| Missing { what: path.display().to_string(), gpu: gpu.id.clone() };
    path.canonicalize().map_err(missing)
}

#[cfg(test)]
#[path = "give_tests.rs"]
mod tests;
