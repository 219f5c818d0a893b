//! Watches the services of a new revision: their exits, health checks and ports.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use gossip_core::health::HealthState;
use gossip_core::id::JobId;
use starling_api::file::revision::Guard;
use starling_api::frameworks::inventory::{Instance, Workload};
use starling_api::types::Complaint;
use starling_core::view::{EndCause, JobState, TaskState};
use tokio::time::{Instant, sleep};

use super::rollout::Applier;
use crate::error::{Gone, ServiceError};
use crate::host::clock::wall_now;
use crate::projects::Projects;

const LOOK_EVERY: Duration = Duration::from_millis(100);
const PROBE_EVERY: Duration = Duration::from_millis(250);
/// Many programs exit until their database is up, so a restart in this time is no failure.
const STARTS_WITHIN: Duration = Duration::from_secs(10);
/// Without a guard, a service that has crashed must run for this long.
const RECOVERED_AFTER: Duration = Duration::from_secs(2);
/// The longest wait for a health check that has no result yet.
const CHECKED_WITHIN: Duration = Duration::from_secs(3600);

/// Why a revision has failed.
#[derive(Debug)]
pub(super) struct Fault {
    pub(super) service: String,
    pub(super) job: Option<JobId>,
    pub(super) error: Box<Complaint>,
}

impl From<ServiceError> for Fault {
    fn from(error: ServiceError) -> Self {
        Self { service: String::new(), job: None, error: error.complaint().into() }
    }
}

impl From<Gone> for Fault {
    fn from(gone: Gone) -> Self {
        ServiceError::from(gone).into()
    }
}

pub(super) fn summary(error: &Complaint) -> String {
    ServiceError::conflict(error.clone()).one_line()
}

fn fault(job: &Workload, why: &str) -> Fault {
    let name = job.spec.reference();
    let error = Complaint::new("service_crashed", format!("{name} does not work"));
    Fault {
        service: job.spec.project_service().map_or("", |(_, service)| service).to_owned(),
        job: Some(job.view.id),
        error: error.because(why).hint(format!("see `starling logs {name}`")).into(),
    }
}

/// Those of its present version that have not ended.
fn current(job: &Workload) -> impl Iterator<Item = &Instance> {
    let is_replaced = |task: &Instance| {
        task.view.state == TaskState::Lost
            && job.tasks.iter().any(|other| other.view.slot == task.view.slot && other.is_running())
    };
    job.tasks.iter().filter(move |task| !task.view.ended && !task.view.older && !is_replaced(task))
}

fn has_replicas(job: &Workload) -> bool {
    job.spec.global || job.spec.groups.iter().any(|group| group.count > 0)
}

fn health(task: &Instance) -> Option<HealthState> {
    task.view.health.as_ref().map(|health| health.state)
}

fn is_up(task: &Instance) -> bool {
    task.view.state == TaskState::Running
        && health(task).is_none_or(|own| own == HealthState::Healthy)
}

pub(super) fn works(job: &Workload) -> bool {
    current(job).all(|task| is_up(task) && !task.view.is_crashing(wall_now()))
}

fn final_exit(job: &Workload) -> Option<String> {
    let code = job.view.exit_code.unwrap_or(1);
    (job.view.state == JobState::Failed).then(|| format!("it exited with code {code}"))
}

/// Notices each exit of a restarting task once.
#[derive(Default)]
struct Exits(BTreeSet<(u64, u32, u64)>);

impl Exits {
    /// A new exit, with whether it is a failure. Of several, it is a failure if any is.
    fn next(&mut self, job: &Workload) -> Option<(String, bool)> {
        let is_new = |task: &&Instance| {
            let (view, end) = (&task.view, task.view.last_end.as_ref());
            end.is_some_and(|end| self.0.insert((view.tender, view.slot.index, end.at.0)))
        };
        let ends = current(job).filter(is_new).filter_map(|task| task.view.last_end.as_ref());
        let exits = ends.map(|end| {
            // A task that has lost its node, or waits for a share, has not crashed.
            let is_own =
                !matches!(end.cause, EndCause::Lost | EndCause::LeaseExpired | EndCause::GivenBack);
            (end.detail.clone(), is_own && end.exit_code != 0)
        });
        exits.max_by_key(|(_, is_failure)| *is_failure)
    }
}

impl Projects {
    async fn workloads(&self, jobs: &[JobId]) -> Result<Vec<Workload>, Gone> {
        let jobs = jobs.to_vec();
        self.agent
            .store
            .read(move |reader| jobs.iter().filter_map(|job| reader.get(job)).collect())
            .await
    }

    /// Whether all its running replicas accept connections on a port, and it has one.
    pub(super) async fn answers(&self, job: &Workload, port: u16) -> bool {
        let tasks = current(job).filter(|task| task.is_running());
        let probes = Vec::from_iter(tasks.map(|task| self.network.answers(task, port)));
        !probes.is_empty() && futures::future::join_all(probes).await.into_iter().all(|own| own)
    }

