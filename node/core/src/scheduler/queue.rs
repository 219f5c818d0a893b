//! Lines: jobs that wait for room, and whose turn it is to ask for it.
//!
//!     join ─▶ line of those who ask the same ─▶ next: who matters most,
//!      ▲                                        of those the oldest ─▶ a tender
//!      └──────── declined: the whole line waits, until room is freed ◀──────┘
//!
//! What one of a line is declined the others would be, too. So a queue of ten
//! thousand costs no more tenders than a queue of one, and freed room goes to whoever
//! has waited longest. Several may ask at a time while room is found. An array that got
//! some of what it wants goes to the end: a large one does not keep small ones waiting.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use gossip_core::id::JobId;
use gossip_core::moment::{Moment, WallTime};

/// The first pause after a line was declined; it doubles.
pub const RETRY_FIRST: Duration = Duration::from_millis(250);

/// The longest pause at first; freed room cuts it short.
pub const RETRY_MAX: Duration = Duration::from_secs(5);

/// After so many refusals without any change, a line waits for one. It still asks at this interval,
/// because no node announces that a host path or a port has become available.
const REFUSALS_MAX: u32 = 40;
const RETRY_UNCHANGED: Duration = Duration::from_secs(60);

/// The pause after room was freed somewhere: gathers several such news.
pub const RETRY_POKED: Duration = Duration::from_millis(5);

/// How many of a line ask at a time as long as nobody was declined, and at most later.
const ASKING_MAX: usize = 16;

/// The most tenders of all lines at a time: each has every member look at it.
const TENDERS_MAX: usize = 64;

/// When it is a job's turn: the greater priority comes first, then the older one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Turn {
    /// How much it matters.
    pub priority: Reverse<u8>,
    /// Since when it waits.
    pub since: WallTime,
}

/// How a tender ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Told {
    /// Everything that was called is taken.
    Taken,
    /// Some of it is taken, the rest by nobody.
    Partly,
    /// Nobody took any of it.
    Declined,
    /// It was called too late, or called off: that says nothing of room.
    Nothing,
}

/// Those who ask for the same.
#[derive(Clone, Debug)]
struct Line {
    waiting: BTreeSet<(Turn, JobId)>,
    asking: usize,
    /// How many may ask at a time.
    may_ask: usize,
    next: Moment,
    pause: Option<Duration>,
    refusals: u32,
    /// Room was freed while somebody asked: it may have been declined before.
    poked: bool,
    /// No freed room brings its turn before then.
    not_before: Moment,
}

impl Default for Line {
    fn default() -> Self {
        let (waiting, next) = (BTreeSet::new(), Moment(0));
        Self {
            waiting,
            asking: 0,
            may_ask: ASKING_MAX,
            next,
            pause: None,
            refusals: 0,
            poked: false,
            not_before: next,
        }
    }
}

impl Line {
    /// Whether one more of it may ask, once its pause is over.
    fn may_go_on(&self) -> bool {
        !self.waiting.is_empty() && self.asking < self.may_ask
    }
}

/// All lines of the jobs that this node drives.
#[derive(Clone, Debug, Default)]
pub struct Lines {
    lines: BTreeMap<String, Line>,
    /// In which line each stands, and where.
    places: BTreeMap<JobId, (String, Turn)>,
    asking: BTreeSet<JobId>,
}

impl Lines {
    /// `job` waits for room among those who ask `what`, and matter as much.
    pub fn join(&mut self, job: JobId, turn: Turn, what: String) {
        if self.asking.contains(&job) || self.places.get(&job).is_some_and(|(it, _)| *it == what) {
            return;
        }
        self.leave(&job);
        let line = self.lines.entry(what.clone()).or_default();
        line.waiting.insert((turn, job));
        if std::mem::take(&mut line.refusals) >= REFUSALS_MAX {
            line.next = line.not_before;
        }
        self.places.insert(job, (what, turn));
    }

    /// Whether `job` stands in one, or asks.
    pub fn has(&self, job: &JobId) -> bool {
        self.places.contains_key(job)
    }

    /// Whether nobody stands in a line with `job`.
    pub fn is_alone(&self, job: &JobId) -> bool {
        let line = self.places.get(job).and_then(|(what, _)| self.lines.get(what));
        line.is_none_or(|it| it.waiting.len() + it.asking == 1)
    }

