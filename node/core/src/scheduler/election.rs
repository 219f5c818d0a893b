//! What follows from who drives a job, and from a driver that is there no more.

use std::time::Duration;

use gossip_core::id::{JobId, NodeId};
use gossip_core::market::Message;
use gossip_core::rendezvous;

use super::{Scheduler, SchedulerContext};
use crate::cluster::Cluster;
use crate::effect::{Effect, Now};
use crate::outbox::Outbox;
use crate::policy::placer;

/// A node that says nothing for so long leaves its jobs to their heirs: two signs of life may be
/// lost. What runs there is left alone for longer.
pub(crate) const SILENT_AFTER: Duration = Duration::from_secs(2);

impl Scheduler {
    /// Another node says that it drives a job, or calls for bids for it.
    pub(crate) fn other_drives(
        &mut self,
        cx: SchedulerContext<'_>,
        now: Now,
        from: NodeId,
        job: JobId,
        out: &mut Outbox,
    ) {
        if from == cx.cluster.me() || cx.cluster.state().job(&job).is_none() {
            return;
        }
        let drive = self.drives.entry(job).or_default();
        drive.is_sure = false;
        drive.end_hurry(now.moment);
        let drives = self.lines.has(&job);
        if drives && rank(cx.cluster, &job, &cx.cluster.me()) < rank(cx.cluster, &job, &from) {
            // It did not hear of this one, and stands down.
            return out.push(Effect::Send { to: from, message: Message::Driving { job } });
        }
        let drive = self.drives.entry(job).or_default();
        drive.other = Some((from, now.moment));
        if !drives {
            return;
        }
        let mut steps = Vec::new();
        if drive.tender.as_mut().is_none_or(|tender| tender.stand_down(&mut steps)) {
            drive.tender = None;
            self.lines.leave(&job);
        }
        self.follow(cx, now, &job, steps, out);
    }

    /// The other driver that was heard, where it comes before `rank`.
    pub(super) fn better_driver(
        &self,
        cluster: &Cluster,
        job: &JobId,
        rank: usize,
    ) -> Option<NodeId> {
        let (other, _) = self.drives.get(job)?.other?;
        (self::rank(cluster, job, &other) < rank).then_some(other)
    }

    /// Whether nobody can count on a node to drive a job.
    pub(crate) fn has_left_off(&self, cluster: &Cluster, node: &NodeId) -> bool {
        cluster.is_lost(node)
            || cluster.verdicts().cannot_answer(node)
            || self.silent.contains(node)
            || cluster.may_be_stale(node)
    }

    /// Heirs look after the jobs of those that fell silent.
    pub(super) fn tick_silent(&mut self, cluster: &Cluster, now: Now, out: &mut Outbox) {
        let is_silent = |node: &NodeId| {
            cluster.liveness().silence(node, now.moment).is_some_and(|it| it > SILENT_AFTER)
        };
        let silent = cluster.others().filter(is_silent).collect();
        let before = std::mem::replace(&mut self.silent, silent);
        for node in self.silent.difference(&before).copied().collect::<Vec<_>>() {
            self.leaves_off(now, &node, out);
        }
    }

    /// A node drives nothing any more of what it said it does.
    pub(crate) fn leaves_off(&mut self, now: Now, node: &NodeId, out: &mut Outbox) {
        let mut left = Vec::new();
        for (job, drive) in &mut self.drives {
            if drive.other.is_some_and(|(other, _)| other == *node) {
                drive.is_left(now.moment);
                left.push(*job);
            }
        }
        left.into_iter().for_each(|job| out.look_again(job, now.moment));
    }
}

/// Whether this node leaves a job to a peer with a current view.
pub(super) fn stands_down(cluster: &Cluster, job: &JobId) -> bool {
    let takes_over =
        |node: &NodeId| cluster.stated_conditions(node).is_some() && !cluster.may_be_stale(node);
    cluster.may_be_stale(&cluster.me())
        && !placer::waits_for_lost(cluster, job)
        && cluster.alive().iter().any(takes_over)
}

/// The node that accepted the job's current version.
pub(super) fn author<'a>(cluster: &'a Cluster, job: &JobId) -> Option<&'a NodeId> {
    let intent = cluster.state().job(job)?;
    intent.authors.get(&intent.generation()?)
}

/// A node's place among those who may drive a job: first whoever took it, as long as that one
/// lives, so that those who wait for the same stand in one line.
pub(super) fn rank(cluster: &Cluster, job: &JobId, node: &NodeId) -> usize {
    if placer::waits_for_lost(cluster, job) {
        return usize::from(placer::placer(cluster, job) != Some(*node));
    }
    let taker = author(cluster, job);
    if taker == Some(node) && *node == cluster.me() {
        return 0;
    }
    let alive = cluster.alive();
    match taker.filter(|taker| alive.contains(taker)) {
        Some(taker) if taker == node => 0,
        taker => rendezvous::rank(job.as_bytes(), node, &alive) + usize::from(taker.is_some()),
    }
}
