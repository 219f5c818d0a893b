//! CUDA forward compatibility: the effect of NVIDIA's `enable-cuda-compat` CDI hook.
//!
//! A CUDA image may ship a user-space driver that is newer than the host's. If that library
//! supports the host's kernel driver, it takes precedence over the host's library.
//!
//! The image is untrusted. Its symbolic links are resolved inside its layers, never on the host.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::path::{Path, PathBuf};

use elf::ElfStream;
use elf::endian::AnyEndian;
use rustix::fs::{Mode, OFlags};
use serde::Deserialize;

use super::give::{LIBRARIES, LIBRARY_PATH};
use crate::container::Root;

const DEFAULT_DIRECTORY: &str = "/usr/local/cuda/compat";
const NOTE_SECTION: &str = ".note.cuda.fwd_compatibility";

/// Bounds what the ELF reader may allocate.
const LIBRARY_BYTES_MAX: u64 = 256 << 20;
const NOTE_BYTES_MAX: u64 = 64 << 10;

/// Path components visited in one lookup, including those of link targets.
const LOOKUP_STEPS_MAX: usize = 256;

/// The hook's arguments.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CudaCompat {
    directory: String,
    host_driver: Option<Vec<u32>>,
    host_cuda: Option<Vec<u32>>,
}

/// What a compatibility library declares in its ELF note.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Note {
    #[serde(rename = "CUDA Version")]
    cuda: String,
    /// The supported major versions of the kernel driver.
    #[serde(rename = "Driver")]
    drivers: Vec<u32>,
}

impl CudaCompat {
    pub(super) fn new(directory: Option<&str>, driver: Option<&str>, cuda: Option<&str>) -> Self {
        Self {
            directory: directory.unwrap_or(DEFAULT_DIRECTORY).to_owned(),
            host_driver: driver.and_then(version),
            host_cuda: cuda.and_then(version),
        }
    }

    /// Puts the image's driver before the host's in the search path, if it applies. Blocks.
    pub(crate) fn apply(&self, root: &Root, env: &mut BTreeMap<String, String>) {
        let layers = match root {
            Root::Directory(path) => std::slice::from_ref(path),
            Root::Layers(layers) => layers.as_slice(),
            Root::Tar(_) | Root::Image(_) => return,
        };
        let library = resolve(layers, &Path::new(&self.directory).join("libcuda.so.1"));
        if library.and_then(|library| self.prefers(&library)) != Some(true) {
            return;
        }
        let path = env.entry(LIBRARY_PATH.to_owned()).or_default();
        let mut entries: Vec<_> = path.split(':').filter(|entry| !entry.is_empty()).collect();
        let host = entries.iter().position(|entry| *entry == LIBRARIES).unwrap_or(entries.len());
        entries.insert(host, self.directory.as_str());
        *path = entries.join(":");
    }

    /// Returns `None` if a version that the decision needs is unknown.
    fn prefers(&self, library: &Path) -> Option<bool> {
        let driver = version(library.file_name()?.to_str()?.strip_prefix("libcuda.so.")?);
        Some(match (read_note(library), driver.as_ref().zip(self.host_driver.as_ref())) {
            (Some(note), Some((own, host))) => note.drivers.contains(host.first()?) && own > host,
            (Some(note), None) => version(&note.cuda)? > *self.host_cuda.as_ref()?,
            (None, Some((own, host))) => self.host_cuda.is_none() && own.first() > host.first(),
            (None, None) => false,
        })
    }
}

fn version(text: &str) -> Option<Vec<u32>> {
    text.split('.').map(|number| number.parse().ok()).collect()
}

fn read_note(library: &Path) -> Option<Note> {
    let flags = OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NOFOLLOW | OFlags::NONBLOCK;
    let file = File::from(rustix::fs::open(library, flags, Mode::empty()).ok()?);
    if file.metadata().ok()?.len() > LIBRARY_BYTES_MAX {
        return None;
    }
    let mut elf = ElfStream::<AnyEndian, _>::open_stream(file).ok()?;
    let section = elf.section_header_by_name(NOTE_SECTION).ok()?.copied();
    let section = section.filter(|section| section.sh_size <= NOTE_BYTES_MAX)?;
    let (data, _) = elf.section_data(&section).ok()?;
    // The JSON document follows the 12-byte note header and the NUL-padded vendor name.
    let json = data.get(12..)?.split(|byte| *byte == 0).find(|text| text.starts_with(b"{"))?;
    serde_json::from_slice(json).ok()
}

/// The host path of the regular file that `path` names in an overlay of `layers`, lowest first.
fn resolve(layers: &[PathBuf], path: &Path) -> Option<PathBuf> {
    let mut pending: Vec<OsString> = path.iter().rev().map(OsStr::to_owned).collect();
    // For each directory from the root down: the layers' directories that it merges, topmost first.
    let mut parents: Vec<Vec<PathBuf>> = vec![layers.iter().rev().cloned().collect()];
    for _ in 0..LOOKUP_STEPS_MAX {
        let name = pending.pop()?;
        match name.to_str()? {
            "/" => parents.truncate(1),
            "." => {}
            ".." => parents.truncate(parents.len().saturating_sub(1).max(1)),
            name => {
                let entries = visible_entries(parents.last()?, name);
                let top = entries.first()?;
                let kind = fs::symlink_metadata(top).ok()?.file_type();
                if kind.is_symlink() {
                    pending.extend(fs::read_link(top).ok()?.iter().rev().map(OsStr::to_owned));
                } else if kind.is_dir() {
                    parents.push(entries);
                } else {
                    return (kind.is_file() && pending.is_empty()).then(|| top.clone());
                }
            }
        }
    }
    None
}

