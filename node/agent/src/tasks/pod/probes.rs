//! Follows one start of a container: its `postStart` hook or Compose's `post_start` hooks, its
//! startup probe, and then its liveness and readiness probes.

use std::future::pending;
use std::time::{Duration, Instant};

use gossip_core::container::Hooks;
use gossip_core::health::{Concern, Health, HealthState};
use gossip_core::pod::{ContainerPhase, PodTask, Probe};
use gossip_core::spec::JobKind;
use runtime::{Recipient, TaskId};
use starling_core::Core;
use starling_core::effect::{Input, PodEvent};
use starling_core::worker::ledger::AllocationId;
use tokio::time::sleep;

use super::actions::Subject;
use crate::agent::Agent;
use crate::host::hooks::{self, PreStops};
use crate::host::launch::naming;
use crate::store::{Addresses, Store};

/// Until its first success, a probe is repeated after this long, and then ever more slowly.
const FIRST_PAUSE: Duration = Duration::from_millis(100);

/// A container that has never been ready fails its update after this long.
const PROGRESS_DEADLINE: Duration = Duration::from_secs(600);

/// What a container has left after a `preStop` hook that took all its grace period.
const GRACE_MIN: Duration = Duration::from_secs(2);

const SIGKILL: i32 = 9;

fn seconds(count: u32) -> Duration {
    Duration::from_secs(count.into())
}

#[derive(Debug)]
pub(crate) struct Prober {
    subject: Subject,
    id: AllocationId,
    /// Its name and start, unless it is the first container.
    sidecar: Option<(String, u32)>,
    pod: Box<PodTask>,
    hooks: Box<Hooks>,
    pre_stops: PreStops,
    pre_stop_limit: Duration,
    kind: JobKind,
    grace: Duration,
    stop_signal: i32,
    /// What an earlier agent has reported of this start.
    phase: ContainerPhase,
}

impl Prober {
    /// `None` unless the task is a container of a pod, or has hooks.
    pub(crate) fn of(core: &Core, agent: &Agent, id: &AllocationId, task: &TaskId) -> Option<Self> {
        let ((.., start, sidecar), claim) =
            (naming::parse(task)?, &core.allocations().get(id)?.claim);
        let job = core.state().spec(&claim.generation.spec)?;
        let group = job.group(&id.slot.group)?;
        let spec = group.task(sidecar).filter(|spec| spec.pod.is_some() || spec.hooks.is_some())?;
        let phase = match (sidecar, claim.checked(Concern::Readiness)) {
            (Some(name), _) => {
                claim.containers.get(group.tasks.iter().position(|task| task.name == name)?)?.phase
            }
            (None, Some(HealthState::Healthy)) => ContainerPhase::Ready,
            (None, Some(HealthState::Unhealthy)) => ContainerPhase::Started,
            (None, _) => ContainerPhase::Running,
        };
        Some(Self {
            pod: spec.pod.clone().unwrap_or_default(),
            hooks: spec.hooks.clone().unwrap_or_default(),
            pre_stops: agent.pre_stops.clone(),
            pre_stop_limit: Duration::from_millis(spec.pre_stop_ms()),
            subject: Subject {
                runtime: agent.runtime.clone(),
                task: task.clone(),
                address: Addresses::of(core).of_task(&core.me(), claim),
            },
            id: id.clone(),
            sidecar: sidecar.map(|name| (name.to_owned(), start)),
            kind: job.kind,
            grace: Duration::from_millis(spec.stop_grace_ms),
            stop_signal: spec.stop_signal_number()?,
            phase,
        })
    }

    /// Runs the hooks of a stop, and returns the rest of the grace period.
    pub(crate) async fn pre_stop(&self, grace: Duration) -> Duration {
        let Some(hook) = &self.pod.pre_stop else { return self.compose_pre_stop(grace).await };
        let began = Instant::now();
        if let Err(error) = self.subject.run(hook, grace).await {
            tracing::info!(task = %self.subject.task, error, "the preStop hook failed");
        }
        grace.saturating_sub(began.elapsed()).max(GRACE_MIN.min(grace))
    }

    /// As under Docker Compose, the grace period starts after the hooks. A stop with another one, as
    /// at the end of a lease, has a deadline, and gives them half of it.
    async fn compose_pre_stop(&self, grace: Duration) -> Duration {
        let (began, has_deadline) = (Instant::now(), grace != self.grace);
        let limit = if has_deadline { grace / 2 } else { self.pre_stop_limit };
        let Subject { runtime, task, .. } = &self.subject;
        let _logged = self.pre_stops.run(runtime, task, &self.hooks.pre_stop, limit).await;
        if has_deadline { grace.saturating_sub(began.elapsed()) } else { grace }
    }

