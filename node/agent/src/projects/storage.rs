//! Creates and sizes a project's volume, and places and removes its parts.

use std::collections::BTreeSet;

use gossip_core::container::{MountOptions, MountSpec, ProjectVolume};
use gossip_core::id::{ContentHash, NodeId};
use gossip_core::spec::{GroupSpec, JobSpec, Program};
use starling_api::file::project::{
    ActionRequest, ProjectJob, ProjectRecord, ServiceRequest, UpRequest, inherited_volumes,
};
use starling_api::file::storage::{self, Layout, Original, Part, Parts, Reservation};
use starling_api::types::Complaint;
use starling_api::volumes::VolumeReport;
use starling_api::volumes::replication::ReplicationRequest;
use starling_core::view::volume_views::{CopyRole, CopyView};

use super::Projects;
use super::inventory::ProjectName;
use crate::access::Principal;
use crate::error::ServiceError;
use crate::error::validation::bad;
use crate::host::launch::storage::anonymous_volume;
use crate::store::Reader;
use crate::store::layouts::{mounts_part, moved_path, moved_volumes};
use crate::volumes::subtrees::{Operation, Tree};
use crate::volumes::{Primary, supports_elastic};

/// Of a volume with a fixed size, which a cluster creates while it is being upgraded.
const FIXED_SIZE_MIN: u64 = 1 << 30;
/// Less than this is not worth a check.
const SMALL_BYTES: u64 = 64 << 20;

/// The name under which a replica mounts an anonymous volume outside the project volume.
pub fn deployed_volume(
    deployed: &[ProjectJob],
    service: &str,
    (target, index): (&str, u32),
) -> Option<String> {
    let is_replica = |job: &&ProjectJob| {
        job.service == service && job.number() == index && index > 1 && !job.is_removed
    };
    let job = deployed.iter().rfind(is_replica).or(ProjectJob::current(deployed, service))?;
    if let Some(MountSpec::Volume { name, .. }) =
        inherited_volumes(&job.spec).find(|mount| mount.target() == target)
    {
        return Some(name.clone());
    }
    let slot = (&job.spec.groups.first()?.name, (index + 1).checked_sub(job.number())?);
    let name = anonymous_volume(job.spec.origin().unwrap_or(job.view.id), slot, target);
    Some(gossip_core::volume::mount_name(&name))
}

/// The groups that a new project volume is placed for, and whether they keep it on the home node.
pub(super) fn volume_users(request: &UpRequest) -> (Vec<GroupSpec>, bool) {
    let groups = Vec::from_iter(request.services.values().flat_map(|own| own.spec.groups.clone()));
    // External volumes follow the project volume.
    let has_external = request.prerequisites.volumes.iter().any(|volume| volume.external);
    let stays_home = has_external || groups.iter().any(GroupSpec::depends_on_its_node);
    (groups, stays_home)
}

fn primary(home: NodeId, (groups, stays_home): (Vec<GroupSpec>, bool)) -> Primary {
    if stays_home { Primary::Preferably(home) } else { Primary::Spread(home, groups) }
}

impl Projects {
    /// The name of the node that would get the project volume, unless that exists or is not needed.
    pub(super) async fn predict_primary(
        &self,
        project: &ProjectName,
        request: &UpRequest,
    ) -> Result<Option<String>, ServiceError> {
        let (name, copies) = (project.volume(), request.copies.unwrap_or(1));
        if copies == 1 || self.volumes.find_volume(&name).await?.is_some() {
            return Ok(None);
        }
        let wanted = ReplicationRequest {
            copies: Some(copies),
            size: Some(SMALL_BYTES),
            ..ReplicationRequest::default()
        };
        let Some(wanted) = wanted.over(None).map_err(ServiceError::invalid)? else {
            return Ok(None);
        };
        let primary = primary(request.home.node, volume_users(request));
        self.volumes.predict_primary(name, wanted, primary).await
    }

    pub(super) async fn layout(&self, project: &ProjectName) -> Result<Layout, ServiceError> {
        let project = project.clone();
        Ok(self.agent.store.read(move |reader| project.layout(reader)).await?)
    }

    pub(super) async fn tree(
        &self,
        principal: &Principal,
        project: &ProjectName,
    ) -> Result<Tree, ServiceError> {
        self.volumes.tree(principal, &project.qualified_volume()).await
    }

