//! How well work is placed where nothing fails: one stream of jobs, given to the shipped cores and
//! to two schedulers that they are measured by.
//!
//! The oracle sees every core, needs no time, and serves jobs as they came. Sampling is Sparrow's
//! (Ousterhout and others, SOSP 2013): two reservations for each task at random nodes, each
//! bound to a task when its turn has come there. Nobody knows how long a task will take.

pub(super) mod bidding;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, VecDeque};

use super::dice::Seeded;

/// Of each node; a task takes one.
const CORES: usize = 8;

/// One way between two nodes, milliseconds.
pub(super) const WIRE_MS: u64 = 1;

/// Jobs of a stream: fifty are slower than its 95th percentile.
const JOBS: usize = 1000;

/// Or so many for each node: they keep coming for a minute, four times as long as any task takes.
const JOBS_A_NODE: usize = 20;

/// How many tasks a job has, and about how long each of them takes in milliseconds: most are small
/// and short, and most of the work is in the others.
const SIZES: [u64; 8] = [1, 1, 1, 2, 4, 4, 8, 32];
const LENGTHS_MS: [u64; 5] = [500, 1000, 1000, 3000, 10_000];

/// Sparrow's probe ratio.
const PROBES: usize = 2;

/// A stream of jobs for a cluster.
#[derive(Clone, Debug)]
pub struct Load {
    seed: u64,
    nodes: usize,
    jobs: Vec<Job>,
}

#[derive(Clone, Debug)]
struct Job {
    comes_ms: u64,
    tasks_ms: Vec<u64>,
}

/// What a scheduler made of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Times {
    /// When the last job was over.
    pub makespan_ms: u64,
    /// From submission to the end of the last task, which 95 % of the jobs did not exceed.
    pub p95_ms: u64,
}

impl Load {
    /// Jobs that come at random and keep so many nodes busy for `percent` of their time.
    pub fn mixed(seed: u64, nodes: usize, percent: u64) -> Self {
        let mut dice = Seeded::new(seed);
        let mut job = || {
            let size = SIZES[dice.index(SIZES.len())];
            let about = LENGTHS_MS[dice.index(LENGTHS_MS.len())];
            let tasks_ms = (0..size).map(|_| dice.range(about / 2, about * 3 / 2)).collect();
            Job { comes_ms: 0, tasks_ms }
        };
        let mut jobs: Vec<_> = (0..JOBS.max(nodes * JOBS_A_NODE)).map(|_| job()).collect();
        let work: u64 = jobs.iter().flat_map(|job| &job.tasks_ms).sum();
        let span = work * 100 / (percent * (nodes * CORES) as u64).max(1);
        jobs.iter_mut().for_each(|job| job.comes_ms = dice.range(100, 100 + span));
        jobs.sort_by_key(|job| job.comes_ms);
        Self { seed, nodes, jobs }
    }

    /// Each job is given to any node, or among many to one of a few.
    pub fn by_bidding(&self) -> Times {
        self.times(bidding::ends(self))
    }

    /// Each task gets the core that is free first.
    pub fn by_oracle(&self) -> Times {
        let mut free = BinaryHeap::from(vec![Reverse(0); self.nodes * CORES]);
        let mut run = |comes: u64, takes: &u64| {
            let ends = free.pop().map_or(comes, |Reverse(at)| comes.max(at)) + takes;
            free.push(Reverse(ends));
            ends
        };
        let end = |job: &Job| job.tasks_ms.iter().map(|takes| run(job.comes_ms, takes)).max();
        self.times(self.jobs.iter().filter_map(end).collect())
    }

    /// Batch sampling with late binding.
    pub fn by_sampling(&self) -> Times {
        let mut dice = Seeded::new(self.seed);
        let mut queues = vec![VecDeque::new(); self.nodes];
        for (number, job) in self.jobs.iter().enumerate() {
            // No node is asked twice before all were.
            let order: BTreeMap<_, _> =
                (0..self.nodes).map(|node| (dice.range(0, u64::MAX), node)).collect();
            let asked = order.values().cycle().take(job.tasks_ms.len() * PROBES);
            asked.for_each(|node| queues[*node].push_back(number));
        }
        let mut left: Vec<_> = self.jobs.iter().map(|job| job.tasks_ms.iter()).collect();
        let mut ends = vec![0; self.jobs.len()];
        let cores = (0..self.nodes * CORES).map(|core| Reverse((0, core / CORES)));
        let mut free: BinaryHeap<_> = cores.collect();
        while let Some(Reverse((now, node))) = free.pop() {
            let Some(&job) = queues[node].front() else { continue };
            let mut again = self.jobs[job].comes_ms + WIRE_MS;
            if again <= now {
                queues[node].pop_front();
                again = now + 2 * WIRE_MS;
                if let Some(takes) = left[job].next() {
                    again += takes;
                    ends[job] = again.max(ends[job]);
                }
            }
            free.push(Reverse((again, node)));
        }
        self.times(ends)
    }

    fn times(&self, ends: Vec<u64>) -> Times {
        let mut took: Vec<_> =
            ends.iter().zip(&self.jobs).map(|(at, it)| at - it.comes_ms).collect();
        took.sort_unstable();
        Times {
            makespan_ms: ends.into_iter().max().unwrap_or(0),
            p95_ms: took[took.len() * 95 / 100],
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_too_large_for_the_cluster_takes_two_turns_whoever_places_it() {
        let jobs = vec![Job { comes_ms: 100, tasks_ms: vec![1000; 3 * CORES] }];
        let load = Load { seed: 1, nodes: 2, jobs };
        assert_eq!(load.by_oracle(), Times { makespan_ms: 2100, p95_ms: 2000 });
        assert_eq!(load.by_sampling().p95_ms, 2000 + 5 * WIRE_MS);
        let ours = load.by_bidding().p95_ms;
        assert!((2000..2050).contains(&ours), "{ours}");
    }
}
