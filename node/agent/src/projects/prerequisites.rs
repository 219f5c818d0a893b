//! Creates the networks, volumes, secrets and configs that the jobs of a file need.

use gossip_core::id::NodeId;
use gossip_core::object::Kind;
use gossip_core::spec::{JobSpec, PROJECT_LABEL, reference};
use starling_api::file::project::ProjectRecord;
use starling_api::file::resources::{NeededVolume, Prerequisites, ProfileNeeds};
use starling_api::types::Complaint;
use starling_api::volumes::{CreateVolume, VolumesQuery};
use starling_core::effect::Ack;
use starling_core::view::volume_views::VolumeView;

use super::Projects;
use super::inventory::ProjectName;
use crate::access::Principal;
use crate::error::{ErrorKind, ServiceError};
use crate::volumes::{summary, supports_elastic};

impl Projects {
    /// Returns warnings.
    pub(super) async fn provide(
        &self,
        principal: &Principal,
        ack: Ack,
        all: Prerequisites,
        (project, home): (Option<String>, NodeId),
    ) -> Result<Vec<String>, ServiceError> {
        // A missing external volume must fail the request before its neighbours are placed.
        let (external, own): (Vec<_>, Vec<_>) =
            all.volumes.iter().partition(|volume| volume.external);
        for volume in external.into_iter().chain(own) {
            self.provide_volume(principal, volume, home).await?;
        }
        for network in all.networks {
            let mut found = self.network.inspect_network(principal, &network.name).await;
            if found.as_ref().is_err_and(|error| error.kind() == ErrorKind::NotFound) {
                let created = self.network.create_network(principal, ack, network.clone()).await;
                let Err(error) = created else { continue };
                // A concurrent `up` may have created it.
                found = self.network.inspect_network(principal, &network.name).await.or(Err(error));
            }
            match found {
                Ok(found) if (found.internal, &found.lan) != (network.internal, &network.lan) => {
                    let what = if found.lan == network.lan {
                        "`internal` setting"
                    } else {
                        "driver or LAN"
                    };
                    let message =
                        format!("the network {} exists with another {what}", network.name);
                    let hint = "stop its jobs and remove it first, as `starling compose down` does";
                    return Err(ServiceError::conflict(
                        Complaint::new("network_differs", message).hint(hint),
                    ));
                }
                Ok(found)
                    if found.subnets != network.subnets
                        && found.labels.get(PROJECT_LABEL) == project.as_ref() =>
                {
                    self.network.set_subnets(principal, ack, network).await?
                }
                found => _ = found?,
            }
        }
        for (kind, objects) in [(Kind::Secret, all.secrets), (Kind::Config, all.configs)] {
            for object in objects {
                let project = project.clone();
                let is_own = move |spec: &JobSpec| {
                    project.is_some() && spec.labels.get(PROJECT_LABEL) == project.as_ref()
                };
                self.objects.put_object(principal, kind, ack, &object, is_own).await?;
            }
        }
        let (convertible, mut warnings) =
            self.plan_conversions(principal, &all.volumes, project).await?;
        for (volume, copies) in convertible {
            if let Err(error) =
                self.volumes.convert_to_elastic(principal, &volume.name, copies).await
            {
                warnings.push(format!(
                    "the volume {} stays on its node: {}",
                    volume.name,
                    summary(error)
                ));
            }
        }
        Ok(warnings)
    }

