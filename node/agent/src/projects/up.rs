//! `up` of a Compose project: checks all that a request affects, commits it, and starts its rollout.
//!
//! Invariant: a request that is refused has changed no service, secret or config.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use gossip_core::object::{Kind, ObjectName};
use gossip_core::spec::OWNER_LABELS;
use starling_api::file::JOBS_MAX;
use starling_api::file::project::{ProjectJob, Replace, ServiceRequest, UpEvent, UpRequest};
use starling_api::file::resources::{Prerequisites, ProfileNeeds};
use starling_api::file::storage::{FILES, is_within};
use starling_api::volumes::VolumesQuery;
use starling_core::effect::Ack;
use tokio::sync::mpsc;

use super::conversion::Conversion;
use super::inventory::{Member, ProjectName};
use super::revisions::rollout::{Mode, Run};
use super::revisions::{Committed, Draft, Purpose, entrances};
use super::{Projects, preflight};
use crate::access::Principal;
use crate::error::ServiceError;
use crate::error::validation::{bad, check};
use crate::host::dockerd::Start;
use crate::images::manage;
use crate::jobs::{grants, take};
use crate::network::check_lans;
use crate::objects::projects::changed_before;
use crate::objects::references::check_references;

/// What an `up` would do.
pub(super) struct Preview {
    pub(super) changes: Vec<String>,
    pub(super) warnings: Vec<String>,
    /// The name of the node that would get a new project volume.
    pub(super) primary: Option<String>,
}

impl Projects {
    /// Refuses what `project_up` would, and waits for no cutover.
    pub(super) async fn preview(
        &self,
        principal: &Principal,
        project: &ProjectName,
        mut request: UpRequest,
    ) -> Result<Preview, ServiceError> {
        check_request(project, &request)?;
        self.catch_up(project, false).await?;
        self.check_no_cutover(project).await?;
        let (draft, mut warnings) =
            Box::pin(self.review(principal, project, &mut request, &Purpose::Up)).await?;
        warnings.extend(self.guard_warnings(project, &draft, &request).await?);
        let primary = self.predict_primary(project, &request).await?;
        Ok(Preview { changes: draft.changes(), warnings, primary })
    }

    /// What can be refused without a change is refused by this call. The rest is reported as it happens.
    pub(crate) async fn project_up(
        &self,
        principal: &Principal,
        name: &str,
        (ack, is_check): (Ack, bool),
        mut request: UpRequest,
    ) -> Result<mpsc::Receiver<UpEvent>, ServiceError> {
        let project = ProjectName::parse(principal, name)?;
        check_request(&project, &request)?;
        self.catch_up(&project, request.moves_home).await?;
        self.await_cutover(&project).await?;
        self.keep_followed_images(&project, &mut request).await?;
        if !is_check {
            return self.deploy(principal, project, (request, Purpose::Up), ack).await;
        }
        Box::pin(self.review(principal, &project, &mut request, &Purpose::Up)).await?;
        let (events, receiver) = mpsc::channel(1);
        let _has_room = events.try_send(UpEvent::Done);
        Ok(receiver)
    }

    /// Lets the rollout with this id go on.
    pub(crate) async fn confirm_delivery(
        &self,
        principal: &Principal,
        name: &str,
        id: u32,
    ) -> Result<(), ServiceError> {
        let project = ProjectName::parse(principal, name)?;
        let record = self.agent.project(&project).await?;
        let delivered = record.history.rollout(id).and(self.running.delivered(id));
        delivered.map(|own| own.notify_one()).ok_or_else(|| changed_before(&project))
    }

    pub(super) async fn deploy(
        &self,
        principal: &Principal,
        project: ProjectName,
        (mut request, purpose): (UpRequest, Purpose),
        ack: Ack,
    ) -> Result<mpsc::Receiver<UpEvent>, ServiceError> {
        let (draft, mut warnings) =
            Box::pin(self.review(principal, &project, &mut request, &purpose)).await?;
        let Prerequisites { networks, volumes, .. } = request.prerequisites.clone();
        let place = (Some(project.name.clone()), request.home.node);
        let mut conversion = Box::pin(Conversion::plan(self, principal, project, request)).await?;
        // The rollout stores the secrets and configs, because a new value restarts their users.
        let early = Prerequisites { networks, volumes, ..Default::default() };
        warnings.extend(Box::pin(self.provide(principal, ack, early, place)).await?);
        let claim = self.running.claim(conversion.id);
        let safeguards = Box::pin(self.safeguards(&conversion, (&draft, &purpose))).await?;
        let Committed { revision, is_tracked, services } =
            Box::pin(self.commit(&conversion, (&purpose, Some(draft)), &safeguards, ack)).await?;
        let mode = match services {
            Some(_) => Mode::Cutover { is_resumed: false },
            None => safeguards.watch.map_or(Mode::Rolling, Mode::Watched),
        };
        services.into_iter().for_each(|all| conversion.request.services = all);
        warnings.extend(safeguards.warnings);
        let makes = revision.as_ref().map(|revision| revision.number);
        let committed = revision.filter(|_| conversion.request.model.is_some());
        let first = committed.map(|revision| UpEvent::Committed { revision: revision.into() });
        let warnings = warnings.into_iter().map(|message| UpEvent::Warning { message });
        let claim = claim.filter(|_| is_tracked);
        let run = Run { conversion, claim, makes, applied: Default::default(), ack, mode };
        Ok(self.roll_out(run, warnings.chain(first).collect()))
    }

