//! What it takes to place work: three agents against the schedulers that people use, and the
//! cores alone where a cluster is too large for this machine.
//!
//! In every round each contestant runs the same static `true` in turn; a figure is the median of
//! all rounds. A peer that is not installed, or does not run here, is said to be so, never guessed.

pub(super) mod island;
mod model;
mod ours;
mod python;
pub(super) mod slurm;
mod swarm;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use self::island::Island;
use self::ours::Ours;
use self::python::Python;
use self::slurm::Slurm;
use self::swarm::Swarm;
use super::figures::{self, Figure, Must};
use super::peers::{self, or_without, unless_broken};
use super::place::Place;
use super::{Measured, at, run_to_end, timed, until};

/// Single tasks of each contestant in a round; of Swarm, whose take a hundred times as long.
const EACH: u32 = 40;
const EACH_OF_SWARM: u32 = 2;

/// The copies of a service that is scaled, and of a host that is killed.
const COPIES: u32 = 50;

/// Slurm gets this part of an array: the whole would take minutes a round, at the same rate.
const PART_OF_SLURM: u32 = 10;

/// What a single task costs without anybody who places it.
const FLOOR: &str = "the process alone";

/// What was asked.
#[derive(Clone, Debug)]
pub(crate) struct Options {
    pub(crate) rounds: u32,
    /// The tasks of an array.
    pub(crate) tasks: u32,
    pub(crate) only: Option<Part>,
    pub(crate) install_peers: bool,
    pub(crate) starling: PathBuf,
    /// The environment of Python that has Ray and HyperQueue, or is to have them.
    pub(crate) python: PathBuf,
}

/// A part of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Part {
    Agents,
    Cores,
    #[value(skip)]
    Array,
}

/// What is timed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Trial {
    /// One task from its submission to its result, milliseconds.
    One,
    /// Tasks of an array a second.
    Array,
    /// A service from nothing to [`COPIES`] that run, milliseconds.
    Scale,
}

impl Trial {
    fn unit(self) -> &'static str {
        if self == Self::Array { "per s" } else { "ms" }
    }
}

