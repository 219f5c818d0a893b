//! When a job runs again and again: cron's fields, in a time zone.
//!
//! Part of the spec, and a function of it alone: every node finds the same moments, and names the
//! run that is due at one with the same id. So it does not matter who begins it, nor how many do.
//!
//! Must never: ask this machine for the time or its time zones. The zones are compiled in.

pub mod run_history;

use croner::Cron;
use croner::errors::CronError;
use croner::parser::{CronParser, FixedTimeRule, Seconds, Year};
use jiff::tz::{TimeZone, TimeZoneDatabase};
use jiff::{Timestamp, ZonedDateTime};
use serde::{Deserialize, Serialize};

use crate::id::JobId;
use crate::job::slot::NAME_LENGTH_MAX;
use crate::job::spec::JobSpec;
use crate::moment::WallTime;

/// Of a job that runs only when it is dispatched.
pub const NEVER: &str = "@never";

/// The longest text of either part.
const TEXT_MAX: usize = 256;

/// Some moment from which on every schedule that ever comes due has a next one.
const ONCE: WallTime = WallTime(1_700_000_000_000);

/// What stands behind a run's name.
const STAMP: &str = "-%Y%m%d-%H%M%S";
const STAMP_LENGTH: usize = 16;

/// A rule.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Schedule {
    /// Minute, hour, day of the month, month, day of the week; a sixth one before them is seconds.
    /// Or [`NEVER`].
    pub cron: String,
    /// In which time zone, by its name in the IANA database.
    #[serde(default = "utc")]
    pub time_zone: String,
    /// Since when it holds, by the clock of the node that took it: nothing was due before.
    #[serde(default)]
    pub since: WallTime,
    /// Whether the fields follow Vixie cron instead of croner's defaults. Schedules stored without
    /// this flag keep their run times, on which old and new agents must agree.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub vixie: bool,
}

fn utc() -> String {
    "UTC".to_owned()
}

/// Which run of which job this is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunOf {
    /// The job with the schedule.
    pub job: JobId,
    /// When it was due.
    pub due: WallTime,
}

impl Schedule {
    /// That rule, from whenever it is taken on.
    pub fn new(cron: String, time_zone: Option<String>) -> Self {
        let time_zone = time_zone.unwrap_or_else(utc);
        // Older agents decline a job with the flag, so it is set only where it matters.
        let vixie = cron.len() <= TEXT_MAX && dialects_differ(&cron, &time_zone);
        Self { cron, time_zone, since: WallTime(0), vixie }
    }

    /// Whether it comes due at the same moments.
    pub fn is_like(&self, other: &Self) -> bool {
        (&self.cron, &self.time_zone, self.vixie) == (&other.cron, &other.time_zone, other.vixie)
    }

    /// Whether it never comes due, as it should.
    pub fn is_never(&self) -> bool {
        self.cron == NEVER
    }

    fn read(&self) -> Result<(Cron, TimeZone), String> {
        if self.cron.len() > TEXT_MAX || self.time_zone.len() > TEXT_MAX {
            return Err("the cron expression or time zone is too long".to_owned());
        }
        let cron = if self.vixie { parse_vixie(&self.cron) } else { parse_legacy(&self.cron) };
        let cron = cron.map_err(|bad| format!("invalid cron expression {:?}: {bad}", self.cron))?;
        let zone = TimeZoneDatabase::bundled().get(&self.time_zone);
        let zone = zone.map_err(|_unknown| format!("unknown time zone {:?}", self.time_zone))?;
        Ok((cron, zone))
    }

    /// Why it cannot be one.
    pub fn check(&self) -> Result<(), String> {
        if self.is_never() {
            return Ok(());
        }
        self.read()?;
        self.next(ONCE)
            .map(|_due| ())
            .ok_or_else(|| format!("{:?} never matches a date", self.cron))
    }

    /// When it comes due next after `at`; never, for one that does not check.
    pub fn next(&self, at: WallTime) -> Option<WallTime> {
        self.future(at).next()
    }

