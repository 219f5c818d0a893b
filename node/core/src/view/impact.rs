//! What the loss of one node would do to each job, by the rules that would then place its tasks.

mod host;
mod storage;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use gossip_core::id::{JobId, NodeId};
use gossip_core::resources::Resources;
use gossip_core::slot::SlotId;
use gossip_core::spec::{GroupSpec, JobKind, JobSpec, OnLoss, UnmetNeed};
use serde::{Deserialize, Serialize};

use super::View;
use crate::policy::{
    affinity, eligibility, feasibility, job_status, once, placer, priority, sizing, standby,
    volumes,
};
use crate::worker::footprint::{Footprint, Ground};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Outcome {
    Moves,
    /// It loses a replica, and others go on.
    Continues,
    Stops,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct JobImpact {
    pub name: String,
    pub namespace: String,
    pub project: Option<String>,
    pub outcome: Outcome,
    /// A node that could take it. The bids may choose another.
    pub to: Option<String>,
    /// Why it does not move, or what it would lack after the move.
    pub reason: Option<String>,
    pub fix: Option<String>,
    /// Whether the reason ends by itself, as a resync does.
    pub pending: bool,
}

/// Jobs that replace those of the same names.
#[derive(Clone, Debug, Default)]
pub struct Planned {
    pub specs: Vec<JobSpec>,
    /// The volumes that will be replicated, as `NAMESPACE/NAME`.
    pub replicated: BTreeSet<String>,
    /// What nodes have just answered about the jobs' needs. It replaces what their cards say.
    pub unmet: BTreeMap<NodeId, Vec<UnmetNeed>>,
}

#[derive(Clone, Debug)]
struct Obstacle {
    reason: String,
    fix: String,
    is_pending: bool,
}

impl Obstacle {
    fn new(reason: impl Into<String>, fix: impl Into<String>) -> Self {
        Self { reason: reason.into(), fix: fix.into(), is_pending: false }
    }
}

struct Task<'a> {
    slot: SlotId,
    spec: &'a JobSpec,
    group: &'a GroupSpec,
    node: NodeId,
    is_planned: bool,
}

impl Task<'_> {
    /// The flag, for a project that lacks it.
    fn fix(&self, otherwise: &str) -> String {
        let lacks_flag = self.spec.project().is_some() && !self.spec.wants_failover();
        if lacks_flag { "run `starling compose up --copies 2`" } else { otherwise }.to_owned()
    }
}

/// The cluster without one node, as its tasks are placed again.
struct Loss<'a> {
    view: View<'a>,
    name: String,
    planned: &'a Planned,
    survivors: BTreeSet<NodeId>,
    /// What each survivor has taken.
    taken: BTreeMap<NodeId, (Resources, u64, Vec<Footprint>)>,
    /// The tasks that have moved.
    moved: Vec<(NodeId, &'a Task<'a>)>,
}

impl<'a> View<'a> {
    pub(crate) fn impact(self, node: NodeId, planned: &'a Planned) -> Vec<JobImpact> {
        let (tasks, mut survivors) = (self.tasks_at_risk(node, planned), self.cluster.alive());
        survivors.remove(&node);
        let name = self.cluster.node_name(&node);
        let mut loss = Loss {
            view: self,
            name,
            planned,
            survivors,
            taken: BTreeMap::new(),
            moved: Vec::new(),
        };
        let (mut results, mut served) = (BTreeMap::new(), BTreeSet::new());
        for task in &tasks {
            let result = match task.node == node {
                true => loss.replace(task).map(Some),
                false => loss
                    .check_witnesses(task)
                    .and_then(|()| loss.check_quorums(task))
                    .map(|()| None),
            };
            served.extend(result.is_ok().then_some(task.slot.job));
            if let Some(result) = result.transpose()
                && !matches!(results.get(&task.slot.job), Some((_, Err(_))))
            {
                results.insert(task.slot.job, (task, result));
            }
        }
        let describe = |(task, result): (&Task<'_>, Result<NodeId, Obstacle>)| {
            let Task { spec, group, slot, .. } = task;
            let is_redundant = spec.kind == JobKind::Service
                && (spec.global || !group.keeps_files())
                && served.contains(&slot.job);
            let (outcome, to, obstacle) = match result {
                Ok(to) => {
                    (Outcome::Moves, Some(self.cluster.node_name(&to)), loss.shortfall(task, &to))
                }
                Err(obstacle) => (
                    if is_redundant { Outcome::Continues } else { Outcome::Stops },
                    None,
                    Some(obstacle),
                ),
            };
            let pending = obstacle.as_ref().is_some_and(|obstacle| obstacle.is_pending);
            let (reason, fix) = obstacle.map(|obstacle| (obstacle.reason, obstacle.fix)).unzip();
            let (name, namespace, project) = (
                spec.name.clone(),
                spec.namespace.clone(),
                spec.project().filter(|_| !spec.is_one_off()).map(str::to_owned),
            );
            JobImpact { name, namespace, project, outcome, to, reason, fix, pending }
        };
        let mut all: Vec<_> = results.into_values().map(describe).collect();
        all.sort_by_cached_key(|job| {
            (Reverse(job.outcome), job.namespace.clone(), job.name.clone())
        });
        all
    }