    /// Whose turn it is now.
    pub fn asking(&self) -> &BTreeSet<JobId> {
        &self.asking
    }

    /// `job` needs nothing more.
    pub fn leave(&mut self, job: &JobId) {
        let Some((what, turn)) = self.places.remove(job) else { return };
        let Some(line) = self.lines.get_mut(&what) else { return };
        line.waiting.remove(&(turn, *job));
        line.asking -= usize::from(self.asking.remove(job));
        if line.waiting.is_empty() && line.asking == 0 {
            self.lines.remove(&what);
        }
    }

    /// Whose turn it is: it asks from now on, until its tender ended or it leaves.
    pub fn next(&mut self, now: Moment) -> Option<JobId> {
        if self.asking.len() >= TENDERS_MAX {
            return None;
        }
        let able = self.lines.values_mut().filter(|it| it.next <= now && it.may_go_on());
        let line = able.min_by_key(|it| it.waiting.first().copied())?;
        let (_, job) = line.waiting.pop_first()?;
        line.asking += 1;
        self.asking.insert(job);
        Some(job)
    }

    /// The tender of `job` ended. It stands in its line again, until it leaves.
    pub fn ended(&mut self, now: Moment, job: &JobId, told: Told) {
        let Some((what, turn)) = self.places.get_mut(job) else { return };
        let Some(line) = self.lines.get_mut(what).filter(|_| self.asking.remove(job)) else {
            return;
        };
        match told {
            Told::Taken => {
                line.pause = None;
                line.may_ask = (line.may_ask * 2).min(ASKING_MAX);
            }
            Told::Nothing => line.next = line.next.max(now + RETRY_POKED),
            Told::Partly | Told::Declined if std::mem::take(&mut line.poked) => {
                (line.pause, line.may_ask) = (None, 1);
                line.next = now + RETRY_POKED;
            }
            Told::Partly | Told::Declined => {
                line.refusals = line
                    .pause
                    .filter(|_| told == Told::Declined)
                    .map_or(0, |_| line.refusals.saturating_add(1));
                let longest =
                    if line.refusals < REFUSALS_MAX { RETRY_MAX } else { RETRY_UNCHANGED };
                let pause = line.pause.map_or(RETRY_FIRST, |last| (last * 2).min(longest));
                (line.pause, line.may_ask) = (Some(pause), 1);
                line.next = now + pause + apart(job, pause);
            }
        }
        if let (Told::Partly, Some((last, _))) = (told, line.waiting.last()) {
            turn.since = turn.since.max(WallTime(last.since.0.saturating_add(1)));
        }
        line.asking -= 1;
        line.waiting.insert((*turn, *job));
    }

    /// Room was held for `job` in vain. That kept others out, and it is no news that it is free again.
    pub fn hold_back(&mut self, now: Moment, job: &JobId) {
        if let Some(line) = self.places.get(job).and_then(|(what, _)| self.lines.get_mut(what)) {
            line.not_before = now + RETRY_FIRST + apart(job, RETRY_FIRST);
            line.next = line.next.max(line.not_before);
        }
    }

    /// Room was freed somewhere: the oldest of each line asks soon.
    pub fn poke(&mut self, now: Moment) {
        for line in self.lines.values_mut() {
            line.poked = line.asking > 0;
            line.pause = None;
            line.next = line.next.min(now + RETRY_POKED).max(line.not_before);
        }
    }

    /// When somebody has a turn next.
    pub fn deadline(&self) -> Option<Moment> {
        if self.asking.len() >= TENDERS_MAX {
            return None;
        }
        self.lines.values().filter(|it| it.may_go_on()).map(|line| line.next).min()
    }
}

/// Two gangs that hold from each other what both need must not come back in the same moment.
fn apart(job: &JobId, pause: Duration) -> Duration {
    pause * u32::from(job.as_bytes()[0]) / 512
}

#[cfg(test)]
mod tests {
    use super::*;

    fn job(n: u8) -> JobId {
        JobId::new([n; 16])
    }

    fn turn(since: u8) -> Turn {
        Turn { priority: Reverse(50), since: WallTime(since.into()) }
    }

    fn lines(count: u8) -> Lines {
        let mut lines = Lines::default();
        for n in (1..=count).rev() {
            lines.join(job(n), turn(n), "1 cpu".to_owned());
        }
        lines
    }