    /// The first of these entrances that leads to the job, and does not answer.
    async fn closed_entrance(
        &self,
        job: &Workload,
        entrances: &BTreeSet<String>,
    ) -> Option<String> {
        for (entrance, port) in super::entrances::targets(&job.spec) {
            if has_replicas(job) && entrances.contains(&entrance) && !self.answers(job, port).await
            {
                return Some(format!(
                    "nothing listens on its port {port}, to which the {entrance} leads"
                ));
            }
        }
        None
    }

    /// Returns once all jobs have worked for the whole trial, or the rollout is cancelled.
    pub(super) async fn try_out(
        &self,
        (jobs, entrances): (&[JobId], &BTreeSet<String>),
        guard: Guard,
        rollout: &Applier<'_>,
    ) -> Result<(), Fault> {
        let seconds = |count: u32| Duration::from_secs(count.into());
        let (began, mut exits, mut quiet_since) =
            (Instant::now(), Exits::default(), None::<Instant>);
        let (mut worked_at, mut first_scaled) = (began, None);
        while rollout.is_wanted().await {
            let (all, mut awaited) = (self.workloads(jobs).await?, None);
            let scaled = all.iter().filter(|job| has_replicas(job)).count();
            let is_reduced = all.len() < jobs.len() || scaled < *first_scaled.get_or_insert(scaled);
            if is_reduced && rollout.is_wanted().await {
                let removed =
                    Complaint::new("service_crashed", "a service was removed or scaled to zero");
                return Err(ServiceError::conflict(removed).into());
            }
            let is_over =
                quiet_since.is_some_and(|since| since.elapsed() >= seconds(guard.trial_s));
            for job in &all {
                let unhealthy =
                    current(job).find(|task| health(task) == Some(HealthState::Unhealthy));
                let failure = final_exit(job)
                    .or(unhealthy.map(|task| format!("it is unhealthy: {}", task.view.detail)))
                    .or((job.view.state == JobState::Stopped).then(|| "it was stopped".to_owned()));
                if let Some(why) = failure {
                    return if rollout.is_wanted().await { Err(fault(job, &why)) } else { Ok(()) };
                }
                let obstacle = match (exits.next(job), current(job).find(|task| !is_up(task))) {
                    (Some((why, true)), _) if worked_at.elapsed() > STARTS_WITHIN => {
                        return Err(fault(job, &why));
                    }
                    (Some((why, _)), _) => Some(why),
                    (None, Some(task)) => {
                        Some(format!("it is {}: {}", task.view.state.as_str(), task.view.detail))
                    }
                    // Each probe is a connection that the program may log.
                    (None, None) if quiet_since.is_none() || is_over => {
                        self.closed_entrance(job, entrances).await
                    }
                    (None, None) => None,
                };
                if current(job)
                    .any(|task| matches!(task.view.state, TaskState::Lost | TaskState::Pending))
                {
                    // A failover starts all services again.
                    worked_at = if quiet_since.is_some() { Instant::now() } else { worked_at };
                }
                awaited = awaited.or(obstacle.map(|why| (job, why)));
            }
            let is_checking = all
                .iter()
                .flat_map(current)
                .any(|task| health(task) == Some(HealthState::Starting));
            let limit = if is_checking { CHECKED_WITHIN } else { seconds(guard.start_s) };
            match awaited {
                Some((job, why)) if worked_at.elapsed() > limit => {
                    let mut fault = fault(job, &format!("after {} s, {why}", limit.as_secs()));
                    fault.error.hint = Some("if it needs longer, add a health check or `up --guard --wait-timeout SECONDS`".to_owned());
                    return Err(fault);
                }
                Some(_) => quiet_since = None,
                None if is_over || guard.trial_s == 0 => break,
                None => _ = quiet_since.get_or_insert_with(Instant::now),
            }
            sleep(PROBE_EVERY).await;
        }
        Ok(())
    }

    /// Fails if one of the jobs crashes within `watch_for`, unless it then recovers.
    pub(super) async fn check_started(
        &self,
        jobs: &[JobId],
        watch_for: Duration,
    ) -> Result<(), Fault> {
        let (began, mut exits, mut crashed) = (Instant::now(), Exits::default(), BTreeMap::new());
        loop {
            let all = self.workloads(jobs).await?;
            for job in &all {
                final_exit(job).map_or(Ok(()), |why| Err(fault(job, &why)))?;
                if let Some((why, true)) = exits.next(job) {
                    crashed.insert(job.view.id, (why, Instant::now()));
                }
                let is_running = current(job).all(|task| task.view.state == TaskState::Running);
                let Some((why, since)) = crashed.get_mut(&job.view.id) else { continue };
                if !is_running && began.elapsed() > STARTS_WITHIN {
                    return Err(fault(job, why));
                } else if !is_running {
                    *since = Instant::now();
                } else if since.elapsed() > RECOVERED_AFTER {
                    crashed.remove(&job.view.id);
                }
            }
            if crashed.is_empty() && began.elapsed() >= watch_for {
                return Ok(());
            }
            sleep(LOOK_EVERY).await;
        }
    }
}
