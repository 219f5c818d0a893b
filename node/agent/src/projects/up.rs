//! `up` of a Compose project: checks all services, then applies each once its dependencies allow.
//!
//! Invariant: a failure or a client that leaves ends only waits. A replacement that has begun is completed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use gossip_core::id::JobId;
use gossip_core::spec::{JobSpec, OWNER_LABELS};
use starling_api::deploy::Done;
use starling_api::file::JOBS_MAX;
use starling_api::file::project::{
    Condition, ProjectJob, Replace, ServiceRequest, UpEvent, UpRequest,
};
use starling_api::file::storage::{FILES, is_within};
use starling_api::frameworks::inventory::Workload;
use starling_api::types::Complaint;
use starling_api::volumes::VolumesQuery;
use starling_core::effect::Ack;
use tokio::sync::{SetOnce, mpsc};
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

use super::actions::Operator;
use super::conversion::Conversion;
use super::inventory::{Member, ProjectName};
use super::replace::{Replacement, port_taken};
use super::{Projects, preflight, progress};
use crate::access::Principal;
use crate::error::ServiceError;
use crate::error::validation::{bad, check};
use crate::host::dockerd::Start;
use crate::images::manage;
use crate::jobs::{grants, take};
use crate::store::admission::Port;

const WAIT_MAX: Duration = Duration::from_secs(24 * 3600);
const EVENTS_WAITING: usize = 64;

/// One run of `up`.
struct Rollout<'a> {
    projects: &'a Projects,
    project: ProjectName,
    operator: Operator<'a>,
    ack: Ack,
    deadline: Instant,
    events: mpsc::Sender<UpEvent>,
    /// Set at the first failure.
    failed: CancellationToken,
    /// Unset once a conversion has stopped services, which must all start again.
    needs_client: bool,
    applied: BTreeMap<String, SetOnce<Applied>>,
}

struct Applied {
    name: String,
    jobs: Vec<JobId>,
    is_changed: bool,
}

impl Projects {
    /// What can be refused without a change is refused by this call. The rest is reported as it happens.
    pub(crate) async fn project_up(
        &self,
        principal: &Principal,
        name: &str,
        ack: Ack,
        mut request: UpRequest,
    ) -> Result<mpsc::Receiver<UpEvent>, ServiceError> {
        let project = ProjectName::parse(principal, name)?;
        check_request(&project, &request)?;
        crate::peer::majority::confirm(&self.agent, project.volume()).await?;
        let origin = request.origin.take();
        self.check_origin(&project, origin.as_ref()).await?;
        self.check_home(principal, &project, &request.home, request.moves_home).await?;
        let mut warnings = self.check_data(principal, &project, &request).await?;
        warnings.extend(self.prepare(principal, &project, &mut request).await?);
        let (prerequisites, mut profiles) =
            (std::mem::take(&mut request.prerequisites), std::mem::take(&mut request.profiles));
        (profiles.namespace, profiles.project) = (project.namespace.clone(), project.name.clone());
        let conversion =
            Box::pin(Conversion::plan(self, principal, project.clone(), request)).await?;
        let UpRequest { home, services, hostnames, .. } = &conversion.request;
        self.record_profiles(principal, profiles).await?;
        self.provide(principal, ack, prerequisites, (Some(project.name.clone()), home.node))
            .await?;
        let data_paths = services.values().flat_map(|service| service.spec.written_paths());
        let data_paths = data_paths.map(str::to_owned).collect();
        self.record_home(principal, &project, (home, origin), &data_paths).await?;
        self.record_hostnames(principal, &project, hostnames).await?;
        conversion.begin(self).await?;
        Ok(self.roll_out(conversion, ack, warnings))
    }

