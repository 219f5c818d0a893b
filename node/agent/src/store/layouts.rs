//! Finds the live copy of a project's data, and keeps every job on it.

use std::collections::BTreeMap;

use gossip_core::container::ProjectVolume;
use gossip_core::id::NodeId;
use gossip_core::spec::JobSpec;
use starling_api::file::storage::{self, Layout};
use starling_api::types::Complaint;

use super::Reader;
use crate::error::ServiceError;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
pub(crate) struct ProjectName {
    pub(crate) namespace: String,
    pub(crate) name: String,
}

impl ProjectName {
    pub(crate) fn of_job(spec: &JobSpec) -> Option<Self> {
        Some(Self { namespace: spec.namespace.clone(), name: spec.project()?.to_owned() })
    }

    pub(crate) fn volume(&self) -> (String, String) {
        (self.namespace.clone(), storage::volume_name(&self.name))
    }

    pub(crate) fn qualified_volume(&self) -> String {
        format!("{}/{}", self.namespace, storage::volume_name(&self.name))
    }

    /// Once the volume was removed, the originals are all that is left.
    pub(crate) fn layout(&self, reader: Reader<'_>) -> Layout {
        let ((namespace, name), state) = (self.volume(), reader.core.state());
        let exists = state.mirror_named(&namespace, &name).is_some()
            || state.volume_settings(&namespace, &name).is_some();
        if exists { self.record(reader).storage.layout.clone() } else { Layout::default() }
    }
}

pub(crate) fn mounts_part(spec: &JobSpec, part: &str) -> bool {
    let mut paths = spec
        .groups
        .iter()
        .filter_map(|group| group.project_volume())
        .flat_map(|volume| volume.paths.values());
    paths.any(|path| storage::is_within(path, part) || storage::is_within(part, path))
}

/// Refuses a job that would use an outdated copy of a project's data.
pub(crate) fn check_current(reader: Reader<'_>, spec: &JobSpec) -> Result<(), ServiceError> {
    check_originals(reader, spec)?;
    let Some(name) = spec.project() else { return Ok(()) };
    let layout =
        ProjectName { namespace: spec.namespace.clone(), name: name.to_owned() }.layout(reader);
    let is_unconverted = reader.project(&spec.namespace, name).storage.copies > Some(1)
        && !layout.is_empty()
        && !spec.wants_failover();
    let is_outdated = spec.groups.iter().any(|group| {
        let mut inside =
            group.project_volume().into_iter().flat_map(|volume| volume.paths.values());
        inside.any(|path| !layout.has(&ProjectVolume::path_of_replica(path, 1)) && group.count > 0)
            || (is_unconverted && group.keeps_files())
    });
    if is_outdated { Err(outdated(spec, name)) } else { Ok(()) }
}

/// Refuses a job that mounts a volume or a host path whose live data is in a project volume.
pub(crate) fn check_originals(reader: Reader<'_>, spec: &JobSpec) -> Result<(), ServiceError> {
    let moved = moved_volumes(reader);
    let project = spec.groups.iter().find_map(|group| {
        let of_path = |(path, is_written): (&str, bool)| {
            let project = moved_path(reader, group.pinned_node(), path)?;
            let is_outdated = match spec.project() == Some(&project.name) {
                true => is_written && spec.project_service().is_some(),
                // Tools must still be able to work on a checkout that is mounted whole.
                false => !project.layout(reader).has(storage::FILES),
            };
            is_outdated.then_some(project.name)
        };
        let named = group
            .volumes()
            .find_map(|(name, _)| moved.get(&(spec.namespace.clone(), name.to_owned())));
        named.cloned().or_else(|| group.binds().find_map(of_path))
    });
    project.map_or(Ok(()), |project| Err(outdated(spec, &project)))
}

/// The project whose volume has the live data of a host path.
pub(crate) fn moved_path(
    reader: Reader<'_>,
    node: Option<NodeId>,
    path: &str,
) -> Option<ProjectName> {
    ProjectName::records(reader).find_map(|(project, record)| {
        let home = record.home.as_ref().filter(|home| node.is_none_or(|node| node == home.node))?;
        let part = storage::file_part(home.directory.as_ref()?, path.as_ref())?;
        (project.layout(reader).has(&part) && !record.storage.remote.has(&part)).then_some(project)
    })
}

fn outdated(spec: &JobSpec, project: &str) -> ServiceError {
    let complaint = Complaint::new(
        "data_moved",
        format!("{} would use an outdated copy of its data", spec.reference()),
    );
    ServiceError::conflict(complaint.because(format!("`--copies` has moved the data of the project {project}")).hint("use `starling compose up` or `run` of that project; after its `up --copies 1`, others can use the data again"))
}

/// The volumes whose live data is in a project volume, each with its project.
pub(crate) fn moved_volumes(reader: Reader<'_>) -> BTreeMap<(String, String), String> {
    let mut all = BTreeMap::new();
    for (project, _) in
        ProjectName::records(reader).filter(|(_, record)| !record.storage.layout.is_empty())
    {
        let layout = project.layout(reader);
        let names = layout.inside().filter_map(|part| part.strip_prefix(storage::VOLUMES));
        all.extend(
            names.map(|name| ((project.namespace.clone(), name.to_owned()), project.name.clone())),
        );
    }
    all
}
