//! The runs of jobs with a schedule.
//!
//! ```text
//! it is due ─▶ the run's id, the same on every node ─▶ known: somebody began it
//!                                                   └▶ the first in the job's order begins it;
//!                                                      where that is late, the next
//! ```
//!
//! What was due while nobody was there to begin it is made up for, the last of it once. A run waits for
//! the one before it to end. Old runs go, but for the last few.
//!
//! Must never: begin a run by a clock that most members' clocks contradict, nor by what this node knew
//! before it started, as long as others may know better.

use std::time::Duration;

use gossip_core::fact::Entry;
use gossip_core::id::JobId;
use gossip_core::intent::{Edit, JobIntent};
use gossip_core::moment::WallTime;
use gossip_core::rendezvous;
use gossip_core::schedule::Schedule;
use gossip_core::schedule::run_history::RunHistory;
use gossip_core::slot::Generation;
use gossip_core::spec::{GroupSpec, JobSpec, OnLoss};

use super::requests;
use crate::cluster::Cluster;
use crate::effect::{Effect, Now};
use crate::event::What;
use crate::outbox::{Change, Outbox};
use crate::policy::{dependencies, feasibility, job_status, once, placer};
use crate::view::View;

/// After so long the next in a job's order steps in.
const TURN_MS: u64 = 5000;

/// For so long a node that has just started listens, once it has heard a member, for what was begun
/// or stopped while it was away.
const CAUGHT_UP_AFTER: Duration = Duration::from_secs(3);

/// And for so long it waits to hear one: networks come up later than hosts.
const ALONE_AFTER: Duration = Duration::from_secs(60);

/// How often it is looked again for what is due now, and for what will be: clocks are set.
const LOOK_SOON: Duration = Duration::from_secs(1);

const LOOK_AGAIN: Duration = Duration::from_secs(60);

/// How many runs that are over are kept for people to look at.
const RUNS_KEPT: usize = 10;

/// The most active runs of a CronJob that allows them to overlap.
const OVERLAPPING_MAX: usize = 100;

/// How long a run may take to reach the disk. A slower disk counts as hung.
const RECORDED_WITHIN_S: usize = 20;

/// The most old runs that go at a time.
const REMOVED_MAX: usize = 50;

/// Begins what is due of a job with a schedule, if this is the node to do it.
pub(crate) fn look_at_times(view: View<'_>, now: Now, job: &JobId, out: &mut Outbox) {
    if !view.cluster.state().job(job).is_some_and(JobIntent::is_live) {
        return;
    }
    let Some((_, spec)) = view.cluster.state().spec_of(job) else { return };
    let Some(schedule) = &spec.schedule else { return };
    let next = schedule.next(now.wall).map(|next| next.0.saturating_sub(now.wall.0));
    let mut again = next.map_or(LOOK_AGAIN, Duration::from_millis).min(LOOK_AGAIN);
    let is_in_time = |due: &WallTime| {
        let late_s = now.wall.0.saturating_sub(due.0) / 1000;
        spec.start_deadline_s.is_none_or(|deadline| late_s <= deadline)
    };
    if let Some(due) = due_times(view.cluster, schedule, now.wall).next().filter(is_in_time) {
        let run = JobId::of_run(job, due);
        if view.cluster.state().job(&run).is_none() && !view.scheduler.drives().contains_key(&run) {
            let is_void = |run: &JobId| {
                spec.replaces_runs
                    || job_status::is_over(view.cluster, run)
                    || is_outdated(view, run, spec)
                    || is_stranded(view.cluster, now, run)
            };
            let active_max =
                if spec.pod().is_some_and(|pod| pod.overlaps) { OVERLAPPING_MAX } else { 1 };
            let is_known = |run: &JobId| view.cluster.state().job(run).is_some();
            // A run that this node has just begun is not in the state before it is on disk.
            let is_unrecorded = |due| {
                let run = JobId::of_run(job, due);
                !is_known(&run) && view.scheduler.drives().contains_key(&run)
            };
            if begins(view.cluster, now, job, due)
                && (now.wall.0 > due.0 + 1000 * RECORDED_WITHIN_S as u64
                    || !schedule.past(now.wall).take(RECORDED_WITHIN_S).any(is_unrecorded))
                && (!once::needs_side(spec) || once::is_deciding_side(view.cluster))
                && runs_of(view.cluster, job).filter(|(_, run)| !is_void(run)).count() < active_max
                && !(RunHistory { job: *job, schedule, is_known }).implies(due)
            {
                let mut spec = schedule.run(*job, spec, due);
                if forbids_retries(&spec) {
                    (spec.on_loss, spec.reruns, spec.heal) = (OnLoss::Wait, Some(0), None);
                }
                spec.heal = spec.heal.or(spec.implied_heal());
                begin_run(view.cluster, now, (job, run), &spec, out);
            } else {
                again = again.min(LOOK_SOON);
            }
        }
    }
    out.look_again(*job, now.moment + again);
}

