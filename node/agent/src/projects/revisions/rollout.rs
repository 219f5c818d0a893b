//! Applies a committed request: each service once its dependencies allow.
//!
//! Invariant: a client only follows. A failure ends only waits, so a replacement that has begun is completed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures::future::join_all;
use gossip_core::id::JobId;
use gossip_core::spec::JobSpec;
use starling_api::deploy::Done;
use starling_api::file::project::{
    Action, ActionRequest, Condition, ProjectRecord, Replace, ServiceRequest, UpEvent, UpRequest,
};
use starling_api::file::revision::Rollout;
use starling_api::frameworks::inventory::Workload;
use starling_api::types::Complaint;
use starling_core::effect::Ack;
use tokio::sync::{SetOnce, mpsc};
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

use crate::error::ServiceError;
use crate::objects::projects::changed_before;
use crate::projects::actions::{Cancel, Operator};
use crate::projects::conversion::Conversion;
use crate::projects::inventory::Member;
use crate::projects::replace::{Replacement, port_taken};
use crate::projects::{Projects, progress};
use crate::store::Retries;
use crate::store::admission::Port;

const WAIT_MAX: Duration = Duration::from_secs(24 * 3600);
const EVENTS_WAITING: usize = 64;

/// The ids of the rollouts that this agent is applying.
#[derive(Clone, Debug, Default)]
pub(in crate::projects) struct Running(Arc<Mutex<BTreeSet<u32>>>);

/// Keeps a rollout from being resumed, until it is dropped.
pub(in crate::projects) struct Claim(Running, u32);

impl Running {
    pub(in crate::projects) fn has(&self, id: u32) -> bool {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).contains(&id)
    }

    pub(in crate::projects) fn claim(&self, id: u32) -> Option<Claim> {
        let is_free = self.0.lock().unwrap_or_else(PoisonError::into_inner).insert(id);
        is_free.then(|| Claim(self.clone(), id))
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.0.0.lock().unwrap_or_else(PoisonError::into_inner).remove(&self.1);
    }
}

/// What to apply.
pub(in crate::projects) struct Run {
    pub(in crate::projects) conversion: Conversion,
    /// `None` for a request that changes no job, and has no rollout in the record.
    pub(in crate::projects) claim: Option<Claim>,
    /// The revision that the request has made.
    pub(in crate::projects) makes: Option<u64>,
    /// The services that an interrupted attempt has applied.
    pub(in crate::projects) applied: BTreeSet<String>,
    pub(in crate::projects) ack: Ack,
}

struct Applier<'a> {
    projects: &'a Projects,
    run: &'a Run,
    operator: Operator<'a>,
    deadline: Instant,
    events: mpsc::Sender<UpEvent>,
    /// Set at the first failure.
    failed: CancellationToken,
    applied: BTreeMap<String, SetOnce<Applied>>,
}

struct Applied {
    name: String,
    jobs: Vec<JobId>,
    is_changed: bool,
}

impl Projects {
    /// Reports the `first` events, and then its own.
    pub(in crate::projects) fn roll_out(
        &self,
        run: Run,
        first: Vec<UpEvent>,
    ) -> mpsc::Receiver<UpEvent> {
        let UpRequest { wait_timeout_s, stop_timeout_s, .. } = run.conversion.request;
        let limit = wait_timeout_s
            .filter(|seconds| *seconds > 0)
            .map_or(WAIT_MAX, |seconds| Duration::from_secs(seconds.into()).min(WAIT_MAX));
        let ((events, receiver), projects) = (mpsc::channel(EVENTS_WAITING), self.clone());
        let work = async move {
            let services = run.conversion.request.services.clone();
            let mut applier = Applier {
                projects: &projects,
                run: &run,
                operator: projects.operator(&run.conversion.principal, stop_timeout_s),
                deadline: Instant::now(),
                events,
                failed: CancellationToken::new(),
                applied: services.keys().map(|name| (name.clone(), SetOnce::new())).collect(),
            };
            for event in first {
                applier.tell(event).await;
            }
            let end = match Box::pin(applier.prepare()).await {
                Ok(()) => {
                    applier.deadline = Instant::now() + limit;
                    applier.run(services).await
                }
                Err(error) => UpEvent::Failed { service: String::new(), error: error.complaint() },
            };
            let has_failed = matches!(end, UpEvent::Failed { .. });
            let notice = match Box::pin(applier.finish(has_failed)).await {
                Err(error)
                    if has_failed
                        && applier.wanted(|_| ()).await.is_ok_and(|own| own.is_some()) =>
                {
                    Some(format!(
                        "the cluster goes on with this request later: {}",
                        error.complaint().message
                    ))
                }
                finished => finished.unwrap_or_else(|error| Some(error.one_line())),
            };
            applier.warn(Vec::from_iter(notice)).await;
            applier.tell(end).await;
        };
        self.agent.tasks.spawn(self.agent.stop.clone().run_until_cancelled_owned(work));
        receiver
    }
}

