//! How a task is asked whether it is well, and what it last answered.
//!
//! The words and their defaults are Docker's. A job may leave a field to its image, where
//! that has a check of its own, or do without any check. What comes of the asking is part of
//! the task's claim, and written down only when it changes.

use serde::{Deserialize, Serialize};

/// Precedes the output of a check, which ends the description of a failure.
pub const CHECK_OUTPUT: &str = "; check output: ";

/// A check may print a password, so alerts and viewers get a description without its output.
pub fn without_check_output(description: &str) -> &str {
    description.split(CHECK_OUTPUT).next().unwrap_or_default()
}

/// The first word of a command line, unless that is shell syntax such as `PASSWORD=x`.
pub fn program_of(line: &str) -> Option<&str> {
    let is_plain = |letter: char| letter.is_alphanumeric() || "/._-+:@".contains(letter);
    line.split_whitespace().next().filter(|word| word.chars().all(is_plain))
}

/// Between two checks where nothing else is said, milliseconds.
pub const INTERVAL_MS: u64 = 30_000;

/// Between two checks of the start period where nothing else is said, unless the interval is shorter.
const START_INTERVAL_MS: u64 = 5000;

/// How long one check may take where nothing else is said, milliseconds.
pub const TIMEOUT_MS: u64 = 30_000;

/// How many failures in a row mean that a task is not well, where nothing else is said.
pub const RETRIES: u32 = 3;

/// Between two checks of readiness where nothing else is said, milliseconds: updates wait for them.
const READY_INTERVAL_MS: u64 = 2000;

/// How long a task may take to become ready where nothing else is said, as with Nomad.
const READY_DEADLINE_MS: u64 = 300_000;

/// The shortest interval: each check starts a program.
pub const INTERVAL_MS_MIN: u64 = 100;

/// The longest of any time here: a day.
pub const TIME_MS_MAX: u64 = 24 * 3600 * 1000;

/// The most failures in a row that are waited for.
pub const RETRIES_MAX: u32 = 1000;

/// How much of what a check wrote is told to the cluster, in bytes: a line or two. It is in
/// the claim, and a log's opening holds many claims.
pub const OUTPUT_BYTES_MAX: usize = 256;

/// The same of a check of readiness, for which that leaves less room.
pub const READY_OUTPUT_BYTES_MAX: usize = 128;

/// What a job says of its task's check; what it does not say is its image's, or the default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealthSpec {
    /// What is run; the image's where none is given.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub test: Option<HealthTest>,
    /// Between the end of one check and the next, and before the first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub interval_ms: Option<u64>,
    /// How long one check may take.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeout_ms: Option<u64>,
    /// For how long after a start failures do not count.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start_period_ms: Option<u64>,
    /// How many failures in a row mean that it is not well.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retries: Option<u32>,
    /// Whether a service's task that is not well goes on: then it is merely not ready.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub spares: bool,
    /// Between two checks of the start period, until one succeeds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start_interval_ms: Option<u64>,
}

/// What a check runs, inside the task and with its rights. Exit code 0 means well.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum HealthTest {
    /// Nothing, whatever the image says.
    None,
    /// A program and its arguments.
    Command(Vec<String>),
    /// A line for the task's own `/bin/sh`.
    Shell(String),
    /// No program: a connection to a port of its own `localhost`.
    Port {
        /// Which.
        port: u16,
        /// What is asked for there by HTTP; without one it is enough that somebody listens.
        path: Option<String>,
    },
    /// Like `Port`, with TLS or with a list of status codes.
    Http(Box<HttpTest>),
    /// Each must pass.
    All(Vec<Self>),
    /// A test at the port that has this index in the task's Marathon app.
    AtPort { index: usize, test: Box<Self> },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HttpTest {
    pub port: u16,
    pub path: String,
    /// The certificate is not verified.
    pub tls: bool,
    /// The codes that pass. None means 200 to 399.
    pub statuses: Vec<u16>,
}

/// What a task is asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Concern {
    /// Whether it is well: if not, a service's is started again.
    Health,
    /// Whether it does by now what it is for.
    Readiness,
}

/// How a task is asked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Probe {
    /// By a program with its arguments.
    Program(Vec<String>),
    /// At a port, and by HTTP for a path.
    Port(u16, Option<String>),
    Http(Box<HttpTest>),
    All(Vec<Self>),
}

/// A check with everything said.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Check {
    /// How.
    pub probe: Probe,
    /// Between the end of one and the next, milliseconds.
    pub interval_ms: u64,
    /// How long one may take, milliseconds.
    pub timeout_ms: u64,
    /// For how long failures do not count, milliseconds.
    pub start_period_ms: u64,
    /// The interval during that time, until a check succeeds.
    pub start_interval_ms: u64,
    /// How many failures in a row count.
    pub retries: u32,
}