/// The times at which the schedule was due in this cluster, the latest first.
pub(crate) fn due_times<'a>(
    cluster: &'a Cluster,
    schedule: &'a Schedule,
    now: WallTime,
) -> impl Iterator<Item = WallTime> + 'a {
    let origin = cluster.state().restore_origin();
    schedule.past(now).take_while(move |due| origin.is_none_or(|origin| origin.owns_run(*due)))
}

/// Whether a run is awaited on an unreachable node. Later runs go on, unless they need its files.
fn is_stranded(cluster: &Cluster, now: Now, run: &JobId) -> bool {
    // After a partition, the peers return one by one. The run's node may be the next.
    let contact = cluster.contact();
    let is_back =
        |node| contact.is_current(&node, now.moment) && contact.is_behind(&node, now.moment);
    cluster.state().spec_of(run).is_some_and(|(_, spec)| {
        !spec.groups.iter().any(GroupSpec::keeps_files)
            && once::awaited_node(cluster, run).is_some()
            && !cluster.others().any(is_back)
    })
}

/// Marks the last due run of each schedule as done. A restored node that has no peer cannot learn
/// whether it ran after the backup.
pub(crate) fn skip_due_runs(cluster: &Cluster, now: Now, out: &mut Outbox) {
    let state = cluster.state();
    let last_run = |(job, _): (&JobId, _)| {
        Some(JobId::of_run(job, state.spec_of(job)?.1.schedule.as_ref()?.last(now.wall)?))
    };
    let unknown = state.relevant_jobs().filter_map(last_run).filter(|run| state.job(run).is_none());
    let entries: Vec<_> = unknown.map(|job| Entry::Edit { job, edit: Edit::Remove }).collect();
    if !entries.is_empty() {
        out.append(entries);
    }
}

/// Whether it is a CronJob with a `backoffLimit` of 0. Only its runs wait for a lost node, so that
/// the schedule depends on no single one.
fn forbids_retries(spec: &JobSpec) -> bool {
    let mut tasks = spec.groups.iter().flat_map(|group| &group.tasks);
    spec.pod().is_some()
        && spec.on_loss == OnLoss::Replace
        && spec.reruns.is_none()
        && spec.reschedules.is_none()
        && tasks.all(|task| task.restart.is_none())
}

/// Whether this node is to begin now what was due then.
fn begins(cluster: &Cluster, now: Now, job: &JobId, due: WallTime) -> bool {
    let rank = rendezvous::rank(job.as_bytes(), &cluster.me(), &cluster.alive()) as u64;
    let is_its_turn = now.wall.0 >= due.0.saturating_add(rank.saturating_mul(TURN_MS))
        && !cluster.liveness().is_isolated();
    let is_able = cluster.hindrance().is_none()
        && cluster.clock_is_off().is_none()
        && !cluster.is_restored()
        && has_caught_up(cluster, now);
    // Whoever begins a run places it, and no witness would keep a second one from doing so.
    let is_single = placer::waits_for_lost(cluster, job);
    let is_its_turn = if is_single { !placer::leaves_placing(cluster, job) } else { is_its_turn };
    is_its_turn && is_able
}