    /// All times at which it comes due after `at`.
    pub fn future(&self, mut at: WallTime) -> impl Iterator<Item = WallTime> {
        let rule = self.read().ok();
        std::iter::from_fn(move || {
            let (cron, zone) = rule.as_ref()?;
            at = wall(&cron.find_next_occurrence(&zoned(at, zone.clone())?, false).ok()?)?;
            Some(at)
        })
    }

    /// When it was due last, at `at` or before.
    pub fn last(&self, at: WallTime) -> Option<WallTime> {
        self.past(at).next()
    }

    /// All times at which it was due up to `at`, the latest first.
    pub fn past(&self, mut at: WallTime) -> impl Iterator<Item = WallTime> {
        let rule = self.read().ok();
        std::iter::from_fn(move || {
            let (cron, zone) = rule.as_ref()?;
            // In a repeated hour, croner rounds a fraction of a second up.
            let second = zoned(WallTime(at.0 - at.0 % 1000), zone.clone())?;
            let due = wall(&cron.find_previous_occurrence(&second, true).ok()?)?;
            at = WallTime(due.0.saturating_sub(1));
            (due > self.since).then_some(due)
        })
    }

    /// A moment as people there read it.
    pub fn show(&self, at: WallTime) -> String {
        self.print(at, "%Y-%m-%d %H:%M:%S %Z")
    }

    fn print(&self, at: WallTime, format: &str) -> String {
        let zone = self.read().map_or(TimeZone::UTC, |(_, zone)| zone);
        zoned(at, zone).map(|at| at.strftime(format).to_string()).unwrap_or_default()
    }

    /// What the run that is due at `due` is to be, of a job with this schedule.
    pub fn run(&self, job: JobId, spec: &JobSpec, due: WallTime) -> JobSpec {
        let name = spec.name.chars().take(NAME_LENGTH_MAX - STAMP_LENGTH).collect::<String>();
        JobSpec {
            name: name + &self.print(due, STAMP),
            schedule: None,
            run_of: Some(RunOf { job, due }),
            ..spec.clone()
        }
    }
}

impl JobSpec {
    /// What other jobs call it: a run has the name of the job with the schedule.
    pub fn known_as(&self) -> &str {
        let stamp = if self.run_of.is_some() { STAMP_LENGTH } else { 0 };
        self.name.get(..self.name.len().saturating_sub(stamp)).unwrap_or(&self.name)
    }
}

fn parse_legacy(text: &str) -> Result<Cron, CronError> {
    CronParser::builder().seconds(Seconds::Optional).year(Year::Disallowed).build().parse(text)
}

/// Vixie cron treats a field as a wildcard if it starts with `*`. A wildcard day field means that
/// both day fields must match. A time without wildcards runs exactly once when the clocks change.
fn parse_vixie(text: &str) -> Result<Cron, CronError> {
    let wildcards: Vec<_> = text.split_whitespace().map(|it| it.starts_with(['*', '/'])).collect();
    // A nickname such as `@daily` is the same in both dialects.
    let [time @ .., day, _month, weekday] = wildcards.as_slice() else { return parse_legacy(text) };
    let rule = if time.contains(&true) { FixedTimeRule::NoWildcard } else { FixedTimeRule::All };
    CronParser::builder()
        .seconds(Seconds::Optional)
        .year(Year::Disallowed)
        .sloppy_ranges(true)
        .dom_and_dow(*day || *weekday)
        .fixed_time_rule(rule)
        .build()
        .parse(text)
}

fn dialects_differ(text: &str, time_zone: &str) -> bool {
    let Ok(vixie) = parse_vixie(text) else { return false };
    let Ok(legacy) = parse_legacy(text) else { return true };
    let mut day_fields = text.split_whitespace().rev().step_by(2).take(2);
    let days_differ = day_fields.all(|field| field != "*" && field != "?")
        && vixie.pattern.matches_dom_and_dow() != legacy.pattern.matches_dom_and_dow();
    days_differ || (time_zone != "UTC" && vixie.determine_job_type() != legacy.determine_job_type())
}

fn zoned(at: WallTime, zone: TimeZone) -> Option<ZonedDateTime> {
    let at = Timestamp::from_millisecond(i64::try_from(at.0).ok()?).ok()?;
    Some(ZonedDateTime::new(at, zone))
}

