//! What any crowd of agents can be asked.

use std::fs;
use std::io;
use std::panic::resume_unwind;
use std::process::{Child, Command};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, sleep};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use testnet::program::run_to_end;

use crate::bench::runtime::census::{Memory, mib, work_ns};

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
    pub(in crate::bench) memory: Vec<Memory>,
}

impl Use {
    /// One part of each agent's memory.
    pub(in crate::bench) fn mib(&self, part: fn(Memory) -> u64) -> Vec<f64> {
        self.memory.iter().map(|memory| mib(part(*memory))).collect()
    }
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
        let memory = processes.iter().map(|pid| memory(*pid)).collect::<io::Result<_>>()?;
        Ok(Use { cpu_ms: cpu.collect(), memory })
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

pub(in crate::bench) fn memory(pid: i32) -> io::Result<Memory> {
    Memory::of(pid.unsigned_abs()).ok_or_else(|| io::Error::other("its memory is not known"))
}

/// A loopback device that only one benchmark and its child processes use.
pub(in crate::bench) struct Loopback(());

impl Loopback {
    /// Runs `work` in a new network namespace. Without the privilege for one, it gets no device,
    /// because the machine's own also counts other programs' traffic.
    pub(in crate::bench) fn private<T: Send>(
        work: impl FnOnce(Option<&Self>) -> io::Result<T> + Send,
    ) -> io::Result<T> {
        let run = || {
            if testnet::sys::enter_new_network().is_err() {
                return work(None);
            }
            run_to_end(Command::new("ip").args(["link", "set", "lo", "up"]))?;
            work(Some(&Self(())))
        };
        thread::scope(|scope| scope.spawn(run).join()).unwrap_or_else(|panic| resume_unwind(panic))
    }

    /// Bytes and packets so far.
    pub(in crate::bench) fn traffic(&self) -> io::Result<(u64, u64)> {
        let devices = fs::read_to_string("/proc/thread-self/net/dev")?;
        let line = devices.lines().find_map(|line| line.trim_start().strip_prefix("lo:"));
        let mut counts = line.into_iter().flat_map(str::split_whitespace).flat_map(str::parse);
        counts
            .next()
            .zip(counts.next())
            .ok_or_else(|| io::Error::other("the loopback device counts nothing"))
    }
}
