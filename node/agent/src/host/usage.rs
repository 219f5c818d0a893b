//! What this host really uses of its CPUs, memory and disks, whether tasks use it or not.

use std::fs;
use std::path::Path;
use std::time::Duration;

use procfs_core::{FromRead as _, Meminfo};
use rustix::fs::StatVfs;

/// A file system is filling from this share on.
pub(crate) const FILLING_PERCENT: u64 = 90;
/// A large disk with this much free is filling only from the second share on.
const AMPLE_BYTES: u64 = 10 << 30;
const LARGE_FILLING_PERCENT: u64 = 98;
/// A disk with less free space is full.
pub const FULL_BELOW_BYTES: u64 = 16 << 20;

/// CPU use is measured over this time.
const CPU_SAMPLE: Duration = Duration::from_millis(250);

/// A file system's space, as `df` counts it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Space {
    pub(crate) used: u64,
    pub(crate) free: u64,
    /// Of its bytes or its inodes, whichever is higher.
    pub(crate) percent_used: u64,
    inodes_percent: u64,
}

impl Space {
    pub(crate) fn under(path: &Path) -> Option<Self> {
        rustix::fs::statvfs(path).ok().filter(|found| found.f_blocks > 0).as_ref().map(Self::of)
    }

    pub(crate) fn of(found: &StatVfs) -> Self {
        let percent = |used: u64, free: u64| {
            used.saturating_mul(100).checked_div(used.saturating_add(free)).unwrap_or(0)
        };
        let used = found.f_blocks.saturating_sub(found.f_bfree);
        let inodes_percent = percent(found.f_files.saturating_sub(found.f_ffree), found.f_favail);
        Self {
            used: used.saturating_mul(found.f_frsize),
            free: found.f_bavail.saturating_mul(found.f_frsize),
            percent_used: percent(used, found.f_bavail).max(inodes_percent),
            inodes_percent,
        }
    }

    pub(crate) fn is_full(&self) -> bool {
        self.free < FULL_BELOW_BYTES || self.inodes_percent == 100
    }

    pub(crate) fn is_filling(&self) -> bool {
        let is_ample = self.free >= AMPLE_BYTES && self.inodes_percent < FILLING_PERCENT;
        self.percent_used >= if is_ample { LARGE_FILLING_PERCENT } else { FILLING_PERCENT }
    }
}

/// The host's memory, in bytes.
pub(crate) fn memory() -> Option<Meminfo> {
    Meminfo::from_file("/proc/meminfo").ok()
}

/// The busy and the total ticks of all CPUs, and their number.
fn cpu_ticks() -> Option<(u64, u64, u64)> {
    let text = fs::read_to_string("/proc/stat").ok()?;
    let mut lines = text.lines().take_while(|line| line.starts_with("cpu"));
    // Guest time follows the first eight columns, and is part of the first two.
    let columns = lines.next()?.split_whitespace().skip(1).take(8);
    let ticks: Vec<u64> = columns.map(|column| column.parse().ok()).collect::<Option<_>>()?;
    let (all, idle) = (ticks.iter().sum::<u64>(), ticks.get(3)? + ticks.get(4)?);
    Some((all - idle, all, lines.count() as u64))
}

/// The millicores in use, and all of them.
pub(crate) async fn cpu() -> Option<(u64, u64)> {
    let (busy_before, all_before, _) = cpu_ticks()?;
    tokio::time::sleep(CPU_SAMPLE).await;
    let (busy, all, count) = cpu_ticks()?;
    let used = (busy.saturating_sub(busy_before) * count * 1000)
        .checked_div(all.saturating_sub(all_before));
    Some((used.unwrap_or(0).min(count * 1000), count * 1000))
}