fn wall(at: &ZonedDateTime) -> Option<WallTime> {
    u64::try_from(at.timestamp().as_millisecond()).ok().map(WallTime)
}

#[cfg(test)]
mod tests {
    use std::str::FromStr as _;

    use super::*;
    use crate::job::spec::{JobKind, Program, TaskSpec};

    fn at(text: &str) -> WallTime {
        let at = Timestamp::from_str(text).expect("a time");
        WallTime(u64::try_from(at.as_millisecond()).expect("after 1970"))
    }

    fn of(cron: &str, zone: &str) -> Schedule {
        Schedule::new(cron.to_owned(), Some(zone.to_owned()))
    }

    #[test]
    fn what_is_due_is_due_by_the_clocks_of_the_time_zone() {
        for (cron, zone, from, last, next) in [
            (
                "0 3 * * *",
                "UTC",
                "2026-12-23T12:00:00Z",
                "2026-12-23T03:00:00Z",
                "2026-12-24T03:00:00Z",
            ),
            (
                "0 3 * * *",
                "Europe/Berlin",
                "2026-12-23T12:00:00Z",
                "2026-12-23T02:00:00Z",
                "2026-12-24T02:00:00Z",
            ),
            (
                "*/15 * * * *",
                "UTC",
                "2026-12-23T12:15:00Z",
                "2026-12-23T12:15:00Z",
                "2026-12-23T12:30:00Z",
            ),
            (
                "*/10 * * * * *",
                "UTC",
                "2026-12-23T12:15:11Z",
                "2026-12-23T12:15:10Z",
                "2026-12-23T12:15:20Z",
            ),
            (
                "0 9 * * MON-FRI",
                "UTC",
                "2026-12-26T12:00:00Z",
                "2026-12-25T09:00:00Z",
                "2026-12-28T09:00:00Z",
            ),
            // There is no 2:30 on the day on which the clocks go forward, and one run all the same.
            (
                "30 2 * * *",
                "Europe/Berlin",
                "2026-03-29T00:00:00Z",
                "2026-03-28T01:30:00Z",
                "2026-03-29T01:00:00Z",
            ),
        ] {
            let (schedule, from) = (of(cron, zone), at(from));
            assert_eq!(schedule.last(from), Some(at(last)), "{cron} {zone}");
            assert_eq!(schedule.next(from), Some(at(next)), "{cron} {zone}");
        }
    }

    #[test]
    fn past_times_are_those_that_came_due_also_when_the_clocks_change() {
        for cron in ["* * * * * *", "*/20 * * * *", "30 2 * * *", "0 * * * *", "0 0 1 * *"] {
            for now in ["2026-03-29T01:02:00.5Z", "2026-10-25T01:02:00Z", "2026-10-25T05:00:00Z"] {
                let schedule = of(cron, "Europe/Berlin");
                let mut past: Vec<_> = schedule.past(at(now)).take(200).collect();
                past.reverse();
                let forwards = std::iter::once(past[0]).chain(schedule.future(past[0]));
                let forwards: Vec<_> = forwards.take_while(|due| *due <= at(now)).collect();
                assert_eq!(past, forwards, "{cron} at {now}");
                let recent = Schedule { since: past[196], ..schedule };
                assert_eq!(recent.past(at(now)).count(), 3, "{cron} at {now}");
            }
        }
    }

    #[test]
    fn what_never_comes_due_is_refused() {
        for (cron, zone, why) in [
            ("0 3 * *", "UTC", "cron expression"),
            ("61 3 * * *", "UTC", "cron expression"),
            ("hourly-ish", "UTC", "cron expression"),
            ("0 3 31 2 *", "UTC", "never"),
            ("0 3 * * *", "Mars/Olympus", "Mars/Olympus"),
            (&"1,".repeat(200), "UTC", "long"),
        ] {
            let refused = of(cron, zone).check().expect_err("refused");
            assert!(refused.contains(why), "{cron}: {refused}");
        }
        assert_eq!(of("0 3 29 2 *", "UTC").check(), Ok(()));
        assert_eq!(of("@daily", "Asia/Kathmandu").check(), Ok(()));
        let never = of(NEVER, "UTC");
        let now = at("2026-12-24T00:00:00Z");
        assert_eq!((never.check(), never.next(now), never.last(now)), (Ok(()), None, None));
        let far = WallTime(u64::MAX);
        assert_eq!((of("@daily", "UTC").next(far), of("@daily", "UTC").last(far)), (None, None));
    }

