//! Starts, stops and removes the existing containers of a project, in the order of their dependencies.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use gossip_core::container::{MountSpec, Provided, ProvidedMount};
use gossip_core::id::JobId;
use gossip_core::spec::{JobSpec, Program, SERVICE_LABEL};
use starling_api::Ack;
use starling_api::file::project::{
    Action, ActionReport, ActionRequest, Condition, DEPENDS_ON_LABEL, Dependencies, ProjectRecord,
    inherited_volumes, start_order,
};
use starling_api::frameworks::inventory::Workload;
use starling_api::types::Complaint;
use starling_api::volumes::{RemoveVolumeQuery, VolumesQuery};

use super::inventory::{Member, ProjectName};
use super::{Projects, progress};
use crate::access::Principal;
use crate::agent::Agent;
use crate::containers::{Containers, RemoveOptions, StopOptions};
use crate::error::validation::bad;
use crate::error::{ErrorKind, ServiceError};
use crate::jobs::JobManager;

/// What an action keeps from starting its services again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cancel {
    Rollouts,
    /// The action is part of a rollout.
    Nothing,
}

/// Acts on single members for one caller.
pub(super) struct Operator<'a> {
    agent: &'a Agent,
    jobs: &'a JobManager,
    containers: &'a Containers,
    pub(super) principal: &'a Principal,
    timeout: Option<Duration>,
}

impl Operator<'_> {
    pub(super) async fn wait(
        &self,
        job: JobId,
        condition: Condition,
    ) -> Result<Workload, ServiceError> {
        progress::wait(self.agent, self.jobs, self.principal, job, condition).await
    }

    /// Returns the job that runs it.
    pub(super) async fn start(&self, member: &Member) -> Result<Option<JobId>, ServiceError> {
        if let Some(container) = member.docker() {
            self.containers.start_container(self.principal, container).await?;
            return Ok(self
                .containers
                .find_container(self.principal, &container.id)
                .await?
                .job
                .map(|job| job.view.id));
        }
        let Some(job) = &member.job else { return Ok(None) };
        Ok(Some(
            self.jobs
                .start_job(self.principal, job.view.id.to_string(), Ack::default())
                .await?
                .1
                .job,
        ))
    }

    /// A container that Docker Compose created stores no hooks, so it gets those of `in_file`, the
    /// service as the project's files define it.
    pub(super) async fn stop(
        &self,
        member: &Member,
        in_file: Option<&JobSpec>,
    ) -> Result<(), ServiceError> {
        let Some(job) = &member.job else { return Ok(()) };
        let given = in_file
            .filter(|_| member.docker().is_some() && !member.is_one_off())
            .and_then(|spec| spec.groups.first()?.tasks.first());
        let hooks = member.containers.iter();
        try_join_all(
            hooks.map(|container| self.containers.run_pre_stop(self.principal, container, given)),
        )
        .await?;
        if self.timeout.is_some() || member.docker().is_some() {
            let options = StopOptions { signal: None, timeout: self.timeout };
            try_join_all(member.containers.iter().map(|container| {
                self.containers.stop_container(self.principal, container, options)
            }))
            .await?;
        }
        self.containers.end_on_request(self.principal, job.view.id).await
    }

    pub(super) async fn remove(&self, member: &Member, volumes: bool) -> Result<(), ServiceError> {
        let removed = match (member.docker(), &member.job) {
            (Some(container), _) => {
                self.containers
                    .remove_container(
                        self.principal,
                        container,
                        RemoveOptions { force: true, volumes },
                    )
                    .await
            }
            (None, Some(job)) => {
                self.containers.remove_replicas(self.principal, job, None, volumes).await
            }
            (None, None) => Ok(()),
        };
        // One with `--rm` goes as it stops.
        removed
            .or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })
    }

    /// Returns the job that runs the member afterwards, if the action started one.
    async fn perform(
        &self,
        request: &ActionRequest,
        member: &Member,
    ) -> Result<Option<JobId>, ServiceError> {
        let action = request.action;
        if matches!(action, Action::Stop | Action::Restart | Action::Down) {
            self.stop(member, None).await?;
        }
        match action {
            Action::Stop => {}
            Action::Start | Action::Restart => {
                let job = match with_files(request, member) {
                    Some((job, spec)) => Some(
                        self.jobs
                            .continue_job(self.principal, job, spec, Ack::default())
                            .await?
                            .1
                            .job,
                    ),
                    None => self.start(member).await?,
                };
                let Some(job) = job else { return Ok(None) };
                return self.wait(job, Condition::Started).await.map(|_| Some(job));
            }
            Action::Remove | Action::Down => {
                self.remove(member, request.volumes_of.contains(member.service())).await?
            }
            Action::Kill => {
                try_join_all(member.containers.iter().map(|container| {
                    self.containers.kill_container(self.principal, container, request.signal)
                }))
                .await?;
                if let Some(job) = member.job.as_ref().filter(|_| request.ends_services()) {
                    self.containers.end_on_request(self.principal, job.view.id).await?;
                }
            }
            Action::Pause | Action::Unpause => {
                for container in member.containers.iter().filter(|container| container.is_active())
                {
                    self.containers
                        .pause_container(self.principal, container, action == Action::Pause)
                        .await?;
                }
            }
        }
        Ok(None)
    }
}

