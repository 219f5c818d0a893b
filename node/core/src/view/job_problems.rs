//! Finds what is wrong with jobs: failing and pending tasks, stuck rollouts and failed runs.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use gossip_core::fact::{Claim, ClaimState, HINT, TaskEnd};
use gossip_core::health::{Concern, HealthState, without_check_output};
use gossip_core::id::{JobId, NodeId};
use gossip_core::intent::JobIntent;
use gossip_core::moment::WallTime;
use gossip_core::slot::SlotId;
use gossip_core::spec::{CONTAINER_LABEL, JobKind, JobSpec};

use super::{TaskState, View};
use crate::policy::rollout::does_the_same;
use crate::policy::volumes::host_paths;
use crate::policy::{dependencies, job_status, placer, volumes};
use crate::problems::{Code, Condition, PLANNED_WORK};
use crate::worker::allocation::{STUCK_AFTER, slow_crashes, streak_of};
use crate::worker::sidecar::KEEPS_ENDING;

/// Applications fail their readiness checks briefly, as under load.
const UNREADY_FOR: Duration = Duration::from_secs(15);
const FIRST_READY_WITHIN: Duration = Duration::from_secs(60);

fn condition(code: Code, (job, spec): (&JobId, &JobSpec), cause: String) -> Condition {
    let name = spec.reference();
    let hint = match code {
        Code::TaskCrashing => format!("`starling logs --previous {name}` shows the last failure"),
        Code::TaskUnhealthy => format!("see `starling logs {name}` and `starling why {name}`"),
        Code::RolloutStuck => {
            format!("see `starling why {name}`; `starling rollout undo {name}` rolls back")
        }
        _ => format!("`starling why {name}` shows each node's reason"),
    };
    Condition::new(code, &name, cause, hint)
        .of_job(*job, &spec.namespace)
        .in_project(spec.project())
}

/// A task's detail without its advice and the output of its check.
fn summary(detail: &str) -> &str {
    without_check_output(detail).split(HINT).next().unwrap_or_default()
}

