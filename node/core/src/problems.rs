//! Problems: what is wrong in a cluster, since when, and what to do about it.
//!
//! A [`Condition`] is what one observation finds. It becomes a [`Problem`] once it has lasted for its
//! delay, so that starts, updates and drains raise none.

mod effects;

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use gossip_core::id::JobId;
use gossip_core::moment::{Moment, WallTime};
use serde::{Deserialize, Serialize};

pub use self::effects::{Effect, attribute};
use crate::effect::Now;

/// How many causes one problem names. The others are counted.
const CAUSES_MAX: usize = 3;
const CAUSE_BYTES_MAX: usize = 600;

/// The delay of a condition that planned work causes, such as fetching an image or copying a volume.
pub const PLANNED_WORK: Duration = Duration::from_secs(300);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// An application is down, or data is at risk.
    Critical,
    Warning,
}

impl Severity {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Critical => "critical",
            Self::Warning => "warning",
        }
    }
}

macro_rules! codes {
    ($($variant:ident $name:literal $severity:ident $delay_s:literal,)*) => {
        /// The kind of a problem. The spellings are stable.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        pub enum Code {
            $(#[serde(rename = $name)] $variant,)*
            /// The message of `starling alert test`. It is never listed.
            #[serde(rename = "test")]
            Test,
            /// A code of a later version.
            #[serde(rename = "unknown", other)]
            Unknown,
        }

        impl Code {
            pub const ALL: &[Self] = &[$(Self::$variant,)*];

            pub fn as_str(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                    Self::Test => "test",
                    Self::Unknown => "unknown",
                }
            }

            pub fn severity(self) -> Severity {
                match self {
                    $(Self::$variant => Severity::$severity,)*
                    Self::Test | Self::Unknown => Severity::Warning,
                }
            }

            /// How long a condition must last before it is listed.
            fn delay(self) -> Duration {
                Duration::from_secs(match self {
                    $(Self::$variant => $delay_s,)*
                    Self::Test | Self::Unknown => 0,
                })
            }
        }
    };
}

codes! {
    NodeLost "node_lost" Critical 10,
    NodeRemoved "node_removed" Critical 0,
    DuplicateIdentity "duplicate_identity" Critical 0,
    DiskFull "disk_full" Critical 0,
    DiskHung "disk_hung" Critical 0,
    DiskReadOnly "disk_read_only" Critical 0,
    VolumeMissing "volume_missing" Critical 0,
    VolumeSplit "volume_split" Critical 0,
    BackupDamaged "backup_damaged" Critical 0,
    TunnelDown "tunnel_down" Critical 0,
    PortTaken "port_taken" Critical 3,
    IngressRestricted "ingress_restricted" Critical 0,
    TaskCrashing "task_crashing" Critical 0,
    TaskFailed "task_failed" Critical 10,
    TaskUnhealthy "task_unhealthy" Critical 0,
    TaskPending "task_pending" Critical 20,
    JobWaiting "job_waiting" Warning 20,
    RolloutStuck "rollout_stuck" Warning 15,
    UpdateFailed "update_failed" Warning 0,
    SourceFailed "source_failed" Warning 0,
    ScheduledRunFailed "scheduled_run_failed" Warning 0,
    ScheduledRunMissed "scheduled_run_missed" Warning 10,
    NodeFlapping "node_flapping" Warning 0,
    MemoryPressure "memory_pressure" Warning 0,
    PidPressure "pid_pressure" Warning 0,
    DiskFilling "disk_filling" Warning 0,
    DiskFailing "disk_failing" Warning 0,
    VolumeDegraded "volume_degraded" Warning 15,
    VolumeFilling "volume_filling" Warning 0,
    NoFailover "no_failover" Warning 30,
    RequirementMissing "requirement_missing" Warning 0,
    TiebreakerFailing "tiebreaker_failing" Warning 0,
    RebootHalted "reboot_halted" Warning 0,
    BackupFailed "backup_failed" Warning 0,
    BackupLate "backup_late" Warning 0,
    BackupForked "backup_forked" Warning 0,
    BackupTooSlow "backup_too_slow" Warning 0,
    Drill "drill" Warning 0,
    CertificateExpiring "certificate_expiring" Warning 0,
    CertificateMissing "certificate_missing" Warning 0,
    NetworkFault "network_fault" Warning 10,
    ClockSkew "clock_skew" Warning 0,
    UpgradeFailed "upgrade_failed" Warning 0,
    UpgradeStuck "upgrade_stuck" Warning 600,
    VersionSkew "version_skew" Warning 5,
    Conflict "conflict" Warning 0,
    ObjectMissing "object_missing" Warning 0,
    InvalidRecords "invalid_records" Warning 0,
    AlertUndelivered "alert_undelivered" Warning 0,
    SyslogFailing "syslog_failing" Warning 10,
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    pub code: Code,
    pub severity: Severity,
    /// The job, node, volume or other thing that has it.
    pub subject: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job: Option<JobId>,
    /// The Compose project that it concerns.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
    /// The name of the node that has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// When it began, or when the reporting agent first saw it.
    pub since: WallTime,
    pub cause: String,
    /// The next step.
    pub hint: String,
    /// The name of the failed node of which this is an effect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub caused_by: Option<String>,
    /// Of a node's failure: the problems that follow from it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub effects: Vec<Effect>,
}

