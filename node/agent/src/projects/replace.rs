//! Puts one version of a Compose service in place of whatever runs that service.
//!
//! Invariant: the old containers have stopped before the new job is stored, and are removed only after.

use gossip_core::container::PortSpec;
use gossip_core::id::JobId;
use gossip_core::spec::{CONTAINER_LABEL, GroupSpec, JobKind, JobSpec};
use starling_api::deploy::{Done, JobReport, are_alike, runs_alike};
use starling_api::file::project::{DEPENDS_ON_LABEL, ProjectJob, Replace, container_number};
use starling_api::types::{Change, Complaint, Submission};
use starling_core::Core;
use starling_core::effect::{Ack, Now};

use super::actions::Operator;
use super::inventory::{Member, ProjectName};
use super::{Projects, preflight};
use crate::error::ServiceError;
use crate::jobs::Completion;
use crate::peer::host_ports;
use crate::store::admission::Port;

/// After this many runs of one job, a changed service gets a new job, and their logs go.
const RUNS_MAX: usize = 100;

pub(super) struct Replacement<'a> {
    pub(super) projects: &'a Projects,
    pub(super) operator: &'a Operator<'a>,
    pub(super) ack: Ack,
    /// What the service has now, without one-off containers.
    pub(super) members: Vec<Member>,
}

impl Replacement<'_> {
    /// Like `apply`, for a service that has this spec already.
    pub(super) fn keep(&self, spec: &JobSpec) -> (JobReport, Vec<JobId>) {
        let views: Vec<_> = self.members.iter().filter_map(Member::view).collect();
        let own = views.first().and_then(|first| ProjectJob::current(&views, &first.service));
        let (job, done) = (own.map(|own| own.view.id), Some(Done::Started));
        (
            JobReport { name: spec.reference(), job, done, ..JobReport::default() },
            Vec::from_iter(job),
        )
    }

    /// Returns the report, and the jobs that now run the service.
    pub(super) async fn apply(
        &self,
        mut spec: JobSpec,
        replace: Replace,
    ) -> Result<(JobReport, Vec<JobId>), ServiceError> {
        let (jobs, principal, ack) = (&self.projects.jobs, self.operator.principal, self.ack);
        let views: Vec<_> = self.members.iter().filter_map(Member::view).collect();
        let old = views.first().and_then(|first| ProjectJob::current(&views, &first.service));
        let mut report = JobReport {
            name: spec.reference(),
            job: old.map(|old| old.view.id),
            done: Some(Done::Started),
            ..JobReport::default()
        };
        let has_docker = self.members.iter().any(|member| member.docker().is_some());
        let count = spec.groups.first().map_or(1, |group| group.count);
        if replace == Replace::Never && has_docker {
            let started = self.keep_containers(&spec, count).await?;
            return Ok((report.written(None), started));
        }
        let own = old.filter(|old| {
            !old.is_removed
                && !old.spec.labels.contains_key(CONTAINER_LABEL)
                && replace != Replace::Always
        });
        if let Some(own) = own.filter(|_| replace == Replace::Never) {
            spec = own.spec.as_asked();
            spec.groups.iter_mut().for_each(|group| group.count = count);
        }
        // As under Docker, any change gives a new writable layer.
        let keeps_layer = own.is_some_and(|own| {
            own.spec.kind == spec.kind
                && (count == 0 || own.spec.groups.iter().any(|group| group.count > 0))
                && !changes_home(&spec, &own.spec)
                && runs_alike(&spec, &own.spec)
                && image_ids(&spec) == image_ids(&own.spec)
        });
        spec.update.anew =
            old.map_or(0, |old| old.spec.update.anew.wrapping_add((!keeps_layer).into()));
        check_ports(self.projects, &self.members, &spec).await?;
        let live = own.filter(|own| {
            own.view.state.is_live()
                && self.members.iter().filter(|member| member.is_live()).count() == 1
        });
        let can_roll = |spec: &JobSpec| spec.kind == JobKind::Service || spec.schedule.is_some();
        let written = match live {
            Some(live)
                if can_roll(&spec) && can_roll(&live.spec) && spec.kind == live.spec.kind =>
            {
                let job = self
                    .members
                    .iter()
                    .filter_map(|member| member.job.as_ref())
                    .find(|job| job.view.id == live.view.id);
                let over = job.ok_or_else(|| ServiceError::no_such_job(&report.name))?.generation;
                (spec.update.canaries, report.done) =
                    (live.spec.update.canaries, Some(Done::Updated));
                Some(
                    jobs.update_job(
                        principal,
                        live.view.id.to_string(),
                        ack,
                        Change { spec, over },
                    )
                    .await?,
                )
            }
            Some(live)
                if are_alike(&without_order(&spec), &without_order(&live.spec), false)
                    && (replace == Replace::Never || !self.has_newer_values(live).await?) =>
            {
                None
            }
            _ => {
                let wanted = super::revisions::entrances::without_held(&self.members, &spec);
                crate::jobs::stage::check_references(jobs, &wanted, &Default::default()).await?;
                if let Some(old) = old {
                    preflight::check_successor(&self.projects.agent, spec.clone(), old).await?;
                }
                futures::future::try_join_all(
                    self.members.iter().map(|member| self.operator.stop(member, Some(&spec))),
                )
                .await?;
                let stays = match old {
                    Some(old) if keeps_layer || old.spec.has_anonymous_volumes() => true,
                    Some(old) => self.stays_in_place(old, &spec).await?,
                    None => false,
                };
                Some(match old.filter(|_| stays) {
                    Some(old) => {
                        let id = old.view.id;
                        let last = move |core: &Core, _| core.state().lineage(&id).pop();
                        let last = self.projects.agent.store.look(last).await?;
                        jobs.continue_job(
                            principal,
                            last.unwrap_or(id),
                            JobSpec { owner: old.spec.owner.clone(), ..spec },
                            ack,
                        )
                        .await?
                    }
                    None => jobs.submit_spec(principal, ack, Submission::new(spec, None)).await?,
                })
            }
        };
        let report = report.written(
            written
                .filter(|(completion, _)| *completion == Completion::Accepted)
                .map(|(_, accepted)| accepted),
        );
        let running = Vec::from_iter(report.job);
        Ok((report, running))
    }

    /// Whether the new version may continue the old job. It then waits for the node of that one.
    async fn stays_in_place(&self, old: &ProjectJob, new: &JobSpec) -> Result<bool, ServiceError> {
        let place = |spec: &JobSpec| {
            let of_group = |group: &GroupSpec| {
                let volumes = Vec::from_iter(group.volumes().map(|(name, _)| name.to_owned()));
                (
                    group.constraints.clone(),
                    group.prefers,
                    group.ask(),
                    group.joins().map(str::to_owned),
                    volumes,
                )
            };
            let has_neighbours =
                spec.groups.iter().any(|group| group.neighbours().next().is_some());
            (!has_neighbours).then(|| Vec::from_iter(spec.groups.iter().map(of_group)))
        };
        if old.is_removed
            || old.earlier.len() >= RUNS_MAX
            || !old.spec.is_compose_service()
            || place(new).is_none()
            || place(&old.spec) != place(new)
        {
            return Ok(false);
        }
        let nodes = Vec::from_iter(old.tasks.iter().filter_map(|task| task.view.node));
        let take_work = move |core: &Core, now: Now| {
            let mut views = core.node_views(now.moment);
            views.retain(|view| !(view.declines || view.cordoned || core.is_lost(&view.id)));
            nodes.iter().all(|node| views.iter().any(|view| view.id == *node))
        };
        Ok(self.projects.agent.store.look(take_work).await?)
    }

    /// Starts the first `count` containers of Docker Compose, and stops the others.
    async fn keep_containers(
        &self,
        spec: &JobSpec,
        count: u32,
    ) -> Result<Vec<JobId>, ServiceError> {
        let mut all: Vec<_> =
            self.members.iter().filter(|member| member.docker().is_some()).collect();
        all.sort_by_key(|member| container_number(&member.labels));
        let (kept, surplus) = all.split_at_checked(count as usize).ok_or_else(|| {
            preflight::other_client(
                spec,
                "its containers must be recreated to add replicas",
                "omit --no-recreate",
            )
        })?;
        for member in surplus {
            self.operator.stop(member, Some(spec)).await?;
        }
        let mut started = Vec::new();
        for member in kept {
            started.extend(self.operator.start(member).await?);
        }
        Ok(started)
    }

    /// Whether a secret or config changed after the job was submitted.
    async fn has_newer_values(&self, job: &ProjectJob) -> Result<bool, ServiceError> {
        let (objects, since) = (job.spec.objects().collect(), job.view.submitted);
        Ok(self
            .projects
            .agent
            .store
            .look(move |core, _| super::changed_since(core, objects, since))
            .await?)
    }
}

