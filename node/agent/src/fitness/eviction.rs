//! Decides when a host is short of memory or process ids for long enough, and which task must go. Pure.

use std::time::{Duration, Instant};

use gossip_core::fact::Shortage;
use runtime::TaskId;
use runtime::cgroup::HostLoad;

use crate::host::budget::Share;

/// A shorter peak is no reason to evict.
const SUSTAINED: Duration = Duration::from_millis(500);
/// Tasks thrash if they read this many pages a second back from the disk, for this long.
const THRASHING_FAULTS: u64 = 50;
const THRASHING_FOR: Duration = Duration::from_secs(5);
const SWAP_LEFT_MIN: u64 = 32 << 20;
/// The OOM score of a task that must never be killed.
const EXEMPT: i32 = -1000;

#[derive(Clone, Debug)]
pub(super) struct Candidate {
    pub(super) task: TaskId,
    pub(super) memory: u64,
    /// How far its whole allocation is above its reservation. It is negative if that is below.
    pub(super) excess: i64,
    pub(super) pids: u64,
    /// As its job sets it.
    pub(super) oom_score_adj: Option<i32>,
}

#[derive(Debug, Default)]
pub(super) struct Pressure {
    /// Since when memory has been short.
    memory: Option<Instant>,
    /// When the present period of counting began, and the major faults until then.
    faults: Option<(Instant, u64)>,
    is_thrashing: bool,
    pids: Option<Instant>,
}

impl Pressure {
    pub(super) fn observe(&mut self, now: Instant, host: &HostLoad, memory: Share, pids: Share) {
        self.memory = self.memory.or(Some(now)).filter(|_| memory.available == 0);
        self.pids = self.pids.or(Some(now)).filter(|_| pids.available == 0);
        let (since, before) = *self.faults.get_or_insert((now, host.tasks.major_faults));
        if now >= since + THRASHING_FOR {
            let rate = host.tasks.major_faults.saturating_sub(before) / (now - since).as_secs();
            (self.is_thrashing, self.faults) =
                (rate >= THRASHING_FAULTS, Some((now, host.tasks.major_faults)));
        }
    }

    pub(super) fn is_short(&self, now: Instant, of: Shortage) -> bool {
        let since = if of == Shortage::Memory { self.memory } else { self.pids };
        since.is_some_and(|since| now >= since + SUSTAINED)
    }

    pub(super) fn victim<'a>(
        &self,
        now: Instant,
        host: &HostLoad,
        tasks: &'a [Candidate],
    ) -> Option<(&'a Candidate, Shortage)> {
        let tasks = tasks.iter().filter(|task| task.oom_score_adj != Some(EXEMPT));
        // Evicting a small task would not help against another program's processes.
        let largest = tasks
            .clone()
            .max_by_key(|task| task.pids)
            .filter(|task| task.pids >= (host.pids.total / 20).min(1024));
        if let Some(task) = largest.filter(|_| self.is_short(now, Shortage::Pids)) {
            return Some((task, Shortage::Pids));
        }
        let point = (host.memory.total / 1000).cast_signed();
        let rank = |task: &&Candidate| {
            (
                task.excess > 0,
                task.excess.saturating_add(i64::from(task.oom_score_adj.unwrap_or(0)) * point),
                task.memory,
            )
        };
        let task = tasks.filter(|task| task.memory > 0).max_by_key(rank)?;
        // If other programs have the memory, evicting one small task after another would not help.
        let (all, total) =
            (host.tasks.memory.filter(|all| *all >= host.memory.total / 10)?, host.memory.total);
        let is_to_blame = task.excess > 0 && (all >= total / 2 || task.memory >= total / 8);
        // Swap may hold what is not needed, and a reservation is honoured while the node still works.
        let is_due = match is_to_blame && host.free_swap < SWAP_LEFT_MIN {
            true => self.is_short(now, Shortage::Memory),
            false => {
                self.is_thrashing && self.memory.is_some_and(|since| now >= since + THRASHING_FOR)
            }
        };
        is_due.then_some((task, Shortage::Memory))
    }
}

#[cfg(test)]
mod tests {
    use runtime::cgroup::{Load, Supply};

    use super::*;

    fn task(name: &str, used_mib: u64, reserved_mib: i64, pids: u64) -> Candidate {
        let excess = (used_mib.cast_signed() - reserved_mib) << 20;
        Candidate {
            task: name.parse().expect("a name"),
            memory: used_mib << 20,
            excess,
            pids,
            oom_score_adj: None,
        }
    }

    /// The first victim on a host of 512 MiB, and after how many seconds.
    fn first_victim(
        tasks: &[Candidate],
        swap_mib: u64,
        faults_per_second: u64,
    ) -> Option<(&str, Shortage, u64)> {
        let (start, mut pressure) = (Instant::now(), Pressure::default());
        let (memory, pids) =
            tasks.iter().fold((0, 0), |sum, task| (sum.0 + task.memory, sum.1 + task.pids));
        (0..60).find_map(|second| {
            let host = HostLoad {
                memory: Supply { total: 512 << 20, available: (480 << 20) - memory },
                free_swap: swap_mib << 20,
                pids: Supply { total: 3000, available: 2900 - pids },
                tasks: Load {
                    memory: Some(memory),
                    swapped: 0,
                    major_faults: second * faults_per_second,
                    pids: Some(pids),
                },
            };
            let now = start + Duration::from_secs(second);
            pressure.observe(now, &host, Share::of_memory(&host, None), Share::of_pids(&host));
            pressure.victim(now, &host, tasks).map(|(task, why)| (task.task.as_str(), why, second))
        })
    }

    #[test]
    fn a_task_may_use_what_is_free() {
        assert_eq!(first_victim(&[task("big", 390, 64, 2000)], 0, 1000), None);
    }

    #[test]
    fn the_task_furthest_above_its_reservation_goes_first() {
        let mut tasks = [task("db", 200, 300, 9), task("leak", 130, 64, 1), task("web", 80, 64, 1)];
        assert_eq!(first_victim(&tasks, 0, 0), Some(("leak", Shortage::Memory, 1)));
        tasks[1].oom_score_adj = Some(-500);
        assert_eq!(first_victim(&tasks, 0, 0), Some(("web", Shortage::Memory, 1)));
    }

    #[test]
    fn with_swap_or_within_its_reservation_a_task_goes_only_if_the_node_thrashes() {
        for (reserved, swap) in [(450, 0), (64, 1024)] {
            let tasks = [task("db", 410, reserved, 9)];
            assert_eq!(first_victim(&tasks, swap, 5), None);
            assert_eq!(first_victim(&tasks, swap, 500), Some(("db", Shortage::Memory, 5)));
        }
    }

    #[test]
    fn the_task_with_the_most_processes_goes_when_ids_run_out() {
        let tasks = [task("db", 200, 64, 400), task("flood", 50, 64, 2048)];
        assert_eq!(first_victim(&tasks, 0, 0), Some(("flood", Shortage::Pids, 1)));
    }
}