    /// Puts a service's anonymous volumes into the project volume, or back. Its image must be pinned.
    pub(super) async fn place_anonymous(
        &self,
        project: &ProjectName,
        (service, ServiceRequest { spec, unreplicated, .. }): (&str, &mut ServiceRequest),
        deployed: &[ProjectJob],
    ) -> Result<Parts, ServiceError> {
        let (layout, mut parts) = (self.layout(project).await?, Parts::new());
        let replicates = spec.wants_failover() && !spec.global && !spec.abandons_volumes;
        let mut mounts = Vec::from_iter(inherited_volumes(spec).cloned());
        // An interrupted conversion may have copied them out already.
        let old = ProjectJob::current(deployed, service)
            .filter(|old| mounts_part(&old.spec, &storage::service_part(service)));
        let Some(group) =
            spec.groups.first_mut().filter(|_| replicates || !layout.is_empty() || old.is_some())
        else {
            return Ok(parts);
        };
        let Some(task) = group.tasks.first_mut() else { return Ok(parts) };
        mounts.extend(task.mounts().iter().filter(|mount| mount.is_anonymous()).cloned());
        let named = |name, target| MountSpec::Volume {
            name,
            target,
            read_only: false,
            options: MountOptions::default(),
        };
        if task.run.image().is_some() && task.run.container().is_some() {
            let unknown =
                || bad(format!("no reachable node has the image of {service}; pull it first"));
            let targets = self.images.image_volumes(task).await.ok_or_else(unknown)?;
            mounts.extend(
                targets
                    .into_iter()
                    .filter(|_| task.has_image_volumes)
                    .map(|target| named(String::new(), target)),
            );
        }
        let Program::Container(container) = &mut task.run else { return Ok(parts) };
        mounts.sort_by(|one, other| one.target().cmp(other.target()));
        for mount in mounts {
            let (target, path) = (mount.target(), storage::anonymous_part(service, mount.target()));
            let part = |index| ProjectVolume::path_of_replica(&path, index);
            let outside =
                ContentHash::of(format!("{}/{path}", project.name).as_bytes()).to_string();
            let was_inside = old.is_some_and(|old| mounts_part(&old.spec, &path));
            if replicates && !unreplicated.contains(target) {
                for index in 1..=group.count.max(1) {
                    let name = match &mount {
                        MountSpec::Volume { name, .. } if !name.is_empty() => name.clone(),
                        _ if was_inside && index == 1 => outside.clone(),
                        // No volume has the empty name, so the part starts empty.
                        _ => {
                            deployed_volume(deployed, service, (target, index)).unwrap_or_default()
                        }
                    };
                    parts.insert(
                        part(index),
                        Part { is_inside: true, original: Some(Original::Volume(name)) },
                    );
                }
                container.mount_path(&project.volume().1, path, &mount);
            } else if layout.has(&part(1)) || was_inside {
                if group.count > 1 {
                    return Err(bad(format!(
                        "the replicas of {service} cannot take their anonymous volumes along"
                    ))
                    .hint(format!(
                        "scale it to one, or delete those with `starling compose rm -sv {service}`"
                    )));
                }
                parts.extend(
                    layout
                        .inside_below(&path)
                        .into_iter()
                        .map(|part| (part, Part { is_inside: false, original: None })),
                );
                parts.insert(
                    part(1),
                    Part { is_inside: false, original: Some(Original::Volume(outside.clone())) },
                );
                container.mounts.retain(|own| own.target() != target);
                container.mounts.push(named(outside, target.to_owned()));
            }
        }
        crate::images::manage::apply_config(&self.images, spec).await.map(|_| parts)
    }

    pub(crate) async fn reserve_project_volume(
        &self,
        principal: &Principal,
        name: &str,
        wanted: Reservation,
    ) -> Result<VolumeReport, ServiceError> {
        let project = ProjectName::parse(principal, name)?;
        self.agent.current_project(&project, false).await?;
        let home = self.project_home(principal, name).await?;
        self.reserve(principal, &project, (home, Vec::new()), wanted).await?;
        Ok(VolumeReport { volumes: vec![project.qualified_volume()], notices: Vec::new() })
    }

