//! What a container of a Kubernetes pod has beyond a native task.
//!
//! It holds the names of ConfigMaps and Secrets, never their keys or values. The node reads those,
//! so a change of them replaces no replica.

pub mod affinity;
pub mod budget;
pub mod label_selector;
mod probe;
mod state;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use self::affinity::Affinity;
pub use self::probe::{Action, Probe};
pub use self::state::{ContainerPhase, ContainerState, Exit};
use crate::container::{ContainerSpec, NetworkSpec, PARTS_MAX, normalize_path};
use crate::object::Kind;
use crate::spec::{GroupSpec, JobSpec, Program, TaskSpec};

/// The task that holds the network of a pod with several containers. It runs no program.
pub const SANDBOX: &str = "pod-sandbox";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PodTask {
    pub role: Role,
    /// Whether its pod has a [`SANDBOX`], so that each container restarts alone.
    pub has_sandbox: bool,
    /// In order. The task's `env` overrides them.
    pub variables: Vec<Variable>,
    /// Whether its command still has `$(NAME)` references.
    pub expands_command: bool,
    pub files: Vec<FileMount>,
    /// The part of a volume that is mounted, by the mount's target. `$(NAME)` is expanded.
    pub sub_paths: BTreeMap<String, String>,
    pub fs_group: Option<FsGroup>,
    pub refuses_root: bool,
    pub startup: Option<Probe>,
    pub liveness: Option<Probe>,
    pub readiness: Option<Probe>,
    pub post_start: Option<Action>,
    pub pre_stop: Option<Action>,
    /// Its name in the cluster's DNS, if it has a subdomain.
    pub full_name: Option<String>,
    /// The service account whose token it mounts.
    pub account: Option<String>,
    /// Only that of the first task counts.
    pub affinity: Affinity,
    /// Whether a scheduled run may start while an earlier one is active.
    pub overlaps: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Role {
    #[default]
    Regular,
    /// It must succeed before the next container starts.
    Init,
    /// It must have started before the next container starts, and stops last.
    Sidecar,
    Sandbox,
}

/// A ConfigMap or Secret in the job's namespace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Source {
    /// `Config` or `Secret`.
    pub kind: Kind,
    pub name: String,
    pub optional: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Variable {
    /// One for each key.
    All {
        prefix: String,
        source: Source,
    },
    One {
        name: String,
        value: Content,
    },
}

/// The value of a variable or a file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Content {
    Text(String),
    /// Text with `$(NAME)` references.
    Template(String),
    Key(Source, String),
    Name,
    Uid,
    Address,
    NodeName,
    NodeAddress,
    Token,
    /// The certificate of the API that accepts the token.
    Certificate,
}

/// A read-only directory that the node fills and keeps up to date.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileMount {
    pub target: String,
    pub files: Vec<File>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum File {
    /// One for each key.
    All {
        source: Source,
        mode: u16,
    },
    One {
        path: String,
        mode: u16,
        content: Content,
    },
}

/// The group that owns a pod's volumes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FsGroup {
    pub gid: u16,
    /// Whether a volume stays as it is if its root directory has the group already.
    pub on_root_mismatch: bool,
}

/// Whether a path stays below its directory. Names that start with `..` are reserved.
pub fn is_contained(path: &str) -> bool {
    !path.is_empty()
        && !path.starts_with('/')
        && !path.contains('\0')
        && path.split('/').all(|part| !part.starts_with(".."))
}

/// Replaces `$(NAME)` by its value if it has one, and `$$` by `$`. `None` above `limit` bytes.
pub fn expand<'a>(
    text: &str,
    limit: usize,
    mut value_of: impl FnMut(&str) -> Option<&'a str>,
) -> Option<String> {
    let (mut done, mut rest) = (String::new(), text);
    while let Some((before, after)) = rest.split_once('$') {
        let known = after.strip_prefix('(').and_then(|inside| {
            let (name, tail) = inside.split_at(inside.find([')', '$'])?);
            let tail = tail.strip_prefix(')')?;
            Some((value_of(name)?, tail))
        });
        let (value, tail) = known.unwrap_or(("$", after.strip_prefix('$').unwrap_or(after)));
        done.extend([before, value]);
        if done.len() > limit {
            return None;
        }
        rest = tail;
    }
    Some(done + rest)
}

impl Content {
    fn source(&self) -> Option<&Source> {
        if let Self::Key(source, _) = self { Some(source) } else { None }
    }
}

impl PodTask {
    /// Whether the container is not ready until a probe or a hook has succeeded.
    pub fn delays_readiness(&self) -> bool {
        self.readiness.is_some() || self.delays_start()
    }

    pub fn delays_start(&self) -> bool {
        self.startup.is_some() || self.post_start.is_some()
    }

    /// The ConfigMaps and Secrets that it reads.
    pub fn sources(&self) -> impl Iterator<Item = &Source> {
        let variables = self.variables.iter().filter_map(|variable| match variable {
            Variable::All { source, .. } => Some(source),
            Variable::One { value, .. } => value.source(),
        });
        variables.chain(self.files.iter().flat_map(|mount| &mount.files).filter_map(|file| {
            match file {
                File::All { source, .. } => Some(source),
                File::One { content, .. } => content.source(),
            }
        }))
    }

