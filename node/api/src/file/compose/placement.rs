//! Decides where the services and the volumes of a project go.
//!
//! A Compose file describes one machine, so all is on the home node unless the file asks for more.

use std::collections::BTreeSet;

use gossip_core::constraint::Constraint;
use gossip_core::container::{DeviceSpec, MountSpec};
use gossip_core::id::NodeId;
use gossip_core::spec::{CONTAINER_LABEL, JobSpec};
use serde_json::{Map, Value};

use super::{Site, Stack, StackJob, items};
use crate::file::project::ProjectJob;

/// What a service's file says of its nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Spread {
    No,
    /// It has several replicas, or a wish for where they go.
    Replicas,
    /// It selects its nodes, which then all have its host paths.
    Constrained,
    Global,
}

impl Spread {
    /// `fields` are those of its job request.
    pub(super) fn of(fields: &Map<String, Value>) -> Self {
        let has = |field: &str| {
            fields.get(field).is_some_and(|value| *value != false && *value != 1 && *value != 0)
        };
        match () {
            () if has("global") => Self::Global,
            () if has("constraint") => Self::Constrained,
            () if [
                "replicas",
                "array",
                "placement_pref",
                "near",
                "avoid",
                "strategy",
                "generic_resource",
                "gpus",
            ]
            .into_iter()
            .any(has) =>
            {
                Self::Replicas
            }
            () => Self::No,
        }
    }
}

/// What a service needs of its host, apart from paths.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Tie {
    None,
    /// Any host that runs the rest of the project will do.
    Home,
    Machine,
}

impl Tie {
    pub(super) fn of(fields: &Map<String, Value>) -> Self {
        match () {
            () if fields.get("device").into_iter().flat_map(items).any(is_physical) => {
                Self::Machine
            }
            () if uses_machine(fields) => Self::Home,
            () => Self::None,
        }
    }
}

fn is_physical(device: &Value) -> bool {
    let source = device.as_str().unwrap_or_default().split(':').next().unwrap_or_default();
    !DeviceSpec { source: source.to_owned(), target: None, read_only: false }.is_generic()
}

/// Whether the job request names a device, a namespace or the address of its machine.
pub fn uses_machine(fields: &Map<String, Value>) -> bool {
    let hosts = fields.get("add_host").into_iter().flat_map(items);
    fields.contains_key("device")
        || ["pid", "ipc", "uts"]
            .iter()
            .any(|kind| fields.get(*kind).is_some_and(|mode| mode == "host"))
        || hosts.filter_map(Value::as_str).any(|host| host.ends_with("host-gateway"))
}

/// Whether a released `starling compose` made this job. Later ones always set CPU shares.
pub fn is_released(spec: &JobSpec) -> bool {
    !spec.labels.contains_key(CONTAINER_LABEL)
        && spec
            .groups
            .iter()
            .flat_map(|group| &group.tasks)
            .all(|task| task.limits.cpu_shares.is_none())
}

fn host_paths(spec: &JobSpec) -> BTreeSet<&String> {
    let containers =
        spec.groups.iter().flat_map(|group| &group.tasks).filter_map(|task| task.run.container());
    containers
        .flat_map(|own| &own.mounts)
        .filter_map(
            |mount| if let MountSpec::Bind { source, .. } = mount { Some(source) } else { None },
        )
        .collect()
}

/// Pins the job, or gives it a preference. A deployed one keeps its node, unless it gets new paths.
pub(super) fn place(job: &mut StackJob, spread: Spread, site: &Site<'_>) {
    let old = ProjectJob::current(site.deployed, &job.service).filter(|_| site.keeps_placement);
    let kept = old.and_then(|old| {
        let group = old.spec.groups.first()?;
        let preferred = group.prefers.or(old.node.filter(|_| is_released(&old.spec)));
        group
            .pinned_node()
            .or(preferred.filter(|_| host_paths(&job.spec).is_subset(&host_paths(&old.spec))))
    });
    let node = kept.unwrap_or(site.home.node);
    if job.is_pinned {
        pin(job, node);
    } else if spread == Spread::Constrained {
        let groups = job.spec.groups.iter_mut().filter(|group| group.has_host_paths());
        groups.for_each(|group| group.source_node = Some(site.home.node));
    } else if spread == Spread::No
        && job.spec.groups.iter().all(|group| group.project_volume().is_none())
    {
        job.spec.groups.iter_mut().for_each(|group| group.prefers = Some(node));
    }
}

fn pin(job: &mut StackJob, node: NodeId) {
    job.is_pinned = true;
    for group in &mut job.spec.groups {
        group.prefers = None;
        group.constraints.push(Constraint::on(node));
    }
}

fn volumes_of(job: &StackJob) -> BTreeSet<String> {
    job.spec
        .groups
        .iter()
        .flat_map(|group| group.volumes())
        .map(|(name, _)| name.to_owned())
        .collect()
}

impl Stack {
    /// A service whose network a pinned one shares must be on the same node.
    pub(super) fn pin_network_owners(&mut self) {
        for at in (0..self.jobs.len()).rev() {
            let (earlier, rest) = self.jobs.split_at_mut(at);
            let group = rest[0].spec.groups.first();
            let Some((name, node)) = group.and_then(|group| group.joins().zip(group.pinned_node()))
            else {
                continue;
            };
            let is_free = |job: &StackJob| !job.is_pinned && !job.spec.global;
            if let Some(owner) =
                earlier.iter_mut().find(|job| job.spec.name == name && is_free(job))
            {
                pin(owner, node);
            }
        }
    }

    /// Volumes that are connected through the services that share them are created on one node, unless
    /// those services select their nodes or are spread.
    pub(super) fn group_volumes(&mut self) {
        let mut groups: Vec<(BTreeSet<String>, Vec<&StackJob>)> = Vec::new();
        for job in self.jobs.iter().filter(|job| !job.spec.global) {
            let (mut volumes, mut jobs) = (volumes_of(job), vec![job]);
            let own = volumes.clone();
            for (more, others) in groups.extract_if(.., |(theirs, _)| !theirs.is_disjoint(&own)) {
                volumes.extend(more);
                jobs.extend(others);
            }
            groups.push((volumes, jobs));
        }
        for (volumes, jobs) in groups {
            let is_constrained = |job: &&StackJob| {
                !job.is_pinned && job.spec.groups.iter().any(|group| !group.constraints.is_empty())
            };
            let is_at_home = |job: &&StackJob| {
                job.is_pinned || job.spec.groups.iter().any(|group| group.prefers.is_some())
            };
            let must_meet = jobs.len() > 1 && volumes.len() > 1;
            if (must_meet || jobs.iter().any(is_at_home)) && !jobs.iter().any(is_constrained) {
                let members = self.volumes.iter_mut().filter(|volume| {
                    volume.name.split_once('/').is_some_and(|(_, name)| volumes.contains(name))
                });
                members.for_each(|volume| volume.beside = Some(volumes.clone()));
            }
        }
    }
}
