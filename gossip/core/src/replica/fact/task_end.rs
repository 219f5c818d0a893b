//! How a task ended.

use serde::{Deserialize, Serialize};

use crate::health::CHECK_OUTPUT;
use crate::moment::WallTime;

/// Separates a reason from the advice that follows it.
pub const HINT: &str = "; hint: ";

const AWAITS_SHARE: &str = "waiting for the share ";

/// How much of a reason, and of a check's output, a running task's claim keeps.
const REASON_BYTES_KEPT: usize = 200;
const OUTPUT_BYTES_KEPT: usize = 80;

/// The end that caused a task's latest restart.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastRestart {
    pub end: TaskEnd,
    /// By the clock of the task's node.
    pub at: WallTime,
    /// The number of failures in a row, including this one.
    pub streak: u32,
    /// The output of the health check, if that was failing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failed_check: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub relapses: Option<Relapses>,
}

/// The failures of a task that had run long enough, each time, to count as recovered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Relapses {
    pub count: u32,
    /// The longest time between two of them.
    pub interval_ms: u64,
}

impl LastRestart {
    pub fn new(mut end: TaskEnd, at: WallTime, streak: u32, failed_check: Option<&str>) -> Self {
        if let TaskEnd::NotStarted { reason, .. }
        | TaskEnd::Lost { reason }
        | TaskEnd::GivenBack { reason, .. } = &mut end
        {
            reason.truncate(reason.floor_char_boundary(REASON_BYTES_KEPT));
        }
        let failed_check = failed_check
            .map(|output| output[..output.floor_char_boundary(OUTPUT_BYTES_KEPT)].to_owned());
        Self { end, at, streak, failed_check, relapses: None }
    }
}

impl std::fmt::Display for LastRestart {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.failed_check.as_deref().map(str::trim) {
            None => self.end.fmt(f),
            Some("") => write!(f, "its health check failed; {}", self.end),
            Some(output) => {
                write!(f, "its health check failed; {}{CHECK_OUTPUT}{output}", self.end)
            }
        }
    }
}

/// How a task ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TaskEnd {
    /// By itself, with this code.
    Exited {
        /// What the program returned.
        code: i32,
    },
    /// By a signal that was not part of a stop.
    Signalled {
        /// Its number.
        signal: i32,
        /// Set if its node killed it. It is no variant, because released agents reject new ones.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        evicted_for: Option<Shortage>,
    },
    /// The kernel killed it: it, or what it is limited with, used all the memory it may.
    OutOfMemory,
    /// Its deadline passed, and it was killed.
    Expired,
    /// It ran for as long as its job allows, and was stopped.
    TimedOut,
    /// It could not be started.
    NotStarted {
        /// 127 not found, 126 not executable, 125 otherwise; as shells and Docker.
        code: i32,
        /// In words.
        reason: String,
    },
    /// Stopped because nobody wants it any more.
    Stopped,
    /// Stopped because a better claim runs elsewhere.
    Superseded,
    /// It vanished, with its supervisor or its host, and left no status.
    Lost {
        /// In words.
        reason: String,
    },
    /// Another machine is to try: it never ran here for want of something, or it failed here and its
    /// job has it rescheduled.
    GivenBack {
        /// What, in words.
        reason: String,
        /// Whether it is the latter; an earlier version does not say.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        rescheduled: bool,
    },
}

/// What a node can run out of.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Shortage {
    Memory,
    Pids,
}

impl TaskEnd {
    pub fn signalled(signal: i32) -> Self {
        Self::Signalled { signal, evicted_for: None }
    }

    pub fn evicted(shortage: Shortage) -> Self {
        Self::Signalled { signal: 9, evicted_for: Some(shortage) }
    }

    pub fn evicted_for(&self) -> Option<Shortage> {
        if let Self::Signalled { evicted_for, .. } = self { *evicted_for } else { None }
    }

    /// Whether the kernel or its node killed it for lack of memory.
    pub fn is_out_of_memory(&self) -> bool {
        *self == Self::OutOfMemory || *self == Self::evicted(Shortage::Memory)
    }