    #[test]
    fn a_run_is_named_after_its_job_and_its_time() {
        let task = TaskSpec::of(Program::process(vec!["true".to_owned()], None));
        let mut spec = JobSpec::of_task("backup".to_owned(), JobKind::Batch, 1, task);
        let schedule = Schedule { since: at("2026-12-23T03:00:00Z"), ..of("0 3 * * *", "UTC") };
        spec.schedule = Some(Box::new(schedule.clone()));
        let job = JobId::new([1; 16]);
        let run = schedule.run(job, &spec, at("2026-12-24T03:00:00Z"));
        assert_eq!((run.name.as_str(), run.check().is_ok()), ("backup-20261224-030000", true));
        spec.name = "x".repeat(NAME_LENGTH_MAX);
        assert!(schedule.run(job, &spec, at("2026-12-24T03:00:00Z")).check().is_ok());
        assert_eq!(schedule.last(at("2026-12-23T12:00:00Z")), None, "that was before it");
    }

    #[test]
    fn new_schedules_follow_vixie_cron() {
        for (cron, zone, from, next) in [
            // 02:30 does not exist in spring, and exists twice in autumn.
            ("30 2,14 28 3 *", "Europe/Berlin", "2027-03-28T00:00:00Z", "2027-03-28T01:00:00Z"),
            ("30 2,14 * * *", "Europe/Berlin", "2027-10-31T00:30:00Z", "2027-10-31T13:30:00Z"),
            ("0 0 1-7 * */7", "UTC", "2026-12-28T00:00:00Z", "2027-01-03T00:00:00Z"),
            ("0 0 1-7 * 0", "UTC", "2026-12-28T00:00:00Z", "2027-01-01T00:00:00Z"),
            ("0/15 * * * *", "UTC", "2026-12-28T00:01:00Z", "2026-12-28T00:15:00Z"),
        ] {
            let (schedule, next) = (of(cron, zone), at(next));
            assert_eq!(schedule.next(at(from)), Some(next), "{cron}");
            assert_eq!(schedule.last(WallTime(next.0 + 5000)), Some(next), "{cron}");
        }
        let autumn = of("30 2,14 * * *", "Europe/Berlin");
        assert_eq!(autumn.last(at("2027-10-31T01:31:00Z")), Some(at("2027-10-31T00:30:00Z")));
    }

    #[test]
    fn stored_schedules_keep_their_run_times() {
        let fields = std::collections::BTreeMap::from([("cron", "0 0 1-7 * */7")]);
        let bytes = crate::codec::to_cbor(&fields).expect("encoded");
        let stored: Schedule = crate::codec::from_cbor(&bytes).expect("decoded");
        assert_eq!(stored.next(at("2026-12-28T00:00:00Z")), Some(at("2027-01-01T00:00:00Z")));
    }

    #[test]
    fn only_schedules_that_older_agents_would_misread_raise_the_spec_version() {
        let version = |cron: &str, zone: &str| {
            let task = TaskSpec::of(Program::process(vec!["true".to_owned()], None));
            let mut spec = JobSpec::of_task("backup".to_owned(), JobKind::Batch, 1, task);
            spec.schedule = Some(Box::new(of(cron, zone)));
            JobSpec::from_blob(&spec.to_blob().expect("encoded").1).expect("decoded").version
        };
        for cron in ["@daily", "30 2 * * *", "*/5 * * * *", "0 0 */2 * *", "0 9 * * MON-FRI"] {
            assert!(version(cron, "Europe/Berlin") <= 20, "{cron}");
        }
        assert!(version("30 2,14 * * *", "UTC") <= 20);
        for cron in ["30 2,14 * * *", "0 0 1-7 * */7", "0/15 * * * *"] {
            assert!(version(cron, "Europe/Berlin") > 20, "{cron}");
        }
    }
}
