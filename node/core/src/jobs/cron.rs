//! Timing: the runs of jobs with a schedule.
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
use gossip_core::id::{JobId, NodeId};
use gossip_core::intent::{Edit, JobIntent};
use gossip_core::moment::WallTime;
use gossip_core::rendezvous;
use gossip_core::slot::Generation;
use gossip_core::spec::{JobSpec, OnLoss};

use super::Core;
use crate::effect::{Effect, Now};
use crate::event::What;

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

/// The most old runs that go at a time.
const REMOVED_MAX: usize = 50;

/// Clocks that are this far apart are not set by the same time.
const CLOCK_ODD_MS: i64 = 60_000;

/// Those who are connected tell theirs more often. The others of a large cluster have no say: what
/// they told may be from before this node's clock was set.
const CLOCK_SEEN_FOR: Duration = Duration::from_secs(45);

impl Core {
    /// Begins what is due of a job with a schedule, if this is the node to do it.
    pub(super) fn look_at_times(&mut self, now: Now, job: &JobId, out: &mut Vec<Effect>) {
        if !self.state.job(job).is_some_and(JobIntent::is_live) {
            return;
        }
        let Some((_, spec)) = self.state.spec_of(job) else { return };
        let Some(schedule) = &spec.schedule else { return };
        let next = schedule.next(now.wall).map(|next| next.0.saturating_sub(now.wall.0));
        let mut again = next.map_or(LOOK_AGAIN, Duration::from_millis).min(LOOK_AGAIN);
        if let Some(due) = schedule.last(now.wall) {
            let run = JobId::of_run(job, due);
            if self.state.job(&run).is_none() && !self.drives.contains_key(&run) {
                let is_void = |run: &JobId| self.is_over(run) || self.is_outdated(run, spec);
                if self.begins(now, job, due) && self.runs_of(job).all(|(_, run)| is_void(&run)) {
                    let spec = schedule.run(*job, spec, due);
                    self.begin_run(now, (job, run), &spec, out);
                } else {
                    again = again.min(LOOK_SOON);
                }
            }
        }
        self.look_again(*job, now.moment + again);
    }

    /// Whether this node is to begin now what was due then.
    fn begins(&self, now: Now, job: &JobId, due: WallTime) -> bool {
        let rank = rendezvous::rank(job.as_bytes(), &self.me, &self.alive()) as u64;
        let is_its_turn = now.wall.0 >= due.0.saturating_add(rank.saturating_mul(TURN_MS));
        let is_able =
            self.hindrance().is_none() && self.clock_is_off().is_none() && self.has_caught_up(now);
        // Whoever begins a run places it, and no witness would keep a second one from doing so.
        let is_single = self.waits_for_lost(job);
        let is_its_turn = if is_single { !self.leaves_placing(job) } else { is_its_turn };
        is_its_turn && is_able
    }

    /// Whether a run waits for a node that no member is, and its job says something else by `now`.
    fn is_outdated(&self, run: &JobId, now: &JobSpec) -> bool {
        let is_runnable = |group| self.state.nodes().any(|(node, _)| self.could_run(node, group));
        self.state.spec_of(run).is_some_and(|(_, its)| {
            !its.runs_like(now) && !self.has_begun(run, its) && !its.groups.iter().all(is_runnable)
        })
    }

    /// Stops those runs of a job with a schedule that no node has taken yet.
    pub(super) fn call_off_runs(&self, job: &JobId) -> Vec<Entry> {
        if self.state.spec_of(job).is_none_or(|(_, it)| it.schedule.is_none()) {
            return Vec::new();
        }
        let waits = |run: &JobId| {
            !self.is_over(run)
                && self.state.spec_of(run).is_some_and(|(_, it)| !self.has_begun(run, it))
        };
        let waiting = self.runs_of(job).map(|(_, run)| run).filter(waits);
        waiting.map(|job| Entry::Edit { job, edit: Edit::Stop }).collect()
    }

    fn has_caught_up(&self, now: Now) -> bool {
        let by =
            self.heard_since.map_or(self.started + ALONE_AFTER, |since| since + CAUGHT_UP_AFTER);
        now.moment >= by || self.others().next().is_none()
    }

    fn begin_run(
        &mut self,
        now: Now,
        (job, run): (&JobId, JobId),
        spec: &JobSpec,
        out: &mut Vec<Effect>,
    ) {
        let Ok((hash, blob)) = spec.to_blob() else { return };
        if spec.on_loss == OnLoss::Wait {
            self.seats.take(run);
        }
        let mut over: Vec<_> = self.runs_of(job).filter(|(_, run)| self.is_over(run)).collect();
        over.sort_unstable();
        let old = over.len().saturating_sub(RUNS_KEPT - 1).min(REMOVED_MAX);
        let mut entries = self.go_to(now, run, Generation { counter: 1, spec: hash }, blob);
        entries.extend(self.call_off_runs(job));
        let removed = over.into_iter().take(old);
        entries.extend(removed.map(|(_, job)| Entry::Edit { job, edit: Edit::Remove }));
        out.push(Effect::Tell(What::JobSubmitted { job: run, name: spec.name.clone() }));
        self.append(entries, out);
    }

    /// The runs of a job that were not removed, with when they were due.
    fn runs_of(&self, job: &JobId) -> impl Iterator<Item = (WallTime, JobId)> {
        let all = self.state.jobs().filter(|(_, intent)| !intent.removed);
        all.filter_map(move |(run, _)| {
            let of = self.state.spec_of(run)?.1.run_of.filter(|of| of.job == *job)?;
            Some((of.due, *run))
        })
    }

    /// The last run of a job with a schedule, whether it goes on or not.
    pub fn last_run(&self, job: &JobId) -> Option<JobId> {
        // Others have none, and to look for them takes a look at all jobs.
        self.state.spec_of(job)?.1.schedule.as_ref()?;
        self.runs_of(job).max().map(|(_, run)| run)
    }

    /// Another node says what its clock shows.
    pub(super) fn compare_clocks(&mut self, now: Now, node: NodeId, theirs: WallTime) {
        if theirs != WallTime::default() {
            let ahead = i128::from(theirs.0) - i128::from(now.wall.0);
            self.clocks.insert(node, (i64::try_from(ahead).unwrap_or(i64::MAX), now.moment));
        }
    }

    /// How far most members' clocks are ahead of this one, in milliseconds, where that is odd.
    pub fn clock_is_off(&self) -> Option<i64> {
        let alive = self.alive();
        let clocks = self.clocks.iter().filter(|(node, _)| alive.contains(node));
        let mut clocks: Vec<_> = clocks.map(|(_, clock)| *clock).collect();
        let last = clocks.iter().map(|(_, at)| *at).max()?;
        clocks.retain(|(_, at)| last.since(*at) <= CLOCK_SEEN_FOR);
        let ahead = clocks.iter().map(|(ahead, _)| *ahead);
        let mut odd: Vec<_> = ahead.filter(|it| it.saturating_abs() > CLOCK_ODD_MS).collect();
        odd.sort_unstable();
        (odd.len() * 2 > clocks.len() + 1).then(|| odd[odd.len() / 2])
    }
}
