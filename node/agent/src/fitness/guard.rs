//! Caps all tasks together, tells the core what they use, and evicts one before the host thrashes.
//!
//! The kernel enforces the caps while no agent runs, and against a leak that is faster than this loop.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use gossip_core::condition::NodeCondition;
use gossip_core::fact::Shortage;
use gossip_core::resources::DEFAULT_ASK;
use runtime::cgroup::{Controller, HostLoad, Load};
use runtime::{Runtime, TaskGroup, TaskId};
use starling_core::Core;
use starling_core::effect::Input;
use starling_core::ledger::AllocationId;
use starling_core::worker::memory::MemoryUse;

use super::eviction::{Candidate, Pressure};
use crate::agent::Agent;
use crate::error::Gone;
use crate::host::budget::{self, Share};
use crate::host::launch::naming;

const INTERVAL_MIN: Duration = Duration::from_millis(250);
/// The host is measured often enough for a leak of this many bytes a millisecond.
const LEAK_RATE: u64 = 512 << 10;
/// A host without tasks, and each task while their total is steady, are measured this often.
const STEADY_INTERVAL: Duration = Duration::from_secs(20);
/// With many tasks, each adds this much to that interval, which bounds the cost on an idle node.
const STEADY_INTERVAL_PER_TASK: Duration = Duration::from_millis(500);
/// How long a victim may take to free its memory before the next one is chosen.
const ENDS_WITHIN: Duration = Duration::from_secs(10);

/// Whether a change is worth a report, which is an advert to every member.
fn differs(old: u64, new: u64) -> bool {
    old.abs_diff(new) > (old.min(new) / 16).max(8 << 20)
}

#[derive(Default)]
struct Guard {
    groups: BTreeMap<TaskId, TaskGroup>,
    loads: BTreeMap<TaskId, Load>,
    pressure: Pressure,
    /// When the tasks were last measured, and their total then.
    measured: Option<(Instant, u64)>,
    reported: MemoryUse,
    /// The size of each task when its OOM scores were last set.
    scored: BTreeMap<TaskId, u64>,
    /// The evicted tasks that have not ended yet.
    victims: BTreeMap<TaskId, Instant>,
}

async fn blocking<T: Send + 'static>(
    agent: &Agent,
    work: impl FnOnce(&Runtime) -> T + Send + 'static,
) -> Result<T, Gone> {
    let runtime = agent.runtime.clone();
    tokio::task::spawn_blocking(move || work(&runtime)).await.map_err(|_cancelled| Gone)
}

fn cap(runtime: &Runtime, controller: Controller, limit: Option<u64>) {
    if let Err(error) = runtime.cap_tasks(controller, limit) {
        tracing::debug!(%error, "cannot cap the tasks yet");
    }
}

fn measure_host(runtime: &Runtime, reserve: Option<u64>) -> Option<(HostLoad, Share, Share)> {
    let host = runtime.host_load()?;
    let (memory, pids) = (Share::of_memory(&host, reserve), Share::of_pids(&host));
    // With a cap below what is in use, the kernel would choose the victim.
    if host.tasks.memory < Some(memory.cap) {
        cap(runtime, Controller::Memory, Some(memory.cap));
    }
    cap(runtime, Controller::Pids, Some(pids.cap));
    Some((host, memory, pids))
}

pub(super) async fn run(agent: Agent) -> Result<(), Gone> {
    if agent.facts.reserved_memory == Some(0) {
        let uncap = |runtime: &Runtime| {
            [Controller::Memory, Controller::Pids].map(|controller| cap(runtime, controller, None))
        };
        return blocking(&agent, uncap).await.map(drop);
    }
    let mut guard = Guard::default();
    loop {
        tokio::time::sleep(guard.step(&agent).await?).await;
    }
}

