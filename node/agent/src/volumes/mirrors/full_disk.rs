//! Decides whether a primary's disk is too full for the volume's tasks, so that it should hand over.

use gossip_core::fact::{Claim, ClaimState, TaskEnd};
use gossip_core::moment::WallTime;
use starling_core::worker::allocation::{STUCK_AFTER, streak_of};

use crate::host::usage::Space;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TaskHealth {
    Running,
    /// It is not running, or is in a crash loop.
    Failing,
    /// Its last start failed before its program ran.
    CannotStart,
}

impl TaskHealth {
    pub(super) fn of(claim: &Claim, now: WallTime) -> Self {
        match (&claim.state, claim.last_restart.as_ref().map(|last| &last.end)) {
            (ClaimState::Running, _) if streak_of(claim, now) < STUCK_AFTER => Self::Running,
            (ClaimState::Running, _) => Self::Failing,
            (_, Some(TaskEnd::NotStarted { .. })) => Self::CannotStart,
            _ => Self::Failing,
        }
    }
}

pub(super) fn is_too_full(tasks: &[TaskHealth], disk: impl FnOnce() -> Option<Space>) -> bool {
    let all_are = |health| tasks.iter().all(|task| *task == health);
    // An image may not fit although the disk has some space left.
    !all_are(TaskHealth::Running)
        && disk().is_some_and(|disk| {
            disk.is_full() || (disk.is_filling() && all_are(TaskHealth::CannotStart))
        })
}