    /// Refuses a second writer, and warns of services that would start without their data.
    async fn check_data(
        &self,
        principal: &Principal,
        project: &ProjectName,
        request: &UpRequest,
    ) -> Result<Vec<String>, ServiceError> {
        let view = self
            .inspect_project(principal, &format!("{}/{}", project.namespace, project.name))
            .await?;
        let specs = Vec::from_iter(request.services.values().map(|service| &service.spec));
        let mut start = Start::of(&view, &request.home, &specs, &request.parts);
        start.is_import = request.is_imported;
        let mut warnings = super::docker::check(&self.agent, request.home.node, start).await?;
        let (key, volume) = (project.clone(), project.volume().1);
        let recorded = self
            .agent
            .store
            .read(move |reader| reader.project_storage(&key.namespace, &key.name).layout)
            .await?;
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

    pub(super) fn roll_out(
        &self,
        conversion: Conversion,
        ack: Ack,
        warnings: Vec<String>,
    ) -> mpsc::Receiver<UpEvent> {
        let UpRequest { wait_timeout_s, stop_timeout_s, .. } = conversion.request;
        let limit = wait_timeout_s
            .filter(|seconds| *seconds > 0)
            .map_or(WAIT_MAX, |seconds| Duration::from_secs(seconds.into()).min(WAIT_MAX));
        let ((events, receiver), projects) = (mpsc::channel(EVENTS_WAITING), self.clone());
        let run = async move {
            let services = conversion.request.services.clone();
            let mut rollout = Rollout {
                projects: &projects,
                project: conversion.project.clone(),
                operator: projects.operator(&conversion.principal, stop_timeout_s),
                ack,
                deadline: Instant::now(),
                events,
                failed: CancellationToken::new(),
                needs_client: !conversion.stops_services(),
                applied: services.keys().map(|name| (name.clone(), SetOnce::new())).collect(),
            };
            rollout.warn(warnings).await;
            let end = match Box::pin(conversion.run(&projects, &rollout.operator)).await {
                // The copy may have taken long, and the user has done something else by now.
                Ok(_) if rollout.needs_client && rollout.events.is_closed() => UpEvent::Done,
                Ok(notices) => {
                    rollout.warn(notices).await;
                    rollout.deadline = Instant::now() + limit;
                    rollout.run(services).await
                }
                Err(error) => UpEvent::Failed { service: String::new(), error: error.complaint() },
            };
            let finished = Box::pin(conversion.finish(&projects)).await;
            let is_partitioned =
                finished.as_ref().is_err_and(|error| error.code() == "no_majority");
            let notice = match finished {
                Err(_) if is_partitioned => {
                    Some("the conversion resumes once this node reaches the others".to_owned())
                }
                finished => finished.unwrap_or_else(|error| Some(error.one_line())),
            };
            rollout.warn(Vec::from_iter(notice)).await;
            rollout.tell(end).await;
            drop(rollout);
            if is_partitioned {
                let _agent_stops = Box::pin(conversion.resume(&projects)).await;
            }
        };
        self.agent.tasks.spawn(self.agent.stop.clone().run_until_cancelled_owned(run));
        receiver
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
        let deployed: Vec<_> =
            self.members(principal, project, None).await?.iter().filter_map(Member::view).collect();
        let volumes =
            Arc::new(self.volumes.list_volumes(principal, VolumesQuery::default()).await?.items);
        let mut warnings = Vec::new();
        for (name, service) in &mut request.services {
            let ServiceRequest { spec, replace, .. } = service;
            let old = ProjectJob::current(&deployed, name).cloned();
            if *replace == Replace::Never && old.as_ref().is_some_and(|old| !old.is_removed) {
                continue;
            }
            preflight::check_inheritance(spec, name, &deployed)?;
            warnings.extend(preflight::diverged_volumes(spec, &volumes));
            warnings.extend(manage::pin(&self.images, principal, spec).await?);
            manage::apply_config(&self.images, spec).await?;
            request.parts.extend(self.place_anonymous(project, (name, service), &deployed).await?);
            let spec = &mut service.spec;
            if request.copies.is_none() {
                crate::jobs::stage::check_project(&self.jobs, spec).await?;
            }
            warnings.extend(preflight::drop_missing_paths(&self.jobs, spec).await);
            warnings.extend(
                grants::settle(&self.agent, principal, old.as_ref().map(|old| old.view.id), spec)
                    .await?,
            );
            let (own, spec, volumes) = (spec.clone(), spec.clone(), Arc::clone(&volumes));
            self.agent
                .store
                .look(move |core, now| preflight::check_global(core, now.moment, &own))
                .await??;
            self.agent
                .store
                .read(move |reader| {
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

impl Rollout<'_> {
    async fn tell(&self, event: UpEvent) {
        let _client_left = self.events.send(event).await;
    }

    async fn warn(&self, messages: Vec<String>) {
        for message in messages {
            self.tell(UpEvent::Warning { message }).await;
        }
    }

    async fn run(&self, services: BTreeMap<String, ServiceRequest>) -> UpEvent {
        let one = async |(name, request): (String, ServiceRequest)| {
            let error = Box::pin(self.service(&name, request)).await.err()?;
            let is_first = !self.failed.is_cancelled();
            self.failed.cancel();
            is_first.then(|| UpEvent::Failed { service: name, error: error.complaint() })
        };
        let failure = join_all(services.into_iter().map(one)).await.into_iter().flatten().next();
        failure.unwrap_or(UpEvent::Done)
    }

    async fn service(
        &self,
        name: &str,
        ServiceRequest { spec, dependencies, mut replace, until, .. }: ServiceRequest,
    ) -> Result<(), ServiceError> {
        for (other, condition) in &dependencies {
            self.wait(other, *condition).await?;
        }
        // Its network namespace ends with that of the service whose network it shares.
        let is_owner =
            |other: &Applied| spec.groups.iter().any(|group| group.joins() == Some(&other.name));
        if spec.runs_once()
            && self
                .applied
                .values()
                .filter_map(SetOnce::get)
                .any(|other| other.is_changed && is_owner(other))
        {
            replace = Replace::Always;
        }
        let (job_name, ingress) = (spec.name.clone(), ingress_of(&spec));
        let is_scaled_to_zero = !spec.global && spec.groups.iter().all(|group| group.count == 0);
        let replacement = Replacement {
            projects: self.projects,
            operator: &self.operator,
            ack: self.ack,
            members: self.members(name).await?,
        };
        let (report, jobs) = replacement.apply(spec, replace).await?;
        for old in self.members(name).await?.iter().filter(|old| {
            !old.is_live() && old.job.as_ref().is_none_or(|job| !jobs.contains(&job.view.id))
        }) {
            self.operator.remove(old, false).await?;
        }
        let _first = self.applied[name].set(Applied {
            name: job_name,
            jobs,
            is_changed: report.done != Some(Done::Unchanged),
        });
        self.tell(UpEvent::Applied { report: report.into() }).await;
        let reached = self.wait(name, until).await?;
        if is_scaled_to_zero {
            self.confirm_ended(name).await?;
        }
        let Some(job) = reached else { return Ok(()) };
        // This also makes the service's name resolve here before the client goes on.
        let (closed, agent) =
            (self.projects.network.closed_port(&ingress).await?, &self.projects.agent.facts);
        if let Some(port) = closed.filter(|_| {
            job.tasks.iter().any(|task| task.is_running() && task.view.node == Some(agent.node))
        }) {
            return Err(port_taken(Port::from(&port), &agent.name));
        }
        if job.view.updating.as_ref().is_some_and(|update| update.held) {
            let complaint = Complaint::new(
                "update_paused",
                format!("the update of {} is stored, but paused", job.spec.reference()),
            );
            return Err(ServiceError::conflict(
                complaint.hint(format!("run `starling rollout resume {}`", job.spec.reference())),
            ));
        }
        let state = match job.view.state {
            state if !state.is_live() => "exited",
            _ if until == Condition::Healthy => "ready",
            state => state.as_str(),
        };
        self.tell(UpEvent::Reached { service: name.to_owned(), state: state.to_owned() }).await;
        Ok(())
    }

    /// Fails if a task of the service may still run on an unreachable node.
    async fn confirm_ended(&self, service: &str) -> Result<(), ServiceError> {
        let (project, service) = (self.project.clone(), service.to_owned());
        self.projects
            .jobs
            .confirm_ended(move |_, _, spec| {
                spec.namespace == project.namespace
                    && spec.project_service() == Some((project.name.as_str(), service.as_str()))
            })
            .await
    }

    async fn members(&self, service: &str) -> Result<Vec<Member>, ServiceError> {
        let mut all =
            self.projects.members(self.operator.principal, &self.project, Some(service)).await?;
        all.retain(|member| !member.is_one_off());
        Ok(all)
    }

    /// Returns the last of the service's jobs.
    async fn wait(
        &self,
        service: &str,
        condition: Condition,
    ) -> Result<Option<Workload>, ServiceError> {
        let reached = async {
            let mut last = None;
            for job in &self.applied[service].wait().await.jobs {
                last = Some(self.operator.wait(*job, condition).await?);
            }
            Ok(last)
        };
        let gave_up = |why: &str| {
            let name = self.applied[service].get().map_or(service, |applied| &applied.name);
            Err(progress::failure(name, why.to_owned()))
        };
        tokio::select! {
            reached = timeout_at(self.deadline, reached) => reached.unwrap_or_else(|_| gave_up("the time to wait is over")),
            () = self.failed.cancelled() => gave_up("another service failed"),
            () = self.events.closed(), if self.needs_client => gave_up("the client left"),
        }
    }
}

fn ingress_of(spec: &JobSpec) -> Vec<gossip_core::container::IngressPort> {
    spec.groups
        .iter()
        .filter_map(|group| group.networking())
        .flat_map(|own| own.ingress.clone())
        .collect()
}