impl Guard {
    /// Returns the time until the next step.
    async fn step(&mut self, agent: &Agent) -> Result<Duration, Gone> {
        let (active, reserve) = (agent.runtime.active_tasks(), agent.facts.reserved_memory);
        let tasks = u32::try_from(active.len()).unwrap_or(u32::MAX);
        let steady = STEADY_INTERVAL.max(STEADY_INTERVAL_PER_TASK * tasks);
        let is_due = self.measured.is_none_or(|(at, _)| at.elapsed() >= steady);
        let is_idle = active.is_empty() && self.groups.is_empty() && self.reported.available > 0;
        if is_idle && !is_due {
            return Ok(super::INTERVAL);
        }
        let Some((host, memory, pids)) =
            blocking(agent, move |runtime| measure_host(runtime, reserve)).await?
        else {
            return Ok(STEADY_INTERVAL);
        };
        let (now, total) = (Instant::now(), host.tasks.memory.unwrap_or(0));
        self.pressure.observe(now, &host, memory, pids);
        agent
            .symptoms
            .set(NodeCondition::MemoryPressure, self.pressure.is_short(now, Shortage::Memory));
        agent.symptoms.set(NodeCondition::PidPressure, self.pressure.is_short(now, Shortage::Pids));
        // The next victim is chosen only if the shortage outlasts this one.
        if self.victims.extract_if(.., |task, _| active.binary_search(task).is_err()).count() > 0 {
            self.pressure = Pressure::default();
        }
        let has_changed = self.measured.is_some_and(|(_, before)| differs(before, total))
            || differs(self.reported.available, memory.available);
        let measures_all = is_due || has_changed || memory.available.min(pids.available) == 0;
        if measures_all || !self.groups.keys().eq(&active) {
            if measures_all {
                (self.loads, self.measured) = (BTreeMap::new(), Some((now, total)));
            }
            let loads = self.measure_tasks(agent, active).await?;
            let (mut candidates, tasks) =
                agent.store.look(move |core, _| assess(core, loads)).await?;
            candidates.retain(|candidate| !self.victims.contains_key(&candidate.task));
            if measures_all {
                self.evict(agent, now, &host, &candidates).await?;
            }
            self.score(agent, memory.cap, candidates).await?;
            self.report(agent, MemoryUse { limit: memory.cap, available: memory.available, tasks })
                .await;
        }
        let interval = Duration::from_millis((memory.available / LEAK_RATE).min(pids.available));
        Ok(interval.clamp(INTERVAL_MIN, super::INTERVAL))
    }

    /// Reads only the loads that it does not have.
    async fn measure_tasks(
        &mut self,
        agent: &Agent,
        active: Vec<TaskId>,
    ) -> Result<Vec<(TaskId, Load)>, Gone> {
        let (mut known, loads) =
            (std::mem::take(&mut self.groups), std::mem::take(&mut self.loads));
        let measure = move |runtime: &Runtime| {
            let each = |task: TaskId| {
                let group = known.remove(&task).or_else(|| runtime.task_group(&task))?;
                let load = loads.get(&task).copied().unwrap_or_else(|| runtime.task_load(&group));
                Some(((task.clone(), load), (task, group)))
            };
            active.into_iter().filter_map(each).unzip()
        };
        (self.loads, self.groups) = blocking(agent, measure).await?;
        Ok(self.loads.clone().into_iter().collect())
    }

    async fn evict(
        &mut self,
        agent: &Agent,
        now: Instant,
        host: &HostLoad,
        candidates: &[Candidate],
    ) -> Result<(), Gone> {
        let is_waiting = self.victims.values().any(|since| now < *since + ENDS_WITHIN);
        let Some((victim, shortage)) =
            self.pressure.victim(now, host, candidates).filter(|_| !is_waiting)
        else {
            return Ok(());
        };
        let Some(group) = self.groups.get(&victim.task).cloned() else { return Ok(()) };
        let (task, reserve) = (victim.task.clone(), agent.facts.reserved_memory);
        // The kernel may have killed the culprit since the host was measured.
        let again = blocking(agent, move |runtime| measure_host(runtime, reserve)).await?;
        if again.is_none_or(|(_, memory, pids)| memory.available.min(pids.available) > 0) {
            return Ok(());
        }
        tracing::warn!(%task, ?shortage, bytes = victim.memory, processes = victim.pids, "evicting a task");
        agent.symptoms.note_eviction(task.clone(), shortage);
        self.victims.insert(task.clone(), now);
        if let Err(error) = blocking(agent, move |runtime| runtime.evict(&task, &group)).await? {
            tracing::warn!(%error, "cannot evict the task");
        }
        Ok(())
    }