impl View<'_> {
    pub(crate) fn job_conditions(self, now: WallTime) -> Vec<Condition> {
        let state = self.cluster.state();
        let (mut all, mut claimed, mut outdated) = (Vec::new(), BTreeSet::new(), BTreeSet::new());
        for (node, claim) in
            state.all_claims().filter(|(node, claim)| !self.cluster.is_claim_lost(node, claim))
        {
            let job = &claim.slot.job;
            let is_live = state.job(job).is_some_and(JobIntent::is_live);
            let Some((newest, spec)) = state.spec_of(job).filter(|_| is_live) else { continue };
            claimed.insert(*job);
            if !does_the_same(state, &claim.slot.group, &claim.generation, &newest) {
                outdated.insert(*job);
            }
            all.extend(self.task_condition(now, spec, *node, claim));
        }
        let mut last_runs = BTreeMap::new();
        for (job, _) in
            state.relevant_jobs().filter(|(job, intent)| intent.is_live() && !state.is_quota(job))
        {
            let Some((_, spec)) = state.spec_of(job) else { continue };
            match spec.kind {
                // Its other slots belong to nodes that are lost, drained or unsuitable.
                JobKind::Service if spec.global && claimed.contains(job) => {}
                JobKind::Service => {
                    all.extend(spec.slots(job).filter_map(|slot| self.open_slot(spec, &slot)));
                }
                JobKind::Batch if spec.schedule.is_some() => {
                    all.extend(self.missed_run(now, job, spec));
                }
                JobKind::Batch if claimed.contains(job) => {}
                JobKind::Batch if !job_status::is_over(self.cluster, job) => {
                    all.extend(self.waiting_batch(job, spec));
                }
                JobKind::Batch => match spec.run_of {
                    None => all.extend(self.failed_container(job, spec)),
                    Some(run) => {
                        let last = last_runs.entry(run.job).or_insert((run.due, *job));
                        *last = (run.due, *job).max(*last);
                    }
                },
            }
        }
        all.extend(outdated.iter().filter_map(|job| self.stuck_rollout(job)));
        all.extend(last_runs.iter().filter_map(|(job, (_, run))| self.failed_run(job, run)));
        all
    }

    fn task_condition(
        self,
        now: WallTime,
        spec: &JobSpec,
        node: NodeId,
        claim: &Claim,
    ) -> Option<Condition> {
        let streak = streak_of(claim, now).max(slow_crashes(claim, now).unwrap_or(0));
        if streak < STUCK_AFTER && (claim.is_ready() || claim.paused) {
            return None;
        }
        let own = self.cluster.state().spec(&claim.generation.spec).unwrap_or(spec);
        let view = self.claim_view(own, &claim.slot, node, claim);
        let (task, detail) =
            (format!("{} on {}", view.task, view.node_name), summary(&view.detail));
        let of =
            |code, cause| condition(code, (&claim.slot.job, spec), cause).of_part(task.clone());
        let fails = |concern| claim.checked(concern) == Some(HealthState::Unhealthy);
        if streak >= STUCK_AFTER {
            let end = view.last_end.as_ref().map_or(detail, |end| summary(&end.detail));
            Some(of(
                Code::TaskCrashing,
                format!("{task} failed {streak} times in a row, last: {end}"),
            ))
        } else if let Some(sidecar) = claim.ailing.as_ref().filter(|why| why.contains(KEEPS_ENDING))
        {
            Some(of(Code::TaskCrashing, format!("{task}: {sidecar}")))
        } else if fails(Concern::Health) {
            Some(of(Code::TaskUnhealthy, format!("{task}: {detail}")))
        } else if fails(Concern::Readiness) {
            Some(of(Code::TaskUnhealthy, format!("{task} is {detail}")).after(UNREADY_FOR))
        } else if let Some(delay) = self.unready_delay(claim) {
            Some(
                of(Code::TaskUnhealthy, format!("{task} has not passed its readiness check"))
                    .after(delay),
            )
        } else if spec.kind == JobKind::Service && claim.state != ClaimState::Stopping {
            let what =
                if view.state == TaskState::Starting { "has not started" } else { "is not ready" };
            let why = if detail.is_empty() { String::new() } else { format!(": {detail}") };
            // A trial ends by itself, however long the job makes it.
            let is_on_trial =
                claim.on_trial && Claim { on_trial: false, ..claim.clone() }.is_ready();
            (!is_on_trial)
                .then(|| of(Code::TaskPending, format!("{task} {what}{why}")).after(PLANNED_WORK))
        } else {
            None
        }
    }

    /// A readiness check has no start period. A replica that has not passed it yet gets less time
    /// while no other replica serves.
    fn unready_delay(self, claim: &Claim) -> Option<Duration> {
        claim.checked(Concern::Readiness).filter(|state| *state == HealthState::Starting)?;
        let mut replicas = self.cluster.state().claims_in(claim.slot.job, &claim.slot.group);
        let is_served = replicas
            .any(|(node, other)| other.is_ready() && !self.cluster.is_claim_lost(node, other));
        (!is_served).then_some(if claim.restarts > 0 { UNREADY_FOR } else { FIRST_READY_WITHIN })
    }

    fn open_slot(self, spec: &JobSpec, slot: &SlotId) -> Option<Condition> {
        let state = self.cluster.state();
        if state.claims(slot).any(|(node, claim)| !self.cluster.is_claim_lost(node, claim)) {
            return None;
        }
        let (task, dependency) =
            (spec.task_name(slot), dependencies::waits_for_other(self, &slot.job));
        let is_moving = volumes::required_home(self.cluster, slot)
            .filter(|home| !self.cluster.is_lost(home))
            .and_then(|home| state.node(&home))
            .is_some_and(|card| card.volumes.values().any(|copy| copy.state.target().is_some()));
        let is_planned = dependency.is_some() || is_moving;
        let why = dependency.unwrap_or_else(|| self.why_open(spec, slot));
        let pending = condition(
            Code::TaskPending,
            (&slot.job, spec),
            format!("{task} is not running: {why}"),
        )
        .of_part(task)
        .due_to(self.awaited_nodes(slot));
        Some(if is_planned { pending.after(PLANNED_WORK) } else { pending })
    }

    /// The nodes that had a slot's task, or without which it cannot be placed.
    fn awaited_nodes(self, slot: &SlotId) -> Vec<String> {
        let cluster = self.cluster;
        let placer = placer::placer(cluster, &slot.job)
            .filter(|_| placer::waits_for_lost(cluster, &slot.job));
        let last_host = cluster.state().outcomes(slot).last().map(|(rank, _)| rank.node);
        let hosts = cluster.state().claims(slot).map(|(node, _)| *node).chain(last_host);
        let home = host_paths::home(cluster, slot).or_else(|| volumes::awaited_home(cluster, slot));
        let nodes = hosts.chain(home).chain(placer);
        nodes.map(|node| cluster.node_name(&node)).collect()
    }

    fn why_open(self, spec: &JobSpec, slot: &SlotId) -> String {
        let state = self.cluster.state();
        let lost = || {
            let (node, claim) = state.claims(slot).next()?;
            Some(self.claim_view(spec, slot, *node, claim).detail)
        };
        let returned = || {
            let (_, last) = state.outcomes(slot).last()?;
            last.end.is_unstarted().then(|| last.end.to_string())
        };
        let why = lost().or_else(|| self.waits_for(slot)).or_else(returned);
        why.map_or_else(
            || "no node has the capacity or meets its constraints".to_owned(),
            |why| summary(&why).to_owned(),
        )
    }

    /// Tasks that queue behind others of their job, or behind another job, are no problem.
    fn waiting_batch(self, job: &JobId, spec: &JobSpec) -> Option<Condition> {
        let slot = self.cluster.state().wanted_after(job, 0).next()?;
        dependencies::waits_for_other(self, job).is_none().then(|| {
            let cause = format!(
                "no task of {} is running: {}",
                spec.reference(),
                self.why_open(spec, &slot)
            );
            // A Compose service without a restart policy is a batch job, but an application is down.
            let is_service = spec.project_service().is_some();
            condition(
                if is_service { Code::TaskPending } else { Code::JobWaiting },
                (job, spec),
                cause,
            )
            .of_part(slot.index.to_string())
            .due_to(self.awaited_nodes(&slot))
        })
    }

    fn stuck_rollout(self, job: &JobId) -> Option<Condition> {
        let (_, spec) = self.cluster.state().spec_of(job)?;
        let updating = self.updating(job).filter(|update| update.stuck || update.unplaced)?;
        let cause = format!(
            "the update of {} waits for {}",
            spec.reference(),
            summary(&updating.waits_for)
        );
        Some(
            condition(Code::RolloutStuck, (job, spec), cause).of_part(updating.updated.to_string()),
        )
    }

    /// How a task of a finished job failed. One that was stopped has not.
    fn failure(self, job: &JobId) -> Option<(String, WallTime)> {
        let state = self.cluster.state();
        let (generation, spec) = state.spec_of(job)?;
        let mut ends = spec.slots(job).filter_map(|slot| state.settled(&slot, &generation));
        let failed =
            ends.find(|outcome| !outcome.end.is_success() && outcome.end != TaskEnd::Stopped)?;
        Some((summary(&failed.end.to_string()).to_owned(), failed.at))
    }

    /// A container that should keep running: a Compose service, or one with a restart policy.
    fn failed_container(self, job: &JobId, spec: &JobSpec) -> Option<Condition> {
        let mut tasks = spec.groups.iter().flat_map(|group| &group.tasks);
        let restarts =
            spec.labels.contains_key(CONTAINER_LABEL) && tasks.any(|task| task.restart.is_some());
        if !(restarts || spec.project_service().is_some()) || spec.is_held() {
            return None;
        }
        let ((end, at), name) = (self.failure(job)?, spec.reference());
        let cause = format!("{name} failed, and is not restarted: {end}");
        let hint = format!(
            "see `starling logs {name}`; then start it again, or run `starling stop {name}`"
        );
        Some(
            Condition::new(Code::TaskFailed, &name, cause, hint)
                .of_job(*job, &spec.namespace)
                .in_project(spec.project())
                .since(at),
        )
    }

    fn failed_run(self, job: &JobId, run: &JobId) -> Option<Condition> {
        let state = self.cluster.state();
        let (_, schedule) =
            state.spec_of(job).filter(|_| state.job(job).is_some_and(JobIntent::is_live))?;
        let ((end, at), name) = (self.failure(run)?, state.spec_of(run)?.1.reference());
        let (cause, hint) =
            (format!("the run {name} failed: {end}"), format!("see `starling logs {name}`"));
        let failed = Condition::new(Code::ScheduledRunFailed, &schedule.reference(), cause, hint);
        Some(failed.of_job(*job, &schedule.namespace).in_project(schedule.project()).since(at))
    }
}