    /// The plain external volumes that get the project's copies, and a warning for each plain one.
    pub(super) async fn plan_conversions<'a>(
        &self,
        principal: &Principal,
        volumes: &'a [NeededVolume],
        project: Option<String>,
    ) -> Result<(Vec<(&'a NeededVolume, u8)>, Vec<String>), ServiceError> {
        let (mut convertible, mut warnings) = (Vec::new(), Vec::new());
        for volume in volumes.iter().filter(|volume| volume.external) {
            let Some(copies) = volume.replication.and_then(|own| own.copies) else { continue };
            let (namespace, name) =
                starling_api::volumes::parse_name(&principal.qualify(&volume.name))
                    .map_err(ServiceError::invalid)?;
            let (shown, project) = (reference(&namespace, &name), project.clone());
            let look = move |core: &starling_core::Core, _| {
                let is_plain = core.state().mirror_named(&namespace, &name).is_none();
                is_plain.then(|| conversion_obstacle(core, (&namespace, &name), project.as_deref()))
            };
            let Some(obstacle) = self.agent.store.look(look).await? else { continue };
            convertible.extend(obstacle.is_none().then_some((volume, copies)));
            warnings.push(match obstacle {
                Some(why) => format!("volume {shown} gets no copies, because {why}"),
                None => format!(
                    "volume {shown} is converted to a replicated one, which restarts its tasks"
                ),
            });
        }
        Ok((convertible, warnings))
    }

    pub(super) async fn record_profiles(
        &self,
        principal: &Principal,
        needs: ProfileNeeds,
    ) -> Result<(), ServiceError> {
        let project =
            ProjectName::parse(principal, &format!("{}/{}", needs.namespace, needs.project));
        let needs = Some(needs).filter(|needs| !needs.is_empty());
        // Nothing is recorded under an invalid name.
        let project = match project {
            Err(_) if needs.is_none() => return Ok(()),
            project => project?,
        };
        let set = |record: &mut ProjectRecord| record.profiles = needs.clone().unwrap_or_default();
        self.agent.change_project(principal, &project, set).await
    }

    async fn provide_volume(
        &self,
        principal: &Principal,
        wanted: &NeededVolume,
        project_home: NodeId,
    ) -> Result<(), ServiceError> {
        let (namespace, name) = starling_api::volumes::parse_name(&principal.qualify(&wanted.name))
            .map_err(ServiceError::invalid)?;
        let mut all = self.volumes.list_volumes(principal, VolumesQuery::default()).await?.items;
        all.retain(|it| it.namespace == namespace);
        if let Some(replication) = wanted.replication.filter(|_| !wanted.external) {
            self.volumes
                .declare_replication(
                    principal,
                    &wanted.name,
                    replication,
                    crate::volumes::Primary::Preferably(project_home),
                )
                .await?;
        }
        if wanted.external || all.iter().any(|it| it.name == name) {
            return check_external(principal, wanted, &all);
        }
        let owner = Principal { namespace: Some(namespace), ..principal.clone() };
        self.containers
            .set_docker_labels(&owner, "volume", &name, &serde_json::json!(wanted.labels))
            .await?;
        let Some(beside) = &wanted.beside else { return Ok(()) };
        let accepts_work = move |core: &starling_core::Core, _| {
            core.state().node(&project_home).is_some_and(|card| !card.cordoned)
                && !core.is_lost(&project_home)
        };
        if beside.len() == 1 && !self.agent.store.look(accepts_work).await? {
            return Ok(());
        }
        let home =
            |it: &VolumeView| it.copies.iter().find(|it| it.is_needed()).map(|it| it.node_id);
        let node = all
            .iter()
            .filter(|it| beside.contains(&it.name))
            .find_map(home)
            .unwrap_or(project_home);
        let request = CreateVolume {
            name: wanted.name.clone(),
            node: Some(node.to_string()),
            cache: false,
            replication: None,
        };
        let Err(error) = self.volumes.create_volume(principal, request).await else {
            return Ok(());
        };
        // A concurrent `up` may have created it.
        let now = self.volumes.list_volumes(principal, VolumesQuery::default()).await?.items;
        now.iter()
            .any(|it| it.name == name && owner.namespace.as_ref() == Some(&it.namespace))
            .then_some(())
            .ok_or(error)
    }
}

/// Refuses an external volume that does not exist.
pub(super) fn check_external(
    principal: &Principal,
    wanted: &NeededVolume,
    all: &[VolumeView],
) -> Result<(), ServiceError> {
    let (namespace, name) = starling_api::volumes::parse_name(&principal.qualify(&wanted.name))
        .map_err(ServiceError::invalid)?;
    if all.iter().any(|own| own.namespace == namespace && own.name == name) {
        return Ok(());
    }
    let message = format!("the external volume {} does not exist", wanted.name);
    let complaint = Complaint::new("no_such_volume", message);
    Err(ServiceError::invalid(complaint.hint("create it with `starling volume create`")))
}

/// A conversion restarts the users of a volume, so it leaves those of other jobs alone.
fn conversion_obstacle(
    core: &starling_core::Core,
    (namespace, name): (&str, &str),
    project: Option<&str>,
) -> Option<String> {
    let active = core.state().unfinished_jobs().filter(|(job, _)| !core.is_over(job));
    let mut specs = active.filter_map(|(job, _)| Some(core.state().spec_of(job)?.1));
    let other = specs.find(|spec| {
        spec.namespace == namespace
            && spec.project() != project
            && spec.groups.iter().flat_map(|group| group.volumes()).any(|(own, _)| own == name)
    });
    let outdated =
        || (!supports_elastic(core)).then(|| "some nodes are not upgraded yet".to_owned());
    other.map(|spec| format!("{} uses it too", spec.reference())).or_else(outdated)
}