/// Identifies a problem while its cause changes.
pub type Key = (Code, String, Option<String>);

impl Problem {
    /// `CODE SUBJECT`, with the node if that is not the subject.
    pub fn title(&self) -> String {
        match self.node.as_ref().filter(|node| **node != self.subject) {
            Some(node) => format!("{} {} on {node}", self.code, self.subject),
            None => format!("{} {}", self.code, self.subject),
        }
    }

    pub fn key(&self) -> Key {
        (self.code, self.subject.clone(), self.node.clone())
    }
}

/// Something that is wrong now.
#[derive(Clone, Debug)]
pub struct Condition {
    problem: Problem,
    /// Which part of the subject has it, such as one replica. Each part has its own delay.
    part: String,
    delay: Duration,
    warning: Option<String>,
    /// The names of the nodes whose failure would explain it.
    suspects: Vec<String>,
}

impl Condition {
    pub fn new(code: Code, subject: &str, cause: String, hint: impl Into<String>) -> Self {
        let problem = Problem {
            code,
            severity: code.severity(),
            subject: subject.to_owned(),
            namespace: None,
            job: None,
            project: None,
            node: None,
            since: WallTime(u64::MAX),
            cause,
            hint: hint.into(),
            caused_by: None,
            effects: Vec::new(),
        };
        Self {
            problem,
            part: String::new(),
            delay: code.delay(),
            warning: None,
            suspects: Vec::new(),
        }
    }

    /// One that `status` also has among its warnings, which have the form `CAUSE; NEXT STEP`.
    /// `hint` is for a warning without a next step.
    pub fn of_warning(code: Code, subject: &str, warning: String, hint: &str) -> Self {
        let parts = warning.split_once("; fix: ").or_else(|| warning.split_once("; "));
        let (cause, hint) = parts.unwrap_or((&warning, hint));
        Self::new(code, subject, cause.to_owned(), hint).with_warning(warning)
    }

    pub fn with_warning(self, warning: String) -> Self {
        Self { warning: Some(warning), ..self }
    }

    pub fn on_node(mut self, node: &str) -> Self {
        self.problem.node = Some(node.to_owned());
        self
    }

    pub fn in_namespace(mut self, namespace: &str) -> Self {
        self.problem.namespace = Some(namespace.to_owned());
        self
    }

    pub fn of_job(mut self, job: JobId, namespace: &str) -> Self {
        self.problem.job = Some(job);
        self.in_namespace(namespace)
    }

    pub fn due_to(self, suspects: Vec<String>) -> Self {
        Self { suspects, ..self }
    }

    pub fn in_project(mut self, project: Option<&str>) -> Self {
        self.problem.project = project.map(str::to_owned);
        self
    }

    pub fn of_part(self, part: String) -> Self {
        Self { part, ..self }
    }

    pub fn after(self, delay: Duration) -> Self {
        Self { delay, ..self }
    }

    /// For a start time that the replicated state records.
    pub fn since(mut self, since: WallTime) -> Self {
        self.problem.since = since;
        self
    }

    pub fn problem(&self) -> &Problem {
        &self.problem
    }

    pub fn warning(&self) -> Option<&str> {
        self.warning.as_deref()
    }
}

#[derive(Clone, Copy, Debug)]
struct Seen {
    first: Moment,
    since: WallTime,
    /// Once listed, it keeps its start time, and stays listed even if its delay grows.
    is_listed: bool,
}

/// Remembers since when each condition has been observed without a break.
#[derive(Debug, Default)]
pub struct Tracker(BTreeMap<(Key, String), Seen>);