    /// Provides the replicated volume, and fails if the reservation would not fit into it.
    pub(super) async fn reserve(
        &self,
        principal: &Principal,
        project: &ProjectName,
        (home, groups): (NodeId, Vec<GroupSpec>),
        Reservation { copies, bytes, stays_home }: Reservation,
    ) -> Result<(), ServiceError> {
        if storage::check_copies(copies.into()).map_err(ServiceError::invalid)? == 1 {
            return Ok(());
        }
        let (name, volume) =
            (project.qualified_volume(), self.volumes.find_volume(&project.volume()).await?);
        let old = volume.as_ref().and_then(|volume| Some(volume.replication.as_ref()?.settings));
        if old.is_some_and(|old| old.copies == copies) && bytes <= SMALL_BYTES {
            return Ok(());
        }
        // The volume of an earlier conversion may have been abandoned with its disk.
        let is_unused = self.layout(project).await?.is_empty();
        let counts = |copy: &CopyView| !is_unused || copy.state != CopyRole::Diverged;
        let is_elastic = old.is_some_and(|old| old.is_elastic);
        let used = match volume.as_ref().filter(|volume| volume.copies.iter().any(counts)) {
            Some(_) if is_elastic => old.map_or(0, |old| old.size),
            Some(_) => {
                self.tree(principal, project).await?.measure("").await?.unwrap_or_default().bytes
            }
            None => 0,
        };
        let data = used.saturating_add(bytes);
        let size = match self.agent.store.look(|core, _| supports_elastic(core)).await? {
            true => data.saturating_add(SMALL_BYTES),
            false => data.saturating_mul(2).max(FIXED_SIZE_MIN),
        };
        let size = size.max(old.map_or(0, |old| old.size));
        let request = ReplicationRequest {
            copies: Some(copies),
            size: Some(size),
            ..ReplicationRequest::default()
        };
        let result = match volume {
            Some(volume) if is_elastic => match self.volumes.check_space(&volume, bytes).await {
                Ok(()) => self.volumes.update_volume(principal, &name, request).await.map(drop),
                refusal => refusal,
            },
            Some(_) => self.volumes.update_volume(principal, &name, request).await.map(drop),
            None => {
                self.volumes.changeable(principal, &name).await?;
                let forget = |record: &mut ProjectRecord| record.storage.layout = Layout::default();
                self.agent.change_project(principal, project, forget).await?;
                let primary = primary(home, (groups, stays_home));
                self.volumes.declare_replication(principal, &name, request, primary).await
            }
        };
        result.map_err(|error| {
            if error.code() == "quota_exceeded" {
                return error;
            }
            let error = error.because(format!(
                "the project needs {} on {copies} nodes",
                gossip_core::resources::show_bytes(size)
            ));
            error.hint_first(
                "use --copies 1, or let large mounts opt out with `x-starling: {copies: 1}`",
            )
        })
    }

    /// A named volume counts as outdated once it is a part, so it must be the caller's, and be copied.
    pub(super) async fn check_claims(
        &self,
        principal: &Principal,
        project: &ProjectName,
        parts: &Parts,
    ) -> Result<(), ServiceError> {
        let layout = self.layout(project).await?;
        for (part, wanted) in parts.iter().filter(|(part, own)| own.is_inside && !layout.has(part))
        {
            let Some(name) = part.strip_prefix(storage::VOLUMES) else { continue };
            if wanted.original != Some(Original::Volume(name.to_owned())) {
                return Err(bad(format!("the original of {part:.100} must be that volume")));
            }
            let name = format!("{}/{name}", project.namespace);
            self.volumes.changeable(principal, &name).await?;
            self.check_not_moved(principal, &name).await?;
        }
        Ok(())
    }

    /// Refuses a volume or a host path whose live data is elsewhere.
    pub(crate) async fn check_not_moved(
        &self,
        principal: &Principal,
        volume: &str,
    ) -> Result<(), ServiceError> {
        let (name, path) =
            (starling_api::volumes::parse_name(&principal.qualify(volume)).ok(), volume.to_owned());
        let find = move |reader: Reader<'_>| match name.filter(|_| !path.starts_with('/')) {
            Some(key) => {
                Some(ProjectName { name: moved_volumes(reader).remove(&key)?, namespace: key.0 })
            }
            None => moved_path(reader, None, &path),
        };
        let Some(project) =
            self.agent.store.read(find).await?.filter(|project| principal.sees(&project.namespace))
        else {
            return Ok(());
        };
        let complaint = Complaint::new(
            "data_moved",
            format!("the data of {volume} has moved with the project {}", project.name),
        );
        Err(ServiceError::conflict(complaint.hint(format!(
            "it is in the volume {}; use that, or first run `starling compose up --copies 1`",
            project.volume().1
        ))))
    }

    /// Deletes volumes from the project volume after a removal. Returns why some stay.
    pub(super) async fn remove_parts(
        &self,
        principal: &Principal,
        project: &ProjectName,
        request: &ActionRequest,
    ) -> Result<Vec<String>, ServiceError> {
        let (layout, mut notices) = (self.layout(project).await?, Vec::new());
        let anonymous = request
            .volumes_of
            .iter()
            .flat_map(|service| layout.inside_below(&storage::service_part(service)));
        let named = request
            .volumes
            .iter()
            .map(|name| storage::volume_part(name))
            .filter(|part| layout.0.get(part) == Some(&true));
        for part in BTreeSet::from_iter(anonymous.chain(named)) {
            let members = self.members(principal, project, None).await?;
            let specs = members
                .iter()
                .filter(|member| !member.is_removed)
                .filter_map(|member| Some(&member.job.as_ref()?.spec));
            let user =
                specs.into_iter().find(|spec| mounts_part(spec, &part)).map(JobSpec::reference);
            if let Some(user) = user {
                notices.push(format!("{part} stays, because {user} uses it"));
                continue;
            }
            drop(self.tree(principal, project).await?.run(Operation::Remove(part.clone())).await?);
            // A named volume's original may still exist, and must not return.
            if part.starts_with(ProjectVolume::ANONYMOUS) {
                let forget = |record: &mut ProjectRecord| _ = record.storage.layout.0.remove(&part);
                self.agent.change_project(principal, project, forget).await?;
            }
        }
        Ok(notices)
    }
}
