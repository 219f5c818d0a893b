//! Which host paths tie a job to a node.
//!
//! A path means other data on each node. Unless the job is global or selects its nodes, it runs only
//! where its paths were meant.

use super::{CONTAINER_LABEL, GroupSpec, JobSpec};
use crate::id::NodeId;
use crate::job::container::{MountSpec, RootSpec, TIME_ZONE_FILES};

fn source_on_one_node(mount: &MountSpec) -> Option<&str> {
    let MountSpec::Bind { source, .. } = mount else { return None };
    // The time zone is often mounted without `:ro`.
    (!mount.is_on_every_node() && !TIME_ZONE_FILES.contains(&source.as_str())).then_some(source)
}

impl GroupSpec {
    /// The sources of its bind mounts, without those that every node has or that follow its project.
    pub fn host_paths(&self) -> impl Iterator<Item = &str> {
        self.mounts().filter(|mount| !self.follows_with(mount)).filter_map(source_on_one_node)
    }

    /// Whether the mount is a system path of whichever node has the project volume.
    pub fn follows_with(&self, mount: &MountSpec) -> bool {
        self.project_volume().is_some() && mount.is_system_path()
    }

    pub fn has_host_paths(&self) -> bool {
        self.host_paths().next().is_some()
    }

    /// Its host paths, and the root file systems that are paths of a node.
    pub fn node_paths(&self) -> impl Iterator<Item = &str> {
        let roots = self.tasks.iter().filter_map(|task| match &task.run.container()?.root {
            RootSpec::Path(root) => Some(root.as_str()),
            RootSpec::Image(_) => None,
        });
        self.host_paths().chain(roots)
    }

    pub fn has_node_paths(&self) -> bool {
        self.node_paths().next().is_some()
    }

    /// Whether it has constraints or a required node affinity.
    pub fn selects_nodes(&self) -> bool {
        !self.constraints.is_empty() || self.pod().is_some_and(|pod| !pod.affinity.nodes.is_empty())
    }

    /// The node that its host paths pin it to. A global job has no source node.
    pub fn path_pin(&self) -> Option<NodeId> {
        // The pin is part of the stored form, so system paths count here as they always have.
        let has_paths =
            || self.has_node_paths() || self.mounts().any(|own| source_on_one_node(own).is_some());
        self.source_node.filter(|_| !self.selects_nodes() && has_paths())
    }
}

impl JobSpec {
    /// Whether the group's host paths decide where it runs.
    pub fn is_tied_by_paths(&self, group: &GroupSpec) -> bool {
        !self.global && !group.selects_nodes() && group.has_host_paths()
    }

    /// Whether a project, a Docker container or a framework pinned the group to its own node.
    pub fn is_pinned_by_owner(&self, group: &GroupSpec) -> bool {
        group.named_node().is_some()
            && (self.project().is_some()
                || self.labels.contains_key(CONTAINER_LABEL)
                || group.tasks.iter().any(|task| task.framework.is_some()))
    }

    /// Whether the group is to have a source node.
    pub fn needs_source_node(&self, group: &GroupSpec) -> bool {
        !self.global && group.has_node_paths() && !self.is_pinned_by_owner(group)
    }
}
