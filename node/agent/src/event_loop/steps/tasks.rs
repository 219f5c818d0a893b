//! Which task of the runtime belongs to which allocation, and how long its output stays.
//!
//! Output outlives its task, but not its job, and never without bound. A task
//! that still runs is never forgotten here.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use gossip_core::condition::NodeCondition;
use gossip_core::fact::{TaskEnd, Update};
use gossip_core::id::JobId;
use gossip_core::log::LogId;
use gossip_core::moment::Moment;
use gossip_core::spec::JobSpec;
use runtime::TaskId;
use starling_core::effect::{Effect, Input};
use starling_core::event::What;
use starling_core::ledger::AllocationId;
use starling_core::worker::allocation::Allocation;

use super::{Done, Running};
use crate::agent::stop_order;
use crate::host::budget;
use crate::host::launch::naming;
use crate::network::{self, Leaving};
use crate::tasks::machine;
use crate::tasks::pod::probes::Prober;

/// The output of so many tasks goes at a time: each takes a thread.
const REMOVALS_MAX: usize = 16;

/// A task that ends sooner needs no OOM score, which is much of the cost of a short run.
const SCORED_AFTER: Duration = Duration::from_millis(30);

impl Running {
    pub(super) fn runtime_event(&mut self, event: runtime::Event) -> Vec<Input> {
        match event {
            // The launch itself tells the core.
            runtime::Event::Started { id, .. } => {
                self.set_oom_score(id, false);
                Vec::new()
            }
            runtime::Event::Ended { id, end } => {
                let evicted_for =
                    self.parts.agent.symptoms.take_eviction(&id).filter(|_| end.exit_code() != 0);
                let end = evicted_for.map_or_else(|| naming::task_end(&end), TaskEnd::evicted);
                // The kernel has ended a shortage before the agent could measure it.
                let is_guarded = self.parts.agent.facts.memory_cap.is_some();
                if is_guarded && end == TaskEnd::OutOfMemory && self.has_no_memory_limit(&id) {
                    self.parts.agent.symptoms.note(NodeCondition::MemoryPressure);
                }
                match self.tasks.get(&id) {
                    Some(id) => vec![Input::Ended { id: id.clone(), end }],
                    None => self.sidecar_ended(&id, end).into_iter().collect(),
                }
            }
        }
    }

    fn allocation_of(&self, task: &TaskId) -> Option<&Allocation> {
        let (tender, index, ..) = naming::parse(task)?;
        self.core
            .allocations()
            .values()
            .find(|own| (own.id.epoch.tender, own.id.slot.index) == (tender, index))
    }

    fn has_no_memory_limit(&self, task: &TaskId) -> bool {
        let group = self.allocation_of(task).and_then(|own| {
            self.core.state().spec(&own.claim.generation.spec)?.group(&own.id.slot.group)
        });
        group.is_some_and(|group| group.tasks.iter().all(|task| task.limits.memory_bytes.is_none()))
    }

    /// An adopted task may have the score of an earlier size, which this replaces.
    pub(super) fn set_oom_score(&self, task: TaskId, is_adopted: bool) {
        let Some(cap) = self.parts.agent.facts.memory_cap else { return };
        let Some(own) = self.allocation_of(&task) else { return };
        // A pod's sandbox uses next to nothing, and its end would restart the whole pod.
        let is_sandbox =
            naming::parse(&task).is_some_and(|name| name.3 == Some(gossip_core::pod::SANDBOX));
        if is_sandbox || own.task.as_ref().is_some_and(|task| task.oom_score_adj.is_some()) {
            return;
        }
        let claimed = self.core.ledger().claimed(&own.id).memory_bytes;
        let reserved = claimed.max(own.task.as_ref().map_or(0, budget::reservation));
        let (runtime, score) =
            (self.runtime.clone(), budget::oom_score(0_i64.saturating_sub_unsigned(reserved), cap));
        self.parts.agent.tasks.spawn(async move {
            if !is_adopted {
                tokio::time::sleep(SCORED_AFTER).await;
            }
            if runtime.is_active(&task) {
                let set = move || match runtime.task_group(&task)? {
                    group if is_adopted => runtime.set_oom_scores(&group, |_| score),
                    group => runtime.init_oom_scores(&group, score),
                };
                let _ended = tokio::task::spawn_blocking(set).await;
            }
        });
    }

    pub(super) fn name_task(&mut self, id: &AllocationId, start: u32) {
        if let Some(task) = naming::task_id(id, start) {
            if let Some(before) = self.starts.insert(id.clone(), start)
                && let Some(old) = naming::task_id(id, before)
            {
                self.tasks.remove(&old);
            }
            self.tasks.insert(task, id.clone());
        }
    }

    /// One whose image is still being brought is called off, and ends by that. Any other is
    /// told; so is that one, in case it began meanwhile.
    pub(super) fn stop_task(&mut self, id: &AllocationId, grace: Duration) {
        if let Some(launching) = self.launching.get(id) {
            launching.stop.cancel();
        }
        self.probers.end(&(id.clone(), None));
        let start = self.starts.get(id).copied().unwrap_or(0);
        self.tell_to_stop(
            naming::task_id(id, start),
            grace,
            Some(id),
            Leaving::before_stop(&self.core, id),
        );
    }

