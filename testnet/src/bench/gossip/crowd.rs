//! What any crowd of agents can be asked.

use std::fs;
use std::io;
use std::process::Child;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, sleep};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

use crate::bench::runtime::census::{resident, work_ns};

/// By then a crowd has forgotten how it met.
const CAUGHT_UP: Duration = Duration::from_secs(10);

/// What befalls an agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::bench) enum Fault {
    Killed,
    Frozen,
}

/// Processes that are ended with this.
#[derive(Debug, Default)]
pub(super) struct Agents(pub(super) Vec<Child>);

impl Drop for Agents {
    fn drop(&mut self) {
        for agent in &mut self.0 {
            // One that is gone already is as it should be.
            let _ = agent.kill();
            let _ = agent.wait();
        }
    }
}

/// What each idle agent takes.
#[derive(Clone, Debug, Default)]
pub(in crate::bench) struct Use {
    /// Milliseconds of processor time in each second.
    pub(in crate::bench) cpu_ms: Vec<f64>,
    /// Resident.
    pub(in crate::bench) memory_mib: Vec<f64>,
    /// The most that ever was.
    pub(in crate::bench) peak_mib: Vec<f64>,
}

/// Agents on this machine that know each other.
pub(in crate::bench) trait Crowd {
    /// One of them announces something: until the last knows it.
    fn announce(&mut self) -> io::Result<Duration>;

    /// From now on they are heard as they speak.
    fn listen(&mut self) -> io::Result<()> {
        Ok(())
    }

    /// From the fault of an agent until all others say so; it is back afterwards.
    fn lose(&mut self, fault: Fault) -> io::Result<Duration>;

    /// The processes.
    fn processes(&self) -> io::Result<Vec<i32>>;

    /// What they take while nothing happens.
    fn idle(&self, during: Duration) -> io::Result<Use> {
        let processes = self.processes()?;
        sleep(CAUGHT_UP);
        let before: Vec<_> = processes.iter().map(|pid| cpu_ms(*pid)).collect::<io::Result<_>>()?;
        sleep(during);
        let after: Vec<_> = processes.iter().map(|pid| cpu_ms(*pid)).collect::<io::Result<_>>()?;
        let cpu = before.iter().zip(&after).map(|(a, b)| (b - a) / during.as_secs_f64());
        let memory: Vec<_> =
            processes.iter().map(|pid| memory_mib(*pid)).collect::<io::Result<_>>()?;
        let peak_mib = processes.iter().filter_map(|pid| peak_mib(*pid)).collect();
        Ok(Use { cpu_ms: cpu.collect(), memory_mib: memory, peak_mib })
    }
}

/// Does something beside so many threads that want all of a processor.
pub(super) fn beside_burners<T>(burners: usize, work: impl FnOnce() -> T) -> T {
    /// Ends them however the work ends.
    struct Over<'a>(&'a AtomicBool);
    impl Drop for Over<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        let _over = Over(&is_over);
        for _ in 0..burners {
            scope.spawn(|| {
                while !is_over.load(Ordering::Relaxed) {
                    std::hint::spin_loop()
                }
            });
        }
        work()
    })
}

pub(super) fn signal(pid: i32, signal: Signal) -> io::Result<()> {
    let pid = Pid::from_raw(pid).ok_or_else(|| io::Error::other("no such process"))?;
    Ok(kill_process(pid, signal)?)
}

/// How long all threads of a process have run, in milliseconds.
pub(in crate::bench) fn cpu_ms(pid: i32) -> io::Result<f64> {
    let threads = fs::read_dir(format!("/proc/{pid}/task"))?.flatten();
    let threads = threads.filter_map(|thread| thread.file_name().to_str()?.parse().ok());
    Ok(work_ns(&threads.collect::<Vec<u32>>()) as f64 / 1e6)
}

pub(in crate::bench) fn memory_mib(pid: i32) -> io::Result<f64> {
    let bytes = resident(pid.unsigned_abs());
    let bytes = bytes.ok_or_else(|| io::Error::other("its memory is not known"))?;
    Ok(bytes as f64 / f64::from(1 << 20))
}

fn peak_mib(pid: i32) -> Option<f64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"))?;
    Some(line.split_whitespace().next()?.parse::<f64>().ok()? / 1024.0)
}

/// Bytes and packets that this machine ever said to itself.
pub(in crate::bench) fn on_loopback() -> io::Result<(u64, u64)> {
    let devices = fs::read_to_string("/proc/net/dev")?;
    let line = devices.lines().find_map(|line| line.trim_start().strip_prefix("lo:"));
    let mut counts = line.into_iter().flat_map(str::split_whitespace).flat_map(str::parse);
    counts
        .next()
        .zip(counts.next())
        .ok_or_else(|| io::Error::other("the loopback device counts nothing"))
}
