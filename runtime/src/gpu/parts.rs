//! What a container needs for a device, as the Container Device Interface says it.

use std::path::{Component, Path, PathBuf};

use serde::Deserialize;

use super::CudaCompat;

/// Variables, nodes, files, hooks and supplementary groups.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Parts {
    /// `NAME=VALUE`
    pub(super) env: Vec<String>,
    pub(super) device_nodes: Vec<Node>,
    pub(super) mounts: Vec<File>,
    pub(super) hooks: Vec<Hook>,
    pub(super) additional_gids: Vec<u32>,
}

/// A device node.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Node {
    /// In the container.
    pub(super) path: PathBuf,
    /// Here; the same if none is said.
    #[serde(default)]
    pub(super) host_path: Option<PathBuf>,
    /// Of `rwm`; all if none are said.
    #[serde(default)]
    pub(super) permissions: Option<String>,
}

/// A file or directory. Whatever its options say, it is shown for reading.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct File {
    pub(super) host_path: PathBuf,
    pub(super) container_path: PathBuf,
}

/// A program that other engines run, as their root, before the container's own begins.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Hook {
    pub(super) path: PathBuf,
    #[serde(default)]
    pub(super) args: Vec<String>,
}

/// What a hook is for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Errand<'a> {
    /// More names of files in the container: where each leads, and where it is.
    Links(Vec<(&'a str, &'a Path)>),
    /// Programs find the libraries that lie in these directories.
    Libraries(Vec<&'a Path>),
    /// The image's CUDA driver replaces the host's if it is newer and compatible.
    CudaCompat(CudaCompat),
    /// Nothing that a container of ours needs.
    Needless,
    /// Unknown.
    Strange,
}

impl Node {
    /// Its path here.
    pub(super) fn source(&self) -> &Path {
        self.host_path.as_ref().unwrap_or(&self.path)
    }
}

impl Hook {
    /// Of `nvidia-ctk hook NAME …` and `nvidia-cdi-hook NAME …`, which all of NVIDIA's are.
    pub(super) fn errand(&self) -> Errand<'_> {
        let mut words = self.args.iter().map(String::as_str).skip(1).skip_while(|w| *w == "hook");
        let name = words.next().unwrap_or_default();
        let values = |flag: &str| -> Vec<&str> {
            let pairs = self.args.iter().zip(self.args.iter().skip(1));
            let apart = pairs.filter(|(word, _)| *word == flag).map(|(_, value)| value.as_str());
            let joined =
                self.args.iter().filter_map(|word| word.strip_prefix(flag)?.strip_prefix('='));
            apart.chain(joined).collect()
        };
        match name {
            "create-symlinks" => {
                let links = values("--link").into_iter().filter_map(|link| link.split_once("::"));
                Errand::Links(links.map(|(to, at)| (to, Path::new(at))).collect())
            }
            "update-ldcache" | "create-soname-symlinks" => {
                Errand::Libraries(values("--folder").into_iter().map(Path::new).collect())
            }
            "enable-cuda-compat" => Errand::CudaCompat(CudaCompat::new(
                values("--cuda-compat-container-root").pop(),
                values("--host-driver-version").pop(),
                values("--host-cuda-version").pop(),
            )),
            // Our directories are open already, and no container makes device nodes. The profile
            // only hides GPUs from EGL and Vulkan whose device nodes the container lacks anyway.
            "chmod" | "disable-device-node-modification" | "update-application-profile" => {
                Errand::Needless
            }
            _ => Errand::Strange,
        }
    }

    /// The program and what it is told first, for people.
    pub(super) fn show(&self) -> String {
        let mut words: Vec<_> = self.args.iter().skip(1).take(2).map(String::as_str).collect();
        let path = self.path.display().to_string();
        words.insert(0, &path);
        words.join(" ")
    }
}

/// A path without dots, as far as it can be told without looking: where a link at `at` leads.
pub(super) fn target_of(to: &str, at: &Path) -> PathBuf {
    let whole = at.parent().unwrap_or(Path::new("/")).join(to);
    let mut plain = PathBuf::new();
    for part in whole.components() {
        match part {
            Component::ParentDir => {
                plain.pop();
            }
            Component::CurDir => {}
            other => plain.push(other),
        }
    }
    plain
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hook(words: &str) -> Hook {
        let args = words.split(' ').map(str::to_owned).collect();
        Hook { path: "/usr/bin/nvidia-ctk".into(), args }
    }

    #[test]
    fn known_hooks_are_understood_in_both_spellings() {
        let links = vec![("libcuda.so.1", Path::new("/usr/lib64/libcuda.so"))];
        let libraries = vec![Path::new("/usr/lib64"), Path::new("/usr/lib")];
        for (words, errand) in [
            (
                "nvidia-ctk hook create-symlinks --link libcuda.so.1::/usr/lib64/libcuda.so",
                Errand::Links(links.clone()),
            ),
            (
                "nvidia-cdi-hook create-symlinks --link=libcuda.so.1::/usr/lib64/libcuda.so",
                Errand::Links(links),
            ),
            (
                "nvidia-ctk hook update-ldcache --folder /usr/lib64 --folder /usr/lib",
                Errand::Libraries(libraries),
            ),
            ("nvidia-cdi-hook chmod --mode 755 --path /dev/dri", Errand::Needless),
            ("nvidia-ctk hook make-coffee", Errand::Strange),
            ("nvidia-cdi-hook update-application-profile", Errand::Needless),
            (
                "nvidia-cdi-hook enable-cuda-compat --host-driver-version=535.54.03",
                Errand::CudaCompat(CudaCompat::new(None, Some("535.54.03"), None)),
            ),
            ("x", Errand::Strange),
        ] {
            assert_eq!(hook(words).errand(), errand, "{words}");
        }
        assert_eq!(hook("nvidia-ctk hook x y").show(), "/usr/bin/nvidia-ctk hook x");
    }

    #[test]
    fn a_link_leads_from_where_it_lies() {
        for (to, at, target) in [
            ("../card1", "/dev/dri/by-path/pci-card", "/dev/dri/card1"),
            ("libcuda.so.1", "/usr/lib/libcuda.so", "/usr/lib/libcuda.so.1"),
            ("/opt/x", "/usr/lib/x", "/opt/x"),
            ("../../../../x", "/a/b", "/x"),
        ] {
            assert_eq!(target_of(to, Path::new(at)), Path::new(target), "{to} {at}");
        }
    }
}
