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
    /// Its last start failed before its program ran, or the node does not accept it.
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

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// The daemon has not reported a record.
    Unknown,
    Replica,
    Primary,
    HandingOver,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Usage {
    Low,
    /// An image may not fit any more.
    Filling,
    Full,
}

impl Usage {
    pub(super) fn of(disk: Option<Space>) -> Self {
        match disk {
            Some(disk) if disk.is_full() => Self::Full,
            Some(disk) if disk.is_filling() => Self::Filling,
            _ => Self::Low,
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct FullDisk {
    blocks_tasks: bool,
    /// The other disks may be full too, so running tasks are not stopped for another handover.
    was_full_as_replica: bool,
}

impl FullDisk {
    pub(super) fn blocks_tasks(&mut self, role: Role, usage: Usage, tasks: &[TaskHealth]) -> bool {
        self.was_full_as_replica =
            usage == Usage::Full && (self.was_full_as_replica || role == Role::Replica);
        let all_are = |health| tasks.iter().all(|task| *task == health);
        let is_blocked = match usage {
            Usage::Low => false,
            // It may not be storing its peers' records, and then never learns of a new job.
            Usage::Full if tasks.is_empty() => role == Role::Primary && !self.was_full_as_replica,
            Usage::Filling => !tasks.is_empty() && all_are(TaskHealth::CannotStart),
            Usage::Full if self.was_full_as_replica => !tasks.contains(&TaskHealth::Running),
            Usage::Full => !all_are(TaskHealth::Running),
        };
        // A handover first stops the tasks, which must not cancel it.
        self.blocks_tasks = is_blocked || (self.blocks_tasks && role == Role::HandingOver);
        self.blocks_tasks
    }
}

#[cfg(test)]
mod tests {
    use super::TaskHealth::{CannotStart, Failing, Running};
    use super::*;

    #[test]
    fn a_primary_hands_over_only_when_that_can_help() {
        let mut disk = FullDisk::default();
        let steps: [(_, _, &[_], _); 14] = [
            (Role::Primary, Usage::Low, &[CannotStart], false),
            (Role::Primary, Usage::Filling, &[Failing], false),
            (Role::Primary, Usage::Filling, &[CannotStart], true),
            (Role::Primary, Usage::Filling, &[], false),
            (Role::Primary, Usage::Full, &[], true),
            (Role::Primary, Usage::Full, &[Running], false),
            (Role::Primary, Usage::Full, &[Running, Failing], true),
            (Role::HandingOver, Usage::Low, &[], true),
            (Role::Replica, Usage::Full, &[], false),
            (Role::Primary, Usage::Full, &[], false),
            (Role::Primary, Usage::Full, &[Running, Failing], false),
            (Role::Primary, Usage::Full, &[Failing], true),
            (Role::Primary, Usage::Low, &[Running], false),
            (Role::Primary, Usage::Full, &[Running, Failing], true),
        ];
        for (step, (role, usage, tasks, expected)) in steps.into_iter().enumerate() {
            assert_eq!(disk.blocks_tasks(role, usage, tasks), expected, "step {step}");
        }
    }
}
