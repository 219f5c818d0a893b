//! The words of `run` that say how much of a node a task gets: Docker's, but for what is
//! set aside without being a limit.
//!
//! Pure. Which disks and processors there are, only the node that runs it knows.

use gossip_core::gpus::GpuSpec;
use gossip_core::limits::{IO_WEIGHTS, IoSpec, OOM_SCORES, TaskLimits};
use gossip_core::resources::{DEFAULT_ASK, Resources, parse_bytes, parse_cpu};
use gossip_core::spec::TaskSpec;

use super::gpus::{self, GpuWords};
use super::options::{options, parsed, within};
use crate::types::Complaint;

/// As many processes as Linux can have: Docker's -1.
pub const PIDS_ANY: u32 = 1 << 22;

options! {
    /// What each task gets, and is held to.
    #[derive(Clone, Debug, Default)]
    pub struct ResourceOptions {
        /// CPU reservation and limit per task, such as 2, 0.5 or 500m; 0 for no limit
        cpus: Option<u64> = parse_cpu,
        /// Memory reservation and limit per task, such as 512m or 1GiB; 0 for no limit
        memory: Option<u64> = parse_bytes,
        /// Limit on memory plus swap; -1 for unlimited swap [default: --memory, no swap]
        memory_swap: Option<Swap> = swap,
        /// Memory that is reclaimed last under memory pressure
        memory_reservation: Option<u64> = parse_bytes,
        /// Throttle the task above this memory usage; needs cgroup v2
        memory_high: Option<u64> = parse_bytes,
        /// CPUs to reserve per task, without setting a limit [default: --cpus or 0.1]
        reserve_cpu: Option<u64> = parse_cpu,
        /// Memory to reserve per task, without setting a limit [default: --memory or 64MiB]
        reserve_memory: Option<u64> = parse_bytes,
        /// Exclusive GPUs per task, in Docker's syntax: a number, all, device=0,1 or device=UUID
        gpus: Option<GpuWords> = gpus::read,
        /// Run only on these CPUs, such as 0-2,4
        cpuset_cpus: Option<String> = parsed,
        /// Maximum processes and threads per task; -1 or 0 for no limit [default: 2048]
        pids_limit: Option<u32> = pids,
        /// Relative block I/O weight, 10 to 1000 [default: 100]
        blkio_weight: Option<u16> = within(IO_WEIGHTS),
        /// Limit bytes per second read from a disk, such as /dev/sda:10m
        device_read_bps: Vec<Rate> = bytes_a_second,
        /// Limit bytes per second written to a disk
        device_write_bps: Vec<Rate> = bytes_a_second,
        /// Limit reads per second from a disk, such as /dev/sda:500
        device_read_iops: Vec<Rate> = a_second,
        /// Limit writes per second to a disk
        device_write_iops: Vec<Rate> = a_second,
        /// OOM score adjustment, -1000 to 1000; below 0 needs a node with --trust-jobs
        oom_score_adj: Option<i32> = within(OOM_SCORES),
    }
}

/// How much swap, by Docker's counting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Swap {
    /// As much as there is.
    Any,
    /// Memory and swap together, bytes.
    Both(u64),
}

/// One disk and how fast.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rate {
    device: String,
    rate: u64,
}

/// Docker's 0 is no limit.
fn limit(amount: Option<u64>) -> Option<u64> {
    amount.filter(|amount| *amount > 0)
}

impl ResourceOptions {
    /// What is set aside.
    pub fn ask(&self) -> Resources {
        let cpus = self.reserve_cpu.or(limit(self.cpus));
        let memory = self.reserve_memory.or(limit(self.memory));
        Resources {
            cpu_milli: cpus.unwrap_or(DEFAULT_ASK.cpu_milli),
            memory_bytes: memory.unwrap_or(DEFAULT_ASK.memory_bytes),
            gpus: self.gpus.as_ref().map_or(0, |gpus| gpus.count),
        }
    }

    /// Changes of a task what was said.
    pub fn change(mut self, task: &mut TaskSpec) -> Result<(), Complaint> {
        let (ask, old) = (task.resources, std::mem::take(&mut task.limits));
        let (cpu, memory) = ((ask.cpu_milli, old.cpu_milli), (ask.memory_bytes, old.memory_bytes));
        let cpu = aside(self.reserve_cpu, self.cpus, cpu, DEFAULT_ASK.cpu_milli);
        let memory = aside(self.reserve_memory, self.memory, memory, DEFAULT_ASK.memory_bytes);
        let gpus = self.gpus.take().map(|words| {
            task.gpus = words.spec;
            words.count
        });
        let gpus = gpus.unwrap_or(ask.gpus);
        task.resources = Resources { cpu_milli: cpu, memory_bytes: memory, gpus };
        task.oom_score_adj = self.oom_score_adj.or(task.oom_score_adj);
        // What was not said stays; swap is counted from the memory that there is.
        self.cpus = self.cpus.or(old.cpu_milli);
        self.memory = self.memory.or(old.memory_bytes);
        self.memory_reservation = self.memory_reservation.or(old.memory_reservation);
        self.memory_high = self.memory_high.or(old.memory_high);
        let new = self.limits()?;
        task.limits = TaskLimits {
            pids: new.pids.or(old.pids),
            swap_bytes: new.swap_bytes.or(old.swap_bytes).filter(|_| new.memory_bytes.is_some()),
            cpuset_cpus: new.cpuset_cpus.or(old.cpuset_cpus),
            io_weight: new.io_weight.or(old.io_weight),
            cpu_shares: old.cpu_shares,
            io: if new.io.is_empty() { old.io } else { new.io },
            ..new
        };
        Ok(())
    }

