//! The containers of a pod with a sandbox, apart from the first, which is the allocation's task.
//!
//! ```text
//! sandbox ─▶ init containers and sidecars, in order ─▶ regular containers
//! regular containers have ended ─▶ sidecars stop, last first ─▶ sandbox stops
//! ```
//!
//! Invariant: no container starts while the pod is stopping, and the sandbox outlives all others.

use gossip_core::fact::TaskEnd;
use gossip_core::moment::{Moment, WallTime};
use gossip_core::pod::{ContainerPhase, ContainerState, Exit, Role};
use gossip_core::restart::Restart;
use gossip_core::spec::{GroupSpec, JobKind, JobSpec, TaskSpec};

use super::allocation::{RESTART_FORGIVEN, STUCK_AFTER, pause_after};
use super::sidecar::KEEPS_ENDING;
use crate::effect::Now;

#[derive(Clone, Debug)]
pub struct Pod {
    job: String,
    /// In the order in which they start. The first is the sandbox.
    containers: Vec<Container>,
    /// How the first container ended for good.
    first: ContainerState,
    kind: JobKind,
    restart: Option<Restart>,
    stage: Stage,
    /// Whether the first container is to start once the pod is initialized.
    is_first_due: bool,
    /// Why the first container cannot start.
    fault: Option<TaskEnd>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Initializing,
    Running,
    Stopping,
}

#[derive(Clone, Debug)]
struct Container {
    task: TaskSpec,
    role: Role,
    /// Among the tasks of the spec.
    position: Option<usize>,
    life: Life,
    /// The number of its last start.
    start: Option<u32>,
    streak: u32,
    state: ContainerState,
    last_end: Option<TaskEnd>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Life {
    Due(Moment),
    Starting,
    Running(Moment),
    Stopping,
    Finished,
}

/// What the allocation must do for its pod.
#[derive(Debug, PartialEq)]
pub(crate) enum Step {
    Launch(Box<TaskSpec>, u32),
    Stop {
        name: String,
        grace_ms: u64,
    },
    LaunchFirst,
    /// The first container does not start, and this counts as its end.
    FailFirst(TaskEnd),
}

fn exit_of(end: &TaskEnd) -> Exit {
    if end.is_out_of_memory() { Exit::OutOfMemory } else { Exit::Code(end.exit_code()) }
}

impl Container {
    fn has_task(&self) -> bool {
        matches!(self.life, Life::Starting | Life::Running(_) | Life::Stopping)
    }

    /// Whether the next container may start.
    fn is_settled(&self) -> bool {
        match self.role {
            Role::Init => self.life == Life::Finished,
            _ => matches!(self.state.phase, ContainerPhase::Started | ContainerPhase::Ready),
        }
    }

    fn launch(&mut self, now: Moment) -> Option<Step> {
        matches!(self.life, Life::Due(due) if due <= now).then(|| {
            let start = self.start.map_or(0, |last| last.saturating_add(1));
            (self.life, self.start, self.state.restarts) = (Life::Starting, Some(start), start);
            Step::Launch(self.task.clone().into(), start)
        })
    }

    fn stop(&mut self) -> Option<Step> {
        (self.has_task() && std::mem::replace(&mut self.life, Life::Stopping) != Life::Stopping)
            .then(|| Step::Stop { name: self.task.name.clone(), grace_ms: self.task.stop_grace_ms })
    }

    fn note_running(&mut self, now: Now) {
        (self.life, self.state.since) = (Life::Running(now.moment), now.wall);
        self.state.phase = match &self.task.pod {
            Some(pod) if pod.delays_start() => ContainerPhase::Running,
            Some(pod) if pod.delays_readiness() || self.role == Role::Init => {
                ContainerPhase::Started
            }
            _ => ContainerPhase::Ready,
        };
    }
}

impl Pod {
    /// `None` unless the group has a sandbox. `first` is its first task with the ports that it got.
    pub(crate) fn new(spec: &JobSpec, group: &GroupSpec, first: &TaskSpec) -> Option<Self> {
        let sandbox = first.sandbox()?;
        let container = |position, task: TaskSpec| Container {
            role: task.pod.as_ref().map(|pod| pod.role).unwrap_or_default(),
            task,
            position,
            life: Life::Due(Moment(0)),
            start: None,
            streak: 0,
            state: ContainerState::default(),
            last_end: None,
        };
        let mut containers = vec![container(None, sandbox.clone())];
        for (position, mut task) in group.tasks.iter().cloned().enumerate().skip(1) {
            task.join(&sandbox, &spec.name);
            containers.push(container(Some(position), task));
        }
        containers.sort_by_key(|container| container.role == Role::Regular);
        Some(Self {
            job: spec.name.clone(),
            containers,
            first: ContainerState::default(),
            kind: spec.kind,
            restart: first.restart,
            stage: Stage::Initializing,
            is_first_due: false,
            fault: None,
        })
    }