impl Tracker {
    /// Takes all current conditions, and returns those that have lasted.
    pub fn observe(&mut self, now: Now, conditions: &[Condition]) -> Vec<Problem> {
        let (before, mut listed) = (std::mem::take(&mut self.0), Vec::new());
        for Condition { problem, part, delay, .. } in conditions {
            let key = (problem.key(), part.clone());
            let fresh = Seen { first: now.moment, since: now.wall, is_listed: false };
            let mut seen = self.0.get(&key).or_else(|| before.get(&key)).copied().unwrap_or(fresh);
            if !seen.is_listed {
                seen.since = seen.since.min(problem.since);
            }
            seen.since = seen.since.min(now.wall);
            seen.is_listed |= now.moment.since(seen.first) >= *delay;
            listed.extend(seen.is_listed.then(|| Problem { since: seen.since, ..problem.clone() }));
            self.0.insert(key, seen);
        }
        merge(listed)
    }
}

/// Makes one problem of those with the same key, and puts the critical ones first.
pub fn merge(problems: Vec<Problem>) -> Vec<Problem> {
    let mut all = BTreeMap::<_, (Problem, Vec<String>)>::new();
    for problem in problems {
        let (since, cause) = (problem.since, problem.cause.clone());
        let (first, causes) =
            all.entry((problem.severity, problem.key())).or_insert((problem, Vec::new()));
        first.since = first.since.min(since);
        if !causes.iter().take(CAUSES_MAX).any(|known| *known == cause) {
            causes.push(cause);
        }
    }
    let join = |(problem, mut causes): (Problem, Vec<String>)| {
        let others = causes.split_off(causes.len().min(CAUSES_MAX)).len();
        let mut cause = causes.join("; ");
        cause.truncate(cause.floor_char_boundary(CAUSE_BYTES_MAX));
        cause.extend((others > 0).then(|| format!("; and {others} more")));
        Problem { cause, ..problem }
    };
    all.into_values().map(join).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Now {
        Now { moment: Moment(seconds * 1000), wall: WallTime(seconds * 1000) }
    }

    fn pending(replica: u32) -> Condition {
        Condition::new(Code::TaskPending, "web", format!("web.{replica} waits"), "why")
            .of_part(replica.to_string())
    }

    #[test]
    fn a_condition_is_listed_after_its_delay_with_its_start_time() {
        let mut tracker = Tracker::default();
        assert_eq!(tracker.observe(at(100), &[pending(1)]), []);
        assert_eq!(tracker.observe(at(119), &[pending(1)]), []);
        let listed = tracker.observe(at(120), &[pending(1)]);
        assert_eq!(listed.iter().map(|problem| problem.since).collect::<Vec<_>>(), [at(100).wall]);
        assert_eq!(tracker.observe(at(121), &[pending(1).after(PLANNED_WORK)]), listed);
        assert_eq!(tracker.observe(at(122), &[]), []);
        assert_eq!(tracker.observe(at(123), &[pending(1)]), [], "the delay starts again");
    }

    #[test]
    fn a_listed_problem_keeps_its_start_time_when_the_estimate_changes() {
        let mut tracker = Tracker::default();
        let estimated = |since| [pending(1).since(WallTime(since))];
        assert_eq!(tracker.observe(at(100), &estimated(90_500)), []);
        let listed = tracker.observe(at(120), &estimated(90_001));
        assert_eq!(listed[0].since, WallTime(90_001));
        assert_eq!(tracker.observe(at(121), &estimated(89_999)), listed);
    }

    #[test]
    fn replicas_that_are_replaced_in_turn_are_no_problem() {
        let mut tracker = Tracker::default();
        for second in 0..100 {
            assert_eq!(tracker.observe(at(second.into()), &[pending(second / 10)]), []);
        }
    }

    #[test]
    fn replicas_share_one_problem_and_critical_ones_come_first() {
        let conflict = Condition::new(Code::Conflict, "cluster", "two changes".into(), "choose");
        let replicas = (1..=5).map(|replica| pending(replica).after(Duration::ZERO));
        let all: Vec<_> = [conflict].into_iter().chain(replicas).collect();
        let listed = Tracker::default().observe(at(1), &all);
        let codes: Vec<_> = listed.iter().map(|problem| problem.code).collect();
        assert_eq!(codes, [Code::TaskPending, Code::Conflict]);
        assert!(listed[0].cause.contains("web.3") && listed[0].cause.contains("2 more"));
    }
}