/// What a task's checks came to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Health {
    /// In a word.
    pub state: HealthState,
    /// What the check that changed it wrote, or why it could not be run; the beginning.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub output: String,
}

/// In a word.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum HealthState {
    /// No check went well yet, and too few went badly.
    Starting,
    /// The last check that counted went well.
    Healthy,
    /// Too many went badly in a row.
    Unhealthy,
}

impl HealthTest {
    fn probe(&self) -> Option<Probe> {
        Some(match self {
            Self::None => return None,
            Self::Command(argv) => Probe::Program(argv.clone()),
            Self::Shell(line) => {
                Probe::Program(["/bin/sh", "-c", line].map(str::to_owned).to_vec())
            }
            Self::Port { port, path } => Probe::Port(*port, path.clone()),
            Self::Http(test) => Probe::Http(test.clone()),
            Self::All(tests) => Probe::All(tests.iter().filter_map(Self::probe).collect()),
            Self::AtPort { test, .. } => test.probe()?,
        })
    }

    fn check(&self) -> Result<(), &'static str> {
        match self {
            Self::Command(argv) if argv.first().is_none_or(String::is_empty) => {
                Err("the check has no command")
            }
            Self::Command(argv) if argv.iter().any(|word| word.contains('\0')) => {
                Err("must not contain a NUL byte")
            }
            Self::Shell(line) => Self::Command(vec![line.trim().to_owned()]).check(),
            Self::Port { port: 0, .. } => Err("the port must be 1 to 65535"),
            Self::Port { path: Some(path), .. }
                if !path.starts_with('/') || !path.bytes().all(|byte| byte.is_ascii_graphic()) =>
            {
                Err("the path must start with / and contain no spaces")
            }
            Self::Http(test) => {
                Self::Port { port: test.port, path: Some(test.path.clone()) }.check()
            }
            Self::All(tests) if tests.len() > 8 => Err("at most 8 checks are allowed"),
            Self::All(tests) => tests.iter().try_for_each(Self::check),
            Self::AtPort { test, .. } => test.check(),
            Self::None | Self::Command(_) | Self::Port { .. } => Ok(()),
        }
    }

    pub(crate) fn resolve_ports(&mut self, ports: &[u16]) {
        match self {
            Self::All(tests) => tests.iter_mut().for_each(|test| test.resolve_ports(ports)),
            Self::AtPort { index, test } => match (&mut **test, ports.get(*index)) {
                (Self::Port { port, .. }, Some(number)) => *port = *number,
                (Self::Http(test), Some(number)) => test.port = *number,
                _ => {}
            },
            _ => {}
        }
    }
    /// From Docker's `["CMD", …]`, `["CMD-SHELL", LINE]` or `["NONE"]`.
    pub fn of_docker(words: &[String]) -> Option<Self> {
        match words.split_first()? {
            (kind, rest) if kind == "CMD" => Some(Self::Command(rest.to_vec())),
            (kind, rest) if kind == "CMD-SHELL" => Some(Self::Shell(rest.join(" "))),
            (kind, _) => (kind == "NONE").then_some(Self::None),
        }
    }
}

impl HealthState {
    /// As people read it.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Starting => "starting",
            Self::Healthy => "healthy",
            Self::Unhealthy => "unhealthy",
        }
    }
}

impl Health {
    /// Of a task that has just started.
    pub fn starting() -> Self {
        Self { state: HealthState::Starting, output: String::new() }
    }
}

/// Why a check cannot be.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("health: {0}")]
pub struct BadHealth(String);

impl HealthSpec {
    /// What runs here where the image says `image`; none where neither says a test.
    pub fn over(&self, image: Option<&HealthSpec>) -> Option<Check> {
        let said = self.test.as_ref().or_else(|| image?.test.as_ref());
        let probe = said?.probe()?;
        let or = |own: Option<u64>, theirs: fn(&HealthSpec) -> Option<u64>, usual: u64| {
            own.or_else(|| image.and_then(theirs)).unwrap_or(usual)
        };
        let interval_ms = or(self.interval_ms, |it| it.interval_ms, INTERVAL_MS);
        let usual = START_INTERVAL_MS.min(interval_ms);
        Some(Check {
            probe,
            interval_ms,
            start_interval_ms: or(self.start_interval_ms, |own| own.start_interval_ms, usual),
            timeout_ms: or(self.timeout_ms, |it| it.timeout_ms, TIMEOUT_MS),
            start_period_ms: or(self.start_period_ms, |it| it.start_period_ms, 0),
            retries: self.retries.or_else(|| image?.retries).unwrap_or(RETRIES),
        })
    }

