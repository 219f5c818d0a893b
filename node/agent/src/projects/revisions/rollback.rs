//! Returns a project to an earlier revision, by the same path as `up`.
//!
//! Invariant: a rollback moves no data, and starts no service on a volume that it would have to create.

use std::collections::BTreeSet;

use gossip_core::spec::{JobSpec, Program};
use starling_api::file::compose::inherit_volumes;
use starling_api::file::project::{Condition, ServiceRequest, UpEvent, UpRequest};
use starling_api::file::revision::{Definition, RollbackRequest, fingerprint};
use starling_api::types::Complaint;
use starling_core::effect::Ack;
use tokio::sync::mpsc;

use super::{Purpose, not_deployed};
use crate::access::Principal;
use crate::error::ServiceError;
use crate::objects::projects::contents;
use crate::projects::Projects;
use crate::projects::inventory::ProjectName;

fn refusal(number: u64, why: String, hint: String) -> ServiceError {
    let complaint =
        Complaint::new("cannot_roll_back", format!("cannot return to revision {number}"));
    ServiceError::conflict(complaint.because(why).hint(hint))
}

impl Projects {
    pub(crate) async fn roll_back(
        &self,
        principal: &Principal,
        name: &str,
        ack: Ack,
        wanted: RollbackRequest,
    ) -> Result<mpsc::Receiver<UpEvent>, ServiceError> {
        let project = ProjectName::parse(principal, name)?;
        self.catch_up(&project, false).await?;
        let record = self.agent.project(&project).await?;
        let current =
            self.definition(&project, &record).await?.ok_or_else(|| not_deployed(&project))?;
        let revision =
            record.history.target(&project.name, wanted.to).map_err(ServiceError::conflict)?;
        let (number, view) = (revision.number, self.inspect_project(principal, name).await?);
        let earlier = contents::read(&self.agent, &project, revision).await?.definition;
        let copies = record.storage.copies.unwrap_or(1);
        if earlier.copies != copies {
            let why = format!(
                "it was deployed with --copies {}, and the project now has {copies}",
                earlier.copies
            );
            return Err(refusal(number, why, "check that version out, and run `up`".to_owned()));
        }
        let home = view.summary.home.ok_or_else(|| {
            refusal(
                number,
                "the project's home node was removed".to_owned(),
                "run `up` on its new home".to_owned(),
            )
        })?;
        let (mut target, deployed) =
            (earlier.at_home(&home, &view.paths), self.deployed(principal, &project).await?);
        target.disown_external(&current);
        let has_job = |name: &str| deployed.get(name).is_some_and(|job| !job.is_removed);
        let is_changed = |name: &str| {
            let wanted = target.services.get(name).map(|own| fingerprint(&own.spec, home.node));
            let runs = deployed.get(name).map(|job| fingerprint(&job.spec, home.node));
            !has_job(name) || wanted != runs || target.version_of(name) != current.version_of(name)
        };
        let is_needed = |name: &str| {
            let users = target.services.iter().filter(|(user, _)| is_changed(user));
            users
                .filter_map(|(_, own)| own.dependencies.get(name))
                .any(|until| *until != Condition::Completed)
        };
        // An unchanged service that has ended or was stopped stays so, unless the whole project has.
        let is_up = deployed.values().any(|job| job.view.state.is_live());
        let is_included = |name: &str| {
            let is_live = deployed.get(name).is_some_and(|job| job.view.state.is_live());
            target.services.get(name).is_some_and(|own| !own.has_profiles() || has_job(name))
                && (is_live || !is_up || is_changed(name) || is_needed(name))
        };
        let mut request = UpRequest {
            prerequisites: target.prerequisites.clone(),
            model: Some(Default::default()),
            parent: Some(record.history.number()),
            orphans: current
                .services
                .keys()
                .filter(|name| !target.services.contains_key(*name))
                .cloned()
                .collect(),
            wait_timeout_s: wanted.wait_timeout_s,
            stop_timeout_s: wanted.stop_timeout_s,
            ..UpRequest::new(home.clone())
        };
        for name in target.services.keys().filter(|name| is_included(name)) {
            let Some(mut own) = target.request(name, is_included) else { continue };
            deployed
                .get(name)
                .into_iter()
                .for_each(|old| take_over_volumes(&old.spec, &mut own.spec));
            self.check_stored(number, &own.spec, (&view.volumes, &current)).await?;
            let until = wanted.until.unwrap_or(Condition::Started);
            request.services.insert(name.clone(), ServiceRequest { until, ..own });
        }
        // They exist, and a volume that has grown since must not shrink.
        request.prerequisites.volumes.clear();
        let purpose = Purpose::Rollback(number, target.into());
        self.deploy(principal, project, (request, purpose), ack).await
    }

    /// Refuses a service whose images or volumes are gone.
    async fn check_stored(
        &self,
        number: u64,
        spec: &JobSpec,
        (volumes, current): (&BTreeSet<String>, &Definition),
    ) -> Result<(), ServiceError> {
        let named = |spec: &JobSpec| {
            BTreeSet::from_iter(
                spec.groups
                    .iter()
                    .flat_map(|group| group.volumes())
                    .map(|(name, _)| name.to_owned()),
            )
        };
        let mut known =
            BTreeSet::from_iter(volumes.iter().map(|name| gossip_core::volume::mount_name(name)));
        // A volume is listed only once a task has created it.
        known.extend(current.services.values().flat_map(|service| named(&service.spec)));
        if let Some(volume) = named(spec).difference(&known).next() {
            let hint = format!(
                "restore it with `starling backup restore --volume {volume}`, or create an empty one"
            );
            return Err(refusal(
                number,
                format!("{} would start without its volume {volume}", spec.reference()),
                hint,
            ));
        }
        for task in spec.groups.iter().flat_map(|group| &group.tasks) {
            if let Some(image) = task.run.container().and_then(|own| own.image())
                && image.local_id().is_some()
                && self.images.image_volumes(task).await.is_none()
            {
                let source = image.current_pins().and_then(|pins| pins.digest);
                let hint = match source {
                    Some(digest) => {
                        format!("run `starling image pull {}@sha256:{digest}`", image.name)
                    }
                    None => "load that image again, or check that version out and run `up --build`"
                        .to_owned(),
                };
                return Err(refusal(
                    number,
                    format!("no reachable node has its version of the image {}", image.name),
                    hint,
                ));
            }
        }
        Ok(())
    }
}

/// The service may have got its anonymous volumes from Docker Compose, or from a conversion, since.
fn take_over_volumes(old: &JobSpec, new: &mut JobSpec) {
    let is_single = new.groups.iter().all(|group| group.count == 1);
    if let Some(Program::Container(container)) = new.tasks_mut().next().map(|task| &mut task.run)
        && is_single
    {
        inherit_volumes(old, container);
    }
}
