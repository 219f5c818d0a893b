//! The simulator: the shipped cores in virtual time, under every fault at once.
//!
//!     seed ──▶ plan ──▶ hosts ◀── faults
//!                         │ observations
//!                         ▼
//!                       judges ──▶ violations
//!
//! A run is some nodes, several jobs, two minutes of faults and forty healed
//! seconds, and follows from its seed alone. What a violation shows is a bug of
//! a core or of this model; a seed and a commit repeat it. Must never have a
//! switch in a core: flaws on purpose live in the shell around it.

mod act;
mod air;
pub mod crowd;
pub(crate) mod dice;
mod host;
mod jobs;
pub(crate) mod journal;
mod judges;
mod link;
pub mod load;
mod mixed;
mod mutant;
mod partial;
pub mod projects;
pub mod ring;
mod rumours;
mod schedule;
mod shrink;
mod situation;
mod tasks;
mod world;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::thread;

use gossip_core::spec::JobSpec;
use starling_core::promise::HEALED_WITHIN;

pub use self::jobs::fit_for_trial;
pub use self::judges::bounds::Worst;
pub use self::judges::{Judge, Violation};
pub use self::mutant::{BadMutant, MUTANTS, Mutant};
pub use self::shrink::{Shrunk, shrink};
pub use self::situation::{MIXED_SITUATIONS, SITUATIONS, Situation};
pub use self::world::loss::{Forecast, lose_host};

/// Nothing fails before then, in milliseconds.
pub const WARM_UP: u64 = 8_000;

/// Faults end then: 120 seconds of them.
pub const HEAL_AT: u64 = WARM_UP + 120_000;

/// Healing takes at most this long.
pub const HEAL_MS_MAX: u64 = HEALED_WITHIN.as_millis() as u64;

/// The healed world is watched until then: forty seconds.
pub const STOP_AT: u64 = HEAL_AT + 40_000;

/// Then everything is stopped, and has ended by then.
pub const END_AT: u64 = STOP_AT + 15_000;

/// How far a long run is, is said after so many seeds.
const TOLD_EVERY: u64 = 1000;

/// The most nodes of a run: enough for a shortlist that is widened twice.
pub const NODES_MAX: usize = 24;

/// What kind of run.
#[derive(Clone, Debug, Default)]
pub enum Weather {
    /// Every fault, and jobs of every kind.
    #[default]
    Storm,
    /// Slow disks and stalling agents, and nothing else: no slot may ever run twice.
    Calm,
    /// The faults of `Storm`, with volumes, health checks, constraints, cron, quotas, sidecars,
    /// rollbacks and frameworks.
    Mixed,
    /// Somebody's own jobs, whose tasks never end: first one host is lost, then comes a storm that
    /// ends in a split. They are held to what `starling plan` says.
    Trial(Vec<JobSpec>),
}

/// What to run.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// How many nodes.
    pub nodes: usize,
    pub weather: Weather,
    /// Of the faults that a seed has only these, by their numbers.
    pub only: Option<BTreeSet<usize>>,
    /// A flaw on purpose.
    pub mutant: Option<Mutant>,
    /// Write down everything that happens.
    pub trace: bool,
}

/// What one run showed.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// How many packets arrived.
    pub packets: u64,
    /// How many asks were acknowledged.
    pub promised: usize,
    /// What it came to.
    pub reached: BTreeSet<Situation>,
    /// Of a trial: what befell each job.
    pub worst: BTreeMap<String, Worst>,
    /// The most copies one slot ever had at once.
    pub worst_copies: usize,
    /// How long after the last fault everything was right for good.
    pub heal_ms: u64,
    /// What was wrong.
    pub violations: Vec<Violation>,
}

/// What many runs showed.
#[derive(Clone, Debug, Default)]
pub struct Summary {
    /// How many runs.
    pub seeds: u64,
    /// Their packets.
    pub packets: u64,
    /// Their acknowledged asks.
    pub promised: usize,
    /// The most copies of one slot, and in which run.
    pub worst_copies: (usize, u64),
    /// The longest heal, and in which run.
    pub worst_heal_ms: (u64, u64),
    /// How many of them came to what.
    pub reached: BTreeMap<Situation, u64>,
    /// Of trials: what befell each job.
    pub worst: BTreeMap<String, Worst>,
    /// Runs in which something was wrong, in order.
    pub failed: Vec<(u64, Vec<Violation>)>,
}

impl Summary {
    /// Simulated milliseconds.
    pub fn simulated_ms(&self) -> u64 {
        self.seeds * END_AT
    }

    fn add(&mut self, seed: u64, outcome: Outcome) {
        self.seeds += 1;
        self.packets += outcome.packets;
        self.promised += outcome.promised;
        outcome.reached.iter().for_each(|it| *self.reached.entry(*it).or_default() += 1);
        for (job, worst) in outcome.worst {
            self.worst.entry(job).or_default().add(worst);
        }
        self.worst_copies = self.worst_copies.max((outcome.worst_copies, seed));
        self.worst_heal_ms = self.worst_heal_ms.max((outcome.heal_ms, seed));
        if !outcome.violations.is_empty() {
            self.failed.push((seed, outcome.violations));
        }
    }
}

/// How many faults a seed has.
pub fn faults(seed: u64, options: &Options) -> usize {
    world::World::new(seed, options).into_plan().faults.len()
}

/// Runs one seed.
pub fn run(seed: u64, options: &Options) -> Outcome {
    world::World::new(seed, options).run()
}

/// Runs `count` seeds from `first` on, on all cores of this machine.
pub fn run_many(first: u64, count: u64, options: &Options) -> Summary {
    let mut summary = Summary::default();
    for (seed, outcome) in each(first, count, |seed| run(seed, options)) {
        summary.add(seed, outcome);
    }
    summary
}

/// What each of `count` seeds from `first` on comes to, in order, by all cores of this machine.
fn each<T: Send>(first: u64, count: u64, run: impl Fn(u64) -> T + Sync) -> Vec<(u64, T)> {
    let workers = thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let next = AtomicU64::new(0);
    let done = Mutex::new(Vec::new());
    let work = || {
        loop {
            let number = next.fetch_add(1, Ordering::Relaxed);
            if number >= count {
                return;
            }
            if number > 0 && number.is_multiple_of(TOLD_EVERY) {
                eprintln!("{number} of {count} seeds");
            }
            let seed = first.wrapping_add(number);
            let outcome = run(seed);
            done.lock().unwrap_or_else(PoisonError::into_inner).push((seed, outcome));
        }
    };
    thread::scope(|scope| {
        for _ in 0..workers {
            scope.spawn(work);
        }
    });
    let mut done = done.into_inner().unwrap_or_else(PoisonError::into_inner);
    done.sort_by_key(|(seed, _)| *seed);
    done
}
