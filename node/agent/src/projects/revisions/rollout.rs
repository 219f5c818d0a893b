//! Applies a committed request: each service once its dependencies allow.
//!
//! Invariant: a client only follows. A failure ends only waits, so a replacement that has begun is completed.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::future::join_all;
use gossip_core::id::JobId;
use gossip_core::spec::JobSpec;
use starling_api::deploy::Done;
use starling_api::file::project::{
    Action, ActionRequest, Condition, ProjectRecord, Replace, ServiceRequest, UpEvent, UpRequest,
};
use starling_api::file::revision::{Guard, Rollout};
use starling_api::frameworks::inventory::Workload;
use starling_api::types::Complaint;
use starling_core::effect::Ack;
use tokio::sync::{Notify, SetOnce, mpsc};
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::sync::CancellationToken;

use super::trial::{Fault, summary};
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
/// How long the services of a cutover wait for each other, unless the request allows more.
const CUTOVER_WAIT: Duration = Duration::from_secs(3600);
const DELIVERED_WITHIN: Duration = Duration::from_secs(3600);
/// Without a guard, the services that an update has replaced are watched for this long.
const WATCHED_FOR: Duration = Duration::from_millis(500);
/// The same for a file that was sent as text, also at its first start. No terminal shows its output.
const TEXT_WATCHED_FOR: Duration = Duration::from_secs(2);
const EVENTS_WAITING: usize = 64;

/// The ids of the rollouts that this agent is applying, each with the signal that its files have arrived.
#[derive(Clone, Debug, Default)]
pub(in crate::projects) struct Running(Arc<Mutex<BTreeMap<u32, Arc<Notify>>>>);

/// Keeps a rollout from being resumed, until it is dropped.
pub(in crate::projects) struct Claim(Running, u32);

impl Running {
    fn all(&self) -> MutexGuard<'_, BTreeMap<u32, Arc<Notify>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(in crate::projects) fn has(&self, id: u32) -> bool {
        self.all().contains_key(&id)
    }

    pub(in crate::projects) fn claim(&self, id: u32) -> Option<Claim> {
        let mut all = self.all();
        let Entry::Vacant(place) = all.entry(id) else { return None };
        place.insert(Arc::default());
        Some(Claim(self.clone(), id))
    }

    pub(in crate::projects) fn delivered(&self, id: u32) -> Option<Arc<Notify>> {
        self.all().get(&id).cloned()
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.0.all().remove(&self.1);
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
    pub(in crate::projects) mode: Mode,
}

#[derive(Clone, Copy, Debug)]
pub(in crate::projects) enum Mode {
    Rolling,
    /// With a trial that cannot be undone.
    Watched(Guard),
    Cutover {
        is_resumed: bool,
    },
}

pub(super) struct Applier<'a> {
    pub(super) projects: &'a Projects,
    pub(super) run: &'a Run,
    operator: Operator<'a>,
    /// How long services may wait, and until when once they have begun.
    limit: Duration,
    deadline: SetOnce<Instant>,
    events: mpsc::Sender<UpEvent>,
    /// Set at the first failure.
    failed: CancellationToken,
    /// The first job that has not reached its condition.
    culprit: SetOnce<JobId>,
    applied: BTreeMap<String, SetOnce<Applied>>,
}

pub(super) struct Applied {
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
            .map(|seconds| Duration::from_secs(seconds.into()).min(WAIT_MAX));
        let limit = limit.unwrap_or(if matches!(run.mode, Mode::Cutover { .. }) {
            CUTOVER_WAIT
        } else {
            WAIT_MAX
        });
        let ((events, receiver), projects) = (mpsc::channel(EVENTS_WAITING), self.clone());
        let work = async move {
            let services = run.conversion.request.services.keys();
            let applier = Applier {
                projects: &projects,
                run: &run,
                operator: projects.operator(&run.conversion.principal, stop_timeout_s),
                limit,
                deadline: SetOnce::new(),
                events,
                failed: CancellationToken::new(),
                culprit: SetOnce::new(),
                applied: services.map(|name| (name.clone(), SetOnce::new())).collect(),
            };
            for event in first {
                applier.tell(event).await;
            }
            let end = match run.mode {
                Mode::Cutover { is_resumed } => Box::pin(applier.cut_over(is_resumed)).await,
                _ => applier.end(Box::pin(applier.roll()).await.err()).await,
            };
            applier.tell(end).await;
        };
        self.agent.tasks.spawn(self.agent.stop.clone().run_until_cancelled_owned(work));
        receiver
    }
}