/// All samples, by trial and contestant.
#[derive(Debug, Default)]
struct Samples(BTreeMap<(Trial, &'static str), Vec<f64>>);

/// Those that could be started.
struct Peers {
    slurm: Option<Slurm>,
    ray: Option<Python>,
    hyperqueue: Option<Python>,
    swarm: Option<Swarm>,
}

/// Measures.
pub(crate) fn run(options: &Options) -> io::Result<Measured> {
    let (rounds, mut figures) = (options.rounds, Vec::new());
    if options.only != Some(Part::Cores) {
        figures = of_agents(options, rounds)?;
    }
    if matches!(options.only, None | Some(Part::Cores)) {
        figures.extend(model::figures());
    }
    let setting = "three agents on loopback, of which the asked one takes no work";
    let name = if options.only == Some(Part::Array) { "array" } else { "market" };
    Ok(figures::report(name, setting, rounds, &figures))
}

fn of_agents(options: &Options, rounds: u32) -> io::Result<Vec<Figure>> {
    if options.install_peers {
        peers::install(&[&slurm::PACKAGES[..], &python::PACKAGES].concat())?;
        python::install(&options.python)?;
    }
    let place = Place::make("market")?;
    let root = peers::make_root(place.path())?;
    Island::make()?.within(|| measure(options, rounds, place.path(), &root))
}

fn measure(options: &Options, rounds: u32, dir: &Path, root: &Path) -> io::Result<Vec<Figure>> {
    let noop = root.join("noop");
    let is_whole = options.only != Some(Part::Array);
    let mut ours = Ours::start(&options.starling, root)?;
    let mut peers = Peers {
        slurm: or_without("Slurm", Slurm::start(dir, &noop)),
        ray: or_without("Ray", Python::start(&options.python, "ray", dir, &noop)),
        hyperqueue: or_without("HyperQueue", Python::start(&options.python, "hq", dir, &noop)),
        swarm: is_whole.then(|| or_without("Swarm", Swarm::start(dir, root))).flatten(),
    };
    let (mut samples, tasks) = (Samples::default(), options.tasks);
    for round in 1..=rounds {
        if is_whole {
            eprintln!("round {round} of {rounds}: single tasks, and a service");
            samples.each(FLOOR, EACH, || timed(|| run_to_end(&mut Command::new(&noop))))?;
            samples.each("API", EACH, || ours.process())?;
            samples.each("CLI", EACH, || ours.command())?;
            samples.each("container", EACH, || ours.container())?;
            samples.time(Trial::Scale, "ours", ours.scale(COPIES)?);
            peers.singles(&mut samples);
        }
        eprintln!("round {round} of {rounds}: arrays");
        samples.rate("ours", tasks, ours.array(tasks)?);
        let line = format!("seq {tasks} | xargs -P8 -n1 {}", noop.display());
        let took = timed(|| run_to_end(Command::new("sh").args(["-c", &line])))?;
        samples.rate("xargs -P8", tasks, took);
        peers.arrays(&mut samples, tasks);
    }
    drop(peers);
    let mut figures = samples.figures(tasks);
    if !is_whole {
        figures.retain(|figure| figure.value.is_some());
        return Ok(figures);
    }
    eprintln!("counting starts, and killing a host");
    let miscounted = ours.miscounted(dir, tasks)? as f64;
    let (healed, doubled) = ours.lose_host(COPIES)?;
    let killed = format!("a host with {COPIES} tasks is killed: all run again");
    figures.extend([
        Figure::new("tasks of an array not started exactly once", "tasks", Some(miscounted))
            .must(Must::AtMost(0.0)),
        Figure::new(killed, "s", Some(healed.as_secs_f64())).must(Must::Below(8.0)),
        Figure::new("it is back: copies too many or too few", "tasks", Some(doubled as f64))
            .must(Must::AtMost(0.0)),
    ]);
    Ok(figures)
}

impl Peers {
    fn arrays(&mut self, samples: &mut Samples, tasks: u32) {
        let part = tasks.div_ceil(PART_OF_SLURM);
        unless_broken("Slurm", &mut self.slurm, |slurm| {
            slurm.array(part).map(|took| samples.rate("Slurm", part, took))
        });
        for (name, peer) in [("Ray", &mut self.ray), ("HyperQueue", &mut self.hyperqueue)] {
            unless_broken(name, peer, |it| {
                it.run(tasks).map(|took| samples.rate(name, tasks, took))
            });
        }
    }

    fn singles(&mut self, samples: &mut Samples) {
        unless_broken("Slurm", &mut self.slurm, |it| samples.each("srun", EACH, || it.one()));
        unless_broken("Ray", &mut self.ray, |it| samples.each("Ray", EACH, || it.run(1)));
        unless_broken("Swarm", &mut self.swarm, |swarm| {
            samples.each("Swarm", EACH_OF_SWARM, || swarm.serve(1))?;
            swarm.serve(COPIES).map(|took| samples.time(Trial::Scale, "Swarm", took))
        });
    }
}

impl Samples {
    /// One after the other, behind one that warms up.
    fn each(
        &mut self,
        who: &'static str,
        times: u32,
        mut one: impl FnMut() -> io::Result<Duration>,
    ) -> io::Result<()> {
        one()?;
        (0..times).try_for_each(|_| one().map(|took| self.time(Trial::One, who, took)))
    }

    fn time(&mut self, trial: Trial, who: &'static str, took: Duration) {
        self.0.entry((trial, who)).or_default().push(took.as_secs_f64() * 1000.0);
    }

    fn rate(&mut self, who: &'static str, tasks: u32, took: Duration) {
        self.0.entry((Trial::Array, who)).or_default().push(f64::from(tasks) / took.as_secs_f64());
    }

    fn figures(&self, tasks: u32) -> Vec<Figure> {
        use Must::{RatioAtLeast, RatioAtMost};
        let of = |trial, who, percent| at(self.0.get(&(trial, who))?.clone(), percent);
        let figure = |what: &str, trial: Trial, who| {
            Figure::of(what, trial.unit(), self.0.get(&(trial, who)).map_or(&[], Vec::as_slice))
        };
        let array = format!("an array of {tasks} processes");
        let scale = format!("a service from 0 to {COPIES} containers");
        let (process, container) = ("one process, by the API", "one container, by the API");
        let rows = [
            (process, Trial::One, "API", "srun", RatioAtMost(0.10)),
            (process, Trial::One, "API", "Ray", RatioAtMost(1.0)),
            ("one process, by the CLI", Trial::One, "CLI", "srun", RatioAtMost(0.35)),
            (container, Trial::One, "container", "srun", RatioAtMost(0.20)),
            (container, Trial::One, "container", "Swarm", RatioAtMost(0.015)),
            (&array, Trial::Array, "ours", "xargs -P8", RatioAtLeast(0.6)),
            (&array, Trial::Array, "ours", "Ray", RatioAtLeast(1.3)),
            (&array, Trial::Array, "ours", "HyperQueue", RatioAtLeast(2.5)),
            (&array, Trial::Array, "ours", "Slurm", RatioAtLeast(12.0)),
            (&scale, Trial::Scale, "ours", "Swarm", RatioAtMost(0.05)),
        ];
        let held = rows.into_iter().map(|(what, trial, ours, peer, must)| {
            figure(what, trial, ours).against(peer, of(trial, peer, 50)).must(must)
        });
        let slowest = Figure::new(format!("{process}, p99"), "ms", of(Trial::One, "API", 99));
        let slowest = slowest.against("its median", of(Trial::One, "API", 50));
        // Those that ours is held against, with their own spread.
        let is_ours = |who| ["ours", "API", "CLI", "container"].contains(who);
        let others = self.0.keys().filter(|(_, who)| !is_ours(who)).map(|&(trial, who)| {
            let what = match trial {
                Trial::One => "one task",
                Trial::Array => "an array",
                Trial::Scale => "a service",
            };
            figure(&format!("{who}: {what}"), trial, who)
        });
        let floored = figure(process, Trial::One, "API").against(FLOOR, of(Trial::One, FLOOR, 50));
        others.chain([floored]).chain(held).chain([slowest.must(RatioAtMost(3.0))]).collect()
    }
}
