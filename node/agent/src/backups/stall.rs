//! Detects a child process that has stopped working.
//!
//! restic can deadlock when an upload fails near the end of a command, such as on a full disk. It
//! then reports no error and keeps printing its progress, so only the kernel's counters show it.

use std::fs;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Longer than any of restic's delays between retries.
pub(super) const STALLED_AFTER: Duration = Duration::from_secs(120);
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

/// Returns once the process has stalled, and never if the kernel has no counters for it.
/// `progress_bytes` counts its progress lines, which are not work.
pub(super) async fn stalled(pid: Option<u32>, progress_bytes: &AtomicU64) {
    until_idle(|| {
        let work = Work::of(pid?)?;
        let bytes = work.bytes.saturating_sub(progress_bytes.load(Ordering::Relaxed));
        Some(Work { bytes, ..work })
    })
    .await;
}

async fn until_idle(mut sample: impl FnMut() -> Option<Work>) {
    let (mut last, mut idle) = (Work::default(), Duration::ZERO);
    while idle < STALLED_AFTER {
        tokio::time::sleep(SAMPLE_EVERY).await;
        match sample() {
            Some(work) if work.exceeds(last) => (last, idle) = (work, Duration::ZERO),
            Some(_) => idle += SAMPLE_EVERY,
            None => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn slow_work_is_not_a_stall() {
        // For each sample: a link of 1 KiB/s, a twentieth of a core, and an idle Go runtime.
        for (bytes, ticks, is_stalled) in [(10 << 10, 0, false), (0, 50, false), (100, 2, true)] {
            let mut work = Work::default();
            let idle = until_idle(|| {
                work = Work { bytes: work.bytes + bytes, ticks: work.ticks + ticks };
                Some(work)
            });
            assert_eq!(tokio::time::timeout(10 * STALLED_AFTER, idle).await.is_ok(), is_stalled);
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