    pub(super) fn tell_to_stop(
        &mut self,
        task: Option<TaskId>,
        grace: Duration,
        of: Option<&AllocationId>,
        leaving: Option<Leaving>,
    ) {
        if let Some(task) = task {
            let hooks = of.and_then(|id| Prober::of(&self.core, &self.parts.agent, id, &task));
            let (runtime, overlay) = (self.runtime.clone(), self.parts.network.clone());
            let own = of.and_then(|id| self.core.allocations().get(id));
            let delay = own.map(|own| (own.id.clone(), stop_order::delay(&self.core, own)));
            let agent = self.parts.agent.clone();
            self.work.spawn(async move {
                if let Some((id, delay)) = delay.filter(|(_, delay)| !delay.is_zero()) {
                    stop_order::await_dependents(&agent, id, delay).await;
                }
                network::withdraw(&overlay, Vec::from_iter(leaving)).await;
                let grace = match hooks {
                    Some(hooks) => Box::pin(hooks.pre_stop(grace)).await,
                    None => grace,
                };
                machine::stop(runtime, task, grace).await;
                Done::Nothing
            });
        }
    }

    /// A task may run until then, agent or no agent.
    pub(super) fn prolong_task(&mut self, id: &AllocationId, until: Moment) {
        let at = self.asleep.boot_ns(self.now(), until);
        if let Some(launching) = self.launching.get(id) {
            launching.prolong(at);
        }
        let start = self.starts.get(id).copied().unwrap_or(0);
        for task in naming::task_id(id, start).into_iter().chain(self.prolong_sidecars(id, at)) {
            let runtime = self.runtime.clone();
            self.work.spawn(async move {
                machine::prolong(runtime, task, at).await;
                Done::Nothing
            });
        }
    }

    /// The allocations that had a task, and of which these say that they are over.
    pub(super) fn over_by(&self, effects: &[Effect]) -> Vec<AllocationId> {
        let slots = effects.iter().filter_map(|effect| match effect {
            Effect::Tell(What::Ended { slot, .. }) => Some(slot),
            _ => None,
        });
        let known = slots.flat_map(|slot| {
            let from = self.starts.range(AllocationId::first(slot)..);
            // A pod may end before its first container starts.
            let pods = self.sidecars.range(AllocationId::first(slot)..).map(|(id, _)| id);
            from.map(|(id, _)| id)
                .take_while(move |id| id.slot == *slot)
                .chain(pods.take_while(move |id| id.slot == *slot))
        });
        let over = known.filter(|id| !self.core.allocations().contains_key(id));
        over.cloned().collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// Output goes with its job, or when there is too much of it.
    pub(super) fn forget_tasks(&mut self, over: Vec<AllocationId>, removed: &BTreeSet<JobId>) {
        for id in over {
            let job = id.slot.job;
            let gone = self.core.state().job(&job).is_some_and(|intent| intent.removed);
            self.sidecars.remove(&id);
            self.probers.end_all(&id);
            if let Some(task) =
                self.starts.remove(&id).and_then(|start| naming::task_id(&id, start))
            {
                self.tasks.remove(&task);
            }
            for (task, ..) in naming::starts(&self.runtime, (id.epoch.tender, id.slot.index)) {
                if gone {
                    self.remove_task(task);
                } else {
                    self.keep_output(task, Some(job));
                }
            }
        }
        self.ended.remove(removed);
        while self.removals < REMOVALS_MAX
            && let Some(task) = self.ended.pop_removed()
        {
            self.remove_task(task);
        }
        // A whole array may be due: it goes one by one, and not in the way of what is launched.
        if self.launching.is_empty() && self.removals == 0 {
            self.remove_oldest();
        }
    }

    fn keep_output(&mut self, task: TaskId, job: Option<JobId>) {
        let is_long = |spec: &JobSpec| spec.is_array() && spec.groups.iter().any(|it| it.count > 1);
        let state = self.core.state();
        self.ended.push(task, job, |job| state.spec_of(job).is_some_and(|(_, it)| is_long(it)));
        self.remove_oldest();
    }

    fn remove_oldest(&mut self) {
        if self.removals < REMOVALS_MAX
            && let Some(task) = self.ended.pop(|| self.spare.has_room(&self.parts.agent.facts.data))
        {
            self.remove_task(task);
        }
    }

    /// Keeps what ended before this agent began, but for what belongs to jobs that were removed
    /// since, as on a disk that was too full to remove it then.
    pub(super) fn keep_earlier(&mut self, ended: Vec<TaskId>) {
        let state = self.core.state();
        let own = state.all_outcomes().filter(|(rank, _)| rank.node == self.parts.agent.facts.node);
        let ends: BTreeMap<_, _> =
            own.map(|(_, it)| ((it.epoch.tender, it.slot.index), (it.at, it.slot.job))).collect();
        let end_of = |task: &TaskId| {
            let (tender, index, ..) = naming::parse(task)?;
            ends.get(&(tender, index)).copied()
        };
        let mut kept: Vec<_> = ended.into_iter().map(|task| (end_of(&task), task)).collect();
        kept.sort_unstable();
        let is_removed = |job: &JobId| state.job(job).is_some_and(|intent| intent.removed);
        let removed: BTreeSet<JobId> =
            kept.iter().filter_map(|(end, _)| Some(end.as_ref()?.1)).filter(is_removed).collect();
        for (end, task) in kept {
            self.keep_output(task, end.map(|(_, job)| job));
        }
        self.forget_tasks(Vec::new(), &removed);
    }

    pub(super) fn remove_task(&mut self, task: TaskId) {
        let runtime = self.runtime.clone();
        self.removals += 1;
        self.work.spawn(async move {
            if let Err(error) = runtime.remove(&task).await {
                tracing::debug!(%task, %error, "cannot remove a finished task's directory");
            }
            Done::Removed
        });
    }
}

/// The jobs that an update removes for good.
pub(super) fn removed_jobs((_, update): &(LogId, Update)) -> &[JobId] {
    match update {
        Update::Intent { job, intent } if intent.removed => std::slice::from_ref(job),
        Update::Buried(jobs) => jobs,
        _ => &[],
    }
}