/// The last job of a member that starts, and its spec with the request's shipped files if those differ.
fn with_files(request: &ActionRequest, member: &Member) -> Option<(JobId, JobSpec)> {
    let job =
        member.job.as_ref().filter(|_| request.action == Action::Restart || !member.is_live())?;
    let (shipped, mut spec) = (request.shipped.get(member.service())?, job.spec.as_asked());
    let is_files = |mount: &ProvidedMount| matches!(mount.source, Provided::Files(_));
    for task in spec.tasks_mut() {
        let Program::Container(container) = &mut task.run else { continue };
        for old in container.provided.iter_mut().filter(|old| is_files(old)) {
            if let Some(new) = shipped.iter().find(|new| new.target == old.target && is_files(new))
            {
                old.source = new.source.clone();
            }
        }
    }
    (spec != job.spec.as_asked()).then_some((job.last, spec))
}

fn applies(request: &ActionRequest, member: &Member) -> bool {
    let exists = !member.is_removed;
    match request.action {
        Action::Down => exists || request.volumes_of.contains(member.service()),
        _ if member.is_one_off() => false,
        Action::Remove => exists && !member.is_live(),
        Action::Start | Action::Restart => exists,
        Action::Stop | Action::Kill | Action::Pause | Action::Unpause => member.is_live(),
    }
}

/// Whether the request stops or signals the tasks of this job of the project, or needs them to have ended.
fn ends(request: &ActionRequest, spec: &JobSpec, is_live: bool) -> bool {
    let is_named = request.services.as_ref().is_none_or(|named| {
        spec.labels.get(SERVICE_LABEL).is_some_and(|service| named.contains(service))
    });
    is_named
        && match request.action {
            Action::Down => true,
            Action::Stop | Action::Restart | Action::Kill => spec.project_service().is_some(),
            Action::Remove => spec.project_service().is_some() && !is_live,
            Action::Start | Action::Pause | Action::Unpause => false,
        }
}

/// The named services. As in Docker Compose, `start` adds their dependencies.
fn selection(
    request: &ActionRequest,
    graph: &BTreeMap<String, Dependencies>,
    order: &[Vec<String>],
) -> BTreeSet<String> {
    let mut selected = request.services.clone().unwrap_or_else(|| graph.keys().cloned().collect());
    for name in order.iter().flatten().rev().filter(|_| request.action == Action::Start) {
        if selected.contains(name) {
            selected.extend(graph[name].keys().cloned());
        }
    }
    selected
}

/// A service cannot wait for the health or the completion of one without a container.
fn check_created(
    name: &str,
    dependencies: &Dependencies,
    members: &[Member],
) -> Result<(), ServiceError> {
    let mut awaited =
        dependencies.iter().filter(|(_, condition)| **condition != Condition::Started);
    match awaited.find(|(other, _)| members.iter().all(|member| member.service() != *other)) {
        Some((other, _)) => {
            Err(not_created(format!("{name:.100} depends on {other:.100}, which has no container")))
        }
        None => Ok(()),
    }
}

fn not_created(message: String) -> ServiceError {
    ServiceError::conflict(
        Complaint::new("not_created", message).hint("use `starling compose up -d`"),
    )
}

/// Released agents left the earlier jobs of a service behind, and an interrupted change of client leaves both kinds.
pub(super) fn is_superseded<'a>(
    member: &Member,
    all: impl IntoIterator<Item = &'a Member>,
) -> bool {
    let rank =
        |member: &Member| (member.is_live(), member.job.as_ref().map(|job| job.view.submitted));
    all.into_iter().any(|other| {
        other.service() == member.service()
            && other.docker().and(member.docker()).is_none()
            && rank(other) > rank(member)
    })
}