    /// Runs until the container has failed, or until it is dropped.
    pub(crate) async fn run(self, store: Store) {
        // As under Docker Compose, the container keeps running after a failure.
        if self.phase == ContainerPhase::Running && !self.hooks.post_start.is_empty() {
            let Subject { runtime, task, .. } = &self.subject;
            let result = hooks::run_all(runtime, task, "post_start", &self.hooks.post_start).await;
            return self.report(&store, result).await;
        }
        let Err(output) = self.supervise(&store).await else { return };
        if self.sidecar.is_none() {
            let health = Health { state: HealthState::Unhealthy, output };
            store
                .report(Input::Checked { id: self.id.clone(), concern: Concern::Health, health })
                .await;
            // The core restarts the task of a service itself.
            if self.kind == JobKind::Service {
                return;
            }
        } else {
            self.report(&store, Err(output)).await;
        }
        // A stop would not count as a failure of a batch.
        let (Subject { runtime, task, .. }, grace) =
            (&self.subject, self.pre_stop(self.grace).await);
        let _ended = runtime.signal(task, self.stop_signal, Recipient::Main).await;
        sleep(grace).await;
        let _ended = runtime.signal(task, SIGKILL, Recipient::All).await;
    }

    async fn supervise(&self, store: &Store) -> Result<(), String> {
        let began = Instant::now();
        if self.phase == ContainerPhase::Running && self.pod.delays_start() {
            if let Some(hook) = &self.pod.post_start {
                self.subject
                    .run(hook, Duration::MAX)
                    .await
                    .map_err(|why| format!("postStart: {why:.200}"))?;
            }
            if let Some(probe) = &self.pod.startup {
                sleep(seconds(probe.delay_s).saturating_sub(began.elapsed())).await;
                self.first_success(probe, seconds(probe.period_s).saturating_mul(probe.failures))
                    .await?;
            }
            if self.pod.readiness.is_none() {
                self.report(store, Ok(())).await;
            } else if self.sidecar.is_some() {
                self.report(store, Err(String::new())).await;
            }
        }
        let liveness = async {
            let Some(probe) = &self.pod.liveness else { return pending().await };
            sleep(seconds(probe.delay_s).saturating_sub(began.elapsed())).await;
            self.until_change(probe, true).await
        };
        let readiness = async {
            let Some(probe) = &self.pod.readiness else { return pending().await };
            let mut verdict = Ok(());
            if self.phase != ContainerPhase::Ready {
                sleep(seconds(probe.delay_s).saturating_sub(began.elapsed())).await;
                verdict = self.first_success(probe, PROGRESS_DEADLINE).await;
            }
            loop {
                self.report(store, verdict.clone()).await;
                verdict = self.until_change(probe, verdict.is_ok()).await;
            }
        };
        tokio::select! {
            failure = liveness => failure,
            never = readiness => never,
        }
    }

    async fn report(&self, store: &Store, readiness: Result<(), String>) {
        let (phase, state) = match readiness {
            Ok(()) => (ContainerPhase::Ready, HealthState::Healthy),
            Err(_) => (ContainerPhase::Started, HealthState::Unhealthy),
        };
        let (id, output) = (self.id.clone(), readiness.err().unwrap_or_default());
        store
            .report(match self.sidecar.clone() {
                Some((name, start)) => Input::Pod(id, PodEvent::Probed { name, start, phase }),
                None => Input::Checked {
                    id,
                    concern: Concern::Readiness,
                    health: Health { state, output },
                },
            })
            .await;
    }

    /// A failure does not count while the container is paused, by a user or for a backup.
    async fn ask(&self, probe: &Probe) -> Result<(), String> {
        let Subject { runtime, task, .. } = &self.subject;
        loop {
            let began = Instant::now();
            let result = self.subject.run(&probe.action, seconds(probe.timeout_s)).await;
            if result.is_ok()
                || !(runtime.was_in_snapshot(task, began)
                    || runtime.is_paused(task).await.unwrap_or(false))
            {
                return result;
            }
            sleep(seconds(probe.period_s)).await;
        }
    }

    async fn first_success(&self, probe: &Probe, limit: Duration) -> Result<(), String> {
        let (began, period, mut pause, mut successes) =
            (Instant::now(), seconds(probe.period_s), FIRST_PAUSE, 0);
        loop {
            successes = match self.ask(probe).await {
                Ok(()) if successes + 1 >= probe.successes => return Ok(()),
                Ok(()) => successes + 1,
                Err(why) if began.elapsed() >= limit => return Err(why),
                Err(_) => 0,
            };
            sleep(if successes > 0 { period } else { pause }).await;
            pause = (pause * 3 / 2).min(period);
        }
    }

    /// Returns the result that changes the verdict.
    async fn until_change(&self, probe: &Probe, passes: bool) -> Result<(), String> {
        let mut streak = 0;
        loop {
            sleep(seconds(probe.period_s)).await;
            let result = self.ask(probe).await;
            streak = if result.is_ok() == passes { 0 } else { streak + 1 };
            if streak >= if passes { probe.failures } else { probe.successes } {
                return result;
            }
        }
    }
}
