//! What can only be seen while it lasts: how full hosts are, by the kernel's control groups, and
//! what agents count, which they forget when they die.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use testnet::fabric::Host;
use testnet::fabric::http::Http;

use super::HOST_BYTES;
use super::pulse::{Stage, now};
use crate::rig::Rig;

/// No task is shorter.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// An agent that does not answer by then is asked again.
const ASK_EVERY: Duration = Duration::from_millis(500);

/// What was seen of the tasks' control groups.
#[derive(Debug, Default)]
pub(super) struct Capacity {
    /// The most memory that the tasks of each host were allowed together.
    most: BTreeMap<String, u64>,
    pub(super) groups: BTreeSet<PathBuf>,
}

impl Capacity {
    /// In percent of what a host has.
    pub(super) fn fullest(&self) -> u64 {
        self.most.values().max().map_or(0, |most| most.saturating_mul(100) / HOST_BYTES)
    }

    pub(super) fn excesses(&self) -> Vec<String> {
        if self.most.is_empty() {
            return vec!["no task was seen in a group with a limit".to_owned()];
        }
        let over = self.most.iter().filter(|(_, most)| **most > HOST_BYTES);
        over.map(|(host, most)| format!("{host} allowed {most} bytes, of {HOST_BYTES}")).collect()
    }
}

/// Looks until told.
pub(super) fn capacity(stage: &Stage, is_over: &AtomicBool) -> Capacity {
    let mut seen = Capacity::default();
    while !is_over.load(Ordering::Relaxed) {
        // Listed first and read then: all that are still there were there at one moment.
        let tasks: BTreeSet<_> = stage.processes().iter().filter_map(|at| allowed(at)).collect();
        let mut sums = BTreeMap::<_, u64>::new();
        for (host, group, bytes) in tasks {
            let sum = sums.entry(host.clone()).or_default();
            *sum = sum.saturating_add(bytes);
            let most = seen.most.entry(host).or_default();
            *most = (*most).max(*sum);
            seen.groups.insert(group);
        }
        std::thread::sleep(LOOK_EVERY);
    }
    seen
}

/// A task's host, its memory group of either version, and the limit there.
fn allowed(process: &Path) -> Option<(String, PathBuf, u64)> {
    let groups = fs::read_to_string(process.join("cgroup")).ok()?;
    let after = |mark| groups.lines().find_map(|line| Some(line.split_once(mark)?.1));
    let (group, file) = match after(":memory:") {
        Some(group) => (format!("/sys/fs/cgroup/memory{group}"), "memory.limit_in_bytes"),
        None => (format!("/sys/fs/cgroup{}", after("0::")?), "memory.max"),
    };
    let limit = fs::read_to_string(Path::new(&group).join(file)).ok()?;
    // Last: one that is ending has none, and is shown in no group of its own.
    let variables = fs::read_to_string(process.join("environ")).ok()?;
    let host = variables.split('\0').find_map(|it| it.strip_prefix("STARLING_NODE="))?;
    group
        .contains("/starling-")
        .then(|| (host.to_owned(), group.into(), limit.trim().parse().unwrap_or(u64::MAX)))
}

/// Asks until told: for how many milliseconds all agents that ever ran say that tasks ran twice,
/// by the time since it `began`.
pub(super) fn counters(rig: &Rig, began: u64, is_over: &AtomicBool) -> BTreeMap<u64, u64> {
    let (mut by_agent, mut sums) = (BTreeMap::new(), BTreeMap::new());
    while !is_over.load(Ordering::Relaxed) {
        by_agent.extend(rig.hosts().iter().filter_map(|host| counter(host).ok()));
        sums.insert(now() - began, by_agent.values().sum());
        std::thread::sleep(ASK_EVERY);
    }
    sums
}

/// Which start of which agent it is, and its count.
fn counter(host: &Host) -> io::Result<(String, u64)> {
    let mut api = Http::with_patience(&host.socket, ASK_EVERY)?;
    let start = format!("{} {}", host.name, api.get("/v1/status")?["started"]);
    let page = api.bytes("GET", "/v1/metrics", "")?;
    let value = |line: &str| line.strip_prefix("starling_double_run_seconds_total ")?.parse().ok();
    let seconds: Option<f64> = String::from_utf8_lossy(&page).lines().find_map(value);
    Ok((start, (seconds.unwrap_or(0.0) * 1000.0) as u64))
}