    /// Of a task that its node took and did not start.
    pub fn unstarted(reason: String) -> Self {
        Self::GivenBack { reason, rescheduled: false }
    }

    /// Of a task whose init container failed. Released agents reject new variants, so the reason
    /// holds the name.
    pub fn of_init_container(name: &str, code: i32) -> Self {
        Self::NotStarted {
            code,
            reason: format!("the init container {name} exited with code {code}"),
        }
    }

    /// Reverses [`Self::of_init_container`].
    pub fn failed_init_container(&self) -> Option<&str> {
        let Self::NotStarted { reason, .. } = self else { return None };
        Some(reason.strip_prefix("the init container ")?.split_once(" exited")?.0)
    }

    /// Of a task that was not started because its share cannot be mounted.
    pub fn of_share(device: &str, cause: &str) -> Self {
        Self::Lost {
            reason: format!("{AWAITS_SHARE}{device:.150}, which cannot be mounted: {cause:.200}"),
        }
    }

    /// Such an end uses up no rerun.
    pub fn awaits_share(&self) -> bool {
        matches!(self, Self::Lost { reason } if reason.starts_with(AWAITS_SHARE))
    }

    /// Whether its node took the task and did not start it.
    pub fn is_unstarted(&self) -> bool {
        matches!(self, Self::GivenBack { rescheduled: false, .. })
    }

    /// The exit code that `run` and `wait` report: 128 and the signal for signals.
    pub fn exit_code(&self) -> i32 {
        match self {
            TaskEnd::Exited { code } | TaskEnd::NotStarted { code, .. } => *code,
            TaskEnd::Signalled { signal, .. } => 128 + signal,
            TaskEnd::OutOfMemory => 137,
            TaskEnd::Expired | TaskEnd::TimedOut => 124,
            TaskEnd::Stopped | TaskEnd::Superseded => 143,
            TaskEnd::Lost { .. } | TaskEnd::GivenBack { .. } => 125,
        }
    }

    /// Whether the task itself failed.
    pub fn is_failure(&self) -> bool {
        self.is_final() && !self.is_success()
    }

    /// Whether it did what it was for.
    pub fn is_success(&self) -> bool {
        matches!(self, TaskEnd::Exited { code: 0 })
    }

    /// Whether the task ran, for all that is known, and may have left files where it did.
    pub fn has_run(&self) -> bool {
        !matches!(
            self,
            TaskEnd::GivenBack { .. } | TaskEnd::NotStarted { .. } | TaskEnd::Superseded
        )
    }

    /// Whether the task itself came to its end, well or not; a lost or stopped one may run again.
    pub fn is_final(&self) -> bool {
        matches!(
            self,
            TaskEnd::Exited { .. }
                | TaskEnd::Signalled { .. }
                | TaskEnd::OutOfMemory
                | TaskEnd::Expired
                | TaskEnd::TimedOut
                | TaskEnd::NotStarted { .. }
        )
    }
}

impl std::fmt::Display for TaskEnd {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            TaskEnd::Exited { code } => write!(f, "exited with {code}"),
            TaskEnd::Signalled { evicted_for: Some(Shortage::Memory), .. } => f.write_str(
                "evicted: its node ran out of memory; look for a leak, or raise --memory",
            ),
            TaskEnd::Signalled { evicted_for: Some(Shortage::Pids), .. } => {
                f.write_str("evicted: its node ran out of process ids; set --pids-limit")
            }
            TaskEnd::Signalled { signal, .. } => write!(f, "killed by signal {signal}"),
            TaskEnd::OutOfMemory => {
                f.write_str("killed: out of memory; look for a leak, or raise --memory")
            }
            TaskEnd::Expired => f.write_str("killed: its deadline passed"),
            TaskEnd::TimedOut => f.write_str("stopped at its --time-limit"),
            TaskEnd::NotStarted { reason, .. } => write!(f, "could not be started: {reason}"),
            TaskEnd::Stopped => f.write_str("stopped"),
            TaskEnd::Superseded => f.write_str("given up to a better claim"),
            TaskEnd::Lost { reason } => write!(f, "lost: {reason}"),
            TaskEnd::GivenBack { reason, .. } => write!(f, "given back to the others: {reason}"),
        }
    }
}
