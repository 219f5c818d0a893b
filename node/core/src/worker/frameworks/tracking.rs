//! Turns what happens to framework tasks into status updates, and kills tasks.

use gossip_core::fact::{Entry, TaskEnd};
use gossip_core::health::{Concern, HealthState};
use gossip_core::id::JobId;
use gossip_core::intent::Edit;
use gossip_core::spec::FrameworkTaskKind;

use super::protocol::{
    EXECUTOR_MEMORY_MIN, Event, ExecutorCall, ExecutorEvent, FrameworkEffect, Reason, Status,
    TaskState,
};
use super::updates::Stream;
use super::{Frameworks, Step, send};
use crate::worker::allocation::Phase;

impl Frameworks {
    /// Resumes the stored streams, and recreates those that a power cut lost.
    pub(super) fn restore(
        &mut self,
        step: &Step<'_, '_>,
        stored: Vec<Stream>,
        mut done: Vec<JobId>,
    ) {
        let (state, me) = (step.cx.cluster.state(), step.cx.cluster.me());
        stored.into_iter().for_each(|it| self.streams.insert(it));
        done.sort_unstable();
        let ended =
            state.all_outcomes().filter(|(rank, _)| rank.node == me).map(|(_, it)| it.slot.job);
        for job in state.holdings(&me).iter().map(|it| it.slot.job).chain(ended) {
            if let Some((_, spec)) = state.spec_of(&job)
                && let Some(task) = spec.framework_task()
                && self.streams.get(&job).is_none()
                && done.binary_search(&job).is_err()
            {
                self.streams.insert(Stream::new(job, spec.namespace.clone(), task.clone()));
            }
        }
        self.is_restored = true;
    }

    pub(super) fn track(&mut self, step: &mut Step<'_, '_>) {
        for (job, end) in std::mem::take(&mut self.ends) {
            self.end(step, job, &end);
        }
        // Before an executor hears of a new task.
        for job in self
            .streams
            .live()
            .filter(|stream| stream.is_executor())
            .map(|stream| stream.job)
            .collect::<Vec<_>>()
        {
            self.resize(step, job);
        }
        for job in self.streams.live().map(|it| it.job).collect::<Vec<_>>() {
            match self.streams.get(&job).map(|it| it.task.kind) {
                _ if step.allocation(job).is_none() => self.vanished(step, job),
                Some(FrameworkTaskKind::Hosted(executor)) => self.track_hosted(step, job, executor),
                Some(FrameworkTaskKind::Executor) => {
                    if step.allocation(job).is_some_and(|it| matches!(it.phase, Phase::Running(_)))
                    {
                        self.executors.expect(step.now.moment, job);
                    }
                }
                _ => self.track_command(step, job),
            }
        }
        for job in self.executors.take_overdue(step.now.moment) {
            self.stop_job(step, job);
        }
    }

    /// Gives an executor its own resources and those of its tasks. As in Mesos, its memory limit does
    /// not fall when a task ends, unless the namespace's quota relies on limits.
    fn resize(&mut self, step: &mut Step<'_, '_>, job: JobId) -> Option<()> {
        let (stream, own) = (self.streams.get(&job)?, step.allocation(job)?);
        // 0.1.0 launches executors without a limit.
        let task = own.task.as_ref().filter(|task| task.limits.memory_bytes.is_some())?;
        let hosted =
            self.streams.live().filter(|other| other.task.kind == FrameworkTaskKind::Hosted(job));
        let mut size = hosted.fold(task.resources, |sum, other| {
            sum.saturating_add(&other.task.resources.total().resources)
        });
        let may_fall = step.cx.cluster.state().policy(&stream.namespace).require_memory_limit;
        let least = stream.memory_limit.filter(|_| !may_fall).unwrap_or(EXECUTOR_MEMORY_MIN);
        size.memory_bytes = size.memory_bytes.max(least);
        let (id, limit) = (own.id.clone(), Some(size.memory_bytes));
        if matches!(own.phase, Phase::Running(_)) && self.executors.resize(job, size) {
            let mut task = Box::new(task.clone());
            (task.resources, task.limits.memory_bytes) = (size, limit);
            super::perform(step.out, FrameworkEffect::Resize(id.clone(), task));
        }
        if stream.memory_limit != limit {
            self.streams.edit(&job)?.memory_limit = limit;
        }
        step.allocations.set_memory_limit(&id, size.memory_bytes);
        Some(())
    }

    /// The task ended before the agent restarted, or its claim was not written.
    fn vanished(&mut self, step: &mut Step<'_, '_>, job: JobId) {
        let slot = super::slot(job);
        let outcome = step.cx.cluster.state().outcomes(&slot).last().map(|(_, it)| it.end.clone());
        let reason = "the node could not record the task".to_owned();
        self.end(step, job, &outcome.unwrap_or(TaskEnd::Lost { reason }));
    }