    #[test]
    fn who_matters_more_comes_first_though_others_wait_for_longer() {
        let mut lines = lines(3);
        let important = Turn { priority: Reverse(80), ..turn(9) };
        lines.join(job(9), important, "1 cpu, at 80".to_owned());
        assert_eq!(lines.next(Moment(0)), Some(job(9)));
        assert_eq!(lines.next(Moment(0)), Some(job(1)));
        lines.ended(Moment(0), &job(1), Told::Declined);
        lines.ended(Moment(0), &job(9), Told::Declined);
        lines.poke(Moment(10));
        assert_eq!(lines.next(Moment(15)), Some(job(9)));
    }

    #[test]
    fn the_oldest_ask_first_and_a_few_at_a_time() {
        let mut lines = lines(100);
        let turns: Vec<_> = std::iter::from_fn(|| lines.next(Moment(0))).collect();
        assert_eq!(turns, (1..=16).map(job).collect::<Vec<_>>());
        lines.ended(Moment(0), &job(1), Told::Taken);
        lines.leave(&job(1));
        assert_eq!((lines.next(Moment(0)), lines.next(Moment(0))), (Some(job(17)), None));
    }

    #[test]
    fn one_that_is_declined_speaks_for_its_line_and_not_for_others() {
        let mut lines = lines(3);
        lines.join(job(9), turn(9), "a label".to_owned());
        assert_eq!(lines.next(Moment(0)), Some(job(1)));
        let mut pauses = Vec::new();
        let mut now = Moment(0);
        for _ in 0..6 {
            lines.ended(now, &job(1), Told::Declined);
            if lines.next(now) == Some(job(9)) {
                lines.ended(now, &job(9), Told::Taken);
                lines.leave(&job(9));
            }
            let next = lines.deadline().expect("it is tried again");
            pauses.push(next.0 - now.0);
            now = next;
            assert_eq!((lines.next(now), lines.next(now)), (Some(job(1)), None), "one is enough");
        }
        assert_eq!(pauses, [250, 500, 1001, 2003, 4007, 5009]);
        lines.poke(now);
        lines.ended(now, &job(1), Told::Declined);
        assert_eq!(lines.deadline(), Some(now + RETRY_POKED), "it may have been declined before");
        assert_eq!(lines.next(now + RETRY_POKED), Some(job(1)));
        lines.ended(now, &job(1), Told::Taken);
        lines.leave(&job(1));
        let next = std::iter::from_fn(|| lines.next(now + RETRY_POKED)).count();
        assert_eq!(next, 2, "there is room");
    }

    #[test]
    fn who_got_some_waits_behind_the_others_for_more() {
        let mut lines = lines(3);
        let mut turns = Vec::new();
        let mut now = Moment(0);
        lines.next(now);
        for _ in 0..6 {
            lines.ended(now, &job(turns.last().copied().unwrap_or(1)), Told::Partly);
            now = lines.deadline().expect("it goes on");
            let next = lines.next(now).expect("somebody's turn");
            turns.push(next.as_bytes()[0]);
        }
        assert_eq!(turns, [2, 3, 1, 2, 3, 1]);
    }

    #[test]
    fn a_call_that_came_too_late_is_no_refusal() {
        let mut lines = lines(1);
        assert_eq!(lines.next(Moment(200)), Some(job(1)));
        lines.ended(Moment(200), &job(1), Told::Nothing);
        assert_eq!(lines.deadline(), Some(Moment(205)));
        assert_eq!(lines.next(Moment(205)), Some(job(1)));
        lines.ended(Moment(205), &job(1), Told::Declined);
        assert_eq!(lines.deadline(), Some(Moment(455)));
    }

    #[test]
    fn who_leaves_or_changes_its_mind_is_in_no_old_line() {
        let mut lines = lines(2);
        assert_eq!(lines.next(Moment(0)), Some(job(1)));
        lines.leave(&job(1));
        lines.join(job(2), turn(2), "2 cpus".to_owned());
        assert_eq!(lines.next(Moment(0)), Some(job(2)));
        lines.leave(&job(2));
        assert!(lines.lines.is_empty() && lines.places.is_empty() && lines.asking.is_empty());
    }
}