/// Whether a run waits for a node that no member is, and its job says something else by `now`.
fn is_outdated(view: View<'_>, run: &JobId, now: &JobSpec) -> bool {
    let is_runnable = |group| {
        view.cluster.state().nodes().any(|(node, _)| feasibility::could_run(view, node, group))
    };
    view.cluster.state().spec_of(run).is_some_and(|(_, its)| {
        !its.runs_like(now)
            && !dependencies::has_begun(view.cluster, run, its)
            && !its.groups.iter().all(is_runnable)
    })
}

/// Stops those runs of a job with a schedule that no node has taken yet.
pub(crate) fn call_off_runs(cluster: &Cluster, job: &JobId) -> Vec<Entry> {
    if cluster.state().spec_of(job).is_none_or(|(_, it)| it.schedule.is_none()) {
        return Vec::new();
    }
    let waits = |run: &JobId| {
        !job_status::is_over(cluster, run)
            && cluster
                .state()
                .spec_of(run)
                .is_some_and(|(_, it)| !dependencies::has_begun(cluster, run, it))
    };
    let waiting = runs_of(cluster, job).map(|(_, run)| run).filter(waits);
    waiting.map(|job| Entry::Edit { job, edit: Edit::Stop }).collect()
}

fn has_caught_up(cluster: &Cluster, now: Now) -> bool {
    let by = cluster
        .heard_since()
        .map_or(cluster.started() + ALONE_AFTER, |since| since + CAUGHT_UP_AFTER);
    now.moment >= by || cluster.others().next().is_none()
}

fn begin_run(
    cluster: &Cluster,
    now: Now,
    (job, run): (&JobId, JobId),
    spec: &JobSpec,
    out: &mut Outbox,
) {
    let Ok((hash, blob)) = spec.to_blob() else { return };
    if spec.on_loss == OnLoss::Wait {
        out.request(Change::Pin(run));
    }
    let mut over: Vec<_> =
        runs_of(cluster, job).filter(|(_, run)| job_status::is_over(cluster, run)).collect();
    over.sort_unstable();
    let old = over.len().saturating_sub(RUNS_KEPT - 1).min(REMOVED_MAX);
    let mut entries =
        requests::go_to(cluster, now, run, Generation { counter: 1, spec: hash }, blob, out);
    if spec.replaces_runs {
        let active = runs_of(cluster, job).filter(|(_, run)| !job_status::is_over(cluster, run));
        entries.extend(active.map(|(_, job)| Entry::Edit { job, edit: Edit::Stop }));
    } else {
        entries.extend(call_off_runs(cluster, job));
    }
    let removed = over.into_iter().take(old);
    entries.extend(removed.map(|(_, job)| Entry::Edit { job, edit: Edit::Remove }));
    out.push(Effect::Tell(What::JobSubmitted { job: run, name: spec.name.clone() }));
    out.append(entries);
}

/// The runs of a job that were not removed, with when they were due.
pub(crate) fn runs_of(cluster: &Cluster, job: &JobId) -> impl Iterator<Item = (WallTime, JobId)> {
    let all = cluster.state().relevant_jobs();
    all.filter_map(move |(run, _)| {
        let of = cluster.state().spec_of(run)?.1.run_of.filter(|of| of.job == *job)?;
        Some((of.due, *run))
    })
}

/// The last run of a job with a schedule, whether it goes on or not.
pub(crate) fn last_run(cluster: &Cluster, job: &JobId) -> Option<JobId> {
    // Others have none, and to look for them takes a look at all jobs.
    cluster.state().spec_of(job)?.1.schedule.as_ref()?;
    runs_of(cluster, job).max().map(|(_, run)| run)
}
