//! Mounts and variables whose content the agent provides when the container starts.

use std::collections::BTreeMap;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::error::{BadContainer, absolute};
use super::{ContainerSpec, ImageSpec, MountOptions, MountSpec, PARTS_MAX};
use crate::id::NodeId;
use crate::job::slot::check_name;

/// The name of a shipped file or directory inside its image.
pub const SHIPPED_NAME: &str = "content";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProvidedMount {
    pub target: String,
    #[serde(default)]
    pub read_only: bool,
    pub source: Provided,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Provided {
    /// [`SHIPPED_NAME`] in this image of one layer. It is always read-only.
    Files(ImageSpec),
    /// A directory that the tasks of one replica share by this name. It ends with the replica.
    Scratch(String),
    /// A socket that serves the Docker Engine API.
    DockerApi(ApiAccess),
}

/// On this node, the paths are mounted instead of the copies that were shipped from them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LivePaths {
    pub node: NodeId,
    /// By the target of the mount.
    pub sources: BTreeMap<String, String>,
}

/// What a container may do through its API socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ApiAccess {
    /// Read, in its namespace.
    Viewer,
    /// Read and change, in its namespace.
    Deployer,
    /// Everything.
    Admin,
}

impl ApiAccess {
    /// Whether a host path is Docker's socket.
    pub fn is_socket(path: &str) -> bool {
        matches!(path, "/var/run/docker.sock" | "/run/docker.sock")
    }

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Viewer => "viewer",
            Self::Deployer => "deployer",
            Self::Admin => "admin",
        }
    }
}

impl FromStr for ApiAccess {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, &'static str> {
        let mut all = [Self::Viewer, Self::Deployer, Self::Admin].into_iter();
        all.find(|it| it.as_str() == text).ok_or("use viewer, deployer or admin")
    }
}

/// A fact about a replica that is known only on its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ReplicaField {
    /// Its address in the cluster network.
    Address,
    /// `JOB-INDEX`.
    Name,
    NodeName,
}

impl ContainerSpec {
    /// The images that hold its shipped files.
    pub fn shipped(&self) -> impl Iterator<Item = &ImageSpec> {
        self.provided.iter().filter_map(|it| match &it.source {
            Provided::Files(image) => Some(image),
            Provided::Scratch(_) | Provided::DockerApi(_) => None,
        })
    }

    pub fn shipped_mut(&mut self) -> impl Iterator<Item = &mut ImageSpec> {
        self.provided.iter_mut().filter_map(|it| match &mut it.source {
            Provided::Files(image) => Some(image),
            Provided::Scratch(_) | Provided::DockerApi(_) => None,
        })
    }

    /// Replaces shipped copies by bind mounts, if this node has their originals.
    pub fn use_live_paths(&mut self, node: &NodeId) {
        let Some(live) = self.live_paths.take().filter(|live| live.node == *node) else { return };
        self.provided.retain(|mount| !live.sources.contains_key(&mount.target));
        let options = MountOptions { must_exist: true, ..MountOptions::default() };
        self.mounts.extend(live.sources.into_iter().map(|(target, source)| MountSpec::Bind {
            source,
            target,
            read_only: true,
            options,
        }));
    }

    /// The most that its Docker API sockets allow.
    pub fn api_access(&self) -> Option<ApiAccess> {
        let access = |it: &ProvidedMount| {
            if let Provided::DockerApi(access) = it.source { Some(access) } else { None }
        };
        self.provided.iter().filter_map(access).max()
    }

    pub(super) fn check_provided(&self) -> Result<(), BadContainer> {
        let live = || self.live_paths.iter().flat_map(|live| &live.sources);
        live().try_for_each(|(target, source)| {
            absolute("live-paths", target).and(absolute("live-paths", source))
        })?;
        let count = self.provided.len().max(self.replica_env.len()).max(live().count());
        if count > PARTS_MAX {
            return Err(BadContainer::Many { field: "provided", count });
        }
        if self.replica_env.keys().any(|name| name.is_empty() || name.contains(['=', '\0'])) {
            return Err(BadContainer::Empty { field: "replica-env" });
        }
        self.provided.iter().try_for_each(|mount| {
            match &mount.source {
                Provided::Files(image) => image.check()?,
                Provided::Scratch(name) if check_name(name).is_err() => {
                    return Err(BadContainer::Volume { name: name.clone() });
                }
                Provided::Scratch(_) | Provided::DockerApi(_) => {}
            }
            absolute("provided", &mount.target)
        })
    }
}
