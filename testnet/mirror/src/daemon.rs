//! Runs the daemon's own code on simulated hosts. A seed fixes the faults and the order of all tasks.
//!
//! Only the process, FUSE and encryption are left out.

mod application;
mod checkpoints;
mod cluster;
mod disk;
mod executor;
mod machine;
mod network;
mod rounds;
mod store;
#[cfg(test)]
mod tests;

use std::sync::{Mutex, MutexGuard, PoisonError};

use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::FormatTime;

use self::executor::Executor;

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl FormatTime for Executor {
    fn format_time(&self, line: &mut Writer<'_>) -> std::fmt::Result {
        write!(line, "{:>7} ms", self.now())
    }
}

/// Returns the number of acknowledged flushes, or what went wrong. With `traces`, it prints the
/// faults and the daemons' logs to standard error.
pub fn simulate_daemon(seed: u64, traces: bool) -> Result<u64, String> {
    let executor = Executor::new(seed);
    let level = traces.then_some(tracing::Level::INFO);
    let log = tracing_subscriber::fmt().with_max_level(level).with_timer(executor.clone());
    let log = log.with_target(false).with_ansi(false).with_writer(std::io::stderr).finish();
    tracing::subscriber::with_default(log, || rounds::run(executor, rounds::Mutation::default()))
}