/// Refuses a new ingress port that something has on the service's own node.
pub(super) async fn check_ports(
    projects: &Projects,
    members: &[Member],
    spec: &JobSpec,
) -> Result<(), ServiceError> {
    let Some(group) = spec.groups.first() else { return Ok(()) };
    // A cutover keeps the ports of the services that it has stopped.
    if let Some(project) = ProjectName::of_job(spec)
        && projects.agent.project(&project).await?.history.cutover().is_some()
    {
        return Ok(());
    }
    let agent = &projects.agent;
    let Some(ingress) = group.networking().map(|own| &own.ingress).filter(|own| !own.is_empty())
    else {
        return Ok(());
    };
    let mut held = agent.store.look(|core, _| crate::network::ports_at_addresses(core)).await?;
    let live = members.iter().filter(|member| member.is_live());
    let containers = live.filter_map(|member| member.job.as_ref()?.container());
    held.extend(containers.flat_map(|own| own.published_ports()).map(|port| port.host_span()));
    let wanted = ingress.iter().flat_map(|range| PortSpec::from(range).singles());
    let new = wanted.filter(|port| !held.iter().any(|own| own.covers(port.host_span())));
    let ports = Vec::from_iter(new.map(|port| Port { number: port.host, udp: port.udp }));
    let node = group.pinned_node().or(group.prefers).unwrap_or(agent.facts.node);
    let Some(port) = host_ports::taken_on(agent, node, &ports).await else { return Ok(()) };
    // If another job has it, this names that job.
    crate::network::check_conflicts(&projects.network, spec).await?;
    Err(port_taken(port, &agent.store.look(move |core: &Core, _| core.node_name(&node)).await?))
}

pub(super) fn port_taken(port: Port, node: &str) -> ServiceError {
    let complaint = Complaint::new("port_taken", format!("{port} is in use on {node}"));
    ServiceError::conflict(
        complaint.hint("publish another port, or stop what listens there (`ss -lnp` names it)"),
    )
}

fn image_ids(spec: &JobSpec) -> Vec<gossip_core::id::ContentHash> {
    spec.groups
        .iter()
        .flat_map(|group| &group.tasks)
        .filter_map(|task| task.run.image()?.id)
        .collect()
}

fn changes_home(new: &JobSpec, old: &JobSpec) -> bool {
    new.groups
        .iter()
        .zip(&old.groups)
        .filter_map(|(new, old)| new.prefers.zip(old.prefers))
        .any(|(new, old)| new != old)
}

fn without_order(spec: &JobSpec) -> JobSpec {
    let mut spec = spec.clone();
    spec.labels.remove(DEPENDS_ON_LABEL);
    spec
}