/// The topmost entry with this name and, if it is a directory, those that merge with it.
fn visible_entries(directories: &[PathBuf], name: &str) -> Vec<PathBuf> {
    let mut entries = Vec::new();
    for path in directories.iter().map(|directory| directory.join(name)) {
        let Ok(metadata) = fs::symlink_metadata(&path) else { continue };
        let hides_lower = !metadata.is_dir() || is_opaque(&path);
        if metadata.is_dir() || entries.is_empty() {
            entries.push(path);
        }
        if hides_lower {
            break;
        }
    }
    entries
}

fn is_opaque(directory: &Path) -> bool {
    ["trusted.overlay.opaque", "user.overlay.opaque"].iter().any(|name| {
        let mut value = [0_u8; 1];
        rustix::fs::lgetxattr(directory, *name, value.as_mut_slice()).is_ok() && value == *b"y"
    })
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;
    use std::process::Command;

    use super::*;

    /// Two layers, laid out like a CUDA image. Returns the root and the library's host path.
    fn image(home: &Path) -> (Root, PathBuf) {
        let (lower, upper) = (home.join("lower"), home.join("upper"));
        let compat = lower.join("usr/local/cuda-12.8/compat");
        for directory in [&compat, &upper.join("usr/local"), &upper.join("etc/alternatives")] {
            fs::create_dir_all(directory).expect("created");
        }
        symlink("/etc/alternatives/cuda", upper.join("usr/local/cuda")).expect("linked");
        symlink("../../usr/local/cuda-12.8", upper.join("etc/alternatives/cuda")).expect("linked");
        symlink("libcuda.so.570.86.10", compat.join("libcuda.so.1")).expect("linked");
        let library = compat.join("libcuda.so.570.86.10");
        fs::write(&library, "").expect("written");
        (Root::Layers(vec![lower, upper]), library)
    }

    fn search_path(root: &Root, driver: Option<&str>, cuda: Option<&str>) -> String {
        let mut env = BTreeMap::from([(LIBRARY_PATH.to_owned(), format!("/app:{LIBRARIES}"))]);
        CudaCompat::new(None, driver, cuda).apply(root, &mut env);
        env[LIBRARY_PATH].clone()
    }

    const IMAGE_FIRST: &str = "/app:/usr/local/cuda/compat:/usr/local/nvidia/lib64";
    const HOST_ONLY: &str = "/app:/usr/local/nvidia/lib64";

    #[test]
    fn a_library_without_a_note_needs_a_newer_major_version() {
        let home = tempfile::tempdir().expect("a directory");
        let (root, _) = image(home.path());
        assert_eq!(search_path(&root, Some("535.54.03"), None), IMAGE_FIRST);
        for driver in [Some("570.1.1"), Some("580.1"), Some("unknown"), None] {
            assert_eq!(search_path(&root, driver, None), HOST_ONLY, "{driver:?}");
        }
    }

    #[test]
    fn a_note_restricts_the_library_to_the_drivers_that_it_lists() {
        let home = tempfile::tempdir().expect("a directory");
        let (root, library) = image(home.path());
        let json = r#"{"CUDA Version":"12.8","Driver":[535,570]}"#;
        let note = home.path().join("note");
        fs::write(&note, format!("\x13\0\0\0\x2b\0\0\0\0\0\0\0NVIDIA Corporation\0\0{json}\0\0"))
            .expect("written");
        let section = format!("--add-section={NOTE_SECTION}={}", note.display());
        let status = Command::new("objcopy").arg(section).arg("/bin/true").arg(library).status();
        assert!(status.expect("binutils is installed").success());
        for (driver, cuda, expected) in [
            (Some("535.54.03"), None, IMAGE_FIRST),
            (Some("570.1.1"), None, IMAGE_FIRST),
            (Some("545.1.1"), None, HOST_ONLY),
            (Some("570.100.1"), None, HOST_ONLY),
            (None, Some("12.4"), IMAGE_FIRST),
            (None, Some("12.10"), HOST_ONLY),
        ] {
            assert_eq!(search_path(&root, driver, cuda), expected, "{driver:?} {cuda:?}");
        }
    }

    #[test]
    fn links_stay_inside_the_image_and_loops_end() {
        let home = tempfile::tempdir().expect("a directory");
        let (layer, outside) = (home.path().join("layer"), home.path().join("outside"));
        fs::create_dir(&layer).expect("created");
        fs::write(&outside, "").expect("written");
        for (name, target) in [("a", outside), ("b", "../outside".into()), ("c", "c".into())] {
            symlink(target, layer.join(name)).expect("linked");
            assert_eq!(resolve(std::slice::from_ref(&layer), Path::new(name)), None, "{name}");
        }
    }
}