    /// Whether its node computes this variable.
    pub fn defines(&self, wanted: &str) -> bool {
        self.variables
            .iter()
            .any(|variable| matches!(variable, Variable::One { name, .. } if name == wanted))
    }

    pub(crate) fn check(&self, task: &TaskSpec) -> Result<(), String> {
        let container = task.run.container().ok_or("a pod has only containers")?;
        if self.role == Role::Sandbox || task.name == SANDBOX {
            return Err("only a node creates a pod's sandbox".to_owned());
        }
        self.full_name.as_deref().map_or(Ok(()), crate::container::check_dns_name)?;
        if self.files.len() > PARTS_MAX {
            return Err(format!("a container mounts at most {PARTS_MAX} ConfigMaps and Secrets"));
        }
        for FileMount { target, files } in &self.files {
            if normalize_path(target) != *target || container.has_mount_at(target) {
                return Err(format!("{target:?} is mounted twice, or is not an absolute path"));
            }
            for file in files {
                if let File::One { path, .. } = file
                    && !is_contained(path)
                {
                    return Err(format!("{path:?} must be a relative path without `..`"));
                }
            }
        }
        [&self.startup, &self.liveness, &self.readiness]
            .into_iter()
            .flatten()
            .try_for_each(Probe::check)?;
        self.affinity.check()
    }
}

impl TaskSpec {
    pub fn has_sandbox(&self) -> bool {
        self.pod.as_ref().is_some_and(|pod| pod.has_sandbox)
    }

    /// The sandbox of the pod whose first container this is.
    pub fn sandbox(&self) -> Option<Self> {
        let main = self.run.container().filter(|_| self.has_sandbox())?.clone();
        let container = ContainerSpec {
            entrypoint: Some(Vec::new()),
            directory: Some("/".to_owned()),
            user: Some("0:0".to_owned()),
            hostname: main.hostname,
            names: main.names,
            network: main.network,
            ports: main.ports,
            sysctls: main.sysctls,
            networking: main.networking,
            read_only: true,
            held: true,
            ..ContainerSpec::new(main.root, vec![SANDBOX.to_owned()])
        };
        Some(Self {
            name: SANDBOX.to_owned(),
            stop_grace_ms: 0,
            pod: Some(
                PodTask {
                    role: Role::Sandbox,
                    full_name: self.pod.as_ref()?.full_name.clone(),
                    ..PodTask::default()
                }
                .into(),
            ),
            ..Self::of(Program::Container(container.into()))
        })
    }

    /// Moves a container of `job` into the network of its sandbox.
    pub fn join(&mut self, sandbox: &Self, job: &str) {
        let (Program::Container(own), Some(sandbox)) = (&mut self.run, sandbox.run.container())
        else {
            return;
        };
        own.hostname.clone_from(&sandbox.hostname);
        if sandbox.network == NetworkSpec::Host {
            (own.network, own.names) = (NetworkSpec::Host, sandbox.names.clone());
        } else {
            own.network = NetworkSpec::Job(job.to_owned());
            (own.names, own.ports, own.networking) = Default::default();
            own.sysctls.retain(|name, _| !name.starts_with("net."));
        }
    }
}

impl GroupSpec {
    /// The part of its first task, if it is a pod.
    pub fn pod(&self) -> Option<&PodTask> {
        self.tasks.first()?.pod.as_deref()
    }

    pub fn has_affinity(&self) -> bool {
        self.pod().is_some_and(|pod| pod.affinity != Affinity::default())
    }

    /// A task by the name that its node uses. `None` is the first.
    pub fn task(&self, sidecar: Option<&str>) -> Option<&TaskSpec> {
        sidecar.map_or(self.tasks.first(), |name| {
            self.tasks.iter().skip(1).find(|task| task.name == name)
        })
    }
}

impl JobSpec {
    pub fn pod(&self) -> Option<&PodTask> {
        self.groups.first()?.pod()
    }

    /// The service accounts whose tokens its containers have.
    pub fn accounts(&self) -> impl Iterator<Item = &str> {
        let tasks = self.groups.iter().flat_map(|group| &group.tasks);
        tasks.filter_map(|task| task.pod.as_ref()?.account.as_deref())
    }

    /// Whether it is a pod that takes over the name and the volumes of `other`. It must not start
    /// while that one is stopping.
    pub fn succeeds_pod(&self, other: &Self) -> bool {
        self.pod().is_some()
            && (&self.namespace, &self.name) == (&other.namespace, &other.name)
            && self.groups.iter().any(GroupSpec::writes_volumes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn references_expand_once_and_within_the_limit() {
        let value_of = |name: &str| (name == "A").then_some("$(A)x");
        assert_eq!(
            expand("$(A) $$(A) $(B) $ $(A", 99, value_of).as_deref(),
            Some("$(A)x $(A) $(B) $ $(A")
        );
        assert_eq!(expand(&"$(A)".repeat(30), 99, value_of), None);
    }

    #[test]
    fn a_contained_path_cannot_leave_its_directory() {
        assert!(["a", "a/b", ".a", "a..b"].into_iter().all(is_contained));
        assert!(!["", "/a", "..", "a/../..", "..data", "a\0"].into_iter().any(is_contained));
    }
}