    /// Continues after a restart of the agent. `found` gives each container's last start, and
    /// whether that runs. The ends that the agent missed are reported afterwards.
    pub(crate) fn restore(
        &mut self,
        since: Moment,
        reported: &[ContainerState],
        found: impl Fn(&str) -> Option<(u32, bool)>,
    ) {
        let has_sandbox = found(&self.containers[0].task.name).is_some_and(|(_, runs)| runs);
        for container in &mut self.containers {
            let Some((start, runs)) = found(&container.task.name) else { continue };
            let state =
                container.position.and_then(|at| reported.get(at)).copied().unwrap_or_default();
            (container.start, container.state) =
                (Some(start), ContainerState { restarts: start, ..state });
            match state.phase {
                ContainerPhase::Ended if !runs => container.life = Life::Finished,
                _ if !runs && !has_sandbox => container.state.phase = ContainerPhase::Waiting,
                ContainerPhase::Waiting | ContainerPhase::Ended => {
                    container.note_running(Now { moment: since, wall: state.since })
                }
                _ => container.life = Life::Running(since),
            }
        }
        if !has_sandbox {
            self.stage = Stage::Stopping;
        }
    }

    /// The last start and the grace period of each container that has been launched.
    pub fn starts(&self) -> impl Iterator<Item = (&str, u32, u64)> {
        self.containers.iter().filter_map(|container| {
            Some((container.task.name.as_str(), container.start?, container.task.stop_grace_ms))
        })
    }

    /// Moves the first container into the sandbox.
    pub(crate) fn admit(&self, first: &mut TaskSpec) {
        first.join(&self.containers[0].task, &self.job);
    }

    pub(crate) fn sandbox_start(&self) -> Option<u32> {
        self.containers[0].start
    }

    pub(crate) fn has_tasks(&self) -> bool {
        self.containers.iter().any(Container::has_task)
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.stage == Stage::Stopping
    }

    /// Asks for the first container. A pod that has stopped is initialized again.
    pub(crate) fn request_first(&mut self) {
        if self.is_stopping() && !self.has_tasks() {
            (self.stage, self.fault) = (Stage::Initializing, None);
            for container in &mut self.containers {
                (container.life, container.state.phase) =
                    (Life::Due(Moment(0)), ContainerPhase::Waiting);
            }
        }
        self.is_first_due = true;
    }

    /// The first container will not be restarted. The other regular ones may finish.
    pub(crate) fn finish_first(&mut self, at: WallTime, end: &TaskEnd) {
        if self.stage == Stage::Initializing || !end.is_final() {
            self.stop();
        }
        if end.failed_init_container().is_none() {
            self.first = ContainerState {
                phase: ContainerPhase::Ended,
                restarts: 0,
                since: at,
                last_exit: Some(exit_of(end)),
                evicted_for: end.evicted_for(),
            };
        }
    }

    /// The first container was found running or ended, so the pod was initialized.
    pub(crate) fn note_initialized(&mut self) {
        if self.stage == Stage::Initializing {
            self.stage = Stage::Running;
        }
    }

    pub(crate) fn stop(&mut self) {
        self.stage = Stage::Stopping;
    }

    fn regular(&self) -> impl Iterator<Item = &Container> {
        self.containers.iter().filter(|container| container.role == Role::Regular)
    }

    /// The containers that may start now.
    fn eligible(&self) -> usize {
        match self.stage {
            Stage::Running => self.containers.len(),
            Stage::Initializing if self.is_first_due => {
                1 + self.containers.iter().take_while(|container| container.is_settled()).count()
            }
            Stage::Initializing | Stage::Stopping => 0,
        }
    }

    pub(crate) fn deadline(&self) -> Option<Moment> {
        let due = |container: &Container| {
            if let Life::Due(due) = container.life { Some(due) } else { None }
        };
        self.containers.iter().take(self.eligible()).filter_map(due).min()
    }

    /// `has_first` is whether the first container may have processes.
    pub(crate) fn step(&mut self, now: Moment, has_first: bool) -> Vec<Step> {
        if self.is_first_due && (self.is_stopping() || self.fault.is_some()) {
            self.is_first_due = false;
            return vec![Step::FailFirst(self.fault.take().unwrap_or(TaskEnd::Stopped))];
        }
        if self
            .containers
            .iter()
            .all(|container| container.role == Role::Regular || container.is_settled())
        {
            self.note_initialized();
        }
        if self.first.phase == ContainerPhase::Ended
            && self.regular().all(|container| container.life == Life::Finished)
        {
            self.stop();
        }
        if self.is_stopping() {
            let is_early =
                |container: &Container| matches!(container.role, Role::Regular | Role::Init);
            let is_busy = has_first
                || self
                    .containers
                    .iter()
                    .any(|container| is_early(container) && container.has_task());
            let mut live = self.containers.iter_mut().filter(|container| container.has_task());
            return match is_busy {
                true => live
                    .filter(|container| is_early(container))
                    .filter_map(Container::stop)
                    .collect(),
                false => live.next_back().and_then(Container::stop).into_iter().collect(),
            };
        }
        let first = self.stage == Stage::Running && std::mem::take(&mut self.is_first_due);
        let eligible = self.eligible();
        let others =
            self.containers.iter_mut().take(eligible).filter_map(|container| container.launch(now));
        first.then_some(Step::LaunchFirst).into_iter().chain(others).collect()
    }

