//! Divides a host's memory and process ids between its tasks and everything else. Pure.

use gossip_core::resources::show_bytes;
use gossip_core::spec::TaskSpec;
use runtime::cgroup::{HostLoad, Supply};
use starling_api::types::Complaint;

const MIB: u64 = 1 << 20;
/// It leaves more of the range for a large reservation than for a task of many small processes.
const OOM_SCORE: i64 = 700;
/// The least that a reserve must leave to tasks.
const TASKS_BYTES_MIN: u64 = 64 * MIB;

/// The tasks' share of one resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Share {
    /// The limit that the kernel enforces.
    pub(crate) cap: u64,
    /// How much more they can use. Eviction begins a little below the cap, or when other programs
    /// have used up half of the reserve.
    pub(crate) available: u64,
}

impl Share {
    /// `reserve` is the operator's choice, if any.
    pub(crate) fn of_memory(host: &HostLoad, reserve: Option<u64>) -> Self {
        let total = host.memory.total;
        let usual = (64 * MIB + total / 16).min(2048 * MIB).min(total / 2);
        let reserve = reserve.unwrap_or(usual).min(total.saturating_sub(TASKS_BYTES_MIN));
        let cap = (total - reserve) / MIB * MIB;
        let margins = ((cap / 32).min(128 * MIB), (reserve.min(usual) / 2).min(256 * MIB));
        Self::new(cap, margins, host.memory, host.tasks.memory)
    }

    pub(crate) fn of_pids(host: &HostLoad) -> Self {
        let total = host.pids.total;
        let reserve = (total / 10).max(512).min(total / 3);
        Self::new(total - reserve, (total / 32, reserve / 4), host.pids, host.tasks.pids)
    }

    fn new(cap: u64, (below_cap, on_host): (u64, u64), host: Supply, used: Option<u64>) -> Self {
        let uncapped = cap.saturating_sub(below_cap + used.unwrap_or(0));
        Self { cap, available: uncapped.min(host.available.saturating_sub(on_host)) }
    }
}

pub(crate) fn check_reserve(host: &HostLoad, reserve: Option<u64>) -> Result<(), Complaint> {
    if reserve.unwrap_or(0) <= host.memory.total.saturating_sub(TASKS_BYTES_MIN) {
        return Ok(());
    }
    Err(Complaint::new("bad_reserve", "--reserved-memory leaves less than 64 MiB for tasks")
        .because(format!("this host has {}", show_bytes(host.memory.total / MIB * MIB)))
        .hint("choose a smaller value"))
}

pub(crate) fn reservation(task: &TaskSpec) -> u64 {
    task.resources.memory_bytes.max(task.limits.memory_reservation.unwrap_or(0))
}

/// The score that makes a process look larger to the kernel by so many bytes, which may be negative.
/// A point is a thousandth of the cap. All scores are positive, so any task is killed before the agent.
pub(crate) fn oom_score(bytes: i64, cap: u64) -> i32 {
    let points = bytes / (cap / 1000).max(1).cast_signed();
    i32::try_from(points.saturating_add(OOM_SCORE).clamp(1, 1000)).unwrap_or(1)
}