    /// Completes the request, unless something refuses it. Returns its draft, and warnings.
    async fn review(
        &self,
        principal: &Principal,
        project: &ProjectName,
        request: &mut UpRequest,
        purpose: &Purpose,
    ) -> Result<(Draft, Vec<String>), ServiceError> {
        self.check_origin(project, request.origin.as_ref()).await?;
        self.check_home(principal, project, &request.home, request.moves_home).await?;
        let mut warnings = self.check_data(principal, project, request).await?;
        self.check_affected(principal, project, request).await?;
        warnings.extend(self.prepare(principal, project, request).await?);
        let draft = self.draft(project, request, purpose).await?;
        self.check_guard((&draft, purpose), request).await?;
        let profiles = std::mem::take(&mut request.profiles);
        if !profiles.is_empty() {
            let ProjectName { namespace, name } = project.clone();
            request.profiles = ProfileNeeds { namespace, project: name, ..profiles };
        }
        Ok((draft, warnings))
    }

    /// Applies admission to the jobs and values that the request replaces or removes.
    async fn check_affected(
        &self,
        principal: &Principal,
        project: &ProjectName,
        request: &UpRequest,
    ) -> Result<(), ServiceError> {
        let members = self.members(principal, project, None).await?;
        let jobs = members
            .iter()
            .filter(|member| is_affected(member, request))
            .filter_map(|member| Some(member.job.as_ref()?.view.id));
        let jobs = Vec::from_iter(jobs);
        self.agent
            .admission(principal, move |rules| {
                jobs.iter().try_for_each(|job| rules.existing_job(job))
            })
            .await??;
        let Prerequisites { secrets, configs, .. } = &request.prerequisites;
        for (kind, objects) in [(Kind::Secret, secrets), (Kind::Config, configs)] {
            for object in objects {
                self.objects.check_put(principal, kind, object).await?;
            }
        }
        Ok(())
    }

    /// Refuses a second writer, and warns of services that would start without their data.
    async fn check_data(
        &self,
        principal: &Principal,
        project: &ProjectName,
        request: &UpRequest,
    ) -> Result<Vec<String>, ServiceError> {
        let view = self.inspect_project(principal, &project.qualified()).await?;
        let specs = Vec::from_iter(request.services.values().map(|service| &service.spec));
        let mut start = Start::of(&view, &request.home, &specs, &request.parts);
        start.is_import = request.is_imported;
        let mut warnings = super::docker::check(&self.agent, request.home.node, start).await?;
        let (record, volume) = (self.agent.project(project).await?, project.volume().1);
        let recorded = &record.storage.layout;
        let is_used = |part: &str| {
            request.parts.keys().any(|own| is_within(own, part) || is_within(part, own))
        };
        let paths = Vec::from_iter(recorded.inside().filter(|part| part.starts_with(FILES)));
        if view.layout.is_empty() && !paths.is_empty() && !request.is_imported {
            warnings.push(format!("the volume {volume} was removed, so the services start on the checkout and any outdated volumes, without the files in .starling.old; `starling backup restore --volume {volume}` brings it back"));
        } else if request.parts.iter().any(|(part, wanted)| {
            wanted.is_inside && part.starts_with(FILES) && !view.layout.has(part)
        }) && let Some(unused) = paths.iter().find(|part| !is_used(part))
        {
            warnings.push(format!("the live data of {unused} in the volume {volume} is not mounted; to rename a directory, first run `up --copies 1` with its old name"));
        }
        Ok(warnings)
    }

