//! What a node costs as its cluster grows: of real agents, and of simulated ones beyond.
//!
//! Every agent knows of every other, so its costs follow a line; news passes from neighbour to
//! neighbour, and follows a logarithm. Agents' times must never be carried beyond what was measured:
//! on one machine all wait for the same processors.

use std::io;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use testnet::sim::crowd::{self, Costs};

use super::cluster::Cluster;
use super::gossip::{Crowd as _, Fault, Loopback, Ours};
use super::runtime::census::anonymous;
use super::{ROUNDS_MIN, at, percentile};

/// New members still exchange their logs and cards during this time.
const STARTUP: Duration = Duration::from_secs(30);

/// For so long idle agents are watched.
const IDLE: Duration = Duration::from_secs(20);

/// Between two things that are timed.
const REST: Duration = Duration::from_secs(2);

/// So many agents on loopback.
pub(crate) fn real(starling: &Path, nodes: usize) -> io::Result<Costs> {
    Loopback::private(|loopback| measure(starling, nodes, loopback))
}

fn measure(starling: &Path, nodes: usize, loopback: Option<&Loopback>) -> io::Result<Costs> {
    let (mut ours, _) = Ours::start(Cluster::of(starling, nodes)?)?;
    std::thread::sleep(STARTUP);
    let traffic = || loopback.map(Loopback::traffic).transpose();
    let (began, before) = (Instant::now(), traffic()?);
    let idle = ours.idle(IDLE)?;
    let (counts, seconds) = (traffic()?.zip(before), began.elapsed().as_secs_f64() * nodes as f64);
    let mut median = |once: fn(&mut Ours) -> io::Result<Duration>| {
        let rested = |_| {
            std::thread::sleep(REST);
            once(&mut ours)
        };
        let all: io::Result<Vec<_>> = (0..ROUNDS_MIN).map(rested).collect();
        all.map(|mut all| Some(percentile(&mut all, 50)))
    };
    Ok(Costs {
        nodes,
        rounds: None,
        news_ms: median(Ours::spread_job)?,
        placement_ms: median(Ours::place)?,
        death_ms: median(|ours| ours.lose(Fault::Killed))?,
        messages: counts.map(|(after, before)| (after.1 - before.1) as f64 / seconds),
        bytes: counts.map(|(after, before)| (after.0 - before.0) as f64 / seconds),
        memory_mib: at(idle.mib(|memory| memory.anonymous), 50).unwrap_or_default(),
        cpu_ms: at(idle.cpu_ms, 50).unwrap_or_default(),
    })
}

/// So many simulated nodes, in a process of their own, whose memory is all theirs.
pub(crate) fn simulated(nodes: usize, watches: bool) -> io::Result<Costs> {
    let (needed, machine) = (crowd::memory(nodes as u64, watches), rustix::system::sysinfo());
    if needed > machine.totalram * u64::from(machine.mem_unit) / 4 * 3 {
        return Err(io::Error::other(format!(
            "they need {} GiB of memory",
            needed.div_ceil(1 << 30)
        )));
    }
    let mut command = Command::new(std::env::current_exe()?);
    let done = command
        .args(["crowd", &nodes.to_string()])
        .args(watches.then_some("--watches"))
        .stderr(Stdio::inherit())
        .output()?;
    if !done.status.success() {
        return Err(io::Error::other(format!("the simulation ended with {}", done.status)));
    }
    Ok(serde_json::from_slice(&done.stdout)?)
}

/// What that process does.
pub(crate) fn simulate(nodes: usize, watches: bool) -> Costs {
    crowd::run(nodes, watches, || anonymous(std::process::id()).unwrap_or(0))
}

/// `a` and `b` of the line with the least squares that does not fall, for nothing gets cheaper among
/// more; none through fewer than two sizes.
pub(crate) fn model(points: &[(f64, f64)]) -> Option<(f64, f64)> {
    let mean =
        |of: fn(&(f64, f64)) -> f64| points.iter().map(of).sum::<f64>() / points.len() as f64;
    let (x, y) = (mean(|it| it.0), mean(|it| it.1));
    let slope = (mean(|it| it.0 * it.1) - x * y) / (mean(|it| it.0 * it.0) - x * x);
    slope.is_finite().then(|| slope.max(0.0)).map(|slope| (y - slope * x, slope))
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_model_takes_two_sizes() {
        assert_eq!(super::model(&[(10.0, 25.0), (50.0, 105.0)]), Some((5.0, 2.0)));
        assert_eq!(super::model(&[(10.0, 25.0), (50.0, 15.0)]), Some((20.0, 0.0)));
        assert_eq!((super::model(&[(10.0, 25.0)]), super::model(&[])), (None, None));
    }
}