    /// What runs where this is about readiness.
    pub fn as_readiness(&self) -> Option<Check> {
        let (interval_ms, start_period_ms) = (Some(READY_INTERVAL_MS), Some(READY_DEADLINE_MS));
        let check = self.over(Some(&Self { interval_ms, start_period_ms, ..Self::default() }))?;
        Some(Check { start_interval_ms: check.interval_ms, ..check })
    }

    /// [`Self::check`] for that: no image says how it is asked.
    pub fn check_as_readiness(&self) -> Result<(), BadHealth> {
        let why = "a readiness check needs a command or a port";
        if self.has_test() { self.check() } else { Err(BadHealth(why.to_owned())) }
    }

    /// Whether the job's own words make a check, whatever an image says.
    pub fn has_test(&self) -> bool {
        self.test.as_ref().is_some_and(|test| *test != HealthTest::None)
    }

    /// Checks everything that must hold before it is run.
    pub fn check(&self) -> Result<(), BadHealth> {
        let bad = |why: String| Err(BadHealth(why));
        self.test
            .iter()
            .try_for_each(HealthTest::check)
            .map_err(|why| BadHealth(why.to_owned()))?;
        for (name, time, least) in [
            ("interval", self.interval_ms, INTERVAL_MS_MIN),
            ("timeout", self.timeout_ms, 1),
            ("start period", self.start_period_ms, 0),
            ("start interval", self.start_interval_ms, INTERVAL_MS_MIN),
        ] {
            if let Some(time) = time.filter(|time| !(least..=TIME_MS_MAX).contains(time)) {
                return bad(format!("the {name} of {time} ms must be {least} ms to one day"));
            }
        }
        if let Some(retries) = self.retries.filter(|it| !(1..=RETRIES_MAX).contains(it)) {
            return bad(format!("{retries} retries given; use 1 to {RETRIES_MAX}"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shell(line: &str) -> HealthSpec {
        HealthSpec { test: Some(HealthTest::Shell(line.into())), ..HealthSpec::default() }
    }

    #[test]
    fn what_a_job_leaves_out_is_its_images_or_dockers() {
        let by = |argv: &[&str]| Probe::Program(argv.iter().map(|it| (*it).into()).collect());
        let check = shell("true").over(None).expect("a check");
        assert_eq!(check.probe, by(&["/bin/sh", "-c", "true"]));
        assert_eq!(
            (check.interval_ms, check.timeout_ms, check.start_period_ms, check.retries),
            (30_000, 30_000, 0, 3)
        );
        let image = HealthSpec {
            test: Some(HealthTest::Command(vec!["probe".into()])),
            interval_ms: Some(5000),
            retries: Some(9),
            ..HealthSpec::default()
        };
        let job = HealthSpec { retries: Some(1), ..HealthSpec::default() };
        let check = job.over(Some(&image)).expect("the image's");
        assert_eq!((check.probe, check.interval_ms, check.retries), (by(&["probe"]), 5000, 1));
        assert_eq!(job.over(None), None, "there is nothing to run");
        let none = HealthSpec { test: Some(HealthTest::None), ..HealthSpec::default() };
        assert_eq!(none.over(Some(&image)), None, "switched off");
        let both = shell("mine").over(Some(&image)).expect("a check");
        assert_eq!((both.probe, both.interval_ms), (by(&["/bin/sh", "-c", "mine"]), 5000));
    }

    #[test]
    fn what_cannot_be_a_check_is_refused() {
        assert_eq!(shell("true").check(), Ok(()));
        type Spoil = fn(&mut HealthSpec);
        let with = |spoil: Spoil| {
            let mut spec = shell("true");
            spoil(&mut spec);
            spec.check().expect_err("refused").to_string()
        };
        let told: [(Spoil, &str); 7] = [
            (|s| s.test = Some(HealthTest::Shell(" ".into())), "no command"),
            (|s| s.test = Some(HealthTest::Command(vec![])), "no command"),
            (|s| s.test = Some(HealthTest::Shell("a\0".into())), "NUL"),
            (|s| s.interval_ms = Some(99), "interval of 99 ms"),
            (|s| s.timeout_ms = Some(0), "timeout of 0 ms"),
            (|s| s.start_period_ms = Some(u64::MAX), "start period"),
            (|s| s.retries = Some(0), "0 retries"),
        ];
        for (change, why) in told {
            let told = with(change);
            assert!(told.starts_with("health: ") && told.contains(why), "{told}");
        }
    }
}
