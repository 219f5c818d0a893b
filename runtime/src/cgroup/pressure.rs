//! Measures the memory and the process ids of the host and of all tasks together, and caps the tasks.
//!
//! The host is the machine, and every cgroup with a limit above the tree, as in a system container.
//! Groups are opened by path, because a keeper may have removed the tree and made it again.

use std::fs;

use procfs_core::{FromRead as _, Meminfo};

use super::group::{Group, entry};
use super::layout::{Controller, Version};
use super::{CgroupError, Tree};

/// Version 1 counts reclaimable caches as kernel memory, so at most this much counts for a process.
const KERNEL_BYTES_PER_PROCESS: u64 = 128 << 10;

/// How much there is of a resource, and how much of that is left.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Supply {
    pub total: u64,
    pub available: u64,
}

impl Supply {
    fn within(self, limit: u64, used: u64) -> Self {
        Self {
            total: self.total.min(limit),
            available: self.available.min(limit.saturating_sub(used)),
        }
    }
}

/// What tasks use. A value is `None` where no cgroup counts it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Load {
    /// Bytes that the kernel cannot reclaim without swap.
    pub memory: Option<u64>,
    pub swapped: u64,
    /// How often a page had to be read from a disk.
    pub major_faults: u64,
    pub pids: Option<u64>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HostLoad {
    pub memory: Supply,
    pub free_swap: u64,
    pub pids: Supply,
    pub tasks: Load,
}

fn memory_limit_file(version: Version) -> &'static str {
    if version == Version::V1 { "memory.limit_in_bytes" } else { "memory.max" }
}

fn load(memory: Option<(Version, &Group)>, pids: Option<u64>) -> Load {
    let stat = memory.and_then(|(_, group)| group.text("memory.stat").ok()?);
    let Some(((version, group), stat)) = memory.zip(stat) else {
        return Load { pids, ..Load::default() };
    };
    let prefix = if version == Version::V1 { "total_" } else { "" };
    let sum = |keys: &[&str]| {
        keys.iter().filter_map(|key| entry(&stat, &format!("{prefix}{key}"))).sum::<u64>()
    };
    let (kernel, swapped) = match version {
        Version::V1 => {
            let most = pids.unwrap_or(0) * KERNEL_BYTES_PER_PROCESS;
            (group.number("memory.kmem.usage_in_bytes").unwrap_or(0).min(most), sum(&["swap"]))
        }
        Version::V2 => (
            sum(&["kernel_stack", "pagetables", "slab_unreclaimable", "sock"]),
            group.number("memory.swap.current").unwrap_or(0),
        ),
    };
    let memory = Some(sum(&["active_anon", "inactive_anon", "unevictable"]) + kernel);
    Load { memory, swapped, major_faults: sum(&["pgmajfault"]), pids }
}

/// The number in this column of the line that begins with `label`.
fn field(text: &str, label: &str, column: usize) -> Option<u64> {
    text.lines().find(|line| line.starts_with(label))?.split_whitespace().nth(column)?.parse().ok()
}

impl HostLoad {
    /// `None` if the kernel does not tell.
    pub(crate) fn measure(tree: Option<&Tree>) -> Option<Self> {
        let read = |path| fs::read_to_string(path).unwrap_or_default();
        let meminfo = Meminfo::from_file("/proc/meminfo").ok()?;
        let arc = read("/proc/spl/kstat/zfs/arcstats");
        // The kernel does not count the cache of ZFS as available.
        let cache = field(&arc, "size ", 2)
            .zip(field(&arc, "c_min ", 2))
            .map_or(0, |(size, least)| size.saturating_sub(least));
        let limits = ["/proc/sys/kernel/pid_max", "/proc/sys/kernel/threads-max"];
        let total = limits.into_iter().filter_map(|path| field(&read(path), "", 0)).min()?;
        let threads = field(read("/proc/loadavg").split_once('/')?.1, "", 0)?;
        let mut host = Self {
            memory: Supply { total: meminfo.mem_total, available: meminfo.mem_available? + cache },
            free_swap: meminfo.swap_free,
            pids: Supply { total, available: total.saturating_sub(threads) },
            tasks: Load::default(),
        };
        let Some(tree) = tree else { return Some(host) };
        host.tasks = tree.load_of("");
        let machine = host.memory.total;
        for (version, group) in tree.ancestors(Controller::Memory) {
            if let Some(limit) =
                group.number(memory_limit_file(version)).filter(|limit| *limit < machine)
            {
                let used = load(Some((version, &group)), host.tasks.pids).memory;
                host.memory = host.memory.within(limit, used.unwrap_or(0));
            }
        }
        for (_, group) in tree.ancestors(Controller::Pids) {
            if let Some(limit) = group.number("pids.max") {
                host.pids = host.pids.within(limit, group.number("pids.current").unwrap_or(0));
            }
        }
        Some(host)
    }
}

impl Tree {
    fn group(&self, controller: Controller, slot: &str) -> Option<(Version, Group)> {
        let branch = self.0.branches.get(self.0.branch_of(controller)?)?;
        Some((branch.version, Group::open(&branch.dir.path().join(slot)).ok()?))
    }

    fn ancestors(&self, controller: Controller) -> impl Iterator<Item = (Version, Group)> {
        let branch = self.0.branch_of(controller).and_then(|at| self.0.branches.get(at));
        branch.into_iter().flat_map(|branch| {
            let groups = branch.above.path().ancestors().map_while(|path| Group::open(path).ok());
            groups
                .take_while(|group| group.has_file("cgroup.procs"))
                .map(|group| (branch.version, group))
        })
    }

    /// What one slot uses, or with an empty name all of them.
    pub(crate) fn load_of(&self, slot: &str) -> Load {
        let pids =
            self.group(Controller::Pids, slot).and_then(|(_, group)| group.number("pids.current"));
        let memory = self.group(Controller::Memory, slot);
        load(memory.as_ref().map(|(version, group)| (*version, group)), pids)
    }

    /// Limits the memory or the process ids of all tasks together. `None` removes the limit.
    pub(crate) fn cap(
        &self,
        controller: Controller,
        limit: Option<u64>,
    ) -> Result<(), CgroupError> {
        let Some((version, group)) = self.group(controller, "") else { return Ok(()) };
        let (file, unlimited) = match (controller, version) {
            (Controller::Memory, Version::V1) => (memory_limit_file(version), "-1"),
            (Controller::Memory, Version::V2) => (memory_limit_file(version), "max"),
            _ => ("pids.max", "max"),
        };
        match limit {
            _ if group.number(file) == limit => Ok(()),
            Some(limit) => group.write(file, &limit.to_string()),
            None => group.write(file, unlimited),
        }
    }
}
