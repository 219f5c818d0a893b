//! Removes jobs that said so, once they are over, and those that ended long ago.
//!
//! Docker's `--rm`, for jobs that nobody waits for. Whoever is first in the job's order and
//! whoever ran a task of it do it: one of them is there, and a removal twice is one.
//!
//! What is over and was not removed stays for people to look at, up to a bound: without one a
//! cluster that is given a job each minute would need more memory each day.

use std::time::Duration;

use gossip_core::fact::Entry;
use gossip_core::id::JobId;
use gossip_core::intent::Edit;
use gossip_core::rendezvous;
use gossip_core::spec::{JobKind, JobSpec};
use gossip_core::state::State;

use super::Jobs;
use crate::cluster::Cluster;
use crate::effect::Now;
use crate::outbox::Outbox;
use crate::policy::job_status;

/// The most tasks of jobs that are over of which all nodes keep what became of them.
const KEPT: usize = 100_000;

/// A job needs as much memory beside its tasks as so many of them.
const JOB_WEIGHT: usize = 10;

/// How often it is looked for more.
const LOOK_EVERY: Duration = Duration::from_secs(30);

/// The most jobs that one node removes at a time: each is an edit on its disk.
const REMOVED_MAX: usize = 500;

impl Jobs {
    /// Removes the oldest of the jobs that are over, where there are too many.
    pub(crate) fn tick_remains(&mut self, cluster: &Cluster, now: Now, out: &mut Outbox) {
        if now.moment < self.cleared + LOOK_EVERY {
            return;
        }
        self.cleared = now.moment;
        let counts = (cluster.state().jobs().len(), cluster.state().unfinished_jobs().count());
        if self.clean_at == Some(counts) {
            return;
        }
        let over = cluster
            .state()
            .jobs()
            .filter(|(job, intent)| {
                !intent.removed && (!intent.is_live() || job_status::is_over(cluster, job))
            })
            .filter(|(job, _)| !cluster.state().is_quota(job) && !has_stopped_data(cluster, job));
        let sized = over.map(|(job, intent)| {
            let groups = cluster.state().spec_of(job).map(|(_, spec)| &spec.groups);
            let tasks: usize = groups.into_iter().flatten().map(|it| it.count as usize).sum();
            ((intent.submitted, *job), tasks + JOB_WEIGHT)
        });
        let (old, alive) = (beyond(KEPT, sized.collect()), cluster.alive());
        self.clean_at = old.is_empty().then_some(counts);
        let is_mine = |job: &JobId| rendezvous::rank(job.as_bytes(), &cluster.me(), &alive) == 0;
        let mine = old.into_iter().map(|(_, job)| job).filter(is_mine).take(REMOVED_MAX);
        let edits: Vec<_> = mine.map(|job| Entry::Edit { job, edit: Edit::Remove }).collect();
        if !edits.is_empty() {
            out.append(edits);
        }
    }
}

pub(crate) fn look_at_remains(cluster: &Cluster, job: &JobId, out: &mut Outbox) {
    if is_to_be_cleared(cluster, job) {
        out.append(vec![Entry::Edit { job: *job, edit: Edit::Remove }]);
    }
}

/// Whether removing the job would delete data or forget where it is. Only the user may do that.
fn has_stopped_data(cluster: &Cluster, job: &JobId) -> bool {
    let is_stopped = cluster.state().job(job).is_some_and(|intent| intent.stopped);
    cluster.state().spec_of(job).is_some_and(|(_, spec)| {
        let can_resume = (spec.kind == JobKind::Service || spec.schedule.is_some())
            && cluster.state().job(&State::successor(job)).is_none();
        can_resume
            || is_shown_by_owner(cluster.state(), job, spec)
            || spec.has_anonymous_volumes()
            || (is_stopped && spec.groups.iter().any(|it| it.keeps_files()))
    })
}

/// Whether a container or Kubernetes object takes its state from this job. The owner's deletion
/// removes it. A held job only opens the files of the one before.
fn is_shown_by_owner(state: &State, job: &JobId, spec: &JobSpec) -> bool {
    let next = |job: &JobId| Some(State::successor(job)).filter(|next| state.job(next).is_some());
    spec.document_id().is_some()
        && spec.run_of.is_none()
        && std::iter::successors(next(job), next)
            .all(|later| state.spec_of(&later).is_none_or(|(_, spec)| spec.is_held()))
}

/// Whether it goes when it is stopped, too.
pub(crate) fn is_removed_at_its_end(cluster: &Cluster, job: &JobId) -> bool {
    cluster.state().spec_of(job).is_some_and(|(_, spec)| spec.remove)
}

fn is_to_be_cleared(cluster: &Cluster, job: &JobId) -> bool {
    let is_there = cluster.state().job(job).is_some_and(|intent| !intent.removed);
    // Of a job that is wanted no more nothing is wanted, be it over or stopped.
    if !is_there || !is_removed_at_its_end(cluster, job) || !job_status::is_over(cluster, job) {
        return false;
    }
    rendezvous::rank(job.as_bytes(), &cluster.me(), &cluster.alive()) == 0 || has_run(cluster, job)
}

fn has_run(cluster: &Cluster, job: &JobId) -> bool {
    let Some((_, spec)) = cluster.state().spec_of(job) else { return false };
    spec.slots(job)
        .any(|slot| cluster.state().outcomes(&slot).any(|(rank, _)| rank.node == cluster.me()))
}

/// Those before which there are as many as `most` together, the greatest taken first.
fn beyond<T: Ord + Copy>(most: usize, mut sized: Vec<(T, usize)>) -> Vec<T> {
    sized.sort_unstable();
    let mut sum = 0_usize;
    let later = sized.iter().rev().take_while(|(_, size)| {
        let fits = sum < most;
        sum = sum.saturating_add(*size);
        fits
    });
    let kept = later.count();
    sized[..sized.len() - kept].iter().map(|(it, _)| *it).collect()
}

#[cfg(test)]
mod tests {
    use super::beyond;

    #[test]
    fn the_latest_stay_however_large_the_last_of_them_is() {
        assert_eq!(beyond(10, vec![(1, 3), (2, 3)]), []);
        assert_eq!(beyond(10, vec![(4, 5), (3, 4), (2, 90), (1, 1)]), [1]);
        assert_eq!(beyond(10, vec![(1, 1), (2, 10)]), [1]);
        assert_eq!(beyond(10, vec![(9, 1_000)]), []);
    }
}
