//! The state of a task, and the cause of its end.

use std::fmt;

use gossip_core::fact::{LastRestart, TaskEnd};
use gossip_core::moment::WallTime;
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TaskState {
    Pending,
    Starting,
    Running,
    Paused,
    Restarting,
    Stopping,
    Lost,
    Succeeded,
    Failed,
    Stopped,
    Superseded,
    #[serde(rename = "given back")]
    GivenBack,
}

impl TaskState {
    pub(super) fn of_end(end: &TaskEnd) -> Self {
        match end {
            TaskEnd::Exited { code: 0 } => Self::Succeeded,
            TaskEnd::Exited { .. }
            | TaskEnd::Signalled { .. }
            | TaskEnd::OutOfMemory
            | TaskEnd::Expired
            | TaskEnd::TimedOut
            | TaskEnd::NotStarted { .. } => Self::Failed,
            TaskEnd::Stopped => Self::Stopped,
            TaskEnd::Superseded => Self::Superseded,
            TaskEnd::Lost { .. } => Self::Lost,
            TaskEnd::GivenBack { .. } => Self::GivenBack,
        }
    }

    /// Whether it has processes and is not being stopped.
    pub fn is_alive(self) -> bool {
        matches!(self, Self::Running | Self::Paused)
    }

    /// The spelling in JSON.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Pending => "pending",
            Self::Starting => "starting",
            Self::Running => "running",
            Self::Paused => "paused",
            Self::Restarting => "restarting",
            Self::Stopping => "stopping",
            Self::Lost => "lost",
            Self::Succeeded => "succeeded",
            Self::Failed => "failed",
            Self::Stopped => "stopped",
            Self::Superseded => "superseded",
            Self::GivenBack => "given back",
        }
    }
}

impl fmt::Display for TaskState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// The end that caused a task's latest restart.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastEnd {
    pub exit_code: i32,
    pub cause: EndCause,
    pub detail: String,
    pub at: WallTime,
    /// The failures in a row, including this one.
    pub streak: u32,
}

impl From<&LastRestart> for LastEnd {
    fn from(last @ LastRestart { end, at, streak, .. }: &LastRestart) -> Self {
        Self {
            exit_code: end.exit_code(),
            cause: end.into(),
            detail: last.to_string(),
            at: *at,
            streak: *streak,
        }
    }
}

/// Why a task ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "kebab-case")]
pub enum EndCause {
    Exited,
    Signalled {
        signal: i32,
        /// Its node ran out of process ids.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        evicted: bool,
    },
    OutOfMemory,
    LeaseExpired,
    TimedOut,
    InitContainerFailed {
        container: String,
    },
    NotStarted,
    Stopped,
    Superseded,
    Lost,
    GivenBack,
}

impl From<&TaskEnd> for EndCause {
    fn from(end: &TaskEnd) -> Self {
        match end {
            TaskEnd::Exited { .. } => Self::Exited,
            TaskEnd::Signalled { .. } if end.is_out_of_memory() => Self::OutOfMemory,
            TaskEnd::Signalled { signal, evicted_for } => {
                Self::Signalled { signal: *signal, evicted: evicted_for.is_some() }
            }
            TaskEnd::OutOfMemory => Self::OutOfMemory,
            TaskEnd::Expired => Self::LeaseExpired,
            TaskEnd::TimedOut => Self::TimedOut,
            TaskEnd::NotStarted { .. } => match end.failed_init_container() {
                Some(name) => Self::InitContainerFailed { container: name.to_owned() },
                None => Self::NotStarted,
            },
            TaskEnd::Stopped => Self::Stopped,
            TaskEnd::Superseded => Self::Superseded,
            TaskEnd::Lost { .. } => Self::Lost,
            TaskEnd::GivenBack { .. } => Self::GivenBack,
        }
    }
}
