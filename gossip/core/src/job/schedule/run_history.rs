//! Tells that an old run of a schedule has happened, without its tombstone.
//!
//! A run must not start again after the clock is set back. One run in 32 is a marker, chosen by its
//! id, and keeps its tombstone. Any other run is *implied* if enough markers follow it closely: the
//! schedule has passed that time before. An implied run is never started, and needs no tombstone.
//!
//! Several markers are required, so a clock that briefly jumps ahead does not pause the schedule.

use std::collections::VecDeque;

use crate::id::JobId;
use crate::job::schedule::Schedule;
use crate::moment::WallTime;

// All agents must agree on these three.
const MARKER_EVERY: u8 = 32;
const MARKERS_NEEDED: usize = 4;
/// The markers must be among this many due times after the run.
const WINDOW: usize = 320;

/// A run's id is a hash, so runs are found by walking their schedule backwards. The walk ends after
/// this many due times in a row with nothing but markers.
const GAP_MAX: usize = 500;

/// The runs of one job. `is_known` tells whether a run exists or has a tombstone.
#[derive(Debug)]
pub struct RunHistory<'a, F> {
    /// The job with the schedule.
    pub job: JobId,
    /// Its schedule.
    pub schedule: &'a Schedule,
    /// Looks up a run.
    pub is_known: F,
}

fn is_marker(run: &JobId) -> bool {
    run.as_bytes()[0].is_multiple_of(MARKER_EVERY)
}

impl<F: Fn(&JobId) -> bool> RunHistory<'_, F> {
    /// Whether later runs show that the schedule has already passed `due`.
    pub fn implies(&self, due: WallTime) -> bool {
        let later = self.schedule.future(due).take(WINDOW).map(|due| JobId::of_run(&self.job, due));
        later.filter(|run| is_marker(run) && (self.is_known)(run)).nth(MARKERS_NEEDED - 1).is_some()
    }

    /// The known runs up to `now` that need no tombstone.
    pub fn implied(&self, now: WallTime) -> Vec<JobId> {
        let (mut implied, mut markers, mut last_found) = (Vec::new(), VecDeque::new(), 0);
        for (age, due) in self.schedule.past(now).enumerate() {
            if age - last_found > GAP_MAX {
                break;
            }
            let run = JobId::of_run(&self.job, due);
            if !(self.is_known)(&run) {
                continue;
            }
            if is_marker(&run) {
                markers.push_front(age);
                markers.truncate(MARKERS_NEEDED);
            } else {
                last_found = age;
                if markers.get(MARKERS_NEEDED - 1).is_some_and(|marker| age - marker <= WINDOW) {
                    implied.push(run);
                }
            }
        }
        implied
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const START: u64 = 1_800_000_000_000;

    fn minute(number: u64) -> WallTime {
        WallTime(START + number * 60_000)
    }

    fn history<'a>(
        job: JobId,
        schedule: &'a Schedule,
        known: &'a BTreeSet<JobId>,
    ) -> RunHistory<'a, impl Fn(&JobId) -> bool> {
        RunHistory { job, schedule, is_known: |run: &JobId| known.contains(run) }
    }

    #[test]
    fn every_run_stays_known_or_implied_and_few_tombstones_remain() {
        let schedule = Schedule::new("* * * * *".to_owned(), None);
        let (job, mut known) = (JobId::new([1; 16]), BTreeSet::new());
        // With a short outage and a long one.
        let minutes = || (0..1000).chain(1100..2000).chain(3000..4000);
        for number in minutes() {
            known.insert(JobId::of_run(&job, minute(number)));
            if number % 250 == 249 {
                let implied = history(job, &schedule, &known).implied(minute(number));
                known.retain(|run| !implied.contains(run));
            }
        }
        assert!(known.len() < minutes().count() / 4, "{}", known.len());
        let history = history(job, &schedule, &known);
        for due in minutes().step_by(7).map(minute) {
            assert!(known.contains(&JobId::of_run(&job, due)) || history.implies(due), "{due:?}");
        }
        assert!(!history.implies(minute(2500)) && !history.implies(minute(4000)));
    }

    #[test]
    fn a_clock_that_was_briefly_or_far_ahead_does_not_pause_the_schedule() {
        let schedule = Schedule::new("* * * * *".to_owned(), None);
        for job in (0..20).map(|seed| JobId::new([seed; 16])) {
            let minutes = (0..300).chain(330..335).chain(9000..9500);
            let known = minutes.map(|number| JobId::of_run(&job, minute(number))).collect();
            assert!(!history(job, &schedule, &known).implies(minute(300)), "{job}");
        }
    }
}
