//! The volume that holds all data of a Compose project.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{BadContainer, ContainerSpec, MountOptions, MountSpec, PARTS_MAX};
use crate::spec::JobSpec;

/// The container runs on the node of this volume, even if it mounts none of it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProjectVolume {
    pub name: String,
    /// The file or directory that each of its mounts shows, by target.
    pub paths: BTreeMap<String, String>,
}

impl ProjectVolume {
    pub const SUFFIX: &str = ".starling";
    /// A path with this prefix has a directory for each replica.
    pub const ANONYMOUS: &str = "anonymous/";

    pub fn is_valid_path(path: &str) -> bool {
        path.len() < 4096
            && !path.contains('\0')
            && path.split('/').all(|name| !["", ".", ".."].contains(&name))
    }

    pub fn path_of_replica(path: &str, index: u32) -> String {
        if path.starts_with(Self::ANONYMOUS) { format!("{path}/{index}") } else { path.to_owned() }
    }

    pub(super) fn check(&self) -> Result<(), BadContainer> {
        if self.paths.len() > PARTS_MAX {
            return Err(BadContainer::Many { field: "project-volume", count: self.paths.len() });
        }
        let bad_name =
            crate::object_ref::check_object_name(&self.name).is_err().then_some(&self.name);
        let bad = bad_name.or(self.paths.values().find(|path| !Self::is_valid_path(path)));
        bad.map_or(Ok(()), |name| Err(BadContainer::Volume { name: name.clone() }))
    }
}

impl JobSpec {
    /// False for a job that only runs on the node of its project's volume.
    pub fn mounts_volume(&self, namespace: &str, volume: &str) -> bool {
        let mut mounts = self.groups.iter().flat_map(|group| group.mounts());
        self.namespace == namespace
            && mounts.any(|mount| matches!(mount, MountSpec::Volume { name, .. } if name == volume))
    }
}

impl ContainerSpec {
    pub fn follow(&mut self, volume: &str) -> &mut ProjectVolume {
        self.project_volume.get_or_insert_with(|| {
            ProjectVolume { name: volume.to_owned(), paths: BTreeMap::new() }.into()
        })
    }

    /// Mounts a path of the project volume in place of a volume or a bind mount.
    pub fn mount_path(&mut self, volume: &str, path: String, like: &MountSpec) {
        let MountOptions { no_copy, no_exec, .. } = like.options();
        let (no_copy, target) =
            (no_copy || matches!(like, MountSpec::Bind { .. }), like.target().to_owned());
        let options = MountOptions { no_copy, no_exec, ..MountOptions::default() };
        self.follow(volume).paths.insert(target.clone(), path);
        self.mounts.retain(|mount| mount.target() != target);
        self.mounts.push(MountSpec::Volume {
            name: volume.to_owned(),
            target,
            read_only: !like.is_kept(),
            options,
        });
    }
}