    fn report(&mut self, step: &Step<'_, '_>, job: JobId, (from, to): (TaskState, TaskState)) {
        if let Some(stream) = self.streams.get(&job).filter(|it| it.latest == from) {
            self.streams.push(&job, stream.status(to, step.now.wall));
        }
    }

    fn track_command(&mut self, step: &mut Step<'_, '_>, job: JobId) {
        let Some(it) = step.allocation(job).filter(|it| !matches!(it.phase, Phase::Claiming(_)))
        else {
            return;
        };
        let (has_run, is_stopping) = (it.has_run, it.stop.is_some());
        let health = it.claim.checked(Concern::Health).filter(|it| *it != HealthState::Starting);
        let healthy = health.map(|it| it == HealthState::Healthy);
        self.report(step, job, (TaskState::Staging, TaskState::Starting));
        if has_run {
            self.report(step, job, (TaskState::Starting, TaskState::Running));
        }
        let is_news = |it: &Stream| {
            healthy.is_some() && it.healthy != healthy && it.latest == TaskState::Running
        };
        if self.streams.get(&job).is_some_and(is_news)
            && let Some(stream) = self.streams.edit(&job)
        {
            stream.healthy = healthy;
            let reason = Some(Reason::TaskHealthCheckStatusUpdated);
            let status = Status { reason, ..stream.status(TaskState::Running, step.now.wall) };
            self.streams.push(&job, status);
        }
        let Some(stream) = self.streams.get(&job) else { return };
        let (reports_killing, is_killed) = (stream.task.reports_killing, stream.is_killed);
        // A restart may have come between the kill and its record in the journal.
        if healthy == Some(false) || is_killed {
            self.stop_job(step, job);
        }
        if is_stopping && reports_killing {
            self.report(step, job, (TaskState::Running, TaskState::Killing));
        }
    }

    fn track_hosted(&mut self, step: &mut Step<'_, '_>, job: JobId, executor: JobId) {
        let Some((it, stream)) = step.allocation(job).zip(self.streams.get(&job)) else { return };
        if !it.has_task() {
            return;
        }
        let is_stopping = it.stop.is_some();
        if self.streams.get(&executor).is_none_or(|it| it.latest.is_terminal()) {
            return self.lose_hosted(step, job, Reason::ExecutorTerminated, "Executor terminated");
        }
        if let Some(payload) = &stream.payload {
            self.executors.launch(executor, &stream.task.id, payload, step.out);
        }
        if is_stopping || stream.is_killed {
            self.executors.kill(executor, &stream.task.id, step.out);
        }
    }

    /// Ends a task whose executor has ended.
    fn lose_hosted(&mut self, step: &mut Step<'_, '_>, job: JobId, reason: Reason, message: &str) {
        let own = step.allocation(job).filter(|own| own.has_task());
        let Some((own, stream)) = own.zip(self.streams.get(&job)) else { return };
        let state = if own.stop.is_some() || stream.is_killed {
            TaskState::Killed
        } else {
            TaskState::Failed
        };
        let status = stream.status(state, step.now.wall).because(reason, message);
        let (id, end) = (own.id.clone(), TaskEnd::Lost { reason: "its executor ended".to_owned() });
        step.allocations.set_final_update(&id, status.for_outcome());
        self.streams.push(&job, status);
        step.allocations.ended(step.cx, step.now, &id, end, step.out);
    }

    fn end(&mut self, step: &mut Step<'_, '_>, job: JobId, end: &TaskEnd) {
        let Some(stream) = self.streams.get(&job).filter(|it| !it.latest.is_terminal()) else {
            return;
        };
        let (task, is_killed) = (stream.task.clone(), stream.is_killed);
        let mut status = stream.status(TaskState::Gone, step.now.wall).ended(end);
        if is_killed {
            status.state = TaskState::Killed;
        }
        if !end.is_final() && !matches!(end, TaskEnd::Lost { .. }) {
            // Otherwise the job would wait for a node to bid.
            self.stop_job(step, job);
        }
        match task.kind {
            FrameworkTaskKind::Executor => {
                if let Some((reason, message)) = status.reason.zip(status.message.as_ref()) {
                    let hosted = self
                        .streams
                        .live()
                        .filter(|other| other.task.kind == FrameworkTaskKind::Hosted(job));
                    for hosted in hosted.map(|other| other.job).collect::<Vec<_>>() {
                        self.lose_hosted(step, hosted, reason, message);
                    }
                }
                self.executors.remove(job, step.out);
                self.exits.push((task.framework.clone(), task.id.clone(), wait_status(end)));
            }
            FrameworkTaskKind::Hosted(executor) => self.executors.forget_task(&executor, &task.id),
            _ if end.is_final() && end.has_run() => {
                self.report(step, job, (TaskState::Staging, TaskState::Starting));
                self.report(step, job, (TaskState::Starting, TaskState::Running));
            }
            _ => {}
        }
        let has_failed = status.state != TaskState::Finished;
        self.streams.push(&job, status);
        if has_failed && task.kind == FrameworkTaskKind::Grouped {
            let group = self.streams.live().filter(|it| {
                (it.task.kind, &it.task.framework, &it.task.executor)
                    == (task.kind, &task.framework, &task.executor)
            });
            for sibling in group.map(|it| it.job).collect::<Vec<_>>() {
                self.stop_job(step, sibling);
            }
        }
    }

