//! Reads what vendors' tools say of GPUs: the Container Device Interface, as JSON or YAML.
//!
//! A file names one kind of device, `nvidia.com/gpu`, and each device of it by one or more
//! names: its number, its UUID, and `all` for all of them. Whatever has the same nodes of its
//! own is one GPU. A file that cannot be read is named and left out.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use serde::Deserialize;
use serde_saphyr::{alias_limits, options};

use super::parts::{Errand, Parts};
use super::{Gpu, Gpus};

/// The most files that are read of one directory: a machine has a few.
const FILES_MAX: usize = 64;

/// The largest file: one of eight GPUs has 40 KiB.
const FILE_BYTES_MAX: usize = 1 << 20;

/// How many words a file may add by naming earlier ones again.
const REPEATED_MAX: usize = 100_000;

/// The class of devices that are GPUs.
const CLASS: &str = "gpu";

/// The device that stands for all others of its kind.
const ALL: &str = "all";

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Spec {
    kind: String,
    devices: Vec<Device>,
    #[serde(default)]
    container_edits: Parts,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Device {
    name: String,
    #[serde(default)]
    container_edits: Parts,
}

/// One description of a device.
#[derive(Clone, Debug)]
struct Said {
    /// For the device alone.
    own: Parts,
    /// For any device of its file.
    shared: Parts,
}

/// By vendor and name.
type Devices = BTreeMap<(String, String), Said>;

/// The GPUs that these directories describe, and what could not be used. Described are they
/// where a file is about GPUs, even if it knows none.
pub(super) fn find(directories: &[PathBuf]) -> Gpus {
    let (mut devices, mut flaws, mut described) = (Devices::new(), Vec::new(), false);
    for directory in directories {
        let files = match files(directory) {
            Ok(files) => files,
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            Err(error) => {
                flaws.push(format!("{} cannot be read: {error}", directory.display()));
                continue;
            }
        };
        if files.len() > FILES_MAX {
            flaws.push(format!(
                "{} has {} CDI specs, of which the first {FILES_MAX} are read",
                directory.display(),
                files.len()
            ));
        }
        for file in files.iter().take(FILES_MAX) {
            match read(file) {
                // Of two directories the later one counts.
                Ok(spec) => {
                    let Some(said) = said(spec) else { continue };
                    devices.extend(said);
                    described = true;
                }
                Err(why) => flaws.push(format!("{} cannot be used: {why}", file.display())),
            }
        }
    }
    let all = gpus(devices);
    flaws.extend(left_out(&all));
    Gpus { all, described, flaws }
}

fn files(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        let kind = path.extension().and_then(|kind| kind.to_str());
        if matches!(kind, Some("json" | "yaml" | "yml")) {
            files.push(path);
        }
    }
    files.sort();
    Ok(files)
}

fn read(path: &Path) -> Result<Spec, String> {
    let found = fs::metadata(path).map_err(|error| error.to_string())?;
    if !found.is_file() {
        return Err("it is not a file".to_owned());
    }
    let text =
        crate::input::read_text_file(path, FILE_BYTES_MAX).map_err(|error| error.to_string())?;
    let spec: Result<Spec, String> = if path.extension().is_some_and(|kind| kind == "json") {
        serde_json::from_str(&text).map_err(|error| error.to_string())
    } else {
        let aliases = alias_limits! { max_total_replayed_events: REPEATED_MAX };
        let options = options! { alias_limits: aliases };
        serde_saphyr::from_str_with_options(&text, options).map_err(|error| error.to_string())
    };
    // Parsers like to draw the place in several lines.
    spec.map_err(|why| why.lines().next().unwrap_or_default().to_owned())
}

/// The devices of a file, if they are GPUs.
fn said(spec: Spec) -> Option<Devices> {
    let (vendor, CLASS) = spec.kind.split_once('/')? else { return None };
    let shared = spec.container_edits;
    let devices = spec.devices.into_iter().map(|device| {
        let said = Said { own: device.container_edits, shared: shared.clone() };
        ((vendor.to_owned(), device.name), said)
    });
    Some(devices.collect())
}

/// Each GPU once, however many names it has.
fn gpus(mut devices: Devices) -> Vec<Gpu> {
    let vendors: BTreeSet<String> = devices.keys().map(|(vendor, _)| vendor.clone()).collect();
    for vendor in vendors {
        // Where a driver knows no single ones, all are one.
        if devices.keys().filter(|(of, _)| *of == vendor).count() > 1 {
            devices.remove(&(vendor, ALL.to_owned()));
        }
    }
    let mut by_nodes: BTreeMap<(String, BTreeSet<PathBuf>), (BTreeSet<String>, Said)> =
        BTreeMap::new();
    for ((vendor, name), said) in devices {
        let nodes = said.own.device_nodes.iter().map(|node| node.source().to_owned()).collect();
        let (names, _) = by_nodes.entry((vendor, nodes)).or_insert_with(|| (BTreeSet::new(), said));
        names.insert(name);
    }
    // A GPU that is had in parts is not had as a whole: its parts have its node, and more.
    let sets: Vec<_> = by_nodes.keys().map(|(_, nodes)| nodes.clone()).collect();
    by_nodes.retain(|(_, nodes), _| {
        nodes.is_empty() || !sets.iter().any(|other| nodes != other && nodes.is_subset(other))
    });
    let all = by_nodes.iter().map(|((vendor, nodes), (names, said))| {
        let is_shared = |node: &&PathBuf| sets.iter().filter(|set| set.contains(*node)).count() > 1;
        let own = nodes.iter().filter(|node| !is_shared(node)).max_by_key(|node| rank(node));
        let full = |name: &String| format!("{vendor}/{CLASS}={name}");
        let first = names.first().map(full).unwrap_or_default();
        let id = own.map_or(first, |node| node.display().to_string());
        let mut parts = said.shared.clone();
        parts.env.extend(said.own.env.iter().cloned());
        parts.device_nodes.extend(said.own.device_nodes.iter().cloned());
        parts.mounts.extend(said.own.mounts.iter().cloned());
        parts.hooks.extend(said.own.hooks.iter().cloned());
        parts.additional_gids.extend(&said.own.additional_gids);
        let names = names.iter().flat_map(|name| [name.clone(), full(name)]).collect();
        let vendor = vendor.split('.').next().unwrap_or_default().to_owned();
        Gpu { id, names, vendor, parts }
    });
    let mut all: Vec<Gpu> = all.collect();
    all.sort_by_key(|gpu| {
        number(&gpu.names).map_or((u32::MAX, gpu.id.clone()), |n| (n, gpu.id.clone()))
    });
    all
}

/// Which of a GPU's nodes names it, the same as where nobody describes it.
fn rank(node: &Path) -> u8 {
    let name = node.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    match () {
        () if name.starts_with("nvidia") => 2,
        () if name.starts_with("renderD") => 1,
        () => 0,
    }
}

/// Its number, by which people expect them in order.
fn number(names: &BTreeSet<String>) -> Option<u32> {
    names.iter().find_map(|name| name.parse().ok())
}

/// Hooks that nobody here knows, each once.
fn left_out(gpus: &[Gpu]) -> Vec<String> {
    let hooks = gpus.iter().flat_map(|gpu| &gpu.parts.hooks);
    let strange = hooks.filter(|hook| hook.errand() == Errand::Strange);
    let shown: BTreeSet<String> = strange.map(|hook| hook.show()).collect();
    let tell = |hook| format!("the unknown GPU hook {hook} is not run");
    shown.into_iter().map(tell).collect()
}

#[cfg(test)]
#[path = "cdi_tests.rs"]
mod tests;
