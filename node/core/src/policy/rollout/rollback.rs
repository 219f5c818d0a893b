//! A service goes back to what it ran before, when asked to or when its update fails.
//!
//! Nobody leads an update, so whoever has the new copy that fails writes the way back. It is made
//! of the state alone: two who write it at once write the same.
//!
//! Must never: go back for a copy that was ready once, or from what is itself a way back.

use std::collections::BTreeMap;

use gossip_core::id::JobId;
use gossip_core::slot::Generation;
use gossip_core::spec::{JobSpec, UpdateSpec};

use super::does_the_same;
use crate::cluster::Cluster;
use crate::worker::allocation::Allocation;
use crate::worker::ledger::AllocationId;

/// What its job is to be if this copy fails, and in place of what.
pub(crate) fn way_back(cluster: &Cluster, it: &Allocation) -> Option<(JobSpec, Generation)> {
    let slot = &it.id.slot;
    let (newest, spec) = cluster.state().spec_of(&slot.job)?;
    if !it.unproven || !spec.update.rolls_back || spec.update.went_back.is_some() {
        return None;
    }
    // To write another generation would settle what is for people to settle.
    if cluster.state().job(&slot.job)?.latest().count() > 1 {
        return None;
    }
    let is_new = |it: &Generation| does_the_same(cluster.state(), &slot.group, it, &newest);
    // One that the update added replaces none, and comes while others are still as they were.
    let others = || {
        let all = cluster
            .state()
            .all_claims()
            .filter(|(node, it)| it.slot.job == slot.job && !cluster.is_claim_lost(node, it));
        all.map(|(_, it)| it.generation).filter(|it| !is_new(it)).max()
    };
    // One that merely moved here, perhaps weeks later, says nothing of the update.
    let replaced = replaced_by(cluster, &it.id)
        .or_else(others)
        .filter(|old| !is_new(old) && is_new(&it.generation))?;
    // Not what ran before the last change: of a mere restart that is some older version.
    let old = cluster.state().spec(&replaced.spec).filter(|old| !old.runs_like(spec))?;
    let (mut back, anew) = (before(cluster, &slot.job)?, old.update.anew);
    back.update =
        UpdateSpec { anew, canaries: None, went_back: Some(newest.counter), ..spec.update };
    back.update.starts_first &= back.may_run_twice();
    Some((back, newest))
}

/// What ran in the slot of a copy before it, if that slot was wanted ever since.
fn replaced_by(cluster: &Cluster, id: &AllocationId) -> Option<Generation> {
    let slot = &id.slot;
    let others = || cluster.state().claims(slot).filter(|(_, claim)| claim.epoch != id.epoch);
    let beside = others().filter(|(node, _)| !cluster.is_lost(node)).map(|(_, it)| it.generation);
    let ends = cluster.state().outcomes(slot).map(|(_, outcome)| outcome);
    // One that could not start once more has run, perhaps for weeks.
    let ran = ends.filter(|it| it.restarts > 0 || !it.end.is_unstarted());
    let all = ran.map(|it| it.generation).chain(others().map(|(_, it)| it.generation));
    beside.max().or_else(|| all.max()).filter(|it| cluster.state().is_wanted_since(slot, *it))
}

/// What a job can go back to: what most of its other copies run, while an update is under way or
/// held; else the last version whose tasks do something else, or elsewhere.
pub(crate) fn before(cluster: &Cluster, job: &JobId) -> Option<JobSpec> {
    let (newest, now) = cluster.state().spec_of(job)?;
    if now.update.went_back.is_some_and(|failed| failed > 0) {
        // It is back already, and what was before that is what failed.
        return Some(now.clone());
    }
    let mut older: BTreeMap<Generation, usize> = BTreeMap::new();
    for (node, claim) in cluster.state().all_claims().filter(|(_, it)| it.slot.job == *job) {
        let (group, runs) = (&claim.slot.group, &claim.generation);
        if !cluster.is_lost(node) && !does_the_same(cluster.state(), group, runs, &newest) {
            *older.entry(*runs).or_default() += 1;
        }
    }
    let most = older.into_iter().max_by_key(|(generation, copies)| (*copies, *generation));
    // The last version of which that is true: none is replaced for what is said beside its tasks.
    let most = most.and_then(|(runs, _)| {
        let is_same = |other: &&Generation| {
            let mut groups = now.groups.iter();
            groups.all(|group| does_the_same(cluster.state(), &group.name, other, &runs))
        };
        let last = cluster.state().job(job)?.generations.iter().rev().find(is_same)?;
        cluster.state().spec(&last.spec)
    });
    let generations = cluster.state().job(job)?.generations.iter().rev();
    let mut specs = generations.filter_map(|generation| cluster.state().spec(&generation.spec));
    Some(restored(most.or_else(|| specs.find(|spec| !spec.runs_like(now)))?, now))
}

/// An earlier version of a job, with the current number of replicas.
pub fn restored(earlier: &JobSpec, now: &JobSpec) -> JobSpec {
    let mut before = earlier.clone();
    for group in &mut before.groups {
        if let Some(now) = now.group(&group.name) {
            (group.count, group.order) = (now.count, now.order.clone());
        }
    }
    // Copies were replaced for nothing as often as that.
    before.update.anew = now.update.anew;
    // That is about the job, and not about what it runs.
    (before.priority, before.confined) = (now.priority, now.confined);
    before
}