    /// Whether a member runs another build, which may be one that awaits no task.
    pub(crate) fn has_mixed_builds(self) -> bool {
        let own = &self.cluster.card().commit;
        let mut members = self.cluster.state().nodes();
        members.any(|(node, card)| *node != self.cluster.me() && card.commit != *own)
    }

    /// In the order of their placement. A job without tasks yet has one on the node if it can.
    fn tasks_at_risk(self, node: NodeId, planned: &'a Planned) -> Vec<Task<'a>> {
        let (cluster, state, mut all) = (self.cluster, self.cluster.state(), Vec::new());
        let mut jobs = BTreeMap::new();
        for (job, _) in
            state.unfinished_jobs().filter(|(job, _)| !job_status::is_over(cluster, job))
        {
            jobs.extend(state.spec_of(job).map(|(_, spec)| (*job, (spec, false))));
        }
        for (number, spec) in (0_u128..).zip(&planned.specs) {
            let is_same = |job: &&JobId| {
                jobs.get(*job).is_some_and(|(old, _)| old.namespace == spec.namespace)
            };
            let job = state.jobs_named(&spec.name).find(is_same).copied();
            jobs.insert(job.unwrap_or(JobId::new(number.to_be_bytes())), (spec, true));
        }
        for (job, (spec, is_planned)) in jobs {
            for group in &spec.groups {
                let task = |slot, node| Task { slot, spec, group, node, is_planned };
                let slot = |index| SlotId { job, group: group.name.clone(), index };
                let claims = state.claims_in(job, &group.name).filter(|(at, claim)| {
                    !cluster.is_claim_lost(at, claim) || state.claims(&claim.slot).count() == 1
                });
                let before = all.len();
                all.extend(claims.map(|(at, claim)| task(claim.slot.clone(), *at)));
                if all.len() > before || group.count == 0 {
                    continue;
                }
                let mut nodes = Vec::from_iter(self.likely_home(spec, group, &slot(1)));
                if nodes.is_empty() {
                    nodes.extend(
                        cluster
                            .alive()
                            .into_iter()
                            .filter(|at| eligibility::is_eligible(self, at, group)),
                    );
                    nodes.sort_by_key(|at| *at != node);
                }
                let count = if spec.global { u32::MAX } else { group.count };
                all.extend((1..=count).zip(nodes).map(|(index, at)| task(slot(index), at)));
            }
        }
        all.retain(|task| task.node == node || !cluster.is_lost(&task.node));
        all.sort_by_key(|task| {
            (
                task.group.joins().is_some() || !task.group.near.is_empty(),
                Reverse(task.spec.priority),
            )
        });
        all
    }

    fn likely_home(self, spec: &JobSpec, group: &GroupSpec, slot: &SlotId) -> Option<NodeId> {
        let all = volumes::copies::Volume::of_slot(self.cluster, spec, slot);
        let data = all.iter().find_map(|volume| Some(volume.for_slot(spec, slot)?.home()));
        let paths = || volumes::host_paths::home(self.cluster, slot);
        group.pinned_node().or_else(paths).or(data).or(group.prefers)
    }
}

impl<'a> Loss<'a> {
    fn replace(&mut self, task: &'a Task<'a>) -> Result<NodeId, Obstacle> {
        self.check_ties(task)?;
        let candidates = self.nodes_with_data(task)?;
        self.check_policy(task)?;
        self.check_witnesses(task)?;
        let (view, mut candidates) = (self.view, candidates);
        candidates.retain(|node| {
            feasibility::could_run(view, node, task.group) && !view.cluster.declines(node)
        });
        if candidates.is_empty() {
            let reason = "no other node accepts work and meets its architecture, constraints, resources and need for trust";
            return Err(Obstacle::new(
                reason,
                "add or uncordon such a node, or change its constraints",
            ));
        }
        self.keep_able(task, &mut candidates)?;
        let mut allowed = candidates.into_iter().filter(|node| self.allows(node, task)).peekable();
        if allowed.peek().is_none() {
            let reason =
                "its ports, its limit per node or its ties to other jobs exclude the other nodes";
            return Err(Obstacle::new(
                reason,
                "add a node, or let the jobs that it needs move too",
            ));
        }
        let memory = sizing::size(view, &task.slot, task.group);
        // A batch job waits in the queue.
        let can_wait = task.spec.kind == JobKind::Batch && task.spec.project().is_none();
        let to = allowed.find(|node| can_wait || self.has_capacity(node, task, memory));
        let to = to.ok_or_else(|| {
            Obstacle::new("no other node has the capacity", "free capacity, or add a node")
        })?;
        self.check_images(task)?;
        if !can_wait {
            let (reserved, used, footprints) = self.taken.entry(to).or_default();
            (*reserved, *used) =
                (reserved.saturating_add(&task.group.ask()), used.saturating_add(memory));
            footprints.push(Footprint::of(task.spec, task.group));
        }
        self.moved.push((to, task));
        Ok(to)
    }

