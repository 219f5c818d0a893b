//! Whether anything grows with time: jobs, images and a host come and go, round after round, and
//! after each the hosts that stay are weighed.
//!
//! Caches fill at first, so only growth in the second half of a run counts.

mod churn;

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Instant;

use serde::Serialize;
use testnet::fabric::Host;
use testnet::fabric::hosts::{Census, Marks};

use self::churn::Churn;
use crate::bench::at;
use crate::bench::cluster::pid_in;
use crate::bench::runtime::census::{anonymous, keeper, mib};
use crate::cli::Soak;
use crate::rig::{self, Rig};

/// Hosts that stay; one more comes and goes.
pub(crate) const STAYING: usize = 3;

/// What is weighed, with the factor and the amount by which it may rise without having grown. The
/// first three are of the agent and its keeper.
pub(crate) const WEIGHTS: [(&str, f64, f64); 7] = [
    ("anonymous memory, MiB", 1.1, 0.0),
    ("file descriptors", 1.05, 2.0),
    ("threads", 1.05, 2.0),
    ("processes", 1.05, 2.0),
    ("files", 1.05, 8.0),
    ("disk, MiB", 1.1, 0.0),
    // Half of a full run leaves the tombstones of 182 names and some jobs, and five nodes' logs.
    ("state, MiB", 1.05, 1.0),
];

/// The hosts after one round.
#[derive(Debug, Serialize)]
pub(crate) struct Sample {
    pub(crate) minutes: f64,
    pub(crate) cron_runs: u64,
    pub(crate) hosts: Vec<[f64; WEIGHTS.len()]>,
}

/// One weight of one host: its medians in the middle and at the end.
#[derive(Debug, Serialize)]
pub(crate) struct Trend {
    pub(crate) middle: f64,
    pub(crate) end: f64,
    pub(crate) is_flat: bool,
}

impl Trend {
    pub(crate) fn of(samples: &[Sample], host: usize, weight: usize) -> Self {
        let all: Vec<_> = samples.iter().map(|it| it.hosts[host][weight]).collect();
        let third_before =
            |end: usize| all[end.saturating_sub(all.len().div_ceil(3))..end].to_vec();
        let ends = [all.len().div_ceil(2), all.len()];
        let both = |percent| ends.map(|end| at(third_before(end), percent).unwrap_or(0.0));
        // What is cleared now and then has grown only if its lows and its highs have.
        let (_, factor, amount) = WEIGHTS[weight];
        let rose = |[middle, end]: [f64; 2]| end > middle * factor + amount;
        let [middle, end] = both(50);
        Self { middle, end, is_flat: !(rose(both(0)) && rose(both(100))) }
    }
}

/// Runs the rounds. The samples stay where it breaks off.
pub(crate) fn run(rig: &Rig, args: &Soak, samples: &mut Vec<Sample>) -> io::Result<()> {
    let (churn, began, rounds) = (Churn::new(rig)?, Instant::now(), usize::from(args.deploys));
    for round in 0..rounds {
        let due_before = |round: usize, total: u32| u64::from(total) * round as u64 / rounds as u64;
        let replaced_before = |round| due_before(round, args.replacements.into());
        churn.round(round, replaced_before(round + 1) > replaced_before(round))?;
        let cron_runs = churn.until_cron_runs(due_before(round + 1, args.cron_runs))?;
        let minutes = began.elapsed().as_secs_f64() / 60.0;
        if samples.last().is_none_or(|last| last.minutes.floor() < minutes.floor()) {
            eprintln!("minute {minutes:.0}: round {}, {cron_runs} cron runs", round + 1);
        }
        let census = Census::take();
        let hosts = rig.hosts()[..STAYING].iter().map(|host| weigh(host, &census));
        samples.push(Sample { minutes, cron_runs, hosts: hosts.collect::<io::Result<_>>()? });
    }
    Ok(())
}

fn weigh(host: &Host, census: &Census) -> io::Result<[f64; WEIGHTS.len()]> {
    let agent = pid_in(&rig::get(host, "/v1/status")?)?;
    let both = [vec![agent.unsigned_abs()], keeper(&host.data.join("run"))].concat();
    let sum = |part: &dyn Fn(u32) -> Option<u64>| {
        let sum: Option<u64> = both.iter().copied().map(part).sum();
        sum.ok_or_else(|| io::Error::other(format!("the agent or keeper of {} ended", host.name)))
    };
    let count =
        |what| sum(&|pid| Some(fs::read_dir(format!("/proc/{pid}/{what}")).ok()?.count() as u64));
    let (files, bytes) = taken(&host.data);
    Ok([
        mib(sum(&anonymous)?),
        count("fd")? as f64,
        count("task")? as f64,
        census.find(&[Marks::of(host)]).len() as f64,
        files as f64,
        mib(bytes),
        mib(taken(&host.data.join("journal.redb")).1),
    ])
}

/// Files and bytes on the disk at a path and below.
fn taken(path: &Path) -> (u64, u64) {
    let Ok(own) = path.symlink_metadata() else { return (0, 0) };
    let below =
        own.is_dir().then(|| fs::read_dir(path).ok()).flatten().into_iter().flatten().flatten();
    below
        .map(|it| taken(&it.path()))
        .fold((1, own.blocks() * 512), |sum, it| (sum.0 + it.0, sum.1 + it.1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cache_and_a_saw_are_flat_and_a_leak_is_not() {
        let is_flat = |weight: fn(f64) -> f64| {
            let sample = |minutes| Sample {
                minutes,
                cron_runs: 0,
                hosts: vec![[weight(minutes); WEIGHTS.len()]],
            };
            Trend::of(&Vec::from_iter((0..90).map(f64::from).map(sample)), 0, 1).is_flat
        };
        assert!(is_flat(|round| round.min(30.0)) && is_flat(|round| 20.0 + round % 25.0));
        assert!(!is_flat(|round| 30.0 + round / 6.0));
    }
}