    /// Pins the images and settles the host paths of all services. Returns warnings.
    async fn prepare(
        &self,
        principal: &Principal,
        project: &ProjectName,
        request: &mut UpRequest,
    ) -> Result<Vec<String>, ServiceError> {
        for service in request.services.values_mut() {
            self.agent.check_job(principal, &mut service.spec).await?;
            take(&mut service.spec, None);
            check(&service.spec)?;
        }
        let mut members = self.members(principal, project, None).await?;
        let deployed: Vec<_> = members.iter().filter_map(Member::view).collect();
        members.retain(|member| is_affected(member, request));
        let networks = request.prerequisites.networks.iter().map(|network| {
            let name = network.name.rsplit('/').next().unwrap_or_default();
            ObjectName::new(Kind::Network, &project.namespace, name)
        });
        let added = BTreeSet::from_iter(
            request.prerequisites.values().map(|(name, _)| name).chain(networks),
        );
        let volumes =
            Arc::new(self.volumes.list_volumes(principal, VolumesQuery::default()).await?.items);
        for wanted in request.prerequisites.volumes.iter().filter(|volume| volume.external) {
            super::prerequisites::check_external(principal, wanted, &volumes)?;
        }
        let orphans = deployed.iter().filter(|job| request.orphans.contains(&job.service));
        let orphans = Vec::from_iter(orphans.map(|job| job.spec.reference()));
        let mut warnings = Vec::new();
        for (name, service) in &mut request.services {
            let ServiceRequest { spec, replace, .. } = service;
            let old = ProjectJob::current(&deployed, name).cloned();
            if *replace == Replace::Never && old.as_ref().is_some_and(|old| !old.is_removed) {
                continue;
            }
            preflight::check_inheritance(spec, name, &deployed)?;
            warnings.extend(preflight::diverged_volumes(spec, &volumes));
            preflight::keep_together(spec, &volumes, &mut request.prerequisites.volumes);
            warnings.extend(manage::pin(&self.images, principal, spec).await?);
            manage::apply_config(&self.images, spec).await?;
            request.parts.extend(self.place_anonymous(project, (name, service), &deployed).await?);
            let spec = &mut service.spec;
            if request.copies.is_none() {
                crate::jobs::stage::check_project(&self.jobs, spec).await?;
            }
            // Later, other services may have stopped, and their data may have moved.
            check_references(&self.agent, spec, |name| added.contains(name)).await?;
            entrances::check(self, &members, spec).await?;
            warnings.extend(preflight::drop_missing_paths(&self.jobs, spec).await);
            warnings.extend(
                grants::settle(&self.agent, principal, old.as_ref().map(|old| old.view.id), spec)
                    .await?,
            );
            let (spec, volumes) = (spec.clone(), Arc::clone(&volumes));
            let (networks, orphans) = (request.prerequisites.networks.clone(), orphans.clone());
            self.agent
                .store
                .read(move |reader| {
                    check_lans(reader.core, &spec, (&networks, &orphans))?;
                    preflight::check_global(reader.core, reader.now.moment, &spec)?;
                    preflight::check_name(reader, &spec)?;
                    preflight::check_nodes(reader.core, &spec)?;
                    preflight::check_volumes(reader.core, &spec, old.as_ref(), &volumes)
                })
                .await??;
        }
        let specs = Vec::from_iter(request.services.values().map(|service| service.spec.clone()));
        self.agent.store.look(move |core, _| preflight::check_together(core, &specs)).await??;
        Ok(warnings)
    }
}

/// Whether the request replaces or removes it.
fn is_affected(member: &Member, request: &UpRequest) -> bool {
    request.orphans.contains(member.service())
        || (!member.is_one_off() && request.services.contains_key(member.service()))
}

fn check_request(
    project: &ProjectName,
    request @ UpRequest { services, .. }: &UpRequest,
) -> Result<(), ServiceError> {
    if services.len() > JOBS_MAX {
        return Err(bad(format!("a project has at most {JOBS_MAX} services")));
    }
    request.prerequisites.check_sizes().map_err(ServiceError::invalid)?;
    if let Some(name) = request.hostnames.iter().find_map(|(name, hostname)| {
        let task =
            services.get(name).and_then(|service| service.spec.groups.first()?.tasks.first());
        let own = task.and_then(|task| task.run.container()?.hostname.as_ref());
        (own != Some(hostname)).then_some(name)
    }) {
        return Err(bad(format!("the request has no service {name:.100} with that host name")));
    }
    if let Some(name) = request.orphans.iter().find(|name| services.contains_key(*name)) {
        return Err(bad(format!("the request both starts and removes {name:.100}")));
    }
    let mut names = BTreeMap::new();
    for (name, ServiceRequest { spec, dependencies, .. }) in services {
        if let Some(unknown) = starling_api::decode::unknown_in_spec(spec).into_iter().next() {
            return Err(bad(unknown));
        }
        if spec.project_service() != Some((&project.name, name))
            || spec.namespace != project.namespace
            || spec.document_id().is_some()
        {
            return Err(bad(format!(
                "{name:.100} needs the namespace and the labels of its project, and neither {}",
                OWNER_LABELS.join(" nor ")
            )));
        }
        if let Some(other) = dependencies.keys().find(|other| !services.contains_key(*other)) {
            return Err(bad(format!(
                "{name:.100} depends on {other:.100}, which is not in the request"
            )));
        }
        if let Some(other) = names.insert(&spec.name, name) {
            return Err(bad(format!(
                "{name:.100} and {other:.100} give the same job name; rename one"
            )));
        }
    }
    request.start_order().map(drop).map_err(bad)
}