    /// The kernel compares processes. These scores make each look as large as the excess of its whole
    /// task, so that the kernel chooses the same victim as this loop.
    async fn score(
        &mut self,
        agent: &Agent,
        cap: u64,
        candidates: Vec<Candidate>,
    ) -> Result<(), Gone> {
        self.scored.retain(|task, _| self.groups.contains_key(task));
        for Candidate { task, memory, excess, oom_score_adj, .. } in candidates {
            let is_stale = self.scored.get(&task).unwrap_or(&0).abs_diff(memory) > cap / 50;
            let Some(group) =
                self.groups.get(&task).cloned().filter(|_| is_stale && oom_score_adj.is_none())
            else {
                continue;
            };
            self.scored.insert(task, memory);
            let score = move |resident: u64| {
                budget::oom_score(excess.saturating_sub_unsigned(resident.min(memory)), cap)
            };
            blocking(agent, move |runtime| runtime.set_oom_scores(&group, score)).await?;
        }
        Ok(())
    }

    async fn report(&mut self, agent: &Agent, new: MemoryUse) {
        let old = &self.reported;
        let has_changed = |(id, (used, _)): (&AllocationId, &(u64, u64))| {
            old.tasks.get(id).is_none_or(|(before, _)| differs(*before, *used))
        };
        if (old.limit, old.tasks.len()) != (new.limit, new.tasks.len())
            || differs(old.available, new.available)
            || new.tasks.iter().any(has_changed)
        {
            self.reported.clone_from(&new);
            agent.store.report(Input::Memory(new)).await;
        }
    }
}

/// Compares each allocation's use with its reservation. An executor also has those of its tasks.
fn assess(
    core: &Core,
    loads: Vec<(TaskId, Load)>,
) -> (Vec<Candidate>, BTreeMap<AllocationId, (u64, u64)>) {
    let (mut parts, mut hosted) = (BTreeMap::<_, Vec<_>>::new(), BTreeMap::<_, u64>::new());
    for (task, load) in loads {
        let name = naming::parse(&task).map(|(tender, index, ..)| (tender, index));
        parts.entry(name).or_default().push((task, load));
    }
    for task in core.allocations().values().filter_map(|allocation| allocation.task.as_ref()) {
        *hosted.entry(task.host()).or_default() += budget::reservation(task);
    }
    let bytes = |load: &Load| load.memory.unwrap_or(0) + load.swapped;
    let candidate = |(task, load): (TaskId, Load), excess, oom_score_adj| Candidate {
        task,
        memory: bytes(&load),
        excess,
        pids: load.pids.unwrap_or(0),
        oom_score_adj,
    };
    let (mut candidates, mut all) = (Vec::new(), BTreeMap::new());
    for (id, allocation) in core.allocations() {
        let Some(parts) = parts.remove(&Some((id.epoch.tender, id.slot.index))) else { continue };
        let task = allocation.task.as_ref();
        let claimed =
            core.ledger().claimed(id).memory_bytes + hosted.get(&Some(id.slot.job)).unwrap_or(&0);
        let resident: u64 = parts.iter().filter_map(|(_, load)| load.memory).sum();
        all.insert(id.clone(), (resident, resident.saturating_sub(claimed)));
        let used: u64 = parts.iter().map(|(_, load)| bytes(load)).sum();
        let excess = used
            .cast_signed()
            .saturating_sub_unsigned(claimed.max(task.map_or(0, budget::reservation)));
        let score = task.and_then(|task| task.oom_score_adj);
        candidates.extend(parts.into_iter().map(|part| candidate(part, excess, score)));
    }
    // Checks and helpers belong to no allocation.
    for (task, load) in parts.into_values().flatten() {
        let excess = bytes(&load).cast_signed().saturating_sub_unsigned(DEFAULT_ASK.memory_bytes);
        candidates.push(candidate((task, load), excess, None));
    }
    (candidates, all)
}
