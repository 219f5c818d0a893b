//! Detects a child process that has stopped working.
//!
//! restic can deadlock when an upload fails near the end of a command, such as on a full disk. It
//! then reports no error and keeps printing its progress, so only the kernel's counters show it.

use std::fs;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

pub(super) const STALLED_AFTER: Duration = Duration::from_secs(120);
/// Waiting for a network looks the same. restic and TCP give up after a quarter of an hour.
pub(super) const REMOTE_STALLED_AFTER: Duration = Duration::from_secs(20 * 60);
const SAMPLE_EVERY: Duration = Duration::from_secs(10);
/// More than renewing a lock takes.
const BYTES_MIN: u64 = 32 << 10;
/// In hundredths of a second. More than printing the progress takes.
const TICKS_MIN: u64 = 200;

/// What a process has done since it started.
#[derive(Clone, Copy, Debug, Default)]
struct Work {
    /// Read and written, from files and sockets.
    bytes: u64,
    ticks: u64,
}

impl Work {
    fn of(pid: u32) -> Option<Self> {
        let read = |file: &str| fs::read_to_string(format!("/proc/{pid}/{file}")).ok();
        let (io, stat) = (read("io")?, read("stat")?);
        let bytes = io.lines().filter_map(|line| line.split_once("char: ")).map(|(_, n)| n);
        // Fields 14 and 15. The second is the name, which may contain anything.
        let ticks = stat.rsplit_once(')')?.1.split_whitespace().skip(11).take(2);
        Some(Self {
            bytes: bytes.map(|n| n.parse::<u64>().ok()).sum::<Option<_>>()?,
            ticks: ticks.map(|n| n.parse::<u64>().ok()).sum::<Option<_>>()?,
        })
    }

    fn exceeds(self, earlier: Self) -> bool {
        self.bytes >= earlier.bytes + BYTES_MIN || self.ticks >= earlier.ticks + TICKS_MIN
    }
}

/// One flush to a slow disk can take minutes.
fn waits_for_disk(pid: u32) -> bool {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let mut stats =
        threads.filter_map(|thread| fs::read_to_string(thread.path().join("stat")).ok());
    stats.any(|stat| stat.rsplit_once(") ").is_some_and(|(_, fields)| fields.starts_with('D')))
}

/// Returns once the process has been idle for `limit`, and never if the kernel has no counters for it.
/// `progress_bytes` counts its progress lines, which are not work.
pub(super) async fn stalled(pid: Option<u32>, progress_bytes: &AtomicU64, limit: Duration) {
    let mut idle = Idle::default();
    while idle.time < limit {
        tokio::time::sleep(SAMPLE_EVERY).await;
        if let Some(work) = pid.filter(|pid| !waits_for_disk(*pid)).and_then(Work::of) {
            let bytes = work.bytes.saturating_sub(progress_bytes.load(Ordering::Relaxed));
            idle.add_sample(Work { bytes, ..work });
        }
    }
}

/// For how long a process has done next to nothing.
#[derive(Debug, Default)]
struct Idle {
    time: Duration,
    work_before: Work,
}

impl Idle {
    fn add_sample(&mut self, work: Work) {
        self.time += SAMPLE_EVERY;
        if work.exceeds(self.work_before) {
            *self = Self { time: Duration::ZERO, work_before: work };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_work_is_not_a_stall() {
        // For each sample: a link of 1 KiB/s, a twentieth of a core, and an idle Go runtime.
        for (bytes, ticks, is_stalled) in [(10 << 10, 0, false), (0, 50, false), (100, 2, true)] {
            let mut idle = Idle::default();
            let stalls = (1..100).any(|sample| {
                idle.add_sample(Work { bytes: bytes * sample, ticks: ticks * sample });
                idle.time >= STALLED_AFTER
            });
            assert_eq!(stalls, is_stalled);
        }
    }

    #[test]
    fn reads_and_writes_are_counted() {
        let own = || Work::of(std::process::id()).expect("counters");
        let before = own();
        fs::write("/dev/null", [0; BYTES_MIN as usize]).expect("written");
        assert!(own().bytes >= before.bytes + BYTES_MIN);
    }
}