impl Applier<'_> {
    async fn tell(&self, event: UpEvent) {
        let _client_left = self.events.send(event).await;
    }

    async fn warn(&self, messages: Vec<String>) {
        for message in messages {
            self.tell(UpEvent::Warning { message }).await;
        }
    }

    /// Removes the orphans, stores the values, moves the data, and frees the ports that change hands.
    async fn prepare(&self) -> Result<(), ServiceError> {
        let conversion @ Conversion { principal, project, request, .. } = &self.run.conversion;
        let orphans = self.wanted(|rollout| rollout.orphans.clone()).await?.unwrap_or_default();
        if !orphans.is_empty() {
            let action = ActionRequest {
                timeout_s: request.stop_timeout_s,
                ..ActionRequest::new(Action::Down, Some(orphans))
            };
            let report =
                Box::pin(self.projects.act(principal, project.clone(), action, Cancel::Nothing))
                    .await?;
            for name in report.changed.into_iter().filter(|_| request.model.is_some()) {
                self.tell(UpEvent::Removed { name }).await;
            }
            self.warn(report.notices).await;
        }
        // A later revision stores its own values.
        let (record, mut values) =
            (self.projects.agent.project(project).await?, request.prerequisites.clone());
        if self.run.makes.is_none_or(|number| number == record.history.number()) {
            (values.networks, values.volumes) = Default::default();
            let place = (Some(project.name.clone()), request.home.node);
            self.projects.provide(principal, self.run.ack, values, place).await?;
        }
        let notices = Box::pin(conversion.run(self.projects, &self.operator)).await?;
        self.warn(notices).await;
        let members = self.projects.members(principal, project, None).await?;
        for member in members.iter().filter(|member| super::entrances::loses_any(member, request)) {
            self.check_wanted(member.service()).await?;
            self.operator.stop(member, Some(&request.services[member.service()].spec)).await?;
        }
        Ok(())
    }

    /// Reads its rollout in the record. `None` if it has none, or has been cancelled.
    async fn wanted<T>(&self, read: impl Fn(&Rollout) -> T) -> Result<Option<T>, ServiceError> {
        let Conversion { id, project, .. } = &self.run.conversion;
        let record = self.projects.agent.project(project).await?;
        let own =
            record.history.rollout(*id).filter(|own| own.node == self.projects.agent.facts.node);
        Ok(own.map(read))
    }

    /// Fails if a later command has changed or stopped the service.
    async fn check_wanted(&self, service: &str) -> Result<(), ServiceError> {
        let is_wanted = self.wanted(|rollout| rollout.steps.contains_key(service)).await?;
        if self.run.claim.is_some() && is_wanted != Some(true) {
            return Err(changed_before(&self.run.conversion.project));
        }
        Ok(())
    }

    /// Records how it has ended. Returns a notice.
    async fn finish(&self, has_failed: bool) -> Result<Option<String>, ServiceError> {
        let conversion @ Conversion { id, principal, project, request, .. } = &self.run.conversion;
        if self.run.claim.is_some() {
            let (seen, observed) = self.projects.observe(project).await?;
            let (me, mut digests) = (self.projects.agent.facts.node, observed.digests());
            digests.retain(|key, _| {
                request.services.contains_key(key) || !observed.services.contains_key(key)
            });
            let end = |record: &mut ProjectRecord| {
                let history = &mut record.history;
                if history.rollout(*id).is_some_and(|own| own.node != me) {
                    return;
                }
                history.rollouts.retain(|other| other.id != *id);
                // A good revision stays one when a later start of it fails.
                if let Some(number) =
                    self.run.makes.or((!has_failed).then(|| seen.history.number()))
                {
                    history.set_failed(number, has_failed);
                }
                if history.observed == seen.history.observed {
                    history.observed.retain(|key, _| !request.orphans.contains(key));
                    history.observed.extend(digests.clone());
                }
                record.storage.conversion.take_if(|own| own == id);
            };
            self.projects.agent.change_project(principal, project, end).await?;
        }
        Box::pin(conversion.finish(self.projects)).await
    }

    async fn run(&self, services: BTreeMap<String, ServiceRequest>) -> UpEvent {
        let one = async |(name, request): (String, ServiceRequest)| {
            let error = Box::pin(self.service(&name, request)).await.err()?;
            let error = self.check_wanted(&name).await.err().unwrap_or(error);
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
        let mut retries = Retries::default();
        let (report, jobs) = loop {
            // A later revision cancels the step before it changes the job, so these are not its members.
            let members = self.members(name).await?;
            self.check_wanted(name).await?;
            let Self { projects, operator, run, .. } = self;
            let replacement = Replacement { projects, operator, ack: run.ack, members };
            if run.applied.contains(name) {
                break replacement.keep(&spec);
            }
            // A repeated command applies the same revision at the same time.
            let result = replacement.apply(spec.clone(), replace).await.map_err(|error| {
                let is_race = ["name_taken", "stopped_before"].contains(&error.code());
                if is_race {
                    changed_before(&run.conversion.project).because(error.one_line())
                } else {
                    error
                }
            });
            if !retries.again(&result).await {
                break result?;
            }
        };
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
        let report = self.projects.jobs.public(Ok(report)).await?;
        self.tell(UpEvent::Applied { report: report.into() }).await;
        let reached = tokio::select! {
            reached = self.wait(name, until) => reached?,
            () = self.events.closed() => return Ok(()),
        };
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
        let (project, service) = (self.run.conversion.project.clone(), service.to_owned());
        self.projects
            .jobs
            .confirm_ended(move |_, _, spec| {
                spec.namespace == project.namespace
                    && spec.project_service() == Some((project.name.as_str(), service.as_str()))
            })
            .await
    }

    async fn members(&self, service: &str) -> Result<Vec<Member>, ServiceError> {
        let mut all = self
            .projects
            .members(self.operator.principal, &self.run.conversion.project, Some(service))
            .await?;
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