    /// Tells schedulers of the executors that ended, after the updates of their tasks.
    pub(super) fn report_exits(&mut self, step: &mut Step<'_, '_>) {
        for (framework, executor, wait_status) in std::mem::take(&mut self.exits) {
            if let Some(link) = self.offers.link_of(&framework) {
                send(step.out, link, Event::ExecutorEnded { executor, wait_status });
            }
        }
    }

    pub(super) fn kill(&mut self, step: &mut Step<'_, '_>, job: JobId) {
        match self.streams.edit(&job) {
            // Its executor decides when it ends.
            Some(stream) if matches!(stream.task.kind, FrameworkTaskKind::Hosted(_)) => {
                stream.is_killed = true
            }
            Some(stream) if stream.is_executor() => {
                self.executors.shut_down(step.now.moment, job, step.out)
            }
            _ => self.stop_job(step, job),
        }
    }

    /// Stops the job as `starling stop` does.
    fn stop_job(&mut self, step: &mut Step<'_, '_>, job: JobId) {
        if self.stopping.insert(job) {
            self.streams.edit(&job).into_iter().for_each(|it| it.is_killed = true);
            step.out.append(vec![Entry::Edit { job, edit: Edit::Stop }]);
        }
    }

    pub(super) fn executor_call(
        &mut self,
        step: &mut Step<'_, '_>,
        job: JobId,
        call: ExecutorCall,
    ) {
        let Some(executor) = self.streams.get(&job).filter(|it| !it.latest.is_terminal()) else {
            return self.executors.remove(job, step.out);
        };
        match call {
            ExecutorCall::Subscribe(has) => {
                self.executors.subscribe(
                    job,
                    executor.payload.clone().unwrap_or_default(),
                    has,
                    step.out,
                );
            }
            ExecutorCall::Disconnect => self.executors.disconnect(&job),
            ExecutorCall::Message(data) => {
                if let Some(link) = self.offers.link_of(&executor.task.framework) {
                    send(
                        step.out,
                        link,
                        Event::Message { executor: executor.task.id.clone(), data },
                    );
                }
            }
            ExecutorCall::Update(status) => {
                let own = self.streams.find(&executor.task.framework, &status.task, false);
                match own.filter(|it| it.task.kind == FrameworkTaskKind::Hosted(job)) {
                    Some(stream) => self.hosted_update(step, (stream.job, job), *status),
                    // The executor would otherwise keep the update forever.
                    None => {
                        let (task, uuid) = (status.task, status.uuid.unwrap_or_default());
                        self.executors.send(
                            job,
                            ExecutorEvent::Acknowledged { task, uuid },
                            step.out,
                        );
                    }
                }
            }
        }
    }

    fn hosted_update(
        &mut self,
        step: &mut Step<'_, '_>,
        (job, executor): (JobId, JobId),
        status: Status,
    ) {
        let Some(stream) = self.streams.edit(&job) else { return };
        stream.payload = None;
        let (state, Status { uuid, payload, .. }) = (status.state, status);
        let status = Status { uuid, payload, ..stream.status(state, step.now.wall) };
        if state.is_terminal() {
            self.executors.forget_task(&executor, &status.task);
        }
        let kept = state.is_terminal().then(|| status.for_outcome()).flatten();
        self.streams.push(&job, status);
        let Some(id) = step.allocation(job).map(|it| it.id.clone()) else { return };
        let end = match state {
            TaskState::Finished => TaskEnd::Exited { code: 0 },
            TaskState::Killed => TaskEnd::signalled(SIGTERM),
            _ if state.is_terminal() => TaskEnd::Exited { code: 1 },
            _ => return step.allocations.started(step.cx, step.now, &id, step.out),
        };
        step.allocations.set_final_update(&id, kept);
        step.allocations.ended(step.cx, step.now, &id, end, step.out);
    }
}

const SIGTERM: i32 = 15;
const SIGKILL: i32 = 9;

/// The end in the encoding of waitpid(2).
fn wait_status(end: &TaskEnd) -> i32 {
    match end {
        TaskEnd::Exited { code } | TaskEnd::NotStarted { code, .. } => (code & 0xff) << 8,
        TaskEnd::Signalled { signal, .. } => *signal,
        _ => SIGKILL,
    }
}