    /// Which GPUs, and what of their drivers its variables say it uses.
    pub fn gpus(&self) -> (GpuSpec, Option<String>) {
        let words = self.gpus.clone().unwrap_or_default();
        (words.spec, words.capabilities)
    }

    /// What it is held to.
    pub fn limits(self) -> Result<TaskLimits, Complaint> {
        let memory = limit(self.memory);
        let swap_bytes = match (self.memory_swap, memory) {
            (None, _) => None,
            (Some(_), None) => return Err(refused("--memory-swap needs --memory")),
            (Some(Swap::Any), Some(_)) => Some(u64::MAX),
            (Some(Swap::Both(both)), Some(memory)) => match both.checked_sub(memory) {
                Some(swap) => Some(swap),
                None => {
                    return Err(refused("--memory-swap is less than --memory, which it includes"));
                }
            },
        };
        let mut io = Vec::new();
        put(&mut io, self.device_read_bps, |io| &mut io.read_bps);
        put(&mut io, self.device_write_bps, |io| &mut io.write_bps);
        put(&mut io, self.device_read_iops, |io| &mut io.read_iops);
        put(&mut io, self.device_write_iops, |io| &mut io.write_iops);
        Ok(TaskLimits {
            cpu_milli: limit(self.cpus),
            memory_bytes: memory,
            pids: self.pids_limit,
            memory_reservation: limit(self.memory_reservation),
            memory_high: limit(self.memory_high),
            swap_bytes,
            cpuset_cpus: self.cpuset_cpus,
            io_weight: self.blkio_weight,
            cpu_shares: None,
            io,
        })
    }
}

/// What is set aside: as was said, or as much as the limit, unless another amount was said once.
fn aside(said: Option<u64>, new: Option<u64>, before: (u64, Option<u64>), usual: u64) -> u64 {
    let (aside, old_limit) = before;
    let follows = aside == old_limit.unwrap_or(usual);
    let new = new.filter(|_| follows).map(|new| limit(Some(new)).unwrap_or(usual));
    said.or(new).unwrap_or(aside)
}

fn refused(why: &str) -> Complaint {
    Complaint::new("bad_spec", "invalid job")
        .because(why)
        .hint("-m 512m --memory-swap 1g   is 512m of memory and 512m of swap; -1 is unlimited swap")
}

/// Adds rates of one kind; of a disk that is named twice the last counts, as in Docker.
fn put(io: &mut Vec<IoSpec>, rates: Vec<Rate>, slot: fn(&mut IoSpec) -> &mut Option<u64>) {
    for Rate { device, rate } in rates {
        let at = io.iter().position(|io| io.device == device).unwrap_or_else(|| {
            io.push(IoSpec { device, ..IoSpec::default() });
            io.len() - 1
        });
        if let Some(io) = io.get_mut(at) {
            *slot(io) = Some(rate);
        }
    }
}

pub fn swap(text: &str) -> Result<Swap, String> {
    match text {
        "-1" => Ok(Swap::Any),
        _ => parse_bytes(text)
            .map(Swap::Both)
            .map_err(|bad| format!("{bad}, or -1 for unlimited swap")),
    }
}

pub fn pids(text: &str) -> Result<u32, String> {
    match text {
        "-1" | "0" => Ok(PIDS_ANY),
        _ => text
            .parse()
            .ok()
            .filter(|pids| *pids <= PIDS_ANY)
            .ok_or_else(|| format!("use 1 to {PIDS_ANY}, or -1 or 0 for no limit")),
    }
}

fn disk_and<T>(
    text: &str,
    read: impl Fn(&str) -> Option<T>,
    like: &str,
) -> Result<(String, T), String> {
    let bad = || format!("expected a whole disk of the node and a rate, such as {like}");
    let (device, rate) = text.rsplit_once(':').ok_or_else(bad)?;
    let rate = read(rate).ok_or_else(bad)?;
    if device.starts_with('/') { Ok((device.to_owned(), rate)) } else { Err(bad()) }
}

pub fn bytes_a_second(text: &str) -> Result<Rate, String> {
    let read = |rate: &str| parse_bytes(rate).ok().filter(|rate| *rate > 0);
    disk_and(text, read, "/dev/sda:10m").map(|(device, rate)| Rate { device, rate })
}

pub fn a_second(text: &str) -> Result<Rate, String> {
    let read = |rate: &str| rate.parse().ok().filter(|rate| *rate > 0);
    disk_and(text, read, "/dev/sda:500").map(|(device, rate)| Rate { device, rate })
}

/// What a container without a reservation claims. It only bounds their number.
const UNRESERVED: Resources = Resources { cpu_milli: 1, memory_bytes: 1 << 20, gpus: 0 };
/// Docker's default, which is also the weight of one reserved core.
pub const CPU_SHARES: u64 = 1024;

impl ResourceOptions {
    /// Applies Docker's rules: limits are ceilings, and only reservations claim capacity.
    pub fn claim_as_docker(&self, shares: Option<u64>, task: &mut TaskSpec) {
        task.resources.cpu_milli = limit(self.reserve_cpu).unwrap_or(UNRESERVED.cpu_milli);
        task.resources.memory_bytes = limit(self.reserve_memory.or(self.memory_reservation))
            .unwrap_or(UNRESERVED.memory_bytes);
        let reserved = task.resources.cpu_milli.saturating_mul(CPU_SHARES) / 1000;
        task.limits.cpu_shares =
            limit(shares).unwrap_or(reserved.max(CPU_SHARES)).clamp(2, 262_144).try_into().ok();
    }
}
