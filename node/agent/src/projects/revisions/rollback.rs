//! Returns a project to an earlier revision, by the same path as `up`.
//!
//! Invariant: a rollback starts no service on a volume that it would have to create.

use std::collections::BTreeSet;

use gossip_core::spec::{JobSpec, Program};
use starling_api::file::compose::inherit_volumes;
use starling_api::file::project::{Condition, ProjectRecord, ServiceRequest, UpEvent, UpRequest};
use starling_api::file::revision::{
    Definition, RollbackPlan, RollbackRequest, SavedData, Source, fingerprint, unsaved_data,
};
use starling_api::types::Complaint;
use starling_core::effect::Ack;
use tokio::sync::mpsc;

use super::{Purpose, Stored, not_deployed};
use crate::access::Principal;
use crate::error::ServiceError;
use crate::objects::projects::{changed_before, contents};
use crate::projects::Projects;
use crate::projects::inventory::ProjectName;

fn refusal(number: u64, why: String, hint: String) -> ServiceError {
    let complaint =
        Complaint::new("cannot_roll_back", format!("cannot return to revision {number}"));
    ServiceError::conflict(complaint.because(why).hint(hint))
}

fn no_checkpoint(record: &ProjectRecord, number: u64) -> ServiceError {
    let saved = record.history.revisions.iter().filter(|revision| revision.data.is_some());
    let saved = Vec::from_iter(saved.map(|revision| revision.number.to_string())).join(", ");
    let why = match record.storage.copies {
        None => "only a project with copies has checkpoints".to_owned(),
        Some(_) if saved.is_empty() => "it has no checkpoint, and neither has another".to_owned(),
        Some(_) => format!("it has no checkpoint; these revisions have one: {saved}"),
    };
    refusal(
        number,
        why,
        "omit --with-data to keep the present data, or restore a backup".to_owned(),
    )
}

/// Why a stored definition is applied.
#[derive(Debug)]
pub(in crate::projects) struct Return {
    pub(in crate::projects) source: Source,
    pub(in crate::projects) restores: Option<SavedData>,
    /// The rollout whose cutover it undoes.
    pub(in crate::projects) reverts: Option<u32>,
}

impl Projects {
    pub(crate) async fn roll_back(
        &self,
        principal: &Principal,
        name: &str,
        (ack, is_check): (Ack, bool),
        wanted: RollbackRequest,
    ) -> Result<mpsc::Receiver<UpEvent>, ServiceError> {
        let project = ProjectName::parse(principal, name)?;
        self.catch_up(&project, false).await?;
        let from = self.agent.project(&project).await?.history.number();
        self.await_cutover(&project).await?;
        let record = self.agent.project(&project).await?;
        if wanted.parent.unwrap_or(from) != record.history.number() {
            return Err(changed_before(&project).because("it has another revision by now"));
        }
        record.history.current().ok_or_else(|| not_deployed(&project))?;
        let revision =
            record.history.target(&project.name, wanted.to).map_err(ServiceError::conflict)?;
        let (to, restores) = (revision.number, revision.data.clone().filter(|_| wanted.with_data));
        match &restores {
            Some(data) => _ = self.volumes.check_restorable(&project.volume(), data.id).await?,
            None if wanted.with_data => return Err(no_checkpoint(&record, to)),
            None => {}
        }
        if let Some(why) = self.other_writer(&project).await?.filter(|_| wanted.with_data) {
            return Err(refusal(to, why, "stop that job first".to_owned()));
        }
        let target = contents::read(&self.agent, &project, revision).await?.definition;
        let current = self.definition(&project, &record).await?;
        let changes = current.map(|own| target.changes_since(&own)).unwrap_or_default();
        let checkpoint = restores.as_ref().map(|data| data.time);
        let way_back = Return { source: Source::Rollback { to }, restores, reverts: None };
        let (mut request, purpose) =
            self.request_for(principal, (&project, &record), target, way_back).await?;
        if is_check {
            let jobs = self.deployed(principal, &project).await?;
            let specs = jobs
                .values()
                .map(|job| &job.spec)
                .chain(request.services.values().map(|own| &own.spec));
            let plan = RollbackPlan {
                from,
                to,
                checkpoint,
                changes,
                unsaved: specs.flat_map(unsaved_data).collect(),
            };
            let (events, receiver) = mpsc::channel(2);
            [UpEvent::Planned { plan }, UpEvent::Done]
                .into_iter()
                .for_each(|event| _ = events.try_send(event));
            return Ok(receiver);
        }
        (request.wait_timeout_s, request.stop_timeout_s) =
            (wanted.wait_timeout_s, wanted.stop_timeout_s);
        let until = wanted.until.unwrap_or(Condition::Started);
        request.services.values_mut().for_each(|service| service.until = until);
        self.deploy(principal, project, (request, purpose), ack).await
    }

    /// Returns to the revision that a failed cutover has left.
    pub(super) async fn revert(
        &self,
        principal: &Principal,
        project: &ProjectName,
        way_back: Return,
        ack: Ack,
    ) -> Result<mpsc::Receiver<UpEvent>, ServiceError> {
        let record = self.agent.project(project).await?;
        let revision = record.history.target(&project.name, way_back.source.target());
        let target =
            contents::read(&self.agent, project, revision.map_err(ServiceError::conflict)?).await?;
        let request =
            self.request_for(principal, (project, &record), target.definition, way_back).await?;
        Box::pin(self.deploy(principal, project.clone(), request, ack)).await
    }

    /// The request that makes a definition the current one.
    pub(in crate::projects) async fn request_for(
        &self,
        principal: &Principal,
        (project, record): (&ProjectName, &ProjectRecord),
        earlier: Definition,
        Return { source, restores, reverts }: Return,
    ) -> Result<(UpRequest, Purpose), ServiceError> {
        let current =
            self.definition(project, record).await?.ok_or_else(|| not_deployed(project))?;
        let view = self.inspect_project(principal, &project.qualified()).await?;
        let number = source.target().unwrap_or(record.history.number());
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
            (earlier.at_home(&home, &view.paths), self.deployed(principal, project).await?);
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
        let live =
            deployed.iter().filter(|(_, job)| job.view.state.is_live()).map(|(name, _)| name);
        let live = match record.history.cutover() {
            Some((_, failed)) => BTreeSet::from_iter(failed.running.keys()),
            None => live.collect(),
        };
        let is_included = |name: &str| {
            let (is_live, is_up) = (live.iter().any(|own| *own == name), !live.is_empty());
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
            ..UpRequest::new(home.clone())
        };
        for name in target.services.keys().filter(|name| is_included(name)) {
            let Some(mut own) = target.request(name, is_included) else { continue };
            deployed
                .get(name)
                .into_iter()
                .for_each(|old| take_over_volumes(&old.spec, &mut own.spec));
            self.check_stored(number, &own.spec, (&view.volumes, &current)).await?;
            request
                .services
                .insert(name.clone(), ServiceRequest { until: Condition::Started, ..own });
        }
        // They exist, and a volume that has grown since must not shrink.
        request.prerequisites.volumes.clear();
        Ok((request, Purpose::Stored(Stored { source, target, restores, reverts }.into())))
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