impl Applier<'_> {
    /// A client that does not read must not keep other clients waiting.
    pub(super) async fn tell(&self, event: UpEvent) {
        let is_new = matches!(
            event,
            UpEvent::Step { .. } | UpEvent::Rejected { .. } | UpEvent::Committed { .. }
        );
        if is_new && self.run.conversion.request.model.is_none() {
            return;
        }
        match self.run.mode {
            Mode::Cutover { .. } => _ = self.events.send_timeout(event, WATCHED_FOR).await,
            _ => _ = self.events.send(event).await,
        }
    }

    /// The jobs of the applied services that `is_meant` selects by their names, and by whether they have changed.
    pub(super) fn jobs(&self, is_meant: impl Fn(&str, bool) -> bool) -> Vec<JobId> {
        let all = self
            .applied
            .iter()
            .filter_map(|(name, own)| own.get().filter(|own| is_meant(name, own.is_changed)));
        all.flat_map(|own| own.jobs.clone()).collect()
    }

    pub(super) fn is_applied(&self) -> bool {
        self.applied.values().all(SetOnce::initialized)
    }

    /// Without `is_ordered`, no service waits for its dependencies.
    pub(super) async fn apply(&self, is_ordered: bool) -> Result<(), Fault> {
        Box::pin(self.prepare()).await?;
        let _first = self.deadline.set(Instant::now() + self.limit);
        let mut services = self.run.conversion.request.services.clone();
        services.values_mut().filter(|_| !is_ordered).for_each(|own| own.dependencies.clear());
        self.run(services).await
    }

    async fn roll(&self) -> Result<(), Fault> {
        let was_known =
            |rollout: &Rollout| rollout.steps.values().any(|step| step.before.is_some());
        let is_update = self.run.makes.is_some() && self.wanted(was_known).await? == Some(true);
        self.apply(true).await?;
        if let Mode::Watched(guard) = self.run.mode {
            return self
                .projects
                .try_out((&self.jobs(|_, _| true), &BTreeSet::new()), guard, self)
                .await;
        }
        let changed = self.jobs(|_, is_changed| is_changed);
        let watch_for = match () {
            () if changed.is_empty() => Duration::ZERO,
            () if self.run.conversion.request.file.is_some() => TEXT_WATCHED_FOR,
            () if is_update => WATCHED_FOR,
            () => Duration::ZERO,
        };
        self.projects.check_started(&changed, watch_for).await
    }

    /// Records the result, and returns the last event.
    pub(super) async fn end(&self, fault: Option<Fault>) -> UpEvent {
        let notice = match Box::pin(self.finish(fault.as_ref())).await {
            Err(error) if fault.is_some() && self.is_wanted().await => Some(format!(
                "the cluster goes on with this request later: {}",
                error.complaint().message
            )),
            finished => finished.unwrap_or_else(|error| Some(error.one_line())),
        };
        self.warn(Vec::from_iter(notice)).await;
        fault.map_or(UpEvent::Done, |Fault { service, error, .. }| UpEvent::Failed {
            service,
            error: *error,
        })
    }

    /// The caller delivers its edited files now, so that no checkpoint of the earlier revision has them.
    async fn await_files(&self) -> Result<(), ServiceError> {
        let Conversion { id, principal, project, request, .. } = &self.run.conversion;
        if !request.has_files && self.wanted(|rollout| rollout.awaits_files).await? != Some(true) {
            return Ok(());
        }
        let delivered = self.projects.running.delivered(*id).filter(|_| request.has_files);
        self.tell(UpEvent::AwaitsFiles { id: *id }).await;
        let is_delivered = match delivered {
            Some(delivered) => tokio::select! {
                biased;
                () = delivered.notified() => true,
                () = self.events.closed() => false,
                () = sleep(DELIVERED_WITHIN) => false,
            },
            None => false,
        };
        if !is_delivered {
            let complaint = Complaint::new("broken", "the edited files were not delivered");
            return Err(ServiceError::conflict(
                complaint.because("the command was interrupted").hint("run it again"),
            ));
        }
        let note = |record: &mut ProjectRecord| {
            let own = record.history.rollouts.iter_mut().filter(|rollout| rollout.id == *id);
            own.for_each(|rollout| rollout.awaits_files = false);
        };
        self.projects.agent.change_project(principal, project, note).await
    }

    pub(super) async fn warn(&self, messages: Vec<String>) {
        for message in messages {
            self.tell(UpEvent::Warning { message }).await;
        }
    }

    /// Removes the orphans, stores the values, moves the data, and frees the ports that change hands.
    async fn prepare(&self) -> Result<(), ServiceError> {
        let conversion @ Conversion { principal, project, request, .. } = &self.run.conversion;
        self.await_files().await?;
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
    pub(super) async fn wanted<T>(
        &self,
        read: impl Fn(&Rollout) -> T,
    ) -> Result<Option<T>, ServiceError> {
        let Conversion { id, project, .. } = &self.run.conversion;
        let record = self.projects.agent.project(project).await?;
        let own =
            record.history.rollout(*id).filter(|own| own.node == self.projects.agent.facts.node);
        Ok(own.map(read))
    }

    pub(super) async fn is_wanted(&self) -> bool {
        self.wanted(|_| ()).await.is_ok_and(|own| own.is_some())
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
    async fn finish(&self, fault: Option<&Fault>) -> Result<Option<String>, ServiceError> {
        let failure = fault.map(|fault| summary(&fault.error));
        let on_trial = self.run.makes.filter(|_| matches!(self.run.mode, Mode::Watched(_)));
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
                    self.run.makes.or(failure.is_none().then(|| seen.history.number()))
                {
                    history.set_failure(number, failure.as_deref());
                }
                if let Some((number, fault)) = on_trial.zip(fault.filter(|own| own.job.is_some())) {
                    history.reject(number, &summary(&fault.error));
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

    async fn run(&self, services: BTreeMap<String, ServiceRequest>) -> Result<(), Fault> {
        let one = async |(name, request): (String, ServiceRequest)| {
            let error = Box::pin(self.service(&name, request)).await.err()?;
            let error = self.check_wanted(&name).await.err().unwrap_or(error);
            let is_first = !self.failed.is_cancelled();
            self.failed.cancel();
            let job = self.culprit.get().copied();
            is_first.then(|| Fault { service: name, job, error: error.complaint().into() })
        };
        let failure = join_all(services.into_iter().map(one)).await.into_iter().flatten().next();
        failure.map_or(Ok(()), Err)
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
                let reached = self.operator.wait(*job, condition).await;
                last = Some(reached.inspect_err(|_| _ = self.culprit.set(*job))?);
            }
            Ok(last)
        };
        let gave_up = |why: &str| {
            let name = self.applied[service].get().map_or(service, |applied| &applied.name);
            Err(progress::failure(name, why.to_owned()))
        };
        tokio::select! {
            reached = timeout_at(*self.deadline.wait().await, reached) => reached.unwrap_or_else(|_| gave_up("the time to wait is over")),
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