    fn find(&mut self, name: &str, start: u32) -> Option<&mut Container> {
        self.containers.iter_mut().find(|container| {
            container.task.name == name && container.start == Some(start) && container.has_task()
        })
    }

    pub(crate) fn started(&mut self, now: Now, name: &str, start: u32) {
        // One that is stopping may have missed that, and the next step tells it again.
        self.find(name, start).into_iter().for_each(|container| container.note_running(now));
    }

    pub(crate) fn probed(&mut self, name: &str, start: u32, phase: ContainerPhase) {
        self.find(name, start).into_iter().for_each(|container| container.state.phase = phase);
    }

    pub(crate) fn ended(&mut self, now: Now, name: &str, start: u32, end: TaskEnd) {
        let (kind, restart) = (self.kind, self.restart);
        let Some(container) = self.find(name, start) else { return };
        let was_stopped = container.life == Life::Stopping;
        if matches!(container.life, Life::Running(since) if now.moment.since(since) >= RESTART_FORGIVEN)
        {
            container.streak = 0;
        }
        let is_done = !was_stopped
            && match container.role {
                Role::Init => end.is_success(),
                Role::Regular => {
                    kind == JobKind::Batch
                        && end.is_final()
                        && restart.is_none_or(|rule| !rule.again(&end, start))
                }
                Role::Sidecar | Role::Sandbox => false,
            };
        (container.life, container.state.phase) = match container.role {
            _ if is_done => (Life::Finished, ContainerPhase::Ended),
            // The allocation pauses before it asks for the first container again.
            Role::Init => (Life::Due(now.moment), ContainerPhase::Waiting),
            _ => (Life::Due(now.moment + pause_after(container.streak)), ContainerPhase::Waiting),
        };
        (container.state.since, container.state.last_exit) = (now.wall, Some(exit_of(&end)));
        container.state.evicted_for = end.evicted_for();
        container.streak = container.streak.saturating_add(1);
        container.last_end = Some(end.clone());
        match container.role {
            _ if was_stopped || is_done => {}
            Role::Init if end.is_final() && end.has_run() => {
                self.fault = Some(TaskEnd::of_init_container(name, end.exit_code()))
            }
            Role::Init => self.fault = Some(end),
            Role::Sandbox => {
                (self.stage, self.fault) =
                    (Stage::Stopping, Some(end).filter(|end| !end.is_success()))
            }
            Role::Regular | Role::Sidecar => {}
        }
    }

    /// Why a batch pod has not succeeded although its first container has.
    pub(crate) fn failure(&self) -> Option<TaskEnd> {
        self.regular().find_map(|container| match (container.life, container.state.last_exit) {
            (Life::Finished, Some(Exit::Code(0))) => None,
            (Life::Finished, _) if container.state.evicted_for.is_some() => {
                container.state.evicted_for.map(TaskEnd::evicted)
            }
            (Life::Finished, Some(Exit::Code(code))) => Some(TaskEnd::Exited { code }),
            (Life::Finished, Some(Exit::OutOfMemory)) => Some(TaskEnd::OutOfMemory),
            _ => Some(TaskEnd::Lost {
                reason: format!(
                    "the container {} was stopped before it finished",
                    container.task.name
                ),
            }),
        })
    }

    /// Why the pod is not ready, apart from the probes of its first container.
    pub(crate) fn ailment(&self) -> Option<String> {
        if self.first.phase == ContainerPhase::Ended {
            return Some("its first container has ended".to_owned());
        }
        let container = self.containers.iter().find(|container| {
            container.role != Role::Init && container.state.phase != ContainerPhase::Ready
        })?;
        let why = match &container.last_end {
            Some(end) if container.streak >= STUCK_AFTER => format!("{KEEPS_ENDING}: {end}"),
            Some(end) if !container.has_task() => end.to_string(),
            _ => "not ready".to_owned(),
        };
        Some(format!("container {}: {why}", container.task.name))
    }

    /// In the order of the spec.
    pub(crate) fn states(&self) -> Vec<ContainerState> {
        let mut states = vec![self.first; self.containers.len()];
        for container in &self.containers {
            container.position.into_iter().for_each(|at| states[at] = container.state);
        }
        states
    }
}

#[cfg(test)]
mod tests;