impl Projects {
    pub(super) fn operator<'a>(
        &'a self,
        principal: &'a Principal,
        timeout_s: Option<u32>,
    ) -> Operator<'a> {
        let timeout = timeout_s.map(|seconds| Duration::from_secs(seconds.into()));
        Operator {
            agent: &self.agent,
            jobs: &self.jobs,
            containers: &self.containers,
            principal,
            timeout,
        }
    }

    pub(crate) async fn project_action(
        &self,
        principal: &Principal,
        name: &str,
        mut request: ActionRequest,
    ) -> Result<ActionReport, ServiceError> {
        let project = ProjectName::parse(principal, name)?;
        // With copies, the majority of the voters is enough, and a lost volume must not prevent `down`.
        let record = match self.volumes.mirror(&project.volume()).await? {
            Some(_) => self.agent.project(&project).await?,
            None => self.agent.current_project(&project, false).await?,
        };
        // Otherwise it could start a service on data that is about to be replaced, or end a trial unfinished.
        self.await_cutover(&project).await?;
        let removes_all = request.action == Action::Down && request.services.is_none();
        let ended = match removes_all && record.follow.is_active() {
            true => Some(self.stop_following(principal, name).await?),
            false => None,
        };
        let origin = request.origin.take();
        request.shipped.retain(|service, files| {
            origin.as_ref().is_none_or(|origin| !record.history.has_shipped(origin, service, files))
        });
        let shipped = request.shipped.clone();
        let ends_project = request.action == Action::Down
            && request.services.is_none()
            && !request.volumes_of.is_empty();
        let mut report = self.act(principal, project.clone(), request, Cancel::Rollouts).await?;
        report
            .notices
            .extend(ended.map(|_| "the project no longer follows its sources".to_owned()));
        // An `up` on another node may follow at once.
        let reported = self.agent.report_project(&project).await;
        report.notices.extend(reported.err().map(|error| error.one_line()));
        if let Some(origin) = origin {
            let note =
                |record: &mut ProjectRecord| record.history.remember_shipped(&origin, &shipped);
            self.agent.change_project(principal, &project, note).await?;
        }
        // `down -v` leaves no secret behind, and a later project of this name starts at revision 1.
        if ends_project {
            let forget =
                |record: &mut ProjectRecord| (record.history, record.guard) = Default::default();
            let forgotten = self.agent.change_project(principal, &project, forget).await;
            report.notices.extend(
                forgotten.err().map(|error| format!("the history stays: {}", error.one_line())),
            );
        }
        Ok(report)
    }

    pub(super) async fn act(
        &self,
        principal: &Principal,
        project: ProjectName,
        request: ActionRequest,
        cancel: Cancel,
    ) -> Result<ActionReport, ServiceError> {
        let name = &project.qualified();
        let operator = self.operator(principal, request.timeout_s);
        crate::peer::majority::confirm(&self.agent, project.volume()).await?;
        let mut members = self.members(principal, &project, None).await?;
        let dependencies = |member: &Member| {
            let deployed =
                || member.labels.get(DEPENDS_ON_LABEL).map(|label| Condition::of_label(label));
            (
                member.service().to_owned(),
                request
                    .dependencies
                    .get(member.service())
                    .cloned()
                    .or_else(deployed)
                    .unwrap_or_default(),
            )
        };
        let graph: BTreeMap<_, _> =
            members.iter().map(dependencies).chain(request.dependencies.clone()).collect();
        if graph.len() > starling_api::file::JOBS_MAX {
            return Err(bad("the project has too many services; use `starling rm`".to_owned()));
        }
        // The labels of different versions may form a cycle.
        let mut order =
            start_order(&graph).unwrap_or_else(|_| vec![graph.keys().cloned().collect()]);
        let (selected, starts) = (
            selection(&request, &graph, &order),
            matches!(request.action, Action::Start | Action::Restart),
        );
        let is_empty = members.iter().all(|member| member.is_removed);
        members.retain(|member| selected.contains(member.service()) && applies(&request, member));
        if request.action == Action::Start && is_empty {
            return Err(not_created(format!(
                "the project {} has no container to start",
                project.name
            )));
        }
        for job in members.iter().filter_map(|member| Some(member.job.as_ref()?.view.id)) {
            self.agent.admission(principal, move |rules| rules.existing_job(&job)).await??;
        }
        // What would keep a member from starting must be refused before it is stopped.
        for (job, mut spec) in
            Vec::from_iter(members.iter().filter_map(|member| with_files(&request, member)))
        {
            crate::error::validation::check(&spec)?;
            crate::images::manage::pin(&self.images, principal, &mut spec).await?;
            crate::jobs::grants::settle(&self.agent, principal, Some(job), &mut spec).await?;
        }
        if starts && let Some(home) = self.known_home(&project).await? {
            let specs = Vec::from_iter(
                members.iter().filter_map(|member| Some(&member.job.as_ref()?.spec)),
            );
            let start = crate::host::dockerd::Start::of(
                &self.inspect_project(principal, name).await?,
                &home,
                &specs,
                &[].into(),
            );
            super::docker::check(&self.agent, home.node, start).await?;
        }
        if !starts && cancel == Cancel::Rollouts {
            let is_meant = |service: &str| {
                request.ends_services()
                    && request.services.as_ref().is_none_or(|named| named.contains(service))
            };
            let cancel = |record: &mut ProjectRecord| {
                if let Some(id) = record.storage.conversion.take() {
                    record.history.rollouts.retain(|rollout| rollout.id != id);
                }
                record.history.cancel(is_meant);
            };
            self.agent.change_project(principal, &project, cancel).await?;
        }
        let stopped = members.iter().filter(|member| starts && !member.is_live());
        for member in stopped.filter(|member| !is_superseded(member, &members)) {
            if let Some(job) = &member.job {
                super::replace::check_ports(self, &members, &job.spec).await?;
            }
        }
        // A project of a released agent would lose its home with its jobs.
        if let Some(home) =
            self.known_home(&project).await?.filter(|_| request.action == Action::Down)
        {
            self.record_home(principal, &project, (&home, None), BTreeSet::new()).await?;
        }
        if !starts {
            order.reverse();
        }
        let (mut report, mut started) = (ActionReport::default(), Vec::<(&str, JobId)>::new());
        for round in order {
            for name in round
                .iter()
                .filter(|name| request.action == Action::Start && selected.contains(*name))
            {
                check_created(name, &graph[name], &members)?;
            }
            let due: Vec<_> = members
                .iter()
                .filter(|member| {
                    round.iter().any(|name| name == member.service())
                        && !(starts && is_superseded(member, &members))
                })
                .collect();
            for (other, condition) in due
                .iter()
                .flat_map(|member| &graph[member.service()])
                .filter(|_| request.action == Action::Start)
                .collect::<Vec<_>>()
            {
                for (service, job) in &started {
                    if service == other {
                        operator.wait(*job, *condition).await?;
                    }
                }
            }
            let results =
                join_all(due.iter().map(|member| Box::pin(operator.perform(&request, member))))
                    .await;
            for (member, result) in due.into_iter().zip(results) {
                started.extend(result?.map(|job| (member.service(), job)));
                report.changed.push(member.name());
            }
        }
        if starts {
            self.network.closed_port(&[]).await?;
        }
        if matches!(request.action, Action::Remove | Action::Down) {
            crate::tasks::tmpfs_volumes::collect(&self.agent).await;
            members.retain(|member| request.volumes_of.contains(member.service()));
            report.notices.extend(self.remove_inherited(principal, &project, &members).await?);
            report.notices.extend(self.remove_parts(principal, &project, &request).await?);
        }
        self.jobs
            .confirm_ended(move |state, job, spec| {
                spec.namespace == project.namespace
                    && spec.project() == Some(project.name.as_str())
                    && ends(&request, spec, state.job(job).is_some_and(|intent| intent.is_live()))
            })
            .await?;
        Ok(report)
    }

    /// Deletes the anonymous volumes that were passed on to these members. Returns why some stay.
    async fn remove_inherited(
        &self,
        principal: &Principal,
        project: &ProjectName,
        members: &[Member],
    ) -> Result<Vec<String>, ServiceError> {
        let mounts = members
            .iter()
            .filter_map(|member| member.job.as_ref())
            .flat_map(|job| inherited_volumes(&job.spec));
        let names: BTreeSet<_> = mounts
            .filter_map(|mount| {
                if let MountSpec::Volume { name, .. } = mount { Some(name.clone()) } else { None }
            })
            .collect();
        let mut notices = Vec::new();
        for volume in self.volumes.list_volumes(principal, VolumesQuery::default()).await?.items {
            if volume.namespace == project.namespace
                && names.contains(&gossip_core::volume::mount_name(&volume.name))
            {
                let removed = self
                    .volumes
                    .remove_volume(principal, &volume.reference(), RemoveVolumeQuery::ALL_COPIES)
                    .await;
                notices.extend(
                    removed
                        .err()
                        .filter(|error| error.kind() != ErrorKind::NotFound)
                        .map(ServiceError::one_line),
                );
            }
        }
        Ok(notices)
    }
}