    fn check_policy(&self, task: &Task<'_>) -> Result<(), Obstacle> {
        if task.group.tasks.iter().any(|own| own.framework.is_some()) {
            return Err(Obstacle::new(
                "it is a task of a framework",
                "let the framework launch lost tasks again",
            ));
        }
        if task.spec.on_loss == OnLoss::Wait
            || (!task.is_planned && placer::waits_for_lost(self.view.cluster, &task.slot.job))
        {
            let reason = if task.spec.runs_once() {
                "it is never started again"
            } else {
                "it waits for its node"
            };
            return Err(Obstacle::new(
                reason,
                task.fix("give it another restart policy or --on-loss"),
            ));
        }
        let is_planned_copy = |(name, _)| {
            self.planned.replicated.contains(&format!("{}/{name}", task.spec.namespace))
        };
        if once::is_awaited(self.view.cluster, task.spec)
            && !task.group.volumes().any(is_planned_copy)
        {
            let reason = if self.view.has_mixed_builds() {
                "it waits for its node, but may run twice until all nodes run one build"
            } else {
                "it waits for its node, so that it never runs twice"
            };
            let fix = match task.spec.kind {
                JobKind::Batch => "run it with --rerun on-loss",
                JobKind::Service => "run it with `docker service create`",
            };
            return Err(Obstacle::new(reason, task.fix(fix)));
        }
        Ok(())
    }

    fn check_witnesses(&self, task: &Task<'_>) -> Result<(), Obstacle> {
        let cluster = self.view.cluster;
        let has_majority = match self.view.leases.panel(cluster, &task.slot.job) {
            Some(panel) => {
                let members = panel.witnesses.iter().filter(|node| !cluster.state().is_out(node));
                members.clone().filter(|node| self.survivors.contains(node)).count()
                    >= panel.most(members.count())
            }
            None => task.spec.on_loss != OnLoss::NeverTwice || self.survivors.len() > 1,
        };
        has_majority.then_some(()).ok_or_else(|| {
            Obstacle::new("too few of its witnesses would be left", "start or add a node")
        })
    }

    fn allows(&self, node: &NodeId, Task { slot, spec, group, .. }: &Task<'_>) -> bool {
        let cluster = self.view.cluster;
        let Some(card) = cluster.state().node(node) else { return false };
        let mut moved = self.moved.iter().filter(|(to, _)| to == node).map(|(_, task)| *task);
        let is_full = spec.most_per_node(group).is_some_and(|most| {
            let slots = cluster
                .state()
                .held_by(node)
                .map(|claim| &claim.slot)
                .chain(moved.clone().map(|task| &task.slot));
            slots.filter(|other| (other.job, &other.group) == (slot.job, &slot.group)).count()
                >= most
        });
        let has_partner = group.joins().is_none_or(|name| {
            moved.any(|other| other.spec.name == name && other.spec.namespace == spec.namespace)
        });
        let (present, pools) =
            (feasibility::footprints_on(cluster, node, Some(slot)), card.offered());
        let added = self.taken.get(node).into_iter().flat_map(|(.., footprints)| footprints);
        let ground = Ground {
            pools: &pools,
            claimed: present.iter().chain(added).collect(),
            held: Vec::new(),
        };
        !is_full
            && has_partner
            && ground.bound(&Footprint::of(spec, group)).is_none_or(|(most, _)| most > 0)
            && !volumes::sibling_writers(cluster, slot).contains(node)
            && affinity::obstacle(self.view, node, spec, slot).is_none()
    }

    fn has_capacity(&self, node: &NodeId, task: &Task<'_>, memory: u64) -> bool {
        let cluster = self.view.cluster;
        let (reserved, used) =
            self.taken.get(node).map(|(reserved, used, _)| (*reserved, *used)).unwrap_or_default();
        let free = feasibility::unclaimed(cluster, node, |claim| {
            priority::gives_way(cluster, claim, task.spec, task.group).is_some()
        });
        free.saturating_sub(&reserved).fits(&task.group.ask())
            && sizing::headroom(self.view, node)
                .is_none_or(|left| left.saturating_sub(used) >= memory)
    }

    fn check_images(&self, task: &Task<'_>) -> Result<(), Obstacle> {
        let is_pending =
            task.spec.kind == JobKind::Service || task.group.volumes().next().is_some();
        // A second node fetches them once the task runs.
        let will_fetch = is_pending
            && (task.is_planned || self.view.cluster.state().claims(&task.slot).next().is_none());
        let mut images =
            task.group.tasks.iter().flat_map(|own| own.images()).filter(|_| !will_fetch);
        let Some(image) = images.find(|image| {
            self.survivors.iter().all(|node| standby::lacks(self.view, *node, image))
        }) else {
            return Ok(());
        };
        let fix = if is_pending {
            "if this lasts, free disk space on the other nodes"
        } else {
            "load it on a second node"
        };
        Err(Obstacle {
            is_pending,
            ..Obstacle::new(format!("no other node has {} yet", image.name), fix)
        })
    }
}
